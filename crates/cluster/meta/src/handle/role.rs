//! Changes of the cluster's role, and the metadata changes by which a standby follows its primary.

use std::{collections::BTreeMap, sync::atomic::Ordering};

use bytes::Bytes;
use everspan_types::{Result, ShardId};

use super::MetaHandle;
use crate::{
    change::Change,
    state::{claim::StoreName, role::ClusterRole},
};

impl MetaHandle {
    /// True if this node is the metadata leader and the cluster accepts writes. Such a node runs the cluster-wide
    /// background jobs.
    #[must_use]
    pub fn leads_primary(&self) -> bool {
        self.leads() && self.snapshot().mode().takes_changes()
    }

    /// Records that this node has backup storage configured for a continuous backup.
    pub fn record_store(&self) {
        self.has_store.store(true, Ordering::Release);
    }

    /// True if load balancers should send clients to this cluster. A new or restored cluster with backup storage must
    /// first own that storage, unless an operator has forced it to serve. It could be a former primary that has lost
    /// its disks, or a trial restore.
    #[must_use]
    pub fn invites_clients(&self) -> bool {
        let snapshot = self.snapshot();
        let is_newcomer = !snapshot.has_stored_role() || snapshot.restore.is_some();
        let is_forced = snapshot.claim(&StoreName::Backup).is_some_and(|claim| claim.is_forced);
        let awaits_store =
            self.has_store.load(Ordering::Acquire) && snapshot.role.writes().is_none();
        snapshot.mode().takes_changes() && (is_forced || !is_newcomer || !awaits_store)
    }

    /// Changes the cluster's role, if it is still `before`. The shards freeze or thaw afterwards, in the background.
    ///
    /// # Errors
    /// See [`crate::Meta::set_role`].
    pub async fn set_role(&self, before: ClusterRole, after: ClusterRole) -> Result<()> {
        self.change(Change::SetRole(Box::new((before, after)))).await
    }

    /// Adds to a standby the shards that its primary has added, each with its initial nodes.
    ///
    /// # Errors
    /// See [`crate::Meta::add_shards`].
    pub async fn add_shards(&self, added: BTreeMap<ShardId, Vec<u64>>) -> Result<()> {
        self.change(Change::AddShards(added)).await
    }

    /// Replaces a standby's metadata with `rows`, the primary's metadata from a backup manifest. `follower` is the
    /// sequence number of the task that applies the backup, so that an outdated task is refused.
    ///
    /// # Errors
    /// See [`crate::Meta::replace_rows`].
    pub async fn replace_rows(&self, follower: u64, rows: Vec<(Bytes, Bytes)>) -> Result<()> {
        self.change(Change::ReplaceRows(follower, rows)).await
    }
}
