//! Tests what a workflow with one activity costs its shard: rows in the log and in the database, reads of the
//! database, and allocations. These numbers are the same on every machine.

#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use allocation_counter::measure;
use bytes::Bytes;
use everspan_proto::{
    command::{
        Command, CompleteWorkflowExecutionCommandAttributes, ScheduleActivityTaskCommandAttributes,
        command::Attributes,
    },
    common::{ActivityType, Payload, Payloads, WorkflowType},
    enums::CommandType,
    workflowservice as api,
};
use everspan_shard::{
    PlainView, ReplicaOptions,
    message::{Input, SelfMessage, ShardRequest},
};
use everspan_storage::{Batch, MemStore, Ops, Store};
use everspan_types::{Poller, Routing, StartedTask, TaskKind};
use parking_lot::Mutex;

use crate::{
    common::{command, queue, seconds},
    leader::{Leader, OPTIONS},
};

/// Rows that one workflow writes into the log, by the first byte of their keys.
const LOGGED: &[(char, usize)] = &[
    ('c', 2),
    ('h', 6),
    ('l', 2),
    ('n', 2),
    ('q', 6),
    ('r', 10),
    ('T', 3),
    ('u', 6),
    ('v', 16),
    ('x', 1),
    ('y', 3),
];
/// Rows that the database writes or deletes for one workflow, if it ends between two checkpoints.
const STORED: usize = 28;
/// Most allocations for one workflow: those of its shard, and those of this test for the calls.
const ALLOCATIONS: u64 = 465;
/// Ticks after which an open run leaves memory.
const IDLE_TICKS: u64 = 10;

/// A store that records its reads and writes.
#[derive(Debug, Default)]
struct WatchedStore {
    rows: MemStore,
    /// The kind of row of each read: the first byte of its key, after the shard.
    reads: Mutex<String>,
    written: Mutex<Vec<(Bytes, Option<Bytes>)>>,
}

impl Store for WatchedStore {
    fn get(&self, key: &[u8]) -> everspan_storage::Result<Option<Bytes>> {
        self.reads.lock().push(key[4].into());
        self.rows.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        limit: usize,
        reverse: bool,
    ) -> everspan_storage::Result<Vec<(Bytes, Bytes)>> {
        self.reads.lock().push(start[4].into());
        self.rows.scan(start, end, limit, reverse)
    }

    fn write(&self, ops: Ops<'_>) -> everspan_storage::Result<()> {
        self.written.lock().extend_from_slice(ops);
        self.rows.write(ops)
    }

    fn flush(&self) -> everspan_storage::Result<()> {
        self.rows.flush()
    }

    fn size_on_disk(&self) -> u64 {
        self.rows.size_on_disk()
    }
}

impl Leader {
    fn with_watched_store() -> (Self, Arc<WatchedStore>) {
        let store = Arc::<WatchedStore>::default();
        let options = ReplicaOptions {
            checkpoint_every: Duration::from_secs(3),
            checkpoint_bytes: usize::MAX,
            idle_ticks: IDLE_TICKS,
            ..OPTIONS
        };
        let leader = Self::on(store.clone(), options, |shard| {
            shard
                .with_routing(Routing::new(|_| None))
                .with_view(PlainView::with_retention(Duration::from_secs(86_400)))
        });
        (leader, store)
    }

    fn tick_and_checkpoint(&mut self) {
        self.counted += Duration::from_secs(60);
        self.handle(Input::FromSelf(SelfMessage::Tick));
        self.write_checkpoints();
    }

    /// A worker takes the task that was offered last, and returns its token.
    fn poll(&mut self, kind: TaskKind) -> Bytes {
        let offer = self.offers.pop().unwrap();
        assert_eq!(offer.queue.kind, kind);
        let poller = Poller {
            identity: "worker".into(),
            request_id: self.now.as_nanos().to_string(),
            queue: "q".into(),
            ..Poller::default()
        };
        match self.exchange(ShardRequest::Start { offer, poller }).unwrap() {
            Ok(StartedTask::Workflow(task)) => task.response.task_token,
            Ok(StartedTask::Activity(task)) => task.task_token,
            other => panic!("{other:?}"),
        }
    }

    fn decide(&mut self, workflow_id: &str, command: Command) {
        let task_token = self.poll(TaskKind::Workflow);
        let completed = api::RespondWorkflowTaskCompletedRequest {
            task_token,
            commands: vec![command],
            identity: "worker".into(),
            ..Default::default()
        };
        self.call_about(workflow_id, completed).unwrap();
    }

    fn start_echo(&mut self, workflow_id: &str) {
        let start = api::StartWorkflowExecutionRequest {
            request_id: format!("start-{workflow_id}"),
            workflow_id: workflow_id.into(),
            workflow_type: Some(WorkflowType { name: "echo".into() }),
            task_queue: queue("q"),
            input: payload(),
            identity: "client".into(),
            ..Default::default()
        };
        self.call_about(workflow_id, start).unwrap();
    }

