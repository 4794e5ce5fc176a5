//! What a restore of one namespace has done.

use std::collections::BTreeSet;

use everspan_proto::common::WorkflowExecution;
use serde::{Deserialize, Serialize};

/// Most entries in each list of a report.
const NAMED_MAX: usize = 1_000;

/// How far a restore is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RestoreStage {
    /// No workflow has begun.
    #[default]
    Copying,
    Beginning,
    Done,
}

/// Something that was not restored, or needs attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ReportItem {
    /// Such as "workflow", "schedule" or "activity".
    pub kind: &'static str,
    pub id: String,
    /// As in the backup; empty for things without runs.
    pub run_id: String,
    pub reason: String,
}

impl ReportItem {
    pub(super) fn new(kind: &'static str, id: &str, reason: impl ToString) -> Self {
        Self { kind, id: id.to_owned(), run_id: String::new(), reason: reason.to_string() }
    }

    pub(super) fn workflow(run: &WorkflowExecution, reason: impl ToString) -> Self {
        Self { run_id: run.run_id.clone(), ..Self::new("workflow", &run.workflow_id, reason) }
    }
}

/// The report of a restore. Its counts include what an interrupted command has copied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct NamespaceReport {
    pub namespace: String,
    pub restored_as: String,
    /// The restore point of the backup, in RFC 3339 format.
    pub taken_at: String,
    pub stage: RestoreStage,
    /// True if an earlier command completed the restore, and this one did nothing.
    pub was_done_before: bool,
    pub open_workflows: u64,
    /// Open workflows that have begun.
    pub begun_workflows: u64,
    pub closed_runs: u64,
    /// Closed runs that were skipped, because their retention has ended since the backup.
    pub expired_runs: u64,
    /// Runs that were skipped, because they were erased since the backup.
    pub erased_runs: u64,
    /// False if all runs got new IDs, because the cluster has some of the old ones.
    pub keeps_run_ids: bool,
    /// Workflows that the query did not match: they are parents or children of those that it matched.
    pub relatives: u64,
    /// Attempts that were running at the restore point. They time out.
    pub started_activities: u64,
    /// Open activities without a workflow.
    pub standalone_activities: u64,
    /// Closed activities and Nexus operations without a workflow.
    pub closed_standalone_runs: u64,
    /// All of them are paused.
    pub schedules: u64,
    /// The first 1,000 queues that open workflows and activities have used.
    pub task_queues: BTreeSet<String>,
    pub left_out_count: u64,
    /// The first 1,000.
    pub left_out: Vec<ReportItem>,
    pub warning_count: u64,
    /// The first 1,000.
    pub warnings: Vec<ReportItem>,
}

impl NamespaceReport {
    pub(super) fn leave_out(&mut self, item: ReportItem) {
        self.left_out_count += 1;
        if self.left_out.len() < NAMED_MAX {
            self.left_out.push(item);
        }
    }

    pub(super) fn warn(&mut self, item: ReportItem) {
        self.warning_count += 1;
        if self.warnings.len() < NAMED_MAX {
            self.warnings.push(item);
        }
    }

    pub(super) fn add_queues<'q>(&mut self, names: impl IntoIterator<Item = &'q str>) {
        for name in names {
            if self.task_queues.len() < NAMED_MAX && !self.task_queues.contains(name) {
                self.task_queues.insert(name.to_owned());
            }
        }
    }
}
