//! How many tasks wait in each queue of a shard. Metrics, lists of queues and reports of stuck runs read these totals.
//!
//! A leader counts the rows of the backlog once, in steps, at the first request. From then on it tracks their changes.
//! So a request reads no row of a queue that has not changed, however long its backlog is.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    time::Duration,
};

use everspan_storage::Table;
use everspan_types::{
    FairShare, NamespaceId, OWN_NAMESPACE, QueueKey, Result, RunId, TaskKind, Time, plain_queue,
};
use serde::{Deserialize, Serialize};

use crate::rows::{
    ReadRows,
    backlog::{self, COUNT_STEP},
    keys::{self, Backlog},
};

/// Most task queues of one namespace whose waiting tasks are counted individually. The tasks of further queues are
/// counted together, by task kind.
const NAMED_MAX: usize = 5_000;
/// Most queues in a report of all namespaces.
const REPORTED_MAX: usize = 10_000;
/// Most queues in a report of one namespace.
const LISTED_MAX: usize = 2_000;
/// Most queues in a report of stuck runs.
const LATE_MAX: usize = 1_000;
/// Most tasks of a queue that are read to count its runs exactly. For a longer backlog, the count is an estimate.
pub const TASKS_READ: usize = 256;
/// Number of changed task queues that one step of a report reads. Calls wait meanwhile.
const QUEUES_STEP: usize = 32;
/// How long reports still list a queue after it became empty. Most tasks come and go between two reports.
const EMPTY_QUEUE_RETENTION: Duration = Duration::from_secs(60);

/// The tasks of a shard that wait in one queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueueBacklog {
    pub queue: QueueKey,
    /// The number of waiting tasks.
    pub tasks: u64,
    /// When the oldest waiting task was scheduled.
    pub oldest: Option<Time>,
}

/// The waiting tasks of a shard by queue, without sticky queues.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BacklogReport {
    /// The queues, longest backlog first.
    pub queues: Vec<QueueBacklog>,
    /// The numbers of tasks in the queues that did not fit into `queues`, by namespace and kind.
    pub others: BTreeMap<(NamespaceId, TaskKind), u64>,
}

impl From<Vec<QueueBacklog>> for BacklogReport {
    fn from(queues: Vec<QueueBacklog>) -> Self {
        Self { queues, others: BTreeMap::new() }
    }
}

/// Runs with tasks that have waited in a queue for long.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WaitingRuns {
    pub queue: QueueKey,
    /// The number of runs whose tasks have waited in the queue for long.
    pub runs: u64,
    /// When the first task began to wait.
    pub since: Time,
}

/// Records when a report last read a task queue's waiting tasks, to tell whether the result is outdated.
#[derive(Clone, Copy, Debug, Default)]
struct Reading {
    /// The task queue's change counter when its tasks were last read; 0 if they never were.
    changes: u64,
    /// The time of the report request for which the queue's tasks were read.
    requested_at: Time,
}

#[derive(Debug)]
struct QueueTotal {
    queue: QueueKey,
    tasks: u64,
    /// The number of tasks added to the queue or removed from it so far.
    changes: u64,
    /// A lower bound for when the queue's oldest waiting task was scheduled. It is exact if the queue was read since
    /// its last change.
    oldest: Time,
    oldest_read: Reading,
    /// A sample of the queue: the runs of its first waiting tasks, and the number of those tasks.
    sample: (Vec<RunId>, u64),
    sample_read: Reading,
    /// When a report first found the queue empty.
    empty_since: Option<Time>,
}

impl QueueTotal {
    fn new(queue: QueueKey) -> Self {
        Self {
            queue,
            tasks: 0,
            changes: 0,
            oldest: Time::MAX,
            oldest_read: Reading::default(),
            sample: (Vec::new(), 0),
            sample_read: Reading::default(),
            empty_since: None,
        }
    }

    /// True if the task queue has changed since `read`, and must be read again. One request reads each queue at most
    /// once, so that it finishes even on a busy shard.
    fn is_outdated(&self, read: Reading, requested_at: Time) -> bool {
        read.changes != self.changes && read.requested_at < requested_at
    }

