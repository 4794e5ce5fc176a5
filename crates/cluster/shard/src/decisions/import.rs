//! Imports runs from other servers in steps. `everspan_execution::import` applies each step to the state.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use everspan_execution::{
    State,
    import::begins_batch,
    state::import::{ImportStage, RunMode},
};
use everspan_proto::{
    enums::WorkflowExecutionStatus,
    history::{History, HistoryEvent},
    workflowservice::DescribeWorkflowExecutionResponse,
};
use everspan_types::{Error, Result, Time, concurrency::KnownLimits, rpc::RpcEffect};
use prost::Message;

use crate::{
    call::{
        Call, CallId,
        import::{ImportCall, ImportProgress, ImportStep},
    },
    decisions::permits::limits_unknown,
    outcome::{Effect, Outcome},
    rows::{
        history,
        keys::{self, Current},
    },
    run::Run,
    run_key::RunKey,
    shard::Shard,
    usage,
};

fn id_in_use(workflow_id: &str, open: &Current) -> Error {
    Error::FailedPrecondition(format!(
        "the workflow ID {workflow_id:?} already has the open run {} on this server",
        open.run_id
    ))
}

/// Creates an imported run from the first events of its history.
///
/// # Errors
/// `FAILED_PRECONDITION` if the workflow ID has an open run, `INVALID_ARGUMENT` for events that this server cannot
/// take.
pub(crate) fn begin_import(
    shard: &mut Shard,
    id: CallId,
    call: &ImportCall,
) -> Result<(Run, Outcome)> {
    let ImportCall { run: of, step: ImportStep::Events { history, is_closed, .. } } = call else {
        return Err(Error::internal("the first request of an import must contain history events"));
    };
    let current = shard.store.current(of.namespace, &of.workflow_id)?;
    if let Some(open) = current.as_ref().filter(|c| c.is_running() && !is_closed) {
        return Err(id_in_use(&of.workflow_id, open));
    }
    let mut run = Run::new(State::for_import(of.clone()));
    let mut out = Outcome::default();
    // The run counts as open from its first row on.
    let open = usage::of_run(&run.state.info).open;
    run.import_events(shard, history, &mut out)?;
    shard.summaries.open_runs.delta += open;
    if *is_closed {
        shard.store.index_run(&run.state.info);
    } else {
        // Nobody else can use the workflow ID from now on.
        shard.store.index_predecessor(&run.state.info, &mut out.batch);
        shard.store.record_current(&run.state, &mut out.batch);
    }
    run.record_import(shard, false, &mut out);
    out.effects.push(Effect::Imported(id, Ok(ImportProgress::of(&run.state))));
    Ok((run, out))
}

impl Run {
    /// Does a step of the run's import.
    pub(crate) fn import(
        &mut self,
        shard: &mut Shard,
        now: Time,
        id: CallId,
        call: &ImportCall,
    ) -> Outcome {
        let mut out = Outcome::default();
        let done =
            self.check_source(call).and_then(|()| self.do_import(shard, now, &call.step, &mut out));
        match done {
            Ok(()) if self.is_deleted => {
                out.effects.push(Effect::Imported(id, Ok(ImportProgress::not_found())));
            }
            Ok(()) => {
                out.effects.push(Effect::Imported(id, Ok(ImportProgress::of(&self.state))));
            }
            Err(error) => {
                out = Outcome::default();
                out.effects.push(Effect::Imported(id, Err(error)));
            }
        }
        out
    }

    /// Refuses changes by a file import to a run that is being migrated here. The source server may have ended that run
    /// already.
    fn check_source(&self, call: &ImportCall) -> Result<()> {
        let is_change_by_file = call.run.source.is_empty() && call.step != ImportStep::Describe;
        match self.state.import.as_ref().filter(|i| is_change_by_file && !i.source.is_empty()) {
            Some(import) => Err(Error::FailedPrecondition(format!(
                "the run is being migrated from {}, so a file import cannot change it",
                import.source
            ))),
            None => Ok(()),
        }
    }

