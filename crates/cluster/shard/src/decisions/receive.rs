//! Handles messages from other executions.

use std::sync::Arc;

use everspan_execution::{
    self as execution, Start, Transaction,
    message::{Body, Message},
    state::versioning::InheritedVersion,
};
use everspan_types::{Error, Result, RunId, Time};

use crate::{
    call::start::TERMINATE_IF_RUNNING, decisions::new_run::begin_run_for, outcome::Outcome,
    run::Run, shard::Shard,
};

/// Starts a child, or a schedule's workflow, as `new_run`, and notifies its parent.
///
/// # Errors
/// `INVALID_ARGUMENT` for invalid settings, although the parent's shard has already checked
/// them.
pub fn start_child(
    shard: &mut Shard,
    now: Time,
    new_run: RunId,
    message: &Message,
) -> Result<Outcome> {
    let mut out = Outcome::default();
    let run = begin_child(shard, now, new_run, message, &mut out)?;
    out.runs.push(run);
    shard.messages.post(&shard.store, &message.started_answer(new_run), &mut out);
    Ok(out)
}

/// Starts a child without notifying its parent, so that a later failure leaves no trace.
fn begin_child(
    shard: &mut Shard,
    now: Time,
    new_run: RunId,
    message: &Message,
    out: &mut Outcome,
) -> Result<Run> {
    let sender = message.sender.clone();
    let (mut inherited, mut ahead) = (InheritedVersion::default(), None);
    let (request, parent, schedule) = match &message.body {
        Body::StartChild { request, root } => (request, Some((sender, root.clone())), None),
        Body::StartVersionedChild { request, root, inherited: from } => {
            inherited.clone_from(from);
            (request, Some((sender, root.clone())), None)
        }
        Body::StartChildAhead { request, root, inherited: from, time_skipping } => {
            inherited.clone_from(from);
            ahead = Some(*time_skipping);
            (request, Some((sender, root.clone())), None)
        }
        Body::StartDescendant { request, root, inherited: from, time_skipping, .. } => {
            inherited.clone_from(from);
            ahead = *time_skipping;
            (request, Some((sender, root.clone())), None)
        }
        Body::StartScheduled { request } => (request, None, Some(sender)),
        _ => {
            return Err(Error::internal(format!(
                "{} cannot start a child workflow",
                message.name()
            )));
        }
    };
    let start = Start {
        namespace: message.namespace,
        run_id: new_run,
        request,
        signal: None,
        parent,
        chain: None,
        inherited,
        time_skipping: ahead,
    };
    let mut run = begin_run_for(shard, now, start, schedule, out)?;
    if let Body::StartDescendant { ancestry, .. } = &message.body {
        *run.state.ancestry = ancestry.to_vec();
        run.record_rows(shard, out);
    }
    Ok(run)
}

/// Handles a message whose target run does not exist or cannot take it. Sends a negative answer, or redirects the
/// message to the latest run.
pub fn receive_without_run(shard: &mut Shard, message: &Message) -> Outcome {
    let mut out = Outcome::default();
    if shard.gates.is_for_orphan(&shard.store, message) {
        return out;
    }
    let answer = if message.start().is_some() {
        Some(message.not_started())
    } else {
        message.to_latest_run().or_else(|| message.not_found())
    };
    if let Some(answer) = answer {
        shard.messages.post(&shard.store, &answer, &mut out);
    }
    out
}

