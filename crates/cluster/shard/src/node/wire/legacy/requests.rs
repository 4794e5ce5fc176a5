//! The requests between nodes in the form that earlier releases send. Each response is a `Result`, and each request's
//! comment names the type of its value.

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
    /// Starts a task for a worker's poll. Responds with a `StartedTask` or a `StartError`, both inside `Ok`.
    Start {
        offer: Offer,
        #[serde(with = "PlainPoller")]
        poller: Poller,
    },
    /// Asks which task a poll took through another node's broker. Responds with an `Option<Offer>`.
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
    /// Asks for the state of the node's replicas. Responds with a `ReplicaStatus` for each.
    Standings,
    /// Starts a comparison of replicas: writes a marker into the log, and checksums the rows from `from` on. Responds
    /// with a `RowChecksum`.
    Mark {
        shard: ShardId,
        from: Bytes,
    },
    /// Asks for this replica's checksum of its rows at the comparison marker with this log index. Responds with a
    /// `RowChecksum`.
    Sum {
        shard: ShardId,
        index: u64,
    },
    /// Asks which hash slots the shard owns.
    Slots {
        shard: ShardId,
    },
    /// Hands the leadership of a shard to another node. The response is empty.
    HandOver {
        shard: ShardId,
        to: u64,
    },
    /// Asks for the log entries committed after an index, for a client that copies the shard's rows. Responds with
    /// `Changes`.
    Changes {
        shard: ShardId,
        copy: Uuid,
        after: Option<u64>,
    },
    /// Writes a backup cut (a marker of one consistent point in all shards) into the shard's log. The response is
    /// empty.
    Cut {
        shard: ShardId,
        number: u64,
    },
    /// Does a step of restoring the shard from a backup. The response is empty.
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
    /// Asks for the namespace usage on the shards that the node leads, as far as it changed since the sender's last
    /// poll, which `position` identifies. Responds with a `TotalsPage`. Since protocol 7: see `NAMESPACE_LIMITS`.
    Usage {
        position: TotalsPosition,
    },
    /// Starts a task for a poll like `Start`, and also names the worker's SDK. Since `WORKER_SDKS`.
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
    /// Asks whether another run has this imported run's ID. Responds with a `bool` and the shard's hash slots. Since
    /// `UNIQUE_RUN_IDS`.
    IsRunIdTaken {
        shard: ShardId,
        run: ImportedRun,
    },
    /// Like `Call`, for a call that the node repeats if the answer is lost. Since `ATTEMPTS`.
    Attempt(SentCall, CallAttempt),
    /// Asks for the stuck runs like `Stuck`. Responds with a `TruncatedStuckReport`, which also names the namespaces
    /// whose figures are incomplete. Since `QUEUE_REPORTS`.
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
    /// Asks for the stuck runs like `ReportStuck`. Responds with `StuckFacts`, which also has long activity attempts
    /// and schedules that skip actions. Since `VERDICTS`.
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
    /// Asks for the stuck runs like `StuckFacts`, and for which of its entries count the same runs. Responds with a
    /// `(StuckFacts, Option<RunOverlaps>)`. Since `STUCK_OVERLAPS`.
    StuckOverlaps {
        shard: ShardId,
        namespace: Option<NamespaceId>,
    },
    /// Reports that the namespace usage on `node` has changed since it last replied that nothing had. The response is
    /// empty. Since `RESTING_PEERS`.
    UsageChanged {
        node: u64,
    },
    /// Lists one merged page of runs from several shards that the node leads. Responds with the hash slots of each
    /// shard, and a `ListPage`. Since `MERGED_LISTS`.
    MergedList {
        shards: Vec<ShardId>,
        namespace: NamespaceId,
        query: visibility::Query,
        after: Option<visibility::Cursor>,
        limit: u64,
    },
    /// Frees each shard's log entries before its index in `kept`, and asks for the status of the node's logs. Responds
    /// with `NodeLogs`. Since `CONTINUOUS_BACKUPS`.
    ReportLogs {
        kept: Vec<(ShardId, u64)>,
    },
    /// Does a step of pausing commits for a restore point, in shards that the node leads. Responds with a
    /// `HoldResponse` for each. Since `CONTINUOUS_BACKUPS`.
    Hold {
        steps: Vec<(ShardId, HoldStep)>,
    },
    /// Asks for the merged changes of the first log entries in `after + 1..=last`. Responds with `MergedRows` or a
    /// `RangeError`, both inside `Ok`. Since `CONTINUOUS_BACKUPS`.
    LogRows {
        shard: ShardId,
        after: u64,
        last: u64,
    },
    /// Freezes the shard (makes it read-only) or thaws it. The response is empty. Since `CLUSTER_ROLES`.
    Freeze {
        shard: ShardId,
        order: FreezeOrder,
    },
    /// Does a step of applying the primary cluster's backup to a standby's shard. Responds with a `ShardProgress`.
    /// Since `CLUSTER_ROLES`.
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
    /// Asks for the permit holders and waiters of one key of a concurrency limit. Responds with an
    /// `Option<GateReport>`. Since `CONCURRENCY_LIMITS`, like the next two.
    Gate {
        shard: ShardId,
        query: GateQuery,
    },
    /// Asks for the busiest keys of a concurrency limit. Responds with `BusiestGates` and the shard's hash slots.
    BusiestGates {
        shard: ShardId,
        query: BusiestQuery,
    },
    /// Asks for the number of the newest concurrency limit under which the shard has counted its running work. The
    /// response also has the shard's hash slots.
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
    /// Starts a task for a poll like `StartAs`, for a worker that accepts commands from the server. Since
    /// `WORKER_COMMANDS`.
    StartControlled {
        offer: Offer,
        poller: Box<ControlledPoller>,
    },
    /// What one workflow waits for: an `Option<RunDependency>`. Since `PROVISIONAL_PERMITS`.
    Dependency {
        shard: ShardId,
        call: BlockersCall,
    },
    /// Asks for the stuck runs like `StuckOverlaps`. The response has the runs grouped by error as a third value. Since
    /// `FAILURE_RECORDS`.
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
    /// Asks for the state of the start rate of one key of a concurrency limit. Responds with an `Option<RateReport>`.
    /// Since `RATE_LIMITS`.
    GateRate {
        shard: ShardId,
        query: RateQuery,
    },
}
