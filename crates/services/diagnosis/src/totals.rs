//! Counts stuck executions. An execution with several causes counts once.
//!
//! A queue's count is an estimate above 256 waiting tasks in a shard. A total is an estimate if a shard has over 10,000
//! executions to compare, or over 1,000 combinations of causes. The metric counts an execution once per cause.

use std::collections::BTreeMap;

use everspan_execution::FailingPart;
use everspan_shard::{FactIndex, RunOverlap, StuckFacts, TASKS_READ};
use everspan_types::{
    QueueKey,
    stuck::{StuckCause, StuckGroup},
};

/// What may hold a run up.
#[derive(Clone, Debug)]
pub(crate) enum RunBlocker {
    Failing(FailingPart),
    /// A long attempt of the worker with this identity.
    Worker(String),
    Queue(QueueKey),
}

/// Runs that count for each of several blockers.
#[derive(Clone, Debug)]
pub(crate) struct SharedRuns {
    blockers: Vec<RunBlocker>,
    runs: u64,
}

impl SharedRuns {
    /// Resolves the entries of an overlap. If the shard has compared a part of a backlog, the rest counts as alike.
    pub(crate) fn new(facts: &StuckFacts, overlap: &RunOverlap) -> Self {
        let read = TASKS_READ as u64;
        let mut tasks = read;
        let blockers = overlap.entries.iter().filter_map(|entry| {
            Some(match *entry {
                FactIndex::Failing(n) => RunBlocker::Failing(facts.report.failing.get(n)?.part),
                FactIndex::Worker(n) => {
                    RunBlocker::Worker(facts.workers.get(n)?.attempt.worker.clone())
                }
                FactIndex::Waiting(n) => {
                    tasks = tasks.max(*facts.tasks.get(n)?);
                    RunBlocker::Queue(facts.report.waiting.get(n)?.queue.clone())
                }
            })
        });
        let blockers = blockers.collect();
        Self { blockers, runs: overlap.runs.saturating_mul(tasks) / read }
    }
}

/// The numbers of a namespace's stuck executions.
#[derive(Debug, Default)]
pub(crate) struct StuckTotals {
    pub(crate) all: u64,
    pub(crate) by_cause: BTreeMap<StuckCause, u64>,
}

impl StuckTotals {
    /// Counts the executions of `groups`. `cause` is none for a blocker that makes no run stuck.
    pub(crate) fn new(
        groups: &[StuckGroup],
        shared: &[SharedRuns],
        cause: impl Fn(&RunBlocker) -> Option<StuckCause>,
    ) -> Self {
        let shared: Vec<(Vec<StuckCause>, u64)> = shared
            .iter()
            .map(|one| (one.blockers.iter().filter_map(&cause).collect(), one.runs))
            .collect();
        let count = |only: Option<StuckCause>| {
            let is_meant = |cause: &StuckCause| only.is_none_or(|only| only == *cause);
            let counts =
                || groups.iter().filter(|group| is_meant(&group.cause)).map(|group| group.count);
            let repeated = shared.iter().map(|(causes, runs)| {
                let times = causes.iter().copied().filter(is_meant).count() as u64;
                times.saturating_sub(1) * runs
            });
            // An estimate may subtract too much.
            counts().sum::<u64>().saturating_sub(repeated.sum()).max(counts().max().unwrap_or(0))
        };
        let mut by_cause = BTreeMap::new();
        for group in groups {
            by_cause.entry(group.cause).or_insert_with(|| count(Some(group.cause)));
        }
        Self { all: count(None), by_cause }
    }
}
