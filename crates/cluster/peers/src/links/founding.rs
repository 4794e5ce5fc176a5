//! Detects on a new node that its cluster was created with values that differ from the node's settings.

use tonic::Status;

use super::{Peers, TIMEOUT};
use crate::messages::CLUSTER;

impl Peers {
    /// The refusal of a call. Once the cluster exists, it names the cluster in a header.
    pub(crate) fn refusal(&self, reason: String) -> Status {
        let mut status = Status::failed_precondition(reason);
        if let Some(head) = self.inner.head.as_ref().filter(|_| !self.cluster_id().is_empty()) {
            status.metadata_mut().insert(CLUSTER, head.cluster.clone());
        }
        status
    }

    /// The [`cluster`](super::PeerOptions::cluster) of each known node that serves one with another description.
    pub async fn other_clusters(&self) -> Vec<String> {
        let clients: Vec<_> =
            self.inner.links.read().values().map(|link| link.meta.client()).collect();
        let requests = clients.into_iter().map(|mut client| async move {
            let answer = tokio::time::timeout(TIMEOUT, client.hello(self.head(self.hello()))).await;
            let refusal = answer.ok()?.err()?;
            let cluster = refusal.metadata().get(CLUSTER)?.to_str().ok()?;
            (cluster != self.cluster()).then(|| cluster.to_owned())
        });
        futures::future::join_all(requests).await.into_iter().flatten().collect()
    }
}
