//! The admin service, `everspan.admin.v1.Admin`: an operator's commands to a cluster.
//!
//! What lives here: the service's protobuf source, the code generated from it, its descriptors, and the values that
//! clients derive from its responses. What may not: the handlers, which are in `everspan-admin`.
//!
//! ```text
//! everspan cluster … ─ AdminClient ─ gRPC, a node's client port ─▶ AdminServer ─▶ crates/services/admin
//! ```
//!
//! Any node answers for the whole cluster. A single node without a cluster has only backup, restore, API keys, the
//! limits of namespaces and the report of stuck executions. The protobuf source lists the errors.

mod archive;
pub mod backup_file;
pub mod backup_frame;
mod concurrency;
mod derived;
mod health;
pub mod statistics;
pub mod storage;
mod table_rows;

use everspan_types::{Error, rpc::Needs};
use tonic::Status;

/// Largest message of [`AdminClient::backup`] and [`AdminClient::restore`], in bytes. Most are about 1 MiB,
/// but a single large row makes a larger one.
pub const PART_BYTES_MAX: usize = 128 << 20;

/// The reason of the concurrency limit that a command sets only to wait for its count. Lists leave that limit out.
pub const BARRIER_REASON: &str =
    "it limits nothing, and the command removes it once all holders are counted";

/// The service's descriptors for gRPC reflection, as a `FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/admin.bin"));

/// The methods that the HTTP port also serves, in JSON.
pub const JSON_METHODS: &[&str] = &[
    "everspan.admin.v1.Admin/DescribeConcurrencyLimit",
    "everspan.admin.v1.Admin/ListConcurrencyLimits",
    "everspan.admin.v1.Admin/RemoveConcurrencyLimit",
    "everspan.admin.v1.Admin/SetConcurrencyLimit",
    "everspan.admin.v1.Admin/PauseWork",
    "everspan.admin.v1.Admin/ResumeWork",
    "everspan.admin.v1.Admin/UpdateTaskQueue",
    "everspan.admin.v1.Admin/ListTaskQueueSettings",
    "everspan.admin.v1.Admin/UpdateBatchJob",
    "everspan.admin.v1.Admin/DescribeBatchJob",
    "everspan.admin.v1.Admin/AddSubscription",
    "everspan.admin.v1.Admin/ListSubscriptions",
    "everspan.admin.v1.Admin/RemoveSubscription",
    "everspan.admin.v1.Admin/TestSubscription",
];

mod needs {
    use everspan_types::rpc::Needs;

    include!(concat!(env!("OUT_DIR"), "/needs.rs"));
}

pub use health::HealthState;
pub use needs::NEEDS;
pub use table_rows::SeenRuns;

/// The role that a path needs in all namespaces; `None` if the path is not in this service.
#[must_use]
pub fn needs(path: &str) -> Option<Needs> {
    NEEDS.iter().find(|(known, _)| *known == path).map(|(_, needs)| *needs)
}

/// The answer of a single node to requests about its cluster.
pub const NO_CLUSTER: &str = "this node is not part of a cluster";

/// The status with which the service answers an error.
#[must_use]
pub fn status(error: Error) -> Status {
    match error {
        Error::InvalidArgument(what) => Status::invalid_argument(what),
        Error::NotFound(what) => Status::not_found(what),
        Error::AlreadyExists(what) => Status::already_exists(what),
        Error::NamespaceNotFound(_) => Status::not_found(error.to_string()),
        Error::Unimplemented(what) => Status::unimplemented(what),
        Error::FailedPrecondition(what) => Status::failed_precondition(what),
        Error::PermissionDenied(what) => Status::permission_denied(what),
        Error::Unavailable(what) => Status::unavailable(what),
        Error::OutcomeUnknown => Status::unavailable(error.to_string()),
        other => Status::internal(other.to_string()),
    }
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic, reason = "generated")]
mod v1 {
    include!(concat!(env!("OUT_DIR"), "/everspan.admin.v1.rs"));
}

