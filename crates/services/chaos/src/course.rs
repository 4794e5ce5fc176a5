//! Chooses the next fault.

use std::{collections::BTreeSet, time::Duration};

use everspan_admin_api::{Cluster, Shard};

use crate::{
    draw::Draw,
    fault::{Breakage, FaultKind, PlannedFault},
};

/// Most shards with slots. With more, the course merges shards instead of splitting them.
const SHARDS_MAX: usize = 8;
/// Bounds of the delay of a sync, in milliseconds.
const SYNC_DELAY_MS: (u64, u64) = (50, 400);
/// Bounds of how far a clock is ahead, in seconds.
const CLOCK_AHEAD_S: (u64, u64) = (2, 15);
/// From this draw on, the clock of a node with peers is ahead by as many hours instead.
const CLOCK_HOURS_MIN: u64 = 8;
/// Bounds of the time that a fault lasts, in parts of a hundred of the time between two faults.
const LASTS_PERCENT: (u64, u64) = (30, 70);

/// True if every node answers, and every shard has a leader and all of its replicas.
#[must_use]
pub fn is_whole(cluster: &Cluster) -> bool {
    let has_all = |shard: &Shard| {
        shard.leader != 0
            && shard.is_settled
            && shard.wanted.iter().all(|node| shard.close.contains(node))
    };
    cluster.meta_leader != 0
        && !cluster.shards.is_empty()
        && cluster.members().all(|node| node.is_there)
        && cluster.shards.iter().all(has_all)
}

/// True if every shard and the meta group have a majority without these nodes.
#[must_use]
pub fn survives(cluster: &Cluster, lost: &BTreeSet<u64>) -> bool {
    let has_majority = |voters: &[u64], present: &dyn Fn(&u64) -> bool| {
        let left = voters.iter().filter(|node| !lost.contains(node) && present(node)).count();
        left * 2 > voters.len()
    };
    let voters: Vec<u64> =
        cluster.members().filter(|node| node.is_meta_voter).map(|node| node.id).collect();
    let is_there = |id: &u64| cluster.nodes.iter().any(|node| node.id == *id && node.is_there);
    has_majority(&voters, &is_there)
        && cluster
            .shards
            .iter()
            .all(|shard| has_majority(&shard.voters, &|node| shard.close.contains(node)))
}

/// Draws faults from a seed. Every kind occurs once before any repeats.
#[derive(Clone, Debug)]
pub struct Course {
    draw: Draw,
    kinds: Vec<FaultKind>,
    due: Vec<FaultKind>,
    every: Duration,
}

impl Course {
    /// A course of these kinds. `every` is the time from one fault to the next.
    #[must_use]
    pub fn new(seed: u64, kinds: Vec<FaultKind>, every: Duration) -> Self {
        Self { draw: Draw::new(seed), kinds, due: Vec::new(), every }
    }

    /// The next fault, or `None` while the cluster could not tolerate it. The sequence then does not advance.
    pub fn next(&mut self, cluster: &Cluster) -> Option<PlannedFault> {
        if !is_whole(cluster) {
            return None;
        }
        let mut later = self.clone();
        let fault = later.draw(cluster)?;
        let lost = fault.broken_node().into_iter().collect();
        if !survives(cluster, &lost) {
            return None;
        }
        *self = later;
        Some(fault)
    }

