//! Groups failed runs by the cause in their failure records.

use std::collections::HashMap;

use everspan_history::reset::retryable_statuses;
use everspan_proto::history::history_event::Attributes;
use everspan_types::{
    failure::{FailureRecord, WITH_RECORDS},
    size_limits::is_size_termination,
};
use futures::{StreamExt, stream};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::{
    lists, reader,
    reset::{latest_run, run_id},
};
use crate::{
    listing::{ExecutionKind, Listed},
    run::{RunName, cause::FailureCause},
    visit::Visit,
};

/// Number of runs that are read or reset concurrently.
pub(crate) const AT_ONCE: usize = 8;

/// The failed runs that share one failure cause, the latest first. Each is the latest run of its workflow.
#[derive(Debug)]
pub(crate) struct FailureGroup {
    pub(crate) key: String,
    pub(crate) cause: FailureCause,
    pub(crate) runs: Vec<RunName>,
}

/// An incremental scan that groups a filter's failed runs by cause.
#[derive(Debug, Default)]
pub(crate) struct FailureScan {
    listed: Vec<Listed>,
    /// How many of the listed failed runs the scan has examined so far.
    pub(crate) read: usize,
    /// True if more failed runs match the filter than the scan listed.
    pub(crate) is_cut: bool,
    /// The groups found so far, the largest first.
    pub(crate) groups: Vec<FailureGroup>,
    /// Number of failed runs whose workflow has a later run, from a retry or another start.
    pub(crate) superseded: usize,
    /// The number of runs that could not be read, and the last error.
    pub(crate) unread: Option<(usize, Status)>,
}

/// Finds why a run failed. `None` if its workflow has a later run, or if it was deleted.
async fn cause(
    visit: &Visit,
    run: &RunName,
    workflow_type: String,
    mut record: Option<FailureRecord>,
) -> Result<Option<FailureCause>, Status> {
    match latest_run(visit, run).await {
        Ok(latest) if run_id(&latest) == run.run => {}
        Err(status) if status.code() != Code::NotFound => return Err(status),
        _ => return Ok(None),
    }
    if record.is_none() {
        // It closed under an earlier release, or was terminated.
        record =
            reader::latest(visit, run, 1).await?.first().and_then(|last| match &last.attributes {
                Some(Attributes::WorkflowExecutionTerminatedEventAttributes(end)) => {
                    is_size_termination(last).then(|| FailureRecord::of_exceeded_limit(&end.reason))
                }
                _ => FailureRecord::of_close(last),
            });
    }
    Ok(record.map(|record| FailureCause { workflow_type, record }))
}

impl FailureScan {
    /// Lists the latest `count` runs of a filter that can be retried, as `everspan workflow retry` selects them.
    pub(crate) async fn list(
        visit: &Visit,
        (namespace, filter): (&str, &str),
        count: usize,
    ) -> Result<Self, Status> {
        let statuses = format!("{} AND {WITH_RECORDS}", retryable_statuses(filter));
        let filter = match filter.trim() {
            "" => statuses,
            filter => format!("({filter}) AND {statuses}"),
        };
        let found =
            lists::recent(visit, ExecutionKind::Workflow, (namespace, &filter), count).await?;
        Ok(Self { is_cut: !found.next.is_empty(), listed: found.rows, ..Self::default() })
    }

    /// True if the scan has examined every failed run that it listed.
    pub(crate) fn is_done(&self) -> bool {
        self.read == self.listed.len()
    }

    /// Reads and groups more runs, until all are read or the deadline `until` passes.
    pub(crate) async fn read_until(&mut self, visit: &Visit, namespace: &str, until: Instant) {
        let read = |row: &Listed| {
            let run = RunName {
                namespace: namespace.to_owned(),
                id: row.id.clone(),
                run: row.run.clone(),
            };
            let workflow_type = row.name.clone();
            let attributes = row.info.as_ref().and_then(|info| info.search_attributes.as_ref());
            let record = attributes.and_then(FailureRecord::from_attributes);
            async move { (cause(visit, &run, workflow_type, record).await, run) }
        };
        let causes = stream::iter(&self.listed[self.read..]).map(read).buffered(AT_ONCE);
        let causes: Vec<_> = causes.take_until(tokio::time::sleep_until(until)).collect().await;
        self.read += causes.len();
        let indexes =
            self.groups.iter().enumerate().map(|(index, group)| (group.key.clone(), index));
        let mut indexes: HashMap<String, usize> = indexes.collect();
        for (cause, run) in causes {
            match cause {
                Ok(Some(cause)) => {
                    let index = *indexes.entry(cause.key()).or_insert_with_key(|key| {
                        let (key, cause) = (key.clone(), cause.clone());
                        self.groups.push(FailureGroup { key, cause, runs: Vec::new() });
                        self.groups.len() - 1
                    });
                    self.groups[index].cause.merge(&cause);
                    self.groups[index].runs.push(run);
                }
                Ok(None) => self.superseded += 1,
                Err(status) => {
                    self.unread = Some((self.unread.as_ref().map_or(0, |(n, _)| *n) + 1, status));
                }
            }
        }
        self.groups.sort_by_key(|group| std::cmp::Reverse(group.runs.len()));
    }
}
