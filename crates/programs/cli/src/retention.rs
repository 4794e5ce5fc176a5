//! Shows a retention, and counts the runs that a change would delete.

use std::time::Duration;

use everspan_client::connect::Connection;
use everspan_proto::workflowservice::{
    self as api, workflow_service_client::WorkflowServiceClient,
};
use everspan_types::retention::{Retention, period};
use tonic::Code;

use crate::plural::pluralize;

/// The retention of a new namespace, as in Temporal's CLI.
pub(crate) const RETENTION_DEFAULT: Duration = Duration::from_secs(3 * 86_400);

pub(crate) type ApiClient = WorkflowServiceClient<Connection>;

/// The runs that this retention would delete now, in words.
pub(crate) async fn expired_runs(client: &mut ApiClient, name: &str, new: Retention) -> String {
    // A shorter retention frees a full disk, so it must also work while a shard cannot count.
    match count_runs(client, name, &new.expired_filter(everspan_clock::now())).await {
        Some(count) => pluralize(count, "closed run"),
        None => "an unknown number of closed runs".to_owned(),
    }
}

/// Counts the workflows, standalone activities and Nexus operations that match a filter. None if a count fails.
pub(crate) async fn count_runs(client: &mut ApiClient, name: &str, filter: &str) -> Option<i64> {
    let request =
        api::CountWorkflowExecutionsRequest { namespace: name.into(), query: filter.into() };
    let workflows = client.count_workflow_executions(request).await.ok()?.into_inner().count;
    let request =
        api::CountActivityExecutionsRequest { namespace: name.into(), query: filter.into() };
    let activities = client.count_activity_executions(request).await.map(|r| r.into_inner().count);
    let request =
        api::CountNexusOperationExecutionsRequest { namespace: name.into(), query: filter.into() };
    let operations =
        client.count_nexus_operation_executions(request).await.map(|r| r.into_inner().count);
    [activities, operations].into_iter().try_fold(workflows, |sum, count| match count {
        Ok(count) => Some(sum + count),
        Err(status) => (status.code() == Code::Unimplemented).then_some(sum),
    })
}

/// For example `30d`, or `30d (completed: 1d)`.
pub(crate) fn periods(retention: Retention) -> String {
    let completed = retention.completed.map(|kept| format!(" (completed: {})", period(kept)));
    period(retention.closed) + &completed.unwrap_or_default()
}
