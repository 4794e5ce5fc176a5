//! The ownership heartbeat that a cluster writes to its backup and archive storage every few seconds.

use std::time::Duration;

use everspan_meta::{BeatId, OtherCluster, StoreName};
use everspan_objects::{ObjectStore, StoreError};
use everspan_types::{EnvelopeError, Time, decode, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

const VERSION: u8 = 1;
/// The folder in the backup storage that holds each cluster's ownership heartbeat.
pub(crate) const HEARTBEATS: &str = "heartbeats";
/// Allowance for slow requests, and for the difference between two sites' clocks.
pub(super) const SLACK: Duration = Duration::from_secs(2);

/// The object that a cluster writes periodically to its storage, to show that it is running.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    pub cluster: OtherCluster,
    pub id: BeatId,
    /// An ID of the data directory of the node that wrote the heartbeat, valid until that node's machine restarts.
    pub origin: String,
    pub written_at: Time,
    /// Time until the next heartbeat.
    pub period: Duration,
    /// How long after `written_at` the cluster may accept writes without another heartbeat. Zero means no limit.
    pub lease: Duration,
    /// True in the final heartbeat of a cluster that has switched to other storage, or to none.
    pub has_left: bool,
}

/// The name of a cluster's heartbeat object. Backups and archives use different folders, since they may share storage.
fn object(name: &StoreName, cluster_id: Uuid) -> String {
    match name {
        StoreName::Backup => format!("{HEARTBEATS}/{cluster_id}"),
        StoreName::Archives(_) => format!("archive-heartbeats/{cluster_id}"),
    }
}

/// How long a cluster that writes once per `period` must be silent to count as gone.
pub(super) fn silence_max(period: Duration) -> Duration {
    period * 2 + SLACK
}

impl Heartbeat {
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

    /// Reads a cluster's heartbeat. A damaged one counts as missing, since a running cluster replaces it within
    /// seconds.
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
