//! Protects a restore point from expiry while a restore reads it. A pin's name contains the restore point and the pin's
//! expiry time, so the pin of a killed command lapses.

use std::time::Duration;

use bytes::Bytes;
use everspan_backup_format::names;
use everspan_clock::now;
use everspan_objects::{ObjectStore, StoreError};
use everspan_types::Time;
use tokio::{sync::oneshot, task::JoinHandle, time::timeout};

/// How long a pin (an object that keeps a restore point from expiring) lasts without renewal.
const LIFETIME: Duration = Duration::from_secs(30 * 60);
/// Time between two renewals of the pin that keeps a restore point from expiring.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Keeps a restore point from expiring. It renews itself until it is released or dropped.
#[derive(Debug)]
pub struct RestorePointPin {
    release: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

async fn write(store: &ObjectStore, restore_point: u64) -> Result<String, StoreError> {
    let name = format!("{}/{restore_point:012}-{}", names::PINS, (now() + LIFETIME).as_nanos());
    store.put(&name, Bytes::new()).await.map(|_| name)
}

impl RestorePointPin {
    /// Keeps the restore point with the given number from expiring, by writing a pin object to the backup storage.
    ///
    /// # Errors
    /// If the storage rejects the write.
    pub async fn create(store: ObjectStore, restore_point: u64) -> Result<Self, StoreError> {
        let mut written = vec![write(&store, restore_point).await?];
        let (release, mut released) = oneshot::channel();
        let task = tokio::spawn(async move {
            while timeout(RENEWAL_INTERVAL, &mut released).await.is_err() {
                written.extend(write(&store, restore_point).await.ok());
            }
            // What stays behind lapses.
            let _ = store.delete(written).await;
        });
        Ok(Self { release, task })
    }

    /// Deletes the pin, so that the restore point can expire again.
    pub async fn release(self) {
        drop(self.release);
        let _ = self.task.await;
    }

    /// Returns the number of the oldest pinned restore point. Also deletes expired pins.
    pub(crate) async fn oldest(store: &ObjectStore) -> Result<Option<u64>, StoreError> {
        let end = |name: &str| name.rsplit_once('-')?.1.parse().ok().map(Time::from_nanos);
        let pins = store.list(names::PINS).await?.into_iter().filter(|name| end(name).is_some());
        let (held, lapsed): (Vec<_>, Vec<_>) = pins.partition(|name| end(name) > Some(now()));
        if !lapsed.is_empty() {
            store.delete(lapsed).await?;
        }
        Ok(held.iter().filter_map(|name| names::number(name)).min())
    }
}
