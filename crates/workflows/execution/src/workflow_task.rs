//! Workflow tasks: scheduled, started on workers, failed.
//!
//! A task that exceeds `limits.workflow_task_heartbeat_ms_max` times out once, where Temporal times out twice. The
//! server sends no notifications for early heartbeats, so workers use their own timers.

// Workers still send deprecated fields: binary checksums, version stamps.
#![allow(deprecated)]

mod events;
mod failure;
mod speculative;

use std::time::Duration;

use everspan_proto::enums::{EventType, SuggestContinueAsNewReason, WorkflowTaskFailedCause};
use everspan_types::{Backoff, Error, Poller, Result, TaskRef, Time, Version};

pub use self::{
    events::{TransientEvents, transient_events},
    speculative::speculative_deadline,
};

use self::events::{scheduled_attributes, started_attributes};
use crate::{
    errors::run_closed_error,
    state::{
        WorkflowTask,
        permits::WORKFLOW,
        sent_task::{SHORT_TIMEOUT, SentTask},
    },
    transaction::{Transaction, is_same_poll, start_stamp, took_offer},
    versioning::Upgrade,
};

/// The last workflow task attempt that gets the plain task timeout. Later attempts get a longer one.
const BACKOFF_AFTER_ATTEMPT: i32 = 3;
/// The growing extension of the timeout for attempts after [`BACKOFF_AFTER_ATTEMPT`].
const BACKOFF: Backoff = Backoff::from_millis(5_000, 600_000);

