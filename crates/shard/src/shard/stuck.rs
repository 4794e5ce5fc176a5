//! Stuck runs of a shard, which wait for somebody: those that keep failing, and those whose tasks wait in a queue for
//! long.
//!
//! The leader keeps the failing runs in memory, and follows their changes. A new leader finds them in the list index
//! when it is first asked, without a look at the others. [`super::queue_sums`] knows the tasks that wait.
//! Only brokers know whether somebody polls a queue.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use everspan_execution::{FailingPart, State, StuckReason, stuck_reasons, waiting_tasks};
use everspan_types::{
    FairShare, NamespaceId, QueueKey, Result, RunId, TaskKind, Time, plain_queue,
};
use everspan_visibility as visibility;
use serde::{Deserialize, Serialize};

use crate::{
    rows::keys,
    shard::{Shard, queue_sums::WaitingRuns},
};

/// Finds the runs that may keep failing, also those without a workflow.
const FAILING: &str = "(EverspanReportedProblems = 'category=ActivityFailed' \
     OR TemporalReportedProblems = 'category=WorkflowTaskFailed' \
     OR TemporalReportedProblems = 'category=WorkflowTaskTimedOut') \
     AND ExecutionStatus = 'Running' \
     AND (TemporalNamespaceDivision IS NULL OR TemporalNamespaceDivision IS NOT NULL)";
/// Failing runs read in one step. Calls wait meanwhile.
const RUNS_STEP: usize = 64;
/// Most failing runs in memory, at some 200 bytes each. Further ones are not counted.
const RUNS_MAX: usize = 100_000;
/// Failing runs of each namespace that are counted even beyond that bound.
const RUNS_OF_EACH: usize = 1_000;
/// Most reasons in a report.
const REASONS_MAX: usize = 1_000;
/// Tasks of a queue from which on a list reads the runs instead of the backlog.
const TASKS_LISTED: usize = 1_024;

/// Runs that keep failing for the same reason.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FailingRuns {
    pub namespace: NamespaceId,
    pub part: FailingPart,
    /// Type of the activity or of the workflow.
    pub name: String,
    /// What one of the last failures said; may be empty.
    pub detail: String,
    /// How many there are.
    pub runs: u64,
    /// Since when the first of them fails.
    pub since: Time,
}

/// What a shard knows of its stuck runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StuckReport {
    pub failing: Vec<FailingRuns>,
    /// Whether somebody polls these queues is for the reader to find out.
    pub waiting: Vec<WaitingRuns>,
}

/// A report, and what it lacks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StuckSurvey {
    pub report: StuckReport,
    /// The namespaces of which a bound cut something off. They may have more stuck runs.
    pub cut: BTreeSet<NamespaceId>,
}

impl From<StuckReport> for StuckSurvey {
    fn from(report: StuckReport) -> Self {
        Self { report, cut: BTreeSet::new() }
    }
}

type ReasonKey = (NamespaceId, FailingPart, String);

#[derive(Debug, Default)]
struct ReasonGroup {
    runs: BTreeSet<(Time, RunId)>,
    detail: String,
}

/// How far the failing runs of an earlier leader are found.
#[derive(Clone, Copy, Debug, Default)]
enum StuckSearch {
    /// Nobody has asked yet.
    #[default]
    NotBegun,
    /// Those up to this place are.
    At(NamespaceId, Option<visibility::Cursor>),
    Done,
}

/// The failing runs of a shard, on its leader.
#[derive(Debug, Default)]
pub(crate) struct StuckRuns {
    runs: HashMap<RunId, Vec<(Time, ReasonKey)>>,
    reasons: BTreeMap<ReasonKey, ReasonGroup>,
    /// How many of the runs each namespace has.
    counts: HashMap<NamespaceId, usize>,
    /// The namespaces with runs that found no room.
    cut: BTreeSet<NamespaceId>,
    search: StuckSearch,
}

impl StuckRuns {
    /// Records the current state of a run.
    pub(crate) fn record(&mut self, state: &State) {
        if matches!(self.search, StuckSearch::NotBegun) {
            return;
        }
        self.record_reasons(state.info.namespace, state.info.run_id, stuck_reasons(state));
    }

