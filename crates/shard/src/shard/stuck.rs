//! Stuck runs of a shard, which wait for somebody: those that keep failing, and those whose tasks wait in a queue for
//! long.
//!
//! The leader keeps the failing runs in memory, and follows their changes. A new leader finds them in the list index
//! when it is first asked, without a look at the others. The tasks are in the backlog, whose rows are in the order of
//! queues. Only brokers know whether somebody polls a queue.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use everspan_execution::{FailingPart, State, stuck_reasons, waiting_tasks};
use everspan_types::{
    Error, NamespaceId, OWN_NAMESPACE, QueueKey, Result, RunId, TaskKind, Time, plain_queue,
};
use everspan_visibility as visibility;
use serde::{Deserialize, Serialize};

use crate::{
    rows::keys::{self, Backlog},
    shard::Shard,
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
/// Most reasons in a report.
const REASONS_MAX: usize = 1_000;
/// Most queues that a report looks at, and most in which tasks have waited for long.
const QUEUES_MAX: (usize, usize) = (2_000, 100);
/// Tasks of a queue whose runs are counted one by one. The count of a longer backlog is an estimate.
const TASKS_READ: usize = 256;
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

/// Runs with tasks that have waited in a queue for long.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WaitingRuns {
    pub queue: QueueKey,
    /// How many there are.
    pub runs: u64,
    /// Since when the first task waits.
    pub since: Time,
}

/// What a shard knows of its stuck runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StuckReport {
    pub failing: Vec<FailingRuns>,
    /// Whether somebody polls these queues is for the reader to find out.
    pub waiting: Vec<WaitingRuns>,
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
    search: StuckSearch,
}

impl StuckRuns {
    /// Notes the current state of a run.
    pub(crate) fn note(&mut self, state: &State) {
        if matches!(self.search, StuckSearch::NotBegun) {
            return;
        }
        let (run, namespace) = (state.info.run_id, state.info.namespace);
        let found = stuck_reasons(state);
        let before = self.runs.remove(&run).unwrap_or_default();
        for (since, key) in &before {
            if let Some(group) = self.reasons.get_mut(key) {
                group.runs.remove(&(*since, run));
            }
        }
        let mut now = Vec::new();
        if self.runs.len() < RUNS_MAX {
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
        if !now.is_empty() {
            self.runs.insert(run, now);
        }
    }

    /// Drops everything, since runs changed without notice. The next question begins a new search.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    fn failing(&self, namespace: Option<NamespaceId>) -> Vec<FailingRuns> {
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
        failing.truncate(REASONS_MAX);
        failing
    }
}

impl Shard {
    /// The stuck runs of a namespace, or of all. Returns none while those of an earlier leader are not all found: call it
    /// again. Each call does one step.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn stuck(
        &mut self,
        now: Time,
        namespace: Option<NamespaceId>,
    ) -> Result<Option<StuckReport>> {
        if !self.find_failing()? {
            return Ok(None);
        }
        let waiting = self.long_waits(now, namespace)?;
        Ok(Some(StuckReport { failing: self.stuck.failing(namespace), waiting }))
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
        let next = match page.next {
            Some(last) => Some((namespace, Some(last))),
            None => self.next_namespace(Some(namespace))?.map(|next| (next, None)),
        };
        self.stuck.search =
            next.map_or(StuckSearch::Done, |(namespace, after)| StuckSearch::At(namespace, after));
        for record in page.records {
            // A damaged run does not hide the others.
            if let Ok(Some(run)) = self.load_any(record.run_id) {
                self.stuck.note(run.state());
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

    /// The queues in which tasks have waited for longer than an idle worker would let them.
    fn long_waits(
        &mut self,
        now: Time,
        namespace: Option<NamespaceId>,
    ) -> Result<Vec<WaitingRuns>> {
        let prefix = keys::BACKLOG;
        let mut start =
            namespace.map_or_else(|| prefix.to_vec(), |of| keys::of_namespace(prefix, of));
        let end = keys::past(&start);
        let (looked_at_max, found_max) = QUEUES_MAX;
        let (mut found, mut counted) = (Vec::new(), HashSet::new());
        for _ in 0..looked_at_max {
            let Some((key, task)) = self.scan(&start, &end, 1)?.pop() else { break };
            let queue = keys::parse_queue(&key)
                .ok_or_else(|| Error::internal("the key of a waiting task is damaged"))?;
            let prefix = keys::queue(&queue);
            start = keys::past(&prefix);
            // Tasks of a sticky queue soon move to the normal one. The server polls its own queues.
            let is_sticky = Backlog::from_bytes(&task).is_ok_and(|task| task.sticky);
            if is_sticky || queue.namespace == OWN_NAMESPACE {
                continue;
            }
            let oldest = self.oldest(&prefix)?.into_iter().flatten().min();
            let wait_max = self.limits.unpolled_task_wait_max;
            if let Some(since) = oldest.filter(|since| now.since(*since) >= wait_max) {
                let runs = self.count_waiting(&queue, &mut counted)?;
                found.push(WaitingRuns { queue, runs, since });
                if found.len() == found_max {
                    break;
                }
            }
        }
        Ok(found)
    }

    /// Counts the runs with tasks in a queue, except those in `counted`. So a run that waits for a workflow task and for
    /// an activity counts once.
    fn count_waiting(
        &mut self,
        queue: &QueueKey,
        counted: &mut HashSet<(String, RunId)>,
    ) -> Result<u64> {
        let name = plain_queue(&queue.name);
        let (runs, read) = self.runs_in(queue, TASKS_READ)?;
        let runs = runs.into_iter().filter(|run| counted.insert((name.to_owned(), *run))).count();
        let runs = runs as u64;
        if read < TASKS_READ {
            return Ok(runs);
        }
        let (read, total) = (read as u64, self.count_backlog(queue)?.total());
        Ok(runs.saturating_mul(total.max(read)) / read)
    }

    /// The runs of the first tasks in a queue, and how many tasks were read.
    fn runs_in(&self, queue: &QueueKey, limit: usize) -> Result<(BTreeSet<RunId>, usize)> {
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
