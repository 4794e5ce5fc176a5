//! Executions that wait for somebody, grouped by cause. Joins what the shards report with the polls that brokers know.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap, HashSet, btree_map::Entry},
    time::Duration,
};

use everspan_clock::{now, unskipped};
use everspan_execution::{FailingPart, state::failing};
use everspan_rpcs::{StuckCause, StuckGroup, StuckListing};
use everspan_shard::{StuckReport, StuckSurvey};
use everspan_types::{FairShare, NamespaceId, QueueKey, Result, Time, Version, plain_queue};
use futures::future::join_all;

use super::Frontend;

/// An idle worker polls again within a minute. One that did not for longer is gone, or has no room for a task.
const POLL_MAX: Duration = Duration::from_secs(90);
/// Most queues whose pollers are looked up at a time.
const QUEUES_MAX: usize = 1_000;

/// The groups of each namespace, the largest first.
pub(super) type StuckGroups = BTreeMap<NamespaceId, Vec<StuckGroup>>;

impl Frontend {
    /// The stuck executions of a namespace. Costs a question to each shard, which reads no
    /// executions for it.
    ///
    /// # Errors
    /// `NOT_FOUND` if there is no such namespace, and those of [`everspan_shard::Shards::stuck`].
    pub async fn stuck(&self, namespace: &str) -> Result<StuckListing> {
        let id = self.meta().snapshot().namespace(namespace)?.id;
        let (mut reports, mut unled) = (Vec::new(), Vec::new());
        for (shard, report) in self.shards().stuck(Some(id)).await? {
            match report {
                Some(report) => reports.push(report),
                None => unled.push(StuckGroup {
                    cause: StuckCause::NoLeader,
                    subject: shard.to_string(),
                    detail: String::new(),
                    count: 0,
                    since: now(),
                    filter: String::new(),
                }),
            }
        }
        let (mut groups, cut) = self.stuck_groups(reports).await;
        let mut groups = groups.remove(&id).unwrap_or_default();
        groups.extend(unled);
        Ok(StuckListing { groups, is_cut: cut.contains(&id) })
    }

    /// The groups in the reports of shards, and the namespaces of which a bound cut something off.
    pub(super) async fn stuck_groups(
        &self,
        surveys: Vec<StuckSurvey>,
    ) -> (StuckGroups, BTreeSet<NamespaceId>) {
        let (reports, cuts): (Vec<_>, Vec<_>) =
            surveys.into_iter().map(|survey| (survey.report, survey.cut)).unzip();
        let FairShare { kept, cut } = late_queues(&reports);
        let cut = cuts.into_iter().flatten().chain(cut.iter().map(|q| q.namespace)).collect();
        let asked = kept.into_iter().map(|queue| async move {
            let is_polled = self.is_polled(&queue).await;
            (!is_polled).then_some(queue)
        });
        let unpolled = join_all(asked).await.into_iter().flatten().collect();
        (grouped(reports, &unpolled), cut)
    }

    /// True if a worker polls for the tasks of a queue, or if nobody knows.
    async fn is_polled(&self, queue: &QueueKey) -> bool {
        for queue in self.polled_for(queue) {
            let Ok(status) = self.brokers().describe(queue).await else { return true };
            if status.pollers.first().is_some_and(|latest| is_recent(latest.last_access)) {
                return true;
            }
        }
        false
    }

    /// The queues that workers poll to get the tasks of a queue: its own, or those of the versions that get them.
    pub(super) fn polled_for(&self, queue: &QueueKey) -> Vec<QueueKey> {
        let snapshot = self.meta().snapshot();
        let Some(route) = snapshot.route(queue) else { return vec![queue.clone()] };
        let versions = route.versions.iter().map(Some).chain([None]);
        let versions = versions.filter(|version| route.leads_to(*version));
        let name = |version: Option<&Version>| match version {
            Some(version) => version.queue(&queue.name),
            None => queue.name.clone(),
        };
        versions.map(|version| QueueKey { name: name(version), ..queue.clone() }).collect()
    }
}

/// The queues whose pollers are looked up: of each namespace, those whose tasks have waited longest.
fn late_queues(reports: &[StuckReport]) -> FairShare<QueueKey> {
    let mut oldest: HashMap<&QueueKey, Time> = HashMap::new();
    for waiting in reports.iter().flat_map(|report| &report.waiting) {
        let since = oldest.entry(&waiting.queue).or_insert(waiting.since);
        *since = waiting.since.min(*since);
    }
    let mut queues: Vec<_> = oldest.into_iter().map(|(queue, since)| (since, queue)).collect();
    queues.sort_unstable();
    let queues = queues.into_iter().map(|(_, queue)| queue.clone()).collect();
    FairShare::of(queues, QUEUES_MAX, |queue| queue.namespace)
}

