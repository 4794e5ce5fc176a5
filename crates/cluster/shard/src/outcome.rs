//! The outcome of a shard's decision: rows to replicate, and effects that follow their commit.

use everspan_execution::schedule::ScheduleSnapshot;
use everspan_replication::EntryNote;
use everspan_storage::Batch;
use everspan_types::{CancelCommand, Error, Offer, Result, ShardId, StartedTask};

use crate::{
    call::{CallId, Reply, Request, import::ImportProgress},
    closed_workflows::ClosedWorkflow,
    rows::keys,
    run::Run,
};

/// A side effect that runs once the rows of its [`Outcome`] are committed.
#[derive(Debug)]
pub enum Effect {
    /// Answer a call.
    Reply(CallId, Result<Reply>),
    /// Hand a task to the broker that requested it, or reply that the offer is stale.
    Task(CallId, Result<StartedTask>),
    /// Answer a step of an import.
    Imported(CallId, Result<ImportProgress>),
    /// Answer a step of a schedule's import.
    ScheduleImported(CallId, Result<Option<Box<ScheduleSnapshot>>>),
    /// Offer a task to its queue's broker. Most offers leave before the commit.
    Offer(Offer),
    /// Tell a worker to cancel an attempt.
    CancelAttempt(CancelCommand),
    /// Count a workflow that has closed, and log its failure.
    Closed(ClosedWorkflow),
    /// Count an attempt that has timed out in this namespace.
    TimedOut(String, everspan_types::TaskKind, everspan_proto::enums::TimeoutType),
    /// Export the tracing span of a run, or of one of its activities, timers, children or Nexus operations.
    Span(Box<crate::run_spans::RunSpan>),
    /// Deliver the messages to this shard, up to this sequence.
    Deliver(ShardId, u64),
    /// Runs arrived with their slots: offer their tasks, and wake them.
    Adopt,
    /// The shard is completely restored, or is thawed, and starts its work.
    Filled,
    /// Route a call again, since the run that it waited on closed.
    Route(CallId, Box<Request>),
}

/// Rows to commit, and the effects that wait for them.
#[derive(Debug, Default)]
pub struct Outcome {
    /// One atomic change; may be empty.
    pub batch: Batch,
    /// In order.
    pub effects: Vec<Effect>,
    /// Runs that this change started. They stay in memory, without being read from storage.
    pub runs: Vec<Run>,
    /// The reason, if the decision terminated its run for its size. Its caller must not get a success then.
    pub exceeded_limit: Option<String>,
    /// A note that is replicated to the followers together with the rows.
    pub note: Option<EntryNote>,
    /// For an outcome without rows: the only proposal that its effects wait for. By default, they wait for all earlier
    /// ones.
    pub awaited: Option<u64>,
}

impl Outcome {
    /// A reply without a change.
    #[must_use]
    pub fn reply(call: CallId, reply: Result<Reply>) -> Self {
        Self { effects: vec![Effect::Reply(call, reply)], ..Self::default() }
    }

    /// Appends the rows and effects of a decision that was made before this one. If both posted messages, keeps this
    /// one's last sequence and routing map, which are newer.
    pub(crate) fn append_earlier(&mut self, mut earlier: Outcome) {
        for key in [keys::SENT, keys::POSTING] {
            if self.batch.ops.iter().any(|(own, _)| own.as_ref() == key) {
                earlier.batch.ops.retain(|(other, _)| other.as_ref() != key);
            }
        }
        self.batch.ops.extend(earlier.batch.ops);
        self.effects.extend(earlier.effects);
    }

    /// Refuses a call and changes nothing.
    #[must_use]
    pub fn refuse(call: CallId, error: Error) -> Self {
        Self::reply(call, Err(error))
    }
}
