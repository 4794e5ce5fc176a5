//! A node's settings for backup and archive storage.

use std::time::Duration;

use everspan_meta::{ClusterRole, Snapshot, StoreClaim, StoreName};
use everspan_objects::{ObjectStore, StoreOptions};

/// The settings of a continuous backup.
#[derive(Clone, Debug)]
pub struct ContinuousOptions {
    /// The backup storage. `None` disables the continuous backup.
    pub store: Option<ObjectStore>,
    /// True if the cluster starts as a standby when it has no recorded role.
    pub begins_as_standby: bool,
    pub is_encrypted: bool,
    /// Time between two restore points.
    pub interval: Duration,
    /// The retention period of restore points.
    pub keep: Duration,
    /// The size at which a log segment, or a part of a snapshot, counts as full, in bytes of rows.
    pub object_bytes: usize,
    /// Maximum bytes of entries that this node's log retains for the backup.
    pub kept_log_bytes_max: usize,
    /// Name of the cluster.
    pub name: String,
    /// The address at which clients reach the cluster.
    pub address: String,
    /// Access options for `store`, also used for previously configured backup storage.
    pub store_options: StoreOptions,
    /// How long a primary accepts writes after its last heartbeat. Zero means no limit.
    pub lease: Duration,
    /// The archive storage locations, which also receive ownership heartbeats.
    pub archive_stores: Vec<ObjectStore>,
    /// The setting `archive.interval_ms`. It also determines how often ownership heartbeats are written to archive
    /// storage.
    pub archive_interval: Duration,
    /// An ID of this node's data directory, valid until the machine restarts. It distinguishes a restarted node from
    /// one that runs on a copy of the directory.
    pub origin: String,
}

impl ContinuousOptions {
    /// The cluster's role, or `None` if a cluster in that role (such as a standby) writes no backup.
    pub(crate) fn writing_role(&self, snapshot: &Snapshot) -> Option<ClusterRole> {
        let writes = match snapshot.role {
            ClusterRole::Primary { .. } => snapshot.has_stored_role() || !self.begins_as_standby,
            ClusterRole::HandingOver { .. } => true,
            _ => false,
        };
        writes.then(|| snapshot.role.clone())
    }

    /// Creates the initial claim (the cluster's record of owning backup or archive storage) for the storage `name`.
    /// `None` if the settings do not configure that storage.
    pub(crate) fn new_claim(&self, name: &StoreName) -> Option<StoreClaim> {
        let (store, endpoint) = match name {
            StoreName::Backup => (self.store.as_ref()?, self.store_options.server()),
            StoreName::Archives(url) => {
                (self.archive_stores.iter().find(|store| store.url() == url)?, String::new())
            }
        };
        Some(StoreClaim { url: store.url().to_owned(), endpoint, ..StoreClaim::default() })
    }

    /// True if the settings for the storage `name` still have the URL and endpoint that the ownership record `claim`
    /// was made for.
    pub(crate) fn names(&self, name: &StoreName, claim: &StoreClaim) -> bool {
        self.new_claim(name)
            .is_some_and(|new| new.url == claim.url && new.endpoint == claim.endpoint)
    }
}