    fn draw(&mut self, cluster: &Cluster) -> Option<PlannedFault> {
        if self.due.is_empty() {
            self.due.clone_from(&self.kinds);
            self.draw.shuffle(&mut self.due);
        }
        let kind = self.due.pop()?;
        // The same draws for each kind, so that the next fault does not depend on the state of the cluster.
        let nodes: Vec<u64> = cluster.members().map(|node| node.id).collect();
        let mut node = *self.draw.one_of(&nodes)?;
        let percent = self.draw.within(LASTS_PERCENT.0..=LASTS_PERCENT.1);
        let delay = self.draw.within(SYNC_DELAY_MS.0..=SYNC_DELAY_MS.1);
        let ahead = self.draw.within(CLOCK_AHEAD_S.0..=CLOCK_AHEAD_S.1);
        let mut choice = Draw::new(self.draw.within(0..=u64::MAX - 1));
        let mut lasts = self.every * u32::try_from(percent).unwrap_or(0) / 100;
        let breakage = match kind {
            FaultKind::Kill => Breakage::Kill,
            FaultKind::Pause => Breakage::Pause,
            FaultKind::Cut => Breakage::Cut { can_receive: false, can_send: false },
            FaultKind::Mute => Breakage::Cut { can_receive: true, can_send: false },
            FaultKind::Deaf => Breakage::Cut { can_receive: false, can_send: true },
            FaultKind::Link => {
                let others: Vec<u64> =
                    nodes.iter().copied().filter(|other| *other != node).collect();
                Breakage::Link(*choice.one_of(&others)?)
            }
            FaultKind::Lossy => Breakage::Lossy,
            FaultKind::Starve => Breakage::Starve,
            FaultKind::SlowDisk => Breakage::SlowDisk(Duration::from_millis(delay)),
            FaultKind::FullDisk => Breakage::FullDisk,
            FaultKind::EmptyDisk => Breakage::EmptyDisk,
            FaultKind::DamagedLog => Breakage::DamagedLog,
            FaultKind::OldDisk => Breakage::OldDisk,
            FaultKind::DamagedRows => Breakage::DamagedRows,
            FaultKind::Clock if ahead >= CLOCK_HOURS_MIN && nodes.len() > 1 => {
                Breakage::ClockAhead(Duration::from_secs(ahead * 3_600))
            }
            FaultKind::Clock => Breakage::ClockAhead(Duration::from_secs(ahead)),
            FaultKind::Leader => {
                lasts = Duration::ZERO;
                let shard = choice.one_of(&cluster.shards)?;
                let mut others = shard.close.clone();
                others.retain(|node| *node != shard.leader);
                node = *choice.one_of(&others)?;
                Breakage::Lead(shard.id)
            }
            FaultKind::Split => {
                (lasts, node) = (Duration::ZERO, 0);
                let is_busy =
                    |id: u32| cluster.moves.iter().any(|slots| slots.from == id || slots.to == id);
                let mut holders: Vec<&Shard> =
                    cluster.shards.iter().filter(|shard| shard.slots > 1).collect();
                let is_full = holders.len() >= SHARDS_MAX;
                holders.retain(|shard| !is_busy(shard.id));
                let shard = choice.one_of(&holders)?.id;
                if is_full { Breakage::Merge(shard) } else { Breakage::Split(shard) }
            }
        };
        Some(PlannedFault { kind, breakage, node, lasts })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use everspan_admin_api::Node;

    use super::*;

    /// A cluster in which all is well.
    pub(crate) fn cluster(nodes: u64) -> Cluster {
        let shard = |id| {
            let replicas: Vec<u64> =
                (0..nodes.min(3)).map(|n| (u64::from(id) + n) % nodes + 1).collect();
            Shard {
                id,
                leader: replicas[0],
                wanted: replicas.clone(),
                voters: replicas.clone(),
                close: replicas,
                is_settled: true,
                slots: 4_096,
                ..Shard::default()
            }
        };
        let node = |id| Node {
            id,
            state: "up".into(),
            is_there: true,
            is_meta_voter: id <= 5,
            ..Node::default()
        };
        Cluster {
            meta_leader: 1,
            nodes: (1..=nodes).map(node).collect(),
            shards: (1..=4).map(shard).collect(),
            ..Cluster::default()
        }
    }

    fn course(seed: u64) -> Course {
        Course::new(seed, FaultKind::ALL.to_vec(), Duration::from_secs(10))
    }

    #[test]
    fn fault_sequence_is_deterministic_per_seed_and_covers_every_kind() {
        let draw = |seed| {
            let mut course = course(seed);
            let faults = std::iter::repeat_with(|| course.next(&cluster(3)));
            faults.flatten().take(3 * FaultKind::ALL.len()).collect::<Vec<_>>()
        };
        let faults = draw(7);
        assert_eq!(faults, draw(7));
        assert_ne!(faults, draw(8));
        for round in faults.chunks(FaultKind::ALL.len()) {
            let kinds: BTreeSet<FaultKind> = round.iter().map(|fault| fault.kind).collect();
            assert_eq!(kinds.len(), FaultKind::ALL.len());
        }
        for fault in &faults {
            let has_end = !matches!(fault.kind, FaultKind::Leader | FaultKind::Split);
            assert_eq!(has_end, !fault.lasts.is_zero());
            assert!(fault.lasts < Duration::from_secs(10));
        }
    }

    #[test]
    fn no_fault_is_injected_while_cluster_is_degraded() {
        let mut absent = cluster(3);
        absent.nodes[1].is_there = false;
        let mut lagging = cluster(3);
        lagging.shards[2].close.pop();
        let mut unled = cluster(3);
        unled.shards[0].leader = 0;
        let (mut waiting, mut other) = (course(3), course(3));
        for broken in [absent, lagging, unled] {
            assert_eq!(waiting.next(&broken), None);
        }
        assert_eq!(waiting.next(&cluster(3)), other.next(&cluster(3)), "the course waited");
    }

    #[test]
    fn injected_faults_always_leave_a_majority() {
        let whole = cluster(5);
        assert!(survives(&whole, &[2].into()));
        assert!(!survives(&whole, &[2, 3].into()), "a shard has two of three replicas there");
        let two = cluster(2);
        let mut course = course(5);
        for _ in 0..100 {
            let fault = course.next(&two);
            assert!(fault.is_none_or(|fault| fault.broken_node().is_none()));
        }
    }

    #[test]
    fn split_fault_merges_shards_once_there_are_many() {
        let mut many = cluster(3);
        let first = many.shards[0].clone();
        many.shards = (1..=8).map(|id| Shard { id, ..first.clone() }).collect();
        let mut course = Course::new(1, vec![FaultKind::Split], Duration::from_secs(1));
        let fault = course.next(&many).expect("all is well");
        assert!(matches!(fault.breakage, Breakage::Merge(_)), "{fault:?}");
    }
}