pub use v1::{
    AbandonArchiveRequest, ArchiveContents, ArchiveDamage, ArchiveStatus, AttachArchiveRequest,
    GetArchiveRequest, GiveUpArchiveDamageRequest, MatchingRunsPage, MatchingRunsRequest,
    SetArchiveRetentionRequest, TakeOverArchiveRequest,
};
pub use v1::{
    AddSubscriptionRequest, AddedSubscription, ListSubscriptionsRequest, NotificationDelivery,
    SubscriptionInfo, SubscriptionList, SubscriptionRequest,
};
pub use v1::{
    AllNamespaceLimits, AllowAnonymousRequest, ApiKey, ApiKeys, AttemptError, AutomaticSplits,
    BackupInfo, BackupPart, BackupRequest, Cluster, ClusterHealth, CreateApiKeyRequest,
    CreatedApiKey, Done, DrainNodeRequest, DrillAction, DrillProgress, EndDrillRequest,
    EndFaultRequest, ExportStandaloneRequest, ExportedRow, ExportedStandalone, GetClusterRequest,
    GetNewNodeRequest, HealthFinding, ImportDescription, ImportEvents, ImportOrder,
    ImportRunRequest, ImportScheduleRequest, ImportStage, ImportedRun, ImportedSchedule,
    KnownDrill, Limits, ListApiKeysRequest, ListNamespaceLimitsRequest, ListStuckRequest,
    MergeShardsRequest, NamespaceDeletion, NamespaceLimits, NewNode, Node, NodeMemory,
    PendingTimer, RebalanceRequest, Rebalanced, RemoveNodeRequest, RenewShardRequest, Restored,
    RevokeApiKeyRequest, SetNamespaceLimitsRequest, SetNodesRequest, Shard, SlotMove,
    SplitShardsRequest, StartDrillRequest, StartFaultRequest, StuckExecutions, StuckGroup,
    StuckSchedule, TransferLeaderRequest, Verified, VerifyRowsRequest,
    admin_client::AdminClient,
    admin_server::{Admin, AdminServer},
    import_run_request::Step as ImportStep,
};
pub use v1::{BackupStatus, GetBackupStatusRequest, TakeOverBackupRequest};
pub use v1::{
    BatchJobDetails, DescribeBatchJobRequest, LimitPause, ListTaskQueueSettingsRequest,
    PauseWorkRequest, PausedWork, ResumeWorkRequest, TaskQueueSettings, TaskQueueSettingsList,
    UpdateBatchJobRequest, UpdateTaskQueueRequest,
};
pub use v1::{CallProblem, CheckCallsRequest, CheckedCalls, ExpectedUrl, PlannedCall};
pub use v1::{CheckRunIdsRequest, CheckedRunIds};
pub use v1::{
    ConcurrencyLimit, ConcurrencyLimitDescription, ConcurrencyLimitList, ConcurrencyOverride,
    ConcurrencyScope, ConcurrencyUsage, DescribeConcurrencyLimitRequest, Gate, GateMember,
    ListConcurrencyLimitsRequest, RateOverride, RateUsage, RemoveConcurrencyLimitRequest,
    SetConcurrencyLimitRequest, StartRate,
};
pub use v1::{GetClusterTrafficRequest, GetTrafficRequest, StoredHistory, Traffic, TrafficRow};
pub use v1::{GetStatisticsRequest, NewFailure, Statistics, TypeFigures, TypeStatistics};
pub use v1::{InjectedFaults, ListFaultsRequest, WorkflowFault};
pub use v1::{
    ListUnshippedRequest, PromoteRequest, Promoted, StandbyStatus, StepDownRequest,
    SwitchOverRequest, SwitchedOver, UnshippedExecution, UnshippedPage,
};
pub use v1::{ReadTableRequest, TableColumn, TablePage};
pub use v1::{ThawRequest, Thawed};
