//! The requests to a shard, and its answers.

use bytes::Bytes;
use everspan_broker::{BacklogCounts, BacklogPage, BacklogRequest, StartError};
use everspan_execution::{
    RunDependency, RunObstacles, import::ImportedRun, schedule::ScheduleSnapshot,
};
use everspan_storage::Page;
use everspan_types::{
    Error, NamespaceId, Offer, Poller, QueueKey, Result, RunId, Slots, StartedTask,
    notification::{NotificationAnswer, NotificationCall},
};
use everspan_visibility as visibility;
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
    mail::outbox::{Delivery, Receipt},
    replica::request_types::{CountCall, HeldAt, HoldStep, ListCall, RowSum},
    shard::{
        follow::{FollowStep, ShardProgress},
        restore::Fill,
    },
    store::{
        archive::calls::{ArchiveAnswer, ArchiveCall},
        obstacles::ObstaclesCall,
        requests::RequestQuery,
    },
    summaries::{queue_sums::BacklogSurvey, stuck::StuckFacts},
};

/// A request to a shard.
#[derive(Clone, Debug)]
pub enum ShardRequest {
    /// A call on one execution: [`Answer::Reply`].
    Call(Request),
    /// Record a task as started: [`Answer::Started`].
    Start {
        offer: Offer,
        /// The worker that gets the task.
        poller: Poller,
    },
    /// No worker takes the task from its sticky queue. No answer value.
    StickyUnavailable(Offer),
    /// A page of waiting tasks: [`Answer::Backlog`].
    Backlog(BacklogRequest),
    /// The number of waiting tasks: [`Answer::BacklogCounts`].
    CountBacklog(QueueKey),
    /// Do one step of importing a run from another server: [`Answer::Imported`].
    Import(ImportCall),
    /// Do one step of importing a schedule from another server: [`Answer::Schedule`].
    ImportSchedule(ScheduleImportCall),
    /// Whether another run has this run's ID: [`Answer::RunIdTaken`].
    IsRunIdTaken(ImportedRun),
    /// Apply messages from another shard: [`Answer::Taken`].
    Deliver(Delivery),
    /// A page of a list: [`Answer::Listed`].
    List(ListCall),
    /// A count: [`Answer::Counted`].
    Count(CountCall),
    /// The stuck runs of a namespace, or of all: [`Answer::Stuck`].
    Stuck(Option<NamespaceId>),
    /// What holds up one run: [`Answer::Obstacles`].
    Obstacles(ObstaclesCall),
    /// What one workflow waits for: [`Answer::Dependency`].
    Dependency(ObstaclesCall),
    /// The run that took a request: [`Answer::RequestRun`].
    FindRequest(RequestQuery),
    /// The waiting tasks of a namespace by queue, or of all: [`Answer::Backlogs`].
    Backlogs(Option<NamespaceId>),
    /// The holders and waiters of a gate: [`Answer::Gate`].
    Gate(GateQuery),
    /// The use of a gate's rate: [`Answer::GateRate`].
    GateRate(RateQuery),
    /// The sums and the busiest gates of a concurrency limit: [`Answer::BusiestGates`].
    BusiestGates(BusiestQuery),
    /// How far the shard has counted its runs for a namespace's concurrency limits: [`Answer::CountedLimits`].
    CountedLimits(NamespaceId),
    /// Rows for another replica, as of this log index or a later one: [`Answer::Rows`].
    Rows {
        index: u64,
        /// The first row.
        from: Bytes,
    },
    /// Write a mark into the log and checksum rows there: [`Answer::Sum`].
    Mark {
        /// The first row.
        from: Bytes,
    },
    /// This replica's checksum at a mark: [`Answer::Sum`].
    Sum {
        /// Log index of the mark.
        index: u64,
    },
    /// Treat this replica's rows as damaged: [`Answer::Done`].
    Repair { reason: &'static str },
    /// The shard's slots: [`Answer::Slots`].
    Slots,
    /// Entries committed since an index, for a copy of the rows: [`Answer::Changes`].
    Changes {
        copy: Uuid,
        /// The last entry that the copy has; none at its start.
        after: Option<u64>,
    },
    /// Cut the shard for a backup. No answer value.
    Cut {
        /// The cut's number.
        number: u64,
    },
    /// Fill the shard with a backup. No answer value.
    Fill(Fill),
    /// Freeze or thaw the shard. No answer value.
    Freeze(FreezeOrder),
    /// Do a step of following another cluster: [`Answer::Followed`].
    Follow {
        /// Later followers have greater numbers.
        follower: u64,
        step: FollowStep,
    },
    /// Do a step of a cut by holding: [`Answer::Held`].
    Hold(HoldStep),
    /// Hand the leadership to another node. Answered without a value once this node no longer
    /// leads.
    HandOver { to: u64 },
    /// A request about archives: [`Answer::Archive`].
    Archive(ArchiveCall),
    /// A request about notifications: [`Answer::Notifications`].
    Notifications(NotificationCall),
}

/// A shard's answer.
#[derive(Debug)]
pub enum Answer {
    /// The API's response.
    Reply(Reply),
    /// The task, or why there is none.
    Started(Result<StartedTask, StartError>),
    /// A page of tasks.
    Backlog(BacklogPage),
    /// Numbers of waiting tasks.
    BacklogCounts(BacklogCounts),
    /// The progress of an import.
    Imported(ImportProgress),
    /// An exported standalone execution.
    Standalone(StandaloneRows),
    /// The schedule after a step of its import, if there is one.
    Schedule(Option<Box<ScheduleSnapshot>>),
    /// Whether another run has the ID, and the shard's slots.
    RunIdTaken((Slots, bool)),
    /// How many messages took effect.
    Taken(Receipt),
    /// A page, and the shard's slots.
    Listed((Slots, visibility::ListPage)),
    /// Counts, and the shard's slots.
    Counted((Slots, visibility::Counts)),
    /// Stuck runs.
    Stuck(StuckFacts),
    /// What holds up a run, if the shard has it.
    Obstacles(Option<RunObstacles>),
    Dependency(Option<RunDependency>),
    RequestRun(Option<RunId>),
    /// Queues with waiting tasks.
    Backlogs(BacklogSurvey),
    /// A gate, if the shard owns its slot.
    Gate(Option<GateReport>),
    /// None if the shard does not own the gate's slot.
    GateRate(Option<RateReport>),
    /// The gates of a limit, and the shard's slots.
    BusiestGates((Slots, BusiestGates)),
    /// The number of the last limit for which the runs are counted, and the shard's slots.
    CountedLimits((Slots, u64)),
    /// A page of rows.
    Rows(Page),
    /// Checksum of some rows.
    Sum(RowSum),
    Slots(Slots),
    /// Committed entries.
    Changes(Changes),
    /// Where a held shard is.
    Held(HeldAt),
    /// How far a frozen shard has followed.
    Followed(ShardProgress),
    Archive(ArchiveAnswer),
    Notifications(NotificationAnswer),
    /// Success without a value.
    Done(()),
}

/// A type that one variant of [`Answer`] wraps.
pub trait FromAnswer: Sized {
    /// Unwraps the answer.
    ///
    /// # Errors
    /// `INTERNAL` for an answer of another kind (a bug).
    fn from_answer(answer: Answer) -> Result<Self>;
}

macro_rules! from_answer {
    ($($name:ident: $type:ty;)*) => {$(
        impl FromAnswer for $type {
            fn from_answer(answer: Answer) -> Result<Self> {
                match answer {
                    Answer::$name(answer) => Ok(answer),
                    other => Err(Error::internal(format!("the shard responded with {other:?}"))),
                }
            }
        }
    )*};
}

from_answer! {
    Reply: Reply;
    Started: Result<StartedTask, StartError>;
    Backlog: BacklogPage;
    BacklogCounts: BacklogCounts;
    Imported: ImportProgress;
    Standalone: StandaloneRows;
    Schedule: Option<Box<ScheduleSnapshot>>;
    RunIdTaken: (Slots, bool);
    Taken: Receipt;
    Listed: (Slots, visibility::ListPage);
    Counted: (Slots, visibility::Counts);
    Stuck: StuckFacts;
    Obstacles: Option<RunObstacles>;
    Dependency: Option<RunDependency>;
    RequestRun: Option<RunId>;
    Backlogs: BacklogSurvey;
    Gate: Option<GateReport>;
    GateRate: Option<RateReport>;
    BusiestGates: (Slots, BusiestGates);
    CountedLimits: (Slots, u64);
    Rows: Page;
    Sum: RowSum;
    Slots: Slots;
    Changes: Changes;
    Held: HeldAt;
    Followed: ShardProgress;
    Archive: ArchiveAnswer;
    Notifications: NotificationAnswer;
    Done: ();
}
