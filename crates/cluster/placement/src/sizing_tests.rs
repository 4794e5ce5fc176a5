use everspan_meta::Meta;
use everspan_types::Error;

use super::*;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// A cluster whose splits and merges end at once. Node 1 leads all shards.
struct SizedCluster {
    meta: Meta,
    policy: SplitPolicy,
    founded: u32,
    nodes: BTreeMap<u64, NodeSizes>,
    /// Bytes of history in each slot.
    slot_bytes: u64,
    /// Bytes of one more workflow, in slot 0.
    huge_bytes: u64,
    is_settled: bool,
    timer: SplitTimer,
    now: Instant,
}

impl SizedCluster {
    fn new(nodes: u64, cores: u32, founded: u32) -> Self {
        let meta = Meta::default();
        let node = NodeSizes { cores, disk_free_bytes: Some(u64::MAX), ..NodeSizes::default() };
        let policy = SplitPolicy {
            is_on: true,
            is_count_chosen: false,
            bytes_min: 64 * MIB,
            bytes_max: 10 * GIB,
            calm: Duration::from_secs(60),
        };
        Self {
            meta,
            policy,
            founded,
            nodes: (1..=nodes).map(|id| (id, node.clone())).collect(),
            slot_bytes: MIB / 4,
            huge_bytes: 0,
            is_settled: true,
            timer: SplitTimer::default(),
            now: Instant::now(),
        }
    }

    fn map(&self) -> SlotMap {
        self.meta.snapshot().slots.clone().unwrap_or_else(|| SlotMap::initial(self.founded))
    }

    fn node(&mut self, node: u64) -> &mut NodeSizes {
        self.nodes.get_mut(&node).expect("a known node")
    }

    /// One round, 30 s after the last.
    fn round(&mut self) -> (Option<Resize>, SplitOutlook) {
        self.now += Duration::from_secs(30);
        let bytes = |slots: everspan_types::Slots| {
            u64::from(slots.len()) * self.slot_bytes + u64::from(slots.has(0)) * self.huge_bytes
        };
        let shards = self.map().by_shard().into_iter().map(|(id, s)| (id, bytes(s))).collect();
        self.node(1).shards = shards;
        let snapshot = self.meta.snapshot();
        let count = snapshot.added.last_key_value().map_or(self.founded, |(last, _)| last.0);
        let initial_members: Vec<u64> = (1..=3).chain(self.nodes.keys().copied()).collect();
        let view = SizingView {
            policy: self.policy,
            snapshot,
            initial_members: &initial_members,
            founded: self.founded,
            sizes: &self.nodes,
            desired_replicas: (1..=count).map(|id| (ShardId(id), vec![1, 2, 3])).collect(),
            is_settled: self.is_settled,
        };
        (self.timer.decide(self.now, Time::ZERO, &view), view.outlook())
    }

    /// Runs until nothing changes any more. Returns the number of shards, and what is in the way of more.
    fn settle(&mut self) -> (usize, Option<SplitBlocker>) {
        let mut idle = 0;
        loop {
            let (resize, outlook) = self.round();
            idle = if resize.is_some() { 0 } else { idle + 1 };
            if let Some(resize) = resize {
                self.meta.resize(resize.clone()).expect("it is current");
                if let Some((order, _)) = resize.split {
                    self.meta.slots_moved(self.founded, order).expect("it was planned");
                }
            } else if idle > 5 {
                return (self.map().by_shard().len(), outlook.blocker);
            }
        }
    }

    fn merge(&mut self) {
        for order in orders::merges(&orders::holders(&self.map()), None).expect("several shards") {
            self.meta.move_slots(self.founded, order, &[1, 2, 3]).expect("they are neighbours");
            self.meta.slots_moved(self.founded, order).expect("it was planned");
        }
    }

    fn add_node(&mut self) {
        let node = self.nodes[&2].clone();
        self.nodes.insert(self.nodes.len() as u64 + 1, node);
    }
}

#[test]
fn shard_count_grows_with_cpu_cores_up_to_a_limit() {
    let mut cluster = SizedCluster::new(3, 2, 4);
    assert_eq!(cluster.settle(), (12, None));
    cluster.add_node();
    assert_eq!(cluster.settle(), (16, None));
    assert!(cluster.map().by_shard().values().all(|slots| slots.len() == 1_024));
    cluster.node(1).cores = 4;
    assert_eq!(cluster.settle(), (20, None));
    cluster.node(1).cores = 1;
    assert_eq!(cluster.settle(), (20, None), "only operators merge");
    assert_eq!(
        SizedCluster { slot_bytes: MIB, ..SizedCluster::new(3, 96, 16) }.settle(),
        (96, None)
    );
}

#[test]
fn new_node_splits_no_shard_above_one_gibibyte_unless_the_minimum_is_larger() {
    let mut cluster = SizedCluster::new(3, 2, 4);
    assert_eq!(cluster.settle(), (12, None));
    cluster.slot_bytes = 2 * MIB;
    cluster.add_node();
    assert_eq!(cluster.settle(), (12, Some(SplitBlocker::Costly)));
    cluster.policy.bytes_min = 2 * GIB;
    assert_eq!(cluster.settle(), (16, None));
}

