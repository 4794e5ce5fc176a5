//! The report of what a command did or would do, as text and as JSON.

use std::{
    collections::{BTreeMap, HashSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
};

use everspan_proto::common::WorkflowExecution;
use everspan_types::Time;
use serde::Serialize;

/// Most runs that a report names. It counts all of them.
const NAMED_MAX: usize = 1_000;

/// A run that did not move, or needs attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RunReport {
    pub workflow_id: String,
    pub run_id: String,
    pub reason: String,
}

/// A schedule that did not move, or differs between the servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ScheduleReport {
    pub schedule_id: String,
    pub reason: String,
}

/// Runs that have sent workflow tasks or activities to a task queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct QueueReport {
    pub runs: u64,
    /// True if workers still poll the queue on the old server.
    pub has_workers: bool,
}

/// The outcome of a family's move.
#[derive(Debug, Default)]
pub(crate) struct MovedFamily {
    /// Its first member.
    pub(crate) top: Option<WorkflowExecution>,
    /// Runs that began here, or are in `ready`.
    pub(crate) runs: u64,
    /// The runs that the caller has to begin, with their start times. They may request permits of concurrency limits,
    /// whose holders must arrive first.
    pub(crate) ready: Vec<(Time, WorkflowExecution)>,
    pub(crate) events: u64,
    pub(crate) started_activities: u64,
    /// The runs of which a worker started an activity between their last check and their end, with its type.
    pub(crate) interrupted: Vec<(WorkflowExecution, String)>,
    /// Duplicate runs that were ended.
    pub(crate) merged: u64,
}

/// The command that preceded the comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A move: no selected run may be left on the old server, unless it was refused.
    Move,
    /// Anything else: a run may be on either server.
    Audit,
}

/// The report on one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    pub namespace: String,
    /// Settings that were or would be created here: namespaces, search attributes, Nexus endpoints, schedules.
    pub settings: Vec<String>,
    /// Settings that are here already with other values. They stay as they are.
    pub differing_settings: Vec<String>,
    /// Open runs that moved or can move.
    pub runs: u64,
    /// Those among them that the query did not match: they are parents or children of runs that it matched.
    pub relatives: u64,
    /// Closed runs that were or would be copied.
    pub closed: u64,
    /// Inactive copies on the old server. They stay there.
    pub inactive_copies: u64,
    /// Duplicate runs that were or would be ended. Their signals go to the workflows that have moved.
    pub merged: u64,
    /// Runs that went back to the old server.
    pub returned: u64,
    /// Runs that are open on this server after an undo, also those that began here.
    pub open_here: u64,
    pub events: u64,
    /// Size of all histories.
    pub bytes: u64,
    /// Started activities. A move waits for them, unless another service completes them.
    pub started_activities: u64,
    pub task_queues: BTreeMap<String, QueueReport>,
    /// Number of runs that cannot move, or did not.
    pub refused: u64,
    /// The first of them.
    pub refusals: Vec<RunReport>,
    /// A hash of each refused run. The IDs of a million would take ten times the memory.
    #[serde(skip)]
    pub(crate) refused_hashes: HashSet<u64>,
    /// True if workflows kept starting on the old server until the command gave up. Some may still be there.
    pub has_new_starts: bool,
    /// Estimated duration of the move at the given rate.
    pub seconds: u64,
    /// Runs that a migration ended, and in which the comparison of both servers found no fault.
    pub verified: u64,
    /// Selected runs that the comparison found open only on the old server.
    pub remaining: u64,
    /// Number of the faults that it found.
    pub fault_count: u64,
    /// The first of them.
    pub faults: Vec<RunReport>,
    /// Number of findings that the user should know, but that are no faults.
    pub warning_count: u64,
    /// The first of them.
    pub warnings: Vec<RunReport>,
    /// Schedules that cannot move, or did not.
    pub refused_schedules: Vec<ScheduleReport>,
    /// Schedules in which the comparison of both servers found a fault.
    pub schedule_faults: Vec<ScheduleReport>,
    /// Number of schedules in which it found none.
    pub verified_schedules: u64,
}

impl Report {
    pub(crate) fn refuse_schedule(&mut self, schedule_id: &str, reason: String) {
        self.refused_schedules.push(ScheduleReport { schedule_id: schedule_id.to_owned(), reason });
    }

    pub(crate) fn fault_schedule(&mut self, schedule_id: &str, reason: String) {
        self.schedule_faults.push(ScheduleReport { schedule_id: schedule_id.to_owned(), reason });
    }

    pub(crate) fn add_family(&mut self, moved: &MovedFamily) {
        self.runs += moved.runs;
        self.relatives += moved.runs.saturating_sub(1);
        self.events += moved.events;
        self.started_activities += moved.started_activities;
        self.merged += moved.merged;
        for (run, activity_type) in &moved.interrupted {
            let reason = format!(
                "a worker of the old server started its activity {activity_type:?} while it moved: the attempt will \
                 time out, and follow its retry policy"
            );
            self.warn(run, reason);
        }
    }

    pub(crate) fn fault(&mut self, run: &WorkflowExecution, reason: String) {
        self.fault_count += 1;
        name(&mut self.faults, &run.workflow_id, &run.run_id, reason);
    }

    pub(crate) fn warn(&mut self, run: &WorkflowExecution, reason: String) {
        self.warning_count += 1;
        name(&mut self.warnings, &run.workflow_id, &run.run_id, reason);
    }

    pub(crate) fn is_refused(&self, run: &WorkflowExecution) -> bool {
        self.refused_hashes.contains(&hash(&run.workflow_id, &run.run_id))
    }

    pub(crate) fn forget_refusals(&mut self) {
        self.refused = 0;
        self.refusals.clear();
        self.refused_hashes.clear();
    }

    pub(crate) fn refuse(&mut self, workflow_id: &str, run_id: &str, reason: String) {
        // A run that waits here is in the lists of both servers.
        if self.refused_hashes.insert(hash(workflow_id, run_id)) {
            self.refused += 1;
            name(&mut self.refusals, workflow_id, run_id, reason);
        }
    }
}

fn hash(workflow_id: &str, run_id: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((workflow_id, run_id))
}

fn name(runs: &mut Vec<RunReport>, workflow_id: &str, run_id: &str, reason: String) {
    if runs.len() < NAMED_MAX {
        let (workflow_id, run_id) = (workflow_id.to_owned(), run_id.to_owned());
        runs.push(RunReport { workflow_id, run_id, reason });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_counts_each_refused_run_once() {
        let mut report = Report::default();
        for run_id in (0..1_500).chain(0..1_500) {
            report.refuse("order", &run_id.to_string(), "its ID is in use".into());
        }
        assert_eq!((report.refused, report.refusals.len()), (1_500, NAMED_MAX));
    }
}
