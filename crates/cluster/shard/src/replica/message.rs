//! The messages of a replica and of its loaded runs: the inputs that they take, and the actions for their driver.

mod driver;
pub(crate) mod request;

use std::time::Duration;

use everspan_execution::{message::Message, schedule::ScheduleStep, state::sent_task::SentTask};
use everspan_replication::{LogAction, LogEvent};
use everspan_storage::{Checkpoint, Fetch, Page};
use everspan_types::{
    CancelCommand, Error, NamespaceId, Offer, Poller, Result, RunId, ShardId, Slots, TaskRef, Time,
    Usage,
};
use uuid::Uuid;

use crate::{
    call::{CallId, Request, import::ImportCall},
    messages::outbox::{Delivery, Receipt},
    replica::{
        loaded_run::Execution,
        request_types::{CountCall, ListCall},
    },
    scans::BackgroundScan,
    task_responses::ResponseState,
};

pub use self::{
    driver::{Driver, ReplicaBug, ReplicaContext},
    request::{FromResponse, ShardRead, ShardRequest, ShardResponse, TypedRequest, requests},
};

/// An input of a replica.
#[derive(Debug)]
pub enum Input<C> {
    /// A request. Its caller waits for an [`Action::Answer`].
    Request(ShardRequest, C),
    /// Events from the Raft log, such as commits and changes of leadership.
    LogEvents(Vec<LogEvent>),
    /// Transfer these hash slots to another shard. Slots that this shard does not own are ignored.
    Give { slots: Slots, to: ShardId },
    /// Task-queue brokers came or went with their nodes, or task queues changed their worker
    /// versions.
    NodesChanged,
    /// The node's copy of the concurrency limits has changed.
    ConcurrencyChanged,
    /// Audit the queues of concurrency limits, since a worker version's ramp may have changed in a namespace with such
    /// limits.
    AuditGates,
    /// A delivery of messages to another shard ([`Action::Deliver`]) has ended.
    Delivered {
        /// The receiving shard.
        to: ShardId,
        /// The Raft term in which the messages were sent.
        term: u64,
        /// The receiving shard's acknowledgement, or the error of the delivery.
        taken: Result<Receipt>,
    },
    /// A question to a node about its responses to workers ([`Action::AskResponses`]) has ended.
    Responses {
        node: u64,
        /// The Raft term in which the node was asked.
        term: u64,
        /// Empty if the node did not answer.
        states: Vec<ResponseState>,
    },
    /// A request for a page of another replica's data ([`Action::Fetch`]) has ended.
    Fetched {
        /// The number of the fetch request that this answers.
        number: u64,
        page: Result<Page>,
        /// All other nodes that may have a replica.
        others: Vec<u64>,
    },
    /// A write of committed changes to the database ([`Action::Checkpoint`]) has ended.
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
    /// Do the next step of a request that lists executions.
    List(ListCall, C),
    /// Do the next step of a request that counts executions.
    Count(CountCall, C),
    /// Continue to find stuck runs, for a request made at this time.
    Stuck(Option<NamespaceId>, Time, C),
    /// Continue to count waiting tasks, for a request made at this time.
    Backlogs(Option<NamespaceId>, Time, C),
    /// Send messages to these shards.
    Send(Vec<ShardId>),
    /// A run's result for the incoming message that was passed to it.
    Received(ReceiveOutcome),
    /// Set the replica's timer again, since the earliest deadline of its runs or rate limits has changed.
    Rearm,
    /// The earliest deadline of the shard's runs or rate limits has come.
    Wake,
    /// Ask whether the started tasks were sent to their workers.
    ConfirmTasks,
    /// Housekeeping is due.
    Tick,
    /// Try again to lead in this term.
    Lead(u64),
    /// The end of the shard's restore, or of its read-only (frozen) state, was committed in this Raft term.
    Filled(u64),
    /// Check whether all work in flight is done, so that the leadership can move.
    Settle,
    /// A leadership transfer has timed out: check whether another node took over.
    EndHandOver,
    /// End the commit pause with this token, since it has lasted too long.
    EndHold(Uuid),
    /// Refuse the callers that have waited since before the shard froze.
    RefuseFrozen,
    /// Renew the budget that limits written bytes, and continue the work that waits for it.
    RenewBudget,
    /// Do the next step of moving hash slots to another shard.
    Give,
    /// Fetch the next page of another replica's rows.
    Fetch,
    /// Write a checkpoint, since all data of another replica has been copied.
    Checkpoint,
    /// Do the next step of a background scan.
    StepScan(BackgroundScan),
}

