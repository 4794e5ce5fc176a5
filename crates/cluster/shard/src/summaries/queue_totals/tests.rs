//! Compares the counts of waiting tasks with the stored tasks while both change.

#![allow(clippy::unwrap_used)]

use std::{ops::Range, sync::Arc};

use everspan_execution::PendingTask;
use everspan_storage::{Batch, MemStore, Table};
use everspan_types::{Limits, Priority, ShardId, TaskRef};
use uuid::Uuid;

use super::*;
use crate::{shard::Shard, slots::ShardMap};

const LATER: Time = Time::from_millis(3_600_000);

fn namespace(n: u128) -> NamespaceId {
    NamespaceId(Uuid::from_u128(n))
}

fn shard() -> Shard {
    let table = Table::open(ShardId(1), Arc::new(MemStore::default())).unwrap();
    Shard::new(ShardId(1), table, Arc::new(Limits::default()), ShardMap::initial(1))
}

/// Builds stored waiting tasks of a namespace, each of a different run. Task `n` has waited in queue `n % queues` since
/// `n` ns.
fn rows(of: u128, tasks: Range<usize>, queues: usize) -> Batch {
    let mut batch = Batch::default();
    for n in tasks {
        let task = PendingTask {
            namespace: namespace(of),
            kind: TaskKind::Activity,
            queue: format!("{:05}", n % queues),
            sequence: n as u64,
            task: TaskRef::Activity { scheduled_event_id: 5, stamp: 1 },
            priority: Priority::default(),
            sticky: false,
        };
        let run = RunId(Uuid::from_u128(n as u128));
        batch.put(keys::backlog(run, &task), Backlog::encode("w", &task));
    }
    batch
}

/// Writes or deletes stored tasks without updating the counts of waiting tasks.
fn write(shard: &mut Shard, mut rows: Batch, is_added: bool) {
    if !is_added {
        rows.ops.iter_mut().for_each(|(_, value)| *value = None);
    }
    let index = shard.store.table.applied() + 1;
    shard.store.table.apply(index, rows);
}

fn change(shard: &mut Shard, rows: Batch, is_added: bool) {
    shard.summaries.backlog.count_task_rows(&rows, is_added);
    write(shard, rows, is_added);
}

fn long_waits(
    shard: &mut Shard,
    at: Time,
) -> Result<Option<(Vec<WaitingRuns>, BTreeSet<NamespaceId>)>> {
    shard.summaries.backlog.totals().long_waits(
        &shard.store.table,
        at,
        None,
        shard.limits.unpolled_task_wait_max,
    )
}

fn in_steps<T>(mut step: impl FnMut() -> Result<Option<T>>) -> T {
    (0..1_000).find_map(|_| step().unwrap()).unwrap()
}

fn tasks(shard: &mut Shard, requested_at: Time) -> Vec<u64> {
    let mut report = in_steps(|| shard.summaries.backlogs(&shard.store, requested_at, None));
    assert!(report.others.is_empty());
    report.queues.sort_by(|a, b| a.queue.cmp(&b.queue));
    report.queues.iter().map(|queue| queue.tasks).collect()
}

#[test]
fn tasks_added_or_removed_during_initial_count_are_counted_exactly_once() {
    let mut shard = shard();
    change(&mut shard, rows(1, 0..COUNT_STEP * 3 / 2, 3), true);
    assert_eq!(shard.summaries.backlogs(&shard.store, LATER, None), Ok(None));
    change(&mut shard, rows(1, 0..300, 3), false);
    change(&mut shard, rows(1, 90_000..90_030, 3), true);
    let each = COUNT_STEP as u64 / 2 - 90;
    assert_eq!(tasks(&mut shard, LATER), [each; 3]);
    change(&mut shard, rows(1, 300..301, 3), false);
    assert_eq!(tasks(&mut shard, LATER), [each - 1, each, each]);
    let later = LATER + Duration::from_secs(1);
    for namespace in [None, Some(namespace(1))] {
        let list = in_steps(|| shard.summaries.backlogs(&shard.store, later, namespace));
        let oldest: Vec<_> = list.queues.iter().map(|queue| queue.oldest).collect();
        assert_eq!(oldest, [301, 302, 303].map(|at| Some(Time::from_nanos(at))));
    }
}

