//! The outcome of a shard's decision: rows to replicate, and effects that follow their commit.

use everspan_execution::{Measurements, schedule::ScheduleSnapshot};
use everspan_replication::EntryNote;
use everspan_storage::Batch;
use everspan_types::{CancelCommand, Error, NamespaceId, Offer, Result, ShardId, StartedTask};

use crate::{
    call::{CallId, Reply, Request, import::ImportProgress},
    rows::keys,
    run::Run,
    telemetry::closed_workflows::ClosedWorkflow,
};

/// A side effect that runs once the database changes of its [`Outcome`] are committed.
#[derive(Debug)]
pub enum Effect {
    /// Answer a call.
    Reply(CallId, Result<Reply>),
    /// Hand a started task to the broker that requested it, or reply that the task no longer waits.
    Task(CallId, Result<StartedTask>),
    /// Answer a step of importing a run from another server.
    Imported(CallId, Result<ImportProgress>),
    /// Answer a step of a schedule's import.
    ScheduleImported(CallId, Result<Option<Box<ScheduleSnapshot>>>),
    /// Offer a task to the broker that matches its queue's tasks to workers. Most offers leave before the commit.
    Offer(Offer),
    /// Tell a worker to cancel an attempt.
    CancelAttempt(CancelCommand),
    /// Count a workflow that has closed, and log its failure.
    Closed(ClosedWorkflow),
    /// Count an attempt that has timed out in this namespace.
    TimedOut(String, everspan_types::TaskKind, everspan_proto::enums::TimeoutType),
    /// Add observations about this namespace to the metrics and the statistics.
    Measured(NamespaceId, String, Measurements),
    /// Export the tracing span of a run, or of one of its activities, timers, children or Nexus operations.
    Span(Box<crate::run_spans::RunSpan>),
    /// Deliver the queued outgoing messages for the given shard, up to the given sequence number.
    Deliver(ShardId, u64),
    /// Runs arrived from another shard with their hash slots: offer their tasks, and wake them.
    Adopt,
    /// The shard is completely restored from a backup, or is no longer frozen (read-only), and starts its work.
    Filled,
    /// Route a call again, since the run that it waited on closed.
    Route(CallId, Box<Request>),
}

/// The result of a shard's decision: the database changes to commit, and the side effects that wait for that commit.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The database writes and deletions, applied atomically; may be empty.
    pub batch: Batch,
    /// The side effects to run after the commit, in order.
    pub effects: Vec<Effect>,
    /// Runs that this change started. They stay in memory, without being read from storage.
    pub runs: Vec<Run>,
    /// The reason, if the decision terminated its run for its size. Its caller must not get a success then.
    pub exceeded_limit: Option<String>,
    /// A note that tells the followers which task a remote poll took. It is replicated together with the batch.
    pub note: Option<EntryNote>,
    /// For an outcome that writes nothing: the only Raft proposal whose commit its effects wait for. By default, they
    /// wait for all earlier proposals.
    pub awaited: Option<u64>,
}

impl Outcome {
    /// An outcome that replies to a call and writes nothing.
    #[must_use]
    pub fn reply(call: CallId, reply: Result<Reply>) -> Self {
        Self { effects: vec![Effect::Reply(call, reply)], ..Self::default() }
    }

    /// Appends the writes and effects of an earlier decision to this outcome. If both sent messages to other shards,
    /// keeps this outcome's last message sequence number and routing map, which are newer.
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
