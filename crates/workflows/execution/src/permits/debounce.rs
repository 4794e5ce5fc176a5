//! A run's side of a limit that keeps only the newest run of each key.
//!
//! From its start until a worker receives its first task, a run is a *candidate* at the gates of such limits. That
//! includes its start delay, in which it has no permit. Like permits, these gates are derived from the state in every
//! change. A gate only asks a candidate to end: the run decides, because it may have begun in the meantime.

use everspan_proto::{
    history::history_event::Attributes, workflowservice::TerminateWorkflowExecutionRequest,
};
use everspan_types::{
    Result,
    concurrency::{GateName, KnownLimits, LimitStatus},
};

use super::plan;
use crate::{
    gate::{DebounceCandidate, GateCall, GateId},
    message::Message,
    state::{State, permits::WORKFLOW},
    transaction::{Transaction, Transition},
};

/// The identity that terminates a replaced run. Terminations by the server's own identity count as failures.
const IDENTITY: &str = "concurrency-limit";

impl State {
    /// True for a workflow that a client or a schedule started here, and whose state shows no sign of having begun.
    fn is_replaceable(&self) -> bool {
        let info = &self.info;
        let has_begun = info.previous_started_event_id > 0
            || info.workflow_task_attempt > 1
            || self.started_workflow_task().is_some();
        !has_begun
            && self.is_running()
            && info.run_id == info.first_run_id
            && info.original_start_time.is_none()
            && info.parent.is_none()
            && info.cron_schedule.is_empty()
            && self.import.is_none()
            && self.schedule.is_none()
            && !self.is_standalone()
    }

    /// What [`State::debounce_gates`] should be.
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

    /// Makes the run a candidate at exactly these gates. Returns the messages to the gates.
    pub(super) fn set_debounce_gates(&mut self, new: Vec<GateId>) -> Vec<Message> {
        if *self.debounce_gates == new {
            return Vec::new();
        }
        let (info, old) = (&self.info, &*self.debounce_gates);
        let candidate = DebounceCandidate {
            start_time: info.start_time,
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
    /// True if this change is a [`Transaction::replace_with`] that terminated the run.
    #[must_use]
    pub fn is_replacement(&self) -> bool {
        matches!(self.events.last().and_then(|event| event.attributes.as_ref()),
            Some(Attributes::WorkflowExecutionTerminatedEventAttributes(a)) if a.identity == IDENTITY)
    }
}

impl Transaction<'_> {
    /// Announces the run to gates and withdraws it, so that they match its state. This must precede the requests for
    /// permits: a gate relies on knowing a candidate before it lets that run begin.
    pub(super) fn settle_debounce(&mut self) {
        let needed = self.state.needed_debounce_gates(self.ctx.concurrency);
        self.messages.extend(self.state.set_debounce_gates(needed));
    }

    /// Terminates the run in favor of `successor`, if the gate's limit still applies and the run has not begun. The
    /// caller must check that the history has no started workflow task, because the state can forget a failed one.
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
        })
    }
}
