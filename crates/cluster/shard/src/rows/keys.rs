//! Rows of a shard, by the first byte of their keys:
//!
//! | kind | key | value |
//! |---|---|---|
//! | `c` | namespace, workflow ID | [`Current`]: the latest run of the ID |
//! | `r` | run, row within the run | `everspan_execution::State` rows |
//! | `h` | run, first event ID | a batch of events as an encoded `History`; large ones compressed; several sealed into one; chained |
//! | `k` | see [`super::request`] | nothing: an earlier run took the request |
//! | `T`, `t` | see [`super::wake`] | nothing: a wake-up of the run, or its deletion once closed |
//! | `q` | queue, priority, lane, sequence, run, task | [`Backlog`]: a waiting task |
//! | `v` | see `everspan_visibility` | list index |
//! | `l` | see `everspan_visibility::RecordTotals` | numbers of listed runs |
//! | `L` | | which records these totals include |
//! | `x` | see `everspan_visibility` | list index of parents, roots and start times |
//! | `X` | | which records this index includes |
//! | `y` | see `everspan_visibility` | list index of task queues, numbers and times |
//! | `Y` | | which records this index includes |
//! | `o` | receiving shard, sequence | an undelivered message: `execution::message` |
//! | `O` | | sequence of the last message sent |
//! | `i` | sending shard | sequence of the last message taken from it |
//! | `I` | sending shard, sequence | nothing: a later message that was taken early |
//! | `M` | | the slot map by which messages are posted, unless it is the initial one |
//! | `m` | | the last mark at which replicas compared their rows |
//! | `g` | see [`super::gate`] | the gates of concurrency limits |
//! | `G` | namespace | which of its concurrency limits the shard has seen, and has counted its runs for |
//! | `n` | nothing | number of open runs, 64 bits |
//! | `u` | namespace | its open executions and bytes of history |
//! | `U` | | which runs these totals include |
//! | `s` | | the shard's slots, unless they are the initial ones |
//! | `d` | slot | when a run of the slot was last deleted before its retention ended, in nanoseconds |
//! | `D` | slot | the requests that created its recently deleted schedules |
//! | `a` | namespace, close time, run | since when the run waits for the archive |
//! | `A` | run | nothing: the archive has the run |
//! | `e` | namespace, slot, run, workflow ID | since when the archive must lose the deleted run |
//! | `N` | see [`super::notification`] | events for subscriptions |
//! | `S` | see [`super::statistics`] | totals of workflow and activity types |
//! | `j` | see [`super::sent_task`] | a started task whose sending is not confirmed yet |
//! | `b` | | number of the last cut for a backup, 64 bits |
//! | `f` | | progress of filling the shard with a backup |
//! | `F` | | whether the shard is frozen, and how far it has followed |
//! | `w` | | when the shard last went back in time: [`super::rewind`] |
//! | `W` | | why its runs must check their waits |
//! | `p` | sequence | a message that is set aside, because its receiver is unreadable |
//!
//! Numbers are big-endian, so that rows are sorted in the order in which they are read.

