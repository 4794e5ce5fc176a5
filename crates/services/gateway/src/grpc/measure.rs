//! Keeps the cluster-wide statistics up to date while this node leads the metadata Raft group. So one node reports
//! them.
//!
//! They come from the shards' rows, not from what brokers have seen. A restart, a failover or a restore loses nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_clock::unskipped_time;
use everspan_diagnosis::verdict::by_namespace;
use everspan_meta::LeaderRounds;
use everspan_shard::StuckFacts;
use everspan_types::{
    NamespaceId, OWN_NAMESPACE, QueueKey, Result, Time,
    stuck::{StuckCause, StuckGroup},
};
use futures::{StreamExt, stream};
use parking_lot::MutexGuard;
use prometheus::proto::MetricFamily;
use tokio::time::sleep;
use tracing::debug;

use super::Frontend;
use crate::{
    figures::{BacklogFigures, Figures, LatestReports},
    metrics,
};

/// Pause between two counts of waiting tasks.
const BACKLOG_COUNT_INTERVAL: Duration = Duration::from_secs(5);
/// Pause between two counts of stuck executions.
const STUCK_COUNT_INTERVAL: Duration = Duration::from_secs(10);
/// Namespaces whose workers are looked up at a time.
const NAMESPACES_AT_ONCE: usize = 8;
/// What each queue in a shard's report adds to the pause. So many queues on many shards cost no more than a few
/// percent of a core.
const PAUSE_PER_QUEUE: Duration = Duration::from_micros(50);

/// The latest figures.
#[derive(Debug, Default)]
pub(crate) struct Measured {
    backlog: Option<Figures<QueueKey>>,
    /// The age of each backlog in seconds.
    backlog_ages: BTreeMap<QueueKey, u64>,
    stuck: Option<Figures<(NamespaceId, StuckCause)>>,
    paused: PausedFigures,
}

/// The number of paused executions or stopped schedules, and the time of the earliest pause.
type PausedFigures = BTreeMap<(NamespaceId, StuckCause), (u64, Time)>;

fn add_paused(figures: &mut PausedFigures, namespace: NamespaceId, groups: &[StuckGroup]) {
    for group in groups {
        let (count, since) = figures.entry((namespace, group.cause)).or_insert((0, group.since));
        (*count, *since) = (*count + group.count, group.since.min(*since));
    }
}

