//! What a replica needs to know of the node that runs it.

use std::{fmt::Debug, time::Duration};

use everspan_types::{Error, Offer, Poller, Time};
use uuid::Uuid;

/// Runs a replica: the actors of a server, or the simulator. It supplies what a replica cannot
/// know, and never changes the replica.
pub trait Driver {
    /// Identifies who waits for an answer.
    type Caller: Debug;

    /// True if the caller went away.
    fn is_gone(&self, caller: &Self::Caller) -> bool;

    /// A unique ID. Later IDs are greater.
    fn fresh_id(&self) -> Uuid;

    /// How full a memory pool is, relative to its share of the node's memory.
    #[inline]
    fn fill(&self, _: everspan_memory::Pool) -> everspan_memory::Fill {
        everspan_memory::Fill::Low
    }

    /// How close the node is to its budget of memory.
    #[inline]
    fn pressure(&self) -> everspan_memory::Pressure {
        everspan_memory::Pressure::None
    }

    /// True if the node has no memory for tasks that may be large.
    #[inline]
    fn defers_large_tasks(&self) -> bool {
        false
    }

    /// Counts `bytes` of memory for a caller's response until it is sent.
    #[inline]
    fn count_response(&self, _: &mut Self::Caller, _bytes: usize) {}

    /// True if several namespaces share the node. Scans and wake-ups then work in shorter steps.
    #[inline]
    fn is_shared(&self) -> bool {
        false
    }

    /// Reserves a waiting poll for a workflow task, if its queue would hand the task out at once. The returned caller
    /// must get an answer, as if it had requested the task's start.
    #[inline]
    fn reserve_poll(&self, _: &Offer) -> Option<(Poller, Self::Caller)> {
        None
    }

    /// True if some calls are traced.
    #[inline]
    fn traces(&self) -> bool {
        false
    }

    /// Called when a caller's change is submitted, so that its answer now waits for the log.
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
    /// A read of a run does not wait for that run's own changes.
    ReadsOvertakeOwnRun,
    /// A checkpoint does not wait for the leader's own log.
    CheckpointBeforeSync,
    /// Rows of a refused proposal stay in the shard's table.
    KeepStaged,
    /// Wake-ups moved by a refused proposal stay moved.
    KeepWakes,
    /// Runs stay loaded after the term in which they were loaded.
    KeepRuns,
    /// A run counts the bytes of an event that it does not buffer.
    MiscountBuffer,
    /// The worker gets a task before its start is recorded.
    ForgetStart,
    /// A waiting task is not offered again after a start with another stamp.
    TrustOfferedStamps,
    /// Any queue may start a task.
    TrustOfferedQueues,
    /// After a restart, the shard forgets its undelivered messages to other shards.
    ForgetMessages,
    /// A shard that loses its leadership does not answer the deliveries whose receipts were waiting.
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
    /// A worker's answer to a query without history is accepted, although the run has changed since.
    TrustCaches,
    /// A shard replies to calls during a commit pause, although their commits are deferred.
    ReplyWhileHeld,
    /// A deposed leader confirms its commit pause.
    ReleaseWithoutLease,
    /// A commit pause counts as successful although it ended early.
    TrustBrokenHolds,
    /// A leader does not notice that concurrency limits have changed.
    IgnoreChangedLimits,
    /// The rows of gates are lost when their slots move.
    ForgetGates,
    /// A gate ignores the permit claims of work that started before its limit existed.
    IgnoreClaims,
    /// A gate ignores releases.
    IgnoreReleases,
    /// A gate lets all descendants of a holder run.
    LendToAll,
    /// A gate lends no permit.
    LendToNone,
    /// A closed run frees the permits of its running attempts.
    ReleaseAtClose,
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
