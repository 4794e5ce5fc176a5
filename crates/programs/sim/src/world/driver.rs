//! The placement driver, like `Placement` in `everspan-placement`. It runs on the metadata leader, and sees only the
//! nodes that answer this one. [`plan`] decides, and the metadata Raft group stores the decisions.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use everspan_meta::{Change, MemberState};
use everspan_placement::{Loads, NodeFacts, PlacementAction, ShardFacts, plan};
use everspan_replication::GroupStatus;
use everspan_types::{REPLICAS, ShardId, ShardPlacement, Time, initial_replicas};

use super::Simulation;
use crate::sched::BEGIN;

/// Delay before a leadership transfer to the same node is retried.
const TRANSFER_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The driver's state. The memory is lost when the driver moves to another node.
#[derive(Debug)]
pub(crate) struct PlacementDriver {
    /// States of nodes that are not normal members, such as draining ones.
    states: BTreeMap<u64, MemberState>,
    /// The node that runs the driver; 0 for none.
    node: u64,
    memory: DriverMemory,
    /// Actions that are carried out one round late.
    late: Vec<PlacementAction>,
    /// True if the last round found nothing to do.
    pub(crate) is_quiet: bool,
    /// Start of the simulation, for loads, which take an `Instant`.
    began: Instant,
}

#[derive(Debug, Default)]
struct DriverMemory {
    away: BTreeMap<u64, Time>,
    tried: BTreeMap<(ShardId, u64), Time>,
    loads: Loads,
}

impl PlacementDriver {
    pub(crate) fn new() -> Self {
        Self {
            states: BTreeMap::new(),
            node: 0,
            memory: DriverMemory::default(),
            late: Vec::new(),
            is_quiet: true,
            began: Instant::now(),
        }
    }
}

/// Each shard's leader. If several nodes claim to lead, the one with the latest term counts.
fn leaders(statuses: &[(u64, Vec<GroupStatus>)]) -> BTreeMap<ShardId, (u64, &GroupStatus)> {
    let all = statuses.iter().flat_map(|(node, all)| all.iter().map(move |s| (*node, s)));
    let mut leaders: BTreeMap<ShardId, (u64, &GroupStatus)> = BTreeMap::new();
    for (node, status) in all.filter(|(node, s)| s.leader == *node) {
        let known = leaders.entry(ShardId(status.group as u32)).or_insert((node, status));
        if status.term > known.1.term {
            *known = (node, status);
        }
    }
    leaders
}

impl Simulation {
    /// Drains a node. If a node is drained already, makes that one a normal member again instead.
    pub(crate) fn drain(&mut self, node: u64) {
        if let Some((back, _)) = self.driver.states.pop_first() {
            return self.sched.log(|| format!("node {back} is to have its part again"));
        }
        self.sched.log(|| format!("node {node} is drained"));
        self.driver.states.insert(node, MemberState::Draining);
    }

    /// Runs one round: collects facts about nodes and shards, plans, and acts.
    pub(crate) fn drive(&mut self, node: u64) {
        if self.driver.node != node {
            self.driver.node = node;
            self.driver.memory = DriverMemory::default();
        }
        self.settle_members(node);
        let late = std::mem::take(&mut self.driver.late);
        self.act(late);
        self.driver.is_quiet = false;
        let statuses = self.statuses(node);
        let nodes = self.node_facts(&statuses);
        let shards = self.shard_facts(&statuses);
        let now = self.sched.now;
        let tried = &mut self.driver.memory.tried;
        tried.retain(|_, at| now.since(*at) < TRANSFER_RETRY_DELAY);
        let tried: BTreeSet<(ShardId, u64)> = tried.keys().copied().collect();
        let actions = plan(&nodes, &shards, &tried, REPLICAS);
        let is_settled = |shard: &ShardFacts| shard.is_settled && shard.leader != 0;
        self.driver.is_quiet = actions.is_empty() && shards.values().all(is_settled);
        if self.sched.rng.chance(20) {
            self.driver.late = actions;
        } else {
            self.act(actions);
        }
    }

