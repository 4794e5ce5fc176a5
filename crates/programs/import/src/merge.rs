//! Finds duplicate runs, and merges them with the workflows that have moved. [`crate::duplicate_runs`] decides when.

use std::{collections::HashSet, time::Duration};

use everspan_admin_api::{ImportOrder, ImportStage};
use everspan_proto::{
    common::WorkflowExecution,
    enums::{EventType, WorkflowExecutionStatus as Status},
    history::{HistoryEvent, history_event::Attributes},
    workflow::WorkflowExecutionInfo,
    workflowservice as api,
};
use everspan_types::Time;
use tokio::time::Instant;
use uuid::Uuid;

use crate::{
    duplicate_runs::{self, DuplicateRun, DuplicateRunAction, Messages, Original},
    error::{Error, Result, none_if_missing},
    histories,
    lists::{self, runs_of},
    migration::Migration,
    source::{Ending, IDENTITY, Member, execution, is_open},
    steps::SourceStatus,
};

/// How far the clocks of both servers may differ.
const CLOCK_SKEW: Duration = Duration::from_secs(60);

impl Migration {
    /// The latest run of a workflow ID on this server.
    pub(crate) async fn latest_on_target(&self, id: &str) -> Result<Option<WorkflowExecutionInfo>> {
        let described =
            none_if_missing(self.to.description(&self.namespace, &execution(id, "")).await)?;
        Ok(described.and_then(|(description, _)| description.workflow_execution_info))
    }

    /// Decides about an open run that has not been copied, by the runs of its workflow ID on this server.
    ///
    /// # Errors
    /// With the reason why it stays.
    pub(crate) async fn duplicate_run_action(&self, member: &Member) -> Result<DuplicateRunAction> {
        let Some(on_target) = self.latest_on_target(&member.execution.workflow_id).await? else {
            return Ok(DuplicateRunAction::Move);
        };
        let latest = on_target.execution.clone().unwrap_or_default();
        // The copy of a file leaves its workflow ID free.
        if latest == member.execution
            || self.target().order(&latest, ImportOrder::Look).await?.stage() == ImportStage::Copy
        {
            return Ok(DuplicateRunAction::Move);
        }
        let closed = time(on_target.close_time.as_ref());
        let original = match on_target.status() {
            status if is_open(status) => Original::Open,
            Status::Completed => Original::Completed(closed),
            _ => Original::Failed(closed),
        };
        if !self.has_moved(&on_target).await? {
            if original != Original::Open {
                return Ok(DuplicateRunAction::Move);
            }
            let (address, run_id) = (self.to.address(), latest.run_id);
            let why = format!("{address} has the open run {run_id} of this workflow ID");
            return Err(Error::Invalid(why));
        }
        match duplicate_runs::decide(self.options.duplicate_runs, self.duplicate_run(member, &on_target).await?, original) {
            DuplicateRunAction::Refuse(why) => Err(Error::Invalid(why.into())),
            DuplicateRunAction::Merge | DuplicateRunAction::Drop if member.parent.is_some() => Err(Error::Invalid(
                "its parent started it after a workflow with its ID was migrated: let it end, or pass --twins run \
                 or --twins replace"
                    .into(),
            )),
            action => Ok(action),
        }
    }

    /// True if a run here, or an earlier one of its workflow ID, has moved from the old server.
    async fn has_moved(&self, on_target: &WorkflowExecutionInfo) -> Result<bool> {
        let latest = on_target.execution.clone().unwrap_or_default();
        let source = self.source();
        if let Some(source_run) = none_if_missing(source.inspect(&latest, None).await)? {
            return Ok(source_run.on_source == SourceStatus::Ended);
        }
        if self.is_listed(&latest.workflow_id, |run| run.on_source == SourceStatus::Ended).await? {
            return Ok(true);
        }
        let first = &on_target.first_run_id;
        if first.is_empty()
            || none_if_missing(source.describe(&latest.workflow_id, first).await)?.is_none()
        {
            return Ok(false);
        }
        // Its chain began on the old server. It came from a file, or by a move that no list shows yet.
        self.await_lists(Instant::now()).await;
        self.is_listed(&latest.workflow_id, |run| matches!(run.ending, Some(Ending::Moved(_))))
            .await
    }

