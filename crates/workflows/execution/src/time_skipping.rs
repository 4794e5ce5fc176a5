//! The clock of a single run. At the end of a change, it skips ahead if the run only waits for time to pass.
//!
//! A run decides and records everything by its own clock: events, timers, timeouts, retries. Effects outside
//! the run use the node's clock: wake-ups, positions in task queues, callbacks to outside addresses,
//! retention of a closed run. `State::clock` and `State::wall_clock` convert between the two. The run's clock
//! only skips while no worker and no other execution has work for the run. So tasks and their timeouts
//! take real time.
//!
//! The server reports `FAST_FORWARD_FAILED` with a reason instead of `FAST_FORWARD_INCOMPLETE`, because SDKs that lack
//! the newer result would poll forever. `wall_clock_time` is the node's time, where Temporal reports the workflow's.

use everspan_proto::{
    common::{TimeSkippingConfig, TimeSkippingStatePropagation},
    enums::EventType,
    history::{
        WorkflowExecutionTimeSkippingTransitionedEventAttributes, history_event::Attributes,
    },
};
use everspan_types::Time;

use crate::{convert::some_duration, transaction::Transaction};

impl Transaction<'_> {
    pub(crate) fn time_skipped(&mut self, target: Option<Time>, disabled_after_fast_forward: bool) {
        let wall_clock = self.wall_clock();
        let attributes = WorkflowExecutionTimeSkippingTransitionedEventAttributes {
            target_time: target.map(Time::to_proto),
            disabled_after_fast_forward,
            wall_clock_time: Some(wall_clock.to_proto()),
        };
        self.hold_ignorable(
            EventType::WorkflowExecutionTimeSkippingTransitioned,
            Attributes::WorkflowExecutionTimeSkippingTransitionedEventAttributes(attributes),
        );
    }

    /// The time skipping that the next run of the chain inherits: the skipped time, and the config if it is enabled.
    pub(crate) fn time_skipping_of_next(
        &self,
    ) -> (Option<TimeSkippingConfig>, Option<TimeSkippingStatePropagation>) {
        let skipping = &self.state.time_skipping;
        let passed_on = TimeSkippingStatePropagation {
            initial_skipped_duration: some_duration(skipping.skipped),
            fast_forward_target_time: skipping.pending_target().map(Time::to_proto),
            initial_skip_count: if skipping.is_enabled() { skipping.skips } else { 0 },
        };
        let config = skipping.config.clone().filter(|config| config.enabled);
        (config, some(passed_on))
    }

    /// The time skipping that a child inherits: always the skipped time, and the config unless the parent disables
    /// propagation. The child has its own fast-forwards and count of skips.
    pub(crate) fn time_skipping_of_child(
        &self,
    ) -> (Option<TimeSkippingConfig>, Option<TimeSkippingStatePropagation>) {
        let skipping = &self.state.time_skipping;
        let config = skipping.config.as_ref().filter(|c| c.enabled && !c.disable_propagation);
        let config = config.map(|config| TimeSkippingConfig {
            enabled: true,
            max_session_skip_count: config.max_session_skip_count,
            ..TimeSkippingConfig::default()
        });
        let passed_on = TimeSkippingStatePropagation {
            initial_skipped_duration: some_duration(skipping.skipped),
            ..TimeSkippingStatePropagation::default()
        };
        (config, some(passed_on))
    }
}

fn some(passed_on: TimeSkippingStatePropagation) -> Option<TimeSkippingStatePropagation> {
    (passed_on != TimeSkippingStatePropagation::default()).then_some(passed_on)
}
