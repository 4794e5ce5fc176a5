//! A run's side of a limit that keeps only the newest run of each key.
//!
//! From its start until a worker receives its first task, a run is a *candidate* at the gates of such limits. That
//! includes its start delay, in which it has no permit. Like permits, these gates are derived from the state in every
//! change. A gate only asks a candidate to end: the run decides, because it may have begun in the meantime.
//!
//! A retry is a candidate too, or it could run after the newest run. It counts as older than every other candidate.

use everspan_proto::{
    history::history_event::Attributes, workflowservice::TerminateWorkflowExecutionRequest,
};
use everspan_types::{
    Result,
    concurrency::{ConcurrencyScope, GateName, KnownLimits, LimitStatus},
};

use super::plan;
use crate::{
    convert::keyword,
    gate::{DebounceCandidate, GateCall, GateId},
    message::{Body, Message},
    state::{
        State,
        permits::{REPLACED_BY, WORKFLOW},
    },
    transaction::{Transaction, Transition},
};

/// The identity that terminates a replaced run. Terminations by the server's own identity count as failures.
const IDENTITY: &str = "concurrency-limit";

impl State {
    /// True if a newer run may replace this one: a client or a schedule started it here, or it retries such a run, and
    /// its state shows no sign that a worker has started it.
    fn is_replaceable(&self) -> bool {
        let info = &self.info;
        let has_begun = info.previous_started_event_id > 0
            || info.workflow_task_attempt > 1
            || self.started_workflow_task().is_some();
        !has_begun
            && self.is_running()
            && (info.run_id == info.first_run_id || info.attempt > 1)
            && info.original_start_time.is_none()
            && info.parent.is_none()
            && info.cron_schedule.is_empty()
            && self.import.is_none()
            && self.schedule.is_none()
            && !self.is_standalone()
    }

    /// The key by which a debouncing concurrency limit with this scope groups the run: a newer run with the same key
    /// could replace it.
    #[must_use]
    pub fn debounce_key(&self, scope: &ConcurrencyScope) -> Option<String> {
        let (info, fairness_key) = (&self.info, plan::priority(self, WORKFLOW).fairness_key);
        let attribute = |name: &str| info.search_attributes.indexed_fields.get(name);
        self.is_replaceable()
            .then(|| scope.workflow_key(&info.workflow_type, &fairness_key, attribute))?
    }

    /// True if a debouncing limit has replaced this run with a newer one. Always false for runs replaced before
    /// release 0.7.0.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        self.info.search_attributes.indexed_fields.contains_key(REPLACED_BY)
    }

    /// The debouncing limits and keys under which a newer run may replace this one now. This is the value that
    /// [`State::debounce_gates`] should have.
    pub(super) fn needed_debounce_gates(&self, limits: &KnownLimits) -> Vec<GateId> {
        if !self.is_replaceable() {
            return Vec::new();
        }
        // This node may not know all limits yet.
        let mut needed = self.debounce_gates.to_vec();
        let KnownLimits::Some(all) = limits else { return needed };
        needed.retain(|gate| all.status(gate.limit) == LimitStatus::NotYetKnown);
        for GateName { limit, key, .. } in plan::gates(self, all, WORKFLOW) {
            if all.limits.get(&limit).is_some_and(|limit| limit.keeps_newest) {
                needed.push(GateId { limit, key });
            }
        }
        needed.sort();
        needed
    }

    /// Registers the run as replaceable by a newer run under exactly these debouncing limits and keys. Returns the
    /// messages that announce or withdraw it.
    pub(super) fn set_debounce_gates(&mut self, new: Vec<GateId>) -> Vec<Message> {
        if *self.debounce_gates == new {
            return Vec::new();
        }
        let (info, old) = (&self.info, &*self.debounce_gates);
        let candidate = DebounceCandidate {
            start_time: if info.attempt > 1 { DebounceCandidate::RETRY } else { info.start_time },
            run_id: info.run_id,
            workflow_id: info.workflow_id.clone(),
        };
        let send = |gate: &GateId, call: GateCall| {
            Message::to_gate(info.namespace, &info.workflow_id, gate.clone(), call)
        };
        let mut messages = Vec::new();
        for gate in old.iter().filter(|gate| !new.contains(gate)) {
            messages.push(send(gate, GateCall::Withdraw(info.run_id)));
        }
        for gate in new.iter().filter(|gate| !old.contains(gate)) {
            messages.push(send(gate, GateCall::Announce(candidate.clone())));
        }
        *self.debounce_gates = new;
        messages
    }
}

impl Transition {
    /// True if this change terminated the run in favor of a newer one: see [`Transaction::replace_with`].
    #[must_use]
    pub fn is_replacement(&self) -> bool {
        matches!(self.events.last().and_then(|event| event.attributes.as_ref()),
            Some(Attributes::WorkflowExecutionTerminatedEventAttributes(a)) if a.identity == IDENTITY)
    }
}

impl Transaction<'_> {
    /// Tells debouncing limits whether a newer run may still replace this one. Call it before permits are requested: a
    /// limit must know that a run is replaceable before it lets that run start.
    pub(super) fn settle_debounce(&mut self) {
        let needed = self.state.needed_debounce_gates(self.ctx.concurrency);
        self.messages.extend(self.state.set_debounce_gates(needed));
    }

    /// Moves the next run's debounce announcements into this change, so that they arrive before this run releases its
    /// permits. Otherwise a newer run could get the permit first, and would no longer replace the next run, which is a
    /// retry.
    pub(crate) fn announce_first(&mut self, next: &mut Transition) {
        self.messages.extend(next.messages.extract_if(.., |message| {
            matches!(message.body, Body::ToGate { call: GateCall::Announce(_), .. })
        }));
    }

    /// Terminates the run in favor of `successor`, if the debouncing limit of `gate` still applies and the run has not
    /// begun. The caller must check that the history has no started workflow task, because the state can forget a
    /// failed one.
    ///
    /// # Errors
    /// As for [`Transaction::terminate`].
    pub fn replace_with(&mut self, gate: &GateId, successor: &DebounceCandidate) -> Result<()> {
        if !self.state.needed_debounce_gates(self.ctx.concurrency).contains(gate) {
            return Ok(());
        }
        let DebounceCandidate { workflow_id, run_id, .. } = successor;
        self.terminate(&TerminateWorkflowExecutionRequest {
            reason: format!("Replaced by a newer run: workflow {workflow_id}, run {run_id}"),
            identity: IDENTITY.to_owned(),
            ..Default::default()
        })?;
        let attributes = &mut self.state.info.search_attributes.indexed_fields;
        attributes.insert(REPLACED_BY.to_owned(), keyword(workflow_id));
        Ok(())
    }
}
