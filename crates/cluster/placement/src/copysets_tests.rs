//! Seeded histories of clusters, on the pure plan. `cargo test … figures -- --nocapture` prints the manual's figures.

use everspan_meta::MemberState;
use everspan_types::{initial_replicas, splitmix};

use super::*;
use crate::{COPIES_MAX, PlacementAction, plan};

/// A cluster in which a copy takes one round, or a random number of them.
struct GrowingCluster {
    nodes: BTreeMap<u64, NodeFacts>,
    shards: BTreeMap<ShardId, ShardFacts>,
    replicas: usize,
    zones: u64,
    sets: Copysets,
    is_slow: bool,
    seed: u64,
    random: u64,
}

/// The work until a cluster is settled.
#[derive(Debug, Default)]
struct SettlingCost {
    rounds: usize,
    /// Rounds until no shard has a replica on a lost node.
    repair_rounds: usize,
    copies: usize,
}

impl GrowingCluster {
    fn new(seed: u64, nodes: u64, shards: u32, replicas: usize, zones: u64) -> Self {
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            shards: BTreeMap::new(),
            replicas,
            zones,
            sets: Copysets::new(),
            is_slow: false,
            seed,
            random: seed,
        };
        (0..nodes).for_each(|_| cluster.join());
        let initial_members = cluster.up();
        (1..=shards)
            .for_each(|id| cluster.add_shard(initial_replicas(&initial_members, ShardId(id))));
        cluster
    }

    fn below(&mut self, bound: usize) -> usize {
        (splitmix::next(&mut self.random) % bound as u64) as usize
    }

    fn up(&self) -> Vec<u64> {
        self.nodes.iter().filter(|(_, n)| n.may_have_more()).map(|(id, _)| *id).collect()
    }

    fn any_node(&mut self) -> u64 {
        let up = self.up();
        up[self.below(up.len())]
    }

    fn node(&mut self, node: u64) -> &mut NodeFacts {
        self.nodes.entry(node).or_default()
    }

    fn join(&mut self) {
        let id = self.nodes.len() as u64 + 1;
        let zone = id.checked_rem(self.zones).map(|zone| zone.to_string()).unwrap_or_default();
        *self.node(id) =
            NodeFacts { is_reachable: true, can_take: true, zone, ..Default::default() };
    }

    fn add_shard(&mut self, desired: Vec<u64>) {
        let (leader, caught_up) = (desired[0], desired.iter().copied().collect());
        let facts = ShardFacts { desired, leader, is_settled: true, caught_up, load: None };
        self.shards.insert(ShardId(self.shards.len() as u32 + 1), facts);
    }

    fn lose(&mut self, node: u64) {
        let facts = self.node(node);
        (facts.is_reachable, facts.can_take, facts.is_lost) = (false, false, true);
        for (id, shard) in &mut self.shards {
            shard.caught_up.remove(&node);
            if shard.leader == node {
                let others: Vec<u64> = shard.caught_up.iter().copied().collect();
                shard.leader = others[splitmix::mix(id.0.into()) as usize % others.len()];
            }
        }
    }

    /// Puts each shard on random nodes.
    fn scatter(&mut self) {
        for _ in std::mem::take(&mut self.shards) {
            let mut desired = BTreeSet::new();
            while desired.len() < self.replicas.min(self.up().len()) {
                desired.insert(self.any_node());
            }
            self.add_shard(desired.into_iter().collect());
        }
    }

    /// Plans once. Returns the number of actions, and of the copies among them.
    fn round(&mut self) -> (usize, usize) {
        self.sets = copysets(&self.sets, &self.nodes, &self.shards, self.replicas);
        assign_copysets(&mut self.nodes, &self.sets);
        let actions = plan(&self.nodes, &self.shards, &BTreeSet::new(), self.replicas);
        let mut copies = 0;
        for action in &actions {
            match action {
                PlacementAction::Place { shard, before, replicas } => {
                    let facts = self.shards.get_mut(shard).expect("a known shard");
                    assert_eq!(facts.desired, *before);
                    copies += replicas.iter().filter(|node| !before.contains(node)).count();
                    (facts.desired, facts.is_settled) = (replicas.clone(), false);
                }
                PlacementAction::Lead { shard, to, .. } => {
                    self.shards.get_mut(shard).expect("a known shard").leader = *to;
                }
            }
        }
        self.check_copies();
        for shard in self.shards.values_mut().filter(|shard| !shard.is_settled) {
            if self.is_slow && splitmix::next(&mut self.random).is_multiple_of(2) {
                continue;
            }
            let answer = shard.desired.iter().filter(|node| self.nodes[node].is_reachable);
            (shard.caught_up, shard.is_settled) = (answer.copied().collect(), true);
            if !shard.desired.contains(&shard.leader) {
                shard.leader = *shard.caught_up.first().expect("a replica");
            }
        }
        (actions.len(), copies)
    }

    fn check_copies(&self) {
        let mut copies: BTreeMap<u64, usize> = BTreeMap::new();
        for shard in self.shards.values().filter(|shard| !shard.is_settled) {
            let behind = shard.desired.iter().filter(|node| !shard.caught_up.contains(node));
            for target in behind.filter(|node| self.nodes[node].is_reachable) {
                *copies.entry(*target).or_default() += 1;
                *copies.entry(shard.leader).or_default() += 1;
            }
        }
        let most = copies.into_values().max().unwrap_or(0);
        assert!(most <= COPIES_MAX.max(self.replicas), "seed {}: {most} copies", self.seed);
    }

    fn settle(&mut self) -> SettlingCost {
        let mut cost = SettlingCost::default();
        loop {
            let was_settled = self.shards.values().all(|shard| shard.is_settled);
            let mut all = self.shards.values().flat_map(|shard| &shard.desired);
            cost.repair_rounds += usize::from(all.any(|node| self.nodes[node].is_lost));
            let (actions, copies) = self.round();
            if actions == 0 && was_settled {
                return cost;
            }
            (cost.rounds, cost.copies) = (cost.rounds + 1, cost.copies + copies);
            assert!(cost.rounds < 20 * self.shards.len() + 100, "seed {}: no end", self.seed);
        }
    }

    /// The difference between the nodes with the most and the fewest of something.
    fn range(&self, has: impl Fn(&ShardFacts, u64) -> bool) -> usize {
        let count = |node| self.shards.values().filter(|shard| has(shard, node)).count();
        let counts: BTreeSet<usize> = self.up().into_iter().map(count).collect();
        counts.last().unwrap_or(&0) - counts.first().unwrap_or(&0)
    }

    fn partners(&self, node: u64) -> usize {
        let own = self.shards.values().filter(|shard| shard.desired.contains(&node));
        own.flat_map(|shard| &shard.desired).filter(|n| **n != node).collect::<BTreeSet<_>>().len()
    }

    /// The share of the pairs of nodes that have replicas of one shard, in percent.
    fn fatal_pairs(&self) -> f64 {
        let up = self.up();
        let pairs: usize = up.iter().map(|node| self.partners(*node)).sum();
        100.0 * pairs as f64 / (up.len() * (up.len() - 1)) as f64
    }

    fn check(&self) {
        let (seed, up, count) = (self.seed, self.up(), self.replicas);
        let best = choose_across_zones(&self.nodes, &up, count, |_| ()).expect("enough nodes");
        for shard in self.shards.values() {
            let desired = &shard.desired;
            assert!(
                desired.len() == count && desired.iter().all(|n| up.contains(n)),
                "seed {seed}"
            );
            assert_eq!(
                same_zone_pairs(&self.nodes, desired),
                same_zone_pairs(&self.nodes, &best),
                "seed {seed}"
            );
            let sets: BTreeSet<usize> = desired.iter().map(|n| self.nodes[n].copyset).collect();
            assert_eq!(sets.len(), 1, "seed {seed}: {desired:?} in {:?}", self.sets);
        }
        assert_eq!(copysets(&self.sets, &self.nodes, &self.shards, count), self.sets);
        let partners = up.iter().map(|node| self.partners(*node)).max().unwrap_or(0);
        // Zones of different sizes allow fewer copysets, and force more replicas on the nodes of small zones.
        let sets = self.sets.len().max(1);
        assert!(partners < count + (up.len() - sets * count), "seed {seed}: {partners}");
        if self.zones > 0 {
            return;
        }
        assert_eq!(sets, up.len() / count, "seed {seed}");
        let replicas = self.range(|shard, node| shard.desired.contains(&node));
        let leaders = self.range(|shard, node| shard.leader == node);
        assert!(replicas <= 2 && leaders <= 3, "seed {seed}: they differ by {replicas}, {leaders}");
    }
}

