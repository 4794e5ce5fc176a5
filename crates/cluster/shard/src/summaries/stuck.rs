//! What blocks the runs of a shard: failures, long-running attempts, and tasks that wait in a queue for long.
//!
//! The leader keeps the runs with failures and long attempts in memory, and follows their changes. A new leader finds
//! them through the list index at the first request, without reading other runs. [`super::queue_totals`] tracks the
//! waiting tasks. Only the gateway knows the workers, so it decides what is stuck.
//!
//! Each namespace gets an equal share of each reporting limit, and others may use what it leaves. `everspan_cut_off`
//! names the namespaces whose figures are truncated.

use std::collections::BTreeSet;

use everspan_execution::{
    FailingPart, LongAttempt, SkippingSchedule, State, StuckReason, long_attempts, schedule,
    skipping_schedule,
    state::{failing, pause},
    stuck_errors, stuck_reasons,
};
use everspan_types::{
    Limits, NamespaceId, Result, RunId, Time,
    run_report::RunSize,
    wire::{Tagged, WORKER_LOSSES},
};
use everspan_visibility as visibility;
use serde::{Deserialize, Serialize};

use crate::{
    rows::ReadRows,
    store::{ShardStore, run_report::run_size},
    summaries::{
        Summaries,
        instances::{InstanceGroups, InstanceRuns},
        overlaps::{EntryRuns, FactIndex, RunOverlaps},
        paused::{PausedGroups, PausedRuns},
        queue_totals::WaitingRuns,
        run_groups::RunGroups,
    },
};

/// Runs read in one step. Calls wait meanwhile.
const RUNS_STEP: usize = 64;
/// Most reasons for failures in a report.
const REASONS_MAX: usize = 1_000;
/// Most distinct errors that a shard tracks for one activity or workflow type. Error messages that contain names would
/// each form a group.
const ERRORS_MAX: usize = 200;
/// Most pairs of a worker and a task queue for which a report lists long-running attempts.
const WORKERS_MAX: usize = 20_000;
/// Most schedules in a report.
const SCHEDULES_MAX: usize = 100;
/// Most runs that a report lists as being near a size limit.
const LARGE_RUNS_MAX: usize = 20;

/// Number of the filters in [`tracked_runs`].
const FILTERS: usize = 4;

/// The list filters that together find the runs that [`StuckRuns`] tracks. An index serves each of them.
fn tracked_runs(filter: usize) -> Result<visibility::Query> {
    let parse = |text: &str| visibility::Query::parse(text, &|_| None);
    match filter {
        0 => parse(&marked_runs()),
        1 => parse("ExecutionStatus = 'Paused'"),
        2 => visibility::Query::running_with_prefix(pause::ATTRIBUTE, pause::ACTIVITY_TYPE),
        _ => parse(&format!(
            "TemporalNamespaceDivision = '{}' AND TemporalSchedulePaused = true \
             AND ExecutionStatus = 'Running'",
            schedule::DIVISION
        )),
    }
}

/// The list filter for the runs that report a problem, including executions that are not workflows.
fn marked_runs() -> String {
    use failing::{
        ATTRIBUTE, CATEGORY, CODE, LONG_ATTEMPTS, NEAR_LIMIT, OPERATIONS, SKIPS, UPDATES,
    };
    let own = [CATEGORY, CODE, OPERATIONS, LONG_ATTEMPTS, SKIPS, UPDATES, NEAR_LIMIT];
    let own = own.map(|category| format!("{ATTRIBUTE} = '{category}'")).join(" OR ");
    format!(
        "({own} OR TemporalReportedProblems = 'category=WorkflowTaskFailed' \
         OR TemporalReportedProblems = 'category=WorkflowTaskTimedOut') \
         AND ExecutionStatus = 'Running' \
         AND (TemporalNamespaceDivision IS NULL OR TemporalNamespaceDivision IS NOT NULL)"
    )
}

/// Removes the reasons that nodes of this protocol cannot decode.
pub(crate) fn keep_known_reasons(reasons: &mut Vec<StuckReason>, protocol: u8) {
    reasons.retain(|reason| reason.part != FailingPart::Workers || protocol >= WORKER_LOSSES);
}

/// Runs that keep failing for the same reason.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FailingRuns {
    pub namespace: NamespaceId,
    pub part: FailingPart,
    /// Type of the activity or of the workflow.
    pub name: String,
    /// The message of a recent failure; may be empty.
    pub detail: String,
    /// The number of failing runs.
    pub runs: u64,
    /// When the earliest of these runs began to fail.
    pub since: Time,
}