impl Run {
    /// Handles a message from another execution.
    ///
    /// # Errors
    /// If rows cannot be read. Nothing changes then.
    pub fn receive(&mut self, shard: &mut Shard, now: Time, message: &Message) -> Result<Outcome> {
        if let Some(outcome) = self.receive_about_permits(shard, now, message) {
            return outcome;
        }
        if let Some(outcome) = self.receive_about_waits(shard, now, message) {
            return outcome;
        }
        if self.state.schedule.is_some() {
            return Ok(self.receive_as_schedule(shard, now, message));
        }
        let is_of_nexus = matches!(message.body, Body::Complete(_) | Body::CompleteAnswer { .. });
        if self.state.is_standalone() && !is_of_nexus {
            return Ok(receive_without_run(shard, message));
        }
        if let Body::WatchScheduled { first_run_id } = message.body {
            return self.watch_for_schedule(shard, now, message, first_run_id);
        }
        let mut out = Outcome::default();
        // Any namespace can send a completion. Only one that the run waits for may begin it.
        let is_stray = |state: &execution::State| match &message.body {
            Body::Complete(done) => state.nexus.values().all(|o| o.request_id != done.request_id),
            _ => false,
        };
        if !self.state.mode().rules().advances
            && (is_stray(&self.state) || !self.begin_for_message(shard, now, &mut out)?)
        {
            return Ok(receive_without_run(shard, message));
        }
        let id = message.sender.initiated_event_id;
        if let Some(to) =
            self.state.info.reset_to.as_ref().filter(|to| {
                message.is_answer() && id < to.from_event_id && !self.state.is_running()
            })
        {
            // The run that continued this one has the related events.
            shard.messages.post(
                &shard.store,
                &Message { run_id: Some(to.run_id), ..message.clone() },
                &mut out,
            );
            return Ok(out);
        }
        let mut record =
            |run: &mut Run, shard: &mut Shard, change: &dyn Fn(&mut Transaction<'_>)| {
                run.change(shard, now, &mut out, |tx| {
                    change(tx);
                    Ok(())
                })
            };
        match &message.body {
            Body::ChildStarted { run_id, header } => {
                record(self, shard, &|t| t.child_started(id, *run_id, header.clone()))?;
                return Ok(out);
            }
            Body::ChildNotStarted { cause } => {
                record(self, shard, &|t| t.child_not_started(id, *cause))?;
                return Ok(out);
            }
            Body::ChildClosed { first_run_id, run_id, event } => {
                record(self, shard, &|t| {
                    t.child_closed(id, *first_run_id, *run_id, event);
                })?;
                return Ok(out);
            }
            Body::SignalAnswer { failed } => {
                record(self, shard, &|t| t.signal_answered(id, *failed))?;
                return Ok(out);
            }
            Body::CancelAnswer { failed } => {
                record(self, shard, &|t| t.cancel_answered(id, *failed))?;
                return Ok(out);
            }
            Body::StartChild { request, .. }
            | Body::StartVersionedChild { request, .. }
            | Body::StartChildAhead { request, .. }
            | Body::StartDescendant { request, .. }
            | Body::StartScheduled { request } => {
                if let Some(first) = self.chain_started_by(shard, &request.request_id)? {
                    let mut reports = self.report_child(shard, now, message, first, true)?;
                    out.batch.ops.append(&mut reports.batch.ops);
                    out.effects.append(&mut reports.effects);
                    return Ok(out);
                }
                let makes_room = request.workflow_id_reuse_policy == TERMINATE_IF_RUNNING;
                if makes_room && self.state.is_running() {
                    return self.make_room(shard, now, message);
                }
                shard.messages.post(&shard.store, &message.not_started(), &mut out);
                return Ok(out);
            }
            Body::CompleteAnswer { callback, is_taken } => {
                record(self, shard, &|t| t.callback_answered(*callback, *is_taken))?;
                return Ok(out);
            }
            Body::Signal { .. }
            | Body::Cancel { .. }
            | Body::Complete(_)
            | Body::Terminate { .. }
            | Body::EndScheduled { .. }
            | Body::CheckWaits { .. }
            | Body::CheckChild { .. }
            | Body::CheckOperation { .. }
            | Body::Missing { .. }
            | Body::WatchScheduled { .. }
            | Body::ToGate { .. }
            | Body::Grant { .. }
            | Body::RatedGrant { .. }
            | Body::SharePermits { .. }
            | Body::PassPermit { .. }
            | Body::Queued { .. }
            | Body::Hurry { .. }
            | Body::LenderSearch(_)
            | Body::Relay(_)
            | Body::Lineage { .. }
            | Body::Ticket { .. }
            | Body::Replace { .. }
            | Body::CheckPermit { .. }
            | Body::TraceLineage { .. }
            | Body::ReviewPermits => {}
        }
        if self.received_earlier(shard, message)?
            && let Some(answer) = message.success_answer()
        {
            shard.messages.post(&shard.store, &answer, &mut out);
            return Ok(out);
        }
        let sender = &message.sender;
        let taken = self.change(shard, now, &mut out, |t| match &message.body {
            Body::Signal { request, child_only } => t.signal_from(sender, request, *child_only),
            Body::Cancel { request, child_only, answer } => {
                t.cancel_from(sender, request, *child_only, *answer)
            }
            Body::Terminate { first_run_id } => t.terminate_from(sender, first_run_id),
            Body::EndScheduled { .. } => t.end_scheduled(&message.body),
            Body::Complete(completion) => t.nexus_completed(id, completion),
            _ => Ok(()),
        });
        if let (Ok(()), Body::Cancel { request, .. }, None) =
            (&taken, &message.body, message.run_id)
        {
            self.record_cancel(shard, &request.request_id, &mut out);
        }
        let answer = match taken {
            Ok(())
                if out.exceeded_limit.is_some() && matches!(message.body, Body::Signal { .. }) =>
            {
                message.not_found()
            }
            Ok(()) => message.success_answer(),
            Err(Error::InvalidArgument(_)) => message.too_many_signals(),
            // An unreadable row is not a missing one.
            Err(e @ (Error::Internal(_) | Error::Damaged(_) | Error::Unavailable(_))) => {
                return Err(e);
            }
            // The workflow is about to close. The shard sets the message aside meanwhile.
            Err(e @ Error::ResourceExhausted { .. }) => return Err(e),
            Err(_) => message.to_latest_run().or_else(|| message.not_found()),
        };
        if let Some(answer) = answer {
            shard.messages.post(&shard.store, &answer, &mut out);
        }
        Ok(out)
    }

