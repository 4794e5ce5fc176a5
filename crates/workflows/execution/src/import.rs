//! Imports runs from another server, or from a file.
//!
//! The history arrives in parts, and each part is applied to the state immediately, so a long history needs no more
//! memory than a short one. Until it *begins* here, the run is suspended: it has no timers and no tasks, and refuses
//! calls.
//!
//! ```text
//!            events          description            message of a relative, or order
//! (new) ──▶ Arriving ──────▶ Ready ───────────────▶ Begun ──▶ an ordinary run
//!              │               ▲                      │
//!              └──▶ Copy       └──── as long as nothing has happened here
//! ```
//!
//! Parents and children begin only once all of them are ready. If one of them receives a message from another first,
//! that message makes it begin. A ready run already holds the permits for work that a worker has started.

mod begin;
mod check;
mod in_transit;
mod pending;
mod requests;
mod standalone;

use everspan_proto::{
    enums::EventType,
    history::{HistoryEvent, WorkflowExecutionStartedEventAttributes, history_event::Attributes},
};
use everspan_types::{Error, Limits, NamespaceId, Result, RunId, Time};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use self::{check::blocker_to_begin, in_transit::InTransit, standalone::copy_standalone};
pub use crate::permits::{FixedKeys, completes_task};

use crate::{
    convert::duration,
    fold,
    state::{
        Info, Parent, State, WorkflowTask,
        import::{Import, ImportStage},
    },
};

/// The value of [`Import::source`] for runs that were restored from a backup.
pub const BACKUP_SOURCE: &str = "a backup";
/// Client feature that asks for the request ID of a reset in a run's description. The Temporal server does not show it.
pub const RESET_REQUEST_FEATURE: &str = "everspan-reset-request-id";

/// Identifies a run that is being imported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedRun {
    pub namespace: NamespaceId,
    /// Name of the namespace.
    pub namespace_name: String,
    pub workflow_id: String,
    pub run_id: RunId,
    /// Address of the server that the run comes from; empty for a file. See [`Import::source`].
    pub source: String,
}

impl State {
    /// The state of an imported run before its first events arrive.
    #[must_use]
    pub fn for_import(run: ImportedRun) -> Self {
        let mut state = State {
            info: Info {
                namespace: run.namespace,
                namespace_name: run.namespace_name,
                workflow_id: run.workflow_id,
                run_id: run.run_id,
                first_run_id: run.run_id,
                ..Info::default()
            },
            ..State::default()
        };
        let stage = ImportStage::Arriving;
        *state.import = Some(Import { source: run.source, stage, needs_workflow_task: false });
        state
    }

    /// Adds the next part of the history. `bytes` is its encoded size. Nothing changes if an event is refused.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the history is already complete, or exceeds a limit of this server; `INVALID_ARGUMENT`,
    /// naming the event, if one cannot be imported.
    pub fn import_events(
        &mut self,
        events: &[HistoryEvent],
        bytes: usize,
        limits: &Limits,
    ) -> Result<()> {
        if !self.import.as_ref().is_some_and(|i| i.stage == ImportStage::Arriving) {
            return Err(Error::FailedPrecondition(
                "the run's history is already fully imported".into(),
            ));
        }
        let savepoint = self.set_savepoint();
        let taken = events.iter().try_for_each(|event| self.import_event(event));
        let size = self.info.history_bytes + i64::try_from(bytes).unwrap_or(i64::MAX);
        let taken = taken.and_then(|()| {
            let count = self.info.next_event_id - 1;
            let (most, largest) = (limits.history_events_max, limits.history_bytes_max);
            // The events that terminate a run for its size may exceed the limits.
            let is_size_end = events.last().is_some_and(everspan_types::size_limits::is_size_termination);
            if (count > most || size > largest) && !is_size_end {
                return Err(Error::FailedPrecondition(format!(
                    "the history has {count} events and {size} bytes, and this server allows {most} events \
                     (limits.history_events_max) and {largest} bytes (limits.history_bytes_max). \
                     `everspan limits set` raises them with --history-events and --history-bytes"
                )));
            }
            Ok(())
        });
        match taken {
            Ok(()) => {
                self.release_savepoint();
                self.info.history_bytes = size;
                Ok(())
            }
            Err(error) => {
                self.roll_back(savepoint);
                Err(error)
            }
        }
    }

    fn import_event(&mut self, event: &HistoryEvent) -> Result<()> {
        if let Some(reason) = check::refusal(self, event) {
            let kind = EventType::try_from(event.event_type).map_or_else(
                |_| event.event_type.to_string(),
                |kind| kind.as_str_name().to_owned(),
            );
            let kind = kind.trim_start_matches("EVENT_TYPE_");
            return Err(Error::invalid(format!("event {} ({kind}): {reason}", event.event_id)));
        }
        let time = event.event_time.as_ref().map_or(Time::ZERO, Time::from_proto);
        let is_opaque = check::is_opaque(self, event);
        if !is_opaque {
            fold::apply(self, event);
        }
        self.info.next_event_id = event.event_id + 1;
        self.info.last_task_id = event.task_id.max(self.info.last_task_id);
        if !is_opaque {
            self.derive_import_state(event, time);
        }
        Ok(())
    }

