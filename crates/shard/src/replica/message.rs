//! The messages of a replica: requests and inputs that it takes, and actions for its driver.

use std::{fmt::Debug, time::Duration};

use bytes::Bytes;
use everspan_broker::{BacklogCounts, BacklogPage, BacklogRequest, StartError};
use everspan_execution::{
    RunObstacles,
    import::ImportedRun,
    message::Message,
    schedule::{ScheduleSnapshot, ScheduleStep},
};
use everspan_replication::{LogAction, LogEvent};
use everspan_storage::{Checkpoint, Fetch, Page};
use everspan_types::{
    Error, NamespaceId, Offer, Poller, QueueKey, Result, RunId, ShardId, Slots, StartedTask,
    TaskRef, Time, Usage,
};
use everspan_visibility as visibility;
use uuid::Uuid;

use crate::{
    backup::{
        change_feed::Changes,
        follow::{FollowStep, ShardProgress},
        restore::Fill,
    },
    call::{
        CallId, Reply, Request,
        import::{ImportCall, ImportProgress, ScheduleImportCall},
    },
    replica::{
        execution::Execution,
        hold::{HeldAt, HoldStep},
        lists::{CountCall, ListCall},
        verify::RowSum,
    },
    shard::{
        archive::calls::{ArchiveAnswer, ArchiveCall},
        freezing::FreezeOrder,
        gates::reports::{BusiestGates, BusiestQuery, GateQuery, GateReport},
        outbox::{Delivery, Receipt},
        queue_sums::BacklogSurvey,
        stuck::{ObstaclesCall, StuckFacts},
    },
};

/// Runs a replica: the actors of a server, or the simulator. It supplies what a replica cannot
/// know, and never changes the replica.
pub trait Driver {
    /// Identifies who waits for an answer.
    type Caller: Debug;

    /// True if the caller went away.
    fn is_gone(&self, caller: &Self::Caller) -> bool;

    /// A unique ID. Later IDs are greater.
    fn fresh_id(&self) -> Uuid;

    /// How much of its share of the node's memory a pool takes.
    #[inline]
    fn fill(&self, _: everspan_memory::Pool) -> everspan_memory::Fill {
        everspan_memory::Fill::Low
    }

    /// True if the node has no memory for tasks that may be large.
    #[inline]
    fn defers_large_tasks(&self) -> bool {
        false
    }

    /// A caller's answer takes so many bytes until it is sent.
    #[inline]
    fn count_response(&self, _: &mut Self::Caller, _bytes: usize) {}

    /// True if several namespaces share the node. Scans and wake-ups then work in shorter steps.
    #[inline]
    fn is_shared(&self) -> bool {
        false
    }

    /// True if some calls are traced.
    #[inline]
    fn traces(&self) -> bool {
        false
    }

    /// A caller's answer now waits for the log.
    #[inline]
    fn on_submitted(&self, _: &mut Self::Caller) {}

    /// Reports an error that a correct server never has. It is already logged; the simulator counts
    /// it as a bug.
    #[inline]
    fn suspect(&self, _: &Error) {}

    /// True if this bug is planted. Only the simulator plants bugs, to prove that its checks find
    /// them.
    #[inline]
    fn has(&self, _: ReplicaBug) -> bool {
        false
    }
}

/// A deliberate bug in a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaBug {
    /// Effects run before their rows are committed.
    EffectsBeforeCommit,
    /// Reads and refusals do not wait until the rows that they read are committed.
    ReadsBeforeCommit,
    /// Rows of a refused proposal stay in the shard's table.
    KeepStaged,
    /// Wake-ups moved by a refused proposal stay moved.
    KeepWakes,
    /// Runs stay loaded after the term in which they were loaded.
    KeepRuns,
    /// The worker gets a task before its start is recorded.
    ForgetStart,
    /// After a restart, the shard forgets its undelivered messages to other shards.
    ForgetMessages,
    /// The sender of messages is not notified that they may be lost.
    ForgetReceipts,
    /// A shard ignores the cuts of other shards.
    IgnoreCuts,
    /// A deposed leader answers reads.
    StaleReads,
    /// A new leader does not load the pending timers.
    ForgetTimers,
    /// A node still counts the namespace usage of shards that it no longer leads.
    KeepUsage,
    /// A new leader treats a workflow ID as unused if its latest run is only in the database.
    ForgetWorkflowIds,
    /// A loaded run is found by its run ID alone.
    FindByRunId,
    /// A repeated call goes to the latest run, although an earlier one handled it.
    RepeatOnLatestRun,
    /// A retried termination mistakes another caller's termination for its own.
    AnyTermination,
    /// A worker's answer to a query without history counts, although the run has changed since.
    TrustCaches,
    /// A held shard replies to calls that its deferred commits complete.
    ReplyWhileHeld,
    /// A deposed leader confirms its hold.
    ReleaseWithoutLease,
    /// A hold counts although it ended early.
    TrustBrokenHolds,
    /// A leader does not notice that concurrency limits have changed.
    IgnoreChangedLimits,
    /// The rows of gates are lost when their slots move.
    ForgetGates,
    /// A gate ignores the claims of what ran before its limit.
    IgnoreClaims,
    /// A gate ignores releases.
    IgnoreReleases,
}

