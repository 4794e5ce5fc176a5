//! Detects that the newest manifest has this cluster's ID, but was written from other logs. Two clusters share an ID if
//! one was started from a copy of the other's data directories.

use everspan_backup_format::{LogPosition, Manifest, ManifestKind, ShardPosition};
use everspan_meta::{Snapshot, StoreClaim, StoreName};
use everspan_objects::ObjectStore;
use everspan_shard::ShardLogReport;
use everspan_types::{ShardId, Time};

use super::{
    context::{Context, RoundError},
    cut::ClusterCut,
};
use crate::{
    ownership::{StoreWriter, store_writer},
    restore_points::{RestorePointError, Timeline},
};

/// The backup epoch that a cluster records as its own once its logs have diverged from the backup. Every manifest has a
/// later epoch.
pub(super) const DIVERGED_EPOCH: u64 = 0;

/// Whether a shard's log has diverged from the newest manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Divergence {
    /// The shard's log never had the entry that the newest manifest names. A log that had the entry and has freed it
    /// does not count.
    Certain,
    /// Not known yet: the shard's log reached the index that the manifest names only after the log's state was
    /// reported. The next report has that entry's fingerprint.
    Undecided,
}

/// Finds the first shard whose log has, or may have, diverged from the manifest `last`.
pub(super) fn diverged_shard(
    last: &Manifest,
    cut: &ClusterCut,
    meta: &Snapshot,
) -> Option<(ShardId, Divergence)> {
    last.shards.iter().enumerate().find_map(|(at, stored)| {
        let ShardPosition { shard, index, fingerprint, .. } = *stored;
        let (Some(reached), Some(log)) = (cut.shards.get(at), cut.log_report.shards.get(at)) else {
            return Some((shard, Divergence::Certain));
        };
        let is_renewed = meta.renewed.get(&shard).is_some_and(|renewal| renewal.log().0 >= index);
        let found = divergence(LogPosition { index, fingerprint }, log, reached.index);
        Some((shard, found.filter(|_| !is_renewed)?))
    })
}

/// Builds the takeover manifest of a cluster after `everspan recover`, if its logs contain everything in `newest`: the
/// same log positions, in the next epoch. The snapshots stay valid, so standbys keep following. Returns `None` for any
/// other cluster.
pub(super) async fn lossless_take_over(
    context: &Context,
    store: &ObjectStore,
    newest: &Manifest,
) -> Result<Option<Manifest>, RoundError> {
    let meta = context.placement.meta.snapshot().clone();
    let writer = store_writer(meta.cluster_id, meta.role.writes(), newest, newest.number);
    let is_recovered = meta.claim(&StoreName::Backup).is_some_and(StoreClaim::is_recovered);
    if !is_recovered || writer != StoreWriter::This {
        return Ok(None);
    }
    // `newest` may only stand for an unreadable manifest.
    let stored = match Timeline::new(store.clone()).manifest(newest.number).await {
        Err(RestorePointError::Fault(_)) => return Ok(None),
        read => read?,
    };
    let kept: Vec<_> = stored.shards.iter().map(|at| (at.shard, at.index)).collect();
    let log_report = context.placement.shards.report_logs(&kept).await;
    let logs = log_report.map_err(|void| RoundError::Void(void.into_error()))?.shards;
    let has_all = logs.len() >= stored.shards.len()
        && stored.shards.iter().zip(&logs).all(|(at, log)| {
            let entry = LogPosition { index: at.index, fingerprint: at.fingerprint };
            divergence(entry, log, log.index).is_none()
        });
    Ok(has_all.then(|| Manifest {
        number: stored.number + 1,
        previous: stored.number,
        epoch: stored.epoch + 1,
        writer: context.writer(),
        kind: ManifestKind::TakeOver,
        segments: Vec::new(),
        ..stored
    }))
}

/// The time of the last manifest whose changes are all in a recovered cluster's logs. `None` if that manifest is
/// `newest`, or cannot be determined.
pub(super) async fn last_common_restore_point(
    context: &Context,
    timeline: &Timeline,
    newest: &Manifest,
) -> Option<Time> {
    let logs = context.placement.shards.report_logs(&[]).await.ok()?.shards;
    if has_entries(context, &logs, newest).await {
        return None;
    }
    let (mut common, mut lacked) = (timeline.kept_from().await.ok()?.max(1), newest.number);
    while common + 1 < lacked {
        let middle = timeline.manifest(common.midpoint(lacked)).await.ok()?;
        if middle.epoch < newest.epoch || has_entries(context, &logs, &middle).await {
            common = middle.number;
        } else {
            lacked = middle.number;
        }
    }
    Some(timeline.manifest(common).await.ok()?.taken_at)
}

/// False if a shard's log never had the entry that `manifest` names. Unlike `report_logs`, this frees no log entries.
async fn has_entries(context: &Context, logs: &[ShardLogReport], manifest: &Manifest) -> bool {
    for at in &manifest.shards {
        let log = logs.iter().find(|log| log.shard == at.shard && log.index >= at.index);
        let Some(log) = log else { return false };
        let (shards, last) = (&context.placement.shards, log.index.min(at.index + 1));
        if let Ok(Ok(piece)) = shards.read_rows_on(log.leader, at.shard, at.index, last).await {
            let entry = |fingerprint| LogPosition { index: at.index, fingerprint };
            if !entry(piece.after_fingerprint).is_same_entry(entry(at.fingerprint)) {
                return false;
            }
        }
    }
    true
}

/// Checks whether a shard's `log` has diverged from `stored`, the log entry that a manifest names. `reached` is the
/// log's index at the cut (consistent point) taken after `log` was reported.
fn divergence(stored: LogPosition, log: &ShardLogReport, reached: u64) -> Option<Divergence> {
    let own = LogPosition { index: stored.index, fingerprint: log.kept_fingerprint };
    if reached < stored.index || !own.is_same_entry(stored) {
        return Some(Divergence::Certain);
    }
    (log.index < stored.index).then_some(Divergence::Undecided)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_diverges_from_manifest_if_entry_is_missing_or_differs() {
        let of = |index, kept_fingerprint, reached| {
            let (shard, leader) = (ShardId(1), 1);
            let log =
                ShardLogReport { shard, leader, index, changed_at: 0, first: 0, kept_fingerprint };
            divergence(LogPosition { index: 4, fingerprint: 7 }, &log, reached)
        };
        assert_eq!(of(4, 7, 9), None);
        assert_eq!(of(9, 0, 9), None, "the log has freed the entry");
        assert_eq!(of(4, 8, 4), Some(Divergence::Certain));
        assert_eq!(of(3, 0, 3), Some(Divergence::Certain));
        assert_eq!(of(3, 0, 4), Some(Divergence::Undecided));
    }
}