    /// Runs a workflow with one activity to its end.
    fn echo(&mut self, workflow_id: &str) {
        self.start_echo(workflow_id);
        self.finish_echo(workflow_id);
    }

    /// Does the work of a workflow that was started last.
    fn finish_echo(&mut self, workflow_id: &str) {
        let schedule = ScheduleActivityTaskCommandAttributes {
            activity_id: "1".into(),
            activity_type: Some(ActivityType { name: "echo".into() }),
            task_queue: queue("q"),
            input: payload(),
            start_to_close_timeout: seconds(10),
            ..Default::default()
        };
        let schedule = Attributes::ScheduleActivityTaskCommandAttributes(schedule);
        self.decide(workflow_id, command(CommandType::ScheduleActivityTask, schedule));
        let task_token = self.poll(TaskKind::Activity);
        let completed = api::RespondActivityTaskCompletedRequest {
            task_token,
            result: payload(),
            identity: "worker".into(),
            ..Default::default()
        };
        self.call_about(workflow_id, completed).unwrap();
        let complete = CompleteWorkflowExecutionCommandAttributes { result: payload() };
        let complete = Attributes::CompleteWorkflowExecutionCommandAttributes(complete);
        self.decide(workflow_id, command(CommandType::CompleteWorkflowExecution, complete));
        assert!(self.offers.is_empty());
    }
}

fn payload() -> Option<Payloads> {
    Some(Payloads { payloads: vec![Payload { data: vec![7; 100].into(), ..Payload::default() }] })
}

/// Counts rows by the first byte of their keys.
fn by_kind<'a>(keys: impl Iterator<Item = &'a Bytes>) -> BTreeMap<char, usize> {
    let mut kinds = BTreeMap::new();
    keys.for_each(|key| *kinds.entry(char::from(key[0])).or_default() += 1);
    kinds
}

#[test]
fn one_activity_workflow_stays_within_row_read_and_allocation_limits() {
    let (mut leader, store) = Leader::with_watched_store();
    // The first workflows of a shard write rows that the others find. A checkpoint tells the shard that no other
    // rows are stored.
    leader.echo("first");
    leader.tick_and_checkpoint();
    leader.echo("second");
    leader.tick_and_checkpoint();
    leader.entries.clear();
    store.written.lock().clear();
    store.reads.lock().clear();

    leader.echo("third");
    let reads = store.reads.lock().len();
    let logged: Vec<_> =
        leader.entries.iter().flat_map(|data| Batch::decode(data).unwrap().ops).collect();
    let bytes: usize = leader.entries.iter().map(Bytes::len).sum();
    let logged = by_kind(logged.iter().map(|(key, _)| key));
    leader.tick_and_checkpoint();
    let written = std::mem::take(&mut *store.written.lock());
    let written: Vec<_> = written.into_iter().map(|(key, value)| (key.slice(4..), value)).collect();
    let put = by_kind(written.iter().filter(|(_, value)| value.is_some()).map(|(key, _)| key));
    let deleted = by_kind(written.iter().filter(|(_, value)| value.is_none()).map(|(key, _)| key));
    let allocated = measure(|| leader.echo("fourth"));
    println!(
        "{} rows and {bytes} bytes: {logged:?}\nstored: {put:?}\ndeleted: {deleted:?}\n\
         {reads} reads of the database, {} allocations of {} bytes",
        logged.values().sum::<usize>(),
        allocated.count_total,
        allocated.bytes_total,
    );
    assert_eq!(logged, LOGGED.iter().copied().collect());
    assert!(written.len() <= STORED, "{} rows are stored", written.len());
    assert_eq!(reads, 0, "the database was asked");
    assert!(allocated.count_total <= ALLOCATIONS, "{} allocations", allocated.count_total);
}

#[test]
fn reloaded_run_reads_its_state_and_history_once() {
    let (mut leader, store) = Leader::with_watched_store();
    // With the first run, the shard also learns where the stored rows end.
    for workflow_id in ["first", "second"] {
        leader.start_echo(workflow_id);
        (0..IDLE_TICKS).for_each(|_| leader.tick_and_checkpoint());
        assert!(leader.runs.is_empty());
        store.reads.lock().clear();
        leader.finish_echo(workflow_id);
    }
    assert_eq!(*store.reads.lock(), "rh");
}

#[test]
fn closed_run_is_evicted_from_memory_sooner_than_open_run() {
    let (mut leader, _) = Leader::with_watched_store();
    leader.echo("closed");
    leader.start_echo("open");
    leader.tick_and_checkpoint();
    assert_eq!(leader.runs.len(), 2);
    leader.tick_and_checkpoint();
    let loaded: Vec<_> = leader.runs.values().map(|run| run.run().workflow_id()).collect();
    assert_eq!(loaded, ["open"]);
}
