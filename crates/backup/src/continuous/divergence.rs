//! Notices that the newest manifest has this cluster's ID, but comes from other logs. Two clusters share an ID if one
//! began with a copy of the other's data directories.

use everspan_meta::Snapshot;
use everspan_timeline::{LogPosition, Manifest, ShardPosition};
use everspan_types::ShardId;

use super::cut::ClusterCut;

/// The epoch in the role of a cluster that has diverged. Every manifest has a later one.
pub(super) const DIVERGED_EPOCH: u64 = 0;

/// A shard whose log never had the entry that `last` names. A log that has only freed that entry does not count.
pub(super) fn diverged_shard(
    last: &Manifest,
    cut: &ClusterCut,
    meta: &Snapshot,
) -> Option<ShardId> {
    let has_diverged = |(at, stored): &(usize, &ShardPosition)| {
        let ShardPosition { shard, index, fingerprint, .. } = **stored;
        let (Some(reached), Some(log)) = (cut.shards.get(*at), cut.survey.shards.get(*at)) else {
            return true;
        };
        let own = LogPosition { index, fingerprint: log.kept_fingerprint };
        let is_renewed = meta.renewed.get(&shard).is_some_and(|renewal| renewal.log().0 >= index);
        !is_renewed
            && (reached.index < index || !own.is_same_entry(LogPosition { index, fingerprint }))
    };
    last.shards.iter().enumerate().find(has_diverged).map(|(_, stored)| stored.shard)
}
