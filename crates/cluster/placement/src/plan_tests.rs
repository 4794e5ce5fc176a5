use everspan_meta::MemberState;
use everspan_types::REPLICAS;

use super::*;

/// Most shards of a small cluster that move at a time, unless they need repair.
const MOVES_MAX: usize = 2;

struct ClusterModel {
    nodes: BTreeMap<u64, NodeFacts>,
    shards: BTreeMap<ShardId, ShardFacts>,
}

impl ClusterModel {
    fn new(nodes: u64, shards: u32) -> Self {
        let there = NodeFacts { is_reachable: true, can_take: true, ..NodeFacts::default() };
        let shard = |n: u32| {
            let node = |k: u32| u64::from((n + k - 1) % 3 + 1);
            let desired: Vec<u64> = (0..3).map(node).collect();
            let (leader, caught_up) = (desired[0], desired.iter().copied().collect());
            (ShardId(n), ShardFacts { desired, leader, is_settled: true, caught_up, load: None })
        };
        Self {
            nodes: (1..=nodes).map(|node| (node, there.clone())).collect(),
            shards: (1..=shards).map(shard).collect(),
        }
    }

    /// Applies plans until there is nothing left to do. Returns the number of steps.
    fn settle(&mut self) -> usize {
        self.settle_with(REPLICAS)
    }

    /// The same with so many replicas of each shard.
    fn settle_with(&mut self, replicas: usize) -> usize {
        for steps in 0..1_000 {
            let actions = plan(&self.nodes, &self.shards, &BTreeSet::new(), replicas);
            if actions.is_empty() {
                return steps;
            }
            for action in actions {
                match action {
                    PlacementAction::Place { shard, before, replicas } => {
                        let facts = self.shards.get_mut(&shard).expect("a known shard");
                        assert_eq!(facts.desired, before);
                        if !replicas.contains(&facts.leader) {
                            facts.leader = replicas[0];
                        }
                        facts.caught_up = replicas.iter().copied().collect();
                        facts.desired = replicas;
                    }
                    PlacementAction::Lead { shard, leader, to } => {
                        let facts = self.shards.get_mut(&shard).expect("a known shard");
                        assert_eq!(facts.leader, leader);
                        facts.leader = to;
                    }
                }
            }
        }
        panic!("it never ends");
    }

    fn replicas(&self, node: u64) -> usize {
        self.shards.values().filter(|s| s.desired.contains(&node)).count()
    }

    fn leads(&self, node: u64) -> usize {
        self.shards.values().filter(|s| s.leader == node).count()
    }
}

#[test]
fn a_slow_node_keeps_its_replicas_and_leads_nothing() {
    let mut cluster = ClusterModel::new(3, 12);
    cluster.nodes.entry(2).and_modify(|facts| facts.is_slow = true);
    cluster.settle();
    assert_eq!((cluster.replicas(2), [1, 2, 3].map(|node| cluster.leads(node))), (12, [6, 0, 6]));
}

#[test]
fn balanced_cluster_needs_no_placement_actions() {
    assert_eq!(ClusterModel::new(3, 12).settle(), 0);
    let mut alone = ClusterModel::new(1, 4);
    for shard in alone.shards.values_mut() {
        (shard.desired, shard.leader) = (vec![1], 1);
    }
    assert_eq!(alone.settle(), 0);
}

#[test]
fn new_nodes_get_an_equal_share_of_replicas_and_leaders() {
    let mut world = ClusterModel::new(5, 20);
    assert!(world.settle() > 10);
    for node in 1..=5 {
        assert!((11..=13).contains(&world.replicas(node)), "{}", world.replicas(node));
        assert!((3..=5).contains(&world.leads(node)), "{}", world.leads(node));
    }
    assert!(world.shards.values().all(|s| s.desired.len() == 3));
}

#[test]
fn replica_count_of_shards_follows_configured_replication_factor() {
    let mut world = ClusterModel::new(6, 12);
    world.settle();
    let counts = |world: &ClusterModel| -> BTreeSet<usize> {
        world.shards.values().map(|shard| shard.desired.len()).collect()
    };
    world.settle_with(5);
    assert_eq!(counts(&world), [5].into());
    for node in 1..=6 {
        assert!((9..=11).contains(&world.replicas(node)), "{}", world.replicas(node));
    }
    world.settle_with(3);
    assert_eq!(counts(&world), [3].into());
    for node in 1..=6 {
        assert!((5..=7).contains(&world.replicas(node)), "{}", world.replicas(node));
    }
    // Four replicas survive no more losses than three.
    let mut four = ClusterModel::new(4, 8);
    four.settle_with(5);
    assert_eq!(counts(&four), [3].into());
}

