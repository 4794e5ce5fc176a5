//! Lists of a namespace's task queues. Joins the tasks that wait in the shards with the polls that brokers know.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use everspan_broker::{POLLED_QUEUES_MAX, PolledQueue};
use everspan_clock::now;
use everspan_rpcs::{ListedQueue, QueueListing};
use everspan_shard::QueueBacklog;
use everspan_types::{QueueKey, RESERVED_QUEUE, Result, plain_queue};

use super::{Frontend, stuck::is_recent};
use crate::workers::SYSTEM_QUEUE;

impl Frontend {
    /// The task queues of a namespace that workers poll, or in which tasks wait. Costs a question to each shard and to
    /// each node, and reads no executions.
    ///
    /// # Errors
    /// `NOT_FOUND` if there is no such namespace, and those of [`everspan_broker::Brokers::polled`] and
    /// [`everspan_shard::Shards::backlogs`].
    pub async fn task_queues(&self, namespace: &str) -> Result<QueueListing> {
        let id = self.meta().snapshot().namespace(namespace)?.id;
        let (answers, polled) =
            futures::try_join!(self.shards().backlogs(Some(id)), self.brokers().polled(id))?;
        let silent_shards = answers.iter().filter(|(_, backlogs)| backlogs.is_none()).count();
        let surveys: Vec<_> = answers.into_iter().filter_map(|(_, survey)| survey).collect();
        let is_cut = polled.len() >= POLLED_QUEUES_MAX
            || surveys.iter().any(|survey| !survey.others.is_empty());
        let backlogs: Vec<QueueBacklog> =
            surveys.into_iter().flat_map(|survey| survey.queues).collect();
        let is_polled: HashMap<&QueueKey, bool> =
            polled.iter().map(|p| (&p.queue, p.last_poll.is_some_and(is_recent))).collect();
        let (now, wait_max) = (now(), self.limits().unpolled_task_wait_max);
        let is_unpolled = |backlog: &QueueBacklog| {
            let is_late = backlog.oldest.is_some_and(|oldest| now.since(oldest) >= wait_max);
            let has_worker = |queue: &QueueKey| is_polled.get(queue) == Some(&true);
            is_late && !self.polled_for(&backlog.queue).iter().any(has_worker)
        };
        Ok(QueueListing { queues: listed(&backlogs, &polled, is_unpolled), silent_shards, is_cut })
    }
}

/// Sums up by the plain names of the queues.
fn listed(
    backlogs: &[QueueBacklog],
    polled: &[PolledQueue],
    is_unpolled: impl Fn(&QueueBacklog) -> bool,
) -> Vec<ListedQueue> {
    let mut all: BTreeMap<&str, (ListedQueue, BTreeSet<u32>)> = BTreeMap::new();
    for backlog in backlogs {
        let (queue, _) = all.entry(plain_queue(&backlog.queue.name)).or_default();
        queue.tasks += backlog.tasks;
        queue.oldest = queue.oldest.into_iter().chain(backlog.oldest).min();
        let kind = backlog.queue.kind;
        if !queue.unpolled.contains(&kind) && is_unpolled(backlog) {
            queue.unpolled.push(kind);
        }
    }
    for partition in polled {
        let (queue, workers) = all.entry(plain_queue(&partition.queue.name)).or_default();
        workers.extend(&partition.workers);
        queue.added += partition.rates.0;
        queue.taken += partition.rates.1;
        let limits = queue.held_to.into_iter().chain(partition.held_to);
        queue.held_to = limits.min_by(f64::total_cmp);
    }
    let is_users = |name: &str| ![SYSTEM_QUEUE, RESERVED_QUEUE].iter().any(|p| name.starts_with(p));
    let shown = all.into_iter().filter(|(name, _)| is_users(name));
    shown
        .map(|(name, (queue, workers))| ListedQueue {
            name: name.to_owned(),
            workers: workers.len(),
            ..queue
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use everspan_types::{NamespaceId, TaskKind, Time, Version};
    use uuid::Uuid;

    use super::*;

    fn queue(kind: TaskKind, name: &str) -> QueueKey {
        QueueKey { namespace: NamespaceId(Uuid::from_u128(1)), kind, name: name.into() }
    }

    #[test]
    fn kinds_versions_and_partitions_are_one_queue() {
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
        let all = listed(&backlogs, &polls, |backlog| backlog.queue.kind == TaskKind::Activity);
        let [mail, orders] = &all[..] else { panic!("{all:?}") };
        assert_eq!((mail.name.as_str(), mail.tasks, mail.workers), ("mail", 2, 0));
        assert_eq!(mail.unpolled, [TaskKind::Activity]);
        assert_eq!((orders.tasks, orders.workers, orders.held_to), (7, 3, Some(50.0)));
        assert_eq!((orders.oldest, orders.unpolled.len()), (Some(Time::from_millis(5)), 0));
        assert_eq!((orders.added, orders.taken), (4.0, 1.0));
    }
}
