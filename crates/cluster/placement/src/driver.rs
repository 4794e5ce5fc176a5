//! The placement driver. On every node, it applies the placement that the metadata Raft group decided. On the metadata
//! leader, it also changes the placement, as [`crate::reconcile`] and [`crate::plan`] decide.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use everspan_meta::{MetaHandle, Snapshot};
use everspan_peers::Peers;
use everspan_shard::{ReplicaStatus, Routes, Shards};
use everspan_types::{Backoff, Error, ShardId};
use tracing::{info, warn};

use crate::{
    facts::PlacementAction,
    reconcile::{ClusterView, DriverMemory, MetaUpdate},
    sizing::{SplitPolicy, SplitTimer},
};

/// Shortest and longest interval between rounds. Rounds are rare while nothing happens, because their cost
/// grows with the number of shards.
const ROUND_INTERVAL_MIN: Duration = Duration::from_secs(1);
const ROUND_INTERVAL_MAX: Duration = Duration::from_secs(15);
/// Rounds without work after which they become rare.
const QUIET_ROUNDS: u32 = 10;

/// Knows where the cluster's shards are, and can move them. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Placement {
    pub meta: MetaHandle,
    pub shards: Shards,
    /// The shards' locations, as far as this node knows.
    pub routes: Routes,
    pub peers: Peers,
    /// The nodes that founded the cluster.
    pub initial_members: Vec<u64>,
    /// The number of shards that the cluster was founded with.
    pub founded: u32,
    /// Replicas that each shard should have, if there are enough nodes.
    pub replicas: usize,
    /// How long a node may be unreachable before its replicas move to other nodes.
    pub replace_after: Duration,
    /// When the cluster splits shards by itself.
    pub splits: SplitPolicy,
}

/// Updates a node's routes from the metadata Raft group's placement.
pub fn update_routes(routes: &Routes, snapshot: &Snapshot) {
    routes.record_first_voters(snapshot.first_voters());
    routes.set_added(snapshot.added.clone());
    routes.set_renewed(snapshot.renewed.clone());
    routes.set_placed(snapshot.placements.clone());
}

/// Updates the slot map of the shards. Starts pending moves only if `is_current`: slots that moved and have moved
/// back since must not move again.
pub fn update_slots(shards: &Shards, snapshot: &Snapshot, is_current: bool) {
    let is_frozen = snapshot.freezes_shards();
    shards.set_frozen(is_frozen);
    if let Some(map) = &snapshot.slots {
        let may_move = is_current && !is_frozen;
        shards.set_slots(map, if may_move { snapshot.moves.clone() } else { Vec::new() });
    } else if is_frozen {
        shards.set_initial_slots();
    }
}

/// The result of one round.
#[derive(Clone, Copy, Debug)]
struct PlacementRound {
    /// The number of actions started.
    actions: usize,
    /// True if there is nothing to do and nothing under way.
    is_quiet: bool,
    /// True if all shards have leaders, and no replicas move.
    is_settled: bool,
}

impl Placement {
    /// Runs the driver forever.
    pub async fn run(self) {
        let mut memory = DriverMemory::default();
        let mut timer = SplitTimer::default();
        let mut views = self.peers.watch();
        let mut quiet_rounds = 0;
        loop {
            // Subscribe before the round, to catch changes during it.
            let changed = self.meta.changed();
            let mut is_quiet = self.follow().await;
            if self.meta.leads() {
                memory.backdate(Instant::now(), self.peers.inherited_silences());
                let round = self.drive(&mut memory).await;
                let takes_changes = self.meta.snapshot().mode().takes_changes();
                match takes_changes {
                    true => self.size_shards(&mut timer, round.is_settled).await,
                    false => timer = SplitTimer::default(),
                }
                is_quiet &= round.is_quiet;
            } else {
                let nodes = self.meta.snapshot().states(&self.initial_members).into_keys();
                memory.follow(Instant::now(), nodes, &self.peers.view());
                timer = SplitTimer::default();
            }
            quiet_rounds = if is_quiet { quiet_rounds + 1 } else { 0 };
            tokio::select! {
                () = changed => quiet_rounds = 0,
                Ok(()) = views.changed() => quiet_rounds = 0,
                () = tokio::time::sleep(self.pause(quiet_rounds)) => {}
            }
        }
    }

    /// The delay until the next round.
    fn pause(&self, quiet_rounds: u32) -> Duration {
        // The driver has to notice an unreachable node in time.
        let max = ROUND_INTERVAL_MAX.min(self.replace_after / 4).max(ROUND_INTERVAL_MIN);
        Backoff { first: ROUND_INTERVAL_MIN, max }.nth(quiet_rounds.saturating_sub(QUIET_ROUNDS))
    }

