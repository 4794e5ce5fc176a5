//! Requests the current status of other nodes. A node that starts or stops cannot rely on the last heartbeat.

use std::{collections::BTreeMap, time::Duration};

use super::{Peers, TIMEOUT, now};
use crate::{messages::StopStage, view::SILENCE_MAX};

/// How often [`Peers::refresh`] checks for the answers.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// A node's answer to [`Peers::presences`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Presence {
    /// True if it takes new work: see [`Peers::open`].
    pub takes_work: bool,
    pub stop: StopStage,
    /// True if the requesting node is missing from its view.
    pub misses_me: bool,
    /// True if it reaches a third node only through a relay.
    pub needs_relay: bool,
}

impl Peers {
    /// Sets the stage of shutdown that this node reports to others.
    pub fn set_stop_stage(&self, stage: StopStage) {
        self.inner.own.lock().stop = stage;
    }

    /// Sends a heartbeat to each node that gets none regularly, and waits until it answers or counts as
    /// unreachable. Call it before showing [`Peers::statuses`], whose usage is minutes old otherwise.
    pub async fn refresh(&self) {
        self.update_table(|table| table.wake_all(now()));
        let answered = async {
            while self.inner.watch.lock().awaits_woken(now()) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(SILENCE_MAX, answered).await;
        self.update_table(|_| {});
    }

    /// Requests the presence of all reachable nodes that know this one. `None` stands for a node that does
    /// not answer in time.
    pub async fn presences(&self) -> BTreeMap<u64, Option<Presence>> {
        let others = self.statuses().into_iter().filter(|(_, status)| !status.is_stranger);
        let requests = others.map(|(node, _)| async move { (node, self.presence(node).await) });
        futures::future::join_all(requests).await.into_iter().collect()
    }

    async fn presence(&self, node: u64) -> Option<Presence> {
        let mut client = self.link(node, |link| link.meta.client()).ok()?;
        let answer = tokio::time::timeout(TIMEOUT, client.hello(self.head(self.hello()))).await;
        let hello = answer.ok()?.ok()?.into_inner();
        (hello.node == node).then(|| Presence {
            takes_work: !hello.is_closed,
            stop: hello.stop(),
            misses_me: hello.misses_caller,
            needs_relay: hello.relayed.iter().any(|other| *other != self.me()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_single_node_still_sees_itself_after_a_refresh() {
        let peers = Peers::alone();
        peers.refresh().await;
        assert!(peers.view().has(peers.me()));
    }
}
