//! Workflow tasks that a worker completes: its commands, and a next task in the same response.

// Workers still send deprecated fields: binary checksums, version stamps.
#![allow(deprecated)]

use everspan_proto::{
    enums::{EventType, TimeoutType, WorkflowTaskFailedCause},
    failure::Failure,
    history::{HistoryEvent, WorkflowTaskCompletedEventAttributes, history_event::Attributes},
    workflowservice::RespondWorkflowTaskCompletedRequest,
};
use everspan_types::{Error, Result, TaskToken, Version};

use crate::{
    commands::{self, CommandError, is_rejection},
    convert::{duration, server_failure},
    state::{Sticky, WorkflowTask},
    transaction::Transaction,
};

/// The request ID in the started event of a task that is returned inline, in the response to a completion.
const INLINE_REQUEST_ID: &str = "request-from-RespondWorkflowTaskCompleted";
/// Maximum number of new events that a speculative task may carry and still be discarded. The worker receives the
/// events of a discarded task again with the next one. As in the Temporal server.
const DISCARDED_EVENTS_MAX: i64 = 10;

/// The result of completing a workflow task.
#[derive(Debug, PartialEq)]
pub struct WorkflowTaskCompletion {
    /// The response to the worker. Invalid commands give an error here, although they change the run by failing the
    /// task.
    pub reply: Result<()>,
    /// True if the response carries a new, started task.
    pub started_next: bool,
    /// Scheduled events of the activities that the response carries. They are recorded as started.
    pub eager: Vec<HistoryEvent>,
    /// If a speculative task was discarded, the event to which the worker resets its view of the history; otherwise 0.
    pub reset_history_event_id: i64,
}

impl WorkflowTaskCompletion {
    fn from_error(error: Error) -> Self {
        Self {
            reply: Err(error),
            started_next: false,
            eager: Vec::new(),
            reset_history_event_id: 0,
        }
    }
}

/// The failure in history for a task with bad commands.
pub(super) fn command_failure(message: &str) -> Failure {
    Failure { source: String::new(), ..server_failure(message, false) }
}

