//! Applies the events that affect a run's time skipping.

use everspan_proto::{
    common::TimeSkippingConfig,
    history::{
        WorkflowExecutionStartedEventAttributes,
        WorkflowExecutionTimeSkippingTransitionedEventAttributes,
    },
};
use everspan_types::Time;

use crate::state::{State, time_skipping::skipped_before};

/// Applies the event that starts a run.
pub(super) fn apply_started(
    state: &mut State,
    a: &WorkflowExecutionStartedEventAttributes,
    time: Time,
) {
    let passed_on = a.time_skipping_state_propagation.as_ref();
    if a.time_skipping_config.is_none() && passed_on.is_none() {
        return;
    }
    let skipping = &mut *state.time_skipping;
    skipping.skipped = skipped_before(passed_on);
    skipping.skips = passed_on.map_or(0, |from| from.initial_skip_count);
    let target = passed_on.and_then(|from| from.fast_forward_target_time.as_ref());
    skipping.set(a.time_skipping_config.clone(), target.map(Time::from_proto), time);
}

/// Applies a new time skipping config, and resets the count of skips.
pub(super) fn apply_updated(state: &mut State, config: Option<&TimeSkippingConfig>, time: Time) {
    let skipping = &mut *state.time_skipping;
    skipping.set(config.cloned(), None, time);
    skipping.skips = 0;
}

/// Applies an event that skips time or ends time skipping.
pub(super) fn apply_transitioned(
    state: &mut State,
    a: &WorkflowExecutionTimeSkippingTransitionedEventAttributes,
    time: Time,
) {
    let skipping = &mut *state.time_skipping;
    if let Some(target) = &a.target_time {
        skipping.skipped += Time::from_proto(target).since(time);
        skipping.skips += 1;
    }
    let most = skipping.config.as_ref().map_or(0, |config| config.max_session_skip_count);
    if a.disabled_after_fast_forward {
        skipping.is_reached = true;
        skipping.disable();
    } else if skipping.skips >= most {
        skipping.disable();
    }
}
