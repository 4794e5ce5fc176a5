//! The legacy requests, as earlier releases send them. Each response is a `Result`, whose value the request's comment
//! names.

use bytes::Bytes;
use everspan_broker::BacklogRequest;
use everspan_execution::import::ImportedRun;
use everspan_types::{
    NamespaceId, Offer, Poller, Principal, QueueKey, Sdk, ShardId,
    legacy::{ControlledPoller, PlainPoller},
    notification::NotificationCall,
};
use everspan_visibility as visibility;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    call::{
        attempt::CallAttempt,
        import::{ImportCall, ScheduleImportCall},
    },
    cluster_view::FreezeOrder,
    gates::{
        rates::RateQuery,
        reports::{BusiestQuery, GateQuery},
    },
    messages::outbox::Delivery,
    node::wire::forms::{SentCall, SentList},
    replica::request_types::HoldStep,
    shard::{follow::FollowStep, restore::Fill},
    store::{archive::calls::ArchiveCall, blockers::BlockersCall, requests::RequestQuery},
    usage::totals::TotalsPosition,
};

/// A request to another node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum LegacyRequest {
    /// A client's or worker's call. The response has the bytes of a `Reply`.
    Call(SentCall),
    /// Starts a task for a poll: a `StartedTask`, or a `StartError` as the value.
    Start {
        offer: Offer,
        #[serde(with = "PlainPoller")]
        poller: Poller,
    },
    /// The task that a poll took through another node's broker: an `Option<Offer>`.
    Taken {
        poll: String,
    },
    StickyUnavailable {
        offer: Offer,
    },
    /// Reads a page of waiting tasks: a `BacklogPage`.
    Backlog {
        shard: ShardId,
        ask: BacklogRequest,
    },
    /// Counts the waiting tasks of a queue: `BacklogCounts`.
    CountBacklog {
        shard: ShardId,
        queue: QueueKey,
    },
    /// Delivers messages from another shard: a `Receipt`.
    Deliver {
        shard: ShardId,
        delivery: Delivery,
    },
    /// A page of the replica's rows, as of log index `index` or later.
    Rows {
        shard: ShardId,
        index: u64,
        from: Bytes,
    },
    /// Lists runs: a `ListPage`.
    List {
        shard: ShardId,
        namespace: NamespaceId,
        query: visibility::Query,
        after: Option<visibility::Cursor>,
        limit: u64,
    },
    /// The state of the node's replicas: `ReplicaStatus`s.
    Standings,
    /// Writes a mark into the log and checksums rows from `from` on: a `RowChecksum`.
    Mark {
        shard: ShardId,
        from: Bytes,
    },
    /// This replica's checksum at a mark: a `RowChecksum`.
    Sum {
        shard: ShardId,
        index: u64,
    },
    /// The shard's slots.
    Slots {
        shard: ShardId,
    },
    /// Hands the leadership of a shard to another node. No value.
    HandOver {
        shard: ShardId,
        to: u64,
    },
    /// Entries committed since an index, for a copy of the rows: `Changes`.
    Changes {
        shard: ShardId,
        copy: Uuid,
        after: Option<u64>,
    },
    /// Writes a backup cut into the shard's log. No value.
    Cut {
        shard: ShardId,
        number: u64,
    },
    /// Does a step of restoring the shard from a backup. No value.
    Fill {
        shard: ShardId,
        step: Fill,
    },
    /// Counts the runs that match a query: `Counts`.
    Count {
        shard: ShardId,
        namespace: NamespaceId,
        query: visibility::Query,
    },
    /// Usage of namespaces on the shards that the node leads, as changed since a position: a
    /// `TotalsPage`. Since protocol 7: see `NAMESPACE_LIMITS`.
    Usage {
        position: TotalsPosition,
    },
    /// Like `Start`, with the worker's SDK. Since `WORKER_SDKS`.
    StartBy {
        offer: Offer,
        #[serde(with = "PlainPoller")]
        poller: Poller,
        sdk: Sdk,
    },
    /// Does a step of taking a run over from another server: an `ImportProgress`. Since
    /// `IMPORTS`.
    Import {
        shard: ShardId,
        call: ImportCall,
    },
    /// The stuck runs of a namespace, or of all: a `StuckReport`. Since `STUCK_REPORTS`.
    Stuck {
        shard: ShardId,
        namespace: Option<NamespaceId>,
    },
    /// The load of the shards that the node leads: `ShardLoad`s. Since `SHARD_LOADS`.
    Loads,
    /// The queues of a namespace in which tasks wait: a list of `QueueBacklog`. Since `QUEUE_LISTS`.
    Backlogs {
        shard: ShardId,
        namespace: NamespaceId,
    },
    /// Whether another run has this run's ID: a `bool` with the shard's slots. Since `UNIQUE_RUN_IDS`.
    IsRunIdTaken {
        shard: ShardId,
        run: ImportedRun,
    },
    /// Like `Call`, for a call that the node repeats if the answer is lost. Since `ATTEMPTS`.
    Attempt(SentCall, CallAttempt),
    /// Like `Stuck`, with the namespaces whose figures are truncated: a `TruncatedStuckReport`. Since `QUEUE_REPORTS`.
    ReportStuck {
        shard: ShardId,
        namespace: Option<NamespaceId>,
    },
    /// The waiting tasks of a namespace, or of all: a `BacklogReport`. Since `QUEUE_REPORTS`.
    ReportBacklogs {
        shard: ShardId,
        namespace: Option<NamespaceId>,
    },
    /// Does a step of taking a schedule over from another server: its `ScheduleSnapshot`, if any. Since
    /// `SCHEDULE_IMPORTS`.
    ImportSchedule {
        shard: ShardId,
        call: ScheduleImportCall,
    },
    /// Like `ReportStuck`, with long attempts and schedules: `StuckFacts`. Since `VERDICTS`.
    StuckFacts {
        shard: ShardId,
        namespace: Option<NamespaceId>,
    },
    /// What blocks one run: an `Option<RunBlockers>`. Since `VERDICTS`.
    Blockers {
        shard: ShardId,
        call: BlockersCall,
    },
    /// The node's cores, and the sizes of the shards that it leads: `NodeSizes`. Since `SHARD_SIZES`.
    Sizes,
    /// Like `StuckFacts`, with their overlaps: a `(StuckFacts, Option<RunOverlaps>)`. Since `STUCK_OVERLAPS`.
    StuckOverlaps {
        shard: ShardId,
        namespace: Option<NamespaceId>,
    },
    /// The usage on this node has changed since it last replied that nothing had. No value. Since
    /// `RESTING_PEERS`.
    UsageChanged {
        node: u64,
    },
    /// One page of several shards that the node leads: the `Slots` of each, and a `ListPage`. Since
    /// `MERGED_LISTS`.
    MergedList {
        shards: Vec<ShardId>,
        namespace: NamespaceId,
        query: visibility::Query,
        after: Option<visibility::Cursor>,
        limit: u64,
    },
    /// Frees the entries before these indices, and reports the node's logs: `NodeLogs`. Since
    /// `CONTINUOUS_BACKUPS`.
    ReportLogs {
        kept: Vec<(ShardId, u64)>,
    },
    /// Does a step of a cut in shards that the node leads: a `HoldResponse` for each. Since
    /// `CONTINUOUS_BACKUPS`.
    Hold {
        steps: Vec<(ShardId, HoldStep)>,
    },
    /// The first entries of `after + 1..=last`: `MergedRows`, or a `RangeError` as the value. Since
    /// `CONTINUOUS_BACKUPS`.
    LogRows {
        shard: ShardId,
        after: u64,
        last: u64,
    },
    /// Freezes or thaws the shard. No value. Since `CLUSTER_ROLES`.
    Freeze {
        shard: ShardId,
        order: FreezeOrder,
    },
    /// Does a step of following another cluster: a `ShardProgress`. Since `CLUSTER_ROLES`.
    Follow {
        shard: ShardId,
        follower: u64,
        step: FollowStep,
    },
    /// A request of the archive's writer: an `ArchiveResponse`. Since `ARCHIVES`.
    Archive {
        shard: ShardId,
        call: ArchiveCall,
    },
    /// The holders and waiters of a gate: an `Option<GateReport>`. Since `CONCURRENCY_LIMITS`, like the next two.
    Gate {
        shard: ShardId,
        query: GateQuery,
    },
    /// The busiest gates of a limit: `BusiestGates`, with the shard's slots.
    BusiestGates {
        shard: ShardId,
        query: BusiestQuery,
    },
    /// The number of the last limit for which the shard has counted its runs, with its slots.
    CountedLimits {
        shard: ShardId,
        namespace: NamespaceId,
    },
    /// Like `Call` or `Attempt`, with the authenticated caller. Since `PRINCIPALS`.
    CallAs(SentCall, Option<CallAttempt>, Principal),
    /// Like `StartBy`, with the authenticated worker. Since `PRINCIPALS`.
    StartAs {
        offer: Offer,
        #[serde(with = "PlainPoller")]
        poller: Poller,
        sdk: Sdk,
        principal: Box<Principal>,
    },
    /// Like `StartAs`, for a worker that takes commands. Since `WORKER_COMMANDS`.
    StartControlled {
        offer: Offer,
        poller: Box<ControlledPoller>,
    },
    /// What one workflow waits for: an `Option<RunDependency>`. Since `PROVISIONAL_PERMITS`.
    Dependency {
        shard: ShardId,
        call: BlockersCall,
    },
    /// Like `StuckOverlaps`, with the runs grouped by error as a third value. Since `FAILURE_RECORDS`.
    StuckErrors {
        shard: ShardId,
        namespace: Option<NamespaceId>,
    },
    /// A request of the notification sender: a `NotificationResponse`. Since `NOTIFICATIONS`.
    Notifications {
        shard: ShardId,
        call: NotificationCall,
    },
    /// The run that applied a request: an `Option<RunId>`. Since `REQUEST_INDEX`.
    FindRequest {
        shard: ShardId,
        query: RequestQuery,
    },
    /// Like `List`, with `ORDER BY`. Since `SORTED_LISTS`, like the next one.
    SortedList {
        shard: ShardId,
        list: SentList,
    },
    /// Like `MergedList`, with `ORDER BY`.
    SortedMergedList {
        shards: Vec<ShardId>,
        list: SentList,
    },
    /// The state of a gate's rate limit: an `Option<RateReport>`. Since `RATE_LIMITS`.
    GateRate {
        shard: ShardId,
        query: RateQuery,
    },
}