    /// Terminates this run and starts a child with its workflow ID, in one change.
    fn make_room(&mut self, shard: &mut Shard, now: Time, message: &Message) -> Result<Outcome> {
        // Number 0 is for the automatic successor of this run.
        let new_run = RunId::derive(now, self.id(), 3);
        let mut begun = Outcome::default();
        let child = begin_child(shard, now, new_run, message, &mut begun)?;
        let mut out = Outcome::default();
        self.change(shard, now, &mut out, |tx| {
            tx.terminate_for_new_run(&new_run.to_string());
            Ok(())
        })?;
        shard.store.index_requests(&self.state, &mut out.batch);
        // The new run's rows come last, which makes it the latest run of its ID. The reply comes
        // after them, since messages are numbered in batch order.
        out.append_earlier(begun);
        out.runs.push(child);
        shard.messages.post(&shard.store, &message.started_answer(new_run), &mut out);
        Ok(out)
    }

    /// The run's first event. None unless `is_needed`, or a retry or cron run may follow this run, which needs that
    /// event.
    pub(crate) fn started_event(
        &mut self,
        shard: &Shard,
        is_needed: bool,
    ) -> Result<Option<Arc<everspan_proto::history::HistoryEvent>>> {
        if !is_needed && !execution::may_repeat(&self.state) {
            return Ok(None);
        }
        if self.started.is_none() {
            let started = self.event(shard, 1)?;
            let bytes = prost::Message::encoded_len(&started);
            self.largest_events_bytes = self.largest_events_bytes.max(bytes);
            self.started = Some(Arc::new(started));
        }
        Ok(self.started.clone())
    }
}
