//! An activity attempt *lingers* after its run has closed: it keeps its concurrency-limit permits until its worker
//! replies or it times out.

use std::time::Duration;

use everspan_proto::enums::WorkflowExecutionStatus as Status;
use everspan_types::Time;

use super::plan::PermitPlan;
use crate::{
    activity::ActivityRef,
    state::{State, permits::PermitPhase},
    transaction::Transaction,
};

/// How long an activity attempt keeps its concurrency-limit permits after a heartbeat response has told the worker that
/// the run is closed. Most SDKs then stop without a reply.
pub(super) const STOP_GRACE_PERIOD: Duration = Duration::from_secs(5);

impl State {
    /// The earliest time at which one of the run's concurrency-limit permits needs action, such as being yielded or
    /// released, by the node's clock. A closed run can have such a time too.
    #[must_use]
    pub fn permit_deadline(&self) -> Option<Time> {
        self.permits.first_deadline()
    }

    /// The scheduled event ID of the activity that a worker reports on, if its attempt still holds concurrency-limit
    /// permits in a closed run.
    #[must_use]
    pub fn lingering_attempt(&self, which: ActivityRef<'_>) -> Option<i64> {
        self.info.close_time?;
        let activity = match which {
            ActivityRef::Id(id) => self.activities.by_activity_id(id)?,
            ActivityRef::Token(token) => self.activity_of(token)?,
        };
        Some(activity.scheduled_event_id).filter(|id| self.permits.contains(id))
    }
}

impl Transaction<'_> {
    /// Handles a worker's report on an attempt that still holds permits in a closed run ([`State::lingering_attempt`]).
    /// A result releases the permits immediately; a heartbeat releases them within a grace period.
    pub fn take_late_report(&mut self, owner: i64, is_heartbeat: bool) {
        let Some(mut activity) = self.state.activities.get(&owner).cloned() else { return };
        activity.last_heartbeat_time = Some(self.ctx.now);
        let stop = self.ctx.now + if is_heartbeat { STOP_GRACE_PERIOD } else { Duration::ZERO };
        let until =
            self.state.wall_clock(activity.timeouts(true).map(|(at, _)| at).fold(stop, Time::min));
        if let Some(own) = self.state.permits.get_mut(&owner) {
            own.standing.phase = PermitPhase::Lingering { until };
        }
    }
}

impl PermitPlan<'_> {
    /// Until when a running activity keeps its concurrency-limit permits although its run has closed. None if it keeps
    /// none.
    pub(super) fn lingers_until(&self) -> Option<Time> {
        self.state.info.close_time.filter(|_| self.declares && !self.next.permits.is_empty())?;
        // A standalone activity keeps its entry after the end of its attempt.
        if self.state.is_standalone() && self.state.info.status != Status::Terminated as i32 {
            return None;
        }
        let activity = self.state.activities.get(&self.owner).filter(|a| a.started.is_some())?;
        let until = match self.next.standing.phase {
            PermitPhase::Lingering { until } => until,
            _ => self.state.wall_clock(activity.timeouts(true).map(|(at, _)| at).min()?),
        };
        (until > self.now).then_some(until)
    }
}
