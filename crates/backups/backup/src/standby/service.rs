//! The state that a node's standby tasks share, and their access to the cluster's role.

use std::{sync::Arc, time::Duration};

use everspan_meta::{ClusterRole, MetaHandle};
use everspan_placement::Placement;
use everspan_types::Error;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{error, info, warn};
use uuid::Uuid;

use crate::continuous::ContinuousBackup;

/// Longest interval at which a standby polls the backup storage for the next manifest.
pub(super) const POLL_MAX: Duration = Duration::from_secs(1);
/// After finding a damaged object, the standby waits this many poll intervals before it retries.
pub(super) const FAULT_POLLS: u32 = 5;
/// Time that a healthy standby may take to apply a restore point.
const LAG_SLACK: Duration = Duration::from_secs(30);
/// Even an idle primary without heartbeats writes a manifest within this time.
pub(super) const IDLE_SILENCE_MAX: Duration = Duration::from_secs(7 * 60);

/// One node's service for following a primary, promotions and switchovers. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct StandbyService {
    pub(super) placement: Placement,
    pub(super) backup: ContinuousBackup,
    /// The time between two restore points (`backup.interval_ms`).
    pub(super) interval: Duration,
    /// The ID of the integrity check that is stalled, and since when.
    pub(super) stall: Arc<Mutex<Option<(Uuid, Instant)>>>,
}

/// Waits until the cluster's role (such as primary or standby) is no longer `role`.
pub(super) async fn role_changed(meta: &MetaHandle, role: &ClusterRole) {
    loop {
        // Subscribe before reading, so that no change is missed.
        let changed = meta.changed();
        if meta.snapshot().role != *role {
            return;
        }
        changed.await;
    }
}

/// Replaces the cluster's role, and logs the changes that matter to an operator.
pub(super) async fn set_role(
    meta: &MetaHandle,
    before: &ClusterRole,
    after: ClusterRole,
) -> Result<(), Error> {
    meta.set_role(before.clone(), after.clone()).await?;
    match (before, &after) {
        (_, ClusterRole::Fenced { by, .. }) => {
            error!(%by, "another cluster has taken over: this cluster is fenced, and accepts no more changes");
        }
        (ClusterRole::HandingOver { to, .. }, ClusterRole::Primary { .. }) => {
            warn!(%to, "the standby did not take over in time: this cluster stays the primary");
        }
        (ClusterRole::Standby { progress: was, .. }, ClusterRole::Standby { progress, .. })
            if progress.problem != was.problem && !progress.problem.is_empty() =>
        {
            error!(problem = progress.problem, "the standby cannot follow its primary");
        }
        _ if before.name() != after.name() => {
            info!(role = after.name(), "the cluster has a new role")
        }
        _ => {}
    }
    Ok(())
}

impl StandbyService {
    /// Creates the service. `interval` is the setting `backup.interval_ms`.
    #[must_use]
    pub fn new(placement: Placement, backup: ContinuousBackup, interval: Duration) -> Self {
        Self { placement, backup, interval, stall: Arc::default() }
    }

    pub(super) fn role(&self) -> ClusterRole {
        self.placement.meta.snapshot().role.clone()
    }

    /// True while a standby reloads all of its shards from their snapshots.
    #[must_use]
    pub fn is_refilling(&self) -> bool {
        matches!(self.role(), ClusterRole::Standby { progress, .. }
            if progress.applying.is_some_and(|applying| applying.is_refill))
    }

    /// The lag in seconds beyond which a standby is reported as behind.
    #[must_use]
    pub fn lag_seconds_max(&self) -> u64 {
        (self.interval * 2 + LAG_SLACK).as_secs()
    }

    pub(super) fn me(&self) -> Uuid {
        self.placement.meta.snapshot().cluster_id
    }

    pub(super) fn poll_interval(&self) -> Duration {
        self.interval.min(POLL_MAX)
    }

    /// The cluster's role, if this node is the metadata leader.
    pub(super) fn led_role(&self) -> Option<ClusterRole> {
        self.placement.meta.leads().then(|| self.role())
    }
}

pub(super) fn accepts_loss(role: &ClusterRole) -> bool {
    matches!(role, ClusterRole::Standby { progress, .. }
        if progress.promotion.is_some_and(|promotion| promotion.accepts_loss))
}
