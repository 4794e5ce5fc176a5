//! The ownership heartbeat that a cluster writes to its backup and archive storage every few seconds.

use std::time::Duration;

use everspan_meta::{BeatId, OtherCluster, StoreName};
use everspan_objects::{ObjectStore, StoreError};
use everspan_types::{EnvelopeError, Time, decode, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

const VERSION: u8 = 1;
/// Folder of a backup's heartbeats.
pub(crate) const HEARTBEATS: &str = "heartbeats";
/// Allowance for slow requests, and for the difference between two sites' clocks.
pub(super) const SLACK: Duration = Duration::from_secs(2);

/// A cluster's sign of life in a store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    pub cluster: OtherCluster,
    pub id: BeatId,
    /// Identifies the writer's data directory until its machine restarts.
    pub origin: String,
    pub written_at: Time,
    /// Time until the next one.
    pub period: Duration,
    /// For so long after `written_at`, the cluster may take changes without another. Zero is without a limit.
    pub lease: Duration,
    /// True in the last one of a cluster that goes on with another store, or with none.
    pub has_left: bool,
}

/// The two folders differ, since one store may have the backup and archives.
fn object(name: &StoreName, cluster_id: Uuid) -> String {
    match name {
        StoreName::Backup => format!("{HEARTBEATS}/{cluster_id}"),
        StoreName::Archives(_) => format!("archive-heartbeats/{cluster_id}"),
    }
}

/// The silence after which a cluster that writes once in each `period` counts as gone.
pub(super) fn silence_max(period: Duration) -> Duration {
    period * 2 + SLACK
}

impl Heartbeat {
    /// The stored form.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// If it is damaged, or of a newer release.
    pub fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }

    /// A damaged one counts as none, since a living cluster replaces it within seconds.
    pub(crate) async fn read(
        store: &ObjectStore,
        name: &StoreName,
        cluster_id: Uuid,
    ) -> Result<Option<Self>, StoreError> {
        match store.get(&object(name, cluster_id)).await {
            Ok(raw) => Ok(Self::from_bytes(&raw).ok()),
            Err(StoreError::Missing { .. } | StoreError::Damaged { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn write(
        &self,
        store: &ObjectStore,
        name: &StoreName,
    ) -> Result<(), StoreError> {
        store.put(&object(name, self.cluster.cluster_id), self.to_bytes().into()).await.map(drop)
    }
}
