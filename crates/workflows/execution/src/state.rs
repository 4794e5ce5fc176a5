//! The stored state of one run: a head record with the run-wide fields (`Info`), and one database row for each pending
//! item. A change to one of two thousand activities rewrites one row.
//!
//! Each feature has a file with its data, and with the queries that only read it. Its decisions are elsewhere.

mod activities;
mod activity;
pub mod callback;
mod control_queue;
mod deadlines;
mod entries;
mod external_payloads;
pub mod failing;
mod foreign;
mod head;
pub mod import;
mod info;
pub mod nexus;
pub mod nexus_context;
pub mod pause;
pub mod permits;
pub mod priority;
pub mod problems;
pub mod registry;
mod rows;
mod savepoint;
pub mod schedule;
pub mod sent_task;
pub mod standalone;
pub(crate) mod streak;
pub mod time_skipping;
mod tracked;
pub mod update;
pub mod versioning;
mod workflow_task;

use everspan_proto::{enums::WorkflowExecutionStatus, history::HistoryEvent};
use everspan_types::{Sdk, Time};
use serde::{Deserialize, Serialize};

pub use self::{
    activities::Activities,
    activity::{Activity, ActivityStarted},
    control_queue::ControlQueue,
    external_payloads::ExternalPayloads,
    foreign::ForeignNamespace,
    head::{RunHead, StoredDetails},
    info::{AttachedRequest, Info, Parent, ResetPoint, ResetTo, Root},
    streak::Streak,
    workflow_task::{Sticky, WorkflowTask},
};

use self::{
    callback::{CompletionCallback, Delivery},
    import::Import,
    nexus::Operation,
    nexus_context::NexusContext,
    permits::Permits,
    registry::Registry,
    schedule::Schedule,
    standalone::{ActivityWorkers, StandaloneActivity, StandaloneOperation},
    time_skipping::TimeSkipping,
    tracked::{Tracked, TrackedValue},
    update::UpdateRecord,
    versioning::Versioning,
};
use crate::{gate::GateId, proto_serde};

/// A database record of a run: its key within the run, and its new value, or None to delete it.
pub type Row = (Vec<u8>, Option<Vec<u8>>);

/// Format version of the rows of [`State`].
pub const VERSION: u8 = 2;

/// The state of one run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    /// The run-wide fields, such as IDs, status and timeouts. They are stored as the head record.
    pub info: Info,
    pub activities: Activities,
    /// The task queues on which the workers of started activities receive cancel commands, by `scheduled_event_id`.
    /// Each entry stays until the worker has replied or was told to stop.
    pub control_queues: Tracked<i64, ControlQueue>,
    /// Running user timers by timer ID.
    pub timers: Tracked<String, UserTimer>,
    /// IDs of completed requests: a signal's own ID, or the key from [`crate::requests::RequestKind::key`].
    pub signal_requests: Tracked<String, ()>,
    /// Requests that attached to the run after its start, by request ID.
    pub attached_requests: Tracked<String, AttachedRequest>,
    /// Events that wait until the current workflow task ends, in order of arrival.
    pub buffered: Tracked<u64, BufferedEvent>,
    /// Pending child workflows by `initiated_event_id`.
    pub children: Tracked<i64, Child>,
    /// Signals to other workflows without an answer yet, by `initiated_event_id`.
    pub external_signals: Tracked<i64, ExternalRequest>,
    /// Cancel requests to other workflows without an answer yet, by `initiated_event_id`.
    pub external_cancels: Tracked<i64, ExternalRequest>,
    /// The target namespaces of cross-namespace children, signals and cancel requests, by `initiated_event_id`.
    pub foreign: Tracked<i64, ForeignNamespace>,
    /// Open Nexus operations by `scheduled_event_id`.
    pub nexus: Tracked<i64, Operation>,
    /// Callbacks for the close of the execution, in order of registration.
    pub callbacks: Tracked<u64, CompletionCallback>,
    /// Extra state of callbacks that go outside the cluster or belong to an update.
    pub deliveries: Tracked<u64, Delivery>,
    /// Accepted and completed updates by update ID.
    pub updates: Tracked<String, UpdateRecord>,
    /// Consecutive failures: of activities by `scheduled_event_id`, and of workflow tasks under key 0. A schedule
    /// stores its skipped starts here, under the number of the running action.
    pub streaks: Tracked<i64, Streak>,
    /// Permits under concurrency limits: of activities by `scheduled_event_id`, and of the workflow under 0.
    pub permits: Tracked<i64, Permits>,
    /// The workflow's ancestors below the root, nearest first, each as a hash of its first run ID. They are stored
    /// because a concurrency limit created later needs them, and those runs may be deleted by then. Empty for imported
    /// runs, and for those from before release 0.5.0.
    pub ancestry: TrackedValue<Vec<u64>>,
    /// The debouncing limits and keys under which a newer run may replace this one, sorted.
    pub debounce_gates: TrackedValue<Vec<GateId>>,
    /// Set if the execution is a schedule.
    pub schedule: Option<Box<Schedule>>,
    /// Set if the execution is a standalone activity: one entry, or none.
    pub standalone_activity: Tracked<u8, StandaloneActivity>,
    /// SDK of the worker that last took an attempt of the standalone activity.
    pub worker_sdk: TrackedValue<Sdk>,
    /// The workers of the standalone activity.
    pub activity_workers: TrackedValue<ActivityWorkers>,
    /// The serialization contexts of Nexus callers: for the execution under an empty key, and for updates by update ID.
    pub nexus_contexts: Tracked<String, NexusContext>,
    /// Set if the execution is a standalone Nexus operation.
    pub standalone_operation: TrackedValue<Option<StandaloneOperation>>,
    /// The worker version that the run uses.
    pub versioning: TrackedValue<Versioning>,
    /// Payloads in the history that clients store elsewhere.
    pub external_payloads: TrackedValue<ExternalPayloads>,
    /// How far the run's own clock is ahead, and whether it may skip more time.
    pub time_skipping: TrackedValue<TimeSkipping>,
    /// Set if the run came from another server.
    pub import: TrackedValue<Option<Import>>,
    /// Updates that are not accepted yet. The registry itself is only in memory; loading a run restores just the
    /// updates whose admission is in the history.
    pub registry: Registry,
    /// When a change last looked at all activities. It is only in memory.
    pub last_review: failing::LastReview,
}