    fn set_tasks(&mut self, tasks: u64) {
        self.tasks = tasks;
        if tasks == 0 {
            (self.oldest, self.sample) = (Time::MAX, (Vec::new(), 0));
        }
    }
}

#[derive(Debug, Default)]
struct NamespaceTotals {
    /// The counts of waiting tasks of individual task queues, by the key prefix of their rows.
    named: BTreeMap<Vec<u8>, QueueTotal>,
    /// The numbers of waiting tasks in the queues that are not counted individually, by task kind. None of them is 0.
    others: BTreeMap<TaskKind, u64>,
}

impl NamespaceTotals {
    /// The count of waiting tasks for the task queue with this key prefix. Adding a task creates the count, unless the
    /// namespace has too many queues.
    fn queue_total(&mut self, prefix: &[u8], is_added: bool) -> Option<&mut QueueTotal> {
        // While there are others, some of them may be of this queue, and its own total would lack them.
        if is_added && self.others.is_empty() && !self.named.contains_key(prefix) {
            if self.named.len() >= NAMED_MAX {
                self.named.retain(|_, total| total.tasks > 0);
            }
            if self.named.len() < NAMED_MAX {
                self.named.insert(prefix.to_vec(), QueueTotal::new(keys::parse_queue(prefix)?));
            }
        }
        self.named.get_mut(prefix)
    }

    /// True if some task queues are not counted individually although the namespace is far below the limit of queues
    /// again, so that a recount would help.
    fn has_room_again(&self) -> bool {
        !self.others.is_empty()
            && self.named.values().filter(|total| total.tasks > 0).count() < NAMED_MAX / 2
    }
}

/// Which waiting tasks the counts by task queue include so far.
#[derive(Debug, Default)]
enum CountedRows {
    /// Nothing is counted, since no request has come yet.
    #[default]
    None,
    Before(Vec<u8>),
    All,
}

/// A leader's counts of the waiting tasks in each of its shard's task queues.
#[derive(Debug, Default)]
pub(crate) struct QueueTotals {
    namespaces: BTreeMap<NamespaceId, NamespaceTotals>,
    counted: CountedRows,
}

impl QueueTotals {
    /// Updates a task queue's count for a waiting task that is added or deleted. The task must not be in a sticky
    /// queue.
    pub(super) fn record(&mut self, key: &[u8], is_added: bool) {
        match &self.counted {
            CountedRows::None => {}
            CountedRows::Before(end) if key >= &end[..] => {}
            CountedRows::Before(_) | CountedRows::All => drop(self.count(key, is_added)),
        }
    }

    /// Adds one waiting task to its queue's count, or subtracts one. None if the task's key is damaged.
    fn count(&mut self, key: &[u8], is_added: bool) -> Option<()> {
        let prefix = keys::queue_prefix(key)?;
        let position = keys::parse_backlog(prefix, key)?;
        let change = |tasks: u64| if is_added { tasks + 1 } else { tasks.saturating_sub(1) };
        let namespace = self.namespaces.entry(keys::parse_namespace(key)?).or_default();
        let Some(total) = namespace.queue_total(prefix, is_added) else {
            let kind = keys::parse_queue(key)?.kind;
            let tasks = change(namespace.others.remove(&kind).unwrap_or(0));
            namespace.others.extend((tasks > 0).then_some((kind, tasks)));
            return Some(());
        };
        total.changes += 1;
        total.empty_since = None;
        if is_added {
            total.oldest = total.oldest.min(Time::from_nanos(position.sequence));
        }
        total.set_tasks(change(total.tasks));
        Some(())
    }

    /// The counts of waiting tasks of one namespace, or of all.
    fn of(
        &self,
        namespace: Option<NamespaceId>,
    ) -> impl Iterator<Item = (&NamespaceId, &NamespaceTotals)> {
        match namespace {
            Some(one) => self.namespaces.range(one..=one),
            None => self.namespaces.range(..),
        }
    }

    /// The number of waiting tasks in a task queue; 0 if the queue is not counted individually.
    pub(super) fn tasks(&self, queue: &QueueKey) -> u64 {
        let totals = self.namespaces.get(&queue.namespace);
        totals
            .and_then(|totals| totals.named.get(&keys::queue(queue)))
            .map_or(0, |total| total.tasks)
    }