/// The runs of a [`FailingRuns`] entry that fail with the same error.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ErrorRuns {
    pub runs: FailingRuns,
    /// A hash that is the same for errors that differ only in IDs. See [`everspan_types::failure::cause_of`].
    pub cause: String,
}

/// The failing runs and the long-waiting tasks of one shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StuckReport {
    pub failing: Vec<FailingRuns>,
    /// The queues in which tasks have waited for long. The reader must check whether any worker polls them.
    pub waiting: Vec<WaitingRuns>,
}

/// Runs with long-running attempts on one worker and queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkerRuns {
    pub namespace: NamespaceId,
    /// The number of runs with long-running attempts on this worker and queue.
    pub runs: u64,
    /// A summary of these runs' attempts, with the latest sign of life and the earliest deadline among them.
    pub attempt: LongAttempt,
}

/// Everything that a shard knows about what blocks its runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StuckFacts {
    pub report: StuckReport,
    /// The namespaces whose numbers are incomplete, because the report reached a size limit.
    pub cut: BTreeSet<NamespaceId>,
    /// The number of tasks for each entry of `report.waiting`.
    pub tasks: Vec<u64>,
    pub workers: Vec<WorkerRuns>,
    /// The schedules that skip starts, most skips first. Only set if a single namespace was requested.
    pub schedules: Vec<SkippingSchedule>,
    /// The runs that several entries of this report count.
    pub overlaps: Option<RunOverlaps>,
    /// The failing runs grouped by error. Only set if a single namespace was requested.
    pub errors: Vec<ErrorRuns>,
    pub extensions: Tagged<StuckExtensions>,
}

/// The part of [`StuckFacts`] that may gain fields. Give a new field the next tag.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StuckExtensions {
    /// The largest runs that were near a size limit at their last change. Only set if a single namespace was requested.
    #[prost(message, repeated, tag = "1")]
    pub large_runs: Vec<RunSize>,
    #[prost(message, repeated, tag = "2")]
    pub paused: Vec<PausedRuns>,
    /// The attempts of [`StuckFacts::workers`], by worker process.
    #[prost(message, repeated, tag = "3")]
    pub instances: Vec<InstanceRuns>,
    /// True if the leader's threads limit how fast the backlog drains. Only set if a single namespace was requested.
    #[prost(bool, tag = "4")]
    pub is_saturated: bool,
}

impl From<StuckReport> for StuckFacts {
    fn from(report: StuckReport) -> Self {
        Self { report, ..Self::default() }
    }
}

/// The progress of a new leader's search for the runs that were already failing when it took over.
#[derive(Clone, Copy, Debug, Default)]
enum StuckSearch {
    /// No report has been requested yet.
    #[default]
    NotBegun,
    /// The search for failing runs continues in this namespace, with this filter, after this cursor.
    At(NamespaceId, usize, Option<visibility::Cursor>),
    Done,
}

/// The runs of a shard that may be stuck, on its leader.
#[derive(Debug, Default)]
pub(crate) struct StuckRuns {
    /// The failing runs by what fails, with the time of the first failure and the message of a recent one.
    failing: RunGroups<(FailingPart, String), String>,
    /// The failing runs, further grouped by the cause of their error.
    errors: RunGroups<(FailingPart, String, String), String>,
    /// The runs with long-running attempts, grouped by worker and task queue. Each group keeps its attempts' deadlines,
    /// and the attempt with the latest sign of life.
    workers: RunGroups<(String, String), LongAttempt>,
    /// The schedules that skip workflow starts, tracked one by one.
    schedules: RunGroups<RunId, SkippingSchedule>,
    /// The runs that are near a size limit, tracked one by one.
    large_runs: RunGroups<RunId, RunSize>,
    paused: PausedGroups,
    pub(super) instances: InstanceGroups,
    search: StuckSearch,
}

