//! Throttles, by bytes, work that can write a lot but has no large request for a memory pool to count.
//!
//! Wake-ups, terminations and resets are charged in advance, by the size of their run, and wait without loading it.
//! Messages are handled one at a time, so their delivery is charged for what each has written before it continues.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    time::Duration,
};

use everspan_types::{NamespaceId, RunId};
use prost::Message;

use crate::{
    call::{
        Call, CallId, Request,
        named_run::reset_base,
        start::{ends_open_one, terminates},
    },
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext, RunInput, SelfMessage},
    },
    run_key::RunKey,
    store::route::CallRoute,
};

/// Work of fewer bytes does not count, and never waits.
const LARGE_WORK_BYTES: usize = 16 << 10;
/// Bytes in a ration. Its last piece of work may exceed them.
const RATION_BYTES: usize = 512 << 10;
/// Shortest time between two rations.
const RATION_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) enum RationedWork {
    Wake(NamespaceId, RunId),
    Call(RunId, CallId, Box<Request>),
    /// The delivery that has paused longest.
    Delivery,
}

/// Who takes turns. Deliveries carry the messages of all namespaces, so they must not wait behind the crowd of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RationLane {
    Deliveries,
    Namespace(NamespaceId),
}

#[derive(Debug, Default)]
pub(super) struct ByteRation {
    /// While this is not zero, a [`SelfMessage::RenewRation`] is on its way.
    spent_bytes: usize,
    /// The last checkpoint when the ration began.
    last_checkpoint: Duration,
    /// Work with its bytes. No queue is empty.
    waiting: BTreeMap<RationLane, VecDeque<(usize, RationedWork)>>,
    /// The lane that had the last turn.
    last: Option<RationLane>,
}

impl ByteRation {
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Lets work wait after [`Replica::spend_ration`] has refused it.
    pub(super) fn defer(&mut self, bytes: usize, work: RationedWork) {
        let lane = match &work {
            RationedWork::Wake(namespace, _) => RationLane::Namespace(*namespace),
            RationedWork::Call(_, _, request) => RationLane::Namespace(request.namespace),
            RationedWork::Delivery => RationLane::Deliveries,
        };
        self.waiting.entry(lane).or_default().push_back((bytes, work));
    }

    /// The oldest work of the next lane, if the ration has room.
    fn take_turn(&mut self) -> Option<(usize, RationedWork)> {
        if self.spent_bytes >= RATION_BYTES {
            return None;
        }
        let after = self.last.map_or(Bound::Unbounded, Bound::Excluded);
        let lane = *self.waiting.range((after, Bound::Unbounded)).chain(&self.waiting).next()?.0;
        self.last = Some(lane);
        let queue = self.waiting.get_mut(&lane)?;
        let first = queue.pop_front();
        if queue.is_empty() {
            self.waiting.remove(&lane);
        }
        first
    }
}

impl<D: Driver> Replica<D> {
    /// Counts work against the ration. Returns false if the work must wait.
    pub(super) fn spend_ration(&mut self, bytes: usize) -> bool {
        if bytes < LARGE_WORK_BYTES {
            return true;
        }
        if self.ration.spent_bytes >= RATION_BYTES {
            return false;
        }
        if self.ration.spent_bytes == 0 {
            self.ration.last_checkpoint = self.checkpoints.last_at;
            self.act(Action::After(RATION_INTERVAL, SelfMessage::RenewRation));
        }
        self.ration.spent_bytes += bytes;
        true
    }

    /// The run that a call terminates or resets, with the bytes that it pays. Routing the call reports any error.
    pub(super) fn copied_run(&self, request: &Request) -> Option<(RunId, usize)> {
        let ends_run = match &request.call {
            Call::TerminateWorkflowExecution(_) | Call::ResetWorkflowExecution(_) => true,
            Call::StartWorkflowExecution(r) => terminates(r),
            Call::SignalWithStartWorkflowExecution(r) => {
                ends_open_one(r.workflow_id_conflict_policy(), r.workflow_id_reuse_policy)
            }
            _ => false,
        };
        if !ends_run {
            return None;
        }
        let (namespace, workflow_id) = (request.namespace, request.workflow_id.as_str());
        let Ok(CallRoute::Run(run_id)) =
            self.shard.store.route(namespace, workflow_id, &request.call)
        else {
            return None;
        };
        let key = RunKey { namespace, workflow_id, run_id };
        let mut bytes = match self.runs.find(key) {
            Some(run) => self.runs.get(run)?.copied.always,
            None => self.shard.store.head(key).ok()??.memo.encoded_len(),
        };
        if matches!(request.call, Call::ResetWorkflowExecution(_)) {
            let base = key.with_run(reset_base(&request.call).unwrap_or(run_id));
            bytes += self.shard.store.head(base).ok()??.history_bytes.unsigned_abs() as usize;
        }
        Some((run_id, bytes))
    }

    /// Begins the next ration once the log and the table have room. Each checkpoint grants one in any case, so that
    /// clients who keep them full cannot starve timers.
    pub(super) fn renew_ration(&mut self, at: &ReplicaContext<'_, D>) {
        let is_full = self.pipeline.bytes() >= RATION_BYTES || self.awaits_checkpoint(at);
        if is_full && self.ration.last_checkpoint == self.checkpoints.last_at {
            self.checkpoint_if_large(at);
            return self.act(Action::After(RATION_INTERVAL, SelfMessage::RenewRation));
        }
        self.ration.spent_bytes = 0;
        while let Some((bytes, work)) = self.ration.take_turn() {
            // Without the leadership, callers and senders have their answers, and the next leader reads the wake-ups.
            if self.term().is_some() && self.spend_ration(bytes) {
                self.resume_rationed(at, work);
            }
        }
    }

    fn resume_rationed(&mut self, at: &ReplicaContext<'_, D>, work: RationedWork) {
        let unloaded = match work {
            RationedWork::Wake(_, run) | RationedWork::Call(run, ..) => {
                self.runs.find_any(run).is_none().then_some(run)
            }
            RationedWork::Delivery => None,
        };
        match work {
            RationedWork::Wake(_, run) => self.wake_deferred(at, run),
            RationedWork::Call(_, id, _) if self.is_gone(at, id) => self.drop_callers(&[id]),
            RationedWork::Call(_, id, request) => match self.refusal_of_orders(at) {
                Some(error) => self.answer(id, Err(error)),
                None => self.route(at, id, *request),
            },
            RationedWork::Delivery => self.resume_delivery(at),
        }
        // The crowd must not gather in memory.
        if let Some(run) = unloaded
            && let Some(number) = self.runs.number(run)
        {
            self.act(Action::SendToRun { run, number, input: RunInput::Passivate });
        }
    }
}
