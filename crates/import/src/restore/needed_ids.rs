//! Finds the run IDs from which open workflows have built the IDs of their steps. With other run IDs, their replay would
//! build other steps, and fail for good.

use std::collections::BTreeSet;

use everspan_admin_api::CheckRunIdsRequest;
use everspan_proto::{
    common::WorkflowExecution,
    history::{HistoryEvent, history_event::Attributes},
};
use everspan_types::NamespaceId;
use parking_lot::Mutex;
use uuid::Uuid;

use super::{
    run_ids::{CHECKED_AT_ONCE, RunIdSurvey, check_on_target},
    runs::OPEN,
    selection::Selected,
};
use crate::{
    error::{Error, Result},
    histories::HistoryReader,
    remote::Remote,
    source::Source,
};

/// Most run IDs that a refusal names.
const NAMED_MAX: usize = 100;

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

pub(super) async fn find(
    from: Source<'_>,
    selected: &Selected,
    survey: &RunIdSurvey,
) -> Result<BTreeSet<Uuid>> {
    let needed = Mutex::new(BTreeSet::new());
    let visit = async |run: WorkflowExecution, _| {
        if survey.erased.contains(&run.run_id) {
            return Ok(());
        }
        let mut shown: BTreeSet<Uuid> = Uuid::parse_str(&run.run_id).into_iter().collect();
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
                needed
                    .lock()
                    .extend(step_id(event).into_iter().flat_map(uuids_in).filter(is_needed));
            }
        }
        Ok(())
    };
    selected.for_each(from, OPEN, &visit).await?;
    Ok(needed.into_inner())
}

/// Refuses the restore while the target has a run with one of the needed IDs.
pub(super) async fn check_free(
    to: &Remote,
    namespace: NamespaceId,
    needed: &BTreeSet<Uuid>,
) -> Result<()> {
    let are_free = async |ids: &[String]| {
        let request = CheckRunIdsRequest {
            namespace_id: namespace.to_string(),
            run_ids: ids.to_vec(),
            checks_shards: true,
            ..Default::default()
        };
        check_on_target(to, request).await.map(|checked| checked.are_free)
    };
    let all: Vec<String> = needed.iter().map(Uuid::to_string).collect();
    let mut taken = Vec::new();
    for some in all.chunks(CHECKED_AT_ONCE) {
        if taken.len() > NAMED_MAX || are_free(some).await? {
            continue;
        }
        for id in some {
            if !are_free(std::slice::from_ref(id)).await? {
                taken.push(format!("'{id}'"));
            }
        }
    }
    if taken.is_empty() {
        return Ok(());
    }
    let more = if taken.len() > NAMED_MAX { "\nand more" } else { "" };
    taken.truncate(NAMED_MAX);
    Err(Error::Invalid(format!(
        "nothing was restored. Open workflows have built the IDs of children or activities from run IDs, and need \
         those to replay. This cluster still has their runs:\nRunId IN ({}){more}\nDelete these runs and repeat the \
         command, or restore into another cluster. With --new-run-ids, you must reset those workflows afterwards",
        taken.join(", ")
    )))
}
