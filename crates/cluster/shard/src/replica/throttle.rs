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
        start::{terminates, terminates_open_run},
    },
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext, RunInput, SelfMessage},
    },
    run_key::RunKey,
    store::route::CallRoute,
};

/// Work that writes fewer bytes than this is never throttled, and does not count against the byte budget.
const LARGE_WORK_BYTES: usize = 16 << 10;
/// Bytes that throttled work may write between two renewals of the budget. The last piece of work may exceed them.
const BUDGET_BYTES: usize = 512 << 10;
/// Shortest time between two renewals of the budget of written bytes.
const BUDGET_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) enum ThrottledWork {
    Wake(NamespaceId, RunId),
    Call(RunId, CallId, Box<Request>),
    /// Continue the batch of incoming messages that has been paused longest.
    Delivery,
}

/// A queue of throttled work. The queues are served in rotation. Deliveries carry the messages of all namespaces, so
/// they have their own queue, and do not wait behind one namespace's backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum BudgetLane {
    Deliveries,
    Namespace(NamespaceId),
}

#[derive(Debug, Default)]
pub(super) struct ByteBudget {
    /// Bytes spent of the current budget. While this is not zero, a [`SelfMessage::RenewBudget`] is scheduled.
    spent_bytes: usize,
    /// When the replica's last checkpoint began, as of the start of the current budget period.
    last_checkpoint: Duration,
    /// The throttled work of each lane, with its size in bytes. No queue is empty.
    waiting: BTreeMap<BudgetLane, VecDeque<(usize, ThrottledWork)>>,
    /// The queue of throttled work that was served last.
    last: Option<BudgetLane>,
}

impl ByteBudget {
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Queues work after [`Replica::spend_budget`] has refused it.
    pub(super) fn defer(&mut self, bytes: usize, work: ThrottledWork) {
        let lane = match &work {
            ThrottledWork::Wake(namespace, _) => BudgetLane::Namespace(*namespace),
            ThrottledWork::Call(_, _, request) => BudgetLane::Namespace(request.namespace),
            ThrottledWork::Delivery => BudgetLane::Deliveries,
        };
        self.waiting.entry(lane).or_default().push_back((bytes, work));
    }

    /// Removes and returns the oldest throttled work of the next queue in rotation. None if the byte budget is used up.
    fn take_turn(&mut self) -> Option<(usize, ThrottledWork)> {
        if self.spent_bytes >= BUDGET_BYTES {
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
    /// Charges work that writes `bytes` to the shard's byte budget. Returns false if the budget is used up, so that the
    /// work must wait.
    pub(super) fn spend_budget(&mut self, bytes: usize) -> bool {
        if bytes < LARGE_WORK_BYTES {
            return true;
        }
        if self.budget.spent_bytes >= BUDGET_BYTES {
            return false;
        }
        if self.budget.spent_bytes == 0 {
            self.budget.last_checkpoint = self.checkpoints.last_at;
            self.act(Action::After(BUDGET_INTERVAL, SelfMessage::RenewBudget));
        }
        self.budget.spent_bytes += bytes;
        true
    }

    /// The run that a call terminates or resets, and the bytes to charge to the shard's budget of written bytes for
    /// that. None on errors, which routing the call reports.
    pub(super) fn copied_run(&self, request: &Request) -> Option<(RunId, usize)> {
        let ends_run = match &request.call {
            Call::TerminateWorkflowExecution(_) | Call::ResetWorkflowExecution(_) => true,
            Call::StartWorkflowExecution(r) => terminates(r),
            Call::SignalWithStartWorkflowExecution(r) => {
                terminates_open_run(r.workflow_id_conflict_policy(), r.workflow_id_reuse_policy)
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

    /// Renews the budget of written bytes and resumes throttled work, once few changes wait for the log or for a
    /// checkpoint. Each checkpoint allows one renewal in any case, so that busy clients cannot starve timers.
    pub(super) fn renew_budget(&mut self, at: &ReplicaContext<'_, D>) {
        let is_full = self.pipeline.bytes() >= BUDGET_BYTES || self.awaits_checkpoint(at);
        if is_full && self.budget.last_checkpoint == self.checkpoints.last_at {
            self.checkpoint_if_large(at);
            return self.act(Action::After(BUDGET_INTERVAL, SelfMessage::RenewBudget));
        }
        self.budget.spent_bytes = 0;
        while let Some((bytes, work)) = self.budget.take_turn() {
            // Without the leadership, callers and senders have their answers, and the next leader reads the wake-ups.
            if self.term().is_some() && self.spend_budget(bytes) {
                self.resume_throttled(at, work);
            }
        }
    }

    fn resume_throttled(&mut self, at: &ReplicaContext<'_, D>, work: ThrottledWork) {
        let unloaded = match work {
            ThrottledWork::Wake(_, run) | ThrottledWork::Call(run, ..) => {
                self.runs.find_any(run).is_none().then_some(run)
            }
            ThrottledWork::Delivery => None,
        };
        match work {
            ThrottledWork::Wake(_, run) => self.wake_deferred(at, run),
            ThrottledWork::Call(_, id, _) if self.is_gone(at, id) => self.drop_callers(&[id]),
            ThrottledWork::Call(_, id, request) => match self.refusal_of_orders(at) {
                Some(error) => self.answer(id, Err(error)),
                None => self.route(at, id, *request),
            },
            ThrottledWork::Delivery => self.resume_delivery(at),
        }
        // The crowd must not gather in memory.
        if let Some(run) = unloaded
            && let Some(number) = self.runs.number(run)
        {
            self.act(Action::SendToRun { run, number, input: RunInput::Passivate });
        }
    }
}