impl Frontend {
    fn lock_measurements(&self) -> MutexGuard<'_, Measured> {
        self.inner.measured.lock()
    }

    /// Measures for ever.
    pub async fn measure(self) {
        futures::join!(self.measure_backlog(), self.measure_stuck());
    }

    async fn measure_backlog(&self) {
        let mut figures = BacklogFigures::default();
        let mut rounds = LeaderRounds::new(self.meta(), BACKLOG_COUNT_INTERVAL).in_any_mode();
        rounds.skip_pause();
        loop {
            let (leads, asked) = (rounds.tick().await, unskipped_time());
            let answers = match leads {
                true => self.shards().backlogs(None).await.ok(),
                false => None,
            };
            if let Some(answers) = answers {
                let reports = answers.iter().filter_map(|(_, report)| report.as_ref());
                let queues: usize = reports.map(|report| report.queues.len()).sum();
                let found = figures.update(asked, answers);
                let ages = figures.ages(&found);
                {
                    let mut measured = self.lock_measurements();
                    (measured.backlog, measured.backlog_ages) = (Some(found), ages);
                }
                sleep(PAUSE_PER_QUEUE * u32::try_from(queues).unwrap_or(u32::MAX)).await;
            } else {
                figures = BacklogFigures::default();
                self.lock_measurements().backlog = None;
            }
        }
    }

    async fn measure_stuck(&self) {
        let mut reports = LatestReports::default();
        // A node that takes the meta group over reports soon.
        let mut rounds = LeaderRounds::new(self.meta(), BACKLOG_COUNT_INTERVAL).in_any_mode();
        rounds.skip_pause();
        loop {
            let found = match rounds.tick().await {
                true => self.count_stuck(&mut reports).await.map(Some),
                false => Ok(None),
            };
            let found = found.inspect_err(|error| debug!(%error, "cannot count stuck executions"));
            if let Ok(Some(found)) = found {
                self.lock_measurements().stuck = Some(found);
                sleep(STUCK_COUNT_INTERVAL - BACKLOG_COUNT_INTERVAL).await;
            } else {
                reports = LatestReports::default();
                self.lock_measurements().stuck = None;
            }
        }
    }

    async fn count_stuck(
        &self,
        reports: &mut LatestReports<StuckFacts>,
    ) -> Result<Figures<(NamespaceId, StuckCause)>> {
        let asked = unskipped_time();
        let silent_shards = reports.update(self.shards().stuck(None).await?);
        let judge = |(id, facts)| async move { (id, self.diagnosis().judge(id, facts).await) };
        let all = stream::iter(by_namespace(reports.all())).map(judge);
        let mut all = all.buffer_unordered(NAMESPACES_AT_ONCE);
        let (mut series, mut cut) = (BTreeMap::new(), BTreeSet::new());
        let mut paused = PausedFigures::new();
        while let Some((namespace, verdicts)) = all.next().await {
            add_paused(&mut paused, namespace, &verdicts.listing.paused);
            add_paused(&mut paused, namespace, &verdicts.listing.warnings);
            cut.extend(verdicts.listing.is_cut.then_some(namespace));
            series.extend(verdicts.by_cause.into_iter().map(|(cause, n)| ((namespace, cause), n)));
        }
        let limited: Vec<NamespaceId> =
            self.meta().snapshot().concurrency.values().map(|all| all.namespace).collect();
        for namespace in &limited {
            let limits = self.diagnosis().paused_limits(*namespace, silent_shards == 0).await;
            add_paused(&mut paused, *namespace, &limits);
        }
        self.lock_measurements().paused = paused;
        // Requests about gates would wait for a silent shard.
        if silent_shards == 0 {
            for namespace in limited {
                let limit_verdicts = self.diagnosis().judge_limits(namespace).await;
                cut.extend(limit_verdicts.is_partial.then_some(namespace));
                for group in
                    limit_verdicts.groups.into_iter().filter(|group| group.cause.is_stuck())
                {
                    *series.entry((namespace, group.cause)).or_default() += group.count;
                }
            }
            let namespaces: Vec<NamespaceId> =
                self.meta().snapshot().by_id.keys().copied().collect();
            for namespace in namespaces {
                let overdue = self.diagnosis().overdue(namespace).await;
                cut.extend(overdue.is_none().then_some(namespace));
                for group in overdue.into_iter().flatten() {
                    *series.entry((namespace, group.cause)).or_default() += group.count;
                }
            }
        }
        Ok(Figures { series, cut, silent_shards, asked })
    }

    /// The metrics of the latest figures, and of what bounds have cut off.
    pub(crate) fn measured_metrics(&self) -> Vec<MetricFamily> {
        let snapshot = self.meta().snapshot();
        let name = |id: &NamespaceId| Some(snapshot.by_id.get(id)?.name.as_str());
        let names = |ids: &BTreeSet<NamespaceId>| ids.iter().filter_map(name).collect::<Vec<_>>();
        let mut cut = vec![("workers", names(&self.workers().cut(unskipped_time())))];
        let (mut families, mut rounds) = (Vec::new(), Vec::new());
        let measured = self.lock_measurements();
        // The next leader may already report.
        let leads = self.meta().leads();
        if let Some(backlog) = measured.backlog.as_ref().filter(|_| leads) {
            // No worker could take the tasks of a soft-deleted namespace.
            let exists = |id| {
                id == OWN_NAMESPACE
                    || (name(&id).is_some() && snapshot.mode_of(id).rules().advances)
            };
            let series = backlog.series.iter().filter(|(queue, _)| exists(queue.namespace));
            families.extend(metrics::backlog(series));
            let ages = measured.backlog_ages.iter().filter(|(queue, _)| exists(queue.namespace));
            families.extend(metrics::backlog_ages(ages));
            cut.push(("backlog", names(&backlog.cut)));
            rounds.push(("backlog", backlog.silent_shards, backlog.asked));
        }
        if let Some(stuck) = measured.stuck.as_ref().filter(|_| leads) {
            let series =
                stuck.series.iter().filter(|((id, _), _)| snapshot.mode_of(*id).rules().advances);
            let series = series.filter_map(|((id, cause), n)| Some((name(id)?, cause.name(), *n)));
            families.extend(metrics::stuck(series.collect()));
            let paused = measured.paused.iter();
            let paused =
                paused.filter_map(|((id, cause), all)| Some((name(id)?, cause.name(), *all)));
            families.extend(metrics::paused(&paused.collect::<Vec<_>>()));
            cut.push(("stuck", names(&stuck.cut)));
            rounds.push(("stuck", stuck.silent_shards, stuck.asked));
        }
        let counts = everspan_shard::permit_counts();
        let limited = snapshot.concurrency.values().filter(|limits| !limits.limits.is_empty());
        let series = limited.filter_map(|limits| {
            let (name, counts) = (name(&limits.namespace)?, counts.get(&limits.namespace));
            let counts = counts.copied().unwrap_or_default();
            Some([(name, "holding", counts.holders), (name, "waiting", counts.waiters)])
        });
        families.extend(metrics::permits(series.flatten().collect()));
        families.extend(metrics::cut_off(&cut));
        families.extend(metrics::rounds(&rounds));
        families
    }
}
