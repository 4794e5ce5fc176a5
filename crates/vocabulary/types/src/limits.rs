use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Limits on executions and calls. Defaults are the Temporal server's (1.32).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Limits {
    /// Longest workflow ID, activity ID, timer ID, queue name … in bytes.
    pub id_length_max: usize,
    /// Largest payload set of a call or command, in bytes.
    pub blob_size_max: usize,
    /// Payload size from which a warning is logged, in bytes.
    pub blob_size_warn: usize,
    /// Largest memo, in bytes.
    pub memo_size_max: usize,
    /// Memo size from which a warning is logged, in bytes.
    pub memo_size_warn: usize,
    /// Event count of a run from which a warning is logged.
    pub history_events_warn: i64,
    /// Size of a run's history from which a warning is logged, in bytes.
    pub history_bytes_warn: i64,
    /// Most events of a run; at this count the server terminates it.
    pub history_events_max: i64,
    /// Most bytes of a run's history; at this size the server terminates it.
    pub history_bytes_max: i64,
    /// Largest state of a run, in bytes. The server terminates a run that grows beyond it.
    pub state_bytes_max: usize,
    /// Most time skips of a workflow, if the caller sets no limit.
    pub time_skips_default: i64,
    /// Event count from which workers are told to continue as new.
    pub suggest_continue_as_new_events: i64,
    /// History size, in bytes, from which workers are told to continue as new.
    pub suggest_continue_as_new_bytes: i64,
    /// Most pending activities of a run.
    pub pending_activities_max: usize,
    /// Most pending child workflows of a run.
    pub pending_children_max: usize,
    /// Most open Nexus operations of a run.
    pub pending_nexus_operations_max: usize,
    /// Most unanswered signals of a run to other workflows.
    pub pending_external_signals_max: usize,
    /// Most unanswered cancel requests of a run to other workflows.
    pub pending_external_cancels_max: usize,
    /// Most signals a run takes.
    pub signals_max: i64,
    /// Most updates of a run in flight at a time.
    pub updates_in_flight_max: usize,
    /// Largest sum of updates of a run that are not accepted yet, in bytes.
    pub updates_in_flight_bytes_max: usize,
    /// Most updates that a run accepts.
    pub updates_max: usize,
    /// Update count from which workers are told to continue as new.
    pub suggest_continue_as_new_updates: usize,
    /// Most events buffered while a worker has the workflow task.
    pub buffered_events_max: usize,
    /// Largest sum of buffered events, in bytes.
    pub buffered_bytes_max: usize,
    /// An activity failure kept for the next attempt is cut to this size, in bytes.
    pub activity_failure_bytes_max: usize,
    /// Workflow task start-to-close timeout when the start names none.
    pub workflow_task_timeout_default: Duration,
    /// Longest workflow task timeout accepted.
    pub workflow_task_timeout_max: Duration,
    /// Longest time for which heartbeats keep a workflow task alive.
    pub workflow_task_heartbeat_max: Duration,
    /// Largest answer to a workflow task that comes in pages, in bytes.
    pub workflow_task_completion_bytes_max: usize,
    /// Largest user metadata summary, in bytes.
    pub user_metadata_summary_max: usize,
    /// Largest user metadata details, in bytes.
    pub user_metadata_details_max: usize,
    /// Events in a page of history, if the caller sets no size.
    pub history_page_default: usize,
    /// Largest page of a list.
    pub visibility_page_max: usize,
    /// Most namespaces, including those that are being deleted.
    pub namespaces_max: usize,
    /// Requests a second of a namespace on a node, without those of visibility. Bursts may be twice as large.
    /// 0: no limit.
    pub requests_per_second_max: usize,
    /// Visibility requests a second of a namespace on a node. 0: no limit.
    pub visibility_requests_per_second_max: usize,
    /// Waiting calls of one method, by namespace and node. 0: no limit.
    pub long_polls_max: usize,
    /// Executions that clients start in a namespace, per second. Bursts may be twice as large. 0: no limit.
    pub starts_per_second_max: usize,
    /// Open executions of a namespace from which clients cannot start more. 0: no limit.
    pub open_executions_max: u64,
    /// Bytes of history of a namespace from which clients cannot start executions. 0: no limit.
    pub stored_bytes_max: u64,
    /// Tasks a second of one task queue.
    pub queue_tasks_per_second_max: usize,
    /// How long a task may wait in a queue that nobody polls, or a worker may stay away, before an execution counts as
    /// stuck.
    pub unpolled_task_wait_max: Duration,
    /// How long the queue of a concurrency limit may stall before its waiters count as stuck.
    pub queue_stall_max: Duration,
    /// Batch operations of a namespace that run at once.
    pub batches_max: usize,
    /// Executions a second of one batch operation; 0 for no limit.
    pub batch_executions_per_second_max: usize,
    /// Executions that one batch operation handles at once.
    pub batch_executions_at_once_max: usize,
    /// True if workflows may signal, cancel and start workflows of other namespaces.
    pub cross_namespace_commands: bool,
    /// True if the server tells workers to stop attempts that are no longer wanted.
    pub worker_commands: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            id_length_max: 1_000,
            blob_size_max: 2 << 20,
            blob_size_warn: 512 << 10,
            memo_size_max: 2 << 20,
            memo_size_warn: 2 << 10,
            history_events_warn: 10_240,
            history_bytes_warn: 10 << 20,
            history_events_max: 51_200,
            history_bytes_max: 50 << 20,
            state_bytes_max: 8 << 20,
            time_skips_default: 200,
            suggest_continue_as_new_events: 4_096,
            suggest_continue_as_new_bytes: 4 << 20,
            pending_activities_max: 2_000,
            pending_children_max: 2_000,
            // The Temporal server's limit of 30 protects its storage.
            pending_nexus_operations_max: 2_000,
            pending_external_signals_max: 2_000,
            pending_external_cancels_max: 2_000,
            signals_max: 10_000,
            updates_in_flight_max: 10,
            updates_in_flight_bytes_max: 20 << 20,
            updates_max: 2_000,
            suggest_continue_as_new_updates: 1_800,
            buffered_events_max: 10_000,
            buffered_bytes_max: 2 << 20,
            activity_failure_bytes_max: 4 << 10,
            workflow_task_timeout_default: Duration::from_secs(10),
            workflow_task_timeout_max: Duration::from_secs(120),
            workflow_task_heartbeat_max: Duration::from_secs(30 * 60),
            workflow_task_completion_bytes_max: 40 << 20,
            user_metadata_summary_max: 400,
            user_metadata_details_max: 20_000,
            history_page_default: 256,
            visibility_page_max: 1_000,
            namespaces_max: 10_000,
            // The Temporal server's 2,400 would stop clients at a tenth of a node's capacity.
            requests_per_second_max: 100_000,
            visibility_requests_per_second_max: 0,
            // The Temporal server's 1,200 would refuse most of several thousand clients that wait for
            // results.
            long_polls_max: 20_000,
            // The Temporal server has none of these.
            starts_per_second_max: 0,
            open_executions_max: 0,
            stored_bytes_max: 0,
            // The Temporal server allows 1,000 for each partition of a queue.
            queue_tasks_per_second_max: 100_000,
            unpolled_task_wait_max: Duration::from_secs(30),
            queue_stall_max: Duration::from_secs(3_600),
            // The Temporal server allows 1.
            batches_max: 5,
            batch_executions_per_second_max: 0,
            batch_executions_at_once_max: 5,
            cross_namespace_commands: false,
            worker_commands: true,
        }
    }
}