use everspan_broker::{BacklogPosition, Lane};
use everspan_execution::PendingTask;
pub(crate) use everspan_storage::past;
use everspan_types::{
    EnvelopeError, Error, NamespaceId, Priority, QueueKey, RunId, ShardId, TaskKind, TaskRef, Time,
    decode, encode,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

const VERSION: u8 = 1;

/// First bytes of the keys of rows that a single node stores twice, to survive damage: messages between shards, the
/// rows that deduplicate them, notifications, and the shard's own records, which all its runs need.
pub const SPARE_KINDS: &[u8] = b"oOpiIN\0bdDfFGLmMnsuUwWXY";

/// First byte of the keys of the rows that name the latest run of each workflow ID.
pub(crate) const CURRENT: u8 = b'c';

/// Key of the number of open runs.
pub(crate) const OPEN_RUNS: &[u8] = b"n";

/// Key prefix of the usage totals of namespaces.
pub(crate) const USAGE: &[u8] = b"u";

/// Key of the row that records which runs the usage totals include; see [`usage_extent`].
pub(crate) const COUNTED: &[u8] = b"U";

/// Key of the last request that made the replicas compare checksums of their rows.
pub(crate) const MARK: &[u8] = b"m";

/// Key of the number of the shard's last backup cut (a marker of one consistent point in all shards).
pub(crate) const CUT: &[u8] = b"b";

/// Key of the progress of restoring the shard from a backup.
pub(crate) const FILLING: &[u8] = b"f";

/// Key of the record of whether the shard is frozen (read-only), and how far it has applied the primary's backup.
pub(crate) const FREEZING: &[u8] = b"F";

/// Key of the record of the shard's last rollback, by a restore, a promotion or a recovery.
pub(crate) const REWIND: &[u8] = b"w";

/// Key of the row that says why the shard's runs must check what they wait for.
pub(crate) const WAIT_SWEEP: &[u8] = b"W";

/// Key prefix of the incoming messages that could not be applied, and are set aside for a retry.
pub(crate) const PARKED: &[u8] = b"p";

pub(crate) fn parked_message(sequence: u64) -> Vec<u8> {
    [PARKED, &sequence.to_be_bytes()[..]].concat()
}

/// True for the bookkeeping rows that a cluster writes into any shard, even an unused one.
pub(crate) fn is_of_cluster(key: &[u8]) -> bool {
    [MARK, CUT, FREEZING].contains(&key)
}

/// Key of the record of the hash slots that the shard owns.
pub(crate) const SLOT_RECORD: &[u8] = b"s";

/// Key of the map from hash slots to shards by which outgoing messages are routed.
pub(crate) const POSTING: &[u8] = b"M";

/// Key prefix of the tasks that wait in task queues.
pub(crate) const BACKLOG: &[u8] = b"q";

/// Key prefix of the visibility index, which serves lists of executions.
pub(crate) const VISIBILITY: &[u8] = b"v";

/// Key prefix of the stored counts of runs by workflow type and status.
pub(crate) const LIST_TOTALS: &[u8] = b"l";

/// Key of the row that records which visibility records the stored counts of runs include.
pub(crate) const TOTALS_EXTENT: &[u8] = b"L";

/// Key prefix of the visibility index of parents, roots and start times.
pub(crate) const EXTRA_INDEX: &[u8] = b"x";

/// Key of the row that records which visibility records [`EXTRA_INDEX`] includes.
pub(crate) const INDEXED: &[u8] = b"X";

/// Key prefix of the visibility index of task queues, numbers and times.
pub(crate) const VALUE_INDEX: &[u8] = b"y";

/// Key of the row that records which visibility records [`VALUE_INDEX`] includes.
pub(crate) const VALUES_INDEXED: &[u8] = b"Y";

/// True for the rows of [`EXTRA_INDEX`] and [`VALUE_INDEX`], and their progress rows. Backups leave them out: an
/// earlier release would restore them, and then not maintain them.
pub(crate) fn is_derived_index(key: &[u8]) -> bool {
    key.starts_with(EXTRA_INDEX)
        || key.starts_with(VALUE_INDEX)
        || [INDEXED, VALUES_INDEXED].contains(&key)
}

/// The length of the key prefix within which newer rows have greater keys: run IDs ascend, and so do the times of
/// waiting tasks and the sequences of messages. None for other rows.
pub(crate) fn group_length(key: &[u8]) -> Option<usize> {
    match *key.first()? {
        b'r' | b'h' => Some(1),
        b'o' => Some(5),
        // The queue, the priority and the lane.
        b'q' => queue_length(key)?.checked_add(3),
        _ => None,
    }
}

/// The latest run of a workflow ID.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Current {
    pub(crate) run_id: RunId,
    pub(crate) first_run_id: RunId,
    pub(crate) start_request_id: String,
    /// Request IDs of starts that attached to the run.
    pub(crate) attached_request_ids: Vec<String>,
    /// A `WorkflowExecutionStatus`; a paused run is `Running` here.
    pub(crate) status: i32,
}

impl Current {
    /// True if a start with this request ID returned this run.
    pub(crate) fn is_of_request(&self, request_id: &str) -> bool {
        self.start_request_id == request_id
            || self.attached_request_ids.iter().any(|id| id == request_id)
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }
    pub(crate) fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }
}

impl Current {
    /// Whether the run is open.
    pub(crate) fn is_running(&self) -> bool {
        use everspan_proto::enums::WorkflowExecutionStatus as Status;
        self.status == Status::Running as i32 || self.status == Status::Paused as i32
    }

