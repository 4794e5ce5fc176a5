//! Rations the wake-ups and terminations of runs with large memos by bytes. Each can load and write the whole memo,
//! though it has no large request that a pool would count. Work beyond the ration waits without loading its run.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    time::Duration,
};

use everspan_execution::state::Info;
use everspan_types::{NamespaceId, RunId};
use prost::Message;

use crate::{
    call::{Call, CallId, Request},
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext, RunInput, SelfMessage},
    },
    run_key::RunKey,
    shard::route::CallRoute,
};

/// Size from which a memo counts, in bytes.
const LARGE_MEMO_BYTES: usize = 16 << 10;
/// Bytes of memos in a ration. Its last memo may exceed them.
const RATION_BYTES: usize = 512 << 10;
/// Shortest time between two rations.
const RATION_INTERVAL: Duration = Duration::from_millis(10);

/// A run's memo that counts against the ration.
#[derive(Clone, Copy, Debug)]
pub(super) struct LargeMemo {
    namespace: NamespaceId,
    run: RunId,
    bytes: usize,
}

impl LargeMemo {
    pub(super) fn new(namespace: NamespaceId, run: RunId, bytes: usize) -> Option<Self> {
        (bytes >= LARGE_MEMO_BYTES).then_some(Self { namespace, run, bytes })
    }

    pub(super) fn of(info: &Info) -> Option<Self> {
        Self::new(info.namespace, info.run_id, info.memo.encoded_len())
    }
}

#[derive(Debug)]
pub(super) enum RationedWork {
    Wake,
    Call(CallId, Box<Request>),
}

#[derive(Debug, Default)]
pub(super) struct MemoRation {
    /// While this is not zero, a [`SelfMessage::RenewMemoRation`] is on its way.
    spent_bytes: usize,
    /// The last checkpoint when the ration began.
    last_checkpoint: Duration,
    /// No queue is empty.
    waiting: BTreeMap<NamespaceId, VecDeque<(LargeMemo, RationedWork)>>,
    /// The namespace that had the last turn.
    last: Option<NamespaceId>,
}

impl MemoRation {
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Lets work wait after [`Replica::spend_memo_ration`] has refused it.
    pub(super) fn defer(&mut self, memo: LargeMemo, work: RationedWork) {
        self.waiting.entry(memo.namespace).or_default().push_back((memo, work));
    }

    /// The oldest work of the next namespace, if the ration has room.
    fn take_turn(&mut self) -> Option<(LargeMemo, RationedWork)> {
        if self.spent_bytes >= RATION_BYTES {
            return None;
        }
        let after = self.last.map_or(Bound::Unbounded, Bound::Excluded);
        let namespace =
            *self.waiting.range((after, Bound::Unbounded)).chain(&self.waiting).next()?.0;
        self.last = Some(namespace);
        let queue = self.waiting.get_mut(&namespace)?;
        let first = queue.pop_front();
        if queue.is_empty() {
            self.waiting.remove(&namespace);
        }
        first
    }
}

impl<D: Driver> Replica<D> {
    /// Counts a memo against the ration. Returns false if that is used up.
    pub(super) fn spend_memo_ration(&mut self, memo: LargeMemo) -> bool {
        if self.memo_ration.spent_bytes >= RATION_BYTES {
            return false;
        }
        if self.memo_ration.spent_bytes == 0 {
            self.memo_ration.last_checkpoint = self.last_checkpoint;
            self.act(Action::After(RATION_INTERVAL, SelfMessage::RenewMemoRation));
        }
        self.memo_ration.spent_bytes += memo.bytes;
        true
    }

    /// The large memo of the run that a call terminates. Routing the call reports any error.
    pub(super) fn terminated_memo(&self, request: &Request) -> Option<LargeMemo> {
        if !matches!(request.call, Call::TerminateWorkflowExecution(_)) {
            return None;
        }
        let (namespace, workflow_id) = (request.namespace, request.workflow_id.as_str());
        let Ok(CallRoute::Run(run_id)) = self.shard.route(namespace, workflow_id, &request.call)
        else {
            return None;
        };
        let key = RunKey { namespace, workflow_id, run_id };
        match self.runs.find(key) {
            Some(run) => self.runs.large_memo(run),
            None => LargeMemo::of(&self.shard.head(key).ok()??),
        }
    }

    /// Begins the next ration once the log and the table have room. Each checkpoint grants one in any case, so that
    /// clients who keep them full cannot starve timers.
    pub(super) fn renew_memo_ration(&mut self, at: &ReplicaContext<'_, D>) {
        let is_full = self.pipeline.bytes() >= RATION_BYTES || self.awaits_checkpoint(at);
        if is_full && self.memo_ration.last_checkpoint == self.last_checkpoint {
            self.checkpoint_if_large(at);
            return self.act(Action::After(RATION_INTERVAL, SelfMessage::RenewMemoRation));
        }
        self.memo_ration.spent_bytes = 0;
        while let Some((memo, work)) = self.memo_ration.take_turn() {
            // Without the leadership, the callers have their answers, and the next leader reads the wake-ups.
            if self.term().is_some() && self.spend_memo_ration(memo) {
                self.resume_rationed(at, memo.run, work);
            }
        }
    }

    fn resume_rationed(&mut self, at: &ReplicaContext<'_, D>, run: RunId, work: RationedWork) {
        let was_loaded = self.runs.find_any(run).is_some();
        match work {
            RationedWork::Wake => self.wake_deferred(at, run),
            RationedWork::Call(id, _) if self.is_gone(at, id) => self.drop_callers(&[id]),
            RationedWork::Call(id, request) => match self.refusal_of_orders(at) {
                Some(error) => self.answer(id, Err(error)),
                None => self.route(at, id, *request),
            },
        }
        // The crowd must not gather in memory.
        if !was_loaded && let Some(number) = self.runs.number(run) {
            self.act(Action::SendToRun { run, number, input: RunInput::Passivate });
        }
    }
}