impl Transaction<'_> {
    /// Schedules a workflow task for new events, if the execution is a workflow and has no task yet.
    pub(crate) fn ensure_workflow_task(&mut self) {
        if self.state.is_standalone() {
            return;
        }
        let info = &self.state.info;
        if self.state.is_running() && info.workflow_task.is_none() && info.first_task_at.is_none() {
            self.schedule_next_workflow_task();
        }
    }

    /// Schedules and offers a workflow task, unless the run is paused. A paused run gets its task when it
    /// resumes.
    pub(crate) fn schedule_next_workflow_task(&mut self) {
        if self.state.is_paused() {
            return;
        }
        self.schedule_workflow_task(None);
        self.offer_workflow_task();
    }

    /// Schedules the next workflow task without offering it. `heartbeat_since` is when the first in a series
    /// of heartbeating tasks was scheduled.
    pub(crate) fn schedule_workflow_task(&mut self, heartbeat_since: Option<Time>) {
        if !self.state.buffered.is_empty() {
            // New events make it a new task instead of another attempt.
            self.state.info.workflow_task_attempt = 1;
            self.flush_buffer();
        }
        let task = self.new_workflow_task(heartbeat_since);
        if !task.is_transient() {
            let attributes = scheduled_attributes(self.state, &task);
            self.write(EventType::WorkflowTaskScheduled, attributes);
        }
        self.state.info.workflow_task = Some(task);
    }

    /// Builds a task that is scheduled now.
    fn new_workflow_task(&mut self, heartbeat_since: Option<Time>) -> WorkflowTask {
        let now = self.ctx.now;
        if self.state.info.sticky.is_some() && !self.state.stays(self.ctx.routing) {
            // The run's tasks now go to another version.
            self.state.info.sticky = None;
        }
        let info = &mut self.state.info;
        info.workflow_task_stamp = info.workflow_task_stamp.wrapping_add(1);
        let attempt = info.workflow_task_attempt;
        let (queue, schedule_to_start) = match &info.sticky {
            Some(sticky) => (sticky.queue.clone(), Some(sticky.schedule_to_start)),
            None => (info.task_queue.clone(), None),
        };
        WorkflowTask {
            scheduled_event_id: info.next_event_id,
            attempt,
            stamp: info.workflow_task_stamp,
            scheduled_time: now,
            original_scheduled_time: heartbeat_since.unwrap_or(now),
            timeout: attempt_timeout(info.task_timeout, attempt)
                + replay_time(info.next_event_id, info.history_bytes),
            is_sticky: schedule_to_start.is_some(),
            schedule_to_start,
            queue,
            ..WorkflowTask::default()
        }
    }

    /// Hands the workflow task to a worker. The call is idempotent for one poll, which may retry if it got no
    /// reply.
    ///
    /// # Errors
    /// `NOT_FOUND` if the offer is stale.
    pub fn start_workflow_task(&mut self, stamp: u32, poller: &Poller) -> Result<()> {
        let stale = || Error::not_found("Workflow task not found.");
        let task = self.state.info.workflow_task.as_ref().ok_or_else(stale)?;
        let is_again = is_same_poll(&task.request_id, poller)
            && task
                .started_time
                .is_some_and(|at| took_offer(task.stamp, at, &task.request_id, stamp));
        if self.state.is_running() && is_again {
            self.is_soft = task.is_speculative;
            return Ok(());
        }
        let task_ref = TaskRef::Workflow { scheduled_event_id: task.scheduled_event_id, stamp };
        if !self.state.is_running()
            || task.is_started()
            || task.stamp != stamp
            || self.state.awaited_permit(WORKFLOW).is_some()
            || !self.state.may_take(self.ctx.routing, &task_ref, poller)
        {
            return Err(stale());
        }
        self.measurements.push(crate::Measurement::WorkflowTaskStarted {
            workflow_type: self.state.info.workflow_type.clone(),
            queue: self.state.info.task_queue.clone(),
            wait: self.ctx.now.since(task.scheduled_time),
        });
        self.withdraw_workflow_task();
        let target = self.resolve_target();
        self.begin_workflow_task(
            &poller.identity,
            &poller.request_id,
            // If the worker has a version, the completed event records it.
            poller.worker_version.clone().filter(|_| Version::of_queue(&poller.queue).is_none()),
            true,
        );
        self.follow_worker(target);
        self.is_soft = self.state.info.workflow_task.as_ref().is_some_and(|t| t.is_speculative);
        Ok(())
    }

    /// Marks the scheduled workflow task as started. `resend` also sends updates that went out with a failed
    /// task.
    pub(crate) fn begin_workflow_task(
        &mut self,
        identity: &str,
        request_id: &str,
        worker_version: Option<everspan_proto::common::WorkerVersionStamp>,
        resend: bool,
    ) {
        let Some(mut task) = self.state.info.workflow_task.take() else { return };
        let now = self.ctx.now;
        let reasons = self.continue_as_new_reasons();
        let stamp = start_stamp(task.stamp, now, request_id);
        if self.speculative_stamp == Some(task.stamp) {
            self.speculative_stamp = Some(stamp);
        }
        if task.timeout > SHORT_TIMEOUT {
            self.sent_tasks.push(SentTask { activity: None, stamp });
        }
        task.stamp = stamp;
        task.started_time = Some(now);
        task.identity = identity.to_owned();
        task.request_id = request_id.to_owned();
        task.worker_version = worker_version;
        task.history_bytes = self.state.info.history_bytes;
        task.suggest_continue_as_new = reasons;
        self.state.registry.send(resend);
        if task.is_unwritten() && task.scheduled_event_id != self.state.info.next_event_id {
            // Events were written since it was scheduled, so it is a new task.
            task.attempt = 1;
            task.is_speculative = false;
            self.state.info.workflow_task_attempt = 1;
            task.scheduled_time = now;
            let attributes = scheduled_attributes(self.state, &task);
            task.scheduled_event_id = self.write(EventType::WorkflowTaskScheduled, attributes);
        }
        task.started_event_id = if task.is_unwritten() {
            task.scheduled_event_id + 1
        } else {
            let attributes =
                started_attributes(self.state, &task, task.scheduled_event_id, identity);
            self.write(EventType::WorkflowTaskStarted, attributes)
        };
        self.state.info.workflow_task = Some(task);
    }

    fn continue_as_new_reasons(&self) -> Vec<i32> {
        let (info, limits) = (&self.state.info, self.ctx.limits);
        let mut reasons = Vec::new();
        if info.history_bytes >= limits.suggest_continue_as_new_bytes {
            reasons.push(SuggestContinueAsNewReason::HistorySizeTooLarge as i32);
        }
        if info.next_event_id >= limits.suggest_continue_as_new_events {
            reasons.push(SuggestContinueAsNewReason::TooManyHistoryEvents as i32);
        }
        if self.state.updates_total() >= limits.suggest_continue_as_new_updates {
            reasons.push(SuggestContinueAsNewReason::TooManyUpdates as i32);
        }
        reasons
    }

    /// Moves a task from a sticky queue without pollers to the normal queue. No event records it.
    pub fn leave_sticky_queue(&mut self, stamp: u32) {
        let normal = self.state.info.task_queue.clone();
        let is_waiting = self
            .state
            .info
            .workflow_task
            .as_ref()
            .is_some_and(|t| t.is_sticky && !t.is_started() && t.stamp == stamp);
        if !is_waiting {
            return;
        }
        self.withdraw_workflow_task();
        if let Some(task) = &mut self.state.info.workflow_task {
            task.is_sticky = false;
            task.queue = normal;
            // There it may wait for any time. A speculative task has no row, and gets one at its timeout.
            task.schedule_to_start.take_if(|_| !task.is_speculative);
        }
        self.offer_workflow_task();
        self.is_soft = self.state.info.workflow_task.as_ref().is_some_and(|t| t.is_speculative);
    }

    /// Clears the run's sticky queue, so that its next tasks go to any worker.
    ///
    /// # Errors
    /// `NOT_FOUND` on a closed run.
    pub fn reset_sticky(&mut self) -> Result<()> {
        if !self.state.is_running() {
            return Err(run_closed_error());
        }
        // Write nothing if no worker was set.
        self.is_soft = self.state.info.sticky.take().is_none();
        Ok(())
    }

    /// Fails the current workflow task if the buffered events exceed the limits.
    pub(crate) fn limit_buffer(&mut self) {
        let limits = self.ctx.limits;
        if self.state.started_workflow_task().is_some()
            && (self.state.buffered.len() > limits.buffered_events_max
                || self.state.info.buffered_bytes > limits.buffered_bytes_max)
        {
            self.fail_workflow_task(
                WorkflowTaskFailedCause::ForceCloseCommand,
                None,
                "history-service",
                "",
            );
            self.schedule_next_workflow_task();
        }
    }

    /// Starts the run's transition to another version, and schedules a workflow task. The run's activities wait until a
    /// worker of that version has completed it.
    pub fn upgrade(&mut self, to: Upgrade) {
        self.begin_transition(to);
        self.ensure_workflow_task();
    }
}

/// Extra timeout for replaying a long history. Any task may need it, since the server cannot know that a worker has
/// evicted the run. A Python worker replays about four times as fast as this assumes.
fn replay_time(events: i64, bytes: i64) -> Duration {
    let of_events = (events - 10_240).max(0) / 1_000;
    let of_bytes = (bytes - (10 << 20)).max(0) / 2_500_000;
    Duration::from_secs((of_events + of_bytes).unsigned_abs())
}

/// Timeout of an attempt. It grows after the third attempt, so that a workflow that keeps failing costs less
/// and less.
fn attempt_timeout(timeout: Duration, attempt: i32) -> Duration {
    if attempt <= BACKOFF_AFTER_ATTEMPT {
        return timeout;
    }
    timeout + BACKOFF.nth(attempt.abs_diff(BACKOFF_AFTER_ATTEMPT) - 1)
}
