//! Routes calls that a node retries, and stops attempts that a later one has superseded.

use std::collections::{BTreeMap, VecDeque};

use everspan_proto::enums::WorkflowExecutionStatus as Status;
use everspan_types::{Error, Result};
use uuid::Uuid;

use crate::{
    call::{Call, Request, attempt::CallAttempt},
    decisions::{repeated_update::find_closed_acceptor, repetition::find_handler},
    replica::{
        Replica,
        message::{Driver, ReplicaBug, ReplicaContext},
    },
    run::Run,
    store::route::CallRoute,
};

/// Most retried calls whose latest attempt a replica remembers.
const CALLS_MAX: usize = 4_096;

/// The latest attempts of repeated calls. An earlier attempt may still be on its way. It must not take effect after
/// the caller got a reply that says it did not.
#[derive(Debug, Default)]
pub(super) struct LatestAttempts {
    lost: BTreeMap<Uuid, u32>,
    /// The IDs of the remembered calls, oldest first.
    order: VecDeque<Uuid>,
}

impl LatestAttempts {
    /// Records an attempt of a call. Returns false if a later attempt of the same call has already arrived.
    fn admit(&mut self, attempt: CallAttempt) -> bool {
        if let Some(latest) = self.lost.get_mut(&attempt.call) {
            *latest = attempt.lost.max(*latest);
            return *latest == attempt.lost;
        }
        if attempt.lost > 0 {
            if self.order.len() == CALLS_MAX
                && let Some(oldest) = self.order.pop_front()
            {
                self.lost.remove(&oldest);
            }
            self.lost.insert(attempt.call, attempt.lost);
            self.order.push_back(attempt.call);
        }
        true
    }
}

/// Adjusts the error for a call that the shard cannot accept now. `RESOURCE_EXHAUSTED` promises that nothing happened,
/// so a retried call gets an unknown outcome instead.
pub(crate) fn refusal_of_attempt(request: &Request, refusal: Error) -> Error {
    match refusal {
        Error::ResourceExhausted { .. } if request.repeated_since().is_some() => {
            Error::OutcomeUnknown
        }
        refusal => refusal,
    }
}

impl<D: Driver> Replica<D> {
    /// Finds the run for a call whose workflow ID this shard owns. A retried call goes to the run that already handled
    /// it.
    pub(super) fn route_attempt(
        &mut self,
        at: &ReplicaContext<'_, D>,
        request: &Request,
    ) -> Result<CallRoute> {
        if request.attempt.is_some_and(|attempt| !self.callers.attempts.admit(attempt)) {
            return Err(Error::OutcomeUnknown);
        }
        if let Some(since) = request.repeated_since()
            && !at.driver.has(ReplicaBug::RepeatOnLatestRun)
            && let Some(run) = find_handler(&self.shard.store, at.now, request, since)?
        {
            return Ok(CallRoute::Run(run));
        }
        if let Some(run) = find_closed_acceptor(&self.shard, at.now, request)? {
            return Ok(CallRoute::Run(run));
        }
        self.shard.store.route(request.namespace, &request.workflow_id, &request.call)
    }

    /// True if an earlier attempt of the request changed the run.
    pub(super) fn has_handled(
        &self,
        at: &ReplicaContext<'_, D>,
        run: &Run,
        request: &Request,
    ) -> bool {
        if at.driver.has(ReplicaBug::AnyTermination)
            && matches!(request.call, Call::TerminateWorkflowExecution(_))
        {
            return run.state.info.status == Status::Terminated as i32;
        }
        run.has_handled(request)
    }
}
