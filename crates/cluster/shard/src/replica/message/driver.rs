//! What a replica needs to know about the node that runs it.

use std::{fmt::Debug, time::Duration};

use everspan_execution::state::Info;
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Offer, Poller, Time};
use parking_lot::Mutex;
use uuid::Uuid;

use crate::telemetry::unsent_statistics::UnsentStatistics;

/// Runs a replica: the actors of a server, or the simulator. It supplies what a replica cannot
/// know, and never changes the replica.
pub trait Driver {
    /// Identifies who waits for an answer.
    type Caller: Debug;

    /// True if the caller has disconnected, and no longer waits for an answer.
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

    /// True if this node's threads limit how fast the backlog of a namespace drains.
    fn is_saturated(&self, _: NamespaceId) -> bool {
        false
    }

    /// Reserves a waiting poll for a workflow task, if its queue would hand the task out at once. The returned caller
    /// must get an answer, as if it had requested the task's start.
    #[inline]
    fn reserve_poll(&self, _: &Offer) -> Option<(Poller, Self::Caller)> {
        None
    }

    /// Counts a decision of a run for `everspan top`. `now` is the time of the boot-time clock.
    #[inline]
    fn record_traffic(&self, _now: Duration, _: &Info, _is_call: bool, _: &Batch) {}

    /// Where committed changes are counted for `everspan stats`.
    #[inline]
    fn statistics(&self) -> Option<&Mutex<UnsentStatistics>> {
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

    /// Reports an error that cannot occur in a correct server. The error is already logged; the simulator counts it as
    /// a bug.
    #[inline]
    fn suspect(&self, _: &Error) {}

    /// True if this bug is planted. Only the simulator plants bugs, to prove that its checks find
    /// them.
    #[inline]
    fn has(&self, _: ReplicaBug) -> bool {
        false
    }
}

/// A deliberate bug that the simulator can plant in a replica, to prove that its checks find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaBug {
    /// Bug: side effects run before their change is committed.
    EffectsBeforeCommit,
    /// Bug: reads and refusals do not wait until the rows that they read are committed.
    ReadsBeforeCommit,
    /// Bug: a read of a run does not wait for that run's own changes.
    ReadsOvertakeOwnRun,
    /// Bug: a checkpoint does not wait until the leader's own log is synced to disk.
    CheckpointBeforeSync,
    /// Bug: the writes of a refused Raft proposal stay visible in the shard.
    KeepStaged,
    /// Bug: timers that a refused Raft proposal rescheduled keep their new times.
    KeepWakes,
    /// Bug: runs stay loaded after the term in which they were loaded.
    KeepRuns,
    /// Bug: a run's count of buffered bytes grows although it has buffered no event.
    MiscountBuffer,
    /// Bug: the worker gets a task before its start is recorded.
    ForgetStart,
    /// Bug: a task start with an outdated stamp is not detected, so the waiting task is not offered again.
    TrustOfferedStamps,
    /// Bug: a task can be started from a task queue other than its own.
    TrustOfferedQueues,
    /// Bug: after a restart, the shard forgets its undelivered messages to other shards.
    ForgetMessages,
    /// Bug: a shard that loses its leadership does not answer the shards that wait for an acknowledgement of their
    /// messages.
    ForgetReceipts,
    /// Bug: a deposed leader answers reads.
    StaleReads,
    /// Bug: a new leader does not load the pending timers.
    ForgetTimers,
    /// Bug: a node still counts the namespace usage of shards that it no longer leads.
    KeepUsage,
    /// Bug: a new leader treats a workflow ID as unused if its latest run is only in the database.
    ForgetWorkflowIds,
    /// Bug: a loaded run is found by its run ID alone, without checking its namespace and workflow ID.
    FindByRunId,
    /// Bug: a retried call goes to the latest run, although an earlier run handled it.
    RepeatOnLatestRun,
    /// Bug: a retried termination mistakes another caller's termination for its own.
    AnyTermination,
    /// Bug: a worker's answer to a query without history is accepted, although the run has changed since.
    TrustCaches,
    /// Bug: a shard replies to calls while its commits are paused for a backup.
    ReplyWhileHeld,
    /// Bug: a deposed leader confirms that its commits were paused for a backup.
    ReleaseWithoutLease,
    /// Bug: a pause of commits for a backup counts as successful although it ended early.
    TrustBrokenHolds,
    /// Bug: a leader does not notice that concurrency limits have changed.
    IgnoreChangedLimits,
    /// Bug: the queues of concurrency limits are lost when their hash slots move to another shard.
    ForgetGates,
    /// Bug: a concurrency limit does not count work that started before the limit existed.
    IgnoreClaims,
    /// Bug: a concurrency limit ignores the release of its permits.
    IgnoreReleases,
    /// Bug: a concurrency limit lets all descendants of a workflow that holds a permit run at once.
    LendToAll,
    /// Bug: a concurrency limit never lets a descendant use the permit of its ancestor workflow.
    LendToNone,
    /// Bug: a run that closes frees the concurrency permits of its activity attempts that are still running.
    ReleaseAtClose,
}

/// A replica's view of its node when it takes an input.
#[derive(Debug)]
pub struct ReplicaContext<'a, D> {
    /// Wall-clock time. It never goes back.
    pub now: Time,
    /// The current time of the boot-time clock, which includes time in suspend.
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
