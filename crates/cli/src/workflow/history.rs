//! Reads histories page by page.

use bytes::Bytes;
use everspan_proto::{
    common::WorkflowExecution,
    enums::HistoryEventFilterType,
    history::{HistoryEvent, history_event::Attributes},
    workflowservice as api,
};

use super::{
    error::{Result, WorkflowError},
    session::Session,
};

/// Which events are read, and in which order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HistoryOrder {
    Forward,
    /// Forward, and waits for more until the run closes.
    Follow,
    Reverse,
    /// Waits for the event that closes the run.
    CloseEvent,
}

pub(super) struct HistoryPages<'s> {
    session: &'s Session<'s>,
    execution: WorkflowExecution,
    order: HistoryOrder,
    /// `None` after the last page.
    token: Option<Bytes>,
}

impl<'s> HistoryPages<'s> {
    pub(super) fn new(
        session: &'s Session<'s>,
        execution: &WorkflowExecution,
        order: HistoryOrder,
    ) -> Self {
        Self { session, execution: execution.clone(), order, token: Some(Bytes::new()) }
    }

    /// The next page, which may be empty. `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<HistoryEvent>>> {
        let Some(next_page_token) = self.token.take() else { return Ok(None) };
        let (namespace, execution) = (self.session.namespace(), Some(self.execution.clone()));
        let (history, token) = if self.order == HistoryOrder::Reverse {
            let request = api::GetWorkflowExecutionHistoryReverseRequest {
                namespace,
                execution,
                next_page_token,
                ..Default::default()
            };
            self.session.call(&request).await.map(|page| (page.history, page.next_page_token))?
        } else {
            let filter = match self.order {
                HistoryOrder::CloseEvent => HistoryEventFilterType::CloseEvent,
                _ => HistoryEventFilterType::AllEvent,
            };
            let request = api::GetWorkflowExecutionHistoryRequest {
                namespace,
                execution,
                next_page_token,
                wait_new_event: self.order != HistoryOrder::Forward,
                history_event_filter_type: filter.into(),
                ..Default::default()
            };
            self.session.call(&request).await.map(|page| (page.history, page.next_page_token))?
        };
        self.token = Some(token).filter(|token| !token.is_empty());
        Ok(Some(history.unwrap_or_default().events))
    }

    /// The first event that `is_wanted`.
    pub(super) async fn find(
        mut self,
        is_wanted: &mut dyn FnMut(&HistoryEvent) -> bool,
    ) -> Result<Option<HistoryEvent>> {
        while let Some(events) = self.next().await? {
            if let Some(event) = events.into_iter().find(|event| is_wanted(event)) {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }
}

/// Waits until a run closes.
pub(super) async fn close_event(
    session: &Session<'_>,
    execution: &WorkflowExecution,
) -> Result<HistoryEvent> {
    let event =
        HistoryPages::new(session, execution, HistoryOrder::CloseEvent).find(&mut |_| true).await?;
    event.ok_or_else(|| {
        WorkflowError::Outcome("the server sent no event that closes the run".into())
    })
}

/// The run that follows a close event: after continue-as-new, as a retry, or by a cron schedule.
pub(super) fn next_run_id(event: &HistoryEvent) -> Option<&str> {
    let run_id = match event.attributes.as_ref()? {
        Attributes::WorkflowExecutionContinuedAsNewEventAttributes(a) => &a.new_execution_run_id,
        Attributes::WorkflowExecutionCompletedEventAttributes(a) => &a.new_execution_run_id,
        Attributes::WorkflowExecutionFailedEventAttributes(a) => &a.new_execution_run_id,
        Attributes::WorkflowExecutionTimedOutEventAttributes(a) => &a.new_execution_run_id,
        _ => return None,
    };
    Some(run_id.as_str()).filter(|run_id| !run_id.is_empty())
}