    /// For each task queue that [`Self::long_waits`] returned, the IDs of the runs that were read rather than
    /// estimated.
    pub(super) fn counted_runs(&self, waiting: &[WaitingRuns]) -> Vec<Vec<RunId>> {
        let total = |queue: &QueueKey| {
            self.namespaces.get(&queue.namespace)?.named.get(&keys::queue(queue))
        };
        let sample = |queue| total(queue).map_or(&[][..], |total| &total.sample.0);
        first_counted(waiting.iter().map(|runs| (&runs.queue, sample(&runs.queue))))
    }

    fn get_mut(&mut self, queue: &QueueKey) -> Option<&mut QueueTotal> {
        self.namespaces.get_mut(&queue.namespace)?.named.get_mut(&keys::queue(queue))
    }

    fn drop_empty(&mut self, now: Time) {
        self.namespaces.retain(|_, totals| {
            totals.named.retain(|_, total| {
                total.tasks > 0
                    || now.since(*total.empty_since.get_or_insert(now)) < EMPTY_QUEUE_RETENTION
            });
            !totals.named.is_empty() || !totals.others.is_empty()
        });
    }

    /// Does one step of building the report of waiting tasks for [`crate::Summaries::backlogs`]. Returns none until it
    /// is complete.
    pub(super) fn report(
        &mut self,
        table: &Table,
        requested_at: Time,
        namespace: Option<NamespaceId>,
    ) -> Result<Option<BacklogReport>> {
        if !self.count_queues(table)? {
            return Ok(None);
        }
        let is_list = namespace.is_some();
        if !is_list {
            self.drop_empty(requested_at);
        }
        let totals = self.of(namespace).flat_map(|(_, totals)| totals.named.values());
        let mut totals: Vec<&QueueTotal> =
            totals.filter(|total| total.tasks > 0 || !is_list).collect();
        totals.sort_by_key(|total| Reverse(total.tasks));
        let limit = if is_list { LISTED_MAX } else { REPORTED_MAX };
        let FairShare { kept, cut } = FairShare::of(totals, limit, |total| total.queue.namespace);
        let outdated =
            next_step(kept.iter().filter(|total| {
                total.tasks > 0 && total.is_outdated(total.oldest_read, requested_at)
            }));
        if !outdated.is_empty() {
            outdated.iter().try_for_each(|queue| self.read_oldest(table, queue, requested_at))?;
            return Ok(None);
        }
        let mut others = BTreeMap::new();
        for (namespace, totals) in self.of(namespace) {
            others.extend(totals.others.iter().map(|(kind, tasks)| ((*namespace, *kind), *tasks)));
        }
        for total in cut.iter().filter(|total| total.tasks > 0) {
            *others.entry((total.queue.namespace, total.queue.kind)).or_default() += total.tasks;
        }
        let backlog = |total: &QueueTotal| QueueBacklog {
            queue: total.queue.clone(),
            tasks: total.tasks,
            oldest: (total.tasks > 0).then_some(total.oldest),
        };
        Ok(Some(BacklogReport { queues: kept.into_iter().map(backlog).collect(), others }))
    }

    /// The queues in which tasks have waited for longer than an idle worker would let them, and the namespaces that may
    /// have more such queues. Works in steps, like [`Self::report`].
    pub(super) fn long_waits(
        &mut self,
        table: &Table,
        requested_at: Time,
        namespace: Option<NamespaceId>,
        wait_max: Duration,
    ) -> Result<Option<(Vec<WaitingRuns>, BTreeSet<NamespaceId>)>> {
        if !self.count_queues(table)? {
            return Ok(None);
        }
        // The server polls its own queues.
        let of_users = || self.of(namespace).filter(|(id, _)| **id != OWN_NAMESPACE);
        let is_late =
            |total: &&QueueTotal| total.tasks > 0 && requested_at.since(total.oldest) >= wait_max;
        let mut late: Vec<&QueueTotal> =
            of_users().flat_map(|(_, totals)| totals.named.values()).filter(is_late).collect();
        late.sort_by_key(|total| total.oldest);
        let FairShare { kept, cut } = FairShare::of(late, LATE_MAX, |total| total.queue.namespace);
        let outdated = next_step(
            kept.iter().filter(|total| total.is_outdated(total.sample_read, requested_at)),
        );
        if !outdated.is_empty() {
            for queue in &outdated {
                self.read_oldest(table, queue, requested_at)?;
                self.read_sample(table, queue, requested_at)?;
            }
            return Ok(None);
        }
        let unnamed = of_users().filter(|(_, totals)| !totals.others.is_empty()).map(|(id, _)| *id);
        let cut = cut.iter().map(|total| total.queue.namespace).chain(unnamed).collect();
        Ok(Some((waiting_runs(&kept), cut)))
    }