impl StuckRuns {
    /// Updates the tracked failures, long-running attempts and size of a run from its current state.
    pub(crate) fn record(&mut self, state: &State, protocol: u8) {
        if matches!(self.search, StuckSearch::NotBegun) {
            return;
        }
        let run = (state.info.namespace, state.info.run_id);
        self.paused.record(state);
        if state.schedule.is_some() {
            let found = skipping_schedule(state).map(|found| (run.1, found.since, found));
            return self.schedules.record(run, found.into_iter().collect(), |old, new| *old = new);
        }
        let is_large = state.is_running() && state.has_problem(failing::NEAR_LIMIT);
        let large = is_large.then(|| (run.1, state.info.start_time, run_size(state)));
        self.large_runs.record(run, large.into_iter().collect(), |old, new| *old = new);
        let mut reasons = stuck_reasons(state);
        keep_known_reasons(&mut reasons, protocol);
        let errors = stuck_errors(state, &reasons).into_iter().map(|(reason, cause)| {
            ((reason.part, reason.name.clone(), cause), reason.since, reason.detail.clone())
        });
        let errors = errors.filter(|(key, ..)| self.has_room_for(run.0, key)).collect();
        self.errors.record(run, errors, |old, new| *old = new);
        let failing = reasons.into_iter();
        let failing =
            failing.map(|reason| ((reason.part, reason.name), reason.since, reason.detail));
        self.failing.record(run, failing.collect(), |old, new| *old = new);
        self.instances.record(state);
        let attempts = long_attempts(state).into_iter();
        let attempts = attempts.map(|a| ((a.worker.clone(), a.queue.clone()), a.deadline, a));
        self.workers.record(run, attempts.collect(), |old, new| {
            *old = LongAttempt { last_sign: new.last_sign.max(old.last_sign), ..new };
        });
    }

    /// True if an error can be tracked: it is tracked already, or its activity or workflow type has fewer than
    /// [`ERRORS_MAX`] distinct errors.
    fn has_room_for(&self, namespace: NamespaceId, error: &(FailingPart, String, String)) -> bool {
        if self.errors.members(namespace, error).next().is_some() {
            return true;
        }
        let first = (error.0, error.1.clone(), String::new());
        let last = self.errors.keys_from(namespace, &first).nth(ERRORS_MAX - 1);
        last.is_none_or(|(part, name, _)| *part != error.0 || *name != error.1)
    }

    /// The most frequent errors of a namespace. Every activity or workflow type gets its most frequent error listed
    /// before any gets a second.
    fn errors(&self, namespace: NamespaceId) -> Vec<ErrorRuns> {
        let (all, _) = self.errors.heaviest(Some(namespace), usize::MAX, |group| group.runs);
        let mut steps = BTreeSet::new();
        let (first, further): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|group| steps.insert((group.key.0, group.key.1.as_str())));
        let kept = first.into_iter().chain(further).take(2 * REASONS_MAX).map(|group| {
            let ((part, name, cause), detail) = (group.key.clone(), group.value.clone());
            let (runs, since) = (group.runs, group.first);
            ErrorRuns { runs: FailingRuns { namespace, part, name, detail, runs, since }, cause }
        });
        kept.collect()
    }

    /// Drops all tracked runs, as after runs changed without being recorded here. The next request begins a new search.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    fn has_room_again(&self) -> bool {
        self.failing.has_room_again()
            || self.workers.has_room_again()
            || self.paused.has_room_again()
    }

    /// Builds a stuck-execution report of failures, long-running attempts, schedules and large runs. The caller adds
    /// the waiting tasks.
    fn facts(&self, namespace: Option<NamespaceId>) -> StuckFacts {
        let (failing, mut cut) = self.failing.heaviest(namespace, REASONS_MAX, |group| group.runs);
        let failing = failing.into_iter().map(|group| FailingRuns {
            namespace: group.namespace,
            part: group.key.0,
            name: group.key.1.clone(),
            detail: group.value.clone(),
            runs: group.runs,
            since: group.first,
        });
        let (workers, more) = self.workers.heaviest(namespace, WORKERS_MAX, |group| group.runs);
        cut.extend(more);
        let workers = workers.into_iter().map(|group| WorkerRuns {
            namespace: group.namespace,
            runs: group.runs,
            attempt: LongAttempt { deadline: group.first, ..group.value.clone() },
        });
        let schedules = namespace
            .map(|_| self.schedules.heaviest(namespace, SCHEDULES_MAX, |g| g.value.skipped).0);
        // The default limits allow about 1 kB of history for each event, 5 kB for a signal, and 25 kB for the others.
        let weight = |size: &RunSize| {
            let others = size.updates.max(size.activities).max(size.children).max(size.operations);
            let kilobytes = size.events.max(size.signals * 5).max(others * 25);
            size.bytes.max(size.state_bytes * 6).max(kilobytes << 10).unsigned_abs()
        };
        let large = namespace
            .map(|_| self.large_runs.heaviest(namespace, LARGE_RUNS_MAX, |g| weight(g.value)).0);
        let large_runs = large.into_iter().flatten().map(|group| group.value.clone()).collect();
        StuckFacts {
            report: StuckReport { failing: failing.collect(), waiting: Vec::new() },
            cut,
            tasks: Vec::new(),
            workers: workers.collect(),
            schedules: schedules.into_iter().flatten().map(|group| group.value.clone()).collect(),
            overlaps: None,
            extensions: Tagged(StuckExtensions {
                large_runs,
                paused: self.paused.report(namespace),
                instances: self.instances.report(namespace),
                is_saturated: false,
            }),
            errors: namespace.map(|namespace| self.errors(namespace)).unwrap_or_default(),
        }
    }

    /// Finds the runs that several entries of a stuck-execution report count. `waiting` has the runs of each entry of
    /// `facts.report.waiting`.
    fn overlaps(&self, facts: &StuckFacts, waiting: Vec<Vec<RunId>>) -> RunOverlaps {
        let failing = facts.report.failing.iter().enumerate().map(|(n, entry)| EntryRuns {
            namespace: entry.namespace,
            index: FactIndex::Failing(n),
            count: entry.runs,
            runs: Box::new(
                self.failing.members(entry.namespace, &(entry.part, entry.name.clone())),
            ),
        });
        let workers = facts.workers.iter().enumerate().map(|(n, entry)| {
            let key = (entry.attempt.worker.clone(), entry.attempt.queue.clone());
            EntryRuns {
                namespace: entry.namespace,
                index: FactIndex::Worker(n),
                count: entry.runs,
                runs: Box::new(self.workers.members(entry.namespace, &key)),
            }
        });
        let waiting = facts.report.waiting.iter().zip(waiting).enumerate();
        let waiting = waiting.map(|(n, (entry, runs))| EntryRuns {
            namespace: entry.queue.namespace,
            index: FactIndex::Waiting(n),
            count: runs.len() as u64,
            runs: Box::new(runs.into_iter()),
        });
        RunOverlaps::of(failing.chain(workers).chain(waiting))
    }
}