/// True if the worker of this poll may still be there. Brokers use real time for polls.
pub(super) fn is_recent(last_poll: Time) -> bool {
    unskipped().since(last_poll) < POLL_MAX
}

/// Sums up the reports of all shards. `unpolled` are the queues that nobody polls.
fn grouped(reports: Vec<StuckReport>, unpolled: &HashSet<QueueKey>) -> StuckGroups {
    let mut groups: BTreeMap<(NamespaceId, StuckCause, String), StuckGroup> = BTreeMap::new();
    let mut add = |namespace, group: StuckGroup| match groups.entry((
        namespace,
        group.cause,
        group.subject.clone(),
    )) {
        Entry::Vacant(place) => drop(place.insert(group)),
        Entry::Occupied(mut place) => {
            let sum = place.get_mut();
            sum.count += group.count;
            sum.since = sum.since.min(group.since);
            if sum.detail.is_empty() {
                sum.detail = group.detail;
            }
        }
    };
    for report in reports {
        for failing in report.failing {
            let (cause, filter) = match failing.part {
                FailingPart::Activity => {
                    let value = quoted(&format!("{}{}", failing::TYPE, failing.name));
                    (StuckCause::ActivityFails, format!("{} = {value}", failing::ATTRIBUTE))
                }
                FailingPart::WorkflowCode => (
                    StuckCause::CodeFails,
                    format!(
                        "WorkflowType = {} AND TemporalReportedProblems IS NOT NULL",
                        quoted(&failing.name)
                    ),
                ),
            };
            let group = StuckGroup {
                cause,
                subject: failing.name,
                detail: failing.detail,
                count: failing.runs,
                since: failing.since,
                filter: of_running(&filter),
            };
            add(failing.namespace, group);
        }
        for waiting in report.waiting.into_iter().filter(|w| unpolled.contains(&w.queue)) {
            // Pinned runs wait in queues of their versions.
            let subject = plain_queue(&waiting.queue.name).to_owned();
            let group = StuckGroup {
                cause: StuckCause::NoWorker,
                detail: String::new(),
                count: waiting.runs,
                since: waiting.since,
                filter: of_running(&format!("EverspanWaitsInQueue = {}", quoted(&subject))),
                subject,
            };
            add(waiting.queue.namespace, group);
        }
    }
    let mut all = StuckGroups::new();
    for ((namespace, ..), group) in groups {
        all.entry(namespace).or_default().push(group);
    }
    for groups in all.values_mut() {
        groups.sort_by_key(|group| (Reverse(group.count), group.since));
    }
    all
}

fn of_running(filter: &str) -> String {
    format!("{filter} AND ExecutionStatus = 'Running'")
}

/// A text as a literal of the filter language.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use everspan_shard::{FailingRuns, WaitingRuns};
    use everspan_types::TaskKind;
    use everspan_visibility::Query;
    use uuid::Uuid;

    use super::*;

    const NAMESPACE: NamespaceId = NamespaceId(Uuid::from_u128(1));

    fn failing(name: &str, runs: u64, since: u64) -> FailingRuns {
        FailingRuns {
            namespace: NAMESPACE,
            part: FailingPart::Activity,
            name: name.into(),
            detail: "refused".into(),
            runs,
            since: Time::from_millis(since),
        }
    }

    fn waiting(name: &str, runs: u64) -> WaitingRuns {
        let queue =
            QueueKey { namespace: NAMESPACE, kind: TaskKind::Workflow, name: name.to_owned() };
        WaitingRuns { queue, runs, since: Time::from_millis(7) }
    }

    #[test]
    fn shards_are_summed_up_by_cause() {
        let code = FailingRuns { part: FailingPart::WorkflowCode, ..failing("it's", 1, 3) };
        let reports = vec![
            StuckReport { failing: vec![failing("pay", 2, 9)], waiting: vec![waiting("mail", 4)] },
            StuckReport {
                failing: vec![failing("pay", 3, 5), code],
                waiting: vec![waiting("mail", 5), waiting("busy", 99)],
            },
        ];
        let all = grouped(reports, &HashSet::from([waiting("mail", 0).queue]));
        let groups = &all[&NAMESPACE];
        let told = groups.iter().map(|g| (g.cause, g.subject.as_str(), g.count, g.since));
        let at = Time::from_millis;
        assert_eq!(
            told.collect::<Vec<_>>(),
            [
                (StuckCause::NoWorker, "mail", 9, at(7)),
                (StuckCause::ActivityFails, "pay", 5, at(5)),
                (StuckCause::CodeFails, "it's", 1, at(3)),
            ]
        );
        for group in groups {
            assert!(Query::parse(&group.filter, &|_| None).is_ok(), "{}", group.filter);
        }
    }
}
