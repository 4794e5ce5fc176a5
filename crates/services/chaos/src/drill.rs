//! Drills on a running cluster: what each node does in them, when they may begin, and when they have to end.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_admin_api::Cluster;
use serde::{Deserialize, Serialize};

use crate::course::{is_whole, survives};

/// What happens to the nodes of a drill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrillKind {
    /// They lead nothing, and take no new work.
    StepBack,
    /// No traffic passes between them and the other nodes.
    CutOff,
    /// They stop in good order, and start again.
    Stop,
    /// Their links to this node are down.
    CutLink(u64),
    /// Their disks are slow.
    SlowDisk,
    /// Their connections stall again and again.
    Lossy,
    /// They stop, set their data aside, and return as new incarnations.
    EmptyDisk,
    /// They end without warning, and start again at once.
    Kill,
    /// They get a processor only now and then.
    Starve,
    /// They treat the rows of their shards as damaged.
    DamagedRows,
    /// Like `EmptyDisk`, once they have found a flipped bit in a copy of their logs.
    DamagedLog,
    /// Like `EmptyDisk`, once another node has shown that a stand-in for their logs lacks writes.
    OldDisk,
}

impl DrillKind {
    /// True if the nodes return as new incarnations.
    #[must_use]
    pub fn loses_log(self) -> bool {
        matches!(self, Self::EmptyDisk | Self::DamagedLog | Self::OldDisk)
    }
}

/// A drill, as all nodes of the cluster know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drill {
    pub id: u64,
    pub kind: DrillKind,
    /// The nodes that fail.
    pub nodes: BTreeSet<u64>,
    pub lasts_ms: u64,
}

/// What one node does in a drill.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DrillPart {
    /// It only counts its calls.
    Watch,
    StepBack,
    /// It blocks all traffic to and from these nodes. So the nodes that can still be reached keep the cut, and can
    /// end it.
    CutOff(BTreeSet<u64>),
    SlowDisk,
    /// Like `CutOff`, but the cut comes and goes.
    Lossy(BTreeSet<u64>),
    Starve,
    DamagedRows,
    Stop,
}

/// Why a drill may not begin.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DrillRefusal {
    #[error("there is no node {0}")]
    UnknownNode(u64),
    #[error("no node is in this zone")]
    EmptyZone,
    #[error("node {0} cannot monitor a drill that targets it: use the address of another node")]
    OwnFailure(u64),
    #[error("nodes do not respond: {}", list(.0))]
    Absent(Vec<u64>),
    #[error("drills.enabled is not set on these nodes: {}; its variable is EVERSPAN_DRILLS_ENABLED", list(.0))]
    Disabled(Vec<u64>),
    #[error("a replica is missing, or a shard is moving: see `everspan cluster status`")]
    Incomplete,
    #[error("a shard or the metadata Raft group would lose its majority")]
    NoMajority,
}

fn list(nodes: &[u64]) -> String {
    nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

impl Drill {
    /// How long the nodes fail.
    #[must_use]
    pub fn lasts(&self) -> Duration {
        Duration::from_millis(self.lasts_ms)
    }

    /// The part of a node.
    #[must_use]
    pub fn part(&self, node: u64) -> DrillPart {
        match (self.kind, self.nodes.contains(&node)) {
            (DrillKind::StepBack, true) => DrillPart::StepBack,
            (DrillKind::Stop | DrillKind::Kill, true) => DrillPart::Stop,
            (kind, true) if kind.loses_log() => DrillPart::Stop,
            (DrillKind::Starve, true) => DrillPart::Starve,
            (DrillKind::DamagedRows, true) => DrillPart::DamagedRows,
            (DrillKind::CutOff, false) => DrillPart::CutOff(self.nodes.clone()),
            (DrillKind::CutLink(end), _) if end == node => DrillPart::CutOff(self.nodes.clone()),
            (DrillKind::SlowDisk, true) => DrillPart::SlowDisk,
            (DrillKind::Lossy, false) => DrillPart::Lossy(self.nodes.clone()),
            _ => DrillPart::Watch,
        }
    }

    /// True if the drill cannot reach its nodes, or callers of these nodes have to expect errors.
    #[must_use]
    pub fn loses(&self, node: u64) -> bool {
        !matches!(self.kind, DrillKind::StepBack | DrillKind::SlowDisk | DrillKind::DamagedRows)
            && self.nodes.contains(&node)
    }

    /// Checks that the cluster can tolerate this drill now, with node `me` as its supervisor.
    ///
    /// # Errors
    /// Why not.
    pub fn check(&self, cluster: &Cluster, me: u64) -> Result<(), DrillRefusal> {
        let members = || cluster.members();
        if let Some(unknown) = self.nodes.iter().find(|id| members().all(|node| node.id != **id)) {
            return Err(DrillRefusal::UnknownNode(*unknown));
        }
        if self.nodes.is_empty() {
            return Err(DrillRefusal::EmptyZone);
        }
        if self.nodes.contains(&me) {
            return Err(DrillRefusal::OwnFailure(me));
        }
        let absent: Vec<u64> =
            members().filter(|node| !node.is_there).map(|node| node.id).collect();
        if !absent.is_empty() {
            return Err(DrillRefusal::Absent(absent));
        }
        let unwilling: Vec<u64> =
            members().filter(|node| !node.is_breakable).map(|node| node.id).collect();
        if !unwilling.is_empty() {
            return Err(DrillRefusal::Disabled(unwilling));
        }
        if !is_whole(cluster) {
            return Err(DrillRefusal::Incomplete);
        }
        if !survives(cluster, &self.nodes) {
            return Err(DrillRefusal::NoMajority);
        }
        Ok(())
    }
}

/// The outcomes of calls, summed up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallTotals {
    /// Calls that failed because of the cluster, not because of the request itself.
    pub failed: u64,
    /// Microseconds that the longest call took.
    longest_us: u64,
    /// Numbers of calls, by the time that they took: four classes for each doubling.
    classes: BTreeMap<u8, u64>,
}