/// A replica's view of its node when it takes an input.
#[derive(Debug)]
pub struct ReplicaContext<'a, D> {
    /// Wall-clock time. It never goes back.
    pub now: Time,
    /// Boot-time clock.
    pub counted: Duration,
    /// Why the log cannot be written, if so.
    pub stalled: Option<String>,
    /// True if many writes wait for the log.
    pub is_congested: bool,
    /// The node that leads the shard, as far as this node knows; 0 if unknown.
    pub leader: u64,
    /// The driver of the replica.
    pub driver: &'a D,
}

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
    /// The waiting tasks of a namespace by queue, or of all: [`Answer::Backlogs`].
    Backlogs(Option<NamespaceId>),
    /// The holders and waiters of a gate: [`Answer::Gate`].
    Gate(GateQuery),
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
    /// Queues with waiting tasks.
    Backlogs(BacklogSurvey),
    /// A gate, if the shard owns its slot.
    Gate(Option<GateReport>),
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
                    other => Err(Error::internal(format!("the shard answered with {other:?}"))),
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
    Schedule: Option<Box<ScheduleSnapshot>>;
    RunIdTaken: (Slots, bool);
    Taken: Receipt;
    Listed: (Slots, visibility::ListPage);
    Counted: (Slots, visibility::Counts);
    Stuck: StuckFacts;
    Obstacles: Option<RunObstacles>;
    Backlogs: BacklogSurvey;
    Gate: Option<GateReport>;
    BusiestGates: (Slots, BusiestGates);
    CountedLimits: (Slots, u64);
    Rows: Page;
    Sum: RowSum;
    Slots: Slots;
    Changes: Changes;
    Held: HeldAt;
    Followed: ShardProgress;
    Archive: ArchiveAnswer;
    Done: ();
}

/// An input of a replica.
#[derive(Debug)]
pub enum Input<C> {
    /// A request. Its caller waits for an [`Action::Answer`].
    Request(ShardRequest, C),
    /// Events from the log.
    LogEvents(Vec<LogEvent>),
    /// Transfer these slots to another shard. Slots that this shard does not own are ignored.
    Give { slots: Slots, to: ShardId },
    /// Task-queue brokers came or went with their nodes, or task queues changed their worker
    /// versions.
    NodesChanged,
    /// The node's copy of the concurrency limits has changed.
    ConcurrencyChanged,
    /// An [`Action::Deliver`] ended.
    Delivered {
        /// The receiving shard.
        to: ShardId,
        /// The term from the action.
        term: u64,
        /// The receiver's receipt.
        taken: Result<Receipt>,
    },
    /// An [`Action::Fetch`] ended.
    Fetched {
        /// The number from the action.
        number: u64,
        page: Result<Page>,
        /// All other nodes that may have a replica.
        others: Vec<u64>,
    },
    /// An [`Action::Checkpoint`] ended.
    CheckpointDone {
        /// Why the write failed, if it did.
        outcome: std::result::Result<(), String>,
        took: Duration,
    },
    /// Take no more requests and write out all committed rows. Answered when done.
    Stop(C),
    /// Remove the replica. Answered once no write is in progress.
    Close(C),
    /// A message of the replica to itself.
    FromSelf(SelfMessage<C>),
}

/// A message of a replica to itself. It arrives after the inputs already waiting, or after a delay.
#[derive(Debug)]
pub enum SelfMessage<C> {
    /// Route a call again, since its run closed before the call arrived.
    Route(CallId, Request),
    /// Continue a list.
    List(ListCall, C),
    /// Continue a count.
    Count(CountCall, C),
    /// Continue to find stuck runs, for a request made at this time.
    Stuck(Option<NamespaceId>, Time, C),
    /// Continue to count waiting tasks, for a request made at this time.
    Backlogs(Option<NamespaceId>, Time, C),
    /// Send messages to these shards.
    Send(Vec<ShardId>),
    /// The run's result for the current incoming message.
    Received(ReceiveOutcome),
    /// The first wake-up changed.
    Rearm,
    /// The first wake-up is due.
    Wake,
    /// Housekeeping is due.
    Tick,
    /// Try again to lead in this term.
    Lead(u64),
    /// The shard was filled with a backup, or thawed, in this term.
    Filled(u64),
    /// Check whether all work in flight is done, so that the leadership can move.
    Settle,
    /// Check whether another node took the leadership.
    EndHandOver,
    /// End the hold with this token, since it has lasted too long.
    EndHold(Uuid),
    /// Refuse the callers that have waited since before the shard froze.
    RefuseFrozen,
    /// Do the next step of giving slots.
    Give,
    /// Fetch the next page of another replica's rows.
    Fetch,
    /// Write a checkpoint, since all rows are copied.
    Checkpoint,
    /// Do the next step of counting namespace usage.
    CountUsage,
    /// Do the next step of what changed concurrency limits need.
    StepGates,
}

