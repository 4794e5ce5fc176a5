//! Concurrency-limit permits among related runs. A run passes its permits on to the next run of its workflow.
//!
//! A run that release 0.4.0 stored also shares them with all of its descendants. Its next
//! change ends this, and the descendants claim or request permits of their own.

use everspan_types::{RunId, concurrency::KnownLimits};

use super::plan::has_started;
use crate::{
    gate::{GateCall, GateId, PermitId, PermitOwner, PermitPart},
    message::{Body, Message},
    state::{
        Parent, State,
        permits::{Permit, Permits, WORKFLOW},
    },
    transaction::Transaction,
};

/// The concurrency-limit permits and the ancestor data that a new run inherits from the previous run of its workflow
/// ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PassedPermits {
    held: Vec<(GateId, PermitId)>,
    inherited: Vec<GateId>,
    ancestors: Vec<u64>,
    ancestry: Vec<u64>,
    /// True if the new run continues a run that a worker had already started. The keys under which concurrency limits
    /// count it are then already fixed.
    has_begun: bool,
    /// True if the new run gives up the inherited permits unless a worker takes its first task.
    pub(crate) is_provisional: bool,
}

impl State {
    /// What a later run of the same chain inherits about its ancestors and their concurrency-limit permits.
    #[must_use]
    pub fn ancestors_permits(&self) -> PassedPermits {
        let passed = PassedPermits { ancestry: self.ancestry.to_vec(), ..PassedPermits::default() };
        let Some(own) = self.permits.get(&WORKFLOW) else { return passed };
        let (inherited, ancestors) = (own.inherited.clone(), own.standing.ancestors.clone());
        PassedPermits { inherited, ancestors, ..passed }
    }

    /// Adds the workflow's own concurrency-limit permits to `passed`. Call [`Transaction::forget_passed_permits`] once
    /// a successor has them.
    #[must_use]
    pub fn with_own_permits(&self, passed: PassedPermits) -> PassedPermits {
        let run_id = self.info.run_id;
        let held =
            self.held_permits().map(|p| (p.gate.clone(), PermitId { run_id, number: p.number }));
        PassedPermits { held: held.collect(), ..passed }
    }

    /// All concurrency-limit permits and ancestor data to pass on when the workflow is reset to a point in this same
    /// run.
    #[must_use]
    pub fn permits_for_own_reset(&self) -> PassedPermits {
        let has_begun = has_started(self, WORKFLOW);
        PassedPermits { has_begun, ..self.with_own_permits(self.ancestors_permits()) }
    }

    /// True if `sender` started this run's chain. `first_run_id` is empty if the sender does not know it yet.
    #[must_use]
    pub fn is_child_of(&self, sender: &Parent, first_run_id: &str) -> bool {
        let is_its_run = |parent: &Parent| match first_run_id {
            "" => {
                (parent.run_id, parent.initiated_event_id)
                    == (sender.run_id, sender.initiated_event_id)
            }
            // After a reset, another run is the parent.
            id => id == self.info.first_run_id.to_string(),
        };
        self.parent_in_namespace()
            .is_some_and(|parent| parent.workflow_id == sender.workflow_id && is_its_run(parent))
    }

    /// Records under which concurrency limits the ancestors hold permits, without updating the run's own permits. Use
    /// it for an imported run that is not active yet, and [`Transaction::inherit_permits`] for other runs.
    pub fn set_inherited_permits(&mut self, gates: &[GateId]) {
        let mut own = self.permits.remove(&WORKFLOW).unwrap_or_default();
        own.lost.append(&mut own.inherited);
        own.lost.retain(|gate| !gates.contains(gate));
        self.permits.insert(WORKFLOW, Permits { inherited: gates.to_vec(), ..own });
    }

    /// Builds the messages that divide a share of a closed ancestor's concurrency-limit permit among the run's
    /// children. If the run has none, or the share is too small to divide, builds one message that releases the share.
    #[must_use]
    pub fn divide_permit(&self, gate: &GateId, part: PermitPart) -> Vec<Message> {
        let (info, count) = (&self.info, self.children.iter().count() as u64);
        let Some(size) = part.size.checked_div(count).filter(|size| *size > 0) else {
            let call = GateCall::ReleasePart(part);
            return vec![Message::to_gate(info.namespace, &info.workflow_id, gate.clone(), call)];
        };
        let mut rest = part.size % count;
        let messages = self.children.iter().map(|(id, child)| Message {
            namespace: info.namespace,
            workflow_id: child.workflow_id.clone(),
            run_id: None,
            sender: Parent {
                namespace: info.namespace,
                namespace_name: String::new(),
                workflow_id: info.workflow_id.clone(),
                run_id: info.run_id,
                initiated_event_id: *id,
            },
            body: Body::PassPermit {
                gate: gate.clone(),
                part: PermitPart { size: size + std::mem::take(&mut rest), ..part },
                first_run_id: child.run_id.clone(),
            },
        });
        messages.collect()
    }

    /// The held concurrency-limit permits that the workflow can pass to its next run. Empty while it has a rate limit
    /// reservation, which belongs to this run.
    fn held_permits(&self) -> impl Iterator<Item = &Permit> {
        let own = self.permits.get(&WORKFLOW).filter(|own| own.reserved.is_empty()).into_iter();
        own.flat_map(|own| &own.permits).filter(|permit| permit.is_held())
    }
}

