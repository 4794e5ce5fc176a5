//! State shared by the continuous backup's tasks on one node.

use std::{collections::HashMap, sync::Arc, time::Duration};

use everspan_backup_format::{Manifest, Writer};
use everspan_meta::{ClusterMode, ClusterRole};
use everspan_objects::{ObjectStore, StoreError};
use everspan_peers::Topic;
use everspan_placement::Placement;
use everspan_types::{Error, Result, Time, wire};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::{
    runtime::Handle,
    sync::{Notify, Semaphore, watch},
};
use uuid::Uuid;

use super::{
    metrics::{self, ObjectKind},
    peer_requests::{BackupPeerRequest, Freshness, Uploaded},
};
use crate::{options::ContinuousOptions, restore_points::RestorePointError};

/// Maximum number of shard snapshots that one node uploads to the backup storage concurrently.
pub(super) const SNAPSHOTS_PER_NODE: usize = 2;
/// The error message of a node without backup storage.
pub(super) const NO_STORE: &str = "the node has no backup storage: set backup.to on all nodes";

/// Why a round of the backup coordinator (one attempt to create a restore point) wrote no manifest.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum RoundError {
    /// No consistent set of log positions could be taken across the shards, or a shard's leader went away before it
    /// uploaded its log.
    #[error("cannot create a restore point: {0}")]
    Void(Error),
    /// A request to the backup storage failed, or a node's upload did.
    #[error("{0}")]
    Store(String),
    /// Another node or cluster wrote the next manifest first.
    #[error("another node or cluster wrote the manifest first")]
    Overtaken,
}

impl From<StoreError> for RoundError {
    fn from(error: StoreError) -> Self {
        Self::Store(match error {
            // Another cluster may have written that manifest, so this one cannot go on after it.
            StoreError::Invalid(reason)
                if reason.contains(everspan_backup_format::names::MANIFESTS) =>
            {
                format!(
                    "{reason}. The backup resumes once its newest manifest is readable. If a key is lost, set a \
                     new prefix in backup.to"
                )
            }
            other => other.to_string(),
        })
    }
}

impl From<RestorePointError> for RoundError {
    fn from(error: RestorePointError) -> Self {
        match error {
            RestorePointError::Store(error) => error.into(),
            other => Self::Store(other.to_string()),
        }
    }
}

impl From<RoundError> for Error {
    fn from(error: RoundError) -> Self {
        Error::unavailable(error.to_string())
    }
}

/// The backup coordinator's state, as status reports and background tasks read it. It has its default value on all
/// nodes except the coordinator.
#[derive(Clone, Debug, Default)]
pub(super) struct CoordinatorView {
    /// The newest manifest in the backup storage, if this cluster wrote it.
    pub(super) last: Option<Arc<Manifest>>,
    /// True once the coordinator has confirmed that the shards' logs continue from the positions in the manifest
    /// `last`.
    pub(super) is_continued: bool,
    /// The retention period of restore points in the backup storage.
    pub(super) keep: Option<Duration>,
    pub(super) newest_restore_point: Option<Time>,
    pub(super) oldest_restore_point: Option<Time>,
    /// The reason, if the backup is blocked because its storage belongs to another cluster.
    pub(super) blocked: Option<String>,
    pub(super) round_error: Option<RoundError>,
    pub(super) snapshot_error: Option<String>,
    pub(super) upkeep_error: Option<String>,
    pub(super) can_fence: Option<bool>,
}