    /// Counts the next waiting tasks by queue. Returns true once the shard's whole backlog is counted.
    fn count_queues(&mut self, table: &Table) -> Result<bool> {
        let start = match &self.counted {
            CountedRows::Before(next) => next.clone(),
            CountedRows::All if !self.namespaces.values().any(NamespaceTotals::has_room_again) => {
                return Ok(true);
            }
            CountedRows::All | CountedRows::None => {
                *self = Self::default();
                keys::BACKLOG.to_vec()
            }
        };
        let mut rows = table.rows(&start, &keys::past(keys::BACKLOG), COUNT_STEP + 1)?;
        let next = if rows.len() > COUNT_STEP { rows.pop() } else { None };
        for (key, task) in &rows {
            if !Backlog::is_sticky(task) {
                // A damaged key does not hide the others.
                let _ = self.count(key, true);
            }
        }
        let is_done = next.is_none();
        self.counted = next.map_or(CountedRows::All, |(key, _)| CountedRows::Before(key.to_vec()));
        Ok(is_done)
    }

    fn read_oldest(&mut self, table: &Table, queue: &QueueKey, requested_at: Time) -> Result<()> {
        let oldest = backlog::oldest(table, &keys::queue(queue))?.into_iter().flatten().min();
        if let Some(total) = self.get_mut(queue) {
            total.oldest = oldest.unwrap_or(total.oldest);
            let requested_at = requested_at.max(total.oldest_read.requested_at);
            total.oldest_read = Reading { changes: total.changes, requested_at };
        }
        Ok(())
    }

    fn read_sample(&mut self, table: &Table, queue: &QueueKey, requested_at: Time) -> Result<()> {
        let (runs, read) = backlog::runs_in(table, queue, TASKS_READ)?;
        if let Some(total) = self.get_mut(queue) {
            total.sample = (runs.into_iter().collect(), read as u64);
            total.sample_read = Reading { changes: total.changes, requested_at };
        }
        Ok(())
    }
}

/// Selects, from the task queues that have changed since their last read, those that a report's next step reads.
fn next_step<'a>(outdated: impl Iterator<Item = &'a &'a QueueTotal>) -> Vec<QueueKey> {
    outdated.take(QUEUES_STEP).map(|total| total.queue.clone()).collect()
}

/// The runs of each task queue's first tasks, without duplicates: a run that waits in both the workflow queue and the
/// activity queue of one name counts only for the first.
fn first_counted<'a>(
    samples: impl Iterator<Item = (&'a QueueKey, &'a [RunId])>,
) -> Vec<Vec<RunId>> {
    let mut by_name: HashMap<(NamespaceId, &str), HashSet<RunId>> = HashMap::new();
    let counted = samples.map(|(queue, sample)| {
        let seen = by_name.entry((queue.namespace, plain_queue(&queue.name))).or_default();
        sample.iter().copied().filter(|run| seen.insert(*run)).collect()
    });
    counted.collect()
}

/// Counts the waiting runs of each queue, or estimates them for a long backlog.
fn waiting_runs(queues: &[&QueueTotal]) -> Vec<WaitingRuns> {
    let counted = first_counted(queues.iter().map(|total| (&total.queue, &total.sample.0[..])));
    let waiting = queues.iter().zip(counted).map(|(total, counted)| {
        let (mut runs, read) = (counted.len() as u64, total.sample.1);
        if read == TASKS_READ as u64 {
            runs = runs.saturating_mul(total.tasks.max(read)) / read;
        }
        WaitingRuns { queue: total.queue.clone(), runs, since: total.oldest }
    });
    waiting.collect()
}

#[cfg(test)]
mod tests;
