//! The status record that a standby writes to the backup storage.

use std::time::Duration;

use everspan_meta::OtherCluster;
use everspan_objects::{ObjectStore, StoreError};
use everspan_types::{EnvelopeError, Time, decode, encode};
use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

const VERSION: u8 = 1;
/// A standby writes its status record to the backup storage at least this often.
pub(crate) const RECORD_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Folder of the standby records. Each is named after its cluster's ID.
pub(crate) const FOLDER: &str = "standbys";
/// Maximum number of standby records that are read.
const RECORDS_MAX: usize = 256;
/// Maximum number of standby records that are read concurrently.
const REQUESTS_MAX: usize = 8;

/// The record of a standby that has been silent for this long is deleted.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(7 * 24 * 3_600);

/// A standby's progress, as it reports it in the backup storage. It informs operators and primaries, but the safety of
/// role changes never depends on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyRecord {
    pub cluster: OtherCluster,
    /// The ID of the timeline (sequence of backup manifests) that the standby follows. `None` before it has read a
    /// manifest.
    pub timeline: Option<Uuid>,
    /// Number of the last manifest that the standby has applied; 0 during its initial load.
    pub applied: u64,
    /// The time of the restore point that the standby has applied last.
    pub taken_at: Time,
    /// Why the standby is not following its primary; empty if it is.
    pub problem: String,
    /// A request to the primary: to get past a damaged backup object, the standby needs new snapshots that depend on no
    /// manifest numbered below this. 0 if it has found no damage.
    pub needs_snapshots_from: u64,
    pub written_at: Time,
}

fn name(cluster_id: Uuid) -> String {
    format!("{FOLDER}/{cluster_id}")
}

impl StandbyRecord {
    /// Encodes the record for the backup storage.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// Decodes a record from the backup storage.
    ///
    /// # Errors
    /// If it is damaged, or was written by a newer release.
    pub fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }

    /// True if the standby has not reported for two of its maximum reporting intervals.
    pub(crate) fn is_silent(&self, now: Time) -> bool {
        now.since(self.written_at) >= RECORD_INTERVAL_MAX * 2
    }

    fn has_name_and_address_of(&self, other: &OtherCluster) -> bool {
        (&other.name, &other.address) == (&self.cluster.name, &self.cluster.address)
    }

    /// Deletes the records that have `me`'s name and address but another cluster ID, left from before the node was
    /// wiped. A running standby with the same name and address writes its record again.
    pub(crate) async fn delete_former(
        store: &ObjectStore,
        me: &OtherCluster,
    ) -> Result<(), StoreError> {
        for record in Self::read_all(store, me.cluster_id).await? {
            if record.has_name_and_address_of(me) {
                Self::delete(store, record.cluster.cluster_id).await?;
            }
        }
        Ok(())
    }

    /// True if the standby is long gone, or if a new one has its name and address.
    fn is_obsolete(&self, now: Time, all: &[Self]) -> bool {
        let replaces = |other: &Self| {
            other.written_at > self.written_at && self.has_name_and_address_of(&other.cluster)
        };
        now.since(self.written_at) >= FORGOTTEN_AFTER
            || (self.is_silent(now) && all.iter().any(replaces))
    }

    pub(crate) async fn write(&self, store: &ObjectStore) -> Result<(), StoreError> {
        store.put(&name(self.cluster.cluster_id), self.to_bytes().into()).await.map(drop)
    }

    pub(crate) async fn delete(store: &ObjectStore, cluster_id: Uuid) -> Result<(), StoreError> {
        store.delete(vec![name(cluster_id)]).await
    }

    /// Reads the records of all standbys except `me`, and deletes obsolete ones. A damaged record is skipped, since its
    /// standby replaces it within a minute.
    pub(crate) async fn read_all(store: &ObjectStore, me: Uuid) -> Result<Vec<Self>, StoreError> {
        let names = store.list(FOLDER).await?.into_iter().filter(|other| *other != name(me));
        let reads = names.take(RECORDS_MAX).map(|name| async move { store.get(&name).await });
        let reads: Vec<_> = stream::iter(reads).buffered(REQUESTS_MAX).boxed().collect().await;
        let mut records: Vec<Self> = Vec::new();
        for read in reads {
            match read {
                Ok(raw) => records.extend(Self::from_bytes(&raw).ok()),
                Err(error @ StoreError::Unavailable(_)) => return Err(error),
                Err(_) => {}
            }
        }
        let now = everspan_clock::now();
        let (obsolete, records): (Vec<_>, Vec<_>) =
            records.iter().cloned().partition(|record| record.is_obsolete(now, &records));
        for record in obsolete {
            // The next reader tries again, and a standby that returns writes a new one.
            let _ = Self::delete(store, record.cluster.cluster_id).await;
        }
        Ok(records)
    }
}

/// True if a standby has reported recently, and has applied a complete restore point.
pub(crate) async fn has_living_standby(store: &ObjectStore) -> everspan_types::Result<bool> {
    let records = StandbyRecord::read_all(store, Uuid::nil()).await;
    let records = records.map_err(|error| everspan_types::Error::unavailable(error.to_string()))?;
    Ok(records.iter().any(|record| record.applied > 0 && !record.is_silent(everspan_clock::now())))
}
