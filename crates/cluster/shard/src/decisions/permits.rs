//! Withholds tasks from workers until they have the permits that concurrency limits require, and handles the messages
//! about a run's permits.

use std::time::Duration;

use everspan_execution::{
    Transaction,
    gate::LenderSearch,
    import::{FixedKeys, completes_task},
    message::{Body, Message},
    state::permits::WORKFLOW,
};
use everspan_types::{
    Error, Result, TaskRef, Time,
    concurrency::{KnownLimits, LimitStatus},
};

use crate::{
    call::{Call, activity_report::ActivityReport},
    decisions::{context::CallCx, receive::receive_without_run, tasks::TaskCx},
    outcome::{Effect, Outcome},
    run::Run,
    shard::Shard,
};

/// How long queries wait, before they are refused, for their workflow to get the concurrency permit that it requested.
/// A free permit is granted sooner than this.
const QUERY_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// Events read at a time in search of a workflow's first task.
const EVENTS_AT_ONCE: usize = 32;

/// The error while this node's copy of the concurrency limits is too old to decide about permits.
pub(crate) fn limits_unknown() -> Error {
    Error::unavailable("this node has not received the namespace's concurrency limits yet")
}

impl Run {
    /// True if checking the run against the current concurrency limits would change which permits it holds or requests.
    pub(crate) fn lacks_permits(&self, shard: &Shard, now: Time) -> bool {
        self.state.lacks_permits(&shard.gates.limits(self.state.info.namespace), now)
    }

    /// Keeps a task from starting if it lacks a permit of a concurrency limit that is newer than the task. The task
    /// then leaves the backlog, and requests the permit. A task that gave up its permits while no worker took it
    /// requests them again.
    pub(crate) fn require_permits(
        &mut self,
        taking: &mut TaskCx<'_>,
        task: &TaskRef,
    ) -> Result<()> {
        let TaskCx { shard, now, out, .. } = taking;
        let limits = shard.gates.limits(self.state.info.namespace);
        if self.state.is_permitted(&limits, task, *now) || self.state.waiting_task(task).is_none() {
            return Ok(());
        }
        if matches!(limits, KnownLimits::Unknown) {
            return Err(limits_unknown());
        }
        self.change(shard, *now, out, |tx| {
            if tx.state().is_on_standby(task) {
                tx.confirm_permits(task);
            } else {
                tx.review_permits();
            }
            Ok(())
        })?;
        // The limits may have become unknown since the first lookup.
        match self.state.waiting_task(task) {
            Some(_) if !self.state.is_permitted(&limits, task, *now) => Err(limits_unknown()),
            _ => Ok(()),
        }
    }

    /// Answers one worker's poll that waited for its task's concurrency permits, if they were granted or the wait has
    /// timed out.
    pub fn continue_held_start(&mut self, shard: &mut Shard, now: Time) -> Option<Outcome> {
        let is_confirming = |task: &TaskRef| self.state.confirmation_deadline(task).is_some();
        let at = self.held_starts.iter().position(|s| s.until <= now || !is_confirming(&s.task))?;
        let start = self.held_starts.remove(at);
        if is_confirming(&start.task) || shard.mode.is_frozen() {
            // The task keeps its row, so the broker must not forget it.
            let error = Error::unavailable("the task is waiting for its concurrency permits");
            return Some(Outcome {
                effects: vec![Effect::Task(start.call, Err(error))],
                ..Outcome::default()
            });
        }
        Some(self.start_task(shard, now, start.call, &start.task, &start.poller))
    }

    /// Releases the concurrency permits of an activity attempt whose worker responds after the run has closed. A
    /// heartbeat extends them instead. The call itself is refused afterwards.
    pub(crate) fn record_late_report(&mut self, cx: &mut CallCx<'_>, call: &Call) -> Result<()> {
        if self.state.permits.is_empty() || self.state.is_running() {
            return Ok(());
        }
        let Some(report) = ActivityReport::of(call) else { return Ok(()) };
        let Some(owner) = self.state.lingering_attempt(report.activity()) else { return Ok(()) };
        self.change(cx.shard, cx.now, cx.out, |tx| {
            tx.take_late_report(owner, report.is_heartbeat);
            Ok(())
        })
    }