/// The number of seeds of each test. `EVERSPAN_PLACEMENT_SEEDS` raises it.
fn seeds(usual: u64) -> std::ops::Range<u64> {
    let chosen = std::env::var("EVERSPAN_PLACEMENT_SEEDS").ok();
    0..chosen.and_then(|seeds| seeds.parse().ok()).unwrap_or(usual)
}

#[test]
fn placement_converges_to_copysets_after_random_cluster_changes() {
    for seed in seeds(60) {
        let draw = |salt: u64, bound: u64| splitmix::scramble(seed * 8 + salt) % bound;
        let replicas = [3, 5][draw(0, 2) as usize];
        let nodes = if seed % 20 == 19 { 100 - draw(1, 50) } else { replicas + draw(1, 20) };
        let (shards, zones) =
            (1 + draw(2, nodes * 4) as u32, [0, 0, 2, 3, 4, 7][draw(3, 6) as usize]);
        let mut cluster = GrowingCluster::new(seed, nodes, shards, replicas as usize, zones);
        cluster.is_slow = true;
        if draw(4, 2) == 0 {
            cluster.scatter();
        }
        for _ in 0..12 {
            let (node, can_spare) = (cluster.any_node(), cluster.up().len() > cluster.replicas);
            match cluster.below(6) {
                0 if can_spare => cluster.node(node).state = MemberState::Draining,
                1 if can_spare => {
                    cluster.settle();
                    cluster.lose(node);
                }
                2 => {
                    let parent = ShardId(cluster.below(cluster.shards.len()) as u32 + 1);
                    if cluster.shards[&parent].caught_up.len() == cluster.replicas {
                        cluster
                            .add_shard(cluster.shards[&parent].caught_up.iter().copied().collect());
                    }
                }
                3 if zones > 0 => cluster.node(node).zone = cluster.below(3).to_string(),
                _ => cluster.join(),
            }
            // The next event may come in the middle of the moves.
            if cluster.below(2) == 0 {
                cluster.round();
                continue;
            }
            cluster.settle();
            cluster.check();
        }
    }
}