impl<C> SelfMessage<C> {
    /// True for the next step of a read that may take seconds in all.
    #[must_use]
    pub fn continues_read(&self) -> bool {
        matches!(self, Self::List(..) | Self::Count(..) | Self::Stuck(..) | Self::Backlogs(..))
    }

    /// The namespace of the read that this continues, if it has one.
    pub(crate) fn read_namespace(&self) -> Option<NamespaceId> {
        match self {
            Self::List(list, _) => Some(list.namespace),
            Self::Count(count, _) => Some(count.namespace),
            Self::Stuck(namespace, ..) | Self::Backlogs(namespace, ..) => *namespace,
            _ => None,
        }
    }
}

/// A run's result for a message from another execution.
#[derive(Debug)]
pub enum ReceiveOutcome {
    /// The message is part of a change on its way to the log.
    Taken {
        from: ShardId,
        /// Sequence of the message within its sending shard.
        sequence: u64,
    },
    /// A newer run replaced this one: route the message again.
    Again,
    /// The run cannot take the message now.
    NotNow { from: ShardId, error: Error },
}

/// An input of a loaded run.
#[derive(Debug)]
pub enum RunInput {
    Call(CallId, Request),
    /// Record a task as started.
    Start {
        /// The call that waits for it.
        id: CallId,
        task: TaskRef,
        /// The worker that gets the task.
        poller: Poller,
    },
    /// A step of the run's import.
    Import(CallId, Box<ImportCall>),
    /// A step of the schedule's import.
    ImportSchedule(CallId, ScheduleStep),
    /// No worker takes the task from its sticky queue.
    StickyUnavailable(TaskRef),
    /// One of its timers may be due.
    Wake,
    /// The timer for in-memory work fired: see [`RunOutput::timer`].
    Timer,
    /// Brokers came or went: offer again the tasks without a row.
    OfferSoft,
    /// A reset of a later run changed this run's row.
    Refresh,
    /// A message from another execution, with its sequence within the sending shard.
    Receive {
        /// The sending shard.
        from: ShardId,
        sequence: u64,
        message: Box<Message>,
    },
    /// Leave memory if idle.
    Passivate,
    /// Leave memory even if callers wait, since the run's slot is about to leave the shard.
    Evict,
    /// Leave memory at once, since the run's state may be wrong.
    Abandon,
}

/// The result of a run's input.
#[derive(Debug)]
pub struct RunOutput<C> {
    /// Actions in order.
    pub actions: Vec<Action<C>>,
    /// How to change the timer that sends [`RunInput::Timer`].
    pub timer: RunTimer,
    /// True if the run has left memory and takes no more inputs.
    pub is_over: bool,
}

/// A change of a loaded run's timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunTimer {
    /// Leave the timer as it is.
    Keep,
    /// Stop the timer.
    Clear,
    /// Replace the timer.
    Set(Duration),
}

/// Side effects for the driver, in order.
#[derive(Debug)]
pub enum Action<C> {
    Answer(C, Result<Answer>),
    /// Pass an action to the log.
    Log(LogAction),
    /// Offer tasks to the brokers.
    Offer(Vec<Offer>),
    /// Make the brokers read this shard's tasks again: it became leader, or took over runs.
    Refresh {
        /// True if runs arrived with their slots.
        is_adopted: bool,
    },
    /// Deliver messages to another shard; ends with [`Input::Delivered`].
    Deliver {
        to: ShardId,
        delivery: Delivery,
        /// The term in which they are sent.
        term: u64,
    },
    /// Fetch rows of the replica on another node; ends with [`Input::Fetched`].
    Fetch(Fetch),
    /// Let another node lead, if one can.
    LeadElsewhere,
    /// Write a checkpoint; ends with [`Input::CheckpointDone`].
    Checkpoint(Checkpoint),
    /// This node leads. With 0, no leader is known.
    SetLeader(u64),
    /// Change the usage of a namespace by this amount.
    Usage(NamespaceId, Usage),
    /// Give a run its own mailbox.
    Load(Box<Execution>),
    /// Send an input to a run.
    SendToRun {
        run: RunId,
        /// The number of its [`Execution`].
        number: u64,
        input: RunInput,
    },
    /// Send a message to the replica itself.
    SendToSelf(SelfMessage<C>),
    /// Send a message to the replica itself after a delay.
    After(Duration, SelfMessage<C>),
    /// Send [`SelfMessage::Wake`] after a delay. Replaces any earlier timer.
    WakeAfter(Option<Duration>),
    /// The replica leads for the first time, or failed to read the rows it needs for that.
    Leads(Result<()>),
    /// A committed entry cannot be applied: the node must stop this shard.
    Fail(String),
    /// The replica is finished.
    End,
}
