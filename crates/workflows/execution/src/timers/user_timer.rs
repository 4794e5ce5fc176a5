//! User timers: a workflow waits for a time.

use everspan_proto::{
    enums::EventType,
    history::{TimerFiredEventAttributes, history_event::Attributes},
};
use everspan_types::Time;

use crate::{state::State, transaction::Transaction};

/// When the next timer fires.
pub(super) fn deadline(state: &State) -> Option<Time> {
    state.timers.first_deadline()
}

impl Transaction<'_> {
    pub(super) fn wake_user_timers(&mut self) {
        let due = self.state.timers.due_keys(self.ctx.now).into_iter();
        let mut due: Vec<(Time, i64, String)> = due
            .filter_map(|id| {
                let timer = self.state.timers.get(&id)?;
                Some((timer.fires_at, timer.started_event_id, id))
            })
            .collect();
        if due.is_empty() {
            return;
        }
        due.sort_unstable();
        for (_, started_event_id, timer_id) in due {
            self.hold(
                EventType::TimerFired,
                Attributes::TimerFiredEventAttributes(TimerFiredEventAttributes {
                    timer_id,
                    started_event_id,
                }),
            );
        }
        self.ensure_workflow_task();
    }
}
