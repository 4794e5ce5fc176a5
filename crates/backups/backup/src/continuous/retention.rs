//! The retention period of restore points. It is recorded in the backup storage, so that a new owner's settings delete
//! nothing.

use std::time::Duration;

use everspan_backup_format::names;
use everspan_objects::{ObjectStore, StoreError};
use everspan_types::{EnvelopeError, decode, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::restore_points::{RestorePointError, Timeline};

const VERSION: u8 = 1;

/// The retention period of restore points, as recorded in the backup storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredRetention {
    pub keep: Duration,
    /// The ID of the cluster that wrote this retention record. `setting` is that cluster's `backup.keep` at the time.
    pub owner: Uuid,
    pub setting: Duration,
}

impl StoredRetention {
    /// Returns the retention record that the cluster `owner`, whose `backup.keep` is `setting`, should store. The
    /// retention period shrinks only if the same cluster has changed its own setting.
    #[must_use]
    pub fn for_owner(self, owner: Uuid, setting: Duration) -> Self {
        let has_changed = owner == self.owner && setting != self.setting;
        Self { keep: if has_changed { setting } else { setting.max(self.keep) }, owner, setting }
    }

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
}

/// Updates the stored retention record for `owner`, and returns the retention period to apply.
pub(super) async fn settle(
    store: &ObjectStore,
    owner: Uuid,
    setting: Duration,
) -> Result<Duration, RestorePointError> {
    let stored = match store.get(names::RETENTION).await {
        Err(error @ StoreError::Unavailable(_)) => return Err(error.into()),
        read => read.ok().and_then(|raw| StoredRetention::from_bytes(&raw).ok()),
    };
    let known = match stored {
        Some(stored) => stored,
        None => StoredRetention { keep: inherited_retention(store, owner).await?, owner, setting },
    };
    let desired = known.for_owner(owner, setting);
    if stored != Some(desired) {
        store.put(names::RETENTION, desired.to_bytes().into()).await?;
    }
    Ok(desired.keep)
}

/// The retention period to assume if another cluster owned the backup before and left no retention record: the age of
/// its oldest restore point.
async fn inherited_retention(
    store: &ObjectStore,
    owner: Uuid,
) -> Result<Duration, RestorePointError> {
    match Timeline::new(store.clone()).oldest_restore_point().await {
        Ok(oldest) if oldest.manifest.writer.cluster_id != owner => {
            Ok(everspan_clock::now().since(oldest.manifest.taken_at))
        }
        Ok(_) | Err(RestorePointError::NoRestorePoint { .. }) => Ok(Duration::ZERO),
        Err(error) => Err(error),
    }
}
