//! Finds the changes after a restore point that a restore must not undo.
//!
//! Erasures that the cluster has forgotten are recovered from intermediate restore points, up to 1,000,000 IDs. A
//! remaining gap fails the restore, even if the archive records those runs.

use std::{collections::BTreeSet, sync::Arc};

use everspan_backup_format::Manifest;
use everspan_meta::{LaterErasures, Meta};
use everspan_storage::Batch;
use everspan_types::wire;

use super::{
    error::{Fault, RestorePointError},
    search::FoundManifest,
    timeline::Timeline,
};

/// The meta group's rows for a restore.
#[derive(Debug)]
pub struct LastingRows {
    pub rows: Batch,
    /// Names of the namespaces with later erasures that the rows lack.
    pub incomplete: BTreeSet<String>,
    /// Why the newest record cannot be read. The rows may then lack erasures of any namespace.
    pub unreadable: Option<RestorePointError>,
}

/// The number of a manifest, and the meta group's state there.
type NumberedMeta = (u64, Arc<Meta>);

fn load(manifest: &Manifest, rows: &Batch) -> Result<NumberedMeta, RestorePointError> {
    let rows: Vec<_> =
        rows.ops.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect();
    match Meta::load(&rows) {
        Ok(meta) => Ok((manifest.number, Arc::new(meta))),
        Err(error) => Err(RestorePointError::Fault(Fault::damaged(manifest.meta.clone(), error))),
    }
}

impl Timeline {
    /// The meta group's `rows` of a restore point for nodes of this protocol, with the later erasures and revocations
    /// of API keys. A bisection of the manifests finds the erasures that the newest one has forgotten.
    ///
    /// # Errors
    /// If the newest manifest's rows cannot be read.
    pub async fn with_lasting_changes(
        &self,
        restore_point: &Manifest,
        rows: Batch,
        protocol: u8,
    ) -> Result<LastingRows, RestorePointError> {
        let FoundManifest { manifest: newest, unreadable } = self.newest_manifest().await?;
        let unreadable = unreadable.into_iter().next().map(RestorePointError::Fault);
        let newest_rows = self.meta_rows(&newest).await?;
        let rows = everspan_meta::without_revoked_keys(rows, &newest_rows);
        let mut incomplete = BTreeSet::new();
        // An earlier restore point may go to nodes that know no erasures.
        if protocol < wire::ERASURES {
            return Ok(LastingRows { rows, incomplete, unreadable });
        }
        let (first, last) = (load(restore_point, &rows)?, load(&newest, &newest_rows)?);
        let mut erasures = LaterErasures::default();
        erasures.add(first.1.snapshot());
        erasures.add(last.1.snapshot());
        let mut spans = vec![(first.clone(), last)];
        while let Some((low, high)) = spans.pop() {
            let (before, after) = (low.1.snapshot(), high.1.snapshot());
            let namespaces = first.1.snapshot().by_id.values();
            let with_gaps: Vec<_> = namespaces
                .filter(|one| after.erasures_forgotten(one.id) > before.erasures_recorded(one.id))
                .map(|one| one.name.clone())
                .collect();
            if with_gaps.is_empty() {
                continue;
            }
            if erasures.has_room()
                && let Some(middle) = self.meta_between(low.0, high.0).await
            {
                erasures.add(middle.1.snapshot());
                spans.extend([(middle.clone(), high), (low, middle)]);
            } else {
                incomplete.extend(with_gaps);
            }
        }
        Ok(LastingRows { rows: erasures.added_to(rows), incomplete, unreadable })
    }

    /// The state at a manifest about halfway between two others; None if there is none, or a read fails.
    async fn meta_between(&self, low: u64, high: u64) -> Option<NumberedMeta> {
        let (middle, mut faults) = (low.midpoint(high), Vec::new());
        let manifest = match self.last_readable(low + 1, middle, &mut faults).await.ok()? {
            Some(manifest) => manifest,
            None => self.first_readable(middle + 1, high - 1, &mut faults).await.ok()??,
        };
        load(&manifest, &self.meta_rows(&manifest).await.ok()?).ok()
    }
}
