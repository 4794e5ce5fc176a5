//! Changes a run, and turns the change into rows to write, messages to other executions, and tasks to offer to workers.

use std::sync::Arc;

use bytes::Bytes;
use everspan_execution::{
    self as execution, Measurement, TaskChange, Transaction, Transition, invariants::HistoryEnd,
    state::failing::Review,
};
use everspan_proto::history::HistoryEvent;
use everspan_storage::Batch;
use everspan_types::{
    Offer, Result, Time, Usage,
    failure::FailureRecord,
    panics::{FatalSection, failpoint},
};
use everspan_visibility as visibility;

use crate::{
    decisions::{offers::Offers, warnings},
    outcome::{Effect, Outcome},
    rows::{history, keys, list_record},
    run::Run,
    shard::Shard,
    telemetry::closed_workflows::ClosedWorkflow,
    usage,
};

impl Run {
    /// Changes the run and adds the resulting rows and effects to `out`.
    pub(crate) fn change<T>(
        &mut self,
        shard: &mut Shard,
        now: Time,
        out: &mut Outcome,
        decide: impl FnOnce(&mut Transaction<'_>) -> Result<T>,
    ) -> Result<T> {
        let started = self.started_event(shard, false)?;
        self.change_with_first_event(shard, now, out, started, decide)
    }

    /// Like [`Run::change`], for a caller that has already read the run's first event.
    pub(crate) fn change_with_first_event<T>(
        &mut self,
        shard: &mut Shard,
        now: Time,
        out: &mut Outcome,
        started: Option<Arc<HistoryEvent>>,
        decide: impl FnOnce(&mut Transaction<'_>) -> Result<T>,
    ) -> Result<T> {
        let namespace = self.state.info.namespace;
        let (limits, concurrency) = (shard.limits_of(namespace), shard.gates.limits(namespace));
        let ctx = shard.ctx(now, namespace, &limits, &concurrency);
        let before = HistoryEnd::of(&self.state);
        let mut tx = Transaction::new(&mut self.state, ctx).with_first_event(started);
        let value = decide(&mut tx)?;
        failpoint("change", &tx.state().info.workflow_id);
        let mut transition = tx.finish();
        self.check_change(shard, (before, &transition), out)?;
        out.exceeded_limit = out.exceeded_limit.take().or(transition.exceeded_limit.take());
        let next = transition.next.take();
        self.record(shard, &transition, out);
        if let Some(next) = next {
            shard.store.index_requests(&self.state, &mut out.batch);
            let mut run = Run::new(next.state);
            run.record_new(shard, &next.transition, out);
            out.runs.push(run);
        }
        self.notify(shard, &transition, out);
        self.notify_updates(shard, &transition, out);
        self.answer_watchers(shard, now, out);
        self.drop_stale_pages();
        Ok(value)
    }

    /// Adds the measurements of a change to the metrics and the statistics, once `out` is committed.
    pub(super) fn record_measurements(&self, measurements: &[Measurement], out: &mut Outcome) {
        if !measurements.is_empty() {
            let info = &self.state.info;
            let name = info.namespace_name.clone();
            out.effects.push(Effect::Measured(info.namespace, name, measurements.into()));
        }
    }

    /// Records the first transition of a new workflow run like [`Run::record`], and makes the run the latest of its ID.
    pub(crate) fn record_new(&mut self, shard: &mut Shard, t: &Transition, out: &mut Outcome) {
        shard.record_start(&self.state, &mut out.batch);
        self.record(shard, t, out);
        let info = &self.state.info;
        let started = Measurement::RunStarted {
            workflow_type: info.workflow_type.clone(),
            is_retry: info.attempt > 1 || info.original_start_time.is_some(),
        };
        out.effects.push(Effect::Measured(
            info.namespace,
            info.namespace_name.clone(),
            [started].into(),
        ));
    }

    /// Turns a state transition of the run into rows to write, messages to send and tasks to offer, and adds them to
    /// `out`.
    pub(crate) fn record(&mut self, shard: &mut Shard, t: &Transition, out: &mut Outcome) {
        let run_id = self.id();
        self.record_measurements(&t.measurements, out);
        if t.is_soft {
            // A speculative workflow task is tracked in memory only, like the task itself.
            if !t.sent_tasks.is_empty() {
                shard.unconfirmed.record(&self.state, &t.sent_tasks, &mut Batch::default());
            }
            // Offers without a row have no place in the backlog. They are only in memory, like the
            // work they are for.
            let mut offers = Offers::after(&out.effects);
            for change in &t.tasks {
                match change {
                    TaskChange::Add(task) => {
                        offers.add(Offer { sequence: 0, ..self.offer(shard, task) });
                    }
                    TaskChange::Remove(task) => offers.withdraw(|| self.offer(shard, task)),
                    TaskChange::Keep(_) => {}
                }
            }
            return offers.put(out);
        }
        if t.closed && !self.state.is_standalone() {
            let failure = self.record_failure(&t.events);
            out.effects.push(Effect::Closed(ClosedWorkflow::new(&self.state.info, failure)));
        }
        for &(task, kind) in &t.timeouts {
            out.effects.push(Effect::TimedOut(self.state.info.namespace_name.clone(), task, kind));
        }
        // Most changes have no more rows.
        out.batch.ops.reserve(12);
        self.largest_events_bytes = self.largest_events_bytes.max(t.history.len());
        if let Some(first) = t.events.first() {
            if first.event_id == 1 && execution::may_repeat(&self.state) {
                // Later decisions of the same change may need it before its row can be read.
                self.started = Some(Arc::new(first.clone()));
            }
            let rows = history::rows(&t.events, &t.history);
            let end = t.events.last().map_or(first.event_id, |last| last.event_id + 1);
            self.recent_events.add(&rows, end);
            shard.store.chain_later(run_id, t.history.len());
            for (first_event_id, events) in rows {
                out.batch.put(keys::history(run_id, first_event_id), events);
            }
        }
        for attempt in &t.retried_attempts {
            shard.store.record_attempt_error(run_id, attempt, &mut out.batch);
        }
        if let Some(sampling) = shard.store.view.span_sampling() {
            self.record_spans(&shard.store, sampling, t, out);
        }
        self.record_tasks(shard, &t.tasks, t.had_speculative_task, out);
        shard.unconfirmed.record(&self.state, &t.sent_tasks, &mut out.batch);
        for message in &t.messages {
            shard.messages.post(&shard.store, message, out);
        }
        out.effects.extend(t.cancel_commands.iter().cloned().map(Effect::CancelAttempt));
        self.record_wake(shard, t.next_worker_check, &mut out.batch);
        let review = self.state.review();
        let may_have_other_waits = match review {
            Review::Unneeded => self.state.permits.touched_keys().next().is_some(),
            Review::Deferred => false,
            Review::Done => true,
        };
        let has_other_waits = may_have_other_waits
            && self.record.as_ref().is_some_and(|r| list_record::has_other_waits(r, &self.state));
        self.record_rows(shard, out);
        if has_other_waits {
            self.write_list_record(shard, &mut out.batch);
        } else {
            self.record_visibility(shard, t, &mut out.batch);
        }
        failpoint("recorded", self.workflow_id());
        if review != Review::Deferred {
            shard.summaries.stuck.record(&self.state, shard.store.view.protocol());
        }
        warnings::check(shard, &self.state.info, t);
        if t.closed {
            shard.store.seal_later(&self.state.info);
            self.recent_events.forget_earlier();
            if let Some(record) = &self.record {
                shard.store.notify_of_close(&self.state, record, &t.events, &mut out.batch);
            }
            shard.record_close(&self.state, &mut out.batch);
            shard.store.mark_pending(&self.state, &mut out.batch);
        }
    }

    /// If `events` end the run with a failure, stores its summary in the run's search attributes and returns it. Call
    /// it before the rows are written.
    pub(crate) fn record_failure(&mut self, events: &[HistoryEvent]) -> Option<FailureRecord> {
        let record = execution::failure_record(&self.state, events)?;
        record.add_to(&mut self.state.info.search_attributes);
        Some(record)
    }

    /// Writes the changed parts of the run's state.
    pub(crate) fn record_rows(&mut self, shard: &mut Shard, out: &mut Outcome) {
        let run_id = self.id();
        self.charge(shard, usage::of_run(&self.state.info));
        let rows = self.state.take_split_rows(&mut self.details);
        for (row, value) in rows {
            out.batch.set(keys::in_run(run_id, row), value.map(Bytes::from));
        }
    }

    /// Replaces this run's share in its namespace's usage totals (open runs and bytes) with `now`.
    pub(crate) fn charge(&mut self, shard: &mut Shard, now: Usage) {
        let _fatal = FatalSection::enter_for_change();
        failpoint("shared", self.workflow_id());
        let before = std::mem::replace(&mut self.counted, now);
        shard.summaries.usage.record(self.state.info.namespace, self.id(), before, now);
    }

    /// Writes and deletes the backlog rows of the run's waiting tasks, and offers the new tasks to brokers.
    pub(crate) fn record_tasks(
        &self,
        shard: &mut Shard,
        changes: &[TaskChange],
        had_speculative_task: bool,
        out: &mut Outcome,
    ) {
        let mut offers = Offers::after(&out.effects);
        for change in changes {
            self.record_task(shard, change, had_speculative_task, &mut out.batch, &mut offers);
        }
        offers.put(out);
    }

    fn record_task(
        &self,
        shard: &mut Shard,
        change: &TaskChange,
        had_speculative_task: bool,
        batch: &mut Batch,
        offers: &mut Offers,
    ) {
        let _fatal = FatalSection::enter_for_change();
        let info = &self.state.info;
        match change {
            TaskChange::Add(task) | TaskChange::Keep(task) => {
                shard.summaries.backlog.put_task((info.run_id, &info.workflow_id), task, batch);
                if matches!(change, TaskChange::Add(_)) {
                    offers.add(self.offer(shard, task));
                }
            }
            TaskChange::Remove(task) => {
                if had_speculative_task {
                    shard.summaries.backlog.delete_task_if_stored(
                        &shard.store.table,
                        info.run_id,
                        task,
                        batch,
                    );
                } else {
                    shard.summaries.backlog.delete_task(info.run_id, task, batch);
                }
                offers.withdraw(|| self.offer(shard, task));
            }
        }
    }

    /// Updates the run's wake-up row, which stores when the shard must next check the run's timers. While the run has
    /// tasks, the row stays when a deadline is postponed: the early wake-up finds nothing due and sets the next one.
    /// That is cheaper than a row for each deadline that never fires, and the checks of activities' workers rely on it.
    /// Without tasks the row moves, since the run may be idle for long. A closed run wakes up to be deleted, or to
    /// retry a callback.
    pub(crate) fn record_wake(
        &mut self,
        shard: &mut Shard,
        next_worker_check: Option<Time>,
        batch: &mut Batch,
    ) {
        let _fatal = FatalSection::enter_for_change();
        let stored = self.state.info.wake_at;
        let desired = if self.state.is_running() {
            let next =
                execution::next_deadline(&self.state).into_iter().chain(next_worker_check).min();
            let is_resting = self.state.info.workflow_task.is_none()
                && self.state.activities.is_empty()
                && self.state.schedule.is_none();
            match (stored, next) {
                _ if is_resting => next,
                (Some(at), None) => Some(at),
                (Some(at), Some(next)) if at <= next => Some(at),
                (_, next) => next,
            }
        } else {
            let next = execution::nexus::delivery::next_delivery(&self.state);
            let next = next.into_iter().chain(self.state.permit_deadline());
            shard.wakes.record_retention(&shard.store, self.state.info.namespace);
            self.retention_wake(shard, next_worker_check).into_iter().chain(next).min()
        };
        if desired != stored {
            shard.wakes.move_wake(&mut self.state.info, desired, batch);
        }
    }

    fn record_visibility(&mut self, shard: &mut Shard, t: &Transition, batch: &mut Batch) {
        let is_visible_change = self.record.is_none()
            || t.closed
            || self.record.as_ref().is_some_and(|r| list_record::is_outdated(r, &self.state))
            || t.events.iter().any(|e| list_record::is_visible(e.event_type()));
        if !is_visible_change {
            return;
        }
        self.write_list_record(shard, batch);
    }

    /// Writes the run's visibility record, which list and count queries read.
    pub(crate) fn write_list_record(&mut self, shard: &mut Shard, batch: &mut Batch) {
        let _fatal = FatalSection::enter_for_change();
        let mut new = list_record::record(&self.state);
        if self.state.schedule.is_some() {
            list_record::add_schedule_progress(&mut new, &self.state);
        }
        shard.store.lists.record_change(self.record.as_ref(), Some(&new));
        for (key, value) in visibility::change(keys::VISIBILITY, self.record.as_ref(), Some(&new)) {
            batch.set(key, value);
        }
        self.record = Some(new);
    }
}