impl CallTotals {
    /// Adds a call.
    pub fn add(&mut self, took: Duration, has_failed: bool) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1);
        self.longest_us = self.longest_us.max(micros);
        self.failed += u64::from(has_failed);
        // At most 256.
        let class = (micros as f64).log2() * 4.0;
        *self.classes.entry(class as u8).or_default() += 1;
    }

    /// Adds the calls of another node.
    pub fn merge(&mut self, other: &Self) {
        self.longest_us = self.longest_us.max(other.longest_us);
        self.failed += other.failed;
        for (class, count) in &other.classes {
            *self.classes.entry(*class).or_default() += count;
        }
    }

    /// Number of calls.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.classes.values().sum()
    }

    /// How long the longest call took.
    #[must_use]
    pub fn longest(&self) -> Duration {
        Duration::from_micros(self.longest_us)
    }

    /// The median duration of the calls. It may exceed the exact value by up to a fifth.
    #[must_use]
    pub fn median(&self) -> Duration {
        let half = self.count().div_ceil(2);
        let mut seen = 0;
        let class = self.classes.iter().find(|(_, count)| {
            seen += *count;
            seen >= half
        });
        let Some((class, _)) = class.filter(|_| half > 0) else { return Duration::ZERO };
        let end = 2_f64.powf((f64::from(*class) + 1.0) / 4.0);
        Duration::from_micros(end as u64).min(self.longest())
    }
}

/// Why a drill has to end early; `None` if it may continue. `missing` are nodes that do not answer, and are not in the
/// drill.
#[must_use]
pub fn reason_to_end(calls: &CallTotals, failures_max: u64, missing: &[u64]) -> Option<String> {
    if let Some(node) = missing.first() {
        return Some(format!("node {node} does not respond, and is not in the drill"));
    }
    (calls.failed > failures_max).then(|| format!("{} calls failed", calls.failed))
}

/// A request from a drill's supervising node to the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrillPeerRequest {
    /// Take part in this drill, which begins soon.
    Join(Drill),
    /// End the drill with this ID.
    End(u64),
    /// Report the progress of the drill with this ID.
    Describe(u64),
    /// Like `Describe`, with [`DrillPeerResponse::Measured`].
    Measure(u64),
}

