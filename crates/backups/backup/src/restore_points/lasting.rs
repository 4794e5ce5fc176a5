//! Finds the changes after a restore point that a restore must not undo.
//!
//! Erasures that the cluster has forgotten are recovered from intermediate restore points, up to 1,000,000 IDs. A
//! remaining gap fails the restore, even if the archive records those runs.

use std::{collections::BTreeSet, sync::Arc};

use everspan_backup_format::Manifest;
use everspan_meta::{LaterErasures, Meta};
use everspan_storage::Batch;

use super::{
    error::{Fault, RestorePointError},
    search::FoundManifest,
    timeline::Timeline,
};

/// The cluster metadata to restore, including later changes that a restore must not undo: erasures of runs, and
/// revocations of API keys.
#[derive(Debug)]
pub struct LastingRows {
    pub rows: Batch,
    /// Names of the namespaces in which runs were erased after the restore point, but `rows` do not record all of those
    /// erasures.
    pub incomplete: BTreeSet<String>,
    /// The error, if the backup's newest manifest cannot be read. `rows` may then miss later erasures of runs in any
    /// namespace.
    pub unreadable: Option<RestorePointError>,
}

/// A manifest's number, and the metadata as of that manifest.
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
    /// Adds later erasures and API key revocations to the metadata `rows` of a restore point.
    /// Erasures that the newest manifest no longer records are found by bisecting the manifests.
    ///
    /// # Errors
    /// If the newest manifest's rows cannot be read.
    pub async fn with_lasting_changes(
        &self,
        restore_point: &Manifest,
        rows: Batch,
    ) -> Result<LastingRows, RestorePointError> {
        let FoundManifest { manifest: newest, unreadable } = self.newest_manifest().await?;
        let unreadable = unreadable.into_iter().next().map(RestorePointError::Fault);
        let newest_rows = self.meta_rows(&newest).await?;
        let rows = everspan_meta::without_revoked_keys(rows, &newest_rows);
        let mut incomplete = BTreeSet::new();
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

    /// The metadata of a manifest about halfway between `low` and `high`. `None` if there is none, or a read fails.
    async fn meta_between(&self, low: u64, high: u64) -> Option<NumberedMeta> {
        let (middle, mut faults) = (low.midpoint(high), Vec::new());
        let manifest = match self.last_readable(low + 1, middle, &mut faults).await.ok()? {
            Some(manifest) => manifest,
            None => self.first_readable(middle + 1, high - 1, &mut faults).await.ok()??,
        };
        load(&manifest, &self.meta_rows(&manifest).await.ok()?).ok()
    }
}
