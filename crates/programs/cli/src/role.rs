//! Finds out whether a cluster accepts writes, for commands that must say so.

use everspan_admin_api::{Cluster, GetClusterRequest};
use everspan_client::{connect::Client, terminal::escape};

/// None if the node does not tell the caller.
async fn describe(client: &mut Client) -> Option<Cluster> {
    let request = GetClusterRequest { allow_single_node: true };
    client.get_cluster(request).await.ok().map(tonic::Response::into_inner)
}

/// The name of the cluster's mode. None if the node does not tell the caller.
pub(crate) async fn mode(client: &mut Client) -> Option<String> {
    describe(client).await.map(|cluster| cluster.role)
}

/// Why the cluster takes no changes. None for a primary, and if the node does not tell the caller.
pub(crate) async fn refusal_reason(client: &mut Client) -> Option<String> {
    let cluster = describe(client).await?;
    (!cluster.role_detail.is_empty()).then(|| escape(&cluster.role_detail).into_owned())
}
