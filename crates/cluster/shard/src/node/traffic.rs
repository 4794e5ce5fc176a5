//! Collects the heaviest namespaces, workflows and clients from all nodes.

use std::time::Duration;

use everspan_clock::monotonic_time;
use everspan_types::{NamespaceId, wire::Tagged};
use futures::future::join_all;

use crate::{
    node::{client::Shards, wire::node_requests},
    telemetry::traffic::{ClusterTraffic, TrafficReport},
};

/// How long a node may take to answer. It may be overloaded.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

impl Shards {
    /// The traffic of the last minute, of one namespace or of all. It lacks the nodes that do not respond.
    pub async fn cluster_traffic(&self, namespace: Option<NamespaceId>) -> ClusterTraffic {
        let peers = self.routes().peers();
        let mut others: Vec<u64> = peers.view().nodes().collect();
        others.retain(|node| *node != peers.me());
        let requests = others.into_iter().map(|node| async move {
            let request = node_requests::Traffic { namespace };
            let response = self.routes().request_node(node, request, RESPONSE_TIMEOUT).await;
            response.ok().map(|(report, Tagged(()))| (node, report))
        });
        let remote = join_all(requests).await.into_iter().flatten();
        let local = (peers.me(), self.traffic().report(monotonic_time(), namespace));
        let (nodes, reports): (_, Vec<_>) = remote.chain([local]).unzip();
        ClusterTraffic { report: TrafficReport::sum(&reports), nodes }
    }
}
