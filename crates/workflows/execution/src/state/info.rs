//! The head record of a run: its run-wide fields, such as IDs, status and timeouts.

use std::{collections::BTreeMap, time::Duration};

use everspan_proto::{
    common::{Memo, Priority, SearchAttributes, WorkerVersionStamp},
    enums::WorkflowExecutionStatus,
    sdk::UserMetadata,
};
use everspan_types::{NamespaceId, RunId, Time};
use serde::{Deserialize, Serialize};

use super::{Sticky, WorkflowTask, pause::Pause};
use crate::{proto_serde, retry::RetryPolicy};

/// The run-wide fields of a run, such as IDs, status and timeouts. They are stored as the run's head record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Info {
    pub namespace: NamespaceId,
    /// Name of the namespace, as in events and messages. A namespace is never renamed.
    pub namespace_name: String,
    /// The workflow ID.
    pub workflow_id: String,
    pub run_id: RunId,
    /// The first run of the chain that this run belongs to.
    pub first_run_id: RunId,
    /// The run before this one in the chain; empty for the first.
    pub continued_run_id: String,
    /// The run after this one in the chain; empty while there is none.
    pub new_run_id: String,
    /// The workflow that started this one as its child.
    pub parent: Option<Parent>,
    /// The schedule that started the first run of the chain, and the number of the action. No event records
    /// it.
    pub scheduled_by: Option<Parent>,
    /// The workflow at the top of the tree of parents, unless it is this one.
    pub root: Option<Root>,
    /// Cron expression that starts the next runs; empty for none.
    pub cron_schedule: String,
    /// Workflow type name.
    pub workflow_type: String,
    /// The normal task queue.
    pub task_queue: String,
    /// Execution timeout; zero is none.
    pub execution_timeout: Duration,
    /// Run timeout; zero is none.
    pub run_timeout: Duration,
    /// True if the start set a run timeout, even zero.
    pub run_timeout_given: bool,
    /// Workflow task start-to-close timeout.
    pub task_timeout: Duration,
    /// When the run was created.
    pub start_time: Time,
    /// When the first workflow task is due: start time plus backoff.
    pub execution_time: Time,
    /// When the whole chain times out.
    pub execution_expiration: Option<Time>,
    /// When this run times out.
    pub run_expiration: Option<Time>,
    /// Set while the first workflow task waits for its backoff.
    pub first_task_at: Option<Time>,
    /// Attempt of the run under its retry policy, from 1.
    pub attempt: i32,
    /// The workflow's own retry policy.
    pub retry_policy: Option<RetryPolicy>,
    /// Status, a [`WorkflowExecutionStatus`].
    pub status: i32,
    /// When the run closed.
    pub close_time: Option<Time>,
    /// Request ID of the start call.
    pub start_request_id: String,
    #[serde(with = "proto_serde")]
    pub memo: Memo,
    #[serde(with = "proto_serde")]
    pub search_attributes: SearchAttributes,
    /// Summary and details given in the start request.
    #[serde(with = "proto_serde::option")]
    pub user_metadata: Option<UserMetadata>,
    /// Priority of the run's tasks.
    #[serde(with = "proto_serde::option")]
    pub priority: Option<Priority>,
    /// True if the run always uses the current version of its workers, whatever behavior they report.
    pub is_auto_upgrade: bool,
    /// ID of the next event in history.
    pub next_event_id: i64,
    /// `task_id` of the last event in history.
    pub last_task_id: i64,
    /// Size of the history in bytes.
    pub history_bytes: i64,
    /// `started_event_id` of the last completed workflow task; 0 before the first.
    pub previous_started_event_id: i64,
    /// The workflow task that is scheduled or started.
    pub workflow_task: Option<WorkflowTask>,
    /// Attempt of the current or next workflow task, from 1; above 1 it is transient.
    pub workflow_task_attempt: i32,
    /// Counter that identifies the latest scheduled workflow task, so that stale task queue entries can be recognized.
    pub workflow_task_stamp: u32,
    /// The sticky queue, if set.
    pub sticky: Option<Sticky>,
    /// True if cancellation was requested.
    pub cancel_requested: bool,
    /// Request ID of the cancel request.
    pub cancel_request_id: String,
    pub signal_count: i64,
    /// Number of changes to the run.
    pub transitions: i64,
    /// Size of the buffered events in bytes.
    pub buffered_bytes: usize,
    /// Build ID stamp of the worker that last completed a workflow task.
    #[serde(with = "proto_serde::option")]
    pub worker_version: Option<WorkerVersionStamp>,
    /// The first workflow task that each build of the worker completed.
    pub reset_points: Vec<ResetPoint>,
    /// True if the workflow tried to close, but its task failed because of events that it had not seen.
    pub close_attempted: bool,
    /// The time for which the run's next wake-up is stored in the shard.
    pub wake_at: Option<Time>,
    /// Set while the run is paused.
    pub paused: Option<Pause>,
    /// The field in which releases before 0.3 stored
    /// [`State::attached_requests`](super::State::attached_requests). Empty in memory.
    pub attached_requests: BTreeMap<String, AttachedRequest>,
    /// The run that continues the workflow, if it was reset to a point of this run.
    pub reset_to: Option<ResetTo>,
    /// The start time of the history that this run inherited in a reset. `start_time` is then the time of the
    /// reset.
    pub original_start_time: Option<Time>,
    /// Request ID of the reset that made this run; may be empty.
    pub reset_request_id: String,
}

