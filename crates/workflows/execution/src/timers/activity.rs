//! Timeouts of activities, and the waits between their attempts.

use everspan_proto::enums::TimeoutType;
use everspan_types::Time;

use crate::{
    state::{Activity, State},
    transaction::Transaction,
};

/// The earliest timeout or end of backoff among the run's activities.
pub(super) fn deadline(state: &State) -> Option<Time> {
    match state.the_activity() {
        // Its timeouts include pauses.
        Some(activity) => {
            activity.timeouts(true).map(|(at, _)| at).chain(activity.backoff_end()).min()
        }
        None => state.activities.first_deadline(),
    }
}

impl Transaction<'_> {
    pub(super) fn wake_activities(&mut self) {
        let (now, counts_pauses) = (self.ctx.now, self.state.counts_pauses());
        let overdue = |activity: &Activity| {
            let first =
                activity.timeouts(counts_pauses).min_by_key(|(at, kind)| (*at, rank(*kind)));
            first.filter(|(at, _)| *at <= now)
        };
        let ids = match self.state.the_activity() {
            Some(activity) => vec![activity.scheduled_event_id],
            None => self.state.activities.due_keys(now),
        };
        let mut due: Vec<(Time, i64, Option<TimeoutType>)> = Vec::new();
        for id in ids {
            let Some(activity) = self.state.activities.get(&id) else { continue };
            let timeout = overdue(activity).map(|(at, kind)| (at, id, Some(kind)));
            let backoff = activity.backoff_end().filter(|at| *at <= now).map(|at| (at, id, None));
            due.extend(timeout.into_iter().chain(backoff));
        }
        due.sort_unstable();
        let mut closed_any = false;
        for (_, id, what) in due {
            if !self.state.is_running() {
                // A standalone activity closed, and the execution with it.
                return;
            }
            let kind = what.or_else(|| {
                self.end_activity_backoff(id);
                // After a late wake-up, it may already have waited too long.
                self.state.activities.get(&id).and_then(overdue).map(|(_, kind)| kind)
            });
            let kind = match kind {
                // A standalone activity still expires.
                Some(_) if self.hold_overdue(id) => {
                    self.state.activities.get(&id).and_then(overdue).map(|(_, kind)| kind)
                }
                kind => kind,
            };
            if let Some(kind) = kind {
                closed_any |= self.time_out_overdue_activity(id, kind);
            }
        }
        if closed_any {
            self.ensure_workflow_task();
        }
    }

    /// Applies a timeout, and then any overdue timeout of the next attempt: shorter options may end the whole
    /// activity although it has retries left. Returns true if the activity closed.
    fn time_out_overdue_activity(&mut self, id: i64, kind: TimeoutType) -> bool {
        let now = self.ctx.now;
        let mut next = Some(kind);
        while let Some(kind) = next {
            if self.time_out_activity(id, kind) {
                return true;
            }
            let activity = self.state.activities.get(&id);
            let counts_pauses = self.state.counts_pauses();
            let overdue = activity
                .filter(|_| self.state.is_running())
                .and_then(|a| a.timeouts(counts_pauses).filter(|(at, _)| *at <= now).min());
            next = overdue.map(|(_, kind)| kind);
        }
        false
    }
}

/// Orders timeouts that expire at the same time. Here, an eager activity starts exactly when it is scheduled. In the
/// Temporal server it starts a little later, so the timeouts that count from its scheduling expire first.
const fn rank(kind: TimeoutType) -> u8 {
    match kind {
        TimeoutType::ScheduleToStart => 0,
        TimeoutType::ScheduleToClose => 1,
        TimeoutType::StartToClose => 2,
        TimeoutType::Heartbeat | TimeoutType::Unspecified => 3,
    }
}
