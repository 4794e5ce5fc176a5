//! Applies the events of user timers: started, fired and canceled.

use everspan_proto::history::TimerStartedEventAttributes;
use everspan_types::Time;

use crate::{
    convert::duration,
    state::{State, UserTimer},
};

pub(super) fn apply_started(
    state: &mut State,
    id: i64,
    a: &TimerStartedEventAttributes,
    time: Time,
) {
    let fires_at = time + duration(a.start_to_fire_timeout.as_ref());
    state.timers.insert(a.timer_id.clone(), UserTimer { started_event_id: id, fires_at });
}

/// Removes a timer that fired or was canceled, but only if `started_event_id` matches. While the closing event is
/// buffered, the workflow may start another timer with the same timer ID, which must stay.
pub(super) fn apply_ended(state: &mut State, timer_id: &str, started_event_id: i64) {
    let is_same = |t: &UserTimer| t.started_event_id == started_event_id;
    if state.timers.get(timer_id).is_some_and(is_same) {
        state.timers.remove(&timer_id.to_owned());
    }
}