    fn do_import(
        &mut self,
        shard: &mut Shard,
        now: Time,
        step: &ImportStep,
        out: &mut Outcome,
    ) -> Result<()> {
        let info = &self.state.info;
        let current = shard.store.current(info.namespace, &info.workflow_id)?;
        let was_latest = current.as_ref().is_some_and(|current| current.run_id == info.run_id);
        let is_latest = match current {
            _ if *step == ImportStep::KeepReplaced => false,
            Some(current) => was_latest || self.succeeds(shard, &current, step)?,
            None => !matches!(step, ImportStep::Events { .. }),
        };
        match step {
            ImportStep::Describe | ImportStep::ExportStandalone | ImportStep::Standalone(_) => {
                return Ok(());
            }
            ImportStep::Events { first_event_id, history, .. } => {
                if *first_event_id != self.state.info.next_event_id {
                    // The caller learns which events are missing.
                    return Ok(());
                }
                self.import_events(shard, history, out)?;
            }
            ImportStep::Complete { description, parent_run_id } => {
                let description = DescribeWorkflowExecutionResponse::decode(description.clone())
                    .map_err(|e| {
                        Error::invalid(format!("cannot decode the run's description: {e}"))
                    })?;
                let keys = self.fixed_keys(shard)?;
                self.state.complete_import(&description, *parent_run_id)?;
                self.claim_imported_permits(shard, &keys, out);
            }
            ImportStep::Keep | ImportStep::KeepReplaced => {
                self.state.keep_import(now)?;
                if was_latest && !is_latest {
                    out.batch.delete(keys::current(self.state.info.namespace, self.workflow_id()));
                }
                self.state.index_mode();
                if self.state.is_from_file() && self.state.info.close_time.is_some() {
                    self.check_relatives(shard, out);
                }
                if !is_latest && !self.state.is_from_file() && self.state.info.close_time.is_some()
                {
                    shard.store.index_requests(&self.state, &mut out.batch);
                }
                self.release_all_permits(shard, out);
                // No change follows that would do it.
                self.state.index_priority();
                shard.store.mark_pending(&self.state, &mut out.batch);
            }
            ImportStep::Begin => self.begin_import(shard, now, out)?,
            ImportStep::Return => self.change(shard, now, out, |tx| tx.return_import())?,
            ImportStep::Discard => {
                if self.state.mode().rules().advances && !self.state.only_shows_file() {
                    return Err(Error::FailedPrecondition(
                        "the imported run has already resumed on this server".into(),
                    ));
                }
                shard.store.record_erasure(&self.state, now, &mut out.batch)?;
                return self.purge(shard, out);
            }
        }
        self.record_import(shard, is_latest, out);
        Ok(())
    }

    /// True if this step makes a run from a file replace `current` as the latest run of its workflow ID. That happens
    /// only once its history is complete, so a failed import changes nothing. Files may come in any order.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the run is to begin, and `current` is open.
    fn succeeds(&self, shard: &Shard, current: &Current, step: &ImportStep) -> Result<bool> {
        let state = &self.state;
        if !state.is_from_file() || state.mode().rules().advances {
            return Ok(false);
        }
        match step {
            ImportStep::Complete { .. } if state.info.close_time.is_none() => {
                match current.is_running() {
                    true => Err(id_in_use(self.workflow_id(), current)),
                    false => Ok(true),
                }
            }
            ImportStep::Keep => {
                let other = shard.store.find(RunKey { run_id: current.run_id, ..self.key() })?;
                Ok(other
                    .is_some_and(|o| o.state.only_shows_file() && state.is_later_than(&o.state)))
            }
            _ => Ok(false),
        }
    }

