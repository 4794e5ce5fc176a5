//! Collects the load and the sizes of the shards from all nodes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use everspan_clock::monotonic_time;
use everspan_types::ShardId;

use crate::{
    node::{client::Shards, wire::node_requests},
    usage::load::{NodeSizes, ShardLoad},
};

/// How long a node may take to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

impl Shards {
    /// The load of the shards that this node leads.
    pub(crate) fn local_loads(&self) -> Vec<ShardLoad> {
        let (routes, now) = (self.routes(), monotonic_time());
        let me = routes.peers().me();
        let meters = self.meters().lock();
        let led = meters.iter().filter(|(shard, _)| routes.leader(**shard) == me);
        led.map(|(shard, meter)| meter.read(*shard, now)).collect()
    }

    /// The load of the shards that the given nodes lead. Omits nodes that do not reply.
    pub async fn loads(
        &self,
        nodes: impl IntoIterator<Item = u64>,
    ) -> BTreeMap<ShardId, ShardLoad> {
        let peers = self.routes().peers();
        let requests = nodes.into_iter().map(|node| async move {
            if node == peers.me() {
                return self.local_loads();
            }
            let request = node_requests::Loads {};
            let answer = self.routes().request_node(node, request, RESPONSE_TIMEOUT).await;
            answer.unwrap_or_default()
        });
        let loads = futures::future::join_all(requests).await;
        loads.into_iter().flatten().map(|load| (load.shard, load)).collect()
    }

    /// Makes this node report that it writes a backup, until the result is dropped.
    #[must_use]
    pub fn announce_backup(&self) -> impl Send + use<> {
        self.backups().clone()
    }

    /// The approximate stored size of each local replica, in bytes. It reads the sizes of the database's files.
    ///
    /// Workflows spread evenly over the hash slots, so each replica gets its slots' share of that size. Only a leader
    /// knows if a few large histories make its shard bigger.
    #[must_use]
    pub fn estimated_copy_bytes(&self) -> BTreeMap<ShardId, u64> {
        let (database_bytes, map) = (self.store().size_on_disk(), self.map().latest());
        let meters = self.meters().lock().clone();
        let local = meters.iter().filter(|(id, _)| self.addr(**id).is_some());
        let local: Vec<_> = local
            .map(|(id, meter)| (*id, u64::from(map.slots(*id).len()), meter.bytes()))
            .collect();
        let slot_bytes =
            database_bytes / local.iter().map(|(_, slots, _)| slots).sum::<u64>().max(1);
        let estimate = |(id, slots, history_bytes): (ShardId, u64, u64)| {
            (id, (slots * slot_bytes).max(history_bytes.min(database_bytes)))
        };
        local.into_iter().map(estimate).collect()
    }

    pub(crate) fn local_sizes(&self) -> NodeSizes {
        let routes = self.routes();
        let (me, status) = (routes.peers().me(), routes.peers().status());
        let meters = self.meters().lock();
        let led = meters.iter().filter(|(shard, _)| routes.leader(**shard) == me);
        NodeSizes {
            cores: u32::try_from(self.threads()).unwrap_or(u32::MAX),
            shards: led.map(|(shard, meter)| (*shard, meter.bytes())).collect(),
            disk_free_bytes: status.usage.map(|usage| usage.disk_free_bytes),
            is_backing_up: Arc::strong_count(self.backups()) > 1,
            release: status.release,
        }
    }

    /// The core counts and shard sizes of the given nodes. Omits nodes that do not reply.
    pub async fn sizes(&self, nodes: impl IntoIterator<Item = u64>) -> BTreeMap<u64, NodeSizes> {
        let peers = self.routes().peers();
        let requests = nodes.into_iter().map(|node| async move {
            if node == peers.me() {
                return Some((node, self.local_sizes()));
            }
            let request = node_requests::Sizes {};
            let answer = self.routes().request_node(node, request, RESPONSE_TIMEOUT).await;
            Some((node, answer.ok()?))
        });
        futures::future::join_all(requests).await.into_iter().flatten().collect()
    }
}
