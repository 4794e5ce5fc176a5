//! A single-replica leader for tests, with the mailboxes of its runs. Its log commits every change at once. Its
//! checkpoints and its deliveries wait for the test.

#![allow(dead_code, clippy::unwrap_used, missing_docs)]

use std::{
    cell::Cell,
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use everspan_memory::{Fill, Pool};
use everspan_proto::workflowservice as api;
use everspan_replication::{LogAction, LogEvent};
use everspan_shard::{
    Delivery, Execution, Replica, ReplicaOptions, Shard,
    call::{Call, Reply, Request, ShardCall},
    message::{
        Action, Driver, FromResponse, Input, ReplicaContext, RunInput, ShardRequest, ShardResponse,
    },
};
use everspan_storage::{Checkpoint, MemStore, Store};
use everspan_types::{Offer, Poller, Result, RunId, StartedTask, TaskRef, Time};
use uuid::Uuid;

use crate::common::{BEGIN, NAMESPACE, shard_on, workflow};

/// A test driver whose callers are numbers that never disconnect. New IDs ascend.
pub(crate) struct Numbers {
    /// How full the node's memory for tables is.
    pub(crate) tables: Fill,
    issued: Cell<u128>,
}

impl Numbers {
    pub(crate) fn new() -> Self {
        Self { tables: Fill::Low, issued: Cell::new(0) }
    }

    pub(crate) fn ids_issued(&self) -> u128 {
        self.issued.get()
    }

    pub(crate) fn last_id(&self) -> Uuid {
        Uuid::from_u128(self.issued.get() << 64)
    }
}

impl Driver for Numbers {
    type Caller = u64;

    fn is_gone(&self, _: &u64) -> bool {
        false
    }

    fn fresh_id(&self) -> Uuid {
        self.issued.set(self.issued.get() + 1);
        self.last_id()
    }

    fn fill(&self, pool: Pool) -> Fill {
        if pool == Pool::Tables { self.tables } else { Fill::Low }
    }
}

pub(crate) struct Leader {
    pub(crate) replica: Replica<Numbers>,
    pub(crate) driver: Numbers,
    pub(crate) now: Time,
    /// The monotonic clock.
    pub(crate) counted: Duration,
    /// Changes committed so far.
    pub(crate) changes: u64,
    /// All offers so far, in order. Some may be outdated.
    pub(crate) offers: Vec<Offer>,
    /// The entries of its log.
    pub(crate) entries: Vec<bytes::Bytes>,
    pub(crate) checkpoint: Option<Checkpoint>,
    pub(crate) delivery: Option<Delivery>,
    pub(crate) woken: Vec<RunId>,
    /// The sequences of the messages that reached runs.
    pub(crate) received: Vec<u64>,
    pub(crate) runs: BTreeMap<u64, Execution>,
    store: Arc<dyn Store>,
    answers: BTreeMap<u64, Result<ShardResponse>>,
    last_caller: u64,
    pub(crate) term: u64,
}

pub(crate) fn start(request_id: &str) -> api::StartWorkflowExecutionRequest {
    api::StartWorkflowExecutionRequest { request_id: request_id.into(), ..workflow("w") }
}

pub(crate) const OPTIONS: ReplicaOptions = ReplicaOptions {
    me: 1,
    is_alone: true,
    checkpoint_every: Duration::from_secs(3_600),
    checkpoint_bytes: usize::MAX / 4,
    table_bytes_max: usize::MAX,
    idle_ticks: 10,
    page_bytes: 1 << 20,
    records_at_once: 100,
    rows_at_once: 100,
};

impl Leader {
    pub(crate) fn new() -> Self {
        Self::on(Arc::<MemStore>::default(), OPTIONS, |shard| shard)
    }

    /// `set_up` changes the shard before it leads.
    pub(crate) fn on(
        store: Arc<dyn Store>,
        options: ReplicaOptions,
        set_up: impl FnOnce(Shard) -> Shard,
    ) -> Self {
        let mut leader = Self {
            replica: Replica::new(set_up(shard_on(store.clone())), options, Duration::ZERO),
            driver: Numbers::new(),
            now: BEGIN,
            counted: Duration::ZERO,
            changes: 0,
            offers: Vec::new(),
            entries: Vec::new(),
            checkpoint: None,
            delivery: None,
            woken: Vec::new(),
            received: Vec::new(),
            runs: BTreeMap::new(),
            store,
            answers: BTreeMap::new(),
            last_caller: 0,
            term: 1,
        };
        leader.handle(Input::LogEvents(vec![LogEvent::Leader { term: 1 }]));
        leader
    }

    /// Loses the leadership and gets it back, so that only the rows are left.
    pub(crate) fn fail_over(&mut self) {
        self.term += 1;
        self.handle(Input::LogEvents(vec![LogEvent::Lost, LogEvent::Leader { term: self.term }]));
    }

    pub(crate) fn handle(&mut self, input: Input<u64>) {
        let at = ReplicaContext {
            now: self.now,
            counted: self.counted,
            stalled: None,
            is_congested: false,
            leader: 1,
            driver: &self.driver,
        };
        let mut actions = VecDeque::from(self.replica.handle(&at, input));
        while let Some(action) = actions.pop_front() {
            match action {
                Action::Answer(caller, answer) => drop(self.answers.insert(caller, answer)),
                Action::Log(LogAction::Propose { term, seq, data }) => {
                    self.changes += 1;
                    self.entries.push(data.clone());
                    let (index, seq) = (self.changes, Some(seq));
                    let committed = LogEvent::Committed { index, term, seq, data };
                    actions.extend(self.replica.handle(&at, Input::LogEvents(vec![committed])));
                }
                Action::Offer(offers) => self.offers.extend(offers),
                Action::Load(run) => drop(self.runs.insert(run.number(), *run)),
                Action::SendToRun { run: id, number, input } => {
                    let Some(run) = self.runs.get_mut(&number) else { continue };
                    match &input {
                        RunInput::Wake => self.woken.push(id),
                        RunInput::Receive { sequence, .. } => self.received.push(*sequence),
                        _ => {}
                    }
                    let output = self.replica.handle_run(&at, run, input);
                    if output.is_over {
                        self.runs.remove(&number);
                    }
                    actions.extend(output.actions);
                }
                Action::SendToSelf(own) => {
                    actions.extend(self.replica.handle(&at, Input::FromSelf(own)))
                }
                Action::Checkpoint(checkpoint) => self.checkpoint = Some(checkpoint),
                Action::Deliver { delivery, .. } => self.delivery = Some(delivery),
                _ => {}
            }
        }
    }

    pub(crate) fn write_checkpoint(&mut self) {
        self.checkpoint.take().unwrap().write(&*self.store, usize::MAX).unwrap();
        self.handle(Input::CheckpointDone { outcome: Ok(()), took: Duration::ZERO });
    }

    /// Writes checkpoints until none is waiting.
    pub(crate) fn write_checkpoints(&mut self) {
        while self.checkpoint.is_some() {
            self.write_checkpoint();
        }
    }

    /// Sends a request that is answered at once, without advancing the clock.
    pub(crate) fn exchange<T: FromResponse>(&mut self, request: ShardRequest) -> Result<T> {
        self.last_caller += 1;
        self.handle(Input::Request(request, self.last_caller));
        self.answer(self.last_caller).expect("an answer")
    }

    /// Sends a request a millisecond later. Returns the caller, for [`Leader::answer`].
    pub(crate) fn submit(&mut self, request: ShardRequest) -> u64 {
        self.now = self.now + Duration::from_millis(1);
        self.last_caller += 1;
        self.handle(Input::Request(request, self.last_caller));
        self.last_caller
    }

    /// None while the caller waits.
    pub(crate) fn answer<T: FromResponse>(&mut self, caller: u64) -> Option<Result<T>> {
        self.answers.remove(&caller).map(|answer| answer.and_then(T::from_response))
    }

    pub(crate) fn request(&self, workflow_id: &str, call: Call) -> Request {
        let (workflow_id, deadline) = (workflow_id.into(), self.now + Duration::from_secs(60));
        Request::new(NAMESPACE, workflow_id, call, deadline)
    }

    /// Sends a request that is answered at once.
    pub(crate) fn send(&mut self, request: Request) -> Result<Reply> {
        let caller = self.submit(ShardRequest::Call(request));
        self.answer(caller).expect("an answer")
    }

    /// Makes a call about the workflow "w".
    pub(crate) fn call<C: ShardCall>(&mut self, call: C) -> Result<C::Response> {
        self.call_about("w", call)
    }

    pub(crate) fn call_about<C: ShardCall>(
        &mut self,
        workflow_id: &str,
        call: C,
    ) -> Result<C::Response> {
        self.send(self.request(workflow_id, call.into_call())).and_then(C::from_reply)
    }

    /// A worker takes the task that was offered last among those of a kind. None if the offer is outdated.
    pub(crate) fn take(
        &mut self,
        is_kind: impl Fn(&TaskRef) -> bool,
    ) -> Option<api::PollWorkflowTaskQueueResponse> {
        self.take_as("", is_kind)
    }

    /// Like [`Leader::take`], for the worker with this instance key.
    pub(crate) fn take_as(
        &mut self,
        worker: &str,
        is_kind: impl Fn(&TaskRef) -> bool,
    ) -> Option<api::PollWorkflowTaskQueueResponse> {
        let offer = self.offers.iter().rev().find(|offer| is_kind(&offer.task))?.clone();
        let (queue, request_id) = (offer.queue.name.clone(), self.last_caller.to_string());
        let poller =
            Poller { queue, request_id, worker_instance_key: worker.into(), ..Poller::default() };
        let caller = self.submit(ShardRequest::Start { offer, poller });
        match self.answer(caller).expect("an answer").unwrap() {
            Ok(StartedTask::Workflow(task)) => Some(task.decode_events().unwrap()),
            _ => None,
        }
    }

    pub(crate) fn take_workflow_task(&mut self) -> api::PollWorkflowTaskQueueResponse {
        self.take(|task| matches!(task, TaskRef::Workflow { .. })).expect("a workflow task")
    }
}