#[test]
fn report_does_not_reread_unchanged_queues() {
    let mut shard = shard();
    change(&mut shard, rows(1, 0..3_000, 100), true);
    let before = in_steps(|| long_waits(&mut shard, LATER));
    assert_eq!(before.0.iter().map(|waiting| waiting.runs).collect::<Vec<_>>(), [30; 100]);
    // A shard that looked would miss them.
    write(&mut shard, rows(1, 0..3_000, 100), false);
    let later = LATER + Duration::from_secs(3_600);
    assert_eq!(long_waits(&mut shard, later), Ok(Some(before)));
    assert_eq!(tasks(&mut shard, later), [30; 100]);
}

#[test]
fn report_finishes_although_all_queues_keep_changing() {
    let (mut shard, mut next) = (shard(), 0);
    let (waiting, _) = in_steps(|| {
        change(&mut shard, rows(1, next..next + 100, 100), true);
        next += 100;
        long_waits(&mut shard, LATER)
    });
    assert_eq!(waiting.len(), 100);
}

#[test]
fn speculative_task_without_row_is_not_subtracted_from_backlog() {
    let mut shard = shard();
    assert!(tasks(&mut shard, LATER).is_empty());
    let task = PendingTask {
        namespace: namespace(1),
        kind: TaskKind::Workflow,
        queue: "orders".into(),
        sequence: 1,
        task: TaskRef::Workflow { scheduled_event_id: 2, stamp: 1 },
        priority: Priority::default(),
        sticky: false,
    };
    let [stored, eager, speculative] = [1, 2, 3].map(|n| RunId(Uuid::from_u128(n)));
    let mut batch = Batch::default();
    shard.summaries.backlog.put_task((stored, "w"), &task, &mut batch);
    shard.summaries.backlog.put_task((eager, "w"), &task, &mut batch);
    shard.summaries.backlog.delete_task_if_stored(&shard.store.table, eager, &task, &mut batch);
    shard.summaries.backlog.delete_task_if_stored(
        &shard.store.table,
        speculative,
        &task,
        &mut batch,
    );
    write(&mut shard, batch, true);
    assert_eq!(tasks(&mut shard, LATER), [1]);
    shard.summaries.backlog.delete_task(stored, &task, &mut Batch::default());
    assert_eq!(tasks(&mut shard, LATER), [0]);
}

#[test]
fn emptied_queue_stays_in_metrics_report_until_retention_ends() {
    let mut shard = shard();
    assert!(tasks(&mut shard, LATER).is_empty());
    change(&mut shard, rows(1, 0..1, 1), true);
    change(&mut shard, rows(1, 0..1, 1), false);
    assert_eq!(tasks(&mut shard, LATER), [0]);
    assert!(
        in_steps(|| shard.summaries.backlogs(&shard.store, LATER, Some(namespace(1))))
            .queues
            .is_empty()
    );
    assert!(tasks(&mut shard, LATER + EMPTY_QUEUE_RETENTION).is_empty());
}

#[test]
fn namespaces_with_too_many_queues_are_truncated_without_hiding_others() {
    let (mut shard, crowd) = (shard(), NAMED_MAX + 10);
    for of in [1, 3] {
        change(&mut shard, rows(of, 0..crowd, crowd), true);
    }
    change(&mut shard, rows(2, 70_000..70_003, 70_003), true);

    let report = in_steps(|| shard.summaries.backlogs(&shard.store, LATER, None));
    assert!(report.queues.len() <= REPORTED_MAX);
    for (of, all, is_cut) in [(1, crowd, true), (2, 3, false), (3, crowd, true)] {
        let own = report.queues.iter().filter(|queue| queue.queue.namespace == namespace(of));
        let others = report.others.get(&(namespace(of), TaskKind::Activity));
        assert_eq!(others.is_some(), is_cut);
        assert_eq!(own.map(|queue| queue.tasks).sum::<u64>() + others.unwrap_or(&0), all as u64);
    }
    let (waiting, cut) = in_steps(|| long_waits(&mut shard, LATER));
    assert_eq!(waiting.iter().filter(|runs| runs.queue.namespace == namespace(2)).count(), 3);
    assert_eq!(cut, BTreeSet::from([namespace(1), namespace(3)]));

    // The named queues drain, so the others get their names.
    for of in [1, 3] {
        change(&mut shard, rows(of, 0..NAMED_MAX, crowd), false);
    }
    assert_eq!(tasks(&mut shard, LATER), [1; 23]);
}