    /// Handles a message about the run's concurrency permits. None for other messages.
    pub(crate) fn receive_about_permits(
        &mut self,
        shard: &mut Shard,
        now: Time,
        message: &Message,
    ) -> Option<Result<Outcome>> {
        let is_unknown =
            |shard: &Shard| matches!(shard.gates.limits(message.namespace), KnownLimits::Unknown);
        Some(match &message.body {
            Body::Grant { gate, number } if self.state.has_permit(gate, *number) => {
                self.change_permits(shard, now, |tx| tx.take_grant(gate, *number))
            }
            Body::RatedGrant { gate, number } if self.state.has_permit(gate, *number) => {
                self.change_permits(shard, now, |tx| tx.take_rated_grant(gate, *number))
            }
            Body::Grant { .. } | Body::RatedGrant { .. } => Ok(receive_without_run(shard, message)),
            Body::CheckPermit { gate, number, .. } if !self.state.has_permit(gate, *number) => {
                Ok(receive_without_run(shard, message))
            }
            Body::CheckPermit { gate, number, is_after_loss } if self.state.is_running() => {
                self.change_permits(shard, now, |tx| tx.check_permit(gate, *number, *is_after_loss))
            }
            Body::TraceLineage { .. } => {
                let mut out = Outcome::default();
                if let Some(next) = self.state.trace_lineage(message.clone()) {
                    shard.messages.post(&shard.store, &next, &mut out);
                }
                Ok(out)
            }
            Body::Replace { gate, successor } => self.replace_with(shard, now, gate, successor),
            Body::LenderSearch(step) => self.search_lenders(shard, now, message, step),
            Body::Queued { gate, number } if self.state.has_permit(gate, *number) => {
                self.change_permits(shard, now, |tx| tx.take_queued_notice(gate, *number))
            }
            Body::Hurry { gate, number }
                if self.state.is_running() && self.state.has_permit(gate, *number) =>
            {
                self.change_permits(shard, now, |tx| tx.hurry_permit(*number))
            }
            Body::Ticket { request_id, time, is_first }
                if self.state.is_running()
                    && self.state.permits.contains(&WORKFLOW)
                    && self.state.info.start_request_id == *request_id =>
            {
                self.change_permits(shard, now, |tx| tx.take_ticket(*time, *is_first))
            }
            Body::Lineage { ancestors, first_run_id }
                if self.state.info.close_time.is_none()
                    && self.state.is_child_of(&message.sender, first_run_id) =>
            {
                if self.state.is_running() {
                    return Some(self.change_permits(shard, now, |tx| tx.take_lineage(ancestors)));
                }
                let mut out = Outcome::default();
                self.state.set_ancestors(ancestors, now);
                self.record_rows(shard, &mut out);
                Ok(out)
            }
            Body::Lineage { ancestors, first_run_id }
                if self.state.is_child_of(&message.sender, first_run_id) =>
            {
                // A closed run stores nothing, but its children may go on.
                let (requests, mut out) =
                    (self.state.requests_for_children(ancestors), Outcome::default());
                for answer in requests.iter().filter_map(Message::not_found) {
                    shard.messages.post(&shard.store, &answer, &mut out);
                }
                Ok(out)
            }
            Body::Queued { .. }
            | Body::Hurry { .. }
            | Body::Ticket { .. }
            | Body::Lineage { .. }
            | Body::CheckPermit { .. } => Ok(Outcome::default()),
            // An imported parent may begin before its child.
            Body::SharePermits { gates, first_run_id }
                if !self.state.mode().rules().advances
                    && self.state.info.close_time.is_none()
                    && self.state.is_child_of(&message.sender, first_run_id) =>
            {
                let mut out = Outcome::default();
                self.state.set_inherited_permits(gates);
                self.record_rows(shard, &mut out);
                Ok(out)
            }
            Body::ReviewPermits if self.state.is_ready_to_begin() && !is_unknown(shard) => {
                self.fixed_keys(shard).map(|keys| {
                    let mut out = Outcome::default();
                    self.claim_imported_permits(shard, &keys, &mut out);
                    self.record_rows(shard, &mut out);
                    out
                })
            }
            Body::ReviewPermits | Body::SharePermits { .. }
                if !self.state.is_running() && !self.state.is_ready_to_begin() =>
            {
                Ok(Outcome::default())
            }
            // A refusal would hold up the sender's messages of all namespaces.
            Body::ReviewPermits if is_unknown(shard) => {
                let mut out = Outcome::default();
                shard.gates.review_again(message.namespace, &mut out.batch);
                Ok(out)
            }
            Body::ReviewPermits if self.lacks_permits(shard, now) => {
                self.change_permits(shard, now, |tx| tx.review_permits())
            }
            Body::SharePermits { gates, first_run_id }
                if self.state.is_child_of(&message.sender, first_run_id) =>
            {
                let changed = self.change_permits(shard, now, |tx| tx.inherit_permits(gates));
                changed.map(|mut out| {
                    if self.state.permits.get(&WORKFLOW).is_some_and(|own| !own.lost.is_empty()) {
                        shard.gates.review_again(message.namespace, &mut out.batch);
                    }
                    out
                })
            }
            Body::PassPermit { gate, part, first_run_id }
                if self.state.is_child_of(&message.sender, first_run_id) =>
            {
                let mut out = Outcome::default();
                for message in self.state.divide_permit(gate, *part) {
                    shard.messages.post(&shard.store, &message, &mut out);
                }
                Ok(out)
            }
            Body::PassPermit { .. } | Body::Relay(_) => Ok(receive_without_run(shard, message)),
            Body::ReviewPermits | Body::SharePermits { .. } => Ok(Outcome::default()),
            _ => return None,
        })
    }

