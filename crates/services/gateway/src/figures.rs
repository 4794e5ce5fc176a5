//! Cluster-wide statistics for metrics: waiting tasks by queue, and stuck executions. Pure: it turns each round of the
//! shards' reports into series.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_shard::BacklogReport;
use everspan_types::{FairShare, NamespaceId, QueueKey, ShardId, Time, plain_queue};

/// Most queues with a series of their own.
const SERIES_MAX: usize = 10_000;
/// How long a queue keeps its series, with 0, after its last task.
const EMPTY_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Label under which everything beyond a bound is summed.
pub(crate) const OTHERS: &str = "(others)";

/// The result of one round of requests to all shards.
#[derive(Debug)]
pub(crate) struct Figures<K> {
    pub(crate) series: BTreeMap<K, u64>,
    /// The namespaces of which a bound cut something off.
    pub(crate) cut: BTreeSet<NamespaceId>,
    /// How many shards did not answer.
    pub(crate) silent_shards: usize,
    /// When the round began.
    pub(crate) asked: Time,
}

/// The latest report of each shard. Tasks keep waiting while their shard does not answer, so its report stays.
#[derive(Debug, Default)]
pub(crate) struct LatestReports<T>(BTreeMap<ShardId, T>);

impl<T> LatestReports<T> {
    /// Takes the answers of all shards that exist. Returns how many are missing.
    pub(crate) fn update(&mut self, answers: Vec<(ShardId, Option<T>)>) -> usize {
        let silent = answers.iter().filter(|(_, report)| report.is_none()).count();
        let mut before = std::mem::take(&mut self.0);
        let latest = |(shard, report): (ShardId, Option<T>)| {
            Some((shard, report.or_else(|| before.remove(&shard))?))
        };
        self.0 = answers.into_iter().filter_map(latest).collect();
        silent
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &T> {
        self.0.values()
    }
}

/// Sums up the waiting tasks of all shards by the plain names of their queues.
#[derive(Debug, Default)]
pub(crate) struct BacklogFigures {
    reports: LatestReports<BacklogReport>,
    /// The queues that have a series, and when a shard last named each.
    named: BTreeMap<QueueKey, Time>,
}

impl BacklogFigures {
    pub(crate) fn update(
        &mut self,
        asked: Time,
        answers: Vec<(ShardId, Option<BacklogReport>)>,
    ) -> Figures<QueueKey> {
        let silent_shards = self.reports.update(answers);
        let known = std::mem::take(&mut self.named).into_iter();
        let known = known.filter(|(_, named)| asked.since(*named) < EMPTY_MAX);
        let mut queues: BTreeMap<QueueKey, (u64, Time)> =
            known.map(|(queue, named)| (queue, (0, named))).collect();
        let mut others = BTreeMap::new();
        for report in self.reports.all() {
            for backlog in &report.queues {
                let name = plain_queue(&backlog.queue.name).to_owned();
                let sum = queues.entry(QueueKey { name, ..backlog.queue }).or_default();
                *sum = (sum.0 + backlog.tasks, asked);
            }
            for (of, tasks) in &report.others {
                *others.entry(*of).or_insert(0) += tasks;
            }
        }
        let mut queues: Vec<_> = queues.into_iter().collect();
        queues.sort_by_key(|(_, sum)| Reverse(*sum));
        let FairShare { kept, cut } =
            FairShare::of(queues, SERIES_MAX, |(queue, _)| queue.namespace);
        for (queue, (tasks, _)) in cut.into_iter().filter(|(_, (tasks, _))| *tasks > 0) {
            *others.entry((queue.namespace, queue.kind)).or_insert(0) += tasks;
        }
        self.named = kept.iter().map(|(queue, (_, named))| (queue.clone(), *named)).collect();
        let mut series: BTreeMap<QueueKey, u64> =
            kept.into_iter().map(|(queue, (tasks, _))| (queue, tasks)).collect();
        let cut = others.keys().map(|(namespace, _)| *namespace).collect();
        for ((namespace, kind), tasks) in others {
            *series.entry(QueueKey { namespace, kind, name: OTHERS.into() }).or_default() += tasks;
        }
        Figures { series, cut, silent_shards, asked }
    }

