//! Reads single objects of a timeline, and the manifests of a plan.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use everspan_backup_format::{Manifest, PlanError, Planner, RestorePlan, names};
use everspan_objects::{ObjectStore, StoreError};
use everspan_storage::Batch;
use futures::{StreamExt, stream};

use super::error::{Fault, RestorePointError};

/// Maximum number of concurrent requests to the backup storage.
pub(super) const REQUESTS_MAX: usize = 32;
/// Delay before a failed request is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Read access to the backup objects under one storage URL. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Timeline {
    store: Arc<ObjectStore>,
    retries: u32,
    requests: Arc<AtomicU64>,
}

impl Timeline {
    /// Creates a reader, without contacting the storage.
    #[must_use]
    pub fn new(store: ObjectStore) -> Self {
        Self { store: Arc::new(store), retries: 0, requests: Arc::default() }
    }

    /// Retries each read up to `retries` times while the storage is unavailable, so that one failure does not abort a
    /// long restore.
    #[must_use]
    pub fn with_retries(self, retries: u32) -> Self {
        Self { retries, ..self }
    }

    /// The store's URL, without secrets.
    #[must_use]
    pub fn url(&self) -> &str {
        self.store.url()
    }

    /// Number of reads and listings that this reader and its clones have requested.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Bytes, RestorePointError> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        for _ in 0..self.retries {
            match self.store.get(name).await {
                Err(StoreError::Unavailable(_)) => tokio::time::sleep(RETRY_DELAY).await,
                other => return Ok(other?),
            }
        }
        Ok(self.store.get(name).await?)
    }

    /// Lists a folder, and returns the numbers in the names of its entries, in order. Unrelated names are skipped.
    pub(super) async fn numbers(&self, folder: &str) -> Result<Vec<u64>, RestorePointError> {
        let is_ours = |name: &&String| name.rsplit('/').next().is_some_and(|last| last.len() == 12);
        self.requests.fetch_add(1, Ordering::Relaxed);
        let names = self.store.list(folder).await?;
        Ok(names.iter().filter(is_ours).filter_map(|name| names::number(name)).collect())
    }

    /// Reads a manifest.
    ///
    /// # Errors
    /// [`RestorePointError::Fault`], [`RestorePointError::Store`].
    pub async fn manifest(&self, number: u64) -> Result<Manifest, RestorePointError> {
        let name = names::manifest(number);
        let reason = match Manifest::from_bytes(&self.get(&name).await?) {
            Ok(manifest) if manifest.number == number => return Ok(manifest),
            Ok(other) => format!("it holds manifest {}", other.number),
            Err(error) => error.to_string(),
        };
        Err(RestorePointError::Fault(Fault::damaged(name, reason)))
    }

    /// Reads a manifest, if it exists.
    ///
    /// # Errors
    /// [`RestorePointError::Fault`] if it is damaged, [`RestorePointError::Store`].
    pub async fn try_manifest(&self, number: u64) -> Result<Option<Manifest>, RestorePointError> {
        match self.manifest(number).await {
            Err(RestorePointError::Fault(Fault { damage: None, .. })) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Reads the metadata Raft group's rows as of a manifest.
    ///
    /// # Errors
    /// [`RestorePointError::Fault`], [`RestorePointError::Store`].
    pub async fn meta_rows(&self, manifest: &Manifest) -> Result<Batch, RestorePointError> {
        decode_batch(&manifest.meta, &self.get(&manifest.meta).await?)
    }

    /// The lowest manifest number that the deletion of expired objects has left restorable, or 0 if nothing has
    /// expired. If the object that records this number is damaged or its key is gone, the result is 0, since each
    /// restore checks its objects anyway.
    ///
    /// # Errors
    /// [`RestorePointError::Store`].
    pub async fn kept_from(&self) -> Result<u64, RestorePointError> {
        match self.get(names::OLDEST).await {
            Ok(text) => Ok(String::from_utf8_lossy(&text).trim().parse().unwrap_or(0)),
            Err(RestorePointError::Fault(_) | RestorePointError::Store(StoreError::Invalid(_))) => {
                Ok(0)
            }
            Err(error) => Err(error),
        }
    }

    /// Converts a missing-object error into [`RestorePointError::Expired`], if restore point `number` has expired.
    pub async fn explain(&self, number: u64, error: RestorePointError) -> RestorePointError {
        if matches!(error, RestorePointError::Fault(Fault { damage: None, .. }))
            && let Ok(oldest) = self.kept_from().await
            && oldest > number
        {
            return RestorePointError::Expired { number, oldest };
        }
        error
    }

    /// Plans which objects to apply to reach `target`, from empty shards or from a standby's `applied` manifest. The
    /// plan reloads all shards from snapshots if `applied` is no ancestor of `target`, or if the manifests in between
    /// are broken or expired.
    ///
    /// # Errors
    /// [`RestorePointError::Fault`], [`RestorePointError::NoSnapshot`], [`RestorePointError::Store`].
    pub async fn plan(
        &self,
        target: Manifest,
        applied: Option<u64>,
    ) -> Result<RestorePlan, RestorePointError> {
        if applied.is_some() {
            match self.walk(Planner::new(target.clone(), applied)).await {
                Err(RestorePointError::Fault(_)) => {}
                other => return other,
            }
        }
        self.walk(Planner::new(target, None)).await
    }

    async fn walk(
        &self,
        planner: Result<Planner, PlanError>,
    ) -> Result<RestorePlan, RestorePointError> {
        let mut planner = planner?;
        while let Some(first) = planner.next_needed() {
            // Nearly every manifest follows the number before it, so those are read ahead.
            let numbers = (planner.lowest().clamp(1, first)..=first).rev();
            let read = |number| async move { (number, self.manifest(number).await) };
            let mut manifests = stream::iter(numbers).map(read).buffered(REQUESTS_MAX);
            while let Some((number, manifest)) = manifests.next().await {
                if planner.next_needed() == Some(number) {
                    planner.add(manifest?)?;
                }
            }
        }
        Ok(planner.finish()?)
    }
}

pub(super) fn decode_batch(object: &str, raw: &Bytes) -> Result<Batch, RestorePointError> {
    Batch::decode(raw)
        .map_err(|error| RestorePointError::Fault(Fault::damaged(object.into(), error)))
}