#[test]
fn drained_node_ends_without_replicas_or_leaders() {
    let mut world = ClusterModel::new(4, 8);
    world.settle();
    world.nodes.entry(2).or_default().state = MemberState::Draining;
    world.settle();
    assert_eq!((world.replicas(2), world.leads(2)), (0, 0));
    assert!(world.shards.values().all(|s| s.desired.len() == 3));
}

#[test]
fn drained_node_keeps_replicas_but_leads_no_shard_if_too_few_nodes_remain() {
    let mut world = ClusterModel::new(3, 6);
    world.nodes.entry(3).or_default().state = MemberState::Draining;
    world.settle();
    assert_eq!((world.replicas(3), world.leads(3)), (6, 0));
}

#[test]
fn replicas_move_off_a_lost_node_but_not_off_an_unreachable_one() {
    let mut world = ClusterModel::new(4, 8);
    world.settle();
    let had = world.replicas(1);
    assert!(had > 0);
    let one = world.nodes.entry(1).or_default();
    one.is_reachable = false;
    for shard in world.shards.values_mut() {
        shard.caught_up.remove(&1);
        if shard.leader == 1 {
            shard.leader = *shard.desired.iter().find(|n| **n != 1).expect("another");
        }
    }
    world.settle();
    assert_eq!(world.replicas(1), had);
    world.nodes.entry(1).or_default().is_lost = true;
    world.settle();
    assert_eq!(world.replicas(1), 0);
}

#[test]
fn leaderless_shards_stay_in_place_and_do_not_block_other_repairs() {
    let mut world = ClusterModel::new(6, 12);
    world.settle();
    for node in [1, 2] {
        let facts = world.nodes.entry(node).or_default();
        (facts.is_reachable, facts.is_lost) = (false, true);
    }
    let is_left = |shard: &ShardFacts| shard.desired.iter().filter(|n| **n > 2).count() > 1;
    for shard in world.shards.values_mut() {
        shard.caught_up.retain(|node| *node > 2);
        let successor = shard.desired.iter().find(|n| **n > 2).copied().unwrap_or(0);
        (shard.leader, shard.is_settled) =
            if is_left(shard) { (successor, true) } else { (0, false) };
    }
    let stuck: Vec<_> = world.shards.values().filter(|s| s.leader == 0).cloned().collect();
    assert!(stuck.len() >= MOVES_MAX && stuck.len() < 12, "{}", stuck.len());
    world.settle();
    let still: Vec<_> = world.shards.values().filter(|s| s.leader == 0).cloned().collect();
    assert_eq!(still, stuck, "what the lost nodes have may be all that there is");
    let led = world.shards.values().filter(|s| s.leader != 0);
    assert!(led.flat_map(|s| &s.desired).all(|node| *node > 2), "the others are whole again");
}

#[test]
fn replicas_stay_on_draining_nodes_when_most_nodes_are_draining() {
    let mut world = ClusterModel::new(3, 6);
    for node in [2, 3] {
        world.nodes.entry(node).or_default().state = MemberState::Draining;
    }
    world.settle();
    assert_eq!((world.replicas(2), world.replicas(3), world.leads(1)), (6, 6, 6));
}

#[test]
fn node_that_cannot_write_gets_no_new_replicas_or_leaders() {
    let mut world = ClusterModel::new(4, 8);
    world.nodes.entry(4).or_default().can_take = false;
    world.nodes.entry(1).or_default().can_take = false;
    for shard in world.shards.values_mut().filter(|s| s.leader == 1) {
        shard.leader = 2;
    }
    world.settle();
    assert_eq!((world.replicas(4), world.leads(4), world.leads(1)), (0, 0, 0));
    assert_eq!(world.replicas(1), 8, "what it has is not taken from it");
}

