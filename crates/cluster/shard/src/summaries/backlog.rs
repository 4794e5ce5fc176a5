//! The backlog: rows of waiting tasks. Writes and counts them. [`crate::ShardStore::backlog`] reads them for brokers.

use std::collections::HashMap;

use everspan_broker::{BacklogCounts, BacklogPosition};
use everspan_execution::PendingTask;
use everspan_storage::{Batch, Table};
use everspan_types::{PRIORITY_LAST, QueueKey, Result, RunId};

use crate::{
    rows::{
        ReadRows,
        backlog::{COUNT_STEP, oldest},
        keys::{self, Backlog},
    },
    summaries::queue_totals::QueueTotals,
};

/// Most task queues whose number of waiting tasks is cached and kept up to date.
const COUNTED_QUEUES_MAX: usize = 1_000;

/// The number of waiting tasks in one queue, by priority. Until it is complete, it includes only the rows before
/// `upto`.
#[derive(Debug, Default)]
struct Count {
    counts: [u64; PRIORITY_LAST as usize],
    upto: Option<BacklogPosition>,
    is_complete: bool,
}

impl Count {
    fn slot(&mut self, priority: u8) -> &mut u64 {
        &mut self.counts[usize::from(priority.clamp(1, PRIORITY_LAST)) - 1]
    }

    fn has(&self, position: &BacklogPosition) -> bool {
        self.is_complete || self.upto.is_some_and(|upto| *position < upto)
    }
}

/// Writes the rows of waiting tasks, and keeps their counts up to date.
#[derive(Debug, Default)]
pub(crate) struct TaskBacklog {
    totals: QueueTotals,
    /// The counts of waiting tasks that brokers have requested, by the key prefix of their queue.
    queues: HashMap<Vec<u8>, Count>,
}

impl TaskBacklog {
    /// The cached counter that includes the waiting task with this key. None if its queue's count has not reached the
    /// task.
    fn slot_of(&mut self, key: &[u8]) -> Option<&mut u64> {
        if self.queues.is_empty() {
            return None;
        }
        let prefix = keys::queue_prefix(key)?;
        let count = self.queues.get_mut(prefix)?;
        let position = keys::parse_backlog(prefix, key)?;
        count.has(&position).then(|| count.slot(position.lane.priority))
    }

    /// Drops the half of the cached backlog counts that is cheapest to recompute. So requests about many short queues
    /// do not evict the count of a long one.
    fn make_room(&mut self) {
        let mut all: Vec<(Vec<u8>, Count)> = self.queues.drain().collect();
        all.sort_by_key(|(_, count)| count.counts.iter().sum::<u64>());
        self.queues.extend(all.split_off(all.len() / 2));
    }

    /// Adds the row of a task that now waits to a batch.
    pub(crate) fn put_task(
        &mut self,
        (run, workflow_id): (RunId, &str),
        task: &PendingTask,
        batch: &mut Batch,
    ) {
        let key = keys::backlog(run, task);
        self.count_task_row(&key, task.sticky, true);
        batch.put(key, Backlog::encode(workflow_id, task));
    }

    /// Deletes the row of a task that waits no longer.
    pub(crate) fn delete_task(&mut self, run: RunId, task: &PendingTask, batch: &mut Batch) {
        let key = keys::backlog(run, task);
        self.count_task_row(&key, task.sticky, false);
        batch.set(key, None);
    }

    /// Like [`Self::delete_task`], for a task that may be speculative. A speculative task has no row, and was never
    /// counted.
    pub(crate) fn delete_task_if_stored(
        &mut self,
        table: &Table,
        run: RunId,
        task: &PendingTask,
        batch: &mut Batch,
    ) {
        let key = keys::backlog(run, task);
        let has_row = match batch.ops.iter().rfind(|(known, _)| *known == key) {
            Some((_, value)) => value.is_some(),
            None => !matches!(table.row(&key), Ok(None)),
        };
        if has_row {
            self.delete_task(run, task, batch);
        }
    }

    /// Updates the counts of waiting tasks for rows that arrive from another shard (`is_added`) or move to one.
    pub(super) fn count_task_rows(&mut self, rows: &Batch, is_added: bool) {
        for (key, value) in rows.ops.iter().filter(|(key, _)| key.starts_with(keys::BACKLOG)) {
            if let Some(value) = value {
                self.count_task_row(key, Backlog::is_sticky(value), is_added);
            }
        }
    }