/// A kind of limit that can be set for a single namespace. New kinds go last, because the order is stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum LimitKind {
    /// Requests a second on each node, without those of [`LimitKind::Lists`].
    Requests,
    /// Lists and counts a second on each node.
    Lists,
    /// Waiting calls of one method, on each node.
    WaitingCalls,
    /// Executions that clients start, per second.
    Starts,
    OpenExecutions,
    /// Bytes of history.
    StoredBytes,
    /// Bytes of one payload set.
    PayloadBytes,
    /// Bytes of one run's history.
    HistoryBytes,
    /// Events of one run.
    HistoryEvents,
}

impl LimitKind {
    /// All kinds.
    pub const ALL: [Self; 9] = [
        Self::Requests,
        Self::Lists,
        Self::WaitingCalls,
        Self::Starts,
        Self::OpenExecutions,
        Self::StoredBytes,
        Self::PayloadBytes,
        Self::HistoryBytes,
        Self::HistoryEvents,
    ];

    /// True for the limits in [`crate::size_limits`].
    #[must_use]
    pub fn is_size(self) -> bool {
        matches!(self, Self::PayloadBytes | Self::HistoryBytes | Self::HistoryEvents)
    }

    /// Its name in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Lists => "lists",
            Self::WaitingCalls => "waiting_calls",
            Self::Starts => "starts",
            Self::OpenExecutions => "open_executions",
            Self::StoredBytes => "stored_bytes",
            Self::PayloadBytes => "payload_bytes",
            Self::HistoryBytes => "history_bytes",
            Self::HistoryEvents => "history_events",
        }
    }
}

impl Limits {
    /// The limit of namespaces without one of their own; 0 means no limit.
    #[must_use]
    pub fn of_namespaces(&self, kind: LimitKind) -> u64 {
        match kind {
            LimitKind::Requests => self.requests_per_second_max as u64,
            LimitKind::Lists => self.visibility_requests_per_second_max as u64,
            LimitKind::WaitingCalls => self.long_polls_max as u64,
            LimitKind::Starts => self.starts_per_second_max as u64,
            LimitKind::OpenExecutions => self.open_executions_max,
            LimitKind::StoredBytes => self.stored_bytes_max,
            LimitKind::PayloadBytes => self.blob_size_max as u64,
            LimitKind::HistoryBytes => self.history_bytes_max.unsigned_abs(),
            LimitKind::HistoryEvents => self.history_events_max.unsigned_abs(),
        }
    }
}
