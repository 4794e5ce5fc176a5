//! Adds the metadata Raft group's rows to a cut of all shards, for full and continuous backups.

use std::{pin::Pin, sync::Arc};

use bytes::Bytes;
use everspan_meta::{Snapshot, rows_as_of_a_cut};
use everspan_placement::Placement;
use everspan_storage::Batch;
use everspan_types::Result;
use futures::FutureExt;

/// The cluster's metadata just before a backup takes a cut (a consistent log position in every shard).
pub(crate) struct CutStart {
    pub(crate) snapshot: Arc<Snapshot>,
    rows: Arc<Vec<(Bytes, Bytes)>>,
}

/// Provides the cluster's metadata rows for each consistent point of a backup, and caches them until they change.
#[derive(Default)]
pub(crate) struct Cutter {
    /// The cached metadata rows, and a future that is ready once they are outdated.
    rows: Option<(Arc<Vec<(Bytes, Bytes)>>, Pin<Box<dyn Future<Output = ()> + Send + Sync>>)>,
    /// The metadata rows and their encoding at the backup's last consistent point, if they did not change while that
    /// point was taken.
    encoded: Option<(Arc<Vec<(Bytes, Bytes)>>, Bytes)>,
}

impl Cutter {
    /// Captures the cluster's metadata. Call this before taking the cut (a consistent log position in every shard).
    pub(crate) async fn begin(&mut self, placement: &Placement) -> Result<CutStart> {
        let snapshot = placement.meta.snapshot().clone();
        Ok(CutStart { snapshot, rows: self.meta_rows(placement).await? })
    }

    /// Returns the cluster's metadata as of a cut (a consistent log position in each of `shards` shards), as an encoded
    /// batch. Returns `None` if the shard layout or the cluster's role has changed since `start`. Between the cut and
    /// this call, the caller must confirm that this node's metadata is current.
    pub(crate) async fn finish(
        &mut self,
        placement: &Placement,
        start: CutStart,
        shards: usize,
    ) -> Result<Option<Bytes>> {
        let (newer, after) = (self.meta_rows(placement).await?, placement.meta.snapshot().clone());
        let is_valid = is_same_cluster(&start.snapshot, &after)
            && shards == last_shard(placement, &after) as usize;
        Ok(is_valid.then(|| self.encode(start.rows, newer)))
    }

    async fn meta_rows(&mut self, placement: &Placement) -> Result<Arc<Vec<(Bytes, Bytes)>>> {
        if let Some((rows, mut changed)) = self.rows.take()
            && tokio::task::unconstrained(&mut changed).now_or_never().is_none()
        {
            return Ok(self.rows.insert((rows, changed)).0.clone());
        }
        let changed = Box::pin(placement.meta.changed());
        let rows = Arc::new(placement.meta.backup().await?);
        Ok(self.rows.insert((rows, changed)).0.clone())
    }

    fn encode(
        &mut self,
        older: Arc<Vec<(Bytes, Bytes)>>,
        newer: Arc<Vec<(Bytes, Bytes)>>,
    ) -> Bytes {
        let is_steady = Arc::ptr_eq(&older, &newer);
        match &self.encoded {
            Some((rows, encoded)) if is_steady && Arc::ptr_eq(rows, &newer) => encoded.clone(),
            _ => {
                let rows = rows_as_of_a_cut(older.to_vec(), newer.to_vec()).into_iter();
                let encoded = Batch { ops: rows.map(|(k, v)| (k, Some(v))).collect() }.encode();
                self.encoded = is_steady.then(|| (newer, encoded.clone()));
                encoded
            }
        }
    }
}

/// Number of the last shard. Shards are numbered from 1, without gaps.
pub(crate) fn last_shard(placement: &Placement, snapshot: &Snapshot) -> u32 {
    snapshot.added.last_key_value().map_or(placement.founded, |(id, _)| id.0)
}

fn is_same_cluster(one: &Snapshot, other: &Snapshot) -> bool {
    one.slots == other.slots
        && one.moves == other.moves
        && one.added == other.added
        && one.renewed == other.renewed
        && one.restore == other.restore
        && one.role == other.role
}
