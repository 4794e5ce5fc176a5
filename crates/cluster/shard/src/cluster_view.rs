//! What a shard knows of its cluster.

pub(crate) mod plain;
pub(crate) mod rules;

use std::fmt;

use everspan_proto::rules::WorkflowRule;
use everspan_types::{
    NamespaceId, RunId, ShardId, Time, notification::NotifyOn, retention::Retention,
    size_limits::SizeOverrides,
};
use everspan_visibility::Record;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::run_spans::{RunSpan, SpanSampling};

/// The cluster's state, as far as the shard's node knows it. Each call returns the current value.
pub trait ClusterView: Send + Sync {
    /// The protocol version that all nodes support. It determines the format of some rows.
    fn protocol(&self) -> u8;

    /// How long the closed runs of a namespace are kept; none if forever.
    fn retention(&self, namespace: NamespaceId) -> Option<Retention>;

    /// A namespace's own limits on payloads and histories.
    fn size_overrides(&self, namespace: NamespaceId) -> SizeOverrides;

    /// Which runs are traced; none if the node sends no traces.
    fn span_sampling(&self) -> Option<SpanSampling>;

    /// Queues a span for the collector, or drops it. Never waits.
    fn export_span(&self, span: RunSpan);

    /// The state of a namespace's archive.
    fn archival(&self, namespace: NamespaceId) -> Archival;

    /// True if the runs of a namespace are suspended: their timers do not fire, and their tasks do not start.
    fn is_suspended(&self, namespace: NamespaceId) -> bool;

    /// The active workflow rules of a namespace.
    fn rules(&self, namespace: NamespaceId, now: Time) -> Vec<WorkflowRule>;

    /// The IDs of the notification subscriptions that match the close of a run.
    fn subscriptions(&self, kind: NotifyOn, will_retry: bool, record: &Record) -> Vec<Uuid>;

    /// Most undelivered events that a shard keeps for one notification subscription.
    fn notifications_max(&self) -> u64;

    /// Whether the cluster's role, such as standby, requires frozen (read-only) shards. A new leader applies this
    /// before it fires any timers.
    fn freeze_order(&self) -> FreezeOrder;

    /// True if a frozen (read-only) shard may still pause schedules and delete runs. This requires that no other
    /// cluster relies on the shard's rows.
    fn permits_pauses(&self) -> bool;

    /// True if the run was erased (permanently deleted), but restoring a backup has brought it back. Workers get none
    /// of its tasks.
    fn awaits_erasure(&self, namespace: NamespaceId, run: RunId) -> bool;

    /// True if a shard may lead despite damaged rows, in order to wipe them and reload them from the primary's backup.
    /// The cluster must be a standby. The shard must have no other replica, since that would keep the rows whose keys
    /// are lost here.
    fn is_refillable(&self, shard: ShardId) -> bool;
}

impl fmt::Debug for dyn ClusterView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterView")
    }
}

/// Whether the closed runs of a namespace go to an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Archival {
    /// The namespace has no archive, as far as this node knows.
    None,
    /// Archiving is turned off. Deleted runs are still erased from the archive.
    Off,
    /// Archiving is on. The value is the archive's generation.
    On(u32),
    /// The namespace is deleted, and so is its whole archive.
    Removed,
}

impl Archival {
    /// True if runs that are marked for archiving must not be deleted. This includes `None`, since the node may not
    /// have learned of the archive yet.
    pub(crate) fn holds_runs(self) -> bool {
        matches!(self, Self::None | Self::On(_))
    }
}

/// An order to freeze a shard (make it read-only) or to thaw it, to match the cluster's role. A shard ignores the order
/// unless `role_number` is higher than that of the last order it applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreezeOrder {
    pub role_number: u64,
    pub is_frozen: bool,
}