impl Summaries {
    /// What blocks the runs of a namespace, or of all. Returns none while rows remain to be read: call it again with
    /// the same time `asked`. Each call does one step.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn stuck(
        &mut self,
        store: &ShardStore,
        limits: &Limits,
        asked: Time,
        namespace: Option<NamespaceId>,
    ) -> Result<Option<StuckFacts>> {
        if self.stuck.has_room_again() {
            self.stuck.clear();
        }
        if !self.find_failing(store)? {
            return Ok(None);
        }
        let (totals, wait_max) = (self.backlog.totals(), limits.unpolled_task_wait_max);
        let Some((waiting, cut)) = totals.long_waits(&store.table, asked, namespace, wait_max)?
        else {
            return Ok(None);
        };
        let mut facts = self.stuck.facts(namespace);
        facts.cut.extend(cut);
        facts.tasks = waiting.iter().map(|runs| totals.tasks(&runs.queue)).collect();
        let counted = totals.counted_runs(&waiting);
        facts.report.waiting = waiting;
        facts.overlaps = Some(self.stuck.overlaps(&facts, counted));
        Ok(Some(facts))
    }

    /// Finds the next failing runs. Returns true if all are found.
    fn find_failing(&mut self, store: &ShardStore) -> Result<bool> {
        let position = match self.stuck.search {
            StuckSearch::NotBegun => {
                store.table.next_namespace(None)?.map(|first| (first, 0, None))
            }
            StuckSearch::At(namespace, filter, after) => Some((namespace, filter, after)),
            StuckSearch::Done => return Ok(true),
        };
        let Some((namespace, mut filter, mut after)) = position else {
            self.stuck.search = StuckSearch::Done;
            return Ok(true);
        };
        // Filters that find nothing share a step.
        let page = loop {
            let page = store.list(namespace, &tracked_runs(filter)?, after.as_ref(), RUNS_STEP)?;
            if !page.records.is_empty() || page.next.is_some() || filter + 1 == FILTERS {
                break page;
            }
            (filter, after) = (filter + 1, None);
        };
        let is_full = match filter {
            0 => self.stuck.failing.is_cut(namespace),
            _ => self.stuck.paused.is_cut(namespace),
        };
        let next = match page.next.filter(|_| !is_full) {
            Some(last) => Some((namespace, filter, Some(last))),
            None if filter + 1 < FILTERS => Some((namespace, filter + 1, None)),
            None => store.table.next_namespace(Some(namespace))?.map(|next| (next, 0, None)),
        };
        self.stuck.search = next.map_or(StuckSearch::Done, |(namespace, filter, after)| {
            StuckSearch::At(namespace, filter, after)
        });
        for record in page.records {
            // A damaged run does not hide the others.
            if let Ok(Some(run)) = store.load_any(record.run_id) {
                self.stuck.record(run.state(), store.view.protocol());
            }
        }
        Ok(next.is_none())
    }
}