    /// For each series of the latest round, the age of its oldest task in seconds; 0 if no task waits.
    pub(crate) fn ages(&self, round: &Figures<QueueKey>) -> BTreeMap<QueueKey, u64> {
        let mut ages: BTreeMap<_, _> =
            round.series.keys().map(|queue| (queue.clone(), 0)).collect();
        for backlog in self.reports.all().flat_map(|report| &report.queues) {
            let mut queue =
                QueueKey { name: plain_queue(&backlog.queue.name).into(), ..backlog.queue };
            if !ages.contains_key(&queue) {
                queue.name = OTHERS.into();
            }
            if let Some((age, oldest)) = ages.get_mut(&queue).zip(backlog.oldest) {
                *age = round.asked.since(oldest).as_secs().max(*age);
            }
        }
        ages
    }
}

#[cfg(test)]
mod tests {
    use everspan_shard::QueueBacklog;
    use everspan_types::{TaskKind, Version};
    use uuid::Uuid;

    use super::*;

    const T0: Time = Time::from_millis(1_700_000_000_000);

    fn queue(namespace: u128, name: &str) -> QueueKey {
        let namespace = NamespaceId(Uuid::from_u128(namespace));
        QueueKey { namespace, kind: TaskKind::Activity, name: name.into() }
    }

    fn report(queues: impl IntoIterator<Item = (QueueKey, u64)>) -> Option<BacklogReport> {
        let backlog = |(queue, tasks)| QueueBacklog { queue, tasks, oldest: None };
        Some(queues.into_iter().map(backlog).collect::<Vec<_>>().into())
    }

    #[test]
    fn backlog_metric_survives_unresponsive_shard_and_expires_when_queue_is_empty() {
        let (mut figures, mail_queue) = (BacklogFigures::default(), queue(1, "mail"));
        let version = Version { deployment: "shop".into(), build_id: "1.0".into() };
        let mut round = |at, one, two| {
            let found = figures.update(at, vec![(ShardId(1), one), (ShardId(2), two)]);
            assert!(found.series.len() <= 1 && found.cut.is_empty());
            (found.series.get(&queue(1, "mail")).copied(), found.silent_shards)
        };
        let pinned = report([(queue(1, &version.queue("mail")), 4)]);
        assert_eq!(round(T0, report([(mail_queue, 3)]), pinned), (Some(7), 0));
        assert_eq!(round(T0, report([]), None), (Some(4), 1));
        assert_eq!(round(T0 + EMPTY_MAX / 2, report([]), report([])), (Some(0), 0));
        assert_eq!(round(T0 + EMPTY_MAX, report([]), report([])), (None, 0));
    }

    #[test]
    fn backlog_age_is_that_of_oldest_task_on_any_shard_and_zero_when_queue_is_empty() {
        let mut figures = BacklogFigures::default();
        let at = |seconds| T0 + Duration::from_secs(seconds);
        let since = |seconds| {
            let oldest = Some(at(seconds));
            Some(vec![QueueBacklog { queue: queue(1, "mail"), tasks: 1, oldest }].into())
        };
        let mut age = |seconds, one, two| {
            let found = figures.update(at(seconds), vec![(ShardId(1), one), (ShardId(2), two)]);
            figures.ages(&found)[&queue(1, "mail")]
        };
        assert_eq!(age(60, since(50), since(20)), 40);
        assert_eq!(age(70, since(50), None), 50, "tasks of an unresponsive shard keep waiting");
        assert_eq!(age(80, since(50), report([])), 30);
        assert_eq!(age(90, report([]), report([])), 0);
    }

    #[test]
    fn namespace_with_many_queues_does_not_displace_metrics_of_another() {
        let crowd = (0..SERIES_MAX + 5).map(|n| (queue(1, &n.to_string()), 2));
        let answers =
            vec![(ShardId(1), report(crowd)), (ShardId(2), report([(queue(2, "mail"), 1)]))];
        let found = BacklogFigures::default().update(T0, answers);
        assert_eq!(found.series[&queue(2, "mail")], 1);
        assert_eq!(found.series[&queue(1, OTHERS)], 12);
        assert_eq!(found.series.len(), SERIES_MAX + 1);
        assert_eq!(found.cut, BTreeSet::from([queue(1, "").namespace]));
    }
}
