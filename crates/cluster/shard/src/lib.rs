//! Shards: the pure shard and its runs, and the actors that run them.
//!
//! What lives here: [`Shard`] (routing of calls to runs, rows that span runs, wake-ups, backlogs,
//! retention), [`Run`] (one loaded run with its waiting callers), the messages between shards, and
//! the actix actors that give each a mailbox. What may not: gRPC, HTTP, and reading or changing
//! another shard's rows. A shard sends messages instead.
//!
//! ```text
//! gateway ─ Request ─▶ ShardActor ─ route ─▶ ExecutionActor ─▶ Run::handle ─▶ Outcome
//!                          ▲                                                     │ rows
//!                          │ Committed                                           ▼
//!                          └────────────── replication ◀──── propose ──────── Replica
//!                     then: replies, tasks to pollers, offers to brokers (Effects)
//! ```
//!
//! The modules form layers. Each imports only those below it, so none depends on itself:
//!
//! ```text
//! node        a node's access to all shards: routing to leaders, requests between nodes
//! actors      threads and mailboxes around a replica
//! replica     one replica: its log, its leadership, its loaded runs
//! decisions   what a run does with a call, a task, a message │ backup  cuts, copies
//!             or a timer
//! shard       the pure shard: owns the parts below, and does the work that spans them
//! wait_checks checks of waits after a loss or a rewind
//! gates       the gates of concurrency limits                │ summaries  totals over runs
//! messages    messages between shards                        │ wakes   when runs wake
//! mode        frozen, or being filled                        │ unconfirmed_tasks  tasks on their way
//! store       reads of runs, events and lists                │ cluster_view  the cluster's state
//! scans       the steps and paces of long scans              │ alarm   broken invariants
//! outcome     the rows of a decision, and the effects that follow their commit
//! run         one loaded run, and its waiting callers        │ telemetry  metrics, statistics, traffic
//! call        clients' requests, and the replies             │ routes  where the shards are
//! rows        what a shard stores: keys and records          │ slots   which shard has which slots
//!                                                            │ usage   totals of namespaces
//!                                                            │ turns   whose call or scan is next
//!                                                            │ task_responses  which tasks a node sent
//! ```
//!
//! Architecture invariants: an [`Effect`] runs only after the rows of its [`Outcome`] are
//! committed, and those of every earlier outcome of the shard. [`Shard`] and [`Run`] read their
//! table, do no other I/O and have no clock. The simulator runs the same structs.

mod actors;
mod alarm;
mod backup;
pub mod call;
mod cluster_view;
mod decisions;
mod gates;
#[cfg(test)]
mod golden;
mod messages;
mod metrics;
mod mode;
mod node;
mod outcome;
mod replica;
mod reset_history;
mod routes;
mod rows;
mod run;
mod run_key;
mod run_spans;
mod scans;
mod shard;
mod slots;
mod store;
mod summaries;
mod task_responses;
mod telemetry;
mod turns;
mod unconfirmed_tasks;
mod usage;
mod wait_checks;
mod wakes;

pub use actors::progress::ThreadProgress;
pub use alarm::InvariantAlarm;
pub use backup::{
    audit::{AuditFindings, BackupAudit},
    change_feed::Changes,
    changed_runs::{ChangedRun, LoggedRuns, RunChange, RunComparison, RunScan},
    entries::{MergedRows, RangeError},
    log_report::{LogReport, NodeLogs, ShardLogReport, VoidCut},
    message_progress::MessageProgress,
    transit::TransitScan,
};
pub use call::{
    CallId,
    attempt::CallAttempt,
    import::{ImportCall, ImportProgress, ImportStep, ScheduleImportCall, StandaloneRows},
    named_run::reset_base,
};
pub use cluster_view::{Archival, ClusterView, FreezeOrder, plain::PlainView};
pub use decisions::{
    new_run::StartParams,
    receive::{receive_without_run, start_child},
    start::start_run,
};
pub use everspan_visibility::Record as ListRecord;
pub use gates::{
    Gates,
    rates::{RateQuery, RateReport},
    reports::{BusiestGates, BusiestQuery, GateLoad, GateQuery, GateReport},
};
pub use messages::{
    MessageState, mark_taken,
    outbox::{Delivery, Outbox, Receipt},
};
pub use metrics::{PermitCounts, count_restored_rows, permit_counts};
pub use mode::ShardMode;
pub use node::{
    archive::ArchiveReport,
    client::Shards,
    cuts::CutPosition,
    members::{ReplicaDetails, ReplicaStatus},
    opening::{ReplicaServices, ShardOptions},
    task_response::TaskResponse,
    tasks::ShardTasks,
    wire::{request_len, response_len, transmit_request, transmit_response},
};
pub use outcome::{Effect, Outcome};
pub use replica::{
    Replica, ReplicaOptions,
    loaded_run::Execution,
    memory::short_of_memory,
    message,
    request_types::{CountCall, HeldAt, HoldStep, ListCall, RowChecksum},
};
pub use reset_history::RESET_BYTES_MAX;
pub use routes::{Routes, leader_search, slot_search::SlotSearch};
pub use rows::{
    gate::GateMember,
    history::{Token as HistoryToken, decompress_row, seal, unpack_rows, unseal_rows},
    keys::SPARE_KINDS,
    random_keys::RANDOM_KEYS,
    shard_message::ShardMessage,
    statistics::{
        IntervalTotals, StatisticsBatch, StatisticsChange, StatisticsPage, StatisticsQuery,
    },
};
pub use run::Run;
pub use run_key::RunKey;
pub use run_spans::{RunSpan, SpanSampling};
pub use scans::{BackgroundScan, ScanStep};
pub use shard::{
    Shard,
    follow::{FollowStep, ShardProgress, initial_rows},
    lifecycle::KeptState,
    restore::{Fill, is_local_row},
};
pub use slots::{Ownership, SHARDS_MAX, ShardMap, SlotRecord, SlotTransfer};
pub use store::{
    ShardStore,
    archive::{
        ArchiveStep,
        calls::{ArchiveBacklog, ArchiveCall, ArchiveResponse, HistoryRows, PendingRun, RunName},
    },
    blockers::BlockersCall,
    derived::ListEpochs,
    requests::RequestQuery,
    route::CallRoute,
    run_report::RunReportQuery,
    transfer::TransferStep,
};
pub use summaries::{
    Summaries,
    instances::{InstanceRuns, LostAttempt, LostAttemptsFilter, LostAttemptsQuery},
    overlaps::{FactIndex, RunOverlap, RunOverlaps},
    paused::{PausedKind, PausedRuns},
    queue_totals::{BacklogReport, QueueBacklog, TASKS_READ, WaitingRuns},
    stuck::{ErrorRuns, FailingRuns, StuckFacts, StuckReport, WorkerRuns},
    usage::Ledger,
};
pub use task_responses::{ResponseState, TaskResponses};
pub use telemetry::{
    closed_workflows::ClosedWorkflow,
    label_limits::{LabelLimiter, LimitedMetric, limited, release_deleted_namespaces},
    traffic::{ClusterTraffic, Traffic, TrafficReport, TrafficRow},
    unsent_statistics::UnsentStatistics,
};
pub use turns::{
    OVERLOAD_MESSAGE, is_overload_error, overload_error, overloaded_leaders::OverloadPause,
    record_slow_intake,
};
pub use usage::{
    admission::{Admission, StartEffect},
    load::{NodeSizes, ShardLoad},
    tally::Tally,
};
pub use wait_checks::WaitChecks;
pub use wakes::{Wakes, suspensions::RESUME_INTERVAL};