    /// Checks whether the ID of this closed run may be used again.
    ///
    /// # Errors
    /// `ALREADY_EXISTS` with the run's details.
    pub(crate) fn check_reuse(
        &self,
        workflow_id: &str,
        policy: everspan_proto::enums::WorkflowIdReusePolicy,
    ) -> everspan_types::Result<()> {
        use everspan_proto::enums::{
            WorkflowExecutionStatus as Status, WorkflowIdReusePolicy as Policy,
        };
        let run = self.first_run_id;
        let reason = match policy {
            Policy::RejectDuplicate => format!(
                "Workflow execution already finished. WorkflowId: {workflow_id}, RunId: {run}. \
                 Workflow Id reuse policy: reject duplicate workflow Id."
            ),
            Policy::AllowDuplicateFailedOnly
                if self.status == Status::Completed as i32
                    || self.status == Status::ContinuedAsNew as i32 =>
            {
                format!(
                    "Workflow execution already finished successfully. WorkflowId: {workflow_id}, \
                     RunId: {run}. Workflow Id reuse policy: allow duplicate workflow Id if last run \
                     failed."
                )
            }
            _ => return Ok(()),
        };
        Err(Error::AlreadyStarted {
            message: reason,
            start_request_id: self.start_request_id.clone(),
            run_id: self.run_id.to_string(),
            first_run_id: self.first_run_id.to_string(),
        })
    }
}

/// The stored row of a task that waits in a task queue. The task's position in the queue is in the row's key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Backlog {
    pub(crate) workflow_id: String,
    pub(crate) priority: Priority,
    pub(crate) sticky: bool,
    pub(crate) task: TaskRef,
}

impl Backlog {
    /// Encodes the value of a waiting task's backlog row.
    pub(crate) fn encode(workflow_id: &str, task: &PendingTask) -> Vec<u8> {
        // The same fields, without copies of them.
        encode(VERSION, &(workflow_id, &task.priority, task.sticky, &task.task))
    }
    /// True if a row is of a task in a sticky queue.
    pub(crate) fn is_sticky(raw: &[u8]) -> bool {
        Self::from_bytes(raw).is_ok_and(|task| task.sticky)
    }
    pub(crate) fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }
}

pub(crate) fn current(namespace: NamespaceId, workflow_id: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(17 + workflow_id.len());
    key.push(CURRENT);
    key.extend(namespace.0.as_bytes());
    key.extend(workflow_id.as_bytes());
    key
}

pub(crate) fn deleted_schedules(slot: u16) -> Vec<u8> {
    [&b"D"[..], &slot.to_be_bytes()].concat()
}

pub(crate) fn last_deletion(slot: u16) -> Vec<u8> {
    [&b"d"[..], &slot.to_be_bytes()].concat()
}

/// Encodes the value of a [`last_deletion`] row: when a run of the hash slot was last deleted before its retention
/// ended.
pub(crate) fn deletion_time(at: Time) -> Vec<u8> {
    at.as_nanos().to_be_bytes().to_vec()
}

pub(crate) fn parse_deletion_time(raw: &[u8]) -> Option<Time> {
    Some(Time::from_nanos(u64::from_be_bytes(raw.try_into().ok()?)))
}

pub(crate) fn run(run: RunId) -> Vec<u8> {
    run_row(run, &[])
}

pub(crate) fn run_row(run: RunId, row: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(17 + row.len());
    key.push(b'r');
    key.extend(run.0.as_bytes());
    key.extend(row);
    key
}

/// Turns a key within a run into a key of the shard, by prefixing the run's ID.
pub(crate) fn in_run(run: RunId, mut row: Vec<u8>) -> Vec<u8> {
    let length = row.len();
    row.extend_from_slice(&[0; 17]);
    row.copy_within(..length, 17);
    row[0] = b'r';
    row[1..17].copy_from_slice(run.0.as_bytes());
    row
}

/// The run ID in the key of a run's row.
pub(crate) fn parse_run(key: &[u8]) -> Option<RunId> {
    Some(RunId(Uuid::from_slice(key.get(1..17)?).ok()?))
}

/// The run ID in `key`, if it is the key of a run's state or history row.
pub(crate) fn run_of(key: &[u8]) -> Option<RunId> {
    matches!(key.first(), Some(b'r' | b'h')).then(|| parse_run(key))?
}

/// The part of a state row's key that follows the run ID.
pub(crate) fn row_in_run(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(b"r")?.get(16..)
}