    fn count_task_row(&mut self, key: &[u8], is_sticky: bool, is_added: bool) {
        if let Some(count) = self.slot_of(key) {
            *count = if is_added { *count + 1 } else { count.saturating_sub(1) };
        }
        // Tasks of a sticky queue soon move to the normal one.
        if !is_sticky {
            self.totals.record(key, is_added);
        }
    }

    /// The numbers of waiting tasks in all of the shard's task queues.
    pub(super) fn totals(&mut self) -> &mut QueueTotals {
        &mut self.totals
    }

    /// Counts a queue's waiting tasks. Each call counts a part of them until the count is complete.
    /// After that, changes keep it up to date.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub(crate) fn count(&mut self, table: &Table, queue: &QueueKey) -> Result<BacklogCounts> {
        let prefix = keys::queue(queue);
        let mut count = self.queues.remove(&prefix).unwrap_or_default();
        if self.queues.len() >= COUNTED_QUEUES_MAX {
            self.make_room();
        }
        if !count.is_complete {
            let from = count.upto.unwrap_or(BacklogPosition::FIRST);
            let start = keys::backlog_key_at(&prefix, &from);
            let rows = table.rows(&start, &keys::past(&prefix), COUNT_STEP + 1)?;
            let positions = rows.iter().filter_map(|(key, _)| keys::parse_backlog(&prefix, key));
            for (n, position) in positions.enumerate() {
                if n == COUNT_STEP {
                    count.upto = Some(position);
                } else {
                    *count.slot(position.lane.priority) += 1;
                }
            }
            count.is_complete = rows.len() <= COUNT_STEP;
        }
        let mut answer = BacklogCounts {
            counts: count.counts,
            oldest: Default::default(),
            is_complete: count.is_complete,
        };
        if count.is_complete {
            answer.oldest = oldest(table, &prefix)?;
        }
        self.queues.insert(prefix, count);
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use everspan_broker::{BacklogPage, BacklogRequest};
    use everspan_storage::MemStore;
    use everspan_types::{Limits, NamespaceId, Priority, ShardId, TaskKind, TaskRef, Time};
    use uuid::Uuid;

    use super::*;
    use crate::shard::Shard;

    const NAMESPACE: NamespaceId = NamespaceId(Uuid::nil());

    fn task(n: u64, priority: u8, fairness_key: &str) -> PendingTask {
        PendingTask {
            namespace: NAMESPACE,
            kind: TaskKind::Activity,
            queue: "queue".into(),
            sequence: n,
            task: TaskRef::Activity { scheduled_event_id: n as i64, stamp: 1 },
            priority: Priority {
                key: priority,
                fairness_key: fairness_key.into(),
                ..Priority::default()
            },
            sticky: false,
        }
    }

    fn run() -> RunId {
        RunId(Uuid::from_u128(7))
    }

    fn shard(tasks: &[PendingTask]) -> Shard {
        let mut table = Table::open(ShardId(1), Arc::new(MemStore::default())).unwrap();
        let mut batch = Batch::default();
        for task in tasks {
            batch.put(keys::backlog(run(), task), Backlog::encode("workflow", task));
        }
        // The queue with the longer name has its rows next to these.
        let other = PendingTask { queue: "queue2".into(), ..task(1, 3, "") };
        batch.put(keys::backlog(run(), &other), vec![]);
        table.apply(1, batch);
        let map = crate::slots::ShardMap::initial(1);
        Shard::new(ShardId(1), table, Arc::new(Limits::default()), map)
    }

    fn queue() -> QueueKey {
        keys::queue_of(&task(1, 3, ""))
    }

    fn request(
        lanes: Vec<BacklogPosition>,
        lane_scan: Option<BacklogPosition>,
        lane_limit: usize,
    ) -> BacklogRequest {
        BacklogRequest { queue: queue(), lanes, lane_scan, limit: 100, lane_limit }
    }

    fn numbers(page: &BacklogPage) -> Vec<u64> {
        page.offers.iter().map(|o| o.sequence).collect()
    }