impl<C> SelfMessage<C> {
    /// True if this message continues a list, count or report, which may take seconds in all.
    #[must_use]
    pub fn continues_read(&self) -> bool {
        matches!(self, Self::List(..) | Self::Count(..) | Self::Stuck(..) | Self::Backlogs(..))
    }

    /// The namespace of the list, count or report that this message continues, if it has one.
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
    /// The run applied the message, in a change that is on its way to the log.
    Taken {
        from: ShardId,
        /// Sequence of the message within its sending shard.
        sequence: u64,
    },
    /// A newer run replaced this one, or it was deleted: route the message again.
    Again,
    /// The run cannot apply the message now.
    NotNow { from: ShardId, error: Error },
}

/// An input of a loaded run.
#[derive(Debug)]
pub enum RunInput {
    Call(CallId, Request),
    /// Record a task as started.
    Start {
        /// The call that waits for the started task.
        id: CallId,
        /// The name of the task queue from which the worker polled the task.
        queue: String,
        task: TaskRef,
        /// The worker that gets the task.
        poller: Poller,
        /// A note for the followers, which lets the node that has the poll find the task if this node dies.
        note: Option<everspan_replication::EntryNote>,
    },
    /// A step of the run's import.
    Import(CallId, Box<ImportCall>),
    /// A step of the schedule's import.
    ImportSchedule(CallId, ScheduleStep),
    /// No worker takes the task from its sticky queue.
    StickyUnavailable(TaskRef),
    /// A started task has not reached its worker, or may not have.
    RecoverTask(SentTask),
    /// One of the run's timers may be due.
    Wake,
    /// The timer for in-memory work fired: see [`RunOutput::timer`].
    Timer,
    /// Task-queue brokers came or went: offer again the tasks that exist only in memory.
    OfferSoft,
    /// Read this run's stored state again, since the reset of a later run has changed it.
    Refresh,
    /// A message from another execution, with its sequence within the sending shard.
    Receive {
        /// The sending shard.
        from: ShardId,
        sequence: u64,
        /// True if the message overtakes earlier ones of other namespaces.
        is_early: bool,
        message: Box<Message>,
    },
    /// Unload the run from memory if nothing waits on it.
    Passivate,
    /// Unload the run even if callers wait, since its hash slot is about to move to another shard.
    Evict,
    /// Unload the run at once, since its state in memory may be wrong.
    Abandon,
}

/// The result of a run's input.
#[derive(Debug)]
pub struct RunOutput<C> {
    /// The actions for the driver to perform, in order.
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
    Answer(C, Result<ShardResponse>),
    /// Pass an action to the log.
    Log(LogAction),
    /// Offer tasks to the brokers.
    Offer(Vec<Offer>),
    /// Tell a worker to cancel an attempt. The command may be lost.
    CancelAttempt(CancelCommand),
    /// Make the brokers read this shard's tasks again: it became leader, or took over runs.
    Refresh {
        /// True if the reason is that runs arrived from another shard.
        is_adopted: bool,
    },
    /// Deliver messages to another shard; ends with [`Input::Delivered`].
    Deliver {
        to: ShardId,
        delivery: Delivery,
        /// The Raft term in which the messages are sent.
        term: u64,
    },
    /// Ask a node, which may be this one, what became of its responses to workers; ends with [`Input::Responses`].
    AskResponses {
        node: u64,
        numbers: Vec<u64>,
        /// The Raft term in which the node is asked.
        term: u64,
    },
    /// Fetch rows of the replica on another node; ends with [`Input::Fetched`].
    Fetch(Fetch),
    /// Let another node lead, if one can.
    LeadElsewhere,
    /// Write a checkpoint; ends with [`Input::CheckpointDone`].
    Checkpoint(Checkpoint),
    /// Record the node that leads the shard; 0 if unknown.
    SetLeader(u64),
    /// Change the usage of a namespace by this amount.
    Usage(NamespaceId, Usage),
    /// Create a mailbox for a run that was loaded into memory.
    Load(Box<Execution>),
    /// Send an input to a run.
    SendToRun {
        run: RunId,
        /// The number of the run's [`Execution`], which distinguishes this load of the run from others.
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
    /// The replica has shut down, and its actor should stop.
    End,
}
