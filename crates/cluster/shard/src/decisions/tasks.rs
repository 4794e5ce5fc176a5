//! Hands the tasks of a run to workers.

use everspan_execution::state::sent_task::SentTask;
use everspan_proto::history::HistoryEvent;
use everspan_types::{Error, Poller, Result, StartedTask, TaskRef, Time};

use crate::{
    call::CallId,
    outcome::{Effect, Outcome},
    run::{Run, query::QueryStage, waiters::HeldStart},
    shard::Shard,
};

/// Context of a task start: the shard, the worker that takes the task, and the outcome to fill.
pub(crate) struct TaskCx<'t> {
    pub(crate) shard: &'t mut Shard,
    pub(crate) now: Time,
    pub(crate) poller: &'t Poller,
    pub(crate) out: &'t mut Outcome,
}

impl Run {
    /// Hands a task to a worker.
    pub fn start_task(
        &mut self,
        shard: &mut Shard,
        now: Time,
        id: CallId,
        task: &TaskRef,
        poller: &Poller,
    ) -> Outcome {
        self.start_task_after(Outcome::default(), shard, now, id, task, poller)
    }

    /// Like [`Run::start_task`], but appends to the outcome of an earlier change.
    pub(crate) fn start_task_after(
        &mut self,
        earlier: Outcome,
        shard: &mut Shard,
        now: Time,
        id: CallId,
        task: &TaskRef,
        poller: &Poller,
    ) -> Outcome {
        shard.unconfirmed.response = poller.response;
        let start = |shard: &mut Shard| self.hand_out(earlier, shard, now, id, task, poller);
        shard.on_behalf_of(poller.principal.clone(), start)
    }

    /// True if `task` is the run's current, non-speculative workflow task, and can start at once: it needs no
    /// concurrency permit, and no worker must first drop the run from its cache.
    pub(crate) fn is_ready_to_start(&self, shard: &Shard, now: Time, task: &TaskRef) -> bool {
        let (state, info) = (&self.state, &self.state.info);
        let TaskRef::Workflow { stamp, .. } = task else { return false };
        info.workflow_task.as_ref().is_some_and(|own| own.stamp == *stamp && !own.is_speculative)
            && state.is_running()
            && self.held_starts.is_empty()
            && state.confirmation_deadline(task).is_none()
            && state.is_permitted(&shard.gates.limits(info.namespace), task, now)
            && !self.last_rewind(shard).is_some_and(|rewind| rewind.affects(now, self.id()))
    }

    fn hand_out(
        &mut self,
        mut out: Outcome,
        shard: &mut Shard,
        now: Time,
        id: CallId,
        task: &TaskRef,
        poller: &Poller,
    ) -> Outcome {
        if shard.wait_checks.rewinds.last.is_some()
            && shard.store.view.awaits_erasure(self.state.info.namespace, self.id())
        {
            out.effects.push(Effect::Task(id, Err(self.key().not_found())));
            return out;
        }
        let mut taking = TaskCx { shard, now, poller, out: &mut out };
        if let Err(error) = self.require_permits(&mut taking, task) {
            out.effects.push(Effect::Task(id, Err(error)));
            return out;
        }
        if let Some(until) = self.state.confirmation_deadline(task) {
            self.held_starts.push(HeldStart {
                call: id,
                task: task.clone(),
                poller: poller.clone(),
                until,
            });
            return out;
        }
        if let Some(rewind) = self.last_rewind(taking.shard)
            && let Some(eviction) = self.evict_before(&taking, rewind, task).transpose()
        {
            out.effects.push(Effect::Task(id, eviction));
            return out;
        }
        let started = match task {
            TaskRef::Workflow { stamp, .. } => {
                let started = self.start_workflow_task(&mut taking, *stamp);
                self.reoffer_if_wrong_version(taking, started, task)
            }
            TaskRef::Activity { scheduled_event_id, stamp } => {
                let started = self.start_activity(&mut taking, *scheduled_event_id, *stamp);
                self.reoffer_if_wrong_version(taking, started, task)
            }
            TaskRef::Query { query_id } => self.take_query(taking.shard, *query_id, poller),
            TaskRef::Nexus { scheduled_event_id, stamp, .. } => {
                self.start_nexus_task(taking, *scheduled_event_id, *stamp)
            }
        };
        let started =
            out.exceeded_limit.clone().map_or(started, |reason| Err(Error::not_found(reason)));
        out.effects.push(Effect::Task(id, started));
        out
    }

