//! Determines the owner of the backup storage from its newest manifest.

use everspan_backup_format::Manifest;
use everspan_meta::TimelineEpoch;
use uuid::Uuid;

/// The error message for backup storage that is unexpectedly empty. The cluster then starts no new backup by itself.
pub(crate) const EMPTY_STORE: &str = "the backup storage is empty, although it has had the backup of this cluster. \
    Check that it is mounted. If its content is permanently lost, `everspan cluster promote --accept-loss` begins \
    a new backup, without any of the earlier restore points";

/// How the writer of the newest manifest relates to this cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreWriter {
    This,
    /// Another cluster that has taken over this cluster's backup, by starting a later epoch of it.
    Successor,
    /// A cluster with the same ID, and with changes that this one lacks.
    Duplicate,
    Other,
}

/// Determines how the cluster that wrote the manifest `newest` relates to the cluster with ID `me`. `writes` is the
/// backup timeline and epoch that `me` has recorded as its own. `number` is the highest manifest number, whose manifest
/// may be unreadable.
pub(crate) fn store_writer(
    me: Uuid,
    writes: Option<TimelineEpoch>,
    newest: &Manifest,
    number: u64,
) -> StoreWriter {
    let ours = writes.filter(|writes| writes.timeline == newest.timeline);
    match (newest.writer.cluster_id == me, ours) {
        (true, Some(ours)) if ours.epoch < newest.epoch => StoreWriter::Duplicate,
        (false, Some(ours)) if ours.epoch < newest.epoch => StoreWriter::Successor,
        // The role names a timeline from its second manifest on. So this cluster has written elsewhere since.
        (true, None) if writes.is_some() && newest.number > 1 => StoreWriter::Other,
        (true, _) => StoreWriter::This,
        (false, Some(_)) if newest.number < number => StoreWriter::This,
        (false, _) => StoreWriter::Other,
    }
}
