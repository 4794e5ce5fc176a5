//! The checks, and what they report. Each check needs a planted bug in `setup/mutations.rs`.

use std::fmt;

macro_rules! checks {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A promise that the simulator checks.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Check {
            $($(#[$doc])* $name,)*
        }

        /// All checks.
        pub const CHECKS: &[Check] = &[$(Check::$name),*];
    };
}

checks! {
    // Replies and histories.
    /// Each acknowledged write was committed between its request and its reply.
    Acknowledged,
    /// Each event that left a node is in the final history, byte for byte.
    ShownEvents,
    /// Event IDs have no gaps, and a run starts and closes once.
    HistoryShape,
    /// Workflow tasks follow each other in a history.
    WorkflowTaskOrder,
    /// An activity starts and closes at most once in a history.
    ActivityOrder,
    /// Timers fire once, and never early.
    Timers,
    /// An event that a call causes names a call to its workflow.
    Causes,
    /// The events of a run fold to its stored state.
    Fold,
    /// An update is accepted once and then completed once in a history.
    UpdateOrder,
    /// Each answer of another execution follows its request in a history.
    AnswerOrder,
    /// The run that a close names follows the closed run.
    Chains,
    /// Only a call to delete it, or its retention, removes a run.
    Deletions,
    /// A reset copies its base up to its point, and keeps later signals and updates.
    Resets,
    /// A workflow's confirmed signal has arrived.
    Signals,
    /// A workflow's confirmed cancel request has arrived.
    Cancels,
    /// A child starts once, at its parent's request.
    ChildStarts,
    /// A parent is told the truth about its children.
    ChildReports,
    /// A parent's close terminates or cancels its children, as their policies say.
    ClosePolicies,
    /// A Nexus operation ends as its workflow did, unless it times out first.
    Operations,
    /// A read shows a state from between its request and its reply.
    Linearizability,
    /// The reason of a refusal was true between the request and the reply.
    TrueRefusals,
    /// A list has the runs that match its filter, once each.
    Lists,
    /// A call that a node repeats takes effect once.
    NodeRetries,
    /// A schedule takes each action once, and counts those that it does not take.
    Schedules,
    /// Actions overlap only while their policy allows it.
    Overlaps,
    /// A limited schedule counts its remaining actions.
    ActionLimits,
    /// Tasks go to the right worker versions.
    Versions,
    /// Tenants do not reach each other.
    Tenants,
    /// A workflow ID has one open run.
    OneOpenRun,
    /// One request ID has one effect.
    RequestIds,
    /// No task is handed out twice, or beyond its attempts.
    TaskOnce,
    /// A task comes from its own queue, and has a valid token and a complete history.
    TaskContent,
    /// The next attempt receives the acknowledged heartbeats.
    Heartbeats,

    // Concurrency limits.
    /// Nothing starts beyond a concurrency limit.
    Concurrency,
    /// No period has more starts than the rate of a limit allows.
    Rates,
    /// Only a start by a client or a schedule, or its retry, is replaced: before it begins, and by a newer start.
    Debounce,
    /// Gates have exactly the permits of the runs.
    Permits,
    /// No workflow waits beside a permit that it could get or borrow.
    IdlePlaces,
    /// Gates grant by priority and time.
    WaiterOrder,

    // Queues.
    /// A task and a poll do not both wait.
    Matching,
    /// A rate limit causes no partitioning.
    Partitions,

    // Disks.
    /// A node gives up its identity if its log has lost writes, and only then.
    Amnesia,
    /// After the faults, no row stays damaged, and no group counts on a lost disk.
    Redundancy,

    // Gray faults.
    /// Soon after a gray fault, no call depends on a slow node or a dead link.
    Healing,
    /// Only a node that is slower than the others gives up its work.
    Stability,
    /// A poll gets the task that it started, although its broker died.
    LostTasks,
    /// An attempt that no worker has received does not wait for its timeout, if it may be retried.
    StrandedTasks,

    // Backups.
    /// A cut has the causes of its changes.
    HeldCuts,
    /// A log report misses no visible change.
    Surveys,
    /// A log drops entries that the backup needs only for a cause.
    KeptEntries,
    /// A restore point restores its cut.
    Restores,
    /// A frozen shard changes only its bookkeeping.
    Frozen,

    // The cluster.
    /// No change breaks an invariant that the server checks itself.
    ChangeInvariants,
    /// After each entry, the rows of each run agree with each other and with those of its shard.
    RowInvariants,
    /// In a healthy cluster, no wake-up is long overdue.
    WakeUps,
    /// A closed run stays until its retention ends, and no longer.
    Retention,
    /// A node of the previous release gets no row and no request that it does not know.
    Compatibility,
    /// No node panics, reports an internal error, or fails to start.
    NodeFailures,
    /// After the faults, every run ends and the nodes come to rest.
    Progress,
    /// Replicas that applied the same entries have the same rows.
    EqualReplicas,
    /// The last crash changes no row.
    Restarts,
    /// No row outlives its purpose.
    Leftovers,
    /// The meta group keeps its changes, and all nodes show them.
    MetaChanges,
    /// The totals of namespaces are exact.
    Usage,
    /// Calls are refused only without a quorum.
    Refusals,
}

impl Check {
    /// A violation of this check for each text.
    pub(crate) fn violations(self, texts: Vec<String>) -> impl Iterator<Item = Violation> {
        texts.into_iter().map(move |what| Violation { check: self, what })
    }
}

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub check: Check,
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.check, self.what)
    }
}
