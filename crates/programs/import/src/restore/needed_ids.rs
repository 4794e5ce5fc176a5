//! Finds the run IDs from which open workflows have built the IDs of their steps. With other run IDs, their replay
//! would build other steps, and fail permanently.
//!
//! The search misses IDs built from the namespace's name, or from a hash or part of a run ID. Such a workflow needs a
//! reset if its replay fails.

use std::collections::BTreeSet;

use everspan_proto::{
    common::WorkflowExecution,
    history::{HistoryEvent, history_event::Attributes},
};
use everspan_types::NamespaceId;
use parking_lot::Mutex;
use uuid::Uuid;

use super::{
    report::ReportItem,
    run_ids::{self, CHECKED_AT_ONCE},
    runs::OPEN,
    selection::Selected,
};
use crate::{error::Result, histories::HistoryReader, remote::Remote, source::Source};

/// An open run, and the run IDs that its replay needs.
pub(super) struct DependentRun {
    pub(super) run: WorkflowExecution,
    pub(super) needs: BTreeSet<Uuid>,
}

impl DependentRun {
    /// The report of a run whose copy has other IDs.
    pub(super) fn item(&self) -> ReportItem {
        let ids: Vec<String> = self.needs.iter().map(|id| format!("'{id}'")).collect();
        let reason = format!(
            "its copy may fail to replay, since it has built the ID of an activity or child workflow from a run \
             ID. Reset the copy to before that one started. Or delete the originals with RunId IN ({}), and \
             restore under another name",
            ids.join(", ")
        );
        ReportItem::workflow(&self.run, reason)
    }
}

/// The run IDs that an event shows to workflow code.
fn shown_ids(event: &HistoryEvent) -> Vec<Uuid> {
    let texts: Vec<&String> = match &event.attributes {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => {
            let relatives = a.parent_workflow_execution.iter().chain(&a.root_workflow_execution);
            let earlier = [&a.first_execution_run_id, &a.continued_execution_run_id];
            relatives.map(|run| &run.run_id).chain(earlier).collect()
        }
        Some(Attributes::ChildWorkflowExecutionStartedEventAttributes(a)) => {
            a.workflow_execution.iter().map(|run| &run.run_id).collect()
        }
        _ => Vec::new(),
    };
    texts.into_iter().filter_map(|text| text.parse().ok()).collect()
}

/// The ID that workflow code has chosen for a step, and that SDKs compare in a replay.
fn step_id(event: &HistoryEvent) -> Option<&str> {
    match event.attributes.as_ref()? {
        Attributes::ActivityTaskScheduledEventAttributes(a) => Some(&a.activity_id),
        Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(a) => {
            // Go builds its default from the original run ID, which stays.
            let run = a.workflow_id.strip_suffix(&format!("_{}", event.event_id));
            run.is_none_or(|run| Uuid::parse_str(run).is_err()).then_some(a.workflow_id.as_str())
        }
        _ => None,
    }
}

/// The UUIDs in a text, with or without hyphens.
fn uuids_in(text: &str) -> impl Iterator<Item = Uuid> {
    let lengths = [uuid::fmt::Hyphenated::LENGTH, uuid::fmt::Simple::LENGTH];
    let parts = lengths.into_iter().flat_map(move |length| text.as_bytes().windows(length));
    parts.filter_map(|part| Uuid::try_parse_ascii(part).ok())
}

/// The first step whose ID a workflow has built from `run_id`.
pub(crate) fn step_built_from<'a>(
    events: &'a [HistoryEvent],
    workflow_id: &str,
    run_id: Uuid,
) -> Option<&'a str> {
    let has_id = |text: &str| uuids_in(text).any(|id| id == run_id);
    events.iter().filter_map(step_id).find(|step| has_id(step) && !has_id(workflow_id))
}

/// Includes erased runs: an erasure must not change the IDs of the copies that an interrupted command has made.
pub(super) async fn find(from: Source<'_>, selected: &Selected) -> Result<Vec<DependentRun>> {
    let dependents = Mutex::new(Vec::new());
    let visit = async |run: WorkflowExecution, _| {
        let mut shown: BTreeSet<Uuid> = Uuid::parse_str(&run.run_id).into_iter().collect();
        let mut needs = BTreeSet::new();
        let mut reader = HistoryReader::new(from.remote, from.namespace, &run);
        // The copy reports a history that cannot be read.
        while let Some(page) = match reader.next().await {
            Err(error) if error.is_definite() && !error.is_of_all() => None,
            page => page?,
        } {
            for event in &page {
                shown.extend(shown_ids(event));
                // The workflow ID stays, whatever it was built from.
                let is_needed = |id: &Uuid| {
                    shown.contains(id) && uuids_in(&run.workflow_id).all(|own| own != *id)
                };
                needs.extend(step_id(event).into_iter().flat_map(uuids_in).filter(is_needed));
            }
        }
        if !needs.is_empty() {
            dependents.lock().push(DependentRun { run: run.clone(), needs });
        }
        Ok(())
    };
    selected.for_each(from, OPEN, &visit).await?;
    Ok(dependents.into_inner())
}

/// True if the target has no run with one of the needed IDs.
pub(super) async fn are_free(
    to: &Remote,
    namespace: NamespaceId,
    needed: &BTreeSet<Uuid>,
) -> Result<bool> {
    let all: Vec<String> = needed.iter().map(Uuid::to_string).collect();
    for some in all.chunks(CHECKED_AT_ONCE) {
        if !run_ids::are_free(to, namespace, some.to_vec()).await? {
            return Ok(false);
        }
    }
    Ok(true)
}
