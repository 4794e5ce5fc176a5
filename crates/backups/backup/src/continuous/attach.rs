//! Reads the backup storage to decide whether this cluster may write to it, and where the backup resumes.

use everspan_backup_format::{Manifest, ManifestKind, Progress, Writer, names};
use everspan_meta::{StoreClaim, TimelineEpoch};
use everspan_objects::ObjectStore;
use everspan_types::Time;
use tracing::warn;
use uuid::Uuid;

use super::{context::RoundError, metrics};
use crate::{
    ownership::{EMPTY_STORE, StoreWriter, store_writer},
    restore_points::{RestorePointError, Timeline},
};

/// Whether this cluster may write to the backup storage.
pub(super) enum Attachment {
    /// This cluster may write: the backup storage is empty, or this cluster wrote its newest manifest.
    Own(Progress),
    /// Another cluster has taken over the backup that this cluster wrote, by starting a later epoch of it.
    Succeeded,
    /// This cluster does not own the storage. A takeover would continue after the manifest `newest`.
    Blocked { newest: Manifest, reason: String },
}

/// Lists the backup storage to find which cluster owns it, and where the backup resumes. `writes` is the backup
/// timeline and epoch that this cluster has recorded as its own, and `known` is the last manifest that this node wrote.
pub(super) async fn attach(
    store: &ObjectStore,
    writer: Writer,
    writes: Option<TimelineEpoch>,
    known: Option<Manifest>,
    claim: Option<&StoreClaim>,
) -> Result<Attachment, RoundError> {
    let timeline = Timeline::new(store.clone());
    let Some(number) = timeline.newest_number().await? else {
        if claim.is_some_and(|claim| claim.has_backup) {
            return Err(RoundError::Store(EMPTY_STORE.into()));
        }
        if writes.is_some() {
            report_loss("all manifests");
        }
        if timeline.kept_from().await? > 0 {
            store.delete(vec![names::OLDEST.to_owned()]).await?;
        }
        return Ok(Attachment::Own(Progress::begin(Uuid::new_v4(), writer)));
    };
    let newest = match timeline.newest_manifest().await {
        Ok(found) => found.manifest,
        Err(RestorePointError::NoRestorePoint { .. }) => unreadable(writes),
        Err(error) => return Err(error.into()),
    };
    // Standbys may have applied a manifest that is gone now, so no other gets its number.
    let known = known.filter(|known| known.timeline == newest.timeline);
    let last = known.map_or(number, |known| known.number.max(number));
    let Writer { name, address, cluster_id, .. } = &newest.writer;
    let block = claim.and_then(StoreClaim::lasting_block);
    let reason = match (store_writer(writer.cluster_id, writes, &newest, last), block) {
        (StoreWriter::Successor, _) => return Ok(Attachment::Succeeded),
        (_, Some(block)) => block.reason.clone(),
        (StoreWriter::This, None) if newest.number == last => {
            return Ok(Attachment::Own(Progress::resume(newest, writer)));
        }
        (StoreWriter::This, None) => {
            report_loss(&names::manifest(last));
            let ours = writes.filter(|writes| writes.timeline == newest.timeline);
            let epoch = ours.map_or(newest.epoch, |ours| ours.epoch);
            return Ok(Attachment::Own(Progress::restart(
                Manifest { number: last, epoch, ..newest },
                writer,
            )));
        }
        _ if *cluster_id == writer.cluster_id => format!(
            "the backup storage may have changes that this cluster lacks, written at {address:?}: this cluster's \
             data is a copy, or went back in time, or its backup was in other backup storage meanwhile"
        ),
        _ if newest.number == 0 => "no manifest in the backup storage is readable".to_owned(),
        _ => format!(
            "the backup storage has the backup of another cluster: {name:?} at {address:?}, ID {cluster_id}. If \
             this cluster replaces it, run `everspan cluster promote`"
        ),
    };
    Ok(Attachment::Blocked { newest: Manifest { number: last, ..newest }, reason })
}

/// Logs and counts the loss of an object that the newest restore point needs.
pub(super) fn report_loss(object: &str) {
    warn!(object, "the backup storage has lost an object; copying new snapshots");
    metrics::update(|metrics| metrics.losses.inc());
}

/// A placeholder for the newest manifest, for backup storage in which no manifest is readable.
fn unreadable(writes: Option<TimelineEpoch>) -> Manifest {
    let TimelineEpoch { timeline, epoch } =
        writes.unwrap_or(TimelineEpoch { timeline: Uuid::new_v4(), epoch: 1 });
    let text = String::new;
    Manifest {
        timeline,
        number: 0,
        previous: 0,
        epoch,
        writer: Writer { cluster_id: Uuid::nil(), name: text(), address: text(), version: text() },
        kind: ManifestKind::Cut,
        taken_at: Time::ZERO,
        protocol: 0,
        founded_shards: 0,
        meta: text(),
        shards: Vec::new(),
        segments: Vec::new(),
    }
}
