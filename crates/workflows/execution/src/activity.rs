//! Activities after their scheduling: started, completed, failed, cancelled, timed out, retried.
//!
//! In a workflow, an activity's pause stops all timeouts except those of the running attempt, and unpausing ends the
//! backoff; a standalone activity keeps its backoff. Unpausing with `reset_heartbeat` affects only the next attempt. An
//! attempt that fails after it has learned of the pause does not count: the maximum of attempts rises by one. `hold.rs`
//! handles the pauses of workflows and limits.
//!
//! After an activity in a workflow is reset, a non-retryable failure is still final, and the running attempt counts as
//! the first if the policy allows several. The schedule-to-close timeout restarts at the reset and again when the next
//! attempt is due. It never restarts for a standalone activity.

mod hold;
mod identity;
mod lost_attempt;
mod options;
mod standalone;
mod standalone_status;
mod timeouts;
mod worker_commands;

use everspan_proto::{
    common::{Payloads, WorkerVersionStamp},
    enums::{EventType, RetryState, TimeoutType},
    failure::{Failure, failure::FailureInfo},
    history::{
        ActivityTaskCanceledEventAttributes, ActivityTaskCompletedEventAttributes,
        ActivityTaskFailedEventAttributes, ActivityTaskStartedEventAttributes,
        ActivityTaskTimedOutEventAttributes, HistoryEvent, history_event::Attributes,
    },
};
use everspan_types::{
    Error, Poller, Result, TaskRef, TaskToken, Version, run_report::AttemptError,
};

pub use self::{
    identity::AttemptIdentity,
    options::{OriginalOptions, ResetOptions, Selector, UnpauseOptions, select},
};
pub(crate) use self::{
    options::{jitter, original_options},
    standalone_status::StandaloneStatus,
    timeouts::ActivityTimeouts,
};

use crate::{
    AttemptOutcome, Measurement, RetriedAttempt,
    convert::{timeout_failure, truncate_failure},
    errors::run_closed_error,
    state::{Activity, ActivityStarted, pause::Pause, sent_task::SentTask},
    transaction::{Transaction, is_same_poll, start_stamp, took_offer},
};

/// Identifies the activity that a worker or a client reports on.
#[derive(Clone, Copy, Debug)]
pub enum ActivityRef<'a> {
    /// The activity with this task token.
    Token(&'a TaskToken),
    /// The activity with this ID.
    Id(&'a str),
}

/// The response to a heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Heartbeat {
    /// The workflow requested cancellation.
    pub cancel_requested: bool,
    /// An operator paused the activity.
    pub paused: bool,
    /// An operator reset the activity.
    pub reset: bool,
}

/// The data that a worker receives for an activity task, in addition to the scheduled event.
#[derive(Clone, Debug, PartialEq)]
pub struct ActivityTask {
    /// The current state of the activity.
    pub activity: Activity,
}

/// How an attempt ended without a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AttemptEnd {
    /// It timed out, or its worker is gone.
    Unreported,
    /// A worker reported a failure, which may itself be a timeout failure.
    Failed,
    /// A worker reported a failure after a heartbeat response had told it of a pause.
    Interrupted,
}

/// Placeholder for the ID of an activity's started event, which is assigned when the event is written.
const PENDING_STARTED_EVENT_ID: i64 = 0;

