//! Interprets the sections `[backup]`, `[archive]` and `[standby]`.

use std::path::Path;

use everspan_objects::{ObjectStore, StoreError, StoreOptions};

use super::{Config, environment};

/// A shorter lease could end between two heartbeats.
const LEASE_MS_MIN: u128 = 5_000;

impl Config {
    /// The URL of the store that the cluster writes or follows.
    #[must_use]
    pub fn store_url(&self) -> Option<&str> {
        self.backup.to.get().or_else(|| self.standby.of.get())
    }

    /// How to reach that store, with the clouds' variables of this process.
    #[must_use]
    pub fn store_options(&self) -> StoreOptions {
        let backup = &self.backup;
        StoreOptions {
            key_file: backup.key_file.path().map(Path::to_owned),
            allows_unencrypted: backup.allow_unencrypted,
            variables: environment().collect(),
            credentials_file: backup.credentials_file.path().map(Path::to_owned),
            endpoint: backup.endpoint.get().cloned(),
            region: Some(backup.region.clone()).filter(|region| !region.is_empty()),
            authority_file: backup.authority_file.path().map(Path::to_owned),
            allows_metadata_address: backup.allow_metadata_address,
            creates_directory: self.standby.of.get().is_none(),
        }
    }

    /// Opens that store, if there is one, without a request to it.
    ///
    /// # Errors
    /// [`StoreError::Invalid`].
    pub fn open_store(&self) -> Result<Option<ObjectStore>, StoreError> {
        self.store_url().map(|url| ObjectStore::open(url, &self.store_options())).transpose()
    }

    /// How to reach the stores of archives.
    #[must_use]
    pub fn archive_store_options(&self) -> StoreOptions {
        let (own, backup) = (&self.archive, self.store_options());
        StoreOptions {
            key_file: None,
            credentials_file: own
                .credentials_file
                .path()
                .map(Path::to_owned)
                .or(backup.credentials_file),
            endpoint: own.endpoint.get().cloned().or(backup.endpoint),
            region: Some(own.region.clone()).filter(|region| !region.is_empty()).or(backup.region),
            ..backup
        }
    }

    /// The address at which clients reach this cluster, for messages.
    #[must_use]
    pub fn public_address(&self) -> String {
        self.grpc.public_address.get().map_or_else(|| self.grpc.address.to_string(), str::to_owned)
    }

    pub(crate) fn store_conflict(&self) -> Option<(&'static str, String)> {
        let (to, of) = (&self.backup.to, &self.standby.of);
        if to.get().is_some() && of.get().is_some() && to != of {
            let what = "backup.to names other backup storage; a promoted standby writes to the backup storage that \
                it followed. To move its backup, remove standby.of";
            return Some(("standby.of", what.into()));
        }
        if (1..LEASE_MS_MIN).contains(&self.backup.lease_ms.as_millis()) {
            return Some(("backup.lease_ms", format!("it must be 0, or at least {LEASE_MS_MIN}")));
        }
        if self
            .archive
            .endpoint
            .get()
            .is_some_and(|url| !url.username().is_empty() || url.password().is_some())
        {
            let what = "the URL cannot contain credentials; see archive.credentials_file";
            return Some(("archive.endpoint", what.into()));
        }
        let endpoint = self.backup.endpoint.get()?;
        (!endpoint.username().is_empty() || endpoint.password().is_some()).then(|| {
            (
                "backup.endpoint",
                "the URL cannot contain credentials; see backup.credentials_file".into(),
            )
        })
    }
}
