//! Handles a duplicate run that starts between the last check of an undo and its reset. The reset terminates that
//! duplicate, so its signals have to be sent again.

use everspan_proto::{
    history::{HistoryEvent, history_event::Attributes},
    workflowservice as api,
};

use crate::{
    error::{Result, none_if_missing},
    histories, lists,
    merge::{is_signal, request_id},
    migration::Migration,
    source::Member,
};

impl Migration {
    /// The signals of such a duplicate run that no run of its workflow ID has on the old server.
    pub(crate) async fn displaced_signals(
        &self,
        duplicate_run: &Member,
    ) -> Result<Vec<HistoryEvent>> {
        let (from, namespace) = (&self.from, &self.namespace);
        let is_match = |event: &HistoryEvent| event.event_id == 1 || is_signal(event);
        let mut missing =
            histories::matching_events(from, namespace, &duplicate_run.execution, is_match).await?;
        let started = histories::start_attributes(&missing);
        if started.is_none_or(|a| a.original_execution_run_id != duplicate_run.execution.run_id) {
            // Another undo began it, so the same reset has brought its signals back.
            return Ok(Vec::new());
        }
        missing.retain(is_signal);
        let listed =
            lists::all(from, namespace, &lists::runs_of(&duplicate_run.execution.workflow_id))
                .await?;
        let runs = listed.into_iter().filter_map(|info| info.execution);
        for run in [duplicate_run.sibling("")].into_iter().chain(runs) {
            if missing.is_empty() {
                break;
            }
            let signals = none_if_missing(
                histories::matching_events(from, namespace, &run, is_signal).await,
            )?;
            for signal in signals.unwrap_or_default() {
                if let Some(Attributes::WorkflowExecutionSignaledEventAttributes(a)) =
                    signal.attributes
                {
                    missing.retain(|event| {
                        !a.identity.ends_with(&request_id(&duplicate_run.execution, event))
                    });
                }
            }
        }
        Ok(missing)
    }

    /// Sends these signals to the run that the reset began. The comparison reports those that it does not take.
    pub(crate) async fn forward_displaced_signals(&self, duplicate_run: &Member) -> Result<()> {
        for event in self.displaced_signals(duplicate_run).await? {
            let request_id = request_id(&duplicate_run.execution, &event);
            let Some(Attributes::WorkflowExecutionSignaledEventAttributes(a)) = event.attributes
            else {
                continue;
            };
            let mut request = api::SignalWorkflowExecutionRequest {
                namespace: self.namespace.clone(),
                signal_name: a.signal_name,
                input: a.input,
                // The histories of a Temporal server have no request IDs.
                identity: format!("{} {request_id}", a.identity),
                header: a.header,
                request_id,
                ..Default::default()
            };
            // Unless the call names a run, an Everspan takes it for a repetition of the duplicate run's signal. That
            // run may continue as new meanwhile.
            while let Some(latest) =
                none_if_missing(self.source().inspect(&duplicate_run.sibling(""), None).await)?
            {
                let tried = request.workflow_execution.replace(latest.execution);
                if tried == request.workflow_execution
                    || none_if_missing(self.from.signal_workflow_execution(request.clone()).await)?
                        .is_some()
                {
                    break;
                }
            }
        }
        Ok(())
    }
}
