//! One change to a run. A transaction writes events, applies them to the state, offers tasks to workers, and sends
//! messages. Its result is a [`Transition`]. The features decide what to write.

mod nexus;
mod pending_task;
mod sizes;
mod start_stamp;
mod tasks;
mod write;

use std::sync::Arc;

use bytes::Bytes;
use everspan_proto::enums::TimeoutType;
use everspan_proto::{failure::Failure, history::HistoryEvent};
use everspan_types::{
    CancelCommand, Error, Limits, Principal, Routing, TaskKind, Time, concurrency::KnownLimits,
    retention::Retention,
};

pub use self::{
    nexus::{callback_id, callback_of, waiting_deliveries},
    pending_task::{PendingTask, TaskChange},
    sizes::check_start_sizes,
    tasks::{soft_task, waiting_tasks},
};
pub(crate) use self::{
    nexus::{delivery_task, nexus_task, url_of},
    sizes::SizeCheck,
    start_stamp::{start_stamp, started_elsewhere, took_offer},
    tasks::is_same_poll,
    write::is_close,
};

use crate::{
    endpoints::Endpoints,
    message::{Body, Message},
    state::{Parent, State, permits::PermitCheck, sent_task::SentTasks},
};

/// The inputs of a change besides the run's state: the time, the limits and the cluster's configuration.
#[derive(Clone, Copy, Debug)]
pub struct Ctx<'a> {
    /// Time of the change.
    pub now: Time,
    pub limits: &'a Limits,
    /// Retention of closed runs in the namespace; zero if unknown.
    pub retention: Retention,
    /// Looks up Nexus endpoints.
    pub endpoints: &'a Endpoints,
    /// The worker version that gets the tasks of each queue.
    pub routing: &'a Routing,
    /// The concurrency limits of the namespace.
    pub concurrency: &'a KnownLimits,
    /// The authenticated caller that causes the change. Its events record it.
    pub principal: Option<&'a Principal>,
    /// The protocol that all nodes speak.
    pub protocol: u8,
}

/// The result of one change to a run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Transition {
    /// Events appended to history, with their IDs.
    pub events: Vec<HistoryEvent>,
    /// `events`, encoded as a `History` message; empty if there are none.
    pub history: Bytes,
    /// Changes to pending tasks, in order.
    pub tasks: Vec<TaskChange>,
    /// Whether this change closed the run.
    pub closed: bool,
    /// The reason, if this change terminated the run for its size.
    pub exceeded_limit: Option<String>,
    /// Messages to other executions, in order.
    pub messages: Vec<Message>,
    pub cancel_commands: Vec<CancelCommand>,
    /// The run that follows this one.
    pub next: Option<Box<NextRun>>,
    /// True if only in-memory state changed. Nothing is stored then, not even the tasks that the change offers to
    /// workers.
    pub is_soft: bool,
    /// True if the run had a speculative workflow task before this change. Such a task is not stored, so removing it
    /// may find no database row.
    pub had_speculative_task: bool,
    /// Results of updates, in order.
    pub updates: Vec<UpdateChange>,
    /// The attempts that timed out, with or without an event.
    pub timeouts: Vec<(TaskKind, TimeoutType)>,
    /// The tasks that workers get, and whose loss should not wait for their timeout.
    pub sent_tasks: SentTasks,
    /// Observations for the metrics.
    pub measurements: crate::Measurements,
    /// The attempts of a workflow's activities that failed, and leave no event.
    pub retried_attempts: Vec<RetriedAttempt>,
    /// When to wake the run to check on workers, although none of its own deadlines passes: workers of its version may
    /// have appeared, an attempt may have run so long that its worker could be gone, or a worker may have missed a
    /// command.
    pub next_worker_check: Option<Time>,
}

/// An activity attempt that failed, and is followed by another.
#[derive(Clone, Debug, PartialEq)]
pub struct RetriedAttempt {
    pub scheduled_event_id: i64,
    pub activity_id: String,
    pub activity_type: String,
    pub task_queue: String,
    /// When the attempt was offered to workers. `started_time` is when one took it.
    pub scheduled_time: Time,
    pub started_time: Option<Time>,
    /// True if the server ended it at a timeout, and false if a worker reported its failure.
    pub is_timeout: bool,
    /// May be empty.
    pub error_type: String,
    pub error: everspan_types::run_report::AttemptError,
}

