//! Polls the other nodes for the usage of their shards, to keep this node's cluster-wide totals up to date.

use std::time::Duration;

use everspan_types::SLOTS;
use futures::future::{join, join_all};
use tracing::debug;

use crate::{
    node::{client::Shards, wire::node_requests},
    usage::tally::Tally,
};

/// How often a node polls the other nodes for their namespace usage.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of a request for another node's usage.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

impl Shards {
    /// The usage of namespaces.
    #[must_use]
    pub fn tally(&self) -> &Tally {
        &self.services().options.tally
    }

    /// Keeps polling the other nodes for their namespace usage. Returns when the node stops.
    pub async fn follow_usage(self) {
        let peers = self.routes().peers();
        let mut views = peers.watch();
        loop {
            self.update_share();
            let view = views.borrow_and_update().clone();
            self.tally().totals.lock().keep(|node| view.has(node));
            let others = view.nodes().filter(|node| *node != peers.me());
            let exchange = |node| join(self.fetch_usage_of(node), self.report_usage_to(node));
            join_all(others.map(exchange)).await;
            self.tally().totals.lock().end_exchange(everspan_clock::monotonic_time());
            // A node that has just started may lead a shard before the next regular exchange.
            if let Ok(Err(_)) = tokio::time::timeout(POLL_INTERVAL, views.changed()).await {
                return;
            }
        }
    }

    /// Fetches another node's namespace usage, after that node has reported that it changed.
    pub(super) async fn on_usage_changed(&self, node: u64) {
        self.tally().totals.lock().exchange.resume_polling(node);
        if self.routes().peers().view().has(node) {
            self.fetch_usage_of(node).await;
        }
    }

    /// Reports a change of this node's namespace usage to a node that may have stopped polling for it.
    async fn report_usage_to(&self, node: u64) {
        let peers = self.routes().peers();
        let Some(change) = self.tally().totals.lock().exchange.unreported_change(node) else {
            return;
        };
        let request = node_requests::UsageChanged { node: peers.me() };
        if self.routes().request_node(node, request, RESPONSE_TIMEOUT).await.is_ok() {
            self.tally().totals.lock().exchange.record_report(node, change);
        }
    }

    async fn fetch_usage_of(&self, node: u64) {
        let Some(poll) = self.tally().totals.lock().exchange.begin_poll(node) else { return };
        loop {
            let position = self.tally().totals.lock().position_of(node);
            let request = node_requests::Usage { position };
            match self.routes().request_node(node, request, RESPONSE_TIMEOUT).await {
                Ok(page) => {
                    let has_more = page.has_more;
                    let is_last = page.totals.is_empty();
                    let mut totals = self.tally().totals.lock();
                    if totals.position_of(node) != position {
                        // Another fetch, or the node's absence, has changed the totals that the page continues.
                        continue;
                    }
                    totals.take(node, page);
                    totals.exchange.end_poll(node, poll, is_last);
                    if !has_more {
                        return;
                    }
                }
                // The last reply stays valid until the node replies again or is gone.
                Err(error) => {
                    return debug!(node, %error, "a node did not report its namespace usage");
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