    fn node_facts(&mut self, statuses: &[(u64, Vec<GroupStatus>)]) -> BTreeMap<u64, NodeFacts> {
        let (now, replace_after) = (self.sched.now, self.setup.replace_after);
        let there: BTreeSet<u64> = statuses.iter().map(|(node, _)| *node).collect();
        let slow = self.slow_nodes();
        let away = &mut self.driver.memory.away;
        away.retain(|node, _| !there.contains(node));
        let facts = |node: u64| {
            let is_reachable = there.contains(&node);
            let since = if is_reachable { now } else { *away.entry(node).or_insert(now) };
            let facts = NodeFacts {
                state: self.driver.states.get(&node).copied().unwrap_or_default(),
                is_reachable,
                can_take: is_reachable && can_write(&self.machines, node),
                is_full: is_reachable && !can_write(&self.machines, node),
                is_lost: !is_reachable && now.since(since) >= replace_after,
                is_slow: slow.contains(&node),
                // Odd nodes are in one zone, even nodes in the other.
                zone: if self.setup.has_zones { (node % 2).to_string() } else { String::new() },
                copyset: 0,
            };
            (node, facts)
        };
        self.setup.nodes().into_iter().map(facts).collect()
    }

    fn shard_facts(
        &mut self,
        statuses: &[(u64, Vec<GroupStatus>)],
    ) -> BTreeMap<ShardId, ShardFacts> {
        let leaders = leaders(statuses);
        let now = self.driver.began + self.sched.now.since(BEGIN);
        for (shard, (_, status)) in &leaders {
            self.driver.memory.loads.record(now, *shard, status.committed);
        }
        let is_damaged = |node: u64, id: ShardId| {
            let all = statuses.iter().filter(|(other, _)| *other == node).flat_map(|(_, all)| all);
            all.filter(|s| s.group == u64::from(id.0)).any(|s| s.is_damaged)
        };
        let can_lead = |node: &u64, id| can_write(&self.machines, *node) && !is_damaged(*node, id);
        let facts = |id: ShardId| {
            let desired = self.placement_of(id).desired;
            let voters: BTreeSet<u64> = desired.iter().copied().collect();
            let leader = leaders.get(&id);
            let caught_up = leader.map(|(_, s)| s.caught_up.iter().copied()).into_iter().flatten();
            let facts = ShardFacts {
                leader: leader.map_or(0, |(node, _)| *node),
                is_settled: leader.is_some_and(|(_, s)| s.is_settled && s.voters == voters),
                caught_up: caught_up.filter(|node| can_lead(node, id)).collect(),
                load: self.driver.memory.loads.of(id),
                desired,
            };
            (id, facts)
        };
        (1..=self.setup.all_shards()).map(ShardId).map(facts).collect()
    }

    /// Where a shard's replicas belong now, and where they belonged before.
    pub(crate) fn placement_of(&self, id: ShardId) -> ShardPlacement {
        let founded = || ShardPlacement {
            desired: initial_replicas(&self.setup.nodes(), id),
            before: Vec::new(),
        };
        self.latest_meta().placements.get(&id).cloned().unwrap_or_else(founded)
    }

    fn act(&mut self, actions: Vec<PlacementAction>) {
        for action in actions {
            self.sched.log(|| format!("{action:?}"));
            match action {
                PlacementAction::Place { shard, before, replicas } => {
                    // If another decision came first, it stands.
                    let node = self.driver.node;
                    self.request_change(node, None, Change::Place(shard, before, replicas));
                }
                PlacementAction::Lead { shard, leader, to } => {
                    self.driver.memory.tried.insert((shard, to), self.sched.now);
                    let (machine, mut cx) = self.at(leader);
                    let Some(up) = &mut machine.up else { continue };
                    if let Some(shell) = up.shards.get_mut(&shard.0) {
                        shell.hand_over(&mut up.post, &mut cx, to);
                    }
                }
            }
        }
    }
}

/// True if a node's disks accept writes.
fn can_write(machines: &[crate::node::Machine], node: u64) -> bool {
    let up = machines[node as usize - 1].up.as_ref();
    up.is_some_and(|up| !up.rows_fail && up.post.stalled.is_none())
}