#[test]
fn replicas_and_leaders_are_balanced_across_zones_of_equal_size() {
    for (nodes, replicas, zones) in [(9, 3, 3), (30, 3, 3), (12, 3, 4), (15, 5, 3), (20, 5, 5)] {
        let mut cluster = GrowingCluster::new(nodes, nodes, nodes as u32 * 4, replicas, zones);
        cluster.scatter();
        cluster.settle();
        cluster.check();
        assert_eq!(cluster.sets.len(), nodes as usize / replicas);
        assert!(cluster.range(|shard, node| shard.desired.contains(&node)) <= 2);
        assert!(cluster.range(|shard, node| shard.leader == node) <= 2);
    }
}

#[test]
fn adding_or_draining_a_node_moves_a_bounded_number_of_replicas() {
    for (nodes, replicas) in (6..=20).chain([31, 32, 99]).flat_map(|n| [(n, 3), (n, 5)]) {
        let mut cluster = GrowingCluster::new(nodes, nodes, nodes as u32 * 4, replicas, 0);
        cluster.settle();
        let share = 4 * replicas;
        cluster.join();
        let joined = cluster.settle().copies;
        let node = cluster.any_node();
        cluster.node(node).state = MemberState::Draining;
        let left = cluster.settle().copies;
        cluster.check();
        assert!(
            joined.max(left) <= share * (replicas + 1),
            "{nodes}, {replicas}: {joined}, {left}"
        );
    }
}

#[test]
fn unreachable_node_keeps_its_copyset_and_replicas() {
    let mut cluster = GrowingCluster::new(0, 10, 40, 3, 0);
    cluster.settle();
    for node in 1..=10 {
        let sets = cluster.sets.clone();
        cluster.node(node).is_reachable = false;
        assert_eq!((cluster.settle().copies, &cluster.sets), (0, &sets));
        cluster.node(node).is_reachable = true;
    }
}

#[test]
fn figures_for_quorum_losing_node_pairs_and_repair_rounds_stay_within_bounds() {
    for nodes in [9, 30, 100] {
        let mut cluster = GrowingCluster::new(1, nodes, nodes as u32 * 16, 3, 0);
        let founded = cluster.fatal_pairs();
        cluster.scatter();
        let scattered = cluster.fatal_pairs();
        let gathered = cluster.settle();
        cluster.check();
        let after = cluster.fatal_pairs();
        assert!(after <= 210.0 / (nodes - 1) as f64);
        cluster.lose(2);
        let one = cluster.settle();
        let several: Vec<u64> = cluster.sets.iter().map(|set| set[0]).collect();
        several.iter().for_each(|node| cluster.lose(*node));
        let lost = |s: &&ShardFacts| s.desired.iter().any(|node| several.contains(node));
        let (count, replicas) = (several.len(), cluster.shards.values().filter(lost).count());
        let all = cluster.settle();
        // Two replicas at a time took 24 rounds for one node, and grew with the number of lost nodes.
        assert!(one.repair_rounds <= 12 && all.repair_rounds <= 24, "{one:?}, {all:?}");
        println!(
            "{nodes} nodes: fatal pairs {founded:.1} % as founded, {scattered:.1} % scattered, {after:.1} % after \
             {gathered:?}; one node lost: {one:?}; {count} nodes with {replicas} replicas lost: {all:?}"
        );
    }
}