    fn search_lenders(
        &mut self,
        shard: &mut Shard,
        now: Time,
        message: &Message,
        step: &LenderSearch,
    ) -> Result<Outcome> {
        let mut out = Outcome::default();
        let next = match step {
            LenderSearch::Due { gate, cohort } if self.state.waits_in_cohort(gate, *cohort) => {
                let limits = shard.gates.limits(message.namespace);
                let status = match &limits {
                    KnownLimits::Some(all) => all.status(gate.limit),
                    KnownLimits::None | KnownLimits::Unknown => LimitStatus::NotYetKnown,
                };
                match status {
                    LimitStatus::Exists(limit) => self.state.ask_for_lenders(gate, &limit.scope),
                    LimitStatus::Removed => None,
                    LimitStatus::NotYetKnown => {
                        // The review renews the lineage, so the run declares its permit again.
                        shard.gates.review_again(message.namespace, &mut out.batch);
                        None
                    }
                }
            }
            LenderSearch::Request(_) => self.state.pass_lender_request(message.clone()),
            LenderSearch::Answer(chains) if self.state.lacks_lenders(chains) => {
                return self.change_permits(shard, now, |tx| tx.take_lenders(chains));
            }
            LenderSearch::Due { .. } | LenderSearch::Answer(_) => None,
        };
        if let Some(next) = next {
            shard.messages.post(&shard.store, &next, &mut out);
        }
        Ok(out)
    }

    /// Makes a child workflow ask who its ancestors are, since one of them may lend it a concurrency permit.
    pub(crate) fn request_lineage(&self, shard: &mut Shard, out: &mut Outcome) {
        for request in shard.gates.lineage_requests(&self.state) {
            shard.messages.post(&shard.store, &request, out);
        }
    }

    /// Tells the run's children who their ancestors are, before this run is deleted. This also happens in a namespace
    /// without concurrency limits.
    pub(crate) fn hand_down_lineage(&self, shard: &mut Shard, out: &mut Outcome) {
        for request in self.state.requests_for_children(&[]) {
            shard.messages.post(&shard.store, &request, out);
        }
    }

    /// Repeats the run's messages about its concurrency permits and its request for its ancestors, since they may have
    /// been lost.
    pub(crate) fn repeat_permits(&mut self, shard: &mut Shard, now: Time) -> Result<Outcome> {
        let mut out = self.change_permits(shard, now, |tx| tx.repeat_declarations())?;
        self.request_lineage(shard, &mut out);
        Ok(out)
    }