pub(crate) fn history(run: RunId, first_event_id: i64) -> Vec<u8> {
    let mut key = Vec::with_capacity(25);
    key.push(b'h');
    key.extend(run.0.as_bytes());
    key.extend(first_event_id.to_be_bytes());
    key
}

/// True for the keys of history rows.
pub(crate) fn is_history(key: &[u8]) -> bool {
    key.first() == Some(&b'h')
}

/// The first event ID in the key of a history row.
pub(crate) fn first_event(key: &[u8]) -> Option<i64> {
    Some(i64::from_be_bytes(key.get(17..25)?.try_into().ok()?))
}

/// Prefix of a run's history.
pub(crate) fn histories(run: RunId) -> Vec<u8> {
    let mut key = Vec::with_capacity(17);
    key.push(b'h');
    key.extend(run.0.as_bytes());
    key
}

pub(crate) fn queue(queue: &QueueKey) -> Vec<u8> {
    queue_key(queue.namespace, queue.kind, &queue.name, 0)
}

/// The key prefix of a task queue's waiting tasks, in a vector with capacity for `room` more bytes.
fn queue_key(namespace: NamespaceId, kind: TaskKind, name: &str, room: usize) -> Vec<u8> {
    let mut key = Vec::with_capacity(26 + name.len() + room);
    key.push(b'q');
    key.extend(namespace.0.as_bytes());
    key.push(match kind {
        TaskKind::Workflow => 0,
        TaskKind::Activity => 1,
        TaskKind::Nexus => 2,
    });
    // The length prefix separates a queue's rows from those of queues with longer names.
    key.extend((name.len() as u64).to_be_bytes());
    key.extend(name.as_bytes());
    key
}

fn queue_length(key: &[u8]) -> Option<usize> {
    let name = u64::from_be_bytes(key.get(18..26)?.try_into().ok()?);
    usize::try_from(name).ok()?.checked_add(26)
}

/// The part of a backlog key that names its queue.
pub(crate) fn queue_prefix(key: &[u8]) -> Option<&[u8]> {
    key.get(..queue_length(key)?)
}

/// The task queue in which a task waits.
pub(crate) fn queue_of(task: &PendingTask) -> QueueKey {
    QueueKey { namespace: task.namespace, kind: task.kind, name: task.queue.clone() }
}

/// Parses the task queue from the key of a waiting task's row.
pub(crate) fn parse_queue(key: &[u8]) -> Option<QueueKey> {
    let kind = match key.get(17)? {
        0 => TaskKind::Workflow,
        1 => TaskKind::Activity,
        2 => TaskKind::Nexus,
        _ => return None,
    };
    let length = u64::from_be_bytes(key.get(18..26)?.try_into().ok()?);
    let name = key.get(26..)?.get(..usize::try_from(length).ok()?)?;
    let name = std::str::from_utf8(name).ok()?.to_owned();
    Some(QueueKey { namespace: parse_namespace(key)?, kind, name })
}

/// Parses the namespace from the key of a waiting task, a visibility index row or a stored count of runs.
pub(crate) fn parse_namespace(key: &[u8]) -> Option<NamespaceId> {
    Some(NamespaceId(Uuid::from_slice(key.get(1..17)?).ok()?))
}

/// Key prefix of one namespace's rows under `prefix`, such as its waiting tasks or its visibility index.
pub(crate) fn of_namespace(prefix: &[u8], namespace: NamespaceId) -> Vec<u8> {
    [prefix, namespace.0.as_bytes()].concat()
}

/// A task's position in its queue.
pub(crate) fn backlog_position(run: RunId, task: &PendingTask) -> BacklogPosition {
    let event = match &task.task {
        TaskRef::Workflow { scheduled_event_id, .. }
        | TaskRef::Activity { scheduled_event_id, .. }
        | TaskRef::Nexus { scheduled_event_id, .. } => *scheduled_event_id,
        TaskRef::Query { .. } => 0,
    };
    let lane = Lane { priority: task.priority.key, lane: task.priority.lane() };
    BacklogPosition { lane, sequence: task.sequence, run, event }
}

pub(crate) fn backlog(run: RunId, task: &PendingTask) -> Vec<u8> {
    let stamp = match &task.task {
        TaskRef::Workflow { stamp, .. }
        | TaskRef::Activity { stamp, .. }
        | TaskRef::Nexus { stamp, .. } => Some(stamp.to_be_bytes()),
        TaskRef::Query { .. } => None,
    };
    let room = POSITION_BYTES + stamp.map_or(0, |stamp| stamp.len());
    let mut key = queue_key(task.namespace, task.kind, &task.queue, room);
    add_position(&mut key, &backlog_position(run, task));
    key.extend(stamp.into_iter().flatten());
    key
}

