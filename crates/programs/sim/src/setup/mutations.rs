//! The planted bugs. Each row names the checks that must find its bug, and the parameters that provoke it.

use super::{FOREVER, Setup};
use crate::violation::Check;

macro_rules! mutations {
    ($($(#[$doc:meta])* $name:ident: [$($check:ident),+], $provoke:expr;)*) => {
        /// A planted bug, to test that the checker finds it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutation {
            $($(#[$doc])* $name,)*
        }

        /// All planted bugs.
        pub const MUTATIONS: &[Mutation] = &[$(Mutation::$name),*];

        impl Mutation {
            /// The checks that must find the bug. Its seeds go on after violations of other checks.
            #[must_use]
            pub fn checks(self) -> &'static [Check] {
                match self {
                    $(Self::$name => &[$(Check::$check),+],)*
                }
            }

            pub(super) fn provocation(self) -> fn(&mut Setup) -> &mut Setup {
                match self {
                    $(Self::$name => $provoke,)*
                }
            }
        }
    };
}

mutations! {
    // Replies and histories.
    /// Effects happen before their changes are committed.
    EffectsBeforeCommit: [ShownEvents, Acknowledged], |s| s.refusals();
    /// Reads and refusals are answered before the state that they saw is committed.
    ReadsBeforeCommit: [Linearizability], |s| s.refusals().one_id().seconds(5);
    /// A read of a run does not wait for that run's own changes.
    ReadsOvertakeOwnRun: [Linearizability], |s| s.refusals().one_id().seconds(5);
    /// The server ignores a signal's request ID.
    ForgetDedupe: [RequestIds], |s| s.repeats();
    /// A run's clock is ahead when it wakes.
    EarlyTimers: [Timers], |s| s.seconds(10);
    /// A worker gets an activity before its start is recorded.
    ForgetStarts: [TaskOnce], |s| s.seconds(5).faults(1_000, &["a proposal finds no room"]);
    /// A node reports that it has sent no task.
    DenySentTasks: [TaskOnce], |s| s.seconds(10);
    /// A node reports every response as still open.
    NeverEndResponses: [StrandedTasks], |s| s.seconds(40);
    /// A deposed leader answers reads.
    StaleReads: [TrueRefusals], |s| s.hanging_logs().crowd(6).mostly_reads();
    /// A new leader treats workflow IDs as unused if it has not seen them itself.
    ForgetWorkflowIds: [OneOpenRun], |s| s.crashes();
    /// A schedule applies a repeated patch twice.
    RepeatPatches: [Schedules], |s| s.schedules().repeats();
    /// Workers get tasks of other worker versions.
    MixVersions: [Versions], |s| s.versions();
    /// A call finds a loaded run by its run ID alone.
    FindByRunId: [Tenants], |s| s.seconds(10);
    /// A call that a node repeats goes to the latest run, although an earlier one handled it.
    RepeatOnLatestRun: [NodeRetries], |s| s.lost_answers().one_id().calls(&["signal-with-start", "terminate"]);
    /// A termination that a node retries mistakes another caller's termination for its own.
    AnyTermination: [Acknowledged], |s| s.lost_answers().one_id().calls(&["start", "terminate"]);
    /// A worker's answer to a query without history counts, although the run has changed since.
    TrustCaches: [Linearizability], |s| s.late_queries();
    /// A node acknowledges some calls of each kind, and drops them.
    IgnoreCalls: [Acknowledged, Linearizability], |s| s.with_meddling().favor(&["activity-cancel", "operation-cancel"]).with(|s| s.keepers = 1);
    /// A node acknowledges deletions, and drops them.
    IgnoreDeletes: [Acknowledged], |s| s.with_meddling().favor(&["delete"]);
    /// A deletion removes the latest run instead of the named one.
    DeleteLatest: [Deletions], |s| s.with_meddling().one_id();
    /// A cancel request does not find its run.
    MissOpenRuns: [TrueRefusals], |s| s;
    /// Signals lose their senders.
    ForgetIdentities: [Causes], |s| s.seconds(3);
    /// Stored histories lose events.
    SkipEvents: [HistoryShape, WorkflowTaskOrder, ActivityOrder, UpdateOrder, AnswerOrder, Chains, ChildStarts], |s| s;
    /// The history of a workflow task lacks its last event.
    SkipTaskEvents: [TaskContent], |s| s;
    /// The server ignores a reset's request ID.
    RepeatResets: [RequestIds], |s| s.repeats().favor(&["reset"]);
    /// A reset ignores its point.
    ResetToFirstTask: [Resets], |s| s.favor(&["reset"]);
    /// A reset drops the signals after its point.
    ResetWithoutSignals: [Resets], |s| s.favor(&["reset"]);
    /// Queries are rejected although their run is not paused.
    RejectQueries: [Linearizability], |s| s;
    /// The caller of a completed update gets a failure instead of the outcome.
    FailUpdates: [Acknowledged], |s| s;
    /// The next attempt gets no heartbeat details.
    ForgetHeartbeats: [Heartbeats], |s| s.seconds(30).with(|s| s.think_ms = 2_000);
    /// A list has its last run twice.
    ListTwice: [Lists], |s| s.seconds(5);
    /// A list lacks its last run.
    ListTooFew: [Lists], |s| s.seconds(5);
    /// A workflow is told that its refused signal has arrived.
    ConfirmLostSignals: [Signals], |s| s;
    /// A workflow's cancel request is dropped, and confirmed.
    ConfirmLostCancels: [Cancels], |s| s;
    /// The report of a child's close names another run.
    MisnameChildren: [ChildReports], |s| s.favor(&["child"]);
    /// Children ignore the close policy TERMINATE.
    IgnoreTerminatePolicy: [ClosePolicies], |s| s.favor(&["child", "terminate"]);
    /// Children ignore the close policy REQUEST_CANCEL.
    IgnoreCancelPolicy: [ClosePolicies], |s| s.favor(&["child", "terminate"]);
    /// A Nexus operation with a timeout never gets its completion.
    LoseCompletions: [Operations], |s| s.favor(&["operation"]).seconds(3);
    /// A late copy of its request creates a deleted schedule again.
    ReviveSchedules: [RequestIds], |s| s.schedules().seconds(3).with(|s| s.duplication = 100);
    /// A schedule refuses every conflict token.
    RefuseTokens: [TrueRefusals], |s| s.schedules().seconds(3);
    /// A schedule ignores its overlap policy.
    AllowOverlaps: [Overlaps], |s| s.schedules().seconds(3);
    /// A schedule ignores its limit of actions.
    IgnoreActionLimits: [ActionLimits], |s| s.schedules().seconds(1);
    /// A limited schedule takes no action.
    StopLimitedSchedules: [Schedules], |s| s.schedules().seconds(1);

    // Concurrency limits.
    /// A shard's leader does not notice that concurrency limits have changed.
    IgnoreChangedLimits: [Progress], |s| s.concurrency();
    /// Gates lose their holders and waiters when their slots move.
    ForgetGates: [Permits], |s| s.concurrency().moving_slots();
    /// A new concurrency limit does not count what runs already.
    IgnoreClaims: [Permits], |s| s.concurrency();
    /// All children run within their parent's permit.
    LendToAll: [Concurrency], |s| s.families();
    /// A child waits for the permit of its parent, which waits for the child.
    LendToNone: [IdlePlaces], |s| s.families();
    /// A closed run frees the permits of its running attempts.
    ReleaseAtClose: [Concurrency], |s| s.long_attempts();
    /// Gates give all waiters the same priority.
    IgnorePriorities: [WaiterOrder], |s| s.changing_keys();
    /// Gates serve their latest waiters first.
    ServeLatest: [WaiterOrder], |s| s.long_queues();
    /// Gates keep the oldest run instead of the newest.
    KeepOldest: [Debounce], |s| s.long_queues().with(|s| s.debounces = true);
    /// A running workflow whose key changes loses its permit.
    ReleaseFormerKeys: [Concurrency], |s| s.changing_keys().with(|s| s.limits_by_key = true);
    /// Gates lose some releases.
    IgnoreReleases: [Permits], |s| s.concurrency();
    /// A gate cancels a reserved start instead of counting it.
    ForgetRatedStarts: [Rates], |s| s.long_queues().with(|s| s.has_rates = true);

    // Queues.
    /// Brokers are not notified that a shard has a new leader.
    ForgetOffers: [Matching],
        |s| s.backlog().refusals().seconds(1).with(|s| (s.shards, s.clients, s.think_ms) = (1, 6, 100));
    /// The offer of a change that was never committed hides the real task.
    TrustOfferedStamps: [Matching], |s| s.backlog().with(|s| s.lost_offers = 50);
    /// The offer of a change that was never committed starts the task of another queue.
    TrustOfferedQueues: [TaskContent], |s| s.with(|s| (s.lost_offers, s.queue_rate) = (50, Some(1.0)));
    /// When slots move, the tasks of their runs are not offered again.
    ForgetAdopted: [Matching], |s| s.moving_slots().backlog().partitions(0.3).seconds(11);
    /// A node that others could not reach is not notified of that afterwards.
    ForgetAbsence: [Matching],
        |s| s.cluster().backlog().faults(5_000, &["a broker is paused"]).with(|s| s.faults_max = 1);
    /// A node that has forwarded a poll does not report the loss of its broker.
    ForgetForwardedPolls: [Matching], |s| s.forwarded_polls();
    /// Partitions of a queue do not learn which others have tasks but no polls.
    ForgetWants: [Matching], |s| s.partitions(0.3).seconds(15).with(|s| (s.workers, s.shards) = (1, 6));
    /// Tasks that wait for a queue's rate limit count as load.
    CountHeldTasks: [Partitions], |s| s.partitions(1.0).with(|s| s.queue_rate = Some(1.0));

    // Disks.
    /// A leader stores the rows of entries that only its followers have synced.
    CheckpointBeforeSync: [NodeFailures],
        |s| s.cluster().faults(5_000, &["crash before a sync"]).with(|s| s.checkpoint_bytes = 1);
    /// A node ignores how many of its writes the others have seen.
    TrustOldDisks: [Amnesia], |s| s.cluster().faults(3_000, &["a disk goes back"]);
    /// A node with an empty disk returns under its old identity.
    KeepIdentity: [Amnesia], |s| s.cluster().faults(8_000, &["a disk is lost"]);
    /// Nobody reads the rows that no call needs.
    SkipPatrol: [Redundancy], |s| s.cluster().faults(1_000, &["rows are damaged"]);

    // Lagging replicas.
    /// Entries that were retained on disk arrive without their data.
    LoseRetainedData: [EqualReplicas], |s| s.with_lagging_node(64 << 20);
    /// A leader never sends the entries that it has retained on disk.
    NeverSendRetained: [Progress], |s| s.with_lagging_node(64 << 20);
    /// A copy that had to wait for its turn never begins.
    NeverAdmitCopies: [Progress], |s| s.with_lagging_node(0).many_copies();

    // Gray faults.
    /// A dead link gets no relay.
    NeverRelay: [Healing], |s| s.lone_fault(&["a link is down"]);
    /// A slow node keeps its leaders.
    LeadWhileSlow: [Healing], |s| s.lone_fault(&["a node is slow"]);
    /// A slow node takes all others for fast.
    IgnorePeerDelays: [Stability], |s| s.lone_fault(&["all nodes are slow"]);
    /// A node follows a jump of its own clock without a majority.
    TrustOwnClock: [Timers], |s| s.cluster().faults(1_000, &["one clock is wrong"]);
    /// Followers do not learn which poll started a task.
    ForgetStartNotes: [LostTasks], |s| s.lone_fault(&["a broker dies after a start"]);

    // Backups.
    /// A node reports an old entry as its last change.
    SurveyOldChanges: [Surveys], |s| s.backup();
    /// Logs are compacted without regard to the backup.
    KeepNoEntries: [KeptEntries], |s| s.backup().cluster();
    /// A shard thaws only in its leader's memory.
    LoseThaws: [Frozen], |s| s.backup().seconds(40);
    /// A shard that is held for a cut still replies.
    ReplyWhileHeld: [HeldCuts], |s| s.backup();
    /// A deposed leader confirms that it held its shard.
    ReleaseWithoutLease: [HeldCuts], |s| s.backup().hanging_logs().with(|s| s.backup_pauses = 100);
    /// A cut counts although a shard went on before all were held.
    TrustBrokenHolds: [HeldCuts], |s| s.backup();
    /// A snapshot counts at a cut that is older than some of its rows.
    EarlyBases: [Restores], |s| s.backup().seconds(20).with(|s| s.think_ms = 100);
    /// A segment lacks the first entry of its range.
    SkipEntries: [Restores], |s| s.backup();

    // The cluster.
    /// The log lacks the rows of wake-ups.
    LoseWakeRows: [RowInvariants, EqualReplicas], |s| s.cluster();
    /// The log lacks the deletions of timers from the states of runs.
    KeepTimerRows: [Fold], |s| s.with(|s| s.checkpoint_every = FOREVER);
    /// The log lacks the deletions of tasks.
    KeepTaskRows: [Leftovers, Restarts], |s| s.cluster().seconds(3);
    /// Closed runs are deleted after half of their retention.
    ExpireEarly: [Retention], |s| s.short_retention();
    /// Runs that did not complete are deleted as early as completed ones.
    ExpireAsCompleted: [Retention], |s| s.split_retention();
    /// Closed runs are never deleted.
    NeverExpire: [Retention], |s| s.short_retention().seconds(3);
    /// Nodes use the newest protocol before all of them speak it.
    SpeakEarly: [Compatibility], |s| s.old_nodes();
    /// A run counts the bytes of an event that it does not buffer.
    MiscountBuffer: [ChangeInvariants], |s| s;
    /// The log's fsync does nothing.
    SkipFsync: [NodeFailures], |s| s.crashes();
    /// The store's flush does nothing, but the log is truncated anyway.
    SkipFlush: [NodeFailures], |s| s.crashes();
    /// Damaged rows count as missing.
    SkipChecksums: [Redundancy], |s| s.damage().seconds(3);
    /// Changes that were refused stay in the shard's table.
    KeepStaged: [RowInvariants], |s| s.refusals();
    /// Wake-ups keep the times that refused changes gave them.
    KeepWakes: [WakeUps], |s| s.refusals().with(|s| s.workflow_ids = 30);
    /// Loaded runs are kept when their term ends.
    KeepRuns: [RowInvariants], |s| s.refusals();
    /// The log accepts proposals from any term.
    AnyTerm: [RowInvariants], |s| s.refusals().slow_steps();
    /// Some wake-ups are lost.
    ForgetWakes: [WakeUps], |s| s.seconds(10);
    /// A new leader does not load due timers.
    ForgetTimers: [WakeUps], |s| s.refusals();
    /// A new leader forgets messages to other shards that its predecessor did not deliver.
    ForgetMessages: [Progress], |s| s.refusals().messages();
    /// A shard that sent messages is not notified that they may be lost.
    ForgetReceipts: [Progress], |s| s.refusals().messages();
    /// A replica is removed before the shard has moved.
    LeaveEarly: [Progress], |s| s.double_move();
    /// A shard that moves several times needs a quorum of all nodes that ever had it.
    CountAllMoves: [Refusals], |s| s.double_move().with(|s| (s.answer_loss, s.clients) = (50, 10));
    /// A node still counts the usage of namespaces on shards that it no longer leads.
    KeepUsage: [Usage], |s| s.cluster().faults(2_000, &["leaders move"]);
    /// A node sometimes misses a change of the meta group's state.
    ForgetShows: [MetaChanges], |s| s.seconds(20);
}
