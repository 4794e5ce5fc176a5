//! Assigns the shards of a queue to its partitions, and the partitions to nodes. Pure.
//!
//! A shard sends each offer to its partition, and the partition sends the start request back to the shard.
//! Neither crosses the network if the partition is on the node that leads the shard.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use everspan_types::ShardId;
use serde::{Deserialize, Serialize};

/// A new layout must bring one of this many shards home. Each change costs reads of the shards that move.
const GAIN_SHARE: usize = 8;

/// The partitions of a queue. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partitioning {
    partitions: u32,
    /// Without one, the remainder of a shard's ID selects its partition, and a hash selects the node.
    layout: Option<Arc<PartitionLayout>>,
}

/// Places each partition on the node that leads its shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionLayout {
    /// The node of each partition; 0 for any.
    pub(crate) homes: Vec<u64>,
    /// The partition of each shard, from shard 1 on.
    pub(crate) shards: Vec<u32>,
}

/// The leaders of all shards, as one node knows them.
#[derive(Clone, Debug)]
pub struct ShardLeaders {
    /// That node.
    pub me: u64,
    /// The leader of each shard, from shard 1 on; 0 if it is unknown.
    pub nodes: Vec<u64>,
}

impl PartitionLayout {
    /// How many partitions with lower numbers have the same node as this one.
    pub(crate) fn neighbours_before(&self, number: usize) -> usize {
        let home = self.homes.get(number);
        self.homes.iter().take(number).filter(|other| Some(*other) == home).count()
    }
}

impl Partitioning {
    /// One partition with all shards.
    pub const WHOLE: Self = Self { partitions: 1, layout: None };

    /// A partitioning that ignores which nodes lead the shards.
    #[must_use]
    pub fn plain(partitions: u32) -> Self {
        Self { partitions: partitions.max(1), layout: None }
    }

    pub(crate) fn with_layout(layout: PartitionLayout) -> Self {
        let partitions = u32::try_from(layout.homes.len()).unwrap_or(u32::MAX).max(1);
        Self { partitions, layout: Some(Arc::new(layout)) }
    }

    /// Partitions with equally many shards, each on the node that leads most of them. The first is on the node that
    /// decides.
    pub(crate) fn beside(leaders: &ShardLeaders, partitions: u32) -> Self {
        if partitions <= 1 {
            return Self::WHOLE;
        }
        let mut unassigned: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for (shard, leader) in leaders.nodes.iter().enumerate() {
            unassigned.entry(*leader).or_default().push(shard);
        }
        let mut shards = vec![0; leaders.nodes.len()];
        let (mut homes, mut gaps) = (Vec::new(), Vec::new());
        for number in 0..partitions {
            let size = (shards.len() + (partitions - 1 - number) as usize) / partitions as usize;
            let most = unassigned.iter().max_by_key(|(node, led)| (led.len(), Reverse(**node)));
            let home = if number == 0 { leaders.me } else { most.map_or(0, |(node, _)| *node) };
            let led = unassigned.entry(home).or_default();
            let own = led.split_off(led.len().saturating_sub(size));
            gaps.extend(std::iter::repeat_n(number, size - own.len()));
            own.into_iter().for_each(|shard| shards[shard] = number);
            homes.push(home);
        }
        for (shard, number) in unassigned.into_values().flatten().zip(gaps) {
            shards[shard] = number;
        }
        Self::with_layout(PartitionLayout { homes, shards })
    }

    /// As many partitions beside these leaders, if enough shards gain by that.
    pub(crate) fn improved_for(&self, leaders: &ShardLeaders) -> Option<Self> {
        let other = Self::beside(leaders, self.partitions);
        let gain = other.at_home(leaders).saturating_sub(self.at_home(leaders));
        (gain > 0 && gain * GAIN_SHARE >= leaders.nodes.len()).then_some(other)
    }

    /// The number of shards whose leader has their partition.
    fn at_home(&self, leaders: &ShardLeaders) -> usize {
        let home = |shard| match self.partition_of(shard) {
            0 => Some(leaders.me),
            number => self.home(number),
        };
        let shards = (1..).map(ShardId).zip(&leaders.nodes);
        shards.filter(|(shard, leader)| home(*shard) == Some(**leader)).count()
    }

