//! Calls that wait in memory for something to happen to their run.

use std::{sync::Arc, time::Duration};

use everspan_proto::workflowservice as api;
use everspan_types::{Poller, Principal, TaskRef, Time};

use crate::{
    call::{Call, CallId, multi_operation::MultiOperation},
    rows::history::Token,
    run::{Run, query::QueryStage},
};

/// How long an update that no caller waits for is kept for a worker to take.
pub(crate) const UPDATE_TTL: Duration = Duration::from_secs(60 * 60);

/// A long poll that waits for new history events of a run.
#[derive(Debug)]
pub(crate) struct HistoryWaiter {
    pub(crate) call: CallId,
    pub(crate) deadline: Time,
    /// The position in the history at which the long poll continues.
    pub(crate) token: Token,
    /// True if the long poll waits only for the run's close event.
    pub(crate) close_only: bool,
    /// True if a timeout's reply includes a page token, so that the reader can continue.
    pub(crate) continues: bool,
    pub(crate) limit: usize,
}

/// A call that waits for an update to reach a stage.
#[derive(Debug)]
pub(crate) struct UpdateWaiter {
    pub(crate) call: CallId,
    /// When the call gets a reply with the stage reached so far.
    pub(crate) until: Time,
    pub(crate) update_id: String,
    /// The stage that the call waits for, as an `UpdateWorkflowExecutionLifecycleStage`.
    pub(crate) stage: i32,
    pub(crate) update_call: UpdateCall,
    /// The authenticated caller, kept in case the call is routed again.
    pub(crate) principal: Option<Arc<Principal>>,
    /// The update's Nexus caller. The run forgets it if the workflow rejects the update.
    pub(crate) nexus_context: Option<everspan_proto::nexus_api::PropagatedSerializationContext>,
    /// When the caller stops waiting.
    pub(crate) deadline: Time,
}

/// The kind of call that waits for an update.
#[derive(Debug)]
pub(crate) enum UpdateCall {
    Update(Box<api::UpdateWorkflowExecutionRequest>),
    Poll,
    Multi(MultiOperation),
}

/// A call that describes the schedule and waits for the workflows of earlier actions to start.
#[derive(Debug)]
pub(crate) struct Describer {
    pub(crate) call: CallId,
    pub(crate) until: Time,
    /// The number of the last schedule action whose workflow start the call waits for.
    pub(crate) number: i64,
}

/// A long poll that waits for a standalone execution to change, or for a fast-forward of a run's clock to end.
#[derive(Debug)]
pub(crate) struct Watcher {
    pub(crate) call: CallId,
    pub(crate) deadline: Time,
    /// When the caller stops waiting.
    pub(crate) caller_deadline: Time,
    /// The request of the long poll.
    pub(crate) watched_call: Call,
    /// The time to which the run's clock was being fast-forwarded when the client began to wait.
    pub(crate) target: Option<Time>,
}

impl Run {
    /// The earliest time at which a call that waits for an update times out, or an abandoned update is dropped.
    pub(crate) fn update_deadline(&self) -> Option<Time> {
        let waiters = self.update_waiters.iter().map(|w| w.until);
        waiters.chain(self.forgotten_updates_due()).min()
    }

    /// When the first update without waiting callers is dropped.
    pub(crate) fn forgotten_updates_due(&self) -> Option<Time> {
        let is_awaited = |id: &str| self.update_waiters.iter().any(|w| w.update_id == id);
        let alone = self.state.registry.alive().filter(|(_, p)| p.request.is_some());
        let alone = alone.filter(|(id, _)| !is_awaited(id));
        alone.map(|(_, p)| self.state.wall_clock(p.admitted_time) + UPDATE_TTL).min()
    }

    /// Calls that wait for the run to close.
    pub(crate) fn awaiting_close(&self) -> Vec<CallId> {
        self.waiters.iter().filter(|waiter| waiter.close_only).map(|waiter| waiter.call).collect()
    }

    /// Extends the deadlines of waiting calls by the time that a test server has skipped.
    pub(crate) fn extend_deadlines(&mut self, skipped: Duration) {
        let later = |at: &mut Time| *at = *at + skipped;
        self.waiters.iter_mut().for_each(|w| later(&mut w.deadline));
        self.describers.iter_mut().for_each(|d| later(&mut d.until));
        for waiter in &mut self.update_waiters {
            later(&mut waiter.until);
            later(&mut waiter.deadline);
        }
        for query in self.queries.open.values_mut() {
            if let QueryStage::Direct { sticky_until: Some(until) } = &mut query.stage {
                later(until);
            }
        }
    }
}

/// A worker's poll that waits until its task gets back the concurrency permits that it had given up to other work.
#[derive(Debug)]
pub(crate) struct HeldStart {
    pub(crate) call: CallId,
    pub(crate) task: TaskRef,
    pub(crate) poller: Poller,
    pub(crate) until: Time,
}
