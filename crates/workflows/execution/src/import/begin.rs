//! Activates an imported run on this server, or suspends it again so that it can return to the old server.

use everspan_proto::history::HistoryEvent;
use everspan_types::{Error, Result, Time};

use crate::{
    message::{Body, Message},
    permits::FixedKeys,
    state::{
        Activity, State,
        import::ImportStage,
        nexus::{Operation, Phase},
        registry::Registry,
    },
    transaction::{TaskChange, Transaction, waiting_tasks},
};

impl State {
    /// True if the imported run has begun here, and nothing has changed it since.
    #[must_use]
    pub fn is_untouched(&self) -> bool {
        let Some(ImportStage::Begun { at, next_event_id }) = self.import.as_ref().map(|i| i.stage)
        else {
            return false;
        };
        let is_later = |time: Option<Time>| time.is_some_and(|time| time > at);
        let is_tried = |activity: &Activity| {
            is_later(activity.started.as_ref().map(|started| started.time))
                || (activity.last_attempt_reported && is_later(activity.last_attempt_complete_time))
        };
        self.info.next_event_id == next_event_id
            && self.started_workflow_task().is_none_or(|task| !is_later(task.started_time))
            && self.buffered.is_empty()
            && !self.activities.values().any(is_tried)
    }
}

impl Transaction<'_> {
    /// Activates an imported run that is ready. `events` are those of [`State::unanswered_requests`], or the last event
    /// of a closed run. Deadlines that passed during the import are due immediately. The call is idempotent.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the run is not ready.
    pub fn begin_import(&mut self, events: &[HistoryEvent], keys: &FixedKeys) -> Result<()> {
        let needs_workflow_task = match self.state.import.as_ref() {
            Some(import) if import.stage == ImportStage::Ready => import.needs_workflow_task,
            Some(import) if matches!(import.stage, ImportStage::Begun { .. }) => {
                self.is_soft = true;
                return Ok(());
            }
            _ => {
                return Err(Error::FailedPrecondition(
                    "the imported run is not ready to resume".into(),
                ));
            }
        };
        if self.state.info.close_time.is_some() {
            *self.state.import = None;
            self.notify_of_earlier_close(events);
            return Ok(());
        }
        if self.state.import.as_ref().is_some_and(|import| import.source.is_empty()) {
            self.restart_schedule_to_start();
        }
        self.messages.extend(self.state.claim_imported_permits(self.ctx.concurrency, keys));
        self.mark_begun();
        // From now on, others are notified when it closes.
        self.was_running = true;
        self.state.registry = Registry::default();
        self.state.restore_registry();
        self.update_pause_attribute();
        if self.state.is_paused() {
            let waiting = self.state.activities.iter().filter(|(_, a)| a.started.is_none());
            let ids: Vec<i64> = waiting.map(|(id, _)| *id).collect();
            ids.into_iter().for_each(|id| self.withhold_activity(id));
        }
        for event in events {
            self.repeat_request(event);
        }
        self.offer_imported();
        self.review_permits();
        if self.state.info.workflow_task.is_none() && needs_workflow_task {
            let is_first = self.state.info.workflow_task_stamp == 0;
            let starts_at = self.state.info.execution_time;
            if is_first && starts_at > self.ctx.now {
                self.state.info.first_task_at = Some(starts_at);
            } else {
                self.schedule_next_workflow_task();
            }
        }
        self.mark_begun();
        Ok(())
    }

    /// Restarts the schedule-to-start timeouts of waiting activities, because a history file does not show whether a
    /// worker took them in time. Activities without such a timeout of their own keep their times, which order the
    /// queue.
    fn restart_schedule_to_start(&mut self) {
        let timed = self.state.activities.values().filter(|a| {
            a.is_due()
                && !a.schedule_to_start.is_zero()
                && a.schedule_to_start != a.schedule_to_close
        });
        let ids: Vec<i64> = timed.map(|a| a.scheduled_event_id).collect();
        for id in ids {
            if let Some(activity) = self.state.activities.get_mut(&id) {
                activity.attempt_scheduled_time = self.ctx.now;
            }
        }
    }

    fn mark_begun(&mut self) {
        let (at, next_event_id) = (self.ctx.now, self.state.info.next_event_id);
        if let Some(import) = &mut *self.state.import {
            import.stage = ImportStage::Begun { at, next_event_id };
        }
    }

    /// Reports this child's close to its parent, for a child that closed on the old server when its parent no longer
    /// ran there.
    fn notify_of_earlier_close(&mut self, events: &[HistoryEvent]) {
        let info = &self.state.info;
        let (Some(parent), Some(event)) = (info.parent.clone(), events.last()) else { return };
        if !info.new_run_id.is_empty() {
            return;
        }
        let (first_run_id, run_id) = (info.first_run_id, info.run_id);
        let body = Body::ChildClosed { first_run_id, run_id, event: Box::new(event.clone()) };
        let sender = self.as_sender(parent.initiated_event_id);
        self.messages.push(Message {
            namespace: parent.namespace,
            workflow_id: parent.workflow_id,
            run_id: Some(parent.run_id),
            sender,
            body,
        });
    }

    /// Offers the run's waiting tasks and Nexus requests to workers.
    fn offer_imported(&mut self) {
        let tasks = waiting_tasks(self.state);
        self.tasks.extend(tasks.into_iter().map(TaskChange::Add));
        let is_due = |o: &&Operation| o.request().is_some_and(|r| r.phase == Phase::Resting);
        let operations = self.state.nexus.values().filter(is_due);
        let ids: Vec<i64> = operations.map(|o| o.scheduled_event_id).collect();
        for id in ids {
            self.offer_nexus(id);
        }
    }

    /// Suspends a run that began here and has not changed since, so that it can continue on the old server. The call is
    /// idempotent.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if something has happened to the run here.
    pub fn return_import(&mut self) -> Result<()> {
        match self.state.import.as_ref().map(|import| import.stage) {
            Some(ImportStage::Ready) => {
                self.is_soft = true;
                return Ok(());
            }
            Some(ImportStage::Begun { .. }) if self.state.is_untouched() => {}
            _ => {
                return Err(Error::FailedPrecondition(
                    "the run has made progress on the new server".into(),
                ));
            }
        }
        // It continues on another server, so nobody may be notified of a close.
        self.was_running = false;
        self.withdraw_all();
        if let Some(import) = &mut *self.state.import {
            import.stage = ImportStage::Ready;
        }
        Ok(())
    }
}
