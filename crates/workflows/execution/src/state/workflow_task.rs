//! The workflow task of a run, and the worker that caches the run.

use std::time::Duration;

use everspan_proto::common::WorkerVersionStamp;
use everspan_types::Time;
use serde::{Deserialize, Serialize};

use crate::proto_serde;

/// A workflow task that is scheduled or started.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WorkflowTask {
    /// Its scheduled event. For a transient task, the ID that the event would have.
    pub scheduled_event_id: i64,
    /// Its started event; 0 until started.
    pub started_event_id: i64,
    /// From 1; above 1 the task is transient.
    pub attempt: i32,
    /// While the task waits, this is [`super::Info::workflow_task_stamp`]. Once it has started, it uniquely identifies
    /// that start, and task tokens carry it.
    pub stamp: u32,
    /// When this task was scheduled.
    pub scheduled_time: Time,
    /// When the first in a series of heartbeating tasks was scheduled.
    pub original_scheduled_time: Time,
    /// When a worker took it.
    pub started_time: Option<Time>,
    /// Start-to-close timeout.
    pub timeout: Duration,
    /// Schedule-to-start timeout, for tasks of a sticky queue.
    pub schedule_to_start: Option<Duration>,
    /// The queue that offers the task.
    pub queue: String,
    /// True if `queue` is the sticky queue.
    pub is_sticky: bool,
    /// Request ID of the poll that took it.
    pub request_id: String,
    /// Identity of the worker that took the task.
    pub identity: String,
    /// Worker version stamp of the poll that took it.
    #[serde(with = "proto_serde::option")]
    pub worker_version: Option<WorkerVersionStamp>,
    /// History size in the started event.
    pub history_bytes: i64,
    /// Reasons to continue as new, as in the started event.
    pub suggest_continue_as_new: Vec<i32>,
    /// True if the task only carries updates, and is not stored in the history or the database; see `speculative`.
    pub is_speculative: bool,
    /// True if the task was scheduled to deliver updates. The task then has a short schedule-to-start timeout on any
    /// queue.
    pub is_for_update: bool,
}

impl WorkflowTask {
    /// True if history gets the scheduled and started events only when the task completes.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        self.attempt > 1
    }

    /// True if history lacks the scheduled and started events so far.
    #[must_use]
    pub fn is_unwritten(&self) -> bool {
        self.is_transient() || self.is_speculative
    }

    /// True if a worker has the task.
    #[must_use]
    pub fn is_started(&self) -> bool {
        self.started_time.is_some()
    }
}

/// The queue of the worker that caches the run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sticky {
    pub queue: String,
    /// How long a task may wait there before it moves to the normal queue.
    pub schedule_to_start: Duration,
}