    /// Activates a completely imported run, so that it continues on this server.
    fn begin_import(&mut self, shard: &mut Shard, now: Time, out: &mut Outcome) -> Result<()> {
        // No later change has the run claim permits under the active limits.
        if !self.state.mode().rules().advances
            && shard.gates.limits(self.state.info.namespace) == KnownLimits::Unknown
        {
            return Err(limits_unknown());
        }
        let ids = match self.state.info.close_time {
            Some(_) => vec![self.state.info.next_event_id - 1],
            None => self.state.unanswered_requests(),
        };
        let events = ids.into_iter().map(|id| self.event(shard, id));
        let events: Vec<HistoryEvent> = events.collect::<Result<_>>()?;
        let keys = self.fixed_keys(shard)?;
        let has_begun = self.state.mode().rules().advances;
        self.change(shard, now, out, |tx| tx.begin_import(&events, &keys))?;
        if !has_begun {
            self.request_lineage(shard, out);
            self.check_relatives(shard, out);
        }
        shard.store.mark_pending(&self.state, &mut out.batch);
        Ok(())
    }

    /// Activates a completely imported run, because a related run is already active and has sent it a message. Returns
    /// false if the run is not ready, and so cannot take messages.
    pub(crate) fn begin_for_message(
        &mut self,
        shard: &mut Shard,
        now: Time,
        out: &mut Outcome,
    ) -> Result<bool> {
        let stage = self.state.import.as_ref().map(|import| import.stage);
        if stage != Some(ImportStage::Ready) {
            return Ok(false);
        }
        self.begin_import(shard, now, out)?;
        self.record_import(shard, false, out);
        Ok(true)
    }

    fn import_events(&mut self, shard: &mut Shard, raw: &Bytes, out: &mut Outcome) -> Result<()> {
        let events = history::decode_batch(raw).map_err(|e| Error::invalid(e.to_string()))?;
        let before = usage::of_run(&self.state.info).open;
        let limits = shard.limits_of(self.state.info.namespace);
        self.state.import_events(&events, raw.len(), &limits)?;
        shard.summaries.open_runs.delta += usage::of_run(&self.state.info).open - before;
        self.record_failure(&events);
        shard.store.chain_later(self.id(), raw.len());
        let mut rest = events;
        while !rest.is_empty() {
            let end = rest.iter().skip(1).position(begins_batch).map_or(rest.len(), |at| at + 1);
            let next = rest.split_off(end);
            let batch = History { events: rest };
            let encoded = Bytes::from(batch.encode_to_vec());
            for (first_event_id, row) in history::rows(&batch.events, &encoded) {
                out.batch.put(keys::history(self.id(), first_event_id), row);
            }
            rest = next;
        }
        Ok(())
    }

    /// Writes the rows of the run that a step of its import may have changed.
    fn record_import(&mut self, shard: &mut Shard, is_latest: bool, out: &mut Outcome) {
        if is_latest {
            if self.state.mode() == RunMode::Copy {
                // The workflow ID stays free.
                let status = WorkflowExecutionStatus::Terminated;
                shard.store.record_current_as(&self.state, status as i32, &mut out.batch);
            } else {
                shard.store.record_current(&self.state, &mut out.batch);
            }
        }
        self.record_wake(shard, None, &mut out.batch);
        self.record_rows(shard, out);
        self.write_list_record(shard, &mut out.batch);
    }

    /// Checks that a call is allowed on a run that is still being imported, or is a read-only import.
    ///
    /// # Errors
    /// `UNAVAILABLE` while the run is being migrated here, so that clients retry. `FAILED_PRECONDITION` for a change of
    /// a read-only import.
    pub(crate) fn check_begun(&self, call: &Call) -> Result<()> {
        let rules = self.state.mode().rules();
        let Some(import) = self.state.import.as_ref().filter(|_| !rules.advances) else {
            return Ok(());
        };
        let is_free = match call {
            Call::RespondQueryTaskCompleted(_) | Call::DeleteWorkflowExecution(_) => true,
            // A long poll on a run that is being imported waits until the run begins.
            call => {
                call.is_read() || (rules.answers_queries && call.rpc().effect == RpcEffect::Reads)
            }
        };
        if is_free {
            return Ok(());
        }
        let id = self.workflow_id();
        Err(match self.state.mode() == RunMode::Copy {
            true => Error::FailedPrecondition(format!(
                "the workflow {id:?} is a read-only import that does not run: it can be read, queried and deleted"
            )),
            false => Error::unavailable(format!(
                "the workflow {id:?} is still being migrated to this server from {}",
                import.source
            )),
        })
    }
}
