//! Requests the current status of other nodes. A node that starts or stops cannot rely on the last heartbeat.

use std::collections::BTreeMap;

use super::{Peers, TIMEOUT};
use crate::messages::StopStage;

/// A node's answer to [`Peers::presences`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Presence {
    /// True if it takes new work: see [`Peers::open`].
    pub takes_work: bool,
    pub stop: StopStage,
    /// True if the requesting node is missing from its view. Earlier releases do not report this.
    pub misses_me: bool,
}

impl Peers {
    /// Sets the stage of shutdown that this node reports to others.
    pub fn set_stop_stage(&self, stage: StopStage) {
        *self.inner.stop.lock() = stage;
    }

    /// Requests the presence of all reachable nodes that know this one. `None` stands for a node that does
    /// not answer in time.
    pub async fn presences(&self) -> BTreeMap<u64, Option<Presence>> {
        let others = self.statuses().into_iter().filter(|(_, status)| !status.is_stranger);
        let requests = others.map(|(node, _)| async move { (node, self.presence(node).await) });
        futures::future::join_all(requests).await.into_iter().collect()
    }

    async fn presence(&self, node: u64) -> Option<Presence> {
        let mut client = self.link(node, |link| link.meta_client.clone()).ok()?;
        let answer = tokio::time::timeout(TIMEOUT, client.hello(self.head(self.hello()))).await;
        let hello = answer.ok()?.ok()?.into_inner();
        (hello.node == node).then(|| Presence {
            takes_work: !hello.is_closed,
            stop: hello.stop(),
            misses_me: hello.misses_caller,
        })
    }
}