    /// Updates the state that [`fold::apply`] leaves out, such as the pending workflow task, from an imported event.
    fn derive_import_state(&mut self, event: &HistoryEvent, time: Time) {
        match &event.attributes {
            Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => self.record_origin(a),
            Some(Attributes::WorkflowTaskScheduledEventAttributes(a)) => {
                self.info.workflow_task_stamp += 1;
                let timeout = duration(a.start_to_close_timeout.as_ref());
                let task = WorkflowTask {
                    scheduled_event_id: event.event_id,
                    // The task is in history, so the next worker gets it as a first attempt.
                    attempt: 1,
                    stamp: self.info.workflow_task_stamp,
                    scheduled_time: time,
                    original_scheduled_time: time,
                    timeout: if timeout.is_zero() { self.info.task_timeout } else { timeout },
                    // The worker that cached the run polls the other server.
                    queue: self.info.task_queue.clone(),
                    ..WorkflowTask::default()
                };
                self.info.workflow_task = Some(task);
            }
            Some(Attributes::WorkflowTaskStartedEventAttributes(a)) => {
                if let Some(task) = &mut self.info.workflow_task {
                    task.started_event_id = event.event_id;
                    task.started_time = Some(time);
                    task.request_id.clone_from(&a.request_id);
                    task.identity.clone_from(&a.identity);
                    task.history_bytes = a.history_size_bytes;
                }
            }
            Some(
                Attributes::WorkflowTaskCompletedEventAttributes(_)
                | Attributes::WorkflowTaskFailedEventAttributes(_)
                | Attributes::WorkflowTaskTimedOutEventAttributes(_),
            ) => self.info.workflow_task = None,
            _ => {}
        }
        self.record_builds_and_requests(event);
        if let Some(needs_workflow_task) = calls_for_workflow_task(event.event_type())
            && let Some(import) = &mut *self.import
        {
            import.needs_workflow_task = needs_workflow_task;
        }
    }

    /// Sets the first run of the chain and the parent from the run's started event.
    fn record_origin(&mut self, a: &WorkflowExecutionStartedEventAttributes) {
        let run = |text: &str| Uuid::parse_str(text).ok().map(RunId);
        let info = &mut self.info;
        info.first_run_id = run(&a.first_execution_run_id).unwrap_or(info.run_id);
        let parent = a.parent_workflow_execution.as_ref();
        // Namespaces have other IDs here. A parent in another namespace gets no answer.
        let is_near = a.parent_workflow_namespace.is_empty()
            || a.parent_workflow_namespace == info.namespace_name;
        info.parent = parent.filter(|_| is_near).and_then(|parent| {
            Some(Parent {
                namespace: info.namespace,
                namespace_name: info.namespace_name.clone(),
                workflow_id: parent.workflow_id.clone(),
                run_id: run(&parent.run_id)?,
                initiated_event_id: a.parent_initiated_event_id,
            })
        });
    }
}

/// True if the source server stored this event at the start of a batch. A workflow can be reset to such events. A batch
/// that starts with any other event is stored together with the previous batch.
#[must_use]
pub fn begins_batch(event: &HistoryEvent) -> bool {
    matches!(
        event.event_type(),
        EventType::WorkflowTaskStarted
            | EventType::WorkflowTaskCompleted
            | EventType::WorkflowTaskFailed
            | EventType::WorkflowTaskTimedOut
    )
}

/// How an event affects the need for a workflow task: true if the workflow must see the event, false if a task covers
/// all events before it, and None if it has no effect.
fn calls_for_workflow_task(kind: EventType) -> Option<bool> {
    match kind {
        EventType::WorkflowTaskScheduled | EventType::WorkflowTaskCompleted => Some(false),
        EventType::WorkflowExecutionStarted
        | EventType::WorkflowTaskFailed
        | EventType::WorkflowTaskTimedOut
        | EventType::WorkflowExecutionSignaled
        | EventType::WorkflowExecutionCancelRequested
        | EventType::WorkflowExecutionUnpaused
        | EventType::WorkflowExecutionUpdateAdmitted
        | EventType::TimerFired
        | EventType::ActivityTaskCompleted
        | EventType::ActivityTaskFailed
        | EventType::ActivityTaskTimedOut
        | EventType::ActivityTaskCanceled
        | EventType::StartChildWorkflowExecutionFailed
        | EventType::ChildWorkflowExecutionStarted
        | EventType::ChildWorkflowExecutionCompleted
        | EventType::ChildWorkflowExecutionFailed
        | EventType::ChildWorkflowExecutionCanceled
        | EventType::ChildWorkflowExecutionTimedOut
        | EventType::ChildWorkflowExecutionTerminated
        | EventType::ExternalWorkflowExecutionSignaled
        | EventType::SignalExternalWorkflowExecutionFailed
        | EventType::ExternalWorkflowExecutionCancelRequested
        | EventType::RequestCancelExternalWorkflowExecutionFailed
        | EventType::NexusOperationStarted
        | EventType::NexusOperationCompleted
        | EventType::NexusOperationFailed
        | EventType::NexusOperationCanceled
        | EventType::NexusOperationTimedOut
        | EventType::NexusOperationCancelRequestCompleted
        | EventType::NexusOperationCancelRequestFailed => Some(true),
        _ => None,
    }
}