    /// Reads from the history the keys by which concurrency limits count an imported workflow. Reads nothing if the run
    /// is closed or no limits are known.
    pub(crate) fn fixed_keys(&self, shard: &Shard) -> Result<FixedKeys> {
        let (mut keys, end) = (FixedKeys::default(), self.state.info.next_event_id);
        let limits = shard.gates.limits(self.state.info.namespace);
        let is_counted =
            self.state.info.close_time.is_none() && matches!(limits, KnownLimits::Some(_));
        let mut next = is_counted.then_some(1);
        while let Some(first) = next {
            let events = shard.store.events(self.id(), first..end, EVENTS_AT_ONCE)?;
            let is_complete = keys.record(&events);
            next = events.last().filter(|_| !is_complete).map(|last| last.event_id + 1);
        }
        next = Some(self.state.info.previous_started_event_id).filter(|id| is_counted && *id > 0);
        while let Some(first) = next {
            let events = shard.store.events(self.id(), first..end, EVENTS_AT_ONCE)?;
            keys.is_reset |= events.iter().any(|event| completes_task(event) == Some(false));
            next = events.last().map(|last| last.event_id + 1);
        }
        Ok(keys)
    }

    /// Claims the concurrency permits for work that an imported run already had in progress. The caller writes the
    /// run's rows. See [`everspan_execution::State::claim_imported_permits`].
    pub(crate) fn claim_imported_permits(
        &mut self,
        shard: &mut Shard,
        keys: &FixedKeys,
        out: &mut Outcome,
    ) {
        let limits = shard.gates.limits(self.state.info.namespace);
        for message in self.state.claim_imported_permits(&limits, keys) {
            shard.messages.post(&shard.store, &message, out);
        }
    }

    /// Releases all concurrency permits of a run that is deleted, or imported but will not execute. The caller writes
    /// or deletes the run's rows. See [`everspan_execution::State::release_all_permits`].
    pub(crate) fn release_all_permits(&mut self, shard: &mut Shard, out: &mut Outcome) {
        for message in self.state.release_all_permits() {
            shard.messages.post(&shard.store, &message, out);
        }
    }

    fn change_permits(
        &mut self,
        shard: &mut Shard,
        now: Time,
        change: impl FnOnce(&mut Transaction<'_>),
    ) -> Result<Outcome> {
        let mut out = Outcome::default();
        self.change(shard, now, &mut out, |tx| {
            change(tx);
            Ok(())
        })?;
        Ok(out)
    }

    /// When the open queries will be refused, if the workflow is still waiting for a concurrency permit then.
    pub(crate) fn queries_refused_at(&self) -> Option<Time> {
        if self.queries.open.is_empty() {
            return None;
        }
        Some(self.state.awaited_permit(WORKFLOW)?.request.as_ref()?.time + QUERY_GRACE_PERIOD)
    }

    /// Refuses the queries of a workflow that waits for a concurrency permit. No worker could answer them.
    pub(crate) fn refuse_queries_of_waiter(&mut self, shard: &Shard, now: Time, out: &mut Outcome) {
        let is_due = self.queries_refused_at().is_some_and(|at| at <= now);
        let Some(permit) = self.state.awaited_permit(WORKFLOW).filter(|_| is_due) else { return };
        let mut text =
            "Workflow has not started: it is waiting for a concurrency permit".to_owned();
        if !permit.gate.key.is_empty() {
            text += &format!(" of {:?}", permit.gate.key);
        }
        if let KnownLimits::Some(limits) = shard.gates.limits(self.state.info.namespace)
            && let LimitStatus::Exists(limit) = limits.status(permit.gate.limit)
        {
            text += &format!(" under the concurrency limit on {}", limit.scope);
        }
        let error = Error::WorkflowNotReady(text + ".");
        for query in std::mem::take(&mut self.queries.open).into_values() {
            out.effects.push(Effect::Reply(query.call, Err(error.clone())));
        }
    }
}
