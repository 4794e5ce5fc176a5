//! Lists of a namespace's task queues. Joins the tasks that wait in the shards with the polls that brokers know.

use std::collections::{BTreeMap, BTreeSet};

use everspan_broker::{POLLED_QUEUES_MAX, PolledQueue};
use everspan_diagnosis::verdict::{Verdicts, is_of_users};
use everspan_rpcs::{ListedQueue, QueueListing};
use everspan_shard::QueueBacklog;
use everspan_types::{Result, plain_queue};

use super::Frontend;

impl Frontend {
    /// The task queues of a namespace that workers poll, or in which tasks wait. Costs two requests to each shard and
    /// to each node, and reads no executions.
    ///
    /// # Errors
    /// `NOT_FOUND` if there is no such namespace, and those of [`everspan_broker::Brokers::polled_queues`] and
    /// [`everspan_shard::Shards::backlogs`].
    pub async fn task_queues(&self, namespace: &str) -> Result<QueueListing> {
        let id = self.meta().snapshot().namespace(namespace)?.id;
        let (answers, polled, round, nodes) = futures::try_join!(
            self.shards().backlogs(Some(id)),
            self.brokers().polled_queues(id),
            self.diagnosis().shard_round(id),
            async { Ok(self.diagnosis().all_sightings(id).await) },
        )?;
        let silent_shards = answers.iter().filter(|(_, backlogs)| backlogs.is_none()).count();
        let reports: Vec<_> = answers.into_iter().filter_map(|(_, report)| report).collect();
        let is_cut = polled.len() >= POLLED_QUEUES_MAX
            || reports.iter().any(|report| !report.others.is_empty());
        let backlogs: Vec<QueueBacklog> =
            reports.into_iter().flat_map(|report| report.queues).collect();
        let verdicts = self.diagnosis().judge_with(round.facts, &nodes, Some(&polled));
        let mut queues = merge_by_queue_name(&backlogs, &polled, &verdicts);
        let snapshot = self.meta().snapshot();
        let limited: BTreeSet<&str> =
            snapshot.concurrency_limits_of(id).filter_map(|l| l.scope.task_queue()).collect();
        let paused = snapshot.concurrency_limits_of(id).filter(|limit| limit.is_paused());
        let paused: BTreeSet<&str> = paused.filter_map(|limit| limit.scope.task_queue()).collect();
        for queue in &mut queues {
            queue.is_paused = paused.contains(queue.name.as_str());
            queue.has_concurrency_limit = limited.contains(queue.name.as_str());
        }
        Ok(QueueListing { queues, silent_shards, is_cut })
    }
}

/// Sums up by the plain names of the queues.
fn merge_by_queue_name(
    backlogs: &[QueueBacklog],
    polled: &[PolledQueue],
    verdicts: &Verdicts,
) -> Vec<ListedQueue> {
    let mut all: BTreeMap<&str, (ListedQueue, BTreeSet<u32>)> = BTreeMap::new();
    for backlog in backlogs {
        let (queue, _) = all.entry(plain_queue(&backlog.queue.name)).or_default();
        queue.tasks += backlog.tasks;
        queue.oldest = queue.oldest.into_iter().chain(backlog.oldest).min();
    }
    for (queue, verdict) in &verdicts.queues {
        all.entry(&verdict.subject).or_default().0.verdicts.push((queue.kind, verdict.clone()));
    }
    for (name, workers) in verdicts.presence.counts() {
        all.entry(name).or_default().0.workers = workers;
    }
    for partition in polled {
        let (queue, workers) = all.entry(plain_queue(&partition.queue.name)).or_default();
        workers.extend(&partition.workers);
        queue.added += partition.rates.0;
        queue.taken += partition.rates.1;
        let limits = queue.held_to.into_iter().chain(partition.held_to);
        queue.held_to = limits.min_by(f64::total_cmp);
    }
    // Brokers count the workers that polled in the last five minutes: also those that are gone, and no busy ones.
    let is_counted = verdicts.presence.is_complete;
    let shown = all.into_iter().filter(|(name, _)| is_of_users(name));
    shown
        .map(|(name, (queue, workers))| ListedQueue {
            name: name.to_owned(),
            workers: if is_counted { queue.workers } else { workers.len() },
            ..queue
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use everspan_types::{NamespaceId, QueueKey, TaskKind, Time, Version, stuck::StuckGroup};
    use uuid::Uuid;

    use super::*;

    fn queue(kind: TaskKind, name: &str) -> QueueKey {
        QueueKey { namespace: NamespaceId(Uuid::from_u128(1)), kind, name: name.into() }
    }

    #[test]
    fn queue_list_merges_task_kinds_versions_and_partitions() {
        let version = Version { deployment: "shop".into(), build_id: "2".into() };
        let backlog = |kind, name: &str, tasks, at| QueueBacklog {
            queue: queue(kind, name),
            tasks,
            oldest: Some(Time::from_millis(at)),
        };
        let polled = |kind, name: &str, workers: &[u32], held_to| PolledQueue {
            queue: queue(kind, name),
            workers: workers.to_vec(),
            last_poll: None,
            rates: (2.0, 0.5),
            held_to,
        };
        let backlogs = [
            backlog(TaskKind::Workflow, "orders", 3, 9),
            backlog(TaskKind::Workflow, &version.queue("orders"), 4, 5),
            backlog(TaskKind::Activity, "mail", 1, 7),
            backlog(TaskKind::Activity, "mail", 1, 8),
        ];
        let polls = [
            polled(TaskKind::Workflow, "orders", &[1, 2], None),
            polled(TaskKind::Activity, &version.queue("orders"), &[2, 3], Some(50.0)),
            polled(TaskKind::Activity, "/_sys/other", &[4], None),
        ];
        let verdict = StuckGroup { subject: "mail".into(), ..StuckGroup::default() };
        let queues = [(queue(TaskKind::Activity, "mail"), verdict.clone())].into();
        let all =
            merge_by_queue_name(&backlogs, &polls, &Verdicts { queues, ..Verdicts::default() });
        let [mail_queue, orders] = &all[..] else { panic!("{all:?}") };
        assert_eq!(
            (mail_queue.name.as_str(), mail_queue.tasks, mail_queue.workers),
            ("mail", 2, 0)
        );
        assert_eq!(mail_queue.verdicts, [(TaskKind::Activity, verdict)]);
        assert_eq!((orders.tasks, orders.workers, orders.held_to), (7, 3, Some(50.0)));
        assert_eq!((orders.oldest, orders.verdicts.len()), (Some(Time::from_millis(5)), 0));
        assert_eq!((orders.added, orders.taken), (4.0, 1.0));
    }
}
