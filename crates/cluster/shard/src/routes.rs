//! Where the shards are, as one node knows it. Pure: the simulator uses it, too.

pub mod leader_search;
pub(crate) mod slot_search;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering},
    },
};

use everspan_broker::StartError;
use everspan_peers::{Nodes, Peers, PlantedBug};
use everspan_types::{
    Error, Renewal, Result, ShardId, ShardPlacement, StartedTask, initial_replicas,
};
use parking_lot::{Mutex, RwLock};

use crate::slots::SHARDS_MAX;

/// This node's view of where the shards are. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Routes<N = Peers> {
    inner: Arc<RoutesInner<N>>,
}

#[derive(Debug)]
struct RoutesInner<N> {
    nodes: N,
    /// The initial members of the cluster.
    initial_members: Vec<u64>,
    placed: RwLock<BTreeMap<ShardId, ShardPlacement>>,
    /// Shards added later, and the nodes that they started on.
    added: RwLock<BTreeMap<ShardId, Vec<u64>>>,
    /// Shards that were recreated after losing all replicas.
    renewed: RwLock<BTreeMap<ShardId, Renewal>>,
    /// The initial replica IDs of the added and the recreated shards.
    first_voters: RwLock<BTreeMap<ShardId, Vec<u64>>>,
    /// How many shards there are.
    count: AtomicU32,
    /// The leader of each possible shard; 0 if unknown.
    leaders: Vec<AtomicU64>,
    /// The shards that this node's replicas lead, as they reported it themselves. Replies of other nodes may overwrite
    /// `leaders`, but not this.
    led: Mutex<BTreeSet<ShardId>>,
    next: AtomicUsize,
}

impl Routes {
    /// The routes of a single-node server.
    #[must_use]
    pub fn alone(count: u32) -> Self {
        Self::new(Peers::alone(), vec![1], count)
    }

    /// Connections to the other nodes.
    #[must_use]
    pub fn peers(&self) -> &Peers {
        &self.inner.nodes
    }
}

