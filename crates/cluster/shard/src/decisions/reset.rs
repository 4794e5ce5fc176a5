//! ResetWorkflowExecution: ends the current run and starts a new one from a point in its history,
//! or in that of an earlier run, all in one change. Large histories are first read in several steps.

use everspan_execution::{
    gate::fingerprint,
    reset::{ResetState, excluded_event_types, operations_after},
    state::{Info, ResetTo},
};
use everspan_proto::{
    enums::{EventType, ResetReapplyExcludeType as Exclude},
    history::HistoryEvent,
    workflowservice as api,
};
use everspan_types::{
    Error, Result, RunId, Time, concurrency::KnownLimits, size_limits::is_size_termination,
};

use crate::{
    call::{Reply, named_run::base_of},
    decisions::permits::limits_unknown,
    outcome::Outcome,
    reset_history::{RESET_BYTES_MAX, ResetHistory, ResetPoint, later_messages},
    rows::{history, keys, request::RequestKey},
    run::Run,
    shard::Shard,
    store::ShardStore,
    wait_checks::unchecked_runs::request_check,
};

impl Run {
    /// Resets the workflow. `self` is its latest run or, if that was deleted, the run whose history the reset copies.
    /// Returns no reply if more history has to be read first. The call must then be handled again.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the workflow cannot be reset to this point; `FAILED_PRECONDITION` if the request
    /// expects another latest run. Nothing changes then.
    pub(crate) fn reset(
        &mut self,
        shard: &mut Shard,
        now: Time,
        r: &api::ResetWorkflowExecutionRequest,
        if_latest_run: Option<&str>,
        out: &mut Outcome,
    ) -> Result<Option<Reply>> {
        let info = &self.state.info;
        // Other resets or starts may have replaced the run that this request began.
        if !r.request_id.is_empty()
            && let Some(begun) =
                self.find_request(shard, &RequestKey::Reset(r.request_id.clone()))?
        {
            return Ok(Some(reply(begun)));
        }
        let base_id = base_of(r)?.unwrap_or(info.run_id);
        let mut other = if base_id == info.run_id {
            None
        } else {
            Some(shard.store.load(self.key().with_run(base_id))?)
        };
        let base = other.as_ref().map_or(&self.state, |run| &run.state);
        // An imported run may have the request ID of its reset as that of its start.
        if !r.request_id.is_empty() && r.request_id == info.start_request_id {
            return Ok(Some(reply(info.run_id)));
        }
        if let Some(expected) = if_latest_run {
            // A failed run may outlive the completed run that replaced it.
            let latest = shard
                .store
                .current(info.namespace, &info.workflow_id)?
                .map(|_| info.run_id.to_string());
            if expected != latest.unwrap_or_default() {
                let reason = "another run of the workflow has begun, so nothing was reset";
                return Err(Error::FailedPrecondition(reason.into()));
            }
        }
        let from = r.workflow_task_finish_event_id;
        if from <= 1 || from >= base.info.next_event_id {
            return Err(Error::invalid(
                "Workflow task finish ID must be > 1 && <= workflow last event ID.",
            ));
        }
        let continues_terminated = from == base.info.next_event_id - 1
            && is_size_termination(&shard.store.event(base_id, from)?);
        if !continues_terminated && !begins_batch(&shard.store, base_id, from)? {
            return Err(Error::invalid(format!(
                "StateRebuilder unable to Rebuild mutable state to event ID: {}, version: 0, \
                 this event must be at the boundary",
                from - 1
            )));
        }
        let new_run = new_run_id(now, info.run_id, &base.info);
        let namespace = info.namespace;
        let (limits, concurrency) = (shard.limits_of(namespace), shard.gates.limits(namespace));
        if matches!(concurrency, KnownLimits::Unknown) {
            return Err(limits_unknown());
        }
        let configured = usize::try_from(shard.limits.history_bytes_max).unwrap_or(usize::MAX);
        let point = ResetPoint { base: base_id, from, excluded: excluded_event_types(r) };
        let (base_key, bytes_max) = (self.key().with_run(base_id), RESET_BYTES_MAX.max(configured));
        let Some(history) = shard.resets.read((&shard.store, now), base_key, &point, bytes_max)?
        else {
            return Ok(None);
        };
        let ResetHistory { rows, bytes, prefix, mut after, continued, signals, .. } = history;
        let ctx = shard.ctx(now, namespace, &limits, &concurrency);
        let mut begun = ResetState::new(ctx, base, new_run, &prefix, bytes, !continues_terminated)?;
        begun.keep_parent_of(&self.state);
        let child_checks = begun.child_checks(ctx);
        let operations = operations_after(r)?;
        for operation in &operations {
            let queue = self.state.workflow_queue();
            operation.check(&queue.name, |version| shard.store.routing.has(&queue, version))?;
        }
        let takes = |kind: Exclude| !point.excluded.contains(&(kind as i32));
        if takes(Exclude::Signal) || takes(Exclude::Update) {
            after.extend(later_messages(
                &shard.store,
                &base.info,
                &self.state,
                &continued,
                signals,
            )?);
        }
        // A trial, since the real start comes after this run's end.
        let (trial, transition) = begun.clone().begin(ctx, r, &after, &operations);
        if !trial.is_running() {
            return Err(Error::invalid(format!(
                "the new run would exceed a size limit, so nothing was reset: choose another point, or exclude \
                 signals and updates. {}",
                transition.exceeded_limit.unwrap_or_default()
            )));
        }
        drop((trial, transition));

        let is_of_other_chain = base.info.first_run_id != self.state.info.first_run_id;
        let begun = begun.with_permits(if base_id == self.id() {
            self.state.permits_for_own_reset()
        } else if is_of_other_chain {
            self.state.with_own_permits(base.ancestors_permits())
        } else {
            self.state.with_own_permits(self.state.ancestors_permits())
        });

        self.started_event(shard, false)?;

        // Nothing fails from here on.
        // The new run adopts its children before this run's close policies reach them.
        child_checks.iter().for_each(|check| shard.messages.post(&shard.store, check, out));
        let to = ResetTo { run_id: new_run, from_event_id: from };
        let own_to = (base_id == self.id()).then(|| to.clone());
        if self.state.is_running() {
            self.change(shard, now, out, |tx| {
                tx.terminate_for_reset(&r.reason, own_to);
                tx.leave_children_to(&begun);
                tx.forget_passed_permits();
                if is_of_other_chain {
                    tx.abandon_starters();
                }
                Ok(())
            })?;
            shard.store.index_requests(&self.state, &mut out.batch);
            if continued.last() == Some(&self.id()) {
                after.extend(self.pending_events(out));
            }
        } else if own_to.is_some() {
            self.state.info.reset_to = own_to;
            self.record_rows(shard, out);
        }
        if let Some(base) = &mut other {
            base.state.info.reset_to = Some(to);
            base.record_rows(shard, out);
        }
        for (first_event_id, raw) in rows {
            out.batch.put(keys::history(new_run, first_event_id), raw);
        }
        let ctx = shard.ctx(now, namespace, &limits, &concurrency);
        let (state, transition) = begun.begin(ctx, r, &after, &operations);
        // The base run has changed already.
        shard.alarm.check_new_run(&state).inspect_err(|_| shard.alarm.ends_term = true)?;
        let mut run = Run::new(state);
        run.record_new(shard, &transition, out);
        for id in run.state.started_operations() {
            request_check(&mut shard.store, &mut shard.messages, run.state.at_event(id), out);
        }
        run.request_lineage(shard, out);
        out.runs.push(run);
        Ok(Some(reply(new_run)))
    }

