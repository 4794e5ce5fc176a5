//! Workflow tasks that fail or time out.

// Workers still send deprecated fields: binary checksums, version stamps.
#![allow(deprecated)]

use everspan_proto::{
    enums::{EventType, TimeoutType, WorkflowTaskFailedCause},
    failure::Failure,
    history::{
        WorkflowTaskFailedEventAttributes, WorkflowTaskTimedOutEventAttributes,
        history_event::Attributes,
    },
};

use crate::{state::problems::Problem, transaction::Transaction};

impl Transaction<'_> {
    /// Fails the started task. Only a first attempt leaves an event.
    pub(crate) fn fail_workflow_task(
        &mut self,
        cause: WorkflowTaskFailedCause,
        failure: Option<Failure>,
        identity: &str,
        binary_checksum: &str,
    ) {
        let Some(mut task) = self.state.info.workflow_task.take() else { return };
        // A task that fails for another reason must not block signals permanently.
        self.state.info.close_attempted = cause == WorkflowTaskFailedCause::UnhandledCommand;
        self.state.record_task_failure(self.ctx.now, Problem::Failed(cause), failure.as_ref());
        if task.is_speculative {
            task.scheduled_event_id = self.write_scheduled(&task);
            task.started_event_id = self.write_started(&task, task.scheduled_event_id, identity);
        }
        if !task.is_transient() {
            self.write(
                EventType::WorkflowTaskFailed,
                Attributes::WorkflowTaskFailedEventAttributes(WorkflowTaskFailedEventAttributes {
                    scheduled_event_id: task.scheduled_event_id,
                    started_event_id: task.started_event_id,
                    cause: cause as i32,
                    failure,
                    identity: identity.to_owned(),
                    binary_checksum: binary_checksum.to_owned(),
                    ..WorkflowTaskFailedEventAttributes::default()
                }),
            );
        }
        // No worker has attempted a task that a pause ends.
        self.next_attempt(
            cause != WorkflowTaskFailedCause::WorkflowPauseRequestedBeforeTaskStarted,
        );
        self.state.report_problem(Problem::Failed(cause));
    }

    /// Times out the current task: start-to-close if a worker has it, or schedule-to-start if it waits on a
    /// sticky queue or for an update.
    pub(crate) fn time_out_workflow_task(&mut self, kind: TimeoutType) {
        self.withdraw_workflow_task();
        let Some(mut task) = self.state.info.workflow_task.take() else { return };
        if task.is_speculative {
            task.scheduled_event_id = self.write_scheduled(&task);
            if task.is_started() {
                task.worker_version = None;
                task.started_event_id = self.write_started(&task, task.scheduled_event_id, "");
            }
        }
        if !task.is_transient() {
            self.write(
                EventType::WorkflowTaskTimedOut,
                Attributes::WorkflowTaskTimedOutEventAttributes(
                    WorkflowTaskTimedOutEventAttributes {
                        scheduled_event_id: task.scheduled_event_id,
                        started_event_id: task.started_event_id,
                        timeout_type: kind as i32,
                    },
                ),
            );
        }
        self.state.info.close_attempted &= !task.is_started();
        self.timeouts.push((everspan_types::TaskKind::Workflow, kind));
        self.state.record_task_failure(self.ctx.now, Problem::TimedOut(kind), None);
        self.next_attempt(kind != TimeoutType::ScheduleToStart);
        self.state.report_problem(Problem::TimedOut(kind));
    }

    /// Prepares the next attempt. A failure on the sticky queue only clears stickiness; a failure on the
    /// normal queue increments the attempt.
    fn next_attempt(&mut self, increment: bool) {
        let info = &mut self.state.info;
        if info.sticky.take().is_some() || !increment {
            info.workflow_task_attempt = 1;
        } else {
            info.workflow_task_attempt += 1;
            self.state.count_problem();
        }
    }
}
