//! Polls the other nodes for their usage sums, to keep this node's totals up to date.

use std::time::Duration;

use everspan_types::{SLOTS, ShardId, wire::NAMESPACE_LIMITS};
use tracing::debug;

use crate::{
    node::{client::Shards, wire::ShardQuestion},
    usage::{sums::SumsPage, tally::Tally},
};

/// How often a node polls the others for their sums.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of such a request.
const ANSWER_MAX: Duration = Duration::from_secs(2);

impl Shards {
    /// The usage of namespaces.
    #[must_use]
    pub fn tally(&self) -> &Tally {
        &self.services().options.tally
    }

    /// Polls the other nodes for their sums. Returns when the node stops.
    pub async fn follow_usage(self) {
        let peers = self.routes().peers();
        let mut views = peers.watch();
        loop {
            self.update_share();
            let view = views.borrow_and_update().clone();
            self.tally().sums.lock().keep(|node| view.has(node));
            if peers.protocol() >= NAMESPACE_LIMITS {
                let others = view.nodes().filter(|node| *node != peers.me());
                futures::future::join_all(others.map(|node| self.fetch_usage_of(node))).await;
            }
            self.tally().sums.lock().end_exchange(everspan_clock::counted());
            // A node that has just started may lead a shard before the next regular exchange.
            if let Ok(Err(_)) = tokio::time::timeout(POLL_INTERVAL, views.changed()).await {
                return;
            }
        }
    }

    async fn fetch_usage_of(&self, node: u64) {
        loop {
            let place = self.tally().sums.lock().place_of(node);
            let question = ShardQuestion::Usage { place };
            match self.routes().request::<SumsPage>(node, ShardId(0), &question, ANSWER_MAX).await {
                Ok(page) => {
                    let has_more = page.has_more;
                    self.tally().sums.lock().take(node, page);
                    if !has_more {
                        return;
                    }
                }
                // The last reply stays valid until the node replies again or is gone.
                Err(error) => {
                    return debug!(node, %error, "a node does not tell its sums of namespaces");
                }
            }
        }
    }

    fn update_share(&self) {
        let routes = self.routes();
        let me = routes.peers().me();
        let slots = self.map().latest().by_shard();
        let led = slots.iter().filter(|(shard, _)| routes.leader(**shard) == me);
        let led: u32 = led.map(|(_, slots)| u32::from(slots.len())).sum();
        // A node that leads nothing yet gets a share too, since it may be about to lead.
        self.tally().set_share(f64::from(led.max(1)) / f64::from(SLOTS));
    }
}