    /// The number of partitions: at least 1.
    #[must_use]
    pub fn partitions(&self) -> u32 {
        self.partitions
    }

    /// The partition that has a shard's tasks.
    #[must_use]
    pub fn partition_of(&self, shard: ShardId) -> u32 {
        let listed = self.layout().and_then(|l| l.shards.get((shard.0 as usize).checked_sub(1)?));
        listed.copied().unwrap_or(shard.0) % self.partitions
    }

    /// The node that is to have a partition. None for the first, which all nodes must find without a plan.
    pub(crate) fn home(&self, number: u32) -> Option<u64> {
        let home = self.layout()?.homes.get(number as usize)?;
        (number > 0 && *home != 0).then_some(*home)
    }

    pub(crate) fn layout(&self) -> Option<&PartitionLayout> {
        self.layout.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn leaders(me: u64, nodes: &[u64]) -> ShardLeaders {
        ShardLeaders { me, nodes: nodes.to_vec() }
    }

    #[test]
    fn partitions_are_placed_on_the_nodes_that_lead_their_shards() {
        for me in 1..=3 {
            let leaders = leaders(me, &[1, 2, 3, 1]);
            assert_eq!(Partitioning::beside(&leaders, 4).at_home(&leaders), 4);
            assert_eq!(Partitioning::beside(&leaders, 2).at_home(&leaders), 3);
        }
        let layout = PartitionLayout { homes: vec![1, 2, 1, 2, 2], shards: Vec::new() };
        assert_eq!([0, 1, 2, 3, 4].map(|number| layout.neighbours_before(number)), [0, 0, 1, 1, 2]);
        let many = leaders(2, &[1, 2, 3].repeat(16));
        assert_eq!(Partitioning::beside(&many, 8).at_home(&many), 44);
    }

    #[test]
    fn partitions_follow_leaders_if_enough_of_them_moved() {
        let mut leaders = leaders(1, &[1, 2, 3, 4].repeat(4));
        let partitioning = Partitioning::plain(4).improved_for(&leaders).expect("a layout");
        assert_eq!(partitioning.improved_for(&leaders), None);
        leaders.nodes.swap(0, 1);
        let followed = partitioning.improved_for(&leaders).expect("two of 16 gain");
        assert_eq!(followed.at_home(&leaders), 16);
        leaders.nodes[..4].copy_from_slice(&[1, 2, 3, 3]);
        assert_eq!(
            partitioning.improved_for(&leaders),
            None,
            "no partition has room for the shard"
        );
        leaders.nodes.fill(0);
        assert_eq!(partitioning.improved_for(&leaders), None, "an election is no reason");
    }

    #[test]
    fn every_shard_maps_to_a_partition_even_with_an_inconsistent_layout() {
        let layout = |homes: &[u64], shards: &[u32]| {
            Partitioning::with_layout(PartitionLayout {
                homes: homes.into(),
                shards: shards.into(),
            })
        };
        let odd = layout(&[1, 0], &[1, 7]);
        assert_eq!([0, 1, 2, 3, 4].map(|shard| odd.partition_of(ShardId(shard))), [0, 1, 1, 1, 0]);
        assert_eq!([0, 1, 2].map(|number| odd.home(number)), [None; 3]);
        assert_eq!(layout(&[], &[3]).partition_of(ShardId(1)), 0);
    }

    proptest! {
        /// Each partition gets the same part of a rate limit, and of the polls.
        #[test]
        fn partitions_have_equally_many_shards(
            nodes in prop::collection::vec(0..6_u64, 1..70), me in 1..6_u64, partitions in 1..9_u32
        ) {
            let leaders = leaders(me, &nodes);
            let partitioning = Partitioning::beside(&leaders, partitions);
            let mut sizes = vec![0; partitions as usize];
            for (shard, _) in (1..).zip(&nodes) {
                sizes[partitioning.partition_of(ShardId(shard)) as usize] += 1;
            }
            let least = nodes.len() / sizes.len();
            prop_assert!(sizes.iter().all(|size| (least..=least + 1).contains(size)), "{sizes:?}");
            prop_assert_eq!(partitioning.improved_for(&leaders), None);
        }
    }
}