/// The first key at a position in a queue whose keys begin with `prefix`.
pub(crate) fn backlog_key_at(prefix: &[u8], position: &BacklogPosition) -> Vec<u8> {
    let mut key = Vec::with_capacity(prefix.len() + POSITION_BYTES);
    key.extend(prefix);
    add_position(&mut key, position);
    key
}

/// Length of a position in a backlog key.
const POSITION_BYTES: usize = 35;

fn add_position(key: &mut Vec<u8>, position: &BacklogPosition) {
    key.push(position.lane.priority);
    key.extend(position.lane.lane.to_be_bytes());
    key.extend(position.sequence.to_be_bytes());
    key.extend(position.run.0.as_bytes());
    key.extend(position.event.to_be_bytes());
}

/// Parses a waiting task's position in its queue from the key of its row, which begins with the queue's `prefix`.
pub(crate) fn parse_backlog(prefix: &[u8], key: &[u8]) -> Option<BacklogPosition> {
    let rest = key.strip_prefix(prefix)?;
    let lane = u16::from_be_bytes(rest.get(1..3)?.try_into().ok()?);
    Some(BacklogPosition {
        lane: Lane { priority: *rest.first()?, lane },
        sequence: u64::from_be_bytes(rest.get(3..11)?.try_into().ok()?),
        run: RunId(Uuid::from_slice(rest.get(11..27)?).ok()?),
        event: i64::from_be_bytes(rest.get(27..35)?.try_into().ok()?),
    })
}

pub(crate) fn usage(namespace: NamespaceId) -> Vec<u8> {
    [USAGE, namespace.0.as_bytes()].concat()
}

/// Key of the row that records which runs the namespace usage totals include. The totals are recounted when `epoch`
/// changes; in a cluster, it is always nil.
pub(crate) fn usage_extent(epoch: Uuid) -> Vec<u8> {
    let epoch = if epoch.is_nil() { &[][..] } else { epoch.as_bytes() };
    [COUNTED, epoch].concat()
}

/// True if the key is of a namespace's usage totals, or of the progress of counting them.
pub(crate) fn is_usage(key: &[u8]) -> bool {
    key.starts_with(USAGE) || key.starts_with(COUNTED)
}

/// Parses the namespace from the key of its usage totals.
pub(crate) fn parse_usage(key: &[u8]) -> everspan_types::Result<NamespaceId> {
    let id = key.get(1..).and_then(|id| Uuid::from_slice(id).ok());
    id.map(NamespaceId)
        .ok_or_else(|| Error::internal("the key of a namespace's usage counter is damaged"))
}

/// Key prefix of the undelivered outgoing messages for shard `to`.
pub(crate) fn outbox(to: ShardId) -> Vec<u8> {
    let mut key = vec![b'o'];
    key.extend(to.0.to_be_bytes());
    key
}

pub(crate) fn outbox_message(to: ShardId, sequence: u64) -> Vec<u8> {
    let mut key = outbox(to);
    key.extend(sequence.to_be_bytes());
    key
}

/// The receiving shard and the sequence in a message's key.
pub(crate) fn parse_outbox(key: &[u8]) -> Option<(ShardId, u64)> {
    let to = u32::from_be_bytes(key.get(1..5)?.try_into().ok()?);
    let sequence = u64::from_be_bytes(key.get(5..13)?.try_into().ok()?);
    Some((ShardId(to), sequence))
}

/// Key of the sequence number of the last message that this shard has sent to a shard.
pub(crate) const SENT: &[u8] = b"O";

/// Key prefix of the records of messages that were applied out of order.
pub(crate) const TAKEN_EARLY: &[u8] = b"I";

/// Key of the record of one message that was applied out of order. [`parse_outbox`] reads it.
pub(crate) fn taken_early(from: ShardId, sequence: u64) -> Vec<u8> {
    [TAKEN_EARLY, &from.0.to_be_bytes(), &sequence.to_be_bytes()].concat()
}

/// Key of the sequence of the last message applied from a shard.
pub(crate) fn last_taken(from: ShardId) -> Vec<u8> {
    let mut key = vec![b'i'];
    key.extend(from.0.to_be_bytes());
    key
}