    #[test]
    fn paged_backlog_reads_return_tasks_of_every_priority_and_fairness_key() {
        let mut tasks: Vec<PendingTask> = (1..=50).map(|n| task(n, 3, "a")).collect();
        tasks.extend((51..=60).map(|n| task(n, 3, "b")));
        tasks.extend((61..=63).map(|n| task(n, 1, "a")));
        let shard = shard(&tasks);
        let page = shard.store.backlog(&request(vec![], Some(BacklogPosition::FIRST), 5)).unwrap();
        assert_eq!(page.lane_scan, None);
        assert_eq!(numbers(&page)[..3], [61, 62, 63]);
        let mut rest = numbers(&page)[3..].to_vec();
        rest.sort_unstable();
        assert_eq!(rest, [1, 2, 3, 4, 5, 51, 52, 53, 54, 55]);
        assert_eq!(page.more.len(), 2);
        let page = shard.store.backlog(&request(page.more, None, 100)).unwrap();
        let mut rest = numbers(&page);
        rest.sort_unstable();
        assert_eq!(rest, (6..=50).chain(56..=60).collect::<Vec<u64>>());
        assert!(page.more.is_empty());
    }

    #[test]
    fn full_backlog_page_returns_positions_to_continue_from() {
        let tasks: Vec<PendingTask> =
            (1..=300).map(|n| task(n, 3, &format!("{}", n % 30))).collect();
        let shard = shard(&tasks);
        let mut seen = Vec::new();
        let mut pending = vec![request(vec![], Some(BacklogPosition::FIRST), 7)];
        while let Some(next) = pending.pop() {
            let page = shard.store.backlog(&next).unwrap();
            assert!(page.offers.len() <= 100);
            seen.extend(numbers(&page));
            if page.lane_scan.is_some() || !page.more.is_empty() {
                pending.push(request(page.more, page.lane_scan, 7));
            }
        }
        seen.sort_unstable();
        assert_eq!(seen, (1..=300).collect::<Vec<u64>>());
    }

    #[test]
    fn tasks_with_equal_sequence_are_split_across_pages() {
        let tasks: Vec<PendingTask> =
            (1..=10).map(|n| PendingTask { sequence: 5, ..task(n, 3, "") }).collect();
        let shard = shard(&tasks);
        let first = shard.store.backlog(&request(vec![], Some(BacklogPosition::FIRST), 6)).unwrap();
        let second = shard.store.backlog(&request(first.more, None, 6)).unwrap();
        assert_eq!((first.offers.len(), second.offers.len()), (6, 4));
        assert!(second.more.is_empty());
    }

    #[test]
    fn unfinished_count_of_long_queue_stays_cached_while_many_others_are_counted() {
        let tasks: Vec<PendingTask> = (0..=COUNT_STEP as u64).map(|n| task(n, 3, "")).collect();
        let mut shard = shard(&tasks);
        assert!(!shard.summaries.backlog.count(&shard.store.table, &queue()).unwrap().is_complete);
        for n in 0..3 * COUNTED_QUEUES_MAX {
            shard
                .summaries
                .backlog
                .count(&shard.store.table, &QueueKey { name: n.to_string(), ..queue() })
                .unwrap();
        }
        assert!(shard.summaries.backlog.count(&shard.store.table, &queue()).unwrap().is_complete);
        assert!(shard.summaries.backlog.queues.len() <= COUNTED_QUEUES_MAX);
    }

    #[test]
    fn backlog_count_stays_exact_when_tasks_change_during_and_after_counting() {
        let count = COUNT_STEP as u64 + 500;
        let tasks: Vec<PendingTask> = (1..=count).map(|n| task(n, (n % 2 + 2) as u8, "")).collect();
        let mut shard = shard(&tasks);
        let part = shard.summaries.backlog.count(&shard.store.table, &queue()).unwrap();
        assert!(!part.is_complete);
        let change = |shard: &mut Shard, task: &PendingTask, is_added: bool| {
            let mut batch = Batch::default();
            if is_added {
                shard.summaries.backlog.put_task((run(), "workflow"), task, &mut batch);
            } else {
                shard.summaries.backlog.delete_task(run(), task, &mut batch);
            }
            shard.store.table.apply(2, batch);
        };
        // One change before the current position of the count, and one after it.
        change(&mut shard, &task(2, 2, ""), false);
        change(&mut shard, &task(count + 9, 5, ""), true);
        let whole = shard.summaries.backlog.count(&shard.store.table, &queue()).unwrap();
        assert!(whole.is_complete);
        assert_eq!(whole.counts, [0, count / 2 - 1, count / 2, 0, 1]);
        assert_eq!(whole.oldest[2], Some(Time::from_nanos(1)));
        change(&mut shard, &task(3, 3, ""), false);
        assert_eq!(
            shard.summaries.backlog.count(&shard.store.table, &queue()).unwrap().total(),
            count - 1
        );
        assert_eq!(
            shard.summaries.backlog.count(&shard.store.table, &queue()).unwrap().oldest[1],
            Some(Time::from_nanos(4))
        );
    }
}
