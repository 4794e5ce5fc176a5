//! Shards without a replica: how tests create them and write their batches, and a shard with one run.

#![allow(dead_code, clippy::unwrap_used, missing_docs)]

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use everspan_proto::{
    command::{Command, command::Attributes},
    common::{WorkflowExecution, WorkflowType},
    enums::CommandType,
    taskqueue::{StickyExecutionAttributes, TaskQueue},
    workflowservice as api,
};
use everspan_shard::{
    CallId, Effect, Outcome, Run, Shard, ShardMap, StartParams, call::ShardCall, start_run,
};
use everspan_storage::{Batch, MemStore, Store, Table};
use everspan_types::{
    Limits, NamespaceId, Offer, Poller, Result, RunId, ShardId, StartedTask, TaskRef, Time,
};
use uuid::Uuid;

pub(crate) const NAMESPACE: NamespaceId = NamespaceId(Uuid::from_u128(1));
pub(crate) const RUN: RunId = RunId(Uuid::from_u128(2));
pub(crate) const NOW: Time = Time::from_millis(1_000);
pub(crate) const BEGIN: Time = Time::from_millis(1_700_000_000_000);
const CALL: CallId = CallId(1);

/// A shard with one run, whose changes are committed at once.
pub(crate) struct TestRun {
    pub(crate) shard: Shard,
    pub(crate) run: Run,
    pub(crate) now: Time,
    /// All offers so far, in order. Some may be outdated.
    pub(crate) offers: Vec<Offer>,
}

/// The only shard of a cluster.
pub(crate) fn shard_on(store: Arc<dyn Store>) -> Shard {
    let table = Table::open(ShardId(1), store).unwrap();
    Shard::new(ShardId(1), table, Arc::new(Limits::default()), ShardMap::initial(1))
}

pub(crate) fn empty_shard() -> Shard {
    shard_on(Arc::<MemStore>::default())
}

/// The next proposal number. They only have to ascend, so all shards share one counter.
pub(crate) fn next_proposal() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Finishes and stages the batch of a decision, as the server does.
pub(crate) fn stage(shard: &mut Shard, mut batch: Batch) {
    shard.finish(&mut batch);
    shard.store.table.stage(next_proposal(), batch);
}

/// Commits all staged batches at the next log index.
pub(crate) fn commit_staged(shard: &mut Shard) {
    let table = &mut shard.store.table;
    table.commit(next_proposal(), table.applied() + 1);
}

pub(crate) fn commit(shard: &mut Shard, batch: Batch) {
    stage(shard, batch);
    commit_staged(shard);
}

/// The start of a workflow of type "W" on task queue "q".
pub(crate) fn workflow(id: &str) -> api::StartWorkflowExecutionRequest {
    with_workflow_id(id, api::StartWorkflowExecutionRequest::default())
}

/// Like [`workflow`], with the other fields of `request`.
pub(crate) fn with_workflow_id(
    id: &str,
    request: api::StartWorkflowExecutionRequest,
) -> api::StartWorkflowExecutionRequest {
    api::StartWorkflowExecutionRequest {
        workflow_id: id.into(),
        workflow_type: Some(WorkflowType { name: "W".into() }),
        task_queue: queue("q"),
        ..request
    }
}

/// The latest run of the workflow "w".
pub(crate) fn latest() -> Option<WorkflowExecution> {
    Some(WorkflowExecution { workflow_id: "w".into(), run_id: String::new() })
}

/// Start parameters of a run.
pub(crate) fn start_params(new_run: RunId) -> StartParams {
    StartParams { now: NOW, id: CallId(1), namespace: NAMESPACE, new_run, deadline: NOW }
}

pub(crate) fn queue(name: &str) -> Option<TaskQueue> {
    Some(TaskQueue { name: name.into(), ..TaskQueue::default() })
}

pub(crate) fn seconds(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}

