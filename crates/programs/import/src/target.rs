//! The steps of an import on this server.

use everspan_admin_api::{
    ImportEvents, ImportOrder, ImportRunRequest, ImportStage, ImportStep, ImportedRun,
};
use everspan_proto::{common::WorkflowExecution, history::HistoryEvent};

use crate::{
    error::{Error, Result},
    histories,
    remote::Remote,
    steps::TargetStatus,
};

/// This server, and the namespace that receives the runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target<'r> {
    pub(crate) remote: &'r Remote,
    pub(crate) namespace: &'r str,
    /// Address of the old server; empty for a file.
    pub(crate) source: &'r str,
}

impl Target<'_> {
    /// Performs a step of a run's import.
    pub(crate) async fn import(
        &self,
        execution: &WorkflowExecution,
        step: ImportStep,
    ) -> Result<ImportedRun> {
        self.remote.import_run(self.request(execution, step)).await
    }

    /// Ends the import of a closed run. See [`crate::source::is_replaced`].
    pub(crate) async fn keep_closed(
        &self,
        execution: &WorkflowExecution,
        is_replaced: bool,
    ) -> Result<()> {
        let keep = self.request(execution, ImportStep::Order(ImportOrder::Keep.into()));
        self.remote.import_run(ImportRunRequest { is_replaced, ..keep }).await.map(drop)
    }

    fn request(&self, execution: &WorkflowExecution, step: ImportStep) -> ImportRunRequest {
        ImportRunRequest {
            namespace: self.namespace.to_owned(),
            workflow_id: execution.workflow_id.clone(),
            run_id: execution.run_id.clone(),
            source: self.source.to_owned(),
            step: Some(step),
            is_replaced: false,
        }
    }

    pub(crate) async fn order(
        &self,
        execution: &WorkflowExecution,
        order: ImportOrder,
    ) -> Result<ImportedRun> {
        self.import(execution, ImportStep::Order(order.into())).await
    }

    /// Sends the events that this server lacks. `is_closed` is also true for a copy.
    pub(crate) async fn send(
        &self,
        execution: &WorkflowExecution,
        mut on_target: ImportedRun,
        mut events: Vec<HistoryEvent>,
        is_closed: bool,
    ) -> Result<ImportedRun> {
        events.retain(|event| event.event_id >= on_target.next_event_id);
        for part in histories::parts(events) {
            let first_event_id = part.first().map_or(0, |event| event.event_id);
            let next_event_id = part.last().map_or(0, |event| event.event_id + 1);
            let history = histories::encode_events(part);
            let events = ImportEvents { first_event_id, history, is_closed };
            on_target = self.import(execution, ImportStep::Events(events)).await?;
            if on_target.next_event_id != next_event_id {
                return Err(Error::Invalid(format!(
                    "the history of {:?} has a gap: event {} is missing",
                    execution.workflow_id, on_target.next_event_id
                )));
            }
        }
        Ok(on_target)
    }
}

pub(crate) fn target_status(run: &ImportedRun) -> TargetStatus {
    match (run.is_here, run.stage()) {
        (false, _) => TargetStatus::Missing,
        (true, ImportStage::Arriving | ImportStage::Copy) => TargetStatus::Arriving,
        (true, ImportStage::Ready) => TargetStatus::Ready,
        (true, ImportStage::Begun | ImportStage::None) => TargetStatus::Begun,
    }
}
