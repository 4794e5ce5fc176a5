//! The table of requests to a shard. Each row declares a request with its response.
//!
//! A row's position is its number between nodes, so **only append** to each section. `macros.rs` says what is
//! generated.

mod macros;

use bytes::Bytes;
use everspan_broker::{BacklogCounts, BacklogPage, BacklogRequest, StartError};
use everspan_execution::{
    RunBlockers, RunDependency, import::ImportedRun, schedule::ScheduleSnapshot,
};
use everspan_storage::Page;
use everspan_types::{
    Error, NamespaceId, Offer, Poller, QueueKey, Result, RunId, Slots, StartedTask, Time,
    concurrency::{GateName, StartRate},
    notification::{NotificationCall, NotificationResponse},
    run_report::{RunReport, RunSize},
    wire,
    wire::Tagged,
};
use everspan_visibility as visibility;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    backup::change_feed::Changes,
    call::{
        Reply, Request,
        import::{ImportCall, ImportProgress, ScheduleImportCall, StandaloneRows},
    },
    cluster_view::FreezeOrder,
    gates::{
        rates::{RateQuery, RateReport},
        reports::{BusiestGates, BusiestQuery, GateQuery, GateReport},
    },
    messages::outbox::{Delivery, Receipt},
    replica::request_types::{CountCall, HeldAt, HoldStep, ListCall, RowChecksum},
    rows::statistics::{StatisticsChange, StatisticsPage, StatisticsQuery},
    shard::{
        follow::{FollowStep, ShardProgress},
        restore::Fill,
    },
    store::{
        archive::calls::{ArchiveCall, ArchiveResponse},
        blockers::BlockersCall,
        replaceable::{ReplaceablePage, ReplaceableQuery},
        requests::RequestQuery,
        run_report::RunReportQuery,
    },
    summaries::{
        instances::{LostAttempt, LostAttemptsQuery},
        queue_totals::BacklogReport,
        stuck::StuckFacts,
    },
};

