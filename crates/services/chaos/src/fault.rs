//! The faults of a cluster: their names and descriptions.

use std::{fmt, str::FromStr, time::Duration};

/// The hidden command that pauses a node.
pub const PAUSE_COMMAND: &str = "pause-process";

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A node ends at once, and starts again later.
    Kill,
    /// A node's process is suspended without noticing it.
    Pause,
    /// No traffic passes between a node and the others.
    Cut,
    /// A node's outgoing traffic is blocked.
    Mute,
    /// A node's incoming traffic is blocked.
    Deaf,
    /// No traffic passes between two nodes.
    Link,
    /// A node's connections stall again and again, as after lost packets.
    Lossy,
    /// A node gets a processor only now and then.
    Starve,
    /// The disk of a node is slow.
    SlowDisk,
    /// The disk of a node is full.
    FullDisk,
    /// A node returns with an empty disk.
    EmptyDisk,
    /// A node returns with a flipped bit in its log.
    DamagedLog,
    /// A node returns with an older copy of its disk.
    OldDisk,
    /// A node treats the rows of its shards as damaged.
    DamagedRows,
    /// The clock of a node is ahead.
    Clock,
    /// Another node leads a shard.
    Leader,
    /// A shard is split, or two are merged.
    Split,
}

impl FaultKind {
    /// All kinds.
    pub const ALL: [Self; 17] = [
        Self::Kill,
        Self::Pause,
        Self::Cut,
        Self::Mute,
        Self::Deaf,
        Self::Link,
        Self::Lossy,
        Self::Starve,
        Self::SlowDisk,
        Self::FullDisk,
        Self::EmptyDisk,
        Self::DamagedLog,
        Self::OldDisk,
        Self::DamagedRows,
        Self::Clock,
        Self::Leader,
        Self::Split,
    ];

    /// Its name in flags and reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Cut => "cut",
            Self::Mute => "mute",
            Self::Deaf => "deaf",
            Self::Link => "link",
            Self::Lossy => "lossy",
            Self::Starve => "starve",
            Self::SlowDisk => "slow-disk",
            Self::FullDisk => "full-disk",
            Self::EmptyDisk => "empty-disk",
            Self::DamagedLog => "damaged-log",
            Self::OldDisk => "old-disk",
            Self::DamagedRows => "damaged-rows",
            Self::Clock => "clock",
            Self::Leader => "leader",
            Self::Split => "split",
        }
    }
}

impl FromStr for FaultKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|kind| kind.name() == text).ok_or_else(|| {
            let names = Self::ALL.map(Self::name).join(", ");
            format!("{text:?} is not a known fault; the faults are {names}")
        })
    }
}

/// What exactly breaks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Breakage {
    Kill,
    Pause,
    /// Messages from or to the other nodes are held back.
    Cut {
        can_receive: bool,
        can_send: bool,
    },
    /// The link to this other node is down.
    Link(u64),
    Lossy,
    Starve,
    /// Each sync of the log takes longer.
    SlowDisk(Duration),
    FullDisk,
    EmptyDisk,
    DamagedLog,
    OldDisk,
    DamagedRows,
    ClockAhead(Duration),
    /// The node becomes the leader of this shard.
    Lead(u32),
    /// This shard gives half of its slots away.
    Split(u32),
    /// This shard gives all of its slots away.
    Merge(u32),
}

/// A fault of a local cluster, with its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedFault {
    pub kind: FaultKind,
    pub breakage: Breakage,
    /// The node that breaks, or that leads a shard afterwards; 0 if the fault is not about a node.
    pub node: u64,
    /// How long it lasts; zero if it has no end of its own.
    pub lasts: Duration,
}

impl PlannedFault {
    /// The node that cannot be expected to answer until the end.
    #[must_use]
    pub fn broken_node(&self) -> Option<u64> {
        match self.breakage {
            Breakage::ClockAhead(_)
            | Breakage::Link(_)
            | Breakage::Lead(_)
            | Breakage::Split(_)
            | Breakage::Merge(_) => None,
            _ => Some(self.node),
        }
    }
}

impl fmt::Display for PlannedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, lasts) = (self.node, Seconds(self.lasts));
        match &self.breakage {
            Breakage::Kill => write!(f, "node {node} is killed, and starts again in {lasts}"),
            Breakage::Pause => write!(f, "node {node} is paused for {lasts}"),
            Breakage::Cut { can_receive: true, .. } => {
                write!(f, "the other nodes receive no messages from node {node} for {lasts}")
            }
            Breakage::Cut { can_send: true, .. } => {
                write!(f, "node {node} receives no messages from the other nodes for {lasts}")
            }
            Breakage::Cut { .. } => {
                write!(f, "node {node} is cut off from the other nodes for {lasts}")
            }
            Breakage::Link(other) => {
                write!(f, "the link between nodes {node} and {other} is down for {lasts}")
            }
            Breakage::Lossy => write!(f, "the links of node {node} lose packets for {lasts}"),
            Breakage::Starve => write!(f, "node {node} is starved of CPU time for {lasts}"),
            Breakage::SlowDisk(delay) => {
                let delay = delay.as_millis();
                write!(f, "the disk of node {node} takes {delay} ms longer for {lasts}")
            }
            Breakage::FullDisk => write!(f, "the disk of node {node} is full for {lasts}"),
            Breakage::EmptyDisk => write!(f, "node {node} dies, and returns with an empty disk"),
            Breakage::DamagedLog => write!(f, "node {node} dies, and returns with a damaged log"),
            Breakage::OldDisk => write!(f, "node {node} dies, and returns with an older disk"),
            Breakage::DamagedRows => write!(f, "node {node} treats its records as damaged"),
            Breakage::ClockAhead(by) => {
                write!(f, "the clock of node {node} is {} ahead for {lasts}", Seconds(*by))
            }
            Breakage::Lead(shard) => write!(f, "node {node} takes over shard {shard}"),
            Breakage::Split(shard) => write!(f, "shard {shard} is split"),
            Breakage::Merge(shard) => write!(f, "shard {shard} is merged into another shard"),
        }
    }
}

/// A time in seconds, with one digit after the point where that digit is significant.
pub(crate) struct Seconds(pub(crate) Duration);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tenths = (self.0.as_millis() + 50) / 100;
        match tenths % 10 {
            0 => write!(f, "{} s", tenths / 10),
            rest => write!(f, "{}.{rest} s", tenths / 10),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_kind_names_round_trip() {
        for kind in FaultKind::ALL {
            assert_eq!(kind.name().parse(), Ok(kind));
        }
        let refused = "fire".parse::<FaultKind>();
        assert!(refused.is_err_and(|what| what.contains("slow-disk")));
    }

    #[test]
    fn fault_description_names_effect_node_and_duration() {
        let fault = |breakage| PlannedFault {
            kind: FaultKind::Mute,
            breakage,
            node: 2,
            lasts: Duration::from_millis(4_260),
        };
        for (breakage, line) in [
            (Breakage::Kill, "node 2 is killed, and starts again in 4.3 s"),
            (
                Breakage::Cut { can_receive: true, can_send: false },
                "the other nodes receive no messages from node 2 for 4.3 s",
            ),
            (
                Breakage::ClockAhead(Duration::from_secs(5)),
                "the clock of node 2 is 5 s ahead for 4.3 s",
            ),
        ] {
            assert_eq!(fault(breakage).to_string(), line);
        }
    }
}