    fn record_reasons(&mut self, namespace: NamespaceId, run: RunId, found: Vec<StuckReason>) {
        let before = self.runs.remove(&run).unwrap_or_default();
        if before.is_empty() && found.is_empty() {
            return;
        }
        let others = self.counts.remove(&namespace).unwrap_or(0);
        let others = others.saturating_sub(usize::from(!before.is_empty()));
        for (since, key) in &before {
            if let Some(group) = self.reasons.get_mut(key) {
                group.runs.remove(&(*since, run));
            }
        }
        let mut now = Vec::new();
        if before.is_empty() && self.runs.len() >= RUNS_MAX && others >= RUNS_OF_EACH {
            self.cut.insert(namespace);
        } else {
            for reason in found {
                let key = (namespace, reason.part, reason.name);
                // Each workflow task has a time of its own, though they fail for the same reason.
                let known = before.iter().find(|(_, known)| *known == key);
                let since = known.map_or(reason.since, |(since, _)| reason.since.min(*since));
                let group = self.reasons.entry(key.clone()).or_default();
                group.runs.insert((since, run));
                group.detail = reason.detail;
                now.push((since, key));
            }
        }
        for (_, key) in &before {
            if self.reasons.get(key).is_some_and(|group| group.runs.is_empty()) {
                self.reasons.remove(key);
            }
        }
        let count = others + usize::from(!now.is_empty());
        self.counts.extend((count > 0).then_some((namespace, count)));
        if !now.is_empty() {
            self.runs.insert(run, now);
        }
    }

    /// Drops everything, since runs changed without notice. The next question begins a new search.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// True if a namespace lacks runs although many of its others have recovered.
    fn has_room_again(&self) -> bool {
        let has_few = |id| self.counts.get(id).is_none_or(|count| *count < RUNS_OF_EACH / 2);
        !self.cut.is_empty() && self.runs.len() < RUNS_MAX / 2 || self.cut.iter().any(has_few)
    }

    /// The reasons, and the namespaces that have more.
    fn failing(&self, namespace: Option<NamespaceId>) -> (Vec<FailingRuns>, BTreeSet<NamespaceId>) {
        let meant = self.reasons.iter().filter(|((of, ..), _)| namespace.is_none_or(|n| n == *of));
        let failing = meant.filter_map(|((namespace, part, name), group)| {
            Some(FailingRuns {
                namespace: *namespace,
                part: *part,
                name: name.clone(),
                detail: group.detail.clone(),
                runs: group.runs.len() as u64,
                since: group.runs.first()?.0,
            })
        });
        let mut failing: Vec<FailingRuns> = failing.collect();
        failing.sort_by_key(|reason| std::cmp::Reverse(reason.runs));
        let FairShare { kept, cut } =
            FairShare::of(failing, REASONS_MAX, |reason| reason.namespace);
        let uncounted = self.cut.iter().copied().filter(|of| namespace.is_none_or(|n| n == *of));
        (kept, cut.iter().map(|reason| reason.namespace).chain(uncounted).collect())
    }
}