macros::shard_requests! {
    // `Name(query) -> Response, consistency;`
    // The handlers are in `replica/reads.rs`.
    reads {
        /// What blocks one run, if the shard has the run.
        Blockers(BlockersCall) -> Option<RunBlockers>, Latest;
        /// What one workflow waits for.
        Dependency(BlockersCall) -> Option<RunDependency>, Latest;
        /// The run that applied a request.
        FindRequest(RequestQuery) -> Option<RunId>, Latest;
        /// The permit holders and waiters of one concurrency-limit key, if the shard owns that key.
        Gate(GateQuery) -> Option<GateReport>, Committed;
        /// The state of the rate limit for one key, if the shard owns that key.
        GateRate(RateQuery) -> Option<RateReport>, Committed;
        /// The totals and the busiest keys of a concurrency limit on this shard.
        BusiestGates(BusiestQuery) -> (Slots, BusiestGates), Committed;
        /// The highest number of a namespace's concurrency limit for which the shard has counted its existing runs.
        CountedLimits(NamespaceId) -> (Slots, u64), Committed;
        /// Each rate limit of one key with its number of recent starts, if the shard owns that key.
        RecentStarts(GateName) -> Option<Vec<(StartRate, u64)>>, Committed;
        /// The concurrency-limit keys of the next page of runs that debounce could replace.
        ReplaceableRuns(ReplaceableQuery) -> ReplaceablePage, Latest;
        /// A run's size, earlier activity errors and timers, if the shard has the run.
        RunReport(RunReportQuery) -> Option<RunReport>, Latest;
        /// The next retryable activity attempts of lost worker processes.
        LostAttempts(LostAttemptsQuery) -> Vec<LostAttempt>, Latest;
        /// The next totals of a namespace's workflow and activity types.
        Statistics(StatisticsQuery) -> StatisticsPage, Latest;
        /// Everything about an open run that has a limit.
        RunSize(BlockersCall) -> Option<Tagged<RunSize>>, Latest;
    }

    // `Name fields -> Variant(Response);` A variant without a type is that of an earlier row.
    // These change something or take several steps. `Replica::handle_request` handles them.
    others {
        /// Records that a worker has started a task.
        Start { offer: Offer, poller: Poller } -> Started(Result<StartedTask, StartError>);
        /// No worker takes the task from its sticky queue.
        StickyUnavailable(Offer) -> Done(());
        /// A page of the tasks that wait in a task queue.
        Backlog(BacklogRequest) -> Backlog(BacklogPage);
        /// The number of tasks that wait in a task queue.
        CountBacklog(QueueKey) -> BacklogCounts(BacklogCounts);
        /// One step of importing a run from another server.
        Import(ImportCall) -> Imported(ImportProgress);
        /// Exports the stored records of a standalone activity or Nexus operation.
        ExportStandalone(ImportedRun) -> Standalone(StandaloneRows);
        /// One step of importing a schedule. The response has the schedule, if it exists.
        ImportSchedule(ScheduleImportCall) -> Schedule(Option<Box<ScheduleSnapshot>>);
        /// Whether a run of another namespace or workflow ID has the run ID of this imported run.
        IsRunIdTaken(ImportedRun) -> RunIdTaken((Slots, bool));
        /// Applies messages from another shard.
        Deliver(Delivery) -> Taken(Receipt);
        /// A page of the executions that match a list query.
        List(ListCall) -> Listed((Slots, visibility::ListPage));
        /// The number of runs that match a filter.
        Count(CountCall) -> Counted((Slots, visibility::Counts));
        /// The stuck runs of a namespace, or of all.
        Stuck(Option<NamespaceId>) -> Stuck(StuckFacts);
        /// The waiting tasks of a namespace, or of all, by queue.
        Backlogs(Option<NamespaceId>) -> Backlogs(BacklogReport);
        /// A page of rows from key `from` on, for a replica that copies the shard. They are as of log entry `index` or
        /// later.
        Rows { index: u64, from: Bytes } -> Rows(Page);
        /// Writes a mark into the log, at which each replica checksums the rows from key `from` on.
        Mark { from: Bytes } -> Sum(RowChecksum);
        /// The checksum that this replica computed when it applied the marker entry with this log index.
        Sum { index: u64 } -> Sum;
        /// Treats this replica's rows as damaged.
        Repair { reason: String } -> Done;
        /// The hash slots that the shard owns.
        Slots -> Slots(Slots);
        /// The log entries committed after index `after`, for a backup that copies the shard. `None` starts the copy.
        Changes { copy: Uuid, after: Option<u64> } -> Changes(Changes);
        /// No node sends this any more.
        Retired { never: wire::Retired } -> Done;
        /// One step of restoring the shard from a backup.
        Fill(Fill) -> Done;
        /// Makes the shard read-only (frozen), or writable again.
        Freeze(FreezeOrder) -> Done;
        /// One step of applying the primary's backup to a standby. `follower` identifies the sending node; a later
        /// sender has a greater number.
        Follow { follower: u64, step: FollowStep } -> Followed(ShardProgress);
        /// One step of pausing the shard's commits to create a backup restore point.
        Hold(HoldStep) -> Held(HeldAt);
        /// Transfers the leadership. The response comes once this node no longer leads.
        HandOver { to: u64 } -> Done;
        /// A request from the task that writes closed runs to the archive.
        Archive(ArchiveCall) -> Archive(ArchiveResponse);
        /// A request from the task that sends notifications to subscribers.
        Notifications(NotificationCall) -> Notifications(NotificationResponse);
        /// Briefly delays the next transfer of hash slots, for a read that spans all shards.
        PauseTransfer -> Done;
        /// Adds to a namespace's statistics, or deletes some of them.
        ChangeStatistics(StatisticsChange) -> ChangedRows(u64);
    }
}

/// Which changes the response to a read may reflect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// Includes changes that are not committed yet. The response needs no log, so it does not wake a sleeping shard.
    Latest,
    /// Includes only committed changes, and comes from a leader whose leadership is confirmed.
    Committed,
}

/// A request whose response is a `T`. The functions in [`requests`] create it.
#[derive(Debug)]
pub struct TypedRequest<T> {
    pub(crate) request: ShardRequest,
    pub(crate) unwrap: fn(ShardResponse) -> Result<T>,
}

/// Extracts a typed value from a [`ShardResponse`]. The responses to reads do not implement it.
pub trait FromResponse: Sized {
    /// Unwraps the response.
    ///
    /// # Errors
    /// `INTERNAL` for a response of another kind (a bug).
    fn from_response(answer: ShardResponse) -> Result<Self>;
}

fn unexpected_response(answer: &ShardResponse) -> Error {
    Error::internal(format!("the shard responded with {answer:?}"))
}

/// Decodes another node's response, which may be an error.
pub(crate) fn decode_result<T: serde::de::DeserializeOwned>(raw: &[u8]) -> Result<T> {
    wire::from_bytes(raw)
        .map_err(|e| Error::internal(format!("another node responded with {e}")))?
}

pub(crate) fn encode_ok<T: Serialize>(value: T) -> Bytes {
    wire::to_bytes(&Ok::<T, Error>(value))
}
