//! Imports the state that is not in the history: attempts, heartbeats and pauses of activities, and request IDs.
//! It comes from the other server's description of the run.

use everspan_proto::{
    enums::{EventType, PendingActivityState as Phase},
    workflow::{PendingActivityInfo, pending_activity_info::pause_info::PausedBy},
    workflowservice::DescribeWorkflowExecutionResponse,
};
use everspan_types::{Error, Result, RunId, Time};

use crate::state::{
    Activity, ActivityStarted, State,
    import::{Import, ImportStage, UNKNOWN_WORKER},
    pause::Pause,
};

impl State {
    /// Completes the import with the old server's last description of the run, and marks the run as ready.
    /// `parent_run_id` is the open run that has this one as its child; after a reset, it may differ from the one in the
    /// first event.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the run does not wait for events, or its history lacks events that the description
    /// counts.
    pub fn complete_import(
        &mut self,
        description: &DescribeWorkflowExecutionResponse,
        parent_run_id: Option<RunId>,
    ) -> Result<()> {
        match self.import.as_ref().map(|import| import.stage) {
            Some(ImportStage::Ready) => return Ok(()),
            Some(ImportStage::Arriving) if self.info.next_event_id > 1 => {}
            _ => {
                return Err(Error::FailedPrecondition(
                    "the run's import is not expecting more events".into(),
                ));
            }
        }
        for pending in &description.pending_activities {
            let id =
                self.activities.by_activity_id(&pending.activity_id).map(|a| a.scheduled_event_id);
            if let Some(activity) = id.and_then(|id| self.activities.get_mut(&id)) {
                activity.continue_from(pending);
            }
        }
        let info = &mut self.info;
        if let Some(described) = &description.workflow_execution_info {
            info.transitions = described.state_transition_count.max(info.transitions);
        }
        let extended = description.workflow_extended_info.as_ref();
        for (id, request) in extended.iter().flat_map(|extended| &extended.request_id_infos) {
            match request.event_type() {
                EventType::WorkflowExecutionStarted => info.start_request_id.clone_from(id),
                EventType::WorkflowTaskFailed => info.reset_request_id.clone_from(id),
                _ => {}
            }
        }
        if let (Some(parent), Some(run_id)) = (&mut info.parent, parent_run_id) {
            parent.run_id = run_id;
        }
        if let Some(import) = &mut *self.import {
            import.stage = ImportStage::Ready;
        }
        Ok(())
    }

    /// Ends the import of a run that will not execute here: a read-only copy, or a closed run.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the run's import is not in progress.
    pub fn keep_import(&mut self, now: Time) -> Result<()> {
        match self.import.as_ref().map(|import| import.stage) {
            Some(ImportStage::Copy) => return Ok(()),
            Some(ImportStage::Arriving | ImportStage::Ready) if self.info.next_event_id > 1 => {}
            _ => {
                return Err(Error::FailedPrecondition(
                    "the run's import is not expecting more events".into(),
                ));
            }
        }
        let (is_closed, next_event_id) = (self.info.close_time.is_some(), self.info.next_event_id);
        // Without a description, a worker may have taken any open activity. A retry must warn of that.
        if is_closed && self.import.as_ref().is_some_and(|i| i.stage == ImportStage::Arriving) {
            for id in self.activities.values().map(|a| a.scheduled_event_id).collect::<Vec<_>>() {
                if let Some(activity) = self.activities.get_mut(&id) {
                    activity.last_worker_identity = UNKNOWN_WORKER.into();
                }
            }
        }
        *self.import = self.import.take().and_then(|import| {
            let stage = match (is_closed, import.source.is_empty()) {
                (false, _) => ImportStage::Copy,
                // A file may be older than the retention, which therefore counts from now.
                (true, true) => ImportStage::Begun { at: now, next_event_id },
                (true, false) => return None,
            };
            Some(Import { stage, ..import })
        });
        Ok(())
    }
}

impl Activity {
    /// Copies the activity's options, attempt, heartbeat and pause from the old server's description.
    fn continue_from(&mut self, pending: &PendingActivityInfo) {
        let time = |t: &Option<prost_types::Timestamp>| {
            // Year one is the other server's value for "no time".
            t.as_ref().filter(|t| t.seconds > 0).map(Time::from_proto)
        };
        if let Some(options) = &pending.activity_options {
            self.set_options(options);
            self.priority.clone_from(&pending.priority);
        }
        self.attempt = pending.attempt.max(1);
        self.stamp = self.stamp.max(self.attempt.unsigned_abs());
        self.last_heartbeat_time = time(&pending.last_heartbeat_time);
        self.heartbeat_details.clone_from(&pending.heartbeat_details);
        self.last_failure.clone_from(&pending.last_failure);
        self.last_worker_identity.clone_from(&pending.last_worker_identity);
        self.last_attempt_complete_time = time(&pending.last_attempt_complete_time);
        self.last_attempt_reported = self.last_attempt_complete_time.is_some();
        if let Some(expiration) = time(&pending.expiration_time)
            && !self.schedule_to_close.is_zero()
        {
            // Pauses and resets move the start of this timeout.
            self.count_from(expiration - self.schedule_to_close);
        }
        if let Some(scheduled) = time(&pending.scheduled_time) {
            self.attempt_scheduled_time = scheduled;
        }
        let is_started = matches!(
            pending.state(),
            Phase::Started | Phase::CancelRequested | Phase::PauseRequested
        );
        self.started = time(&pending.last_started_time).filter(|_| is_started).map(|time| {
            // The attempt ends here with its timeout, unless somebody shows the other server's token.
            ActivityStarted {
                time,
                identity: pending.last_worker_identity.clone(),
                stamp: self.attempt.unsigned_abs(),
                ..ActivityStarted::default()
            }
        });
        // If the time has passed, the run's first wake-up offers the activity.
        self.backoff_until =
            (self.started.is_none() && self.attempt > 1).then_some(self.attempt_scheduled_time);
        self.paused = pending.paused.then(|| {
            let info = pending.pause_info.clone().unwrap_or_default();
            let at = time(&info.pause_time).unwrap_or(self.attempt_scheduled_time);
            match info.paused_by {
                Some(PausedBy::Rule(by)) => Pause::by_rule(at, &by.rule_id, by.identity, by.reason),
                Some(PausedBy::Manual(by)) => Pause {
                    time: at,
                    identity: by.identity,
                    reason: by.reason,
                    request_id: String::new(),
                },
                None => Pause { time: at, ..Pause::default() },
            }
        });
    }
}