#[test]
fn thousands_of_leaders_are_balanced_within_a_hundred_rounds() {
    let mut world = ClusterModel::new(3, 3_000);
    for shard in world.shards.values_mut() {
        shard.leader = 1;
    }
    let mut rounds = 0;
    loop {
        let actions = plan(&world.nodes, &world.shards, &BTreeSet::new(), REPLICAS);
        assert!(actions.len() <= 30);
        if actions.is_empty() {
            break;
        }
        rounds += 1;
        for action in actions {
            let PlacementAction::Lead { shard, to, .. } = action else { panic!("{action:?}") };
            world.shards.get_mut(&shard).expect("a known shard").leader = to;
        }
    }
    assert_eq!([1, 2, 3].map(|node| world.leads(node)), [1_000; 3]);
    assert!(rounds < 100, "{rounds}");
}

#[test]
fn plan_skips_recently_tried_leader_transfers_and_picks_others() {
    let mut world = ClusterModel::new(3, 3);
    for shard in world.shards.values_mut() {
        shard.leader = 1;
    }
    let planned = |tried: &[(ShardId, u64)]| {
        plan(&world.nodes, &world.shards, &tried.iter().copied().collect(), REPLICAS)
    };
    let lead = |n, to| vec![PlacementAction::Lead { shard: ShardId(n), leader: 1, to }];
    assert_eq!(planned(&[]), lead(1, 2));
    assert_eq!(planned(&[(ShardId(1), 2)]), lead(1, 3));
    assert_eq!(planned(&[(ShardId(1), 2), (ShardId(1), 3)]), lead(2, 2));
}

#[test]
fn no_two_replicas_are_in_one_zone_where_that_can_be_avoided() {
    let mut world = ClusterModel::new(6, 12);
    for (node, facts) in &mut world.nodes {
        facts.zone = ["a", "b", "c"][(*node as usize - 1) / 2].into();
    }
    let spread_shards = |world: &ClusterModel| {
        world.shards.values().filter(|s| same_zone_pairs(&world.nodes, &s.desired) == 0).count()
    };
    assert_eq!(spread_shards(&world), 0);
    world.settle();
    assert_eq!(spread_shards(&world), 12);
    for node in 1..=6 {
        assert!((5..=7).contains(&world.replicas(node)), "{}", world.replicas(node));
    }
    // A zone fails. Two replicas in one zone are better than one fewer.
    for node in [5, 6] {
        let facts = world.nodes.entry(node).or_default();
        (facts.is_reachable, facts.is_lost) = (false, true);
    }
    for shard in world.shards.values_mut() {
        shard.caught_up.retain(|node| *node < 5);
        shard.leader = *shard.desired.iter().find(|n| **n < 5).expect("another");
    }
    world.settle();
    assert!(world.shards.values().all(|s| s.desired.len() == 3));
    assert_eq!((world.replicas(5), world.replicas(6), spread_shards(&world)), (0, 0, 0));
    // The zone returns.
    for node in [5, 6] {
        let facts = world.nodes.entry(node).or_default();
        (facts.is_reachable, facts.is_lost) = (true, false);
    }
    world.settle();
    assert_eq!(spread_shards(&world), 12);
}

#[test]
fn moves_to_a_full_node_do_not_block_other_moves() {
    let mut world = ClusterModel::new(5, 10);
    world.settle();
    world.nodes.entry(5).or_default().can_take = false;
    let waiting = world.shards.values_mut().filter(|s| s.desired.contains(&5));
    for shard in waiting.take(MOVES_MAX) {
        shard.is_settled = false;
    }
    world.nodes.entry(1).or_default().state = MemberState::Draining;
    for shard in world.shards.values_mut().filter(|s| [1, 5].contains(&s.leader)) {
        shard.leader = *shard.desired.iter().find(|n| ![1, 5].contains(*n)).expect("another");
    }
    world.settle();
    assert_eq!(world.replicas(1), 0);
    // The node itself reports that it is full. Replicas on their way to it go elsewhere.
    let had = world.replicas(5);
    world.nodes.entry(5).or_default().is_full = true;
    for shard in world.shards.values_mut().filter(|s| !s.is_settled) {
        shard.caught_up.remove(&5);
    }
    world.settle();
    assert_eq!(world.replicas(5), had - MOVES_MAX);
}

#[test]
fn no_rebalancing_starts_while_concurrent_replica_moves_are_at_the_limit() {
    let mut world = ClusterModel::new(4, 8);
    for shard in world.shards.values_mut().take(MOVES_MAX) {
        shard.is_settled = false;
    }
    assert_eq!(plan(&world.nodes, &world.shards, &BTreeSet::new(), REPLICAS), []);
}