/// An answer to that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrillPeerResponse {
    Done,
    /// The node does not take part, for this reason.
    Refused(String),
    /// The drill is running. Carries the outcomes of the node's calls.
    On(CallTotals),
    /// The drill is over, or never was.
    Over,
    /// Like `On`, with the [`crate::Suffering`] of the node's callers.
    Measured(CallTotals, Duration),
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_types::golden::MessageSamples;

    use super::*;
    use crate::course::tests::cluster;

    fn drill(kind: DrillKind, nodes: &[u64]) -> Drill {
        Drill { id: 7, kind, nodes: nodes.iter().copied().collect(), lasts_ms: 60_000 }
    }

    /// The encoding that all releases use.
    #[test]
    fn golden_drill_message_encoding_is_unchanged() {
        let join = |kind| DrillPeerRequest::Join(drill(kind, &[2, 3]));
        let kinds = [DrillKind::StepBack, DrillKind::CutOff, DrillKind::Stop];
        MessageSamples::default()
            .and(kinds.map(join))
            .and([DrillPeerRequest::End(7), DrillPeerRequest::Describe(7)])
            .and([DrillKind::CutLink(1), DrillKind::SlowDisk, DrillKind::Lossy].map(join))
            .and([DrillPeerRequest::Measure(7)])
            .and(
                [DrillKind::EmptyDisk, DrillKind::Kill, DrillKind::Starve, DrillKind::DamagedRows]
                    .map(join),
            )
            .and([DrillKind::DamagedLog, DrillKind::OldDisk].map(join))
            .check(env!("CARGO_MANIFEST_DIR"), "drill-questions");
        let mut calls = CallTotals::default();
        calls.add(Duration::from_millis(3), true);
        MessageSamples::default()
            .and([DrillPeerResponse::Done, DrillPeerResponse::Refused("no".into())])
            .and([DrillPeerResponse::On(calls.clone()), DrillPeerResponse::Over])
            .and([DrillPeerResponse::Measured(calls, Duration::from_secs(2))])
            .check(env!("CARGO_MANIFEST_DIR"), "drill-answers");
    }

    #[test]
    fn network_isolation_drill_is_enforced_by_peers_of_the_isolated_node() {
        let cut = drill(DrillKind::CutOff, &[2]);
        assert_eq!(cut.part(1), DrillPart::CutOff([2].into()));
        assert_eq!(cut.part(2), DrillPart::Watch);
        assert_eq!(drill(DrillKind::Stop, &[2]).part(2), DrillPart::Stop);
        assert_eq!(drill(DrillKind::StepBack, &[2]).part(1), DrillPart::Watch);
    }

    #[test]
    fn drill_requires_healthy_cluster_with_drills_enabled() {
        let mut whole = cluster(3);
        let stop = drill(DrillKind::Stop, &[2]);
        let refused = |drill: &Drill, cluster: &Cluster, me| {
            drill.check(cluster, me).unwrap_err().to_string()
        };
        assert!(refused(&stop, &whole, 1).contains("drills.enabled is not set on these nodes: 1"));
        whole.nodes.iter_mut().for_each(|node| node.is_breakable = true);
        let drained =
            everspan_admin_api::Node { id: 4, state: "draining".into(), ..Default::default() };
        whole.nodes.push(drained);
        assert_eq!(stop.check(&whole, 1), Ok(()));
        assert!(refused(&stop, &whole, 2).contains("another node"));
        assert!(refused(&drill(DrillKind::Stop, &[9]), &whole, 1).contains("no node 9"));
        assert!(refused(&drill(DrillKind::CutOff, &[]), &whole, 1).contains("zone"));
        let two = drill(DrillKind::CutOff, &[2, 3]);
        assert!(refused(&two, &whole, 1).contains("lose its majority"));
        whole.shards[1].close.pop();
        assert!(refused(&stop, &whole, 1).contains("a replica is missing"));
        whole.nodes[2].is_there = false;
        assert!(refused(&stop, &whole, 1).contains("nodes do not respond: 3"));
    }

    #[test]
    fn call_totals_of_several_nodes_are_merged() {
        let (mut one, mut other) = (CallTotals::default(), CallTotals::default());
        assert_eq!((one.count(), one.median()), (0, Duration::ZERO));
        for millis in [1, 2, 3, 4] {
            one.add(Duration::from_millis(millis), false);
        }
        other.add(Duration::from_secs(2), true);
        one.merge(&other);
        assert_eq!((one.count(), one.failed), (5, 1));
        assert_eq!(one.longest(), Duration::from_secs(2));
        let median = one.median();
        assert!(median >= Duration::from_millis(3) && median < Duration::from_micros(3_600));
    }

    #[test]
    fn drill_ends_early_on_failed_calls_or_missing_node() {
        let mut calls = CallTotals::default();
        calls.add(Duration::from_millis(1), true);
        assert_eq!(reason_to_end(&calls, 1, &[]), None);
        assert_eq!(reason_to_end(&calls, 0, &[]).as_deref(), Some("1 calls failed"));
        assert!(reason_to_end(&calls, 9, &[3]).is_some_and(|why| why.contains("node 3")));
    }
}