impl Default for Info {
    fn default() -> Self {
        let nil = uuid::Uuid::nil();
        Self {
            namespace: NamespaceId(nil),
            namespace_name: String::new(),
            workflow_id: String::new(),
            run_id: RunId(nil),
            first_run_id: RunId(nil),
            continued_run_id: String::new(),
            new_run_id: String::new(),
            parent: None,
            scheduled_by: None,
            root: None,
            cron_schedule: String::new(),
            workflow_type: String::new(),
            task_queue: String::new(),
            execution_timeout: Duration::ZERO,
            run_timeout: Duration::ZERO,
            run_timeout_given: false,
            task_timeout: Duration::ZERO,
            start_time: Time::ZERO,
            execution_time: Time::ZERO,
            execution_expiration: None,
            run_expiration: None,
            first_task_at: None,
            attempt: 1,
            retry_policy: None,
            status: WorkflowExecutionStatus::Running as i32,
            close_time: None,
            start_request_id: String::new(),
            memo: Memo::default(),
            search_attributes: SearchAttributes::default(),
            user_metadata: None,
            priority: None,
            is_auto_upgrade: false,
            next_event_id: 1,
            last_task_id: 0,
            history_bytes: 0,
            previous_started_event_id: 0,
            workflow_task: None,
            workflow_task_attempt: 1,
            workflow_task_stamp: 0,
            sticky: None,
            cancel_requested: false,
            cancel_request_id: String::new(),
            signal_count: 0,
            transitions: 0,
            buffered_bytes: 0,
            worker_version: None,
            reset_points: Vec::new(),
            close_attempted: false,
            wake_at: None,
            paused: None,
            attached_requests: BTreeMap::new(),
            reset_to: None,
            original_start_time: None,
            reset_request_id: String::new(),
        }
    }
}

/// The workflow that started another as its child.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parent {
    pub namespace: NamespaceId,
    /// The namespace's name.
    pub namespace_name: String,
    /// Its workflow ID.
    pub workflow_id: String,
    /// The run that started the child.
    pub run_id: RunId,
    /// The event in that run that initiated the child.
    pub initiated_event_id: i64,
}

/// The workflow at the top of a tree of parents and children.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Root {
    /// Its workflow ID.
    pub workflow_id: String,
    pub run_id: String,
}

/// A point to which a run can be reset: the first workflow task that a worker build completed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ResetPoint {
    /// The run that contains the point: this one, or an earlier one of the chain.
    pub run_id: String,
    /// The worker's build ID.
    pub build_id: String,
    /// The worker's binary checksum.
    pub binary_checksum: String,
    /// The completed event of the build's first workflow task.
    pub completed_event_id: i64,
    pub time: Time,
    /// When the run that contains the point is deleted. Set only once another run has followed it.
    pub expire_time: Option<Time>,
}

/// The run that continues a workflow after a reset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetTo {
    pub run_id: RunId,
    /// ID of the first event in which the new run differs from the reset one.
    pub from_event_id: i64,
}

/// A request that was attached to an existing run, such as a start request that found the run already open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachedRequest {
    /// Type of the event that records it.
    pub event_type: i32,
    /// ID of that event; 0 while it is buffered.
    pub event_id: i64,
}
