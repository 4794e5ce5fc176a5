//! The result of a replay.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

/// Most runs that a group names.
const EXAMPLES_MAX: usize = 100;

/// Each run counts once:
/// under one of the numbers from `passed` to `deleted`, or in a group of `broken` or `not_replayed`.
#[derive(Debug, Default, Serialize)]
pub struct ReplayReport {
    pub runs: u64,
    /// Distinct paths among the replayed runs.
    pub paths: u64,
    pub passed: u64,
    /// Not replayed, since the sample of their path has passed.
    pub outside_sample: u64,
    /// They closed without a workflow task to check.
    pub without_tasks: u64,
    pub pinned_to_other_versions: u64,
    /// Deleted between the list and the read.
    pub deleted: u64,
    /// The largest groups come first.
    pub broken: Vec<RunGroup>,
    /// Chosen, but without a verdict.
    pub not_replayed: Vec<RunGroup>,
    /// Their workers got histories, since no worker of the histories' namespace polled the queue.
    pub other_namespaces: BTreeSet<String>,
    /// All namespaces that the worker polled.
    pub worker_namespaces: BTreeSet<String>,
    /// Passed runs that get past a failing task. The reason is their next step.
    pub fixed: Vec<RunGroup>,
    /// Passed runs with a pending timer whose duration the new code has edited.
    pub edited_timers: Vec<RunGroup>,
    /// Broken runs that are already stuck on a failing task.
    pub still_failing: u64,
    /// Passed runs whose signals could be checked only in part.
    pub signals_partly_checked: u64,
}

/// Runs of one type with the same outcome.
#[derive(Debug, Default, Serialize)]
pub struct RunGroup {
    /// Empty if the history could not be read.
    pub workflow_type: String,
    pub reason: String,
    /// Where the first example breaks, if that is known, and its whole error.
    pub event_id: Option<i64>,
    pub error: String,
    pub stack_trace: String,
    pub count: u64,
    /// Workflow IDs, or the names of unreadable files.
    pub examples: Vec<String>,
}

/// Collects groups, by type and reason.
#[derive(Debug, Default)]
pub(crate) struct RunGroups(BTreeMap<(String, String), RunGroup>);

impl RunGroups {
    pub(crate) fn add(&mut self, workflow_type: &str, name: &str, reason: &str) -> &mut RunGroup {
        let entry = self.0.entry((workflow_type.to_owned(), reason.to_owned()));
        let group = entry.or_insert_with(|| RunGroup {
            workflow_type: workflow_type.to_owned(),
            reason: reason.to_owned(),
            ..RunGroup::default()
        });
        group.count += 1;
        if group.examples.len() < EXAMPLES_MAX {
            group.examples.push(name.to_owned());
        }
        group
    }

    pub(crate) fn largest_first(self) -> Vec<RunGroup> {
        let mut groups: Vec<RunGroup> = self.0.into_values().collect();
        groups.sort_by_key(|group| std::cmp::Reverse(group.count));
        groups
    }
}