impl Transaction<'_> {
    /// Applies a worker's commands.
    ///
    /// # Errors
    /// `NOT_FOUND` if the worker no longer has the task; `INVALID_ARGUMENT` for bad commands of a transient
    /// task, which then times out; `UNIMPLEMENTED` for command types that this release does not know. Bad
    /// commands of a first attempt are no error here: they fail the task, see [`WorkflowTaskCompletion`].
    pub fn complete_workflow_task(
        &mut self,
        token: &TaskToken,
        request: &RespondWorkflowTaskCompletedRequest,
    ) -> Result<WorkflowTaskCompletion> {
        let task = self.task_of(token)?;
        if self.state.is_paused() && request.force_create_new_workflow_task {
            return Err(Error::FailedPrecondition(
                "Workflow is paused and force create new workflow task is not allowed.".into(),
            ));
        }
        let is_heartbeat = request.force_create_new_workflow_task
            && request.commands.is_empty()
            && request.messages.is_empty();
        if is_heartbeat
            && self.ctx.now
                > task.original_scheduled_time + self.ctx.limits.workflow_task_heartbeat_max
        {
            self.time_out_workflow_task(TimeoutType::StartToClose);
            self.state.info.sticky = None;
            self.schedule_next_workflow_task();
            return Ok(WorkflowTaskCompletion::from_error(Error::not_found(
                "workflow task heartbeat timeout",
            )));
        }

        let before = (
            self.state.set_savepoint(),
            self.events.len(),
            self.tasks.len(),
            self.messages.len(),
            self.updates.len(),
        );
        let leaves_no_trace = self.leaves_no_trace(&task, request);
        let completed_event_id = if leaves_no_trace {
            self.discard_workflow_task();
            0
        } else {
            self.write_completed(&task, request)
        };
        // This worker gets the next task only if the run still uses its version.
        let is_settled = self.state.is_settled();
        let sticky = request.sticky_attributes.as_ref().filter(|_| is_settled);
        self.state.info.sticky = sticky.and_then(|sticky| {
            let queue = sticky.worker_task_queue.as_ref()?.name.clone();
            let schedule_to_start = duration(sticky.schedule_to_start_timeout.as_ref());
            Some(Sticky { queue, schedule_to_start })
        });
        let outcome = commands::apply_all(
            self,
            completed_event_id,
            (&request.identity, &task.request_id),
            &request.commands,
            &request.messages,
        );
        let mut eager = Vec::new();
        let (failed, needs_task) = match outcome {
            Ok(done) => {
                self.state.release_savepoint();
                eager = done.eager;
                (None, done.needs_workflow_task)
            }
            Err(failed) => {
                let (savepoint, events, tasks, messages, updates) = before;
                self.state.roll_back(savepoint);
                self.events.truncate(events);
                self.tasks.truncate(tasks);
                self.messages.truncate(messages);
                self.updates.truncate(updates);
                self.next = None;
                let failed = match failed {
                    CommandError::Task { cause, message, terminate } => (cause, message, terminate),
                    CommandError::Call(error) => return Err(error),
                    CommandError::Unimplemented(message) => {
                        return Err(Error::Unimplemented(message));
                    }
                    CommandError::Refused(message) => return Err(Error::InvalidArgument(message)),
                };
                self.abort_sent_updates();
                if task.is_transient() && failed.0 != WorkflowTaskFailedCause::UnhandledCommand {
                    // The task will time out. Only in-memory state changed.
                    self.is_soft = true;
                    return Ok(WorkflowTaskCompletion::from_error(Error::InvalidArgument(
                        failed.1,
                    )));
                }
                (Some(failed), true)
            }
        };

        if let Some((cause, message, terminate)) = &failed {
            self.fail_workflow_task(
                *cause,
                Some(command_failure(message)),
                &request.identity,
                &request.binary_checksum,
            );
            if *terminate {
                self.flush_buffer();
                self.write_terminated(message, None, "history-service");
            }
        }
        let eager = self.start_eagerly(eager, request, &task.request_id);
        let force = request.force_create_new_workflow_task;
        if self.state.is_running() && failed.is_none() && !force {
            self.reject_unprocessed_updates();
        }
        // The run must not stay between two versions for long.
        let is_on_its_way = self.state.versioning.transition.is_some();
        let is_due = needs_task || force || is_on_its_way || !self.state.buffered.is_empty();
        let returns_next =
            request.return_new_workflow_task && failed.is_none() && self.state.is_settled();
        // A task that leaves no trace would leave its run waiting for time that nobody skips.
        let is_next_speculative = !is_due && returns_next && !self.state.time_skipping.is_enabled();
        let mut started_next = false;
        if self.state.is_running()
            && !self.state.is_paused()
            && (is_due || self.state.registry.has_outgoing())
        {
            if is_next_speculative {
                self.schedule_speculative_workflow_task();
            } else {
                let since = is_heartbeat.then_some(task.original_scheduled_time);
                self.schedule_workflow_task(since);
            }
            if returns_next {
                self.begin_workflow_task(
                    &request.identity,
                    INLINE_REQUEST_ID,
                    request.worker_version_stamp.clone(),
                    !force,
                );
                started_next = true;
            } else {
                self.offer_workflow_task();
            }
        }
        // Nothing was written, and nothing will be, unless the next task is in history.
        self.is_soft = leaves_no_trace && failed.is_none() && self.events.is_empty();
        let reset_history_event_id =
            if leaves_no_trace { self.state.info.previous_started_event_id } else { 0 };
        let reply = match failed {
            Some((_, message, _)) => Err(Error::InvalidArgument(message)),
            None => Ok(()),
        };
        Ok(WorkflowTaskCompletion { reply, started_next, eager, reset_history_event_id })
    }

    /// Writes the completed event, and first any missing scheduled and started events.
    fn write_completed(
        &mut self,
        task: &WorkflowTask,
        request: &RespondWorkflowTaskCompletedRequest,
    ) -> i64 {
        let (mut scheduled, mut started) = (task.scheduled_event_id, task.started_event_id);
        if task.is_unwritten() {
            scheduled = self.write_scheduled(task);
            started = self.write_started(task, scheduled, &request.identity);
        }
        let info = &mut self.state.info;
        info.workflow_task = None;
        info.workflow_task_attempt = 1;
        // An update may have started the first task before its time.
        info.first_task_at = None;
        info.worker_version = request.worker_version_stamp.clone();
        info.close_attempted = false;
        let options = request.deployment_options.as_ref();
        let version = Version::of_worker(options);
        let is_versioned = version.is_some();
        let attributes = WorkflowTaskCompletedEventAttributes {
            scheduled_event_id: scheduled,
            started_event_id: started,
            identity: request.identity.clone(),
            binary_checksum: request.binary_checksum.clone(),
            worker_version: request.worker_version_stamp.clone(),
            sdk_metadata: request.sdk_metadata.clone(),
            metering_metadata: request.metering_metadata,
            worker_deployment_name: request
                .deployment_options
                .as_ref()
                .map(|d| d.deployment_name.clone())
                .unwrap_or_default(),
            deployment_version: version.as_ref().map(Version::to_proto),
            versioning_behavior: if is_versioned { request.versioning_behavior } else { 0 },
            ..WorkflowTaskCompletedEventAttributes::default()
        };
        let is_moved = !self.state.versioning.stays_with(&attributes);
        let attributes = Attributes::WorkflowTaskCompletedEventAttributes(attributes);
        let id = if is_moved {
            let versioning_before = (self.state.behavior(), self.state.version().cloned());
            let was_on_its_way = self.state.versioning.transition.is_some();
            self.with_rerouting(|tx| {
                let id = tx.write(EventType::WorkflowTaskCompleted, attributes);
                let has_arrived = was_on_its_way && tx.state.versioning.transition.is_none();
                let versioning_after = (tx.state.behavior(), tx.state.version().cloned());
                if has_arrived || versioning_before != versioning_after {
                    tx.settle_activities(has_arrived.then_some(task.scheduled_time));
                }
                id
            })
        } else {
            self.write(EventType::WorkflowTaskCompleted, attributes)
        };
        let stamp = request.worker_version_stamp.as_ref().map(|s| s.build_id.clone());
        let is_stamped = stamp.is_some();
        let build = version.map(|version| version.build_id).or(stamp).unwrap_or_default();
        self.state.record_build(id, build, is_stamped, &request.binary_checksum, self.ctx.now);
        self.state.forget_problems();
        id
    }

    /// True if the workflow task is speculative (it only carries updates, and has no events yet) and its completion
    /// changes nothing that must be stored, so it can be discarded.
    fn leaves_no_trace(
        &self,
        task: &WorkflowTask,
        request: &RespondWorkflowTaskCompletedRequest,
    ) -> bool {
        let info = &self.state.info;
        let can_discard_events =
            request.capabilities.is_some_and(|c| c.discard_speculative_workflow_task_with_events);
        let spare = if can_discard_events { DISCARDED_EVENTS_MAX } else { 0 };
        task.is_speculative
            && request.commands.is_empty()
            && !request.force_create_new_workflow_task
            && info.next_event_id <= info.previous_started_event_id + 2 + spare
            && request.messages.iter().all(is_rejection)
    }

    /// Removes a completed speculative task without writing events.
    fn discard_workflow_task(&mut self) {
        self.state.info.workflow_task = None;
        self.state.info.workflow_task_attempt = 1;
        self.state.info.close_attempted = false;
    }
}
