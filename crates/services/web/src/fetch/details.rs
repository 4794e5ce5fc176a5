//! The current details of a workflow, and its handlers. Only its worker knows them, so each read is a query.

use std::time::Duration;

use actix_rt::task::JoinHandle;
use everspan_proto::workflowservice::DescribeWorkflowExecutionResponse;
use everspan_types::Time;

use super::handlers::{self, CodeMetadata, QUERY_MAX};
use crate::{run::RunName, visit::Visit};

/// How long a render waits for the query that it started. A later result arrives as a live update.
const RENDER_WAIT_MAX: Duration = Duration::from_millis(100);
/// Minimum interval between two queries from one page. After a failed query, [`QUERY_RETRY_DELAY`] applies.
const QUERY_INTERVAL_MIN: Duration = Duration::from_secs(2);
const QUERY_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The lowest ID that a `WorkflowTaskCompleted` event can have. In a shorter history, no workflow code has run.
const FIRST_COMPLETION: i64 = 4;

/// A page's cached copy of the "current details" text that a workflow's code sets. Workflow tasks change that text, so
/// it is queried again after new events.
#[derive(Debug, Default)]
pub(crate) struct CurrentDetails {
    pub(crate) metadata: CodeMetadata,
    /// The run ID and the history length at the time of the latest query for the current details.
    read_at: (String, i64),
    next_query: Time,
    query: Option<JoinHandle<Option<CodeMetadata>>>,
}

impl CurrentDetails {
    /// True while a query for the workflow's current details awaits its reply.
    pub(crate) fn is_pending(&self) -> bool {
        self.query.is_some()
    }

    /// Queries the workflow if its details may have changed, and stores the reply if one has arrived.
    pub(crate) async fn refresh(
        &mut self,
        visit: &Visit,
        run: &RunName,
        described: &DescribeWorkflowExecutionResponse,
    ) {
        let Some(info) = &described.workflow_execution_info else { return };
        if self.read_at.0 != run.run {
            *self = Self::default();
            self.read_at.0.clone_from(&run.run);
        }
        let (length, is_closed) = (info.history_length, info.close_time.is_some());
        let code_fails = described.pending_workflow_task.as_ref().is_some_and(|t| t.attempt > 1);
        let is_due = length != self.read_at.1 && (is_closed || visit.now >= self.next_query);
        let mut wait = Duration::ZERO;
        if is_due && length >= FIRST_COMPLETION && !code_fails && self.query.is_none() {
            (self.read_at.1, self.next_query, wait) =
                (length, visit.now + QUERY_INTERVAL_MIN, RENDER_WAIT_MAX);
            let (visit, run) = (visit.clone(), run.clone());
            let query = async move { handlers::metadata(&visit, &run, QUERY_MAX).await };
            self.query = Some(crate::background::spawn(query));
        }
        let Some(query) = &mut self.query else { return };
        let Ok(reply) = tokio::time::timeout(wait, query).await else { return };
        self.query = None;
        match reply.ok().flatten() {
            Some(metadata) => self.metadata = metadata,
            // Its code may be gone for good.
            None if is_closed => {}
            None => (self.read_at.1, self.next_query) = (0, visit.now + QUERY_RETRY_DELAY),
        }
    }
}

impl Drop for CurrentDetails {
    fn drop(&mut self) {
        if let Some(query) = &self.query {
            query.abort();
        }
    }
}
