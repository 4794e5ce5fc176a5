//! Transfers the leadership of shards to other nodes. This happens when this node stops, must give up a
//! shard, receives a transfer request, is slow, or cannot read its rows.

use std::time::Duration;

use everspan_peers::{NodeProblem, View};
use everspan_types::{Error, Result, ShardId};
use tracing::info;

use crate::{
    node::{
        client::{Shards, send_request},
        members::STATUS_TIMEOUT,
        wire::node_requests,
    },
    replica::message::ShardRequest,
};

/// Longest wait for other replicas to take over when a node stops.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest wait for another node to take over one shard. It is shorter than the caller's timeout.
const TAKEOVER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How often a node that is slow or cannot write its rows looks for other nodes to take over its shards.
const SUCCESSOR_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Shards {
    /// Hands all shards led here to other nodes, where possible. Call it before the node stops, so
    /// that no caller has to wait for an election.
    pub async fn hand_over(&self) {
        let routes = self.routes();
        let me = routes.peers().me();
        let view = routes.peers().view();
        let wrong_clocks = routes.peers().nodes_with(NodeProblem::WrongClock);
        let mut ends = Vec::new();
        // A hanging disk never answers.
        let local = tokio::time::timeout(HAND_OVER_TIMEOUT, self.local_statuses()).await;
        for status in local.unwrap_or_default().into_iter().filter(|s| s.leader == me) {
            let shard = status.shard;
            // Raft silently ignores a transfer to a node without a vote.
            let successors = status.voters.iter().copied().filter(|n| *n != me && view.has(*n));
            // While all replicas of a shard move, no desired node has a vote.
            let desired = routes.desired_nodes(shard);
            let position =
                |node: &u64| desired.iter().position(|n| n == node).unwrap_or(usize::MAX);
            let successor = successors.min_by_key(|node| {
                (
                    wrong_clocks.contains(node),
                    !status.caught_up.contains(node),
                    view.is_slow(*node),
                    position(node),
                )
            });
            let Some((to, addr)) = successor.zip(self.addr(shard)) else { continue };
            ends.push((shard, send_request(&addr, ShardRequest::HandOver { to })));
        }
        let all = async {
            for (shard, end) in ends {
                let _ = end.await;
                // Waits until this node knows the next leader.
                while [0, me].contains(&routes.leader(shard)) {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            }
        };
        // Elections settle the rest.
        let _ = tokio::time::timeout(HAND_OVER_TIMEOUT, all).await;
    }

    /// Hands a shard that this node leads to another node, and waits for the new leader.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if this node does not lead it, `UNAVAILABLE` if no other node takes
    /// over in time.
    pub async fn hand_over_one(&self, shard: ShardId, to: u64) -> Result<()> {
        let me = self.routes().peers().me();
        let is_leader = self.routes().leader(shard) == me;
        let Some(addr) = self.addr(shard).filter(|_| is_leader) else {
            return Err(Error::FailedPrecondition(format!(
                "this node does not lead shard {shard}"
            )));
        };
        let end = send_request(&addr, ShardRequest::HandOver { to });
        let led = async {
            let _ = end.await;
            while [0, me].contains(&self.routes().leader(shard)) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let late = |_| Error::Unavailable(format!("node {to} does not lead shard {shard} yet"));
        tokio::time::timeout(TAKEOVER_TIMEOUT, led).await.map_err(late)
    }

    /// Makes a node lead a shard, wherever the leader is now.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the leader is unknown, or the error of the leader's node.
    pub async fn transfer(&self, shard: ShardId, leader: u64, to: u64) -> Result<()> {
        if leader == self.routes().peers().me() {
            return self.hand_over_one(shard, to).await;
        }
        let request = node_requests::HandOver { shard, to };
        self.routes().request_node(leader, request, STATUS_TIMEOUT).await
    }

    /// Transfers the leadership of all shards to other nodes while this node's checkpoints fail. Its rows may be
    /// unreadable too, although its log still works. Never returns.
    pub async fn lead_elsewhere_while_rows_fail(self) {
        let mut failing = self.rows_fail();
        loop {
            if *failing.borrow_and_update() {
                self.lead_elsewhere(|_| true).await;
                tokio::time::sleep(SUCCESSOR_CHECK_INTERVAL).await;
            } else if failing.changed().await.is_err() {
                return;
            }
        }
    }

    /// Transfers the leadership of all shards, and of the Raft group `meta`, to other nodes while this node is slow.
    /// This includes elections that it wins meanwhile. Never returns.
    pub async fn lead_elsewhere_while_slow(self, meta: u64) {
        let peers = self.routes().peers();
        let mut views = peers.watch();
        while views.wait_for(|view| view.is_slow(peers.me())).await.is_ok() {
            // Two slow nodes must not pass a group back and forth.
            let (log, view) = (self.log().clone(), peers.view());
            self.log().statuses(move |all| {
                let of_meta = all.iter().find(|status| status.group == meta);
                // Only a leader knows who has caught up.
                let mut successors =
                    of_meta.into_iter().flat_map(|s| s.voters.intersection(&s.caught_up));
                if let Some(to) = successors.find(|node| view.is_fit(**node)) {
                    log.transfer(meta, *to);
                }
            });
            self.hand_over_among(|_| true, View::is_fit).await;
            tokio::time::sleep(SUCCESSOR_CHECK_INTERVAL).await;
        }
    }

    /// Transfers the leadership of the shards that this node leads and that `shards` selects, wherever another replica
    /// can lead.
    pub(crate) async fn lead_elsewhere(&self, shards: impl Fn(ShardId) -> bool) {
        self.hand_over_among(shards, View::has).await;
    }

    async fn hand_over_among(
        &self,
        shards: impl Fn(ShardId) -> bool,
        may_lead: fn(&View, u64) -> bool,
    ) {
        let me = self.routes().peers().me();
        let local = self.local_statuses().await.into_iter();
        let led: Vec<_> = local.filter(|s| s.leader == me && shards(s.shard)).collect();
        if led.is_empty() {
            return;
        }
        let view = self.routes().peers().view();
        let others =
            self.statuses(view.nodes().filter(|node| *node != me && may_lead(&view, *node))).await;
        let can_lead = |node: &u64, shard| {
            let all = others.get(node);
            all.is_some_and(|all| all.iter().any(|s| s.shard == shard && s.can_lead()))
        };
        let handed = led.into_iter().map(|status| async move {
            let successors = status.voters.intersection(&status.caught_up).copied();
            // The hash spreads the shards over the successors.
            let successor = View::of(successors.filter(|node| can_lead(node, status.shard)))
                .owner(status.shard.0);
            if let Some((to, addr)) = successor.zip(self.addr(status.shard)) {
                let _ = send_request(&addr, ShardRequest::HandOver { to }).await;
            }
        });
        futures::future::join_all(handed).await;
    }

    /// Transfers the leadership of shards that are moving off this node, once all their new nodes are voters.
    pub(crate) async fn hand_over_removed_replicas(&self, shards: &[ShardId]) {
        let me = self.routes().peers().me();
        for status in self.local_statuses().await {
            let id = status.shard;
            if status.leader != me || !shards.contains(&id) {
                continue;
            }
            let desired = self.routes().desired_nodes(id);
            let is_ready = desired.iter().all(|node| status.voters.contains(node));
            let successor = desired.into_iter().find(|node| status.caught_up.contains(node));
            if let Some(to) = successor.filter(|_| is_ready)
                && let Err(error) = self.hand_over_one(id, to).await
            {
                info!(shard = %id, to, %error, "cannot transfer the shard's leadership");
            }
        }
    }
}