impl Transaction<'_> {
    /// Removes the workflow's concurrency-limit permits from this run without releasing them, because the next run has
    /// taken them over. This run closes in the same change.
    pub fn forget_passed_permits(&mut self) {
        if let Some(own) = self.state.permits.get_mut(&WORKFLOW)
            && own.reserved.is_empty()
        {
            own.permits.retain(|permit| !permit.is_held());
        }
    }

    /// Claims the concurrency-limit permits that a new run inherits from the previous one. Those that the run does not
    /// need are released at the end of this, its first, change.
    pub(crate) fn take_passed_permits(&mut self, passed: PassedPermits, is_reset: bool) {
        let PassedPermits { held, inherited, ancestors, ancestry, has_begun, is_provisional } =
            passed;
        *self.state.ancestry = ancestry;
        if has_begun {
            // The review for a new limit may be on its way to the previous run.
            self.review_permits();
        }
        let is_reset =
            is_reset && !has_begun && matches!(self.ctx.concurrency, KnownLimits::Some(_));
        let is_successor = !held.is_empty();
        let mut own = Permits { inherited, is_successor, is_reset, ..Permits::default() };
        own.standing.ancestors = ancestors;
        if is_provisional && is_successor {
            own.admitted_time = self.wall_clock();
        }
        let number = Permit::number(self.state.info.transitions, WORKFLOW);
        // The same change may request a permit at one of these gates, with the next number.
        self.state.info.transitions += i64::from(is_successor);
        for (gate, before) in held {
            let info = &self.state.info;
            let owner = PermitOwner {
                permit: PermitId { run_id: info.run_id, number },
                workflow_id: info.workflow_id.clone(),
                activity_id: None,
            };
            own.permits.push(Permit { gate: gate.clone(), number, request: None });
            self.call_gate(gate, GateCall::Claim { owner, replaces: Some(before) });
        }
        if !own.is_empty() {
            self.state.permits.insert(WORKFLOW, own);
        }
    }

    /// Records under which concurrency limits the ancestors now hold permits, and releases the workflow's own permits
    /// under those limits. Where the ancestors no longer hold one, the workflow claims or requests its own.
    pub fn inherit_permits(&mut self, gates: &[GateId]) {
        self.state.set_inherited_permits(gates);
        self.review_permits();
    }

    /// Releases a closing run's concurrency-limit permits by sending them through its children, so that no queued work
    /// gets one before the surviving descendants have claimed their own.
    pub(super) fn release_through_children(&mut self) {
        let lends = self.state.permits.get(&WORKFLOW).is_some_and(Permits::is_declared);
        if lends || self.state.children.is_empty() || self.state.held_permits().next().is_none() {
            return;
        }
        let state = &*self.state;
        let messages = state.held_permits().flat_map(|Permit { gate, number, .. }| {
            let permit = PermitId { run_id: state.info.run_id, number: *number };
            state.divide_permit(gate, PermitPart { permit, size: PermitPart::WHOLE })
        });
        self.messages.extend(messages);
        self.forget_passed_permits();
    }

    /// After a reset, tells a child again which ancestors hold concurrency-limit permits, once this run learns of the
    /// child's start. The child has ignored this run's messages so far, because an earlier run started it.
    pub(crate) fn share_permits_after_reset(&mut self, event_id: i64, child: &str, run_id: RunId) {
        let own =
            self.state.permits.get(&WORKFLOW).filter(|own| !own.standing.sent_lineage.is_empty());
        if let Some(own) = own.filter(|_| self.state.info.original_start_time.is_some()) {
            let (ancestors, first_run_id) = (own.standing.sent_lineage.clone(), run_id.to_string());
            let message = self.message(child, event_id, Body::Lineage { ancestors, first_run_id });
            self.messages
                .extend(Some(message).filter(|m| m.namespace == self.state.info.namespace));
        }
        let own = self.state.permits.get(&WORKFLOW).filter(|own| !own.shared.is_empty());
        if let Some(own) = own.filter(|_| self.state.info.original_start_time.is_some()) {
            let body =
                Body::SharePermits { gates: own.shared.clone(), first_run_id: run_id.to_string() };
            self.messages.push(self.message(child, event_id, body));
        }
    }

    /// Tells children under which concurrency limits this workflow or its ancestors hold permits: all children if that
    /// set changed, and otherwise only new ones. The message is sent after the child's start.
    pub(super) fn share_permits(&mut self) {
        let state = &*self.state;
        let Some(own) = state.permits.get(&WORKFLOW).filter(|_| !state.children.is_empty()) else {
            return;
        };
        let held = state.held_permits().filter(|_| !own.is_declared()).map(|permit| &permit.gate);
        let gates = held.chain(&own.inherited).filter(|_| state.is_running());
        let gates: Vec<GateId> = gates.cloned().collect();
        let is_changed = gates != own.shared;
        if !is_changed && gates.is_empty() {
            return;
        }
        let first = if is_changed { 0 } else { self.first_event_id };
        let messages = state.children.iter_from(&first).map(|(id, child)| {
            let body =
                Body::SharePermits { gates: gates.clone(), first_run_id: child.run_id.clone() };
            self.message(&child.workflow_id, *id, body)
        });
        let messages: Vec<_> = messages.collect();
        self.messages.extend(messages);
        if is_changed && let Some(own) = self.state.permits.get_mut(&WORKFLOW) {
            own.shared = gates;
        }
    }
}
