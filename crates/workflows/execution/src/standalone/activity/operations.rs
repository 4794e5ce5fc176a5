//! Changes to standalone activities by operators: pause, unpause, reset, new options.
//!
//! Two things differ from activities of workflows. A pause does not postpone the activity's start or expiration, which
//! the API defines. And a reset does not affect the current attempt.

use everspan_proto::{
    activity::ActivityOptions,
    history::ActivityTaskScheduledEventAttributes,
    workflowservice::{
        PauseActivityExecutionRequest, ResetActivityExecutionRequest,
        UnpauseActivityExecutionRequest, UpdateActivityExecutionOptionsRequest,
        UpdateActivityOptionsRequest,
    },
};
use everspan_types::{Error, Result};

use crate::{
    activity::{OriginalOptions, Selector, StandaloneStatus, jitter, original_options},
    convert::{duration, normal_queue, proto_duration},
    field_mask,
    requests::RequestKind,
    standalone_id::SCHEDULED_EVENT_ID,
    state::{pause::Pause, standalone::PendingReset},
    transaction::Transaction,
};

impl Transaction<'_> {
    /// Pauses the activity. A started attempt continues, but no other follows. The call is idempotent, even
    /// after the activity is unpaused.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the activity is closed, paused, or about to be cancelled or reset.
    pub fn pause_the_activity(&mut self, r: &PauseActivityExecutionRequest) -> Result<()> {
        self.state.standalone_activity().ok_or_else(|| self.state.not_found_error())?;
        if self.is_repeated(RequestKind::PauseActivity, &r.request_id) {
            return Ok(());
        }
        let standing = StandaloneStatus::of(self.state);
        if !matches!(standing, StandaloneStatus::Scheduled | StandaloneStatus::Started) {
            return Err(standing.refuse("activity is in non-pausable state"));
        }
        self.state.record_request(RequestKind::PauseActivity, &r.request_id);
        self.withdraw_activity(SCHEDULED_EVENT_ID);
        let time = self.ctx.now;
        if let Some(activity) = self.the_activity_mut() {
            activity.stamp += u32::from(standing == StandaloneStatus::Scheduled);
            activity.paused = Some(Pause {
                time,
                identity: r.identity.clone(),
                reason: r.reason.clone(),
                request_id: r.request_id.clone(),
            });
        }
        Ok(())
    }

    /// Unpauses the activity. It is offered at once, or when its next attempt is due. The call is idempotent.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the activity is closed or not paused.
    pub fn unpause_the_activity(&mut self, r: &UnpauseActivityExecutionRequest) -> Result<()> {
        self.state.standalone_activity().ok_or_else(|| self.state.not_found_error())?;
        if self.is_repeated(RequestKind::UnpauseActivity, &r.request_id) {
            return Ok(());
        }
        let standing = StandaloneStatus::of(self.state);
        match standing {
            StandaloneStatus::Paused | StandaloneStatus::PauseRequested => {}
            StandaloneStatus::Closed(_) => {
                return Err(standing.refuse("activity is in terminal state"));
            }
            _ => return Err(standing.refuse("activity is in non-unpausable state")),
        }
        self.state.record_request(RequestKind::UnpauseActivity, &r.request_id);
        let wait = duration(r.jitter.as_ref());
        let soonest = self.ctx.now + jitter(self.ctx.now, SCHEDULED_EVENT_ID, wait);
        let Some(activity) = self.the_activity_mut() else { return Ok(()) };
        activity.paused = None;
        if standing == StandaloneStatus::Paused {
            // An earlier wait continues.
            let at = activity.backoff_until.map_or(soonest, |due| due.max(soonest));
            self.offer_the_activity_at(at);
        }
        Ok(())
    }

    /// Resets the activity to its first attempt: at once if no worker has it, otherwise after the current
    /// attempt, unless that succeeds. `original` is the scheduled event. It is needed if the request restores
    /// the options. The call is idempotent.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the activity is closed, or about to be cancelled or reset.
    pub fn reset_the_activity(
        &mut self,
        r: &ResetActivityExecutionRequest,
        original: Option<&ActivityTaskScheduledEventAttributes>,
    ) -> Result<()> {
        let standalone =
            self.state.standalone_activity().ok_or_else(|| self.state.not_found_error())?;
        let delay = standalone.original_delay;
        if self.is_repeated(RequestKind::ResetActivity, &r.request_id) {
            return Ok(());
        }
        let standing = StandaloneStatus::of(self.state);
        let refuse = |why: &str| Err(Error::FailedPrecondition(why.into()));
        match standing {
            StandaloneStatus::CancelRequested => {
                return refuse("cannot reset an activity with a pending cancellation");
            }
            StandaloneStatus::ResetRequested => {
                return refuse("cannot reset an activity with a pending reset");
            }
            StandaloneStatus::Closed(_) => return refuse("activity execution is not running"),
            _ => {}
        }
        self.state.record_request(RequestKind::ResetActivity, &r.request_id);
        let original = original.filter(|_| r.restore_original_options);
        let original = original.map(|attributes| ActivityOptions {
            start_delay: Some(proto_duration(delay)),
            ..original_options(attributes)
        });
        let is_running =
            matches!(standing, StandaloneStatus::Started | StandaloneStatus::PauseRequested);
        self.withdraw_activity(SCHEDULED_EVENT_ID);
        let Some(activity) = self.the_activity_mut() else { return Ok(()) };
        if !r.keep_paused {
            activity.paused = None;
        }
        if is_running {
            activity.reset = true;
            activity.reset_heartbeats = r.reset_heartbeat;
            if let Some(standalone) = self.standalone_mut() {
                standalone.reset = Some(PendingReset { original });
            }
            return Ok(());
        }
        activity.reset_heartbeats = r.reset_heartbeat;
        let wait = duration(r.jitter.as_ref());
        let at = self.ctx.now + jitter(self.ctx.now, SCHEDULED_EVENT_ID, wait);
        self.begin_activity_again(original, at);
        Ok(())
    }

    /// Changes options of the activity and returns all of them. `original` is the scheduled event. It is
    /// needed if the request restores the options. The call is idempotent.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the activity is closed or about to be cancelled or reset, or if the request
    /// delays a start that already happened; `INVALID_ARGUMENT` for invalid options.
    pub fn update_the_activity(
        &mut self,
        r: &UpdateActivityExecutionOptionsRequest,
        original: Option<&ActivityTaskScheduledEventAttributes>,
    ) -> Result<ActivityOptions> {
        let standalone =
            self.state.standalone_activity().ok_or_else(|| self.state.not_found_error())?;
        let (delay, is_first) = (standalone.start_delay, standalone.first_started.is_none());
        let original_delay = standalone.original_delay;
        if self.is_repeated(RequestKind::UpdateActivity, &r.request_id) {
            return Ok(self.activity_options());
        }
        let standing = StandaloneStatus::of(self.state);
        if matches!(
            standing,
            StandaloneStatus::CancelRequested
                | StandaloneStatus::ResetRequested
                | StandaloneStatus::Closed(_)
        ) {
            return Err(standing.refuse("Cannot update options for activity in state"));
        }
        let mask = r.update_mask.as_ref().map(field_mask::paths).unwrap_or_default();
        let requested =
            r.activity_options.as_ref().and_then(|options| options.start_delay.as_ref());
        let new_delay = mask.contains("startDelay").then(|| duration(requested));
        let waits =
            self.state.info.execution_time > self.ctx.now || standing == StandaloneStatus::Paused;
        if new_delay.is_some() && !(is_first && waits) {
            let why =
                "cannot update start_delay: the first activity attempt has already been dispatched";
            return Err(Error::FailedPrecondition(why.into()));
        }
        let id = self.state.the_activity().map(|a| a.activity_id.clone()).unwrap_or_default();
        let originals: Vec<OriginalOptions> = original
            .map(|attributes| OriginalOptions {
                scheduled_event_id: SCHEDULED_EVENT_ID,
                attributes: attributes.clone(),
            })
            .into_iter()
            .collect();
        let update = UpdateActivityOptionsRequest {
            activity_options: r.activity_options.clone(),
            update_mask: r.update_mask.clone(),
            restore_original: r.restore_original,
            ..Default::default()
        };
        self.update_activity_options(Selector::Id(&id), &update, &originals)?;
        self.state.record_request(RequestKind::UpdateActivity, &r.request_id);
        // Non-retryable error types. For an activity of a workflow they never change.
        let given = match (original, r.activity_options.as_ref()) {
            (Some(original), _) if r.restore_original => original.retry_policy.as_ref(),
            (_, Some(options)) if mask.contains("retryPolicy") => options.retry_policy.as_ref(),
            _ => None,
        };
        if let (Some(policy), Some(activity)) = (given, self.the_activity_mut()) {
            activity.retry.non_retryable_error_types.clone_from(&policy.non_retryable_error_types);
        }
        if let Some(activity) = self.state.the_activity() {
            self.state.info.task_queue = activity.task_queue.clone();
        }
        let restored = (r.restore_original && is_first).then_some(original_delay);
        if let Some(new) = new_delay.or(restored).filter(|new| *new != delay) {
            self.withdraw_activity(SCHEDULED_EVENT_ID);
            if let Some(standalone) = self.standalone_mut() {
                standalone.start_delay = new;
            }
            self.delay_first_attempt(self.state.info.start_time + new);
            self.offer_the_activity_at(self.ctx.now);
        }
        Ok(self.activity_options())
    }

    /// The current options of the activity.
    fn activity_options(&self) -> ActivityOptions {
        let delay = self.state.standalone_activity().map(|s| s.start_delay).unwrap_or_default();
        let Some(activity) = self.state.the_activity() else { return ActivityOptions::default() };
        ActivityOptions {
            task_queue: Some(normal_queue(&activity.task_queue)),
            retry_policy: Some(activity.retry.to_proto()),
            start_delay: (!delay.is_zero()).then(|| proto_duration(delay)),
            ..activity.options()
        }
    }
}