pub(crate) fn execution() -> Option<WorkflowExecution> {
    Some(WorkflowExecution { workflow_id: "w".into(), run_id: RUN.to_string() })
}

pub(crate) fn command(kind: CommandType, attributes: Attributes) -> Command {
    Command { command_type: kind as i32, attributes: Some(attributes), ..Command::default() }
}

impl TestRun {
    /// Starts run [`RUN`] of workflow "w" on task queue "q". `set_up` changes the shard first.
    pub(crate) fn begin(
        request: api::StartWorkflowExecutionRequest,
        set_up: impl FnOnce(Shard) -> Shard,
    ) -> Self {
        let mut shard = set_up(empty_shard());
        let call = with_workflow_id("w", request).into_call();
        let (now, namespace, new_run) = (BEGIN, NAMESPACE, RUN);
        let start_params = StartParams { now, id: CALL, namespace, new_run, deadline: now };
        let (run, out) = start_run(&mut shard, start_params, &call).unwrap();
        let mut test_run = Self { shard, run, now, offers: Vec::new() };
        test_run.commit(out);
        test_run
    }

    pub(crate) fn commit(&mut self, out: Outcome) -> Vec<Effect> {
        commit(&mut self.shard, out.batch);
        let offers = out.effects.iter().filter_map(|effect| match effect {
            Effect::Offer(offer) => Some(offer.clone()),
            _ => None,
        });
        self.offers.extend(offers);
        out.effects
    }

    /// Sends a call, whose reply may come with a later change.
    pub(crate) fn send(&mut self, id: CallId, call: impl ShardCall) -> Vec<Effect> {
        let deadline = self.now + Duration::from_secs(10);
        let out = self.run.handle(&mut self.shard, self.now, id, call.into_call(), deadline);
        self.commit(out)
    }

    pub(crate) fn call<C: ShardCall>(&mut self, call: C) -> Result<C::Response> {
        let reply = self.send(CALL, call).into_iter().find_map(|effect| match effect {
            Effect::Reply(CALL, reply) => Some(reply),
            _ => None,
        });
        C::from_reply(reply.expect("an answer")?)
    }

    /// A worker takes a task.
    pub(crate) fn take(&mut self, task: &TaskRef, poller: &Poller) -> Result<StartedTask> {
        let out = self.run.start_task(&mut self.shard, self.now, CALL, task, poller);
        let started = self.commit(out).into_iter().find_map(|effect| match effect {
            Effect::Task(_, started) => Some(started),
            _ => None,
        });
        started.expect("an answer")
    }

    /// A worker takes the waiting workflow task.
    pub(crate) fn take_workflow_task(
        &mut self,
        poller: &Poller,
    ) -> api::PollWorkflowTaskQueueResponse {
        let is_it = |offer: &&Offer| matches!(offer.task, TaskRef::Workflow { .. });
        let task = self.offers.iter().rev().find(is_it).expect("an offer").task.clone();
        match self.take(&task, poller) {
            Ok(StartedTask::Workflow(task)) => task.decode_events().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    /// A worker with the run in its cache takes the waiting workflow task and completes it with
    /// these commands.
    pub(crate) fn decide(
        &mut self,
        commands: Vec<Command>,
    ) -> api::RespondWorkflowTaskCompletedResponse {
        let task = self.take_workflow_task(&Poller { queue: "q".into(), ..Poller::default() });
        let request = api::RespondWorkflowTaskCompletedRequest {
            task_token: task.task_token,
            sticky_attributes: sticky(),
            commands,
            ..Default::default()
        };
        self.call(request).unwrap()
    }
}

/// The sticky queue of a worker that has the run in its cache. It gets only new events.
pub(crate) fn sticky() -> Option<StickyExecutionAttributes> {
    Some(StickyExecutionAttributes {
        worker_task_queue: queue("sticky"),
        schedule_to_start_timeout: seconds(10),
    })
}