impl Shard {
    /// The stuck runs of a namespace, or of all. Returns none while rows remain to be read: call it again with the same
    /// time `asked`. Each call does one step.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn stuck(
        &mut self,
        asked: Time,
        namespace: Option<NamespaceId>,
    ) -> Result<Option<StuckSurvey>> {
        if self.stuck.has_room_again() {
            self.stuck.clear();
        }
        if !self.find_failing()? {
            return Ok(None);
        }
        let Some((waiting, mut cut)) = self.long_waits(asked, namespace)? else { return Ok(None) };
        let (failing, uncounted) = self.stuck.failing(namespace);
        cut.extend(uncounted);
        Ok(Some(StuckSurvey { report: StuckReport { failing, waiting }, cut }))
    }

    /// Finds the next failing runs. Returns true if all are found.
    fn find_failing(&mut self) -> Result<bool> {
        let place = match self.stuck.search {
            StuckSearch::NotBegun => self.next_namespace(None)?.map(|first| (first, None)),
            StuckSearch::At(namespace, after) => Some((namespace, after)),
            StuckSearch::Done => return Ok(true),
        };
        let Some((namespace, after)) = place else {
            self.stuck.search = StuckSearch::Done;
            return Ok(true);
        };
        let query = visibility::Query::parse(FAILING, &|_| None)?;
        let page = self.list(namespace, &query, after.as_ref(), RUNS_STEP)?;
        let next = match page.next.filter(|_| !self.stuck.cut.contains(&namespace)) {
            Some(last) => Some((namespace, Some(last))),
            None => self.next_namespace(Some(namespace))?.map(|next| (next, None)),
        };
        self.stuck.search =
            next.map_or(StuckSearch::Done, |(namespace, after)| StuckSearch::At(namespace, after));
        for record in page.records {
            // A damaged run does not hide the others.
            if let Ok(Some(run)) = self.load_any(record.run_id) {
                self.stuck.record(run.state());
            }
        }
        Ok(next.is_none())
    }

    /// The next namespace that has runs here.
    fn next_namespace(&self, after: Option<NamespaceId>) -> Result<Option<NamespaceId>> {
        let prefix = keys::VISIBILITY;
        let start = after.map_or_else(
            || prefix.to_vec(),
            |namespace| keys::past(&keys::of_namespace(prefix, namespace)),
        );
        let first = self.scan(&start, &keys::past(prefix), 1)?.pop();
        Ok(first.and_then(|(key, _)| keys::parse_namespace(&key)))
    }

    /// The runs of the first tasks in a queue, and how many tasks were read.
    pub(super) fn runs_in(
        &self,
        queue: &QueueKey,
        limit: usize,
    ) -> Result<(BTreeSet<RunId>, usize)> {
        let prefix = keys::queue(queue);
        let rows = self.scan(&prefix, &keys::past(&prefix), limit)?;
        let places = rows.iter().filter_map(|(key, _)| keys::parse_backlog(&prefix, key));
        Ok((places.map(|place| place.run).collect(), rows.len()))
    }

    /// The runs with a task that waits in a queue, whatever its kind and its version of workers. None if
    /// they are many.
    pub(crate) fn runs_in_queue(
        &self,
        namespace: NamespaceId,
        name: &str,
    ) -> Result<Option<Vec<RunId>>> {
        let mut runs = BTreeSet::new();
        for kind in [TaskKind::Workflow, TaskKind::Activity, TaskKind::Nexus] {
            let plain = QueueKey { namespace, kind, name: name.to_owned() };
            let mut names = vec![plain.name.clone()];
            if let Some(route) = self.routing.of(&plain) {
                names.extend(route.versions.iter().map(|version| version.queue(name)));
            }
            for name in names {
                let queue = QueueKey { name, ..plain.clone() };
                match self.runs_in(&queue, TASKS_LISTED)? {
                    (_, TASKS_LISTED) => return Ok(None),
                    (found, _) => runs.extend(found),
                }
            }
        }
        Ok(Some(runs.into_iter().collect()))
    }

    /// The queues in which tasks of a run wait, without their versions.
    pub(crate) fn queues_of_run(&self, run: RunId) -> Result<Vec<String>> {
        let run = self.load_any(run)?.filter(|run| run.state().is_running());
        let tasks = run.map(|run| waiting_tasks(run.state())).unwrap_or_default();
        Ok(tasks.iter().map(|task| plain_queue(&task.queue).to_owned()).collect())
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_namespace_with_too_many_runs_and_reasons_hides_no_other() {
        let [crowded, next] = [1, 2].map(|n| NamespaceId(Uuid::from_u128(n)));
        let run = |n: usize| RunId(Uuid::from_u128(n as u128));
        let fails = |name: String| {
            let (part, detail, since) = (FailingPart::Activity, String::new(), Time::ZERO);
            vec![StuckReason { part, name, detail, since }]
        };
        let mut stuck = StuckRuns::default();
        for n in 0..=RUNS_MAX {
            stuck.record_reasons(crowded, run(n), fails((n % (2 * REASONS_MAX)).to_string()));
        }
        stuck.record_reasons(next, run(2 * RUNS_MAX), fails("pay".into()));
        let (failing, cut) = stuck.failing(None);
        assert_eq!((failing.len(), cut), (REASONS_MAX, BTreeSet::from([crowded])));
        assert!(failing.iter().any(|reason| (reason.namespace, reason.runs) == (next, 1)));
        assert!(stuck.failing(Some(next)).1.is_empty() && !stuck.has_room_again());
        (0..=RUNS_MAX / 2 + 1).for_each(|n| stuck.record_reasons(crowded, run(n), Vec::new()));
        assert!(stuck.has_room_again());
    }
}
