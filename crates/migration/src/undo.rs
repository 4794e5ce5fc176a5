//! Gives runs back to the old server, as long as nothing has happened to them here.

use bytes::Bytes;
use everspan_admin::{ImportOrder, ImportStage, ImportedRun};
use everspan_execution::state::import::DIVISION;
use everspan_proto::{
    common::WorkflowExecution, enums::EventType, history::HistoryEvent, workflowservice as api,
};
use uuid::Uuid;

use crate::{
    error::{Error, Result},
    movement::{Migration, Selection},
    report::Report,
    schedules::HeldSchedules,
    steps::There,
};

impl Migration {
    /// Gives the selected runs back. Those that have gone on here stay.
    ///
    /// # Errors
    /// If a server does not answer, or refuses the caller. The command can be repeated.
    pub async fn undo(&self, selection: &Selection, tell: impl Fn(&Report)) -> Result<Report> {
        let mut report = Report { namespace: self.namespace.clone(), ..Report::default() };
        let held = self.return_schedules(selection, &mut report).await?;
        let pending = format!("TemporalNamespaceDivision = '{DIVISION}'");
        let ended = match selection.query.trim() {
            "" => "ExecutionStatus = 'Terminated'".to_owned(),
            query => format!("({query}) AND ExecutionStatus = 'Terminated'"),
        };
        for (list, query) in [(&self.to, pending), (&self.from, ended)] {
            let mut token = Bytes::new();
            loop {
                let (runs, next) = Self::list(list, &self.namespace, &query, token).await?;
                for run in runs {
                    match self.give_back(&run, &held).await {
                        Err(error) if error.is_of_all() => return Err(error),
                        Err(error) => {
                            report.refuse(&run.workflow_id, &run.run_id, error.to_string());
                        }
                        Ok(is_back) => report.returned += u64::from(is_back),
                    }
                    tell(&report);
                }
                token = next;
                if token.is_empty() {
                    break;
                }
            }
        }
        Ok(report)
    }

    /// Gives a run back. Returns false if it did not come from the old server.
    pub(crate) async fn give_back(
        &self,
        run: &WorkflowExecution,
        held: &HeldSchedules,
    ) -> Result<bool> {
        let here = self.target().order(run, ImportOrder::Look).await?;
        let is_imported =
            matches!(here.stage(), ImportStage::Arriving | ImportStage::Ready | ImportStage::Begun);
        if !is_imported {
            return Ok(false);
        }
        let member = self.source().look(run, None).await?;
        if member.there == There::Ended {
            if let Some(why) = held.obstacle(&member.description) {
                return Err(Error::Invalid(why));
            }
            self.resume(run, here, member.description).await?;
        }
        // The other server has it again, or it never ended there.
        self.target().order(run, ImportOrder::Discard).await?;
        Ok(true)
    }

    /// Lets an ended run go on at the old server.
    async fn resume(
        &self,
        run: &WorkflowExecution,
        here: ImportedRun,
        description: api::DescribeWorkflowExecutionResponse,
    ) -> Result<()> {
        if !description.pending_children.is_empty()
            || description
                .workflow_execution_info
                .is_some_and(|info| info.parent_execution.is_some())
        {
            return Err(Error::Invalid(
                "it has a parent or children, whose relation the old server cannot restore; it stays here".into(),
            ));
        }
        if here.stage() == ImportStage::Begun {
            // From now on, nothing can happen to it here.
            self.target().order(run, ImportOrder::Return).await?;
        }
        let at = self.reset_point(run).await?;
        let request = api::ResetWorkflowExecutionRequest {
            namespace: self.namespace.clone(),
            workflow_execution: Some(run.clone()),
            reason: format!("returned from {}", self.to.address()),
            workflow_task_finish_event_id: at,
            // A repeated command must not reset it twice.
            request_id: Uuid::new_v5(&run.run_id.parse().unwrap_or_default(), b"undo").to_string(),
            identity: "everspan import".into(),
            ..Default::default()
        };
        self.from.reset_workflow_execution(request).await?;
        Ok(())
    }

    /// The latest event to which the old server can reset the run.
    async fn reset_point(&self, run: &WorkflowExecution) -> Result<i64> {
        let (mut token, mut later) = (Bytes::new(), None);
        loop {
            let request = api::GetWorkflowExecutionHistoryReverseRequest {
                namespace: self.namespace.clone(),
                execution: Some(run.clone()),
                next_page_token: token,
                ..Default::default()
            };
            let page = self.from.get_workflow_execution_history_reverse(request).await?;
            for event in page.history.unwrap_or_default().events {
                if let Some(at) = resets_to(&event, later) {
                    return Ok(at);
                }
                later = Some(event.event_id);
            }
            token = page.next_page_token;
            if token.is_empty() {
                return Err(Error::Invalid(
                    "no workflow task has begun, so the old server cannot reset it; it stays here"
                        .into(),
                ));
            }
        }
    }
}

/// The reset point that an event gives. `later` is the ID of the event after it.
fn resets_to(event: &HistoryEvent, later: Option<i64>) -> Option<i64> {
    match event.event_type() {
        EventType::WorkflowTaskCompleted
        | EventType::WorkflowTaskFailed
        | EventType::WorkflowTaskTimedOut => Some(event.event_id),
        // The run ended while a worker was about to get this task.
        EventType::WorkflowTaskScheduled | EventType::WorkflowTaskStarted => later,
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_loses_as_little_as_possible() {
        let event = |event_id: i64, kind: EventType| HistoryEvent {
            event_id,
            event_type: kind as i32,
            ..HistoryEvent::default()
        };
        assert_eq!(resets_to(&event(9, EventType::TimerStarted), Some(10)), None);
        assert_eq!(resets_to(&event(8, EventType::WorkflowTaskCompleted), Some(9)), Some(8));
        assert_eq!(resets_to(&event(8, EventType::WorkflowTaskScheduled), Some(9)), Some(9));
    }
}
