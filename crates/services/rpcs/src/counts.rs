//! Counts what a change would delete, so that the CLI and the web UI ask about the same things.

use everspan_proto::workflowservice as api;
use everspan_types::rpc::Request;
use tonic::{Code, Status};

/// The list filter for executions that have not closed.
pub const OPEN: &str = "ExecutionStatus = 'Running' OR ExecutionStatus = 'Paused'";

/// Calls the API on behalf of a user.
pub trait ApiCaller {
    /// Makes one call.
    fn call<R: Request>(&self, request: &R) -> impl Future<Output = Result<R::Response, Status>>;
}

/// Counts the workflows, standalone activities and Nexus operations that match a filter. None if a count fails.
pub async fn runs(api: &impl ApiCaller, namespace: &str, filter: &str) -> Option<u64> {
    let (namespace, query) = (|| namespace.to_owned(), || filter.to_owned());
    let request = api::CountWorkflowExecutionsRequest { namespace: namespace(), query: query() };
    let workflows = api.call(&request).await.ok()?.count;
    let request = api::CountActivityExecutionsRequest { namespace: namespace(), query: query() };
    let activities = api.call(&request).await.map(|reply| reply.count);
    let request =
        api::CountNexusOperationExecutionsRequest { namespace: namespace(), query: query() };
    let operations = api.call(&request).await.map(|reply| reply.count);
    let sum = [activities, operations].into_iter().try_fold(workflows, |sum, count| match count {
        Ok(count) => Some(sum + count),
        Err(status) => (status.code() == Code::Unimplemented).then_some(sum),
    });
    sum?.try_into().ok()
}

/// What the deletion of a namespace removes.
#[derive(Clone, Copy, Debug)]
pub struct NamespaceContents {
    /// Workflows, standalone activities and Nexus operations.
    pub runs: u64,
    /// Those of them that are running or paused.
    pub open_runs: u64,
    pub schedules: u64,
}

impl NamespaceContents {
    /// None if a count fails.
    pub async fn count(api: &impl ApiCaller, namespace: &str) -> Option<Self> {
        let request =
            api::CountSchedulesRequest { namespace: namespace.into(), ..Default::default() };
        Some(Self {
            schedules: api.call(&request).await.ok()?.count.try_into().ok()?,
            open_runs: runs(api, namespace, OPEN).await?,
            runs: runs(api, namespace, "").await?,
        })
    }
}