impl<N: Nodes> Routes<N> {
    /// Routes of `count` shards on the cluster's initial members. Every node must get `initial_members` in the same
    /// order.
    #[must_use]
    pub fn new(nodes: N, initial_members: Vec<u64>, count: u32) -> Self {
        let leaders = (0..SHARDS_MAX).map(|_| AtomicU64::new(0)).collect();
        let inner = RoutesInner {
            nodes,
            initial_members,
            placed: RwLock::default(),
            added: RwLock::default(),
            renewed: RwLock::default(),
            first_voters: RwLock::default(),
            count: AtomicU32::new(count),
            leaders,
            led: Mutex::default(),
            next: AtomicUsize::new(0),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Sets the shards that were added after the cluster was created, each with its initial nodes.
    pub fn set_added(&self, added: BTreeMap<ShardId, Vec<u64>>) {
        if let Some((last, _)) = added.last_key_value() {
            self.inner.count.fetch_max(last.0, Ordering::SeqCst);
        }
        *self.inner.added.write() = added;
    }

    /// Sets the shards that were recreated after losing all replicas.
    pub fn set_renewed(&self, renewed: BTreeMap<ShardId, Renewal>) {
        *self.inner.renewed.write() = renewed;
    }

    /// Records the initial replica IDs of added and recreated shards. Call it before those shards are set.
    pub fn record_first_voters(&self, voters: BTreeMap<ShardId, Vec<u64>>) {
        self.inner.first_voters.write().extend(voters);
    }

    pub(crate) fn first_voters(&self, shard: ShardId) -> Vec<u64> {
        let later = self.inner.first_voters.read().get(&shard).cloned();
        later.unwrap_or_else(|| self.initial_nodes(shard))
    }

    pub(crate) fn renewal(&self, shard: ShardId) -> Option<Renewal> {
        self.inner.renewed.read().get(&shard).cloned()
    }

    /// Sets the placement of the shards that moved away from their initial nodes.
    pub fn set_placed(&self, placed: BTreeMap<ShardId, ShardPlacement>) {
        *self.inner.placed.write() = placed;
    }

    /// The nodes that a shard started on.
    #[must_use]
    pub fn initial_nodes(&self, shard: ShardId) -> Vec<u64> {
        if let Some(renewal) = self.inner.renewed.read().get(&shard) {
            return renewal.nodes.clone();
        }
        if let Some(nodes) = self.inner.added.read().get(&shard) {
            return nodes.clone();
        }
        initial_replicas(&self.inner.initial_members, shard)
    }

    /// The nodes assigned to a shard.
    #[must_use]
    pub fn desired_nodes(&self, shard: ShardId) -> Vec<u64> {
        let placed = self.inner.placed.read();
        placed
            .get(&shard)
            .map_or_else(|| self.initial_nodes(shard), |placed| placed.desired.clone())
    }

    /// The nodes of the cluster, as this one knows them.
    #[must_use]
    pub fn nodes(&self) -> &N {
        &self.inner.nodes
    }

    /// The nodes that may have a replica: those assigned now, and earlier ones.
    #[must_use]
    pub fn replicas(&self, shard: ShardId) -> Vec<u64> {
        let placed = self.inner.placed.read();
        placed.get(&shard).map_or_else(|| self.initial_nodes(shard), ShardPlacement::all)
    }

    /// If too few replicas are reachable for a quorum, returns the numbers of reachable and of all replicas. While a
    /// shard moves, a majority of its new or its old nodes may be enough. So may a mix of both, after a further move
    /// that this node does not know of yet.
    pub(crate) fn lacks_quorum(&self, shard: ShardId) -> Option<(usize, usize)> {
        let reachable = |nodes: &[u64]| {
            let there = nodes.iter().filter(|node| self.inner.nodes.reaches(**node)).count();
            (there, nodes.len())
        };
        // Earlier nodes may come from several unfinished moves, with up to three nodes each.
        let most = if self.inner.nodes.has(PlantedBug::CountAllMoves) { usize::MAX } else { 3 };
        let is_lacking = |(there, of): &(usize, usize)| *there <= of.min(&most) / 2;
        let found = reachable(&self.desired_nodes(shard));
        let before = match self.inner.placed.read().get(&shard) {
            Some(placed) => reachable(&placed.before),
            None => found,
        };
        let all = reachable(&self.replicas(shard));
        [found, before, all].iter().all(is_lacking).then_some(found)
    }

    /// The IDs of all shards.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> {
        (1..=self.inner.count.load(Ordering::SeqCst)).map(ShardId)
    }

    fn slot(&self, shard: ShardId) -> Option<&AtomicU64> {
        self.inner.leaders.get((shard.0 as usize).checked_sub(1)?)
    }

    /// The leader of a shard; 0 if unknown.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> u64 {
        self.slot(shard).map_or(0, |slot| slot.load(Ordering::SeqCst))
    }

    /// The leader of each shard, from shard 1 on; 0 if unknown.
    #[must_use]
    pub fn leaders(&self) -> Vec<u64> {
        self.shards().map(|shard| self.leader(shard)).collect()
    }

    /// Records the leader of a shard that this node's replica reports; 0 for none.
    pub fn learn(&self, shard: ShardId, leader: u64) {
        let Some(slot) = self.slot(shard) else { return };
        let mut led = self.inner.led.lock();
        if leader == self.inner.nodes.me() {
            led.insert(shard);
        } else {
            led.remove(&shard);
        }
        slot.store(leader, Ordering::SeqCst);
    }

    /// Records the leader that a reply of node `from` names; 0 for none. This node counts as the leader only if its own
    /// replica agrees, because task queues and message deliveries use a local leader without a search, and would never
    /// correct a wrong route.
    fn learn_from_reply(&self, shard: ShardId, leader: u64, from: Option<u64>) {
        let Some(slot) = self.slot(shard) else { return };
        if leader != self.inner.nodes.me() {
            return slot.store(leader, Ordering::SeqCst);
        }
        let led = self.inner.led.lock();
        if led.contains(&shard) {
            slot.store(leader, Ordering::SeqCst);
        } else if Some(slot.load(Ordering::SeqCst)) == from {
            slot.store(0, Ordering::SeqCst);
        }
    }

    /// The error to return if this node does not lead the shard.
    #[must_use]
    pub fn elsewhere(&self, shard: ShardId) -> Error {
        if self.inner.nodes.is_alone() {
            return Error::unavailable(format!("shard {shard} is starting"));
        }
        let leader = match self.leader(shard) {
            me if me == self.inner.nodes.me() => 0,
            leader => leader,
        };
        Error::Moved { shard, leader }
    }

