//! Counts the workflows of a whole cluster, for a confirmation or an estimate.

use std::time::Duration;

use everspan_client::connect::NodeArgs;
use everspan_proto::workflowservice::{
    self as api, workflow_service_client::WorkflowServiceClient,
};

/// The number of workflows that match a list filter. `None` if any namespace cannot be counted within `wait_max`.
pub(super) async fn of_all_namespaces(
    node: &NodeArgs,
    query: &str,
    wait_max: Duration,
) -> Option<u64> {
    tokio::time::timeout(wait_max, count(node, query)).await.ok().flatten()
}

async fn count(node: &NodeArgs, query: &str) -> Option<u64> {
    let connection = node.connection(false).await.ok()?;
    let mut client = WorkflowServiceClient::new(connection);
    let (mut list, mut count) = (api::ListNamespacesRequest::default(), 0);
    loop {
        let page = client.list_namespaces(list.clone()).await.ok()?.into_inner();
        for info in page.namespaces.into_iter().filter_map(|found| found.namespace_info) {
            let (namespace, query) = (info.name, query.into());
            let request = api::CountWorkflowExecutionsRequest { namespace, query };
            count += client.count_workflow_executions(request).await.ok()?.into_inner().count;
        }
        if page.next_page_token.is_empty() {
            return count.try_into().ok();
        }
        list.next_page_token = page.next_page_token;
    }
}