/// A running user timer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserTimer {
    /// Event that started it.
    pub started_event_id: i64,
    /// When it fires.
    pub fires_at: Time,
}

/// A child workflow that was initiated and is not closed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Child {
    /// Event that initiated it.
    pub initiated_event_id: i64,
    /// The child's workflow ID.
    pub workflow_id: String,
    /// The child's workflow type.
    pub workflow_type: String,
    /// A `ParentClosePolicy`.
    pub parent_close_policy: i32,
    /// Opaque value from the parent, returned if the start fails.
    pub control: String,
    /// The started event; 0 before it is in history.
    pub started_event_id: i64,
    /// The child's first run; empty until the start is confirmed.
    pub run_id: String,
}

/// A signal or cancel request on its way to another workflow.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ExternalRequest {
    /// Event that initiated it.
    pub initiated_event_id: i64,
    /// The target's workflow ID.
    pub workflow_id: String,
    /// The target's run from the command; may be empty.
    pub run_id: String,
    /// Opaque value from the sender, returned in the answer.
    pub control: String,
}

/// An event that is not in history yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BufferedEvent(#[serde(with = "proto_serde")] pub HistoryEvent);

impl State {
    /// True if the run is open, paused or not, and is not an import that is still suspended or read-only.
    #[must_use]
    pub fn is_running(&self) -> bool {
        let is_open =
            self.info.status == WorkflowExecutionStatus::Running as i32 || self.is_paused();
        is_open && self.mode().rules().advances
    }

    /// Approximate size of the memo and the pending work. Buffered events and updates have limits of their own.
    #[must_use]
    pub fn bytes(&self) -> usize {
        prost::Message::encoded_len(&self.info.memo)
            + self.activities.bytes()
            + self.children.bytes()
            + self.external_signals.bytes()
            + self.external_cancels.bytes()
            + self.nexus.bytes()
            + self.callbacks.bytes()
            + self.deliveries.bytes()
    }

    /// Builds a reference to this run and one of its events, as used for the sender of a message.
    #[must_use]
    pub fn at_event(&self, initiated_event_id: i64) -> Parent {
        let info = &self.info;
        Parent {
            namespace: info.namespace,
            namespace_name: info.namespace_name.clone(),
            workflow_id: info.workflow_id.clone(),
            run_id: info.run_id,
            initiated_event_id,
        }
    }

    /// True if the run is open and paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.info.status == WorkflowExecutionStatus::Paused as i32
    }

    /// The workflow task that a worker has, if any.
    #[must_use]
    pub fn started_workflow_task(&self) -> Option<&WorkflowTask> {
        self.info.workflow_task.as_ref().filter(|t| t.is_started())
    }
}