impl Transaction<'_> {
    /// Measures the running attempt of an activity, which ends now. Does nothing if no attempt runs.
    pub(crate) fn measure_attempt(&mut self, id: i64, outcome: AttemptOutcome) {
        let Some(activity) = self.state.activities.get(&id) else { return };
        let Some(started) = &activity.started else { return };
        self.measurements.push(Measurement::AttemptEnded {
            activity_type: activity.activity_type.clone(),
            outcome,
            duration: self.ctx.now.since(started.time),
        });
    }

    /// Starts an attempt of an activity on the polling worker. `stamp` identifies the offer (the task queue entry) that
    /// the worker took.
    ///
    /// # Errors
    /// `NOT_FOUND` if the offer is stale.
    pub fn start_activity(
        &mut self,
        scheduled_event_id: i64,
        stamp: u32,
        poller: &Poller,
    ) -> Result<ActivityTask> {
        let stale = || Error::not_found("Activity task not found.");
        let activity = self.state.activities.get(&scheduled_event_id).ok_or_else(stale)?;
        let is_again = |s: &ActivityStarted| {
            is_same_poll(&s.request_id, poller) && took_offer(s.stamp, s.time, &s.request_id, stamp)
        };
        if self.state.is_running() && activity.started.as_ref().is_some_and(is_again) {
            return Ok(ActivityTask { activity: activity.clone() });
        }
        let task = TaskRef::Activity { scheduled_event_id, stamp };
        if !self.state.is_running()
            || !activity.is_offered()
            || self.state.awaited_permit(scheduled_event_id).is_some()
            || activity.stamp != stamp
            || self.state.versioning.transition.is_some()
            || !self.state.may_take(self.ctx.routing, &task, poller)
            || self.state.upgrade_for(self.ctx.routing, scheduled_event_id, poller).is_some()
        {
            return Err(stale());
        }
        self.withdraw_activity(scheduled_event_id);
        self.take_activity(scheduled_event_id, stamp, poller);
        let activity = self.state.activities.get(&scheduled_event_id).ok_or_else(stale)?;
        Ok(ActivityTask { activity: activity.clone() })
    }

    /// Marks an activity as started. The caller must already have withdrawn its task from the task queue.
    pub(crate) fn take_activity(&mut self, id: i64, stamp: u32, poller: &Poller) {
        let now = self.ctx.now;
        let Some(activity) = self.state.activities.get_mut(&id) else { return };
        let stamp = start_stamp(stamp, now, &poller.request_id);
        self.sent_tasks.push(SentTask { activity: Some(id), stamp });
        activity.started = Some(ActivityStarted {
            time: now,
            identity: poller.identity.clone(),
            request_id: poller.request_id.clone(),
            stamp,
            worker_version: started_by(poller),
        });
        activity.last_worker_identity.clone_from(&poller.identity);
        self.measurements.push(Measurement::AttemptStarted {
            activity_type: activity.activity_type.clone(),
            is_retry: activity.attempt > 1,
            queue: activity.task_queue.clone(),
            wait: now.since(activity.attempt_scheduled_time),
        });
        self.record_attempt();
        self.record_sdk(&poller.sdk);
        self.record_control_queue(id, poller);
        self.record_worker();
    }

    /// Finds the activity that a worker reports on. `must_be_started` is false only for a completion by ID, which may
    /// come before a worker starts the activity.
    fn reported_activity(
        &self,
        which: ActivityRef<'_>,
        must_be_started: bool,
    ) -> Result<&Activity> {
        if self.state.is_standalone() && !self.state.is_running() {
            return Err(self.state.not_found_error());
        }
        if !self.state.is_running() {
            return Err(run_closed_error());
        }
        let gone = || {
            if self.state.is_standalone() {
                return self.state.not_found_error();
            }
            Error::not_found(
                "invalid activityID or activity already timed out or invoking workflow is \
                 completed",
            )
        };
        let activity = match which {
            ActivityRef::Token(token) => {
                if !matches!(token.task, TaskRef::Activity { .. }) {
                    return Err(Error::invalid("Error deserializing task token."));
                }
                self.state.activity_of(token).ok_or_else(gone)?
            }
            ActivityRef::Id(id) => self.state.activities.by_activity_id(id).ok_or_else(|| {
                Error::not_found(format!(
                    "cannot find pending activity with ActivityID {id}, check workflow \
                         execution history for more details"
                ))
            })?,
        };
        if must_be_started && activity.started.is_none() {
            return Err(gone());
        }
        Ok(activity)
    }

    /// Completes an activity with a result.
    ///
    /// # Errors
    /// `NOT_FOUND` if the activity, this attempt, or the run has ended.
    pub fn complete_activity(
        &mut self,
        which: ActivityRef<'_>,
        result: Option<Payloads>,
        identity: &str,
        worker_version: Option<WorkerVersionStamp>,
    ) -> Result<()> {
        let by_id = matches!(which, ActivityRef::Id(_));
        if by_id && self.state.is_standalone() && !self.state.is_running() {
            return Err(StandaloneStatus::of(self.state).refuse("invalid transition from"));
        }
        let id = self.reported_activity(which, !by_id)?.scheduled_event_id;
        self.record_worker();
        self.state.control_queues.remove(&id);
        self.withdraw_activity(id);
        self.measure_attempt(id, AttemptOutcome::Completed);
        let now = self.ctx.now;
        if let Some(activity) = self.state.activities.get_mut(&id)
            && activity.started.is_none()
        {
            // Completed from outside before a worker started it: it starts now.
            activity.started = Some(ActivityStarted {
                time: now,
                identity: identity.to_owned(),
                ..ActivityStarted::default()
            });
            self.record_attempt();
        }
        self.hold_started_event(id);
        self.hold(
            EventType::ActivityTaskCompleted,
            Attributes::ActivityTaskCompletedEventAttributes(
                #[allow(deprecated)]
                ActivityTaskCompletedEventAttributes {
                    result,
                    scheduled_event_id: id,
                    started_event_id: PENDING_STARTED_EVENT_ID,
                    identity: identity.to_owned(),
                    worker_version,
                },
            ),
        );
        self.ensure_workflow_task();
        Ok(())
    }

    /// Handles a failed attempt: schedules a retry, or closes the activity as failed.
    ///
    /// # Errors
    /// `NOT_FOUND` if the activity, this attempt, or the run has ended.
    pub fn fail_activity(
        &mut self,
        which: ActivityRef<'_>,
        failure: Option<Failure>,
        last_heartbeat_details: Option<Payloads>,
        identity: &str,
        worker_version: Option<WorkerVersionStamp>,
    ) -> Result<()> {
        let activity = self.reported_activity(which, true)?;
        let id = activity.scheduled_event_id;
        let knows_pause = |pause: &Pause| activity.last_heartbeat_time >= Some(pause.time);
        let is_interrupted = activity.paused.as_ref().is_some_and(knows_pause);
        let end = if is_interrupted { AttemptEnd::Interrupted } else { AttemptEnd::Failed };
        self.record_worker();
        let names_reporter = self.state.is_standalone() && !identity.is_empty();
        self.state.control_queues.remove(&id);
        let now = self.ctx.now;
        if let Some(activity) = self.state.activities.get_mut(&id) {
            if names_reporter {
                identity.clone_into(&mut activity.last_worker_identity);
            }
            let has_details = last_heartbeat_details.is_some();
            if has_details {
                activity.heartbeat_details = last_heartbeat_details;
                activity.last_heartbeat_time = Some(now);
            }
            activity.last_attempt_complete_time = Some(now);
            activity.last_attempt_reported = true;
            if has_details {
                self.count_heartbeat();
            }
        }
        let failure_or_empty = failure.clone().unwrap_or_default();
        let Err(retry_state) = self.retry_activity(id, &failure_or_empty, end) else {
            return Ok(());
        };
        self.hold_started_event(id);
        self.hold(
            EventType::ActivityTaskFailed,
            Attributes::ActivityTaskFailedEventAttributes(
                #[allow(deprecated)]
                ActivityTaskFailedEventAttributes {
                    failure,
                    scheduled_event_id: id,
                    started_event_id: PENDING_STARTED_EVENT_ID,
                    identity: identity.to_owned(),
                    retry_state: retry_state as i32,
                    worker_version,
                    ..ActivityTaskFailedEventAttributes::default()
                },
            ),
        );
        self.ensure_workflow_task();
        Ok(())
    }

    /// Handles a worker's report that the activity stopped after a cancel request.
    ///
    /// # Errors
    /// `NOT_FOUND` if the activity, this attempt, or the run has ended; `INVALID_ARGUMENT` without a cancel
    /// request.
    pub fn cancel_activity(
        &mut self,
        which: ActivityRef<'_>,
        details: Option<Payloads>,
        identity: &str,
    ) -> Result<()> {
        let activity = self.reported_activity(which, true)?;
        if !activity.cancel_requested {
            return Err(Error::invalid(
                "unable to mark activity as canceled without activity being request canceled \
                 first",
            ));
        }
        let id = activity.scheduled_event_id;
        self.record_worker();
        self.state.control_queues.remove(&id);
        self.measure_attempt(id, AttemptOutcome::Canceled);
        self.close_canceled_activity(id, details, identity);
        self.ensure_workflow_task();
        Ok(())
    }

    /// Closes an activity as canceled.
    pub(crate) fn close_canceled_activity(
        &mut self,
        id: i64,
        details: Option<Payloads>,
        identity: &str,
    ) {
        self.withdraw_activity(id);
        let requested = self.state.activities.get(&id).map_or(0, |a| a.cancel_requested_event_id);
        self.hold_started_event(id);
        self.hold(
            EventType::ActivityTaskCanceled,
            Attributes::ActivityTaskCanceledEventAttributes(
                #[allow(deprecated)]
                ActivityTaskCanceledEventAttributes {
                    details,
                    latest_cancel_requested_event_id: requested,
                    scheduled_event_id: id,
                    started_event_id: PENDING_STARTED_EVENT_ID,
                    identity: identity.to_owned(),
                    ..ActivityTaskCanceledEventAttributes::default()
                },
            ),
        );
    }

    /// Records a heartbeat. The response tells the worker whether the activity was canceled, paused or reset.
    ///
    /// # Errors
    /// `NOT_FOUND` if the activity, this attempt, or the run has ended.
    pub fn heartbeat_activity(
        &mut self,
        which: ActivityRef<'_>,
        details: Option<Payloads>,
        identity: &str,
    ) -> Result<Heartbeat> {
        let id = self.reported_activity(which, true)?.scheduled_event_id;
        let now = self.ctx.now;
        let Some(activity) = self.state.activities.get_mut(&id) else {
            return Ok(Heartbeat::default());
        };
        activity.last_heartbeat_time = Some(now);
        activity.heartbeat_details = details;
        if !identity.is_empty() {
            identity.clone_into(&mut activity.last_worker_identity);
        }
        let heartbeat = Heartbeat {
            cancel_requested: activity.cancel_requested,
            paused: activity.paused.is_some(),
            reset: activity.reset,
        };
        self.count_heartbeat();
        self.record_worker();
        Ok(heartbeat)
    }

    /// Times out an activity or its current attempt. Returns true if the activity closed, false if it will be retried.
    pub(crate) fn time_out_activity(&mut self, id: i64, kind: TimeoutType) -> bool {
        let Some(activity) = self.state.activities.get(&id) else { return false };
        let (details, cause) = (activity.heartbeat_details.clone(), activity.last_failure.clone());
        self.timeouts.push((everspan_types::TaskKind::Activity, kind));
        let name = match kind {
            TimeoutType::StartToClose => "StartToClose",
            TimeoutType::ScheduleToStart => "ScheduleToStart",
            TimeoutType::ScheduleToClose => "ScheduleToClose",
            _ => "Heartbeat",
        };
        let mut failure = timeout_failure(format!("activity {name} timeout"), kind);
        let Err(retry_state) = self.retry_activity(id, &failure, AttemptEnd::Unreported) else {
            return false;
        };
        if retry_state == RetryState::Timeout
            && kind != TimeoutType::ScheduleToStart
            && !self.reports_schedule_to_close(kind)
        {
            failure = timeout_failure(
                "Not enough time to schedule next retry before activity ScheduleToClose \
                 timeout, giving up retrying",
                TimeoutType::ScheduleToClose,
            );
        }
        if let Some(FailureInfo::TimeoutFailureInfo(info)) = &mut failure.failure_info {
            info.last_heartbeat_details = details;
        }
        failure.cause = cause.map(Box::new);
        self.withdraw_activity(id);
        self.hold_started_event(id);
        self.record_timeout(kind);
        self.hold(
            EventType::ActivityTaskTimedOut,
            Attributes::ActivityTaskTimedOutEventAttributes(ActivityTaskTimedOutEventAttributes {
                failure: Some(failure),
                scheduled_event_id: id,
                started_event_id: PENDING_STARTED_EVENT_ID,
                retry_state: retry_state as i32,
            }),
        );
        true
    }

    /// Schedules the next attempt, or returns why there is none.
    fn retry_activity(
        &mut self,
        id: i64,
        failure: &Failure,
        end: AttemptEnd,
    ) -> Result<(), RetryState> {
        let is_reported = end != AttemptEnd::Unreported;
        let outcome = if is_reported { AttemptOutcome::Failed } else { AttemptOutcome::TimedOut };
        self.measure_attempt(id, outcome);
        let ended = self.state.activities.get(&id);
        let ended = ended.map(|a| (a.attempt, a.attempt_scheduled_time, a.started.clone()));
        self.schedule_next_attempt(id, failure, end)?;
        if let (Some((attempt, scheduled_time, started)), Some(activity)) =
            (ended, self.state.activities.get(&id))
            && !self.state.is_standalone()
        {
            self.retried_attempts.push(RetriedAttempt {
                scheduled_event_id: id,
                activity_id: activity.activity_id.clone(),
                activity_type: activity.activity_type.clone(),
                task_queue: activity.task_queue.clone(),
                scheduled_time,
                started_time: started.as_ref().map(|started| started.time),
                is_timeout: !is_reported,
                error_type: everspan_types::failure::error_type(failure),
                error: AttemptError {
                    attempt,
                    time: self.ctx.now,
                    retry_time: activity.attempt_scheduled_time,
                    worker: started.map(|started| started.identity).unwrap_or_default(),
                    message: AttemptError::message_of(failure),
                },
            });
        }
        Ok(())
    }

    fn schedule_next_attempt(
        &mut self,
        id: i64,
        failure: &Failure,
        end: AttemptEnd,
    ) -> Result<(), RetryState> {
        let is_reported = end != AttemptEnd::Unreported;
        let now = self.ctx.now;
        let limit = self.ctx.limits.activity_failure_bytes_max;
        let Some(activity) = self.state.activities.get(&id) else {
            return Err(RetryState::InternalServerError);
        };
        if activity.cancel_requested {
            return Err(RetryState::CancelRequested);
        }
        let is_over = matches!(&failure.failure_info, Some(FailureInfo::TimeoutFailureInfo(info))
            if !is_reported && info.timeout_type() == TimeoutType::ScheduleToClose);
        if !is_over && self.end_reset_attempt(failure, is_reported) {
            return Ok(());
        }
        let Some(activity) = self.state.activities.get(&id) else {
            return Err(RetryState::InternalServerError);
        };
        if let Some(FailureInfo::TimeoutFailureInfo(info)) = &failure.failure_info
            && matches!(
                info.timeout_type(),
                TimeoutType::ScheduleToStart | TimeoutType::ScheduleToClose
            )
        {
            // If the worker of a standalone activity reports such a failure, the activity failed. It did not
            // time out.
            let is_failed = is_reported && self.state.is_standalone();
            return Err(if is_failed {
                RetryState::NonRetryableFailure
            } else {
                RetryState::Timeout
            });
        }
        let is_paused = activity.paused.is_some() && !self.state.counts_pauses();
        // A paused activity does not expire, and waits until the pause ends. A reset one gets its full time again.
        let expiration = activity.expiration().filter(|_| !is_paused && !activity.reset);
        // A reset interrupts the running attempt, so at least one must follow.
        let is_repeated = activity.reset && activity.retry.maximum_attempts == 1;
        let attempts = if is_repeated { 0 } else { activity.attempt };
        let is_free = end == AttemptEnd::Interrupted && !is_repeated;
        let wait = activity.retry.next(now, attempts - i32::from(is_free), expiration, failure)?;
        self.state.record_attempt_failure(now, id, failure);
        let Some(activity) = self.state.activities.get_mut(&id) else {
            return Err(RetryState::InternalServerError);
        };
        if is_free && activity.retry.maximum_attempts > 0 {
            activity.retry.maximum_attempts = activity.retry.maximum_attempts.saturating_add(1);
        }
        activity.attempt = attempts + 1;
        activity.stamp += 1;
        activity.started = None;
        if !is_paused {
            activity.backoff_until = Some(now + wait);
            activity.attempt_scheduled_time = now + wait;
            if activity.reset {
                activity.count_from(now + wait);
            }
            activity.forget_reset();
        }
        activity.last_attempt_complete_time = Some(now);
        activity.last_attempt_reported = is_reported;
        activity.last_failure = Some(truncate_failure(failure, limit));
        Ok(())
    }

    /// Offers an activity to workers again, now that its retry backoff has ended.
    pub(crate) fn end_activity_backoff(&mut self, id: i64) {
        let now = self.ctx.now;
        let Some(activity) = self.state.activities.get_mut(&id) else { return };
        if activity.backoff_until.take().is_some_and(|at| at <= now) {
            self.offer_activity(id);
        }
    }

    /// Buffers an activity's started event, with the time at which the attempt started. The event is written only when
    /// the activity closes, so that retried attempts add nothing to the history.
    fn hold_started_event(&mut self, id: i64) {
        let Some(activity) = self.state.activities.get(&id) else { return };
        let Some(started) = &activity.started else { return };
        let event = HistoryEvent {
            event_time: Some(started.time.to_proto()),
            event_type: EventType::ActivityTaskStarted as i32,
            attributes: Some(Attributes::ActivityTaskStartedEventAttributes(
                #[allow(deprecated)]
                ActivityTaskStartedEventAttributes {
                    scheduled_event_id: id,
                    identity: started.identity.clone(),
                    request_id: started.request_id.clone(),
                    attempt: activity.attempt,
                    last_failure: activity.last_failure.clone(),
                    worker_version: match started.version() {
                        Some(Version { build_id, .. }) => {
                            Some(WorkerVersionStamp { build_id, use_versioning: false })
                        }
                        None => started.worker_version.clone(),
                    },
                    ..ActivityTaskStartedEventAttributes::default()
                },
            )),
            ..HistoryEvent::default()
        };
        // Another caller may have started the attempt.
        self.without_principal(|tx| tx.hold_event(event));
    }
}

/// The worker version stamp to store for the worker that started an activity. For a worker with a deployment version,
/// the stamp's build ID is that version's queue name, so it cannot be confused with the stamp of an older worker.
fn started_by(poller: &Poller) -> Option<WorkerVersionStamp> {
    match Version::of_queue(&poller.queue) {
        Some((version, _)) => {
            Some(WorkerVersionStamp { build_id: version.queue(""), use_versioning: true })
        }
        None => poller.worker_version.clone(),
    }
}