    /// True if this node leads the shard, as far as it knows.
    #[must_use]
    pub fn leads(&self, shard: ShardId) -> bool {
        self.inner.nodes.is_alone() || self.leader(shard) == self.inner.nodes.me()
    }

    /// The node to send a shard's next request to: the known leader if it is reachable, otherwise each replica in turn.
    /// None if no replica can be reached.
    pub(crate) fn target(&self, shard: ShardId) -> Option<u64> {
        let nodes = &self.inner.nodes;
        let turn = self.inner.next.fetch_add(1, Ordering::Relaxed);
        let leader = self.leader(shard);
        if leader != 0 && nodes.reaches(leader) {
            return Some(leader);
        }
        let mut replicas = self.replicas(shard);
        replicas.retain(|node| nodes.reaches(*node));
        (!replicas.is_empty()).then(|| replicas[turn % replicas.len()])
    }

    /// Converts the result of a task start into this node's reply to a remote broker.
    ///
    /// # Errors
    /// [`Error::Moved`] if the replica no longer leads. The next leader knows whether the task was
    /// started.
    pub fn start_response(
        &self,
        shard: ShardId,
        started: Result<Result<StartedTask, StartError>>,
    ) -> Result<Result<StartedTask, StartError>> {
        match started {
            Err(_) | Ok(Err(StartError::Unavailable(_))) if !self.leads(shard) => {
                Err(self.elsewhere(shard))
            }
            // A replica refuses before it gives up the leadership, such as during a hand-over.
            Err(Error::Moved { .. }) => Err(Error::Moved { shard, leader: 0 }),
            Err(error) => Ok(Err(StartError::Unavailable(error.to_string()))),
            started => started,
        }
    }
}

#[cfg(test)]
mod tests {
    use everspan_peers::FixedNodes;

    use super::*;

    #[test]
    fn task_start_is_redirected_if_local_replica_no_longer_leads() {
        let (routes, shard) =
            (Routes::new(FixedNodes(vec![1, 2, 3]), vec![1, 2, 3], 1), ShardId(1));
        routes.learn(shard, 1);
        let refusal = Error::Moved { shard, leader: 2 };
        assert!(routes.leads(shard));
        assert!(matches!(routes.start_response(shard, Err(refusal)), Err(Error::Moved { .. })));
    }

    #[test]
    fn replicas_of_moving_shard_include_its_previous_nodes() {
        let routes = Routes::new(FixedNodes(Vec::new()), vec![1, 2, 3], 2);
        let placed = ShardPlacement { desired: vec![2, 3, 4], before: vec![1, 2, 3] };
        routes.set_placed([(ShardId(1), placed)].into());
        assert_eq!(routes.desired_nodes(ShardId(1)), [2, 3, 4]);
        assert_eq!(routes.replicas(ShardId(1)), [2, 3, 4, 1]);
        assert_eq!(routes.initial_nodes(ShardId(1)), [1, 2, 3]);
        assert_eq!(routes.desired_nodes(ShardId(2)), [2, 3, 1]);
        assert_eq!(routes.lacks_quorum(ShardId(1)), Some((0, 3)));
    }

    #[test]
    fn mix_of_old_and_new_replicas_counts_as_possible_quorum() {
        for (reached, lack) in [(vec![3, 4, 5], None), (vec![3, 4], Some((1, 3)))] {
            let routes = Routes::new(FixedNodes(reached), vec![1, 2, 3, 4, 5], 1);
            let placed = ShardPlacement { desired: vec![1, 2, 4], before: vec![5, 1, 2] };
            routes.set_placed([(ShardId(1), placed)].into());
            assert_eq!(routes.lacks_quorum(ShardId(1)), lack);
        }
    }

    #[test]
    fn request_goes_to_reachable_leader_or_else_to_replicas_in_rotation() {
        let shard = ShardId(1);
        let routes = |reached: &[u64]| {
            let routes = Routes::new(FixedNodes(reached.to_vec()), vec![1, 2, 3], 1);
            routes.learn(shard, 2);
            routes
        };
        assert_eq!(routes(&[1, 2, 3]).target(shard), Some(2));
        let without = routes(&[1, 3]);
        assert_eq!([1, 2, 3].map(|_| without.target(shard)), [Some(1), Some(3), Some(1)]);
        assert_eq!(routes(&[]).target(shard), None);
    }
}
