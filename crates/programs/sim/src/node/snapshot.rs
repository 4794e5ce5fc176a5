//! A node's snapshot of the metadata Raft group's state, and the rerouting of its tasks when worker versions change.

use std::sync::Arc;

use everspan_meta::Snapshot;
use everspan_shard::message::Input;
use everspan_types::{
    NamespaceId, QueueKey, Routing,
    concurrency::{ConcurrencyLimits, ConcurrencyLookup, ConcurrencySource, KnownLimits},
    wire::{PROTOCOL, PROTOCOL_OLDEST},
};
use parking_lot::RwLock;

use super::{NodeContext, NodeProcess};
use crate::setup::{Mutation, Setup};

/// The meta group's state, as a node shows it, with its last log entry. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedSnapshot(Arc<RwLock<(u64, Arc<Snapshot>)>>);

impl SharedSnapshot {
    /// Looks up routes in the latest state.
    pub(crate) fn routing(&self) -> Routing {
        let this = self.clone();
        Routing::new(move |queue| this.0.read().1.route(queue).cloned())
    }

    /// Looks up concurrency limits in the latest state.
    pub(crate) fn concurrency(&self) -> ConcurrencyLookup {
        ConcurrencyLookup::new(Arc::new(self.clone()))
    }

    /// Looks up the protocol that all nodes speak, as far as the node knows.
    pub(crate) fn protocol(&self, setup: &Setup) -> impl Fn() -> u8 + Send + Sync + use<> {
        let begins_old = setup.upgrade.is_some() && setup.mutation != Some(Mutation::SpeakEarly);
        let (this, first) = (self.clone(), if begins_old { PROTOCOL_OLDEST } else { PROTOCOL });
        move || this.0.read().1.protocol.max(first)
    }

    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.0.read().1.clone()
    }

    /// The last log entry in the state.
    pub(crate) fn applied(&self) -> u64 {
        self.0.read().0
    }

    /// Replaces the state. Returns the queues whose tasks go to other worker versions now.
    pub(crate) fn learn(&self, latest: Arc<Snapshot>, applied: u64) -> Vec<QueueKey> {
        let before = std::mem::replace(&mut *self.0.write(), (applied, latest.clone()));
        latest.rerouted_since(&before.1)
    }
}

impl ConcurrencySource for SharedSnapshot {
    fn of(&self, namespace: NamespaceId) -> KnownLimits {
        match self.0.read().1.known_limits(namespace) {
            // Most seeds never register their namespace.
            KnownLimits::Unknown => KnownLimits::None,
            known => known,
        }
    }

    fn all(&self) -> Vec<Arc<ConcurrencyLimits>> {
        self.0.read().1.concurrency.values().cloned().collect()
    }
}

impl NodeProcess {
    /// Notifies brokers and shards that tasks of these queues go to other worker versions.
    pub(crate) fn reroute(&mut self, cx: &mut NodeContext<'_>, queues: &[QueueKey]) {
        for shell in self.shards.values_mut() {
            let rerouted = self.post.owners.reroute(queues, shell.replica.shard.id);
            self.post.send_each(cx, rerouted);
            shell.handle(&mut self.post, cx, Input::NodesChanged);
        }
    }
}