    fn start_workflow_task(&mut self, taking: &mut TaskCx<'_>, stamp: u32) -> Result<StartedTask> {
        let TaskCx { shard, now, poller, out } = taking;
        let is_sticky = self.state.info.workflow_task.as_ref().is_some_and(|t| t.is_sticky);
        let was_started = self.state.started_workflow_task().is_some();
        self.change(shard, *now, out, |tx| tx.start_workflow_task(stamp, poller))?;
        if !was_started {
            // A repeated poll gets only the queries that it got before. Its history lacks newer
            // events, which a later query must see.
            self.queries.shift(QueryStage::Buffered, QueryStage::Attached);
        }
        let task = self.workflow_task(shard, is_sticky, out)?;
        Ok(StartedTask::Workflow(Box::new(task)))
    }

    fn start_activity(
        &mut self,
        taking: &mut TaskCx<'_>,
        scheduled_event_id: i64,
        stamp: u32,
    ) -> Result<StartedTask> {
        // Reads before the change, so a failed read leaves the activity as it was.
        let event = self.event(taking.shard, scheduled_event_id)?;
        self.upgrade_before(taking, scheduled_event_id, stamp)?;
        self.pause_before(taking, scheduled_event_id, stamp)?;
        let TaskCx { shard, now, poller, out } = taking;
        let taken =
            self.change(shard, *now, out, |t| t.start_activity(scheduled_event_id, stamp, poller))?;
        Ok(StartedTask::Activity(Box::new(self.activity_task(event, taken.activity)?)))
    }

    pub(crate) fn event(&self, shard: &Shard, id: i64) -> Result<HistoryEvent> {
        match self.recent_events.event(id)? {
            Some(event) => Ok(event),
            None => shard.store.event(self.id(), id),
        }
    }

    /// Offers a task again that has not reached its worker, or may not have. See [`crate::unconfirmed_tasks`].
    pub(crate) fn recover_task(&mut self, shard: &mut Shard, now: Time, task: SentTask) -> Outcome {
        let (key, mut out) = ((self.id(), task), Outcome::default());
        let Some(is_unsent) = shard.unconfirmed.is_unsent(key) else { return out };
        let (workflow_id, run_id) = (self.workflow_id().to_owned(), self.id());
        match self.change(shard, now, &mut out, |tx| tx.recover_task(task, is_unsent)) {
            Ok(()) => {
                let namespace = &self.state.info.namespace_name;
                tracing::info!(namespace, workflow_id, %run_id, may_have_arrived = !is_unsent,
                    "a task that was lost on its way to a worker is offered again");
                self.after_workflow_task_change();
            }
            Err(Error::NotFound(_)) => shard.unconfirmed.confirm(key),
            Err(Error::FailedPrecondition(_)) => shard.unconfirmed.record_stuck(&self.state, task),
            Err(error) => tracing::warn!(%run_id, %error, "a lost task cannot be recovered now"),
        }
        out
    }

    /// Moves a task to the normal queue, since no worker takes it from the sticky queue.
    pub fn sticky_unavailable(&mut self, shard: &mut Shard, now: Time, task: &TaskRef) -> Outcome {
        let mut out = Outcome::default();
        match task {
            TaskRef::Workflow { stamp, .. } => {
                let moved = self.change(shard, now, &mut out, |tx| {
                    tx.leave_sticky_queue(*stamp);
                    Ok(())
                });
                if let Err(error) = moved {
                    tracing::warn!(run_id = %self.id(), %error, "cannot move a workflow task off its sticky queue");
                }
            }
            TaskRef::Query { query_id } => self.offer_query_normally(shard, *query_id, &mut out),
            TaskRef::Activity { .. } | TaskRef::Nexus { .. } => {}
        }
        out
    }
}