/// State shared by the coordinator, the uploads and the status reports on one node.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) placement: Placement,
    pub(super) options: ContinuousOptions,
    pub(super) runtime: Handle,
    pub(super) view: Mutex<CoordinatorView>,
    /// How up to date the backup is. `None` while the cluster writes no backup, for example as a standby.
    pub(super) freshness: Arc<Mutex<Option<Freshness>>>,
    /// Whether a standby follows this cluster. `None` until this node, as the metadata leader, has read the standbys'
    /// status records from the backup storage.
    pub(super) has_standby: Mutex<Option<bool>>,
    pub(super) round_ended: Notify,
    /// Notified when a node's log is filling up with entries not yet backed up, so that the next restore point is
    /// needed ahead of schedule.
    pub(super) log_fills: Notify,
    pub(super) successor: watch::Sender<bool>,
    /// This node's uploads to the backup storage, by object name. Each channel carries an upload's result, and has a
    /// receiver while a request waits for that result.
    pub(super) uploads: Mutex<HashMap<String, watch::Sender<Option<Result<Uploaded>>>>>,
    pub(super) snapshot_permits: Semaphore,
    /// The ID of the timeline (one sequence of backup manifests) that this node has verified to be in its backup
    /// storage.
    pub(super) seen_timeline: Mutex<Option<Uuid>>,
}

impl Context {
    pub(super) fn new(placement: Placement, options: ContinuousOptions) -> Self {
        let this = Self {
            placement,
            options,
            runtime: Handle::current(),
            view: Mutex::default(),
            freshness: Arc::default(),
            has_standby: Mutex::default(),
            round_ended: Notify::new(),
            log_fills: Notify::new(),
            successor: watch::Sender::new(false),
            uploads: Mutex::default(),
            snapshot_permits: Semaphore::new(SNAPSHOTS_PER_NODE),
            seen_timeline: Mutex::default(),
        };
        this.merge_freshness(None);
        this
    }

    pub(super) fn store(&self) -> Result<&ObjectStore> {
        self.options.store.as_ref().ok_or_else(|| Error::FailedPrecondition(NO_STORE.into()))
    }

    pub(super) fn writer(&self) -> Writer {
        Writer {
            cluster_id: self.placement.meta.snapshot().cluster_id,
            name: self.options.name.clone(),
            address: self.options.address.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
        }
    }

    /// The cluster's role, or `None` if a cluster in that role (such as a standby) writes no backup.
    pub(super) fn writing_role(&self) -> Option<ClusterRole> {
        self.options.writing_role(&self.placement.meta.snapshot())
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.placement.meta.snapshot().mode() == ClusterMode::Restoring
    }

    /// Merges what another node or the coordinator knows about how up to date the backup is into this node's knowledge,
    /// and returns the result.
    pub(super) fn merge_freshness(&self, other: Option<Freshness>) -> Option<Freshness> {
        let writes = self.options.store.is_some() && self.writing_role().is_some();
        let mut known = self.freshness.lock();
        let own = known.unwrap_or(Freshness { began_at: everspan_clock::now(), whole_at: None });
        *known = writes.then(|| other.map_or(own, |other| own.merge(other, everspan_clock::now())));
        *known
    }

    /// Records that the backup covers everything that was acknowledged before `time`.
    pub(super) fn record_whole(&self, time: Time) {
        self.merge_freshness(Some(Freshness { began_at: Time::MAX, whole_at: Some(time) }));
    }

    /// Writes an object to the backup storage, and counts it in the metrics.
    pub(super) async fn put(
        store: &ObjectStore,
        kind: ObjectKind,
        name: &str,
        body: bytes::Bytes,
    ) -> Result<(), StoreError> {
        store.put(name, body).await.map(|bytes| metrics::count_object(kind, bytes))
    }

    /// Sends a request to another node, and waits up to `wait` for its response.
    pub(super) async fn request<T: DeserializeOwned>(
        &self,
        node: u64,
        request: &BackupPeerRequest,
        wait: Duration,
    ) -> Result<T> {
        let response =
            self.placement.peers.request(node, Topic::Backup, wire::to_bytes(request), wait);
        let answer = response.await.map_err(|e| Error::unavailable(e.to_string()))?;
        wire::from_bytes(&answer).map_err(|e| Error::internal(e.to_string()))
    }
}
