//! Paused runs: a paused run still records events, but workers get none of its tasks until it is unpaused.
//!
//! A start delay keeps running during a pause. Unlike in Temporal, an unpaused activity waits until its workflow is
//! also unpaused, so a batch operation starts no work in a paused workflow.

use std::collections::BTreeSet;

use everspan_proto::{
    enums::{EventType, WorkflowTaskFailedCause},
    history::{
        WorkflowExecutionPausedEventAttributes, WorkflowExecutionUnpausedEventAttributes,
        history_event::Attributes,
    },
    workflowservice::{PauseWorkflowExecutionRequest, UnpauseWorkflowExecutionRequest},
};
use everspan_types::{Error, Result};

use crate::{
    convert::keyword_list,
    errors::run_closed_error,
    requests::RequestKind,
    state::{
        State,
        pause::{ACTIVITY_TYPE, ATTRIBUTE, Pause},
    },
    transaction::{SERVER_IDENTITY, Transaction},
};

impl Transaction<'_> {
    /// Pauses the run. A started workflow task continues. A waiting one fails, and a new one follows when the
    /// run is unpaused. The call is idempotent.
    ///
    /// # Errors
    /// `NOT_FOUND` on a closed run, `FAILED_PRECONDITION` if another request paused it.
    pub fn pause(&mut self, request: &PauseWorkflowExecutionRequest) -> Result<()> {
        if self.is_repeated(RequestKind::Pause, &request.request_id) {
            return Ok(());
        }
        if !self.state.is_running() {
            return Err(run_closed_error());
        }
        if self.state.is_paused() {
            // The first release did not record completed requests.
            let is_same =
                |p: &Pause| !p.request_id.is_empty() && p.request_id == request.request_id;
            return match &self.state.info.paused {
                Some(pause) if is_same(pause) => Ok(()),
                _ => Err(Error::FailedPrecondition("workflow is already paused.".into())),
            };
        }
        self.state.record_request(RequestKind::Pause, &request.request_id);
        self.hold_ignorable(
            EventType::WorkflowExecutionPaused,
            Attributes::WorkflowExecutionPausedEventAttributes(
                WorkflowExecutionPausedEventAttributes {
                    identity: request.identity.clone(),
                    reason: request.reason.clone(),
                    request_id: request.request_id.clone(),
                },
            ),
        );
        // A running attempt continues. `offer_activity` withholds the next.
        let waiting = self.state.activities.iter().filter(|(_, a)| a.started.is_none());
        let ids: Vec<i64> = waiting.map(|(id, _)| *id).collect();
        for id in ids {
            self.withdraw_activity(id);
            self.withhold_activity(id);
        }
        if self.state.info.workflow_task.as_ref().is_some_and(|t| !t.is_started()) {
            self.withdraw_workflow_task();
            let cause = WorkflowTaskFailedCause::WorkflowPauseRequestedBeforeTaskStarted;
            self.fail_workflow_task(cause, None, SERVER_IDENTITY, "");
        }
        self.update_pause_attribute();
        Ok(())
    }

    /// Unpauses the run, and schedules a workflow task for the events since the pause. A delayed first task
    /// keeps waiting. The call is idempotent.
    ///
    /// # Errors
    /// `NOT_FOUND` on a closed run, `FAILED_PRECONDITION` if the run is not paused.
    pub fn unpause(&mut self, request: &UnpauseWorkflowExecutionRequest) -> Result<()> {
        if self.is_repeated(RequestKind::Unpause, &request.request_id) {
            return Ok(());
        }
        if !self.state.is_running() {
            return Err(run_closed_error());
        }
        if !self.state.is_paused() {
            return Err(Error::FailedPrecondition("workflow is not paused.".into()));
        }
        self.state.record_request(RequestKind::Unpause, &request.request_id);
        self.hold_ignorable(
            EventType::WorkflowExecutionUnpaused,
            Attributes::WorkflowExecutionUnpausedEventAttributes(
                WorkflowExecutionUnpausedEventAttributes {
                    identity: request.identity.clone(),
                    reason: request.reason.clone(),
                    request_id: request.request_id.clone(),
                },
            ),
        );
        let withheld = self.state.activities.iter().filter(|(_, a)| a.withheld);
        let ids: Vec<i64> = withheld.map(|(id, _)| *id).collect();
        for id in ids {
            if let Some(activity) = self.state.activities.get_mut(&id) {
                activity.withheld = false;
                activity.stamp += 1;
            }
            self.offer_activity(id);
        }
        self.update_pause_attribute();
        self.ensure_workflow_task();
        Ok(())
    }

    /// Prevents an activity from being offered to workers.
    pub(crate) fn withhold_activity(&mut self, id: i64) {
        if let Some(activity) = self.state.activities.get_mut(&id) {
            activity.withheld = true;
        }
    }

    /// Updates the search attribute that lists what is paused in the run.
    pub(crate) fn update_pause_attribute(&mut self) {
        let names = paused_things(self.state);
        let fields = &mut self.state.info.search_attributes.indexed_fields;
        if names.is_empty() {
            fields.remove(ATTRIBUTE);
            return;
        }
        fields.insert(ATTRIBUTE.to_owned(), keyword_list(&names));
    }
}

/// The values of the pause search attribute: the workflow and its reason, if paused, and the types of paused
/// activities.
fn paused_things(state: &State) -> Vec<String> {
    let mut names = Vec::new();
    if let Some(pause) = &state.info.paused {
        names.push(format!("Workflow:{}", state.info.workflow_id));
        if !pause.reason.is_empty() {
            names.push(format!("Reason:{}", pause.reason));
        }
    }
    let types: BTreeSet<&str> = state
        .activities
        .values()
        .filter(|a| a.paused.is_some())
        .map(|a| a.activity_type.as_str())
        .collect();
    names.extend(types.into_iter().map(|name| format!("{ACTIVITY_TYPE}{name}")));
    names
}