#[test]
fn unused_cluster_does_not_split_and_accepts_a_restore() {
    let mut cluster = SizedCluster { slot_bytes: 0, ..SizedCluster::new(3, 96, 4) };
    assert_eq!(cluster.settle(), (4, Some(SplitBlocker::Small)));
    let backup = cluster.meta.snapshot().cluster_id;
    cluster.meta.begin_restore(backup, BTreeMap::new()).expect("it is unused");
    cluster.slot_bytes = GIB;
    assert_eq!(cluster.settle(), (4, Some(SplitBlocker::Restore)));
    cluster.meta.end_restore(backup, &[]).expect("it was begun");
    assert_eq!(cluster.meta.snapshot().sizing, None);
}

#[test]
fn configured_shard_count_grows_only_when_cores_are_added() {
    let mut cluster = SizedCluster::new(3, 8, 6);
    cluster.policy.is_count_chosen = true;
    assert_eq!(cluster.settle(), (6, None));
    cluster.add_node();
    assert_eq!(cluster.settle(), (8, None));
    let mut many = SizedCluster::new(3, 2, 64);
    many.policy.is_count_chosen = true;
    many.settle();
    many.add_node();
    assert_eq!(many.settle(), (64, None), "they are enough for the new cores");
}

#[test]
fn large_shards_split_up_to_a_limit() {
    let mut cluster = SizedCluster { slot_bytes: 8 * MIB, ..SizedCluster::new(3, 1, 4) };
    assert_eq!(cluster.settle(), (16, None));
    cluster.slot_bytes = GIB;
    assert_eq!(cluster.settle(), (384, Some(SplitBlocker::Limit(ShardId(1)))));
}

#[test]
fn merged_shards_do_not_split_until_cores_or_data_grow() {
    let mut cluster = SizedCluster { slot_bytes: 8 * MIB, ..SizedCluster::new(3, 4, 32) };
    cluster.settle();
    cluster.merge();
    cluster.merge();
    assert_eq!(cluster.settle(), (8, Some(SplitBlocker::Held(ShardId(1)))));
    cluster.add_node();
    assert_eq!(cluster.settle().0, 8, "they are too large to be split for cores");
    cluster.slot_bytes *= 2;
    assert_eq!(cluster.settle(), (32, None));
    // A merge under an earlier release.
    let mut upgraded = SizedCluster::new(3, 4, 8);
    upgraded.merge();
    assert_eq!(upgraded.settle(), (4, None));
}

#[test]
fn one_huge_workflow_causes_one_split_each_time_it_doubles() {
    let mut cluster = SizedCluster::new(3, 8, 4);
    (cluster.slot_bytes, cluster.huge_bytes) = (1, 11 * GIB);
    assert_eq!(cluster.settle(), (5, Some(SplitBlocker::Held(ShardId(1)))));
    cluster.huge_bytes = 21 * GIB;
    assert_eq!(cluster.settle().0, 5);
    cluster.huge_bytes = 23 * GIB;
    assert_eq!(cluster.settle().0, 6);
}

#[test]
fn no_split_during_upgrade_outage_backup_moves_or_low_disk() {
    let blocker = |disturb: &dyn Fn(&mut SizedCluster)| {
        let mut cluster = SizedCluster::new(3, 2, 4);
        disturb(&mut cluster);
        let (shards, blocker) = cluster.settle();
        assert_eq!(shards, 4, "{blocker:?}");
        blocker
    };
    assert_eq!(blocker(&|c| c.policy.is_on = false), None);
    assert_eq!(blocker(&|c| c.node(2).release = "9".into()), Some(SplitBlocker::Upgrade));
    assert_eq!(blocker(&|c| drop(c.nodes.remove(&3))), Some(SplitBlocker::Absent(3)));
    assert_eq!(blocker(&|c| c.node(2).is_backing_up = true), Some(SplitBlocker::Backup));
    assert_eq!(blocker(&|c| c.is_settled = false), Some(SplitBlocker::Moves));
    for free in [None, Some(2 * GIB)] {
        assert_eq!(blocker(&|c| c.node(3).disk_free_bytes = free), Some(SplitBlocker::Disk(3)));
    }
}

#[test]
fn split_waits_for_settled_cluster_and_previous_split() {
    let mut cluster = SizedCluster::new(3, 2, 4);
    let splits = |cluster: &mut SizedCluster| cluster.round().0.filter(|r| r.split.is_some());
    assert_eq!((splits(&mut cluster), splits(&mut cluster)), (None, None));
    cluster.is_settled = false;
    assert_eq!(splits(&mut cluster), None);
    cluster.is_settled = true;
    assert_eq!((splits(&mut cluster), splits(&mut cluster)), (None, None));
    let resize = splits(&mut cluster).expect("a minute has passed");
    let mut merged = SizedCluster::new(3, 2, 4);
    merged.merge();
    assert!(matches!(merged.meta.resize(resize.clone()), Err(Error::FailedPrecondition(_))));
    cluster.meta.resize(resize.clone()).expect("it is current");
    assert!(matches!(cluster.meta.resize(resize), Err(Error::FailedPrecondition(_))));
    assert_eq!(cluster.settle(), (4, Some(SplitBlocker::Moves)));
}
