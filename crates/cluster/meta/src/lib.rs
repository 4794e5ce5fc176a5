//! The cluster metadata: its nodes and what is placed on them, namespaces, search attributes, configuration of task
//! queues, worker deployments, batch operations, Nexus endpoints, workflow rules, API keys, limits of namespaces,
//! concurrency limits, subscriptions.
//!
//! What lives here:
//! - [`Meta`] holds the state and the rules for changing it. Pure.
//! - [`MetaHandle`] reads the state from a snapshot and sends changes to the leader.
//! - [`replica`] has this node's replica of Raft group 0. Pure.
//!
//! What may not: anything that concerns a single execution.
//!
//! ```text
//! gateway ─ register ─▶ MetaHandle ─ Change ─▶ leader of group 0 ─ Meta ─▶ rows ─▶ log
//!                           ▲                                                      │
//! gateway ─ every call ─▶ snapshot ◀─── on every node, what is committed ◀─────────┘
//! ```
//!
//! Architecture invariant: a snapshot holds only what group 0 has committed.

mod change;
#[cfg(test)]
mod golden;
mod group;
mod handle;
mod leader_rounds;
mod namespace;
mod queue_config;
pub mod replica;
mod shared_map;
mod state;
mod wire;

pub use change::Change;
pub use group::GROUP;
pub use handle::MetaHandle;
pub use leader_rounds::LeaderRounds;
pub use namespace::{AttributeTypes, CLUSTER, Namespace, NamespaceLifecycle};
pub use queue_config::{QueueConfig, QueueName, QueueOptions, RateLimit};
pub use shared_map::SharedMap;
pub use state::role::{Applying, Promotion, StandbyProgress, TakeOverClaim};
pub use state::{
    Meta, Snapshot,
    api_keys::{ApiKey, without_revoked_keys},
    archive::{ArchivalRequest, ArchiveChange, ArchiveLocation, ArchiveTakeOver, NamespaceArchive},
    archive_orders::{ArchiveOrder, ArchiveOrderKind},
    authentication::AuthenticationReport,
    backup::{Restore, rows_as_of_a_cut},
    batch::{
        BatchCursor, BatchFailure, BatchJob, BatchName, BatchOrder, BatchProgress, BatchState,
        BatchTarget, BatchUpdates,
    },
    claim::{BeatId, BlockCause, StoreBlock, StoreClaim, StoreName},
    concurrency::{
        CONCURRENCY_LIMITS_MAX, CONCURRENCY_OVERRIDES_MAX, ConcurrencyAction, ConcurrencyChange,
        LimitSettings, PauseAction,
    },
    copysets::Copysets,
    deployment::{
        Deployment, DeploymentHead, DeploymentName, DeploymentOrder, DeploymentRouting,
        DeploymentVersion, Drainage, Settings, VERSIONS_MAX, missing_queues,
    },
    endpoint::{Endpoint, EndpointSpec},
    erasures::{ErasureChange, LaterErasures},
    following::with_explicit_slots,
    limits::{LimitChanges, LimitOverrides},
    members::{Member, MemberState},
    mode::{ChangeRule, ClusterMode, ModeRules},
    namespace_mode::{NamespaceMode, NamespaceRules},
    registry::type_name,
    retention_delay::UpdateOptions,
    role::{ClusterRole, OtherCluster, TimelineEpoch},
    rules::Rule,
    sizing::{AutomaticSplit, ChosenCount, Resize, SizeHold, Sizing, SplitReason},
    soft_deletion::{NamespaceRestore, SoftDeletion},
    subscriptions::SubscriptionChange,
};
