//! Fits the shards of a backup into a cluster that was created with any number of shards.
//!
//! Each shard keeps its number and its slots. Missing shards are added, and further ones get no slots. A shard without
//! a row for its slots has the slots assigned when its cluster was created. So if the two initial layouts differ, each
//! shard gets such a row.

use std::collections::BTreeMap;

use bytes::Bytes;
use everspan_meta::{MemberState, with_explicit_slots};
use everspan_placement::Placement;
use everspan_shard::{SHARDS_MAX, initial_rows};
use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId, initial_replicas};

/// The initial and current shard counts of the cluster that wrote a backup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SourceLayout {
    founded: u32,
    pub(crate) shards: u32,
}

impl SourceLayout {
    pub(crate) fn new(founded: u32, shards: u32) -> Result<Self> {
        let most = founded.max(shards);
        if most > SHARDS_MAX {
            let what = format!("the backup has {most} shards, more than the {SHARDS_MAX} allowed");
            return Err(Error::invalid(what));
        }
        if founded == 0 {
            return Err(Error::invalid("the backup's cluster was created without shards"));
        }
        Ok(Self { founded, shards })
    }

    /// The backup's shards beyond this cluster's initial shard count, with the nodes on which to create them.
    pub(crate) fn added_shards(self, placement: &Placement) -> BTreeMap<ShardId, Vec<u64>> {
        let states = placement.meta.snapshot().states(&placement.initial_members);
        let up = states.into_iter().filter(|(_, state)| *state == MemberState::Up);
        let up: Vec<u64> = up.map(|(node, _)| node).collect();
        let added = (placement.founded + 1..=self.shards).map(ShardId);
        added.map(|id| (id, initial_replicas(&up, id))).collect()
    }

    /// The rows that record which slots (hash buckets of workflow IDs) a shard initially had in the backed-up cluster.
    /// They are written before the backup's rows. `None` if both clusters were created with the same shard count.
    pub(crate) fn first_rows(self, placement: &Placement, shard: ShardId) -> Option<Batch> {
        (self.founded != placement.founded).then(|| initial_rows(shard, self.founded))
    }

    /// Adapts the backup's metadata rows to this cluster. If the initial shard counts differ, it adds an explicit map
    /// from slots (hash buckets of workflow IDs) to shards.
    pub(crate) fn meta_rows(
        self,
        placement: &Placement,
        rows: Vec<(Bytes, Bytes)>,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        match self.founded == placement.founded {
            true => Ok(rows),
            false => with_explicit_slots(rows, self.founded),
        }
    }
}