    /// Applies the metadata Raft group's current placement to this node. True if nothing is left to do.
    pub async fn follow(&self) -> bool {
        let snapshot = self.meta.snapshot().clone();
        update_routes(&self.routes, &snapshot);
        let leader = self.meta.leader();
        let is_current = leader == self.peers.me() || self.peers.is_reachable(leader);
        update_slots(&self.shards, &snapshot, is_current);
        self.shards.reconcile_replicas().await
    }

    /// The status of the replicas on all reachable nodes, by node.
    pub async fn statuses(&self) -> BTreeMap<u64, Vec<ReplicaStatus>> {
        let view = self.peers.view();
        self.shards.statuses(view.nodes()).await
    }

    /// The nodes that should have each shard's replicas, as far as this node knows.
    pub(crate) fn desired_replicas(&self) -> BTreeMap<ShardId, Vec<u64>> {
        self.routes.shards().map(|id| (id, self.routes.desired_nodes(id))).collect()
    }

    /// Runs one round of placement from this node, and returns the number of actions. Any node may do this: the
    /// metadata Raft group refuses changes that are based on an outdated placement.
    pub async fn rebalance(&self) -> usize {
        self.drive(&mut DriverMemory::default()).await.actions
    }

    async fn drive(&self, memory: &mut DriverMemory) -> PlacementRound {
        let statuses = self.statuses().await;
        let (snapshot, view) = (self.meta.snapshot().clone(), self.peers.view());
        let others = self.peers.statuses().into_iter();
        let speaks = others.map(|(node, status)| (node, status.speaks));
        let cluster = ClusterView {
            statuses: &statuses,
            snapshot: &snapshot,
            view: &view,
            speaks: speaks.chain([(self.peers.me(), self.peers.speaks())]).collect(),
            desired: self.desired_replicas(),
            initial_members: &self.initial_members,
            replicas: self.replicas,
            replace_after: self.replace_after,
        };
        let decision = memory.decide(Instant::now(), &cluster);
        for update in decision.updates {
            self.record(update).await;
        }
        let driven = PlacementRound {
            actions: decision.actions.len(),
            is_quiet: decision.is_quiet,
            is_settled: decision.is_settled,
        };
        for action in decision.actions {
            info!(?action, "changing the placement of shards");
            let done = match &action {
                PlacementAction::Place { shard, before, replicas } => {
                    self.meta.place(*shard, before, replicas).await
                }
                PlacementAction::Lead { shard, leader, to } => {
                    memory.record_transfer_attempt(Instant::now(), *shard, *to);
                    self.shards.transfer(*shard, *leader, *to).await
                }
            };
            // The remaining actions may depend on the failed one, for example if two shards swap places. The
            // next round decides again.
            match done {
                Ok(()) => {}
                Err(Error::FailedPrecondition(_)) => break,
                Err(error) => {
                    info!(?action, %error, "a placement change failed");
                    break;
                }
            }
        }
        driven
    }

    /// Records an update in the metadata Raft group. If that fails, the next round finds it again.
    pub(crate) async fn record(&self, update: MetaUpdate) {
        match update {
            MetaUpdate::SlotsMoved(order) => {
                info!(from = %order.from, to = %order.to, slots = %order.slots, "hash slots moved to another shard");
                if let Err(error) = self.meta.slots_moved(self.founded, order).await {
                    warn!(%error, "cannot record a completed shard split or merge yet");
                }
            }
            MetaUpdate::Lost(lost) => {
                info!(?lost, "lost nodes");
                if let Err(error) = self.meta.record_lost(lost).await {
                    warn!(%error, "the list of lost nodes changed, but that cannot be recorded now");
                }
            }
            MetaUpdate::Settled(shards) => {
                if let Err(error) = self.meta.record_settled(shards).await {
                    warn!(%error, "replicas moved, but that cannot be recorded now");
                }
            }
            MetaUpdate::Copysets { before, after } => {
                info!(copysets = ?after, "regrouped the nodes for replica placement (copysets)");
                if let Err(error) = self.meta.set_copysets(before, after).await {
                    warn!(%error, "cannot record the new replica placement (copysets) yet");
                }
            }
            MetaUpdate::Protocol(newest) => {
                if let Err(error) = self.meta.raise_protocol(newest).await {
                    warn!(newest, %error, "cannot record the cluster's protocol upgrade yet");
                }
            }
        }
    }
}