    /// True if the old server lists a terminated run of a workflow ID that meets a condition.
    async fn is_listed(&self, id: &str, is_match: impl Fn(&Member) -> bool) -> Result<bool> {
        let query = lists::with_status(&runs_of(id), "Terminated");
        for run in lists::all(&self.from, &self.namespace, &query).await? {
            let run = run.execution.unwrap_or_default();
            if none_if_missing(self.source().inspect(&run, None).await)?
                .as_ref()
                .is_some_and(&is_match)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn duplicate_run(
        &self,
        member: &Member,
        on_target: &WorkflowExecutionInfo,
    ) -> Result<DuplicateRun> {
        let events =
            histories::matching_events(&self.from, &self.namespace, &member.execution, |event| {
                event.event_id == 1
                    || is_message(event)
                    || event.event_type() == EventType::WorkflowTaskCompleted
            })
            .await?;
        let latest = on_target.execution.clone().unwrap_or_default();
        let mut is_same_start = false;
        // A client's request is in the first run of a chain. Either server may have that one, or none.
        let first = execution(&latest.workflow_id, &on_target.first_run_id);
        for (remote, run) in [(&self.to, &latest), (&self.to, &first), (&self.from, &first)] {
            if is_same_start || run.run_id.is_empty() {
                break;
            }
            let original =
                none_if_missing(histories::first_events(remote, &self.namespace, run).await)?;
            let starts = original.as_deref().and_then(histories::start_attributes);
            is_same_start =
                starts.zip(histories::start_attributes(&events)).is_some_and(|(one, other)| {
                    let input = |input: &Option<_>| input.clone().unwrap_or_default();
                    one.workflow_type == other.workflow_type
                        && input(&one.input) == input(&other.input)
                });
        }
        let messages = match events.iter().find(|event| is_message(event)) {
            None => Messages::None,
            Some(first) if first.event_id == 2 && is_signal(first) => Messages::WithStart,
            Some(_) => Messages::Later,
        };
        Ok(DuplicateRun {
            start_time: time(member.info().and_then(|info| info.start_time.as_ref())),
            has_run: events.iter().any(|e| e.event_type() == EventType::WorkflowTaskCompleted),
            is_same_start,
            messages,
        })
    }

    /// Ends a duplicate run. Returns false if it had closed.
    pub(crate) async fn end_duplicate_run(
        &self,
        duplicate_run: &Member,
        action: DuplicateRunAction,
    ) -> Result<bool> {
        let ending =
            if action == DuplicateRunAction::Merge { Ending::Merged } else { Ending::Dropped };
        if ending == Ending::Merged {
            // If the workflow takes no signal, the duplicate run still has them all.
            self.forward_messages(duplicate_run).await?;
        }
        let ended = self.source().end(duplicate_run, ending.clone(), self.to.address()).await?;
        if ended.ending == Some(Ending::Merged) {
            self.forward_messages(&ended).await?;
        }
        Ok(ended.ending == Some(ending))
    }

    /// Terminates the run on this server that a duplicate run replaces.
    pub(crate) async fn replace_by_duplicate_run(&self, duplicate_run: &Member) -> Result<()> {
        let request = api::TerminateWorkflowExecutionRequest {
            namespace: self.namespace.clone(),
            workflow_execution: Some(duplicate_run.sibling("")),
            reason: format!(
                "the run {} of {} replaces it",
                duplicate_run.execution.run_id,
                self.from.address()
            ),
            identity: IDENTITY.into(),
            ..Default::default()
        };
        none_if_missing(self.to.terminate_workflow_execution(request).await).map(drop)
    }

    /// Sends the messages of a duplicate run that its workflow here lacks, in their order.
    pub(crate) async fn forward_messages(&self, duplicate_run: &Member) -> Result<()> {
        for event in self.missing_messages(duplicate_run).await?.unwrap_or_default() {
            let request_id = request_id(&duplicate_run.execution, &event);
            let (namespace, latest) = (self.namespace.clone(), Some(duplicate_run.sibling("")));
            match event.attributes {
                Some(Attributes::WorkflowExecutionSignaledEventAttributes(a)) => {
                    let request = api::SignalWorkflowExecutionRequest {
                        namespace,
                        workflow_execution: latest,
                        signal_name: a.signal_name,
                        input: a.input,
                        identity: a.identity,
                        header: a.header,
                        links: event.links,
                        request_id,
                        ..Default::default()
                    };
                    self.to.signal_workflow_execution(request).await?;
                }
                Some(Attributes::WorkflowExecutionCancelRequestedEventAttributes(a)) => {
                    let request = api::RequestCancelWorkflowExecutionRequest {
                        namespace,
                        workflow_execution: latest,
                        identity: a.identity,
                        reason: a.cause,
                        request_id,
                        ..Default::default()
                    };
                    self.to.request_cancel_workflow_execution(request).await?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The messages of a duplicate run that no history of its workflow ID has on this server. None if the run that
    /// would have them is deleted.
    pub(crate) async fn missing_messages(
        &self,
        duplicate_run: &Member,
    ) -> Result<Option<Vec<HistoryEvent>>> {
        let namespace = &self.namespace;
        let mut messages =
            histories::matching_events(&self.from, namespace, &duplicate_run.execution, is_message)
                .await?;
        if messages.is_empty() {
            return Ok(Some(messages));
        }
        let runs =
            lists::all(&self.to, namespace, &runs_of(&duplicate_run.execution.workflow_id)).await?;
        if let Some(ended) = duplicate_run.info().and_then(|info| info.close_time.as_ref())
            && lacks_run_at(&runs, Time::from_proto(ended))
        {
            return Ok(None);
        }
        let began = time(duplicate_run.info().and_then(|info| info.start_time.as_ref()));
        let (mut requests, mut is_cancelled) = (HashSet::new(), false);
        // A run knows only the request IDs that it got itself, and the workflow may have continued as new.
        for run in runs {
            if run.close_time.is_some() && time(run.close_time.as_ref()) + CLOCK_SKEW < began {
                continue;
            }
            let run = run.execution.unwrap_or_default();
            let events = none_if_missing(
                histories::matching_events(&self.to, namespace, &run, is_message).await,
            )?;
            for event in events.unwrap_or_default() {
                match event.attributes {
                    Some(Attributes::WorkflowExecutionSignaledEventAttributes(a)) => {
                        requests.insert(a.request_id);
                    }
                    _ => is_cancelled = true,
                }
            }
        }
        messages.retain(|event| match is_signal(event) {
            true => !requests.contains(&request_id(&duplicate_run.execution, event)),
            false => !is_cancelled,
        });
        Ok(Some(messages))
    }
}

/// True if a workflow ID has no run that was open at this time, although it has later ones or none at all.
fn lacks_run_at(runs: &[WorkflowExecutionInfo], at: Time) -> bool {
    let is_later = |run: &WorkflowExecutionInfo| time(run.start_time.as_ref()) > at;
    (runs.is_empty() || runs.iter().any(is_later)) && !runs.iter().any(|run| was_open(run, at))
}

pub(crate) fn was_open(run: &WorkflowExecutionInfo, at: Time) -> bool {
    time(run.start_time.as_ref()) <= at
        && run.close_time.as_ref().is_none_or(|closed| at < Time::from_proto(closed))
}

pub(crate) fn time(timestamp: Option<&prost_types::Timestamp>) -> Time {
    timestamp.map_or(Time::ZERO, Time::from_proto)
}

pub(crate) fn is_signal(event: &HistoryEvent) -> bool {
    event.event_type() == EventType::WorkflowExecutionSignaled
}

pub(crate) fn is_message(event: &HistoryEvent) -> bool {
    is_signal(event) || event.event_type() == EventType::WorkflowExecutionCancelRequested
}

/// The ID with which a message of a duplicate run is sent here: the client's, if the history has it.
pub(crate) fn request_id(duplicate_run: &WorkflowExecution, event: &HistoryEvent) -> String {
    match &event.attributes {
        Some(Attributes::WorkflowExecutionSignaledEventAttributes(a))
            if !a.request_id.is_empty() =>
        {
            a.request_id.clone()
        }
        _ => Uuid::new_v5(
            &duplicate_run.run_id.parse().unwrap_or_default(),
            &event.event_id.to_be_bytes(),
        )
        .to_string(),
    }
}