    /// The events that `out` is about to add to this run's history.
    fn pending_events(&self, out: &Outcome) -> Vec<HistoryEvent> {
        let rows = history::added_rows(&out.batch, self.id());
        rows.filter_map(|(_, raw)| history::decode_batch(raw).ok()).flatten().collect()
    }
}

/// True if event `id` would start a batch of events in the Temporal server, which makes it a valid reset point.
/// Temporal's batches equal ours, except for a speculative workflow task, which is written to history only when it
/// ends. In Temporal, the event that ends such a task starts another batch.
fn begins_batch(store: &ShardStore, run: RunId, id: i64) -> Result<bool> {
    if history::begins_row(&store.table, run, id)? {
        // Large batches have several rows.
        return Ok(!history::schedules_task(&store.event(run, id)?));
    }
    Ok(store.event(run, id - 1)?.event_type() == EventType::WorkflowTaskStarted)
}

/// Derives the ID of the run that a reset starts. It also depends on the previous reset of the run being reset
/// (`base`), because a run whose successor is deleted can be reset twice in one millisecond.
fn new_run_id(now: Time, latest: RunId, base: &Info) -> RunId {
    let previous = base.reset_to.as_ref().map_or(RunId::FIRST, |to| to.run_id);
    let ids = [base.run_id, previous].map(|id| id.0.into_bytes());
    RunId::derive(now, latest, fingerprint(ids.as_flattened()))
}

fn reply(run: RunId) -> Reply {
    Reply::ResetWorkflowExecution(Box::new(api::ResetWorkflowExecutionResponse {
        run_id: run.to_string(),
    }))
}
