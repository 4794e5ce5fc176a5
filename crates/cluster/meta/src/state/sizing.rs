//! The stored state for automatic shard splits. The placement driver makes the decisions.

use std::{collections::BTreeMap, fmt};

use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId, SlotMove, Time, encode};
use serde::{Deserialize, Serialize};

use super::{Meta, VERSION};

/// The database key of the state of automatic shard splitting.
pub(crate) const SIZING: u8 = b's';

/// The stored state of automatic shard splitting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sizing {
    /// The number of shards that an operator last chose, by setting `shards.count` or by a merge.
    pub chosen: Option<ChosenCount>,
    /// Shards that are not split again for their size until they have doubled in size.
    pub holds: BTreeMap<ShardId, SizeHold>,
    pub last: Option<AutomaticSplit>,
    /// True from the start of the latest automatic split until the placement driver (the task that splits and moves
    /// shards) has measured the two resulting shards.
    pub is_unmeasured: bool,
    /// True from the end of a shard merge until the placement driver (the task that splits and moves shards) has
    /// recorded it in `chosen` and `holds`.
    pub is_merged: bool,
}

/// A number of shards that an operator chose, and the number of CPU cores that the cluster had then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChosenCount {
    pub shards: u32,
    pub cores: u32,
}

/// The size that a shard had when it was exempted from automatic splits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeHold {
    pub bytes: u64,
    /// Why the shard is not split for its size for now: true if it kept nearly all of its bytes in its last split, and
    /// false if an operator merged it.
    pub is_indivisible: bool,
}

/// A shard split that the cluster started by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutomaticSplit {
    pub at: Time,
    pub from: ShardId,
    pub to: ShardId,
    pub reason: SplitReason,
}

/// Why the cluster splits a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SplitReason {
    /// The cluster has too few shards for its CPU cores.
    Cores { cores: u32, shards: u32, desired: u32 },
    /// The shard has too many bytes of history.
    Size { bytes: u64, bytes_max: u64 },
}

impl fmt::Display for SplitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cores { cores, shards, desired } => {
                write!(f, "{cores} cores need {desired} shards instead of {shards}")
            }
            Self::Size { bytes, bytes_max } => {
                write!(f, "{bytes} bytes of history exceed shards.bytes_max ({bytes_max})")
            }
        }
    }
}

impl fmt::Display for AutomaticSplit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { from, to, reason, .. } = self;
        write!(f, "shard {from} into {from} and {to}, because {reason}")
    }
}

/// A decision on the number of shards, with the state on which it is based, so that an outdated decision is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resize {
    /// The cluster's initial number of shards.
    pub founded: u32,
    /// The version of the map of hash slots to shards when the decision was made.
    pub slots_version: u64,
    pub before: Option<Sizing>,
    pub after: Sizing,
    /// The shard split to start, if any: the hash slots that move, and the nodes on which a new shard starts.
    pub split: Option<(SlotMove, Vec<u64>)>,
}

impl Meta {
    /// Records a decision on the number of shards, and starts the shard split if the decision includes one.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if hash slots are moving or have moved since the decision, or a restore has begun. So two
    /// automatic splits never overlap, and none follows a merge that the driver has not seen.
    pub fn resize(&mut self, resize: Resize) -> Result<Batch> {
        let Resize { founded, slots_version, before, after, split } = resize;
        let is_current = self.snapshot.sizing == before
            && self.snapshot.moves.is_empty()
            && self.slots(founded).version == slots_version
            && self.snapshot.restore.is_none_or(|restore| restore.is_done);
        if !is_current {
            return Err(Error::FailedPrecondition("the shards have changed meanwhile".into()));
        }
        let mut batch = match split {
            Some((order, nodes)) => self.move_slots(founded, order, &nodes)?,
            None => Batch::default(),
        };
        self.put_sizing(after, &mut batch);
        Ok(batch)
    }

    /// Records that a shard was merged into another, so that automatic shard splitting takes that into account.
    pub(super) fn record_merge(&mut self, batch: &mut Batch) {
        if let Some(sizing) = self.snapshot.sizing.clone() {
            self.put_sizing(Sizing { is_merged: true, ..sizing }, batch);
        }
    }

    fn put_sizing(&mut self, sizing: Sizing, batch: &mut Batch) {
        batch.put(vec![SIZING], encode(VERSION, &sizing));
        self.snapshot.sizing = Some(sizing);
    }
}