/// A change to a run in progress. Methods that fail leave state and transaction untouched.
#[derive(Debug)]
pub struct Transaction<'a> {
    pub(crate) state: &'a mut State,
    pub(crate) ctx: Ctx<'a>,
    pub(crate) events: Vec<HistoryEvent>,
    pub(crate) tasks: Vec<TaskChange>,
    pub(crate) messages: Vec<Message>,
    pub(crate) next: Option<Box<NextRun>>,
    /// The run's first event, if this change may need it to start a next run: see [`Transaction::with_first_event`].
    pub(crate) started: Option<Arc<HistoryEvent>>,
    /// First event ID that this change can write.
    pub(crate) first_event_id: i64,
    pub(crate) updates: Vec<UpdateChange>,
    pub(crate) timeouts: Vec<(TaskKind, TimeoutType)>,
    pub(crate) sent_tasks: SentTasks,
    pub(crate) measurements: crate::Measurements,
    /// True if only in-memory state has changed, so that nothing is stored. See [`Transition::is_soft`].
    pub(crate) is_soft: bool,
    /// The stamp of the speculative task that existed before this change, if any.
    pub(crate) speculative_stamp: Option<u32>,
    /// True if the run had a speculative workflow task before this change. See [`Transition::had_speculative_task`].
    pub(crate) had_speculative_task: bool,
    pub(crate) was_running: bool,
    /// In a wake-up, the activities whose cancel commands may be repeated. None in other changes.
    pub(crate) woken_attempts: Option<Vec<i64>>,
    pub(crate) retried_attempts: Vec<RetriedAttempt>,
    size_check: SizeCheck,
    /// Which concurrency-limit permits to check at the end of this change. See [`Transaction::review_permits`].
    pub(crate) permit_check: PermitCheck,
    /// The children that the new run of a reset may take over. See [`Transaction::leave_children_to`].
    pub(crate) passed_children: Vec<i64>,
}

/// Identity in events that the server causes.
pub(crate) const SERVER_IDENTITY: &str = "history-service";

impl<'a> Transaction<'a> {
    /// Begins a change at `ctx.now`, a time of the node's clock. The change itself uses the run's own clock.
    pub fn new(state: &'a mut State, ctx: Ctx<'a>) -> Self {
        let ctx = Ctx { now: state.clock(ctx.now), ..ctx };
        let was_running = state.is_running();
        let size_check = SizeCheck::Due(state.limited_bytes(ctx.limits));
        let first_event_id = state.info.next_event_id;
        let task = state.info.workflow_task.as_ref();
        let speculative_stamp = task.filter(|t| t.is_speculative).map(|t| t.stamp);
        Self {
            state,
            ctx,
            events: Vec::new(),
            tasks: Vec::new(),
            messages: Vec::new(),
            next: None,
            started: None,
            first_event_id,
            updates: Vec::new(),
            timeouts: Vec::new(),
            sent_tasks: SentTasks::new(),
            measurements: crate::Measurements::new(),
            retried_attempts: Vec::new(),
            is_soft: false,
            speculative_stamp,
            had_speculative_task: speculative_stamp.is_some(),
            was_running,
            woken_attempts: None,
            size_check,
            permit_check: PermitCheck::Touched,
            passed_children: Vec::new(),
        }
    }

    /// Gives the change the run's first event. It is needed if the run may close and another may follow (see
    /// [`crate::may_repeat`], and continue-as-new).
    #[must_use]
    pub fn with_first_event(mut self, started: Option<Arc<HistoryEvent>>) -> Self {
        self.started = started;
        self
    }

    /// The state, including this transaction's changes so far.
    #[must_use]
    pub fn state(&self) -> &State {
        self.state
    }

    /// Runs `change` without the authenticated caller, so that events that the caller did not cause do not name it.
    pub(crate) fn without_principal<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let principal = self.ctx.principal.take();
        let value = change(self);
        self.ctx.principal = principal;
        value
    }

    /// The current time by the node's clock.
    pub(crate) fn wall_clock(&self) -> Time {
        self.state.wall_clock(self.ctx.now)
    }

    /// This run as the sender of messages that an event caused.
    pub(crate) fn as_sender(&self, initiated_event_id: i64) -> Parent {
        self.state.at_event(initiated_event_id)
    }

    /// Builds a message to the latest run of a workflow in the namespace that the event addressed.
    pub(crate) fn message(&self, workflow_id: &str, event_id: i64, body: Body) -> Message {
        Message {
            namespace: self.state.namespace_of(event_id).0,
            workflow_id: workflow_id.to_owned(),
            run_id: None,
            sender: self.as_sender(event_id),
            body,
        }
    }

    pub(crate) fn report_update(&mut self, update_id: String, what: UpdateEvent) {
        self.updates.push(UpdateChange { update_id, what });
    }
}

/// A run that starts in the same change that closes the previous one.
#[derive(Clone, Debug, PartialEq)]
pub struct NextRun {
    pub state: State,
    /// Its first events and tasks.
    pub transition: Transition,
}

/// The result of an update in one change.
#[derive(Clone, Debug, PartialEq)]
pub struct UpdateChange {
    pub update_id: String,
    pub what: UpdateEvent,
}

/// What happened to an update in an [`UpdateChange`].
#[derive(Clone, Debug, PartialEq)]
pub enum UpdateEvent {
    /// Accepted or completed; the state has the details.
    Recorded,
    /// The workflow rejected it.
    Rejected(Failure),
    /// The update ended without a result.
    Aborted(Error),
    /// The run closed before it was accepted, but the workflow continues in another run.
    Continued,
}
