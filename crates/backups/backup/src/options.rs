//! A node's settings for backup and archive storage.

use std::time::Duration;

use everspan_meta::{ClusterRole, Snapshot, StoreClaim, StoreName};
use everspan_objects::{ObjectStore, StoreOptions};

/// The settings of a continuous backup.
#[derive(Clone, Debug)]
pub struct ContinuousOptions {
    /// `None` switches the backup off.
    pub store: Option<ObjectStore>,
    /// True if the cluster's first role is that of a standby.
    pub begins_as_standby: bool,
    pub is_encrypted: bool,
    /// Time between two cuts.
    pub interval: Duration,
    /// How long restore points stay restorable.
    pub keep: Duration,
    /// Bytes of rows at which a segment or a part of a snapshot is full.
    pub object_bytes: usize,
    /// Most bytes of entries that this node's log keeps for the backup.
    pub kept_log_bytes_max: usize,
    /// Name of the cluster.
    pub name: String,
    /// Where clients reach it.
    pub address: String,
    /// How to reach `store`, and a former one.
    pub store_options: StoreOptions,
    /// How long a primary takes changes after its last heartbeat. Zero is without a limit.
    pub lease: Duration,
    /// The stores of archives, which get heartbeats too.
    pub archive_stores: Vec<ObjectStore>,
    /// `archive.interval_ms`.
    pub archive_interval: Duration,
    /// Identifies the data directory until the machine restarts.
    pub origin: String,
}

impl ContinuousOptions {
    /// The cluster's role, if it is one that writes.
    pub(crate) fn writing_role(&self, snapshot: &Snapshot) -> Option<ClusterRole> {
        let writes = match snapshot.role {
            ClusterRole::Primary { .. } => snapshot.has_stored_role() || !self.begins_as_standby,
            ClusterRole::HandingOver { .. } => true,
            _ => false,
        };
        writes.then(|| snapshot.role.clone())
    }

    /// The first claim to a store, if the settings have that.
    pub(crate) fn new_claim(&self, name: &StoreName) -> Option<StoreClaim> {
        let (store, endpoint) = match name {
            StoreName::Backup => (self.store.as_ref()?, self.store_options.server()),
            StoreName::Archives(url) => {
                (self.archive_stores.iter().find(|store| store.url() == url)?, String::new())
            }
        };
        Some(StoreClaim { url: store.url().to_owned(), endpoint, ..StoreClaim::default() })
    }

    /// True if the settings still name the store of a claim.
    pub(crate) fn names(&self, name: &StoreName, claim: &StoreClaim) -> bool {
        self.new_claim(name)
            .is_some_and(|new| new.url == claim.url && new.endpoint == claim.endpoint)
    }
}
