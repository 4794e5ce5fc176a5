//! Wakes a run at its deadline.

use everspan_execution as execution;
use everspan_types::{Time, panics::failpoint};

use crate::{
    outcome::Outcome,
    run::{Run, query::QueryStage},
    shard::Shard,
};

impl Run {
    /// Handles all timers that are due, in the run's state and for waiting callers.
    pub fn wake(&mut self, shard: &mut Shard, now: Time) -> Outcome {
        let mut out = Outcome::default();
        let is_due = |at: Option<Time>| at.is_some_and(|at| at <= now);
        let is_woken = is_due(self.state.info.wake_at);
        if shard.wakes.postpones(&shard.store, self.state.info.namespace, now) {
            // The wake-up row stays.
        } else if self.state.schedule.is_some() {
            if is_woken {
                failpoint("timer", self.workflow_id());
                self.wake_schedule(shard, now, &mut out);
            }
        } else if self.state.is_running()
            && (is_woken || is_due(execution::speculative_deadline(&self.state)))
        {
            // Reads before any change. If this fails, the wake-up row stays and fires again.
            if let Err(error) = self.started_event(shard, false) {
                tracing::error!(run_id = %self.id(), %error, "cannot process a run's due timers now");
                shard.wakes.wake_later(self.id(), now);
                return out;
            }
            if is_woken {
                // The wake-up row that fired is used up.
                shard.wakes.move_wake(&mut self.state.info, None, &mut out.batch);
            }
            let woken = self.change(shard, now, &mut out, |tx| {
                tx.wake();
                failpoint("timer", &tx.state().info.workflow_id);
                Ok(())
            });
            if woken.is_err() {
                // The wake-up row stays and fires again.
                out = Outcome::default();
                shard.wakes.wake_later(self.id(), now);
            }
            self.after_workflow_task_change();
        } else if !self.state.is_running() && (is_woken || self.wakes_too_late(shard)) {
            self.wake_closed(shard, now, &mut out);
        }
        self.expire_callers(shard, now, &mut out);
        out
    }

    /// Answers the long polls and queries on this run whose wait has timed out.
    pub(crate) fn expire_callers(&mut self, shard: &mut Shard, now: Time, out: &mut Outcome) {
        self.answer_describers(now, out);
        self.answer_watchers(shard, now, out);
        self.expire_waiters(shard, now, out);
        self.expire_update_waiters(shard, now, out);
        self.expire_sticky_queries(shard, now, out);
        self.expire_evictions(shard, now, out);
        self.refuse_queries_of_waiter(shard, now, out);
    }

    /// Answers all long polls for events, updates or changes, as if they had timed out.
    pub(crate) fn end_waits(&mut self, shard: &mut Shard, now: Time) -> Outcome {
        self.describers.iter_mut().for_each(|describer| describer.until = now);
        self.watchers.iter_mut().for_each(|watcher| watcher.deadline = now);
        self.waiters.iter_mut().for_each(|waiter| waiter.deadline = now);
        self.update_waiters.iter_mut().for_each(|waiter| waiter.until = now);
        let mut out = Outcome::default();
        self.answer_describers(now, &mut out);
        self.answer_watchers(shard, now, &mut out);
        self.expire_waiters(shard, now, &mut out);
        self.expire_update_waiters(shard, now, &mut out);
        out
    }

    /// Reloads this run's row after a reset of a later run changed it.
    pub fn refresh(&mut self, shard: &Shard) {
        match shard.store.load_any(self.id()) {
            Ok(Some(stored)) => self.state.info.reset_to = stored.state.info.reset_to,
            // The run is deleted and gets no more input.
            Ok(None) => {}
            Err(error) => {
                tracing::error!(run_id = %self.id(), %error, "a reset run cannot be read");
            }
        }
    }

    /// Keeps the unanswered queries of a finished workflow task for the next one.
    pub(crate) fn after_workflow_task_change(&mut self) {
        if self.state.started_workflow_task().is_none() {
            self.queries.shift(QueryStage::Attached, QueryStage::Buffered);
        }
    }
}
