//! Fake concurrency limit gates for the run. They grant late, also for permits that the run has released meanwhile.

use std::{collections::BTreeMap, sync::Arc};

use everspan_execution::{
    gate::{GateCall, GateId, PermitId, PermitIntent, PermitPart},
    message::{Body, Message},
    state::permits::{PermitPhase, WORKFLOW},
};
use everspan_types::{
    NamespaceId, TaskRef, Time,
    concurrency::{
        ConcurrencyLimit, ConcurrencyLimits, ConcurrencyScope, KnownLimits, PermitCount,
    },
};
use proptest::prelude::*;

use super::{Model, steps::step};

/// The namespace's limits, and what the gates know of the run.
#[derive(Clone, Debug)]
pub(crate) struct Gates {
    pub(crate) limits: KnownLimits,
    /// False for waiters.
    members: BTreeMap<(GateId, PermitId), bool>,
    /// Requests whose grants have not arrived, in order.
    requests: Vec<(GateId, PermitId)>,
}

impl Gates {
    pub(crate) fn new(limits: KnownLimits) -> Self {
        Self { limits, members: BTreeMap::new(), requests: Vec::new() }
    }

    /// Handles the messages for gates, and leaves the others.
    pub(crate) fn take(&mut self, messages: &mut Vec<Message>) {
        let mut parts = BTreeMap::new();
        let is_for_gate = |m: &mut Message| {
            matches!(
                m.body,
                Body::ToGate { .. }
                    | Body::PassPermit { .. }
                    | Body::Lineage { .. }
                    | Body::Ticket { .. }
            )
        };
        for message in messages.extract_if(.., is_for_gate) {
            // A child that does not exist releases its part.
            let message = message.not_found().unwrap_or(message);
            let Body::ToGate { gate, call } = message.body else { continue };
            match call {
                GateCall::Request(request) => {
                    let member = (gate, request.owner.permit);
                    assert!(!self.requests.contains(&member), "a number is used once");
                    assert_eq!(self.members.insert(member.clone(), false), None);
                    self.requests.push(member);
                }
                GateCall::Declare(declared) => {
                    let member = (gate, declared.request.owner.permit);
                    let waits =
                        matches!(declared.intent, PermitIntent::Wait | PermitIntent::Requeue);
                    let before = self.members.insert(member.clone(), !waits);
                    assert!(waits || declared.intent == PermitIntent::Hold || before == Some(true));
                    if waits && before != Some(false) {
                        assert!(!self.requests.contains(&member), "a number is used once");
                        self.requests.push(member);
                    }
                }
                GateCall::Claim { owner, replaces } => {
                    if let Some(before) = replaces {
                        assert_eq!(self.members.remove(&(gate.clone(), before)), Some(true));
                    }
                    assert_eq!(self.members.insert((gate, owner.permit), true), None);
                }
                GateCall::Started(_) => panic!("no limit has a rate"),
                GateCall::Release(permit) => {
                    assert!(self.members.remove(&(gate, permit)).is_some(), "released once");
                }
                GateCall::Announce(_) | GateCall::Withdraw(_) => {
                    panic!("no limit keeps the newest run")
                }
                GateCall::Relay(relay) => {
                    for (stop, number) in relay.stops {
                        let Some(number) = number else { continue };
                        let member = (stop, PermitId { run_id: relay.run_id, number });
                        assert_eq!(parts.remove(&member).is_some(), member.0 != gate);
                        assert_eq!(self.members.remove(&member), Some(true));
                    }
                }
                GateCall::ReleasePart(part) => {
                    *parts.entry((gate, part.permit)).or_insert(0) += part.size;
                }
            }
        }
        for (member, size) in parts {
            assert_eq!((self.members.remove(&member), size), (Some(true), PermitPart::WHOLE));
        }
    }
}

/// The first `count` of some limits that all apply to the run.
fn limits(count: usize) -> KnownLimits {
    let scopes = [
        ConcurrencyScope::Activities { task_queue: "q".into() },
        ConcurrencyScope::Workflows { workflow_type: "w".into() },
        ConcurrencyScope::ActivitiesByFairnessKey { task_queue: "q".into() },
        ConcurrencyScope::WorkflowsByFairnessKey { workflow_type: None },
    ];
    let mut all = ConcurrencyLimits::new(NamespaceId(uuid::Uuid::nil()));
    for (number, scope) in (1..).zip(scopes).take(count) {
        all.limits
            .insert(number, Arc::new(ConcurrencyLimit::new(number, scope, PermitCount::AtMost(1))));
        all.last_number = number;
    }
    KnownLimits::Some(Arc::new(all))
}

impl Model {
    /// Since when a task that is due at `due` is offered. None while it waits for a permit.
    pub(crate) fn offered_since(&self, owner: i64, due: Time) -> Option<u64> {
        let admitted = self.state.permits.get(&owner).map_or(Time::ZERO, |own| own.admitted_time);
        let since = self.state.wall_clock(due).max(admitted).as_nanos();
        let phase = self.state.permits.get(&owner).map(|own| own.standing.phase);
        let is_confirming = matches!(phase, Some(PermitPhase::Confirming { .. }));
        (is_confirming || self.state.awaited_permit(owner).is_none()).then_some(since)
    }

    /// What a shard does before it starts a task.
    pub(crate) fn require_permits(&mut self, task: &TaskRef) {
        let is_permitted = |model: &Self| {
            model.state.is_permitted(&model.gates.limits, task, model.now)
                || model.state.waiting_task(task).is_none()
        };
        if !is_permitted(self) {
            self.review_permits();
            if self.state.is_on_standby(task) {
                self.transact(|tx| {
                    tx.confirm_permits(task);
                    Ok(())
                });
                while !self.gates.requests.is_empty() {
                    self.grant();
                }
            }
            assert!(is_permitted(self), "a review or the grants settle it");
        }
    }

    fn review_permits(&mut self) {
        self.transact(|tx| {
            tx.review_permits();
            Ok(())
        });
        assert!(!self.state.lacks_permits(&self.gates.limits, self.now));
    }

    fn grant(&mut self) {
        if self.gates.requests.is_empty() {
            return;
        }
        let (gate, permit) = self.gates.requests.remove(0);
        if let Some(is_held) = self.gates.members.get_mut(&(gate.clone(), permit)) {
            *is_held = true;
        }
        if permit.run_id == self.state.info.run_id {
            self.transact(|tx| {
                tx.take_grant(&gate, permit.number);
                Ok(())
            });
        }
    }

    fn check_permits(&self) {
        let (state, mut permits) = (&self.state, BTreeMap::new());
        for (owner, own) in state.permits.iter() {
            let is_under_way = |id| {
                state.activities.get(id).is_some_and(|a| a.started.is_some() || a.is_offered())
            };
            let has_end = state.is_running() || state.permit_deadline().is_some();
            assert!(has_end && (*owner == WORKFLOW || is_under_way(owner)), "no leak");
            for permit in own.all() {
                let id = PermitId { run_id: state.info.run_id, number: permit.number };
                permits.insert((permit.gate.clone(), id), permit.is_held());
            }
        }
        let mut members = self.gates.members.clone();
        // The model does not follow the attempts that outlast earlier runs.
        members.retain(|(_, permit), is_held| {
            permit.run_id == state.info.run_id || permit.number as u32 == 0 || !*is_held
        });
        assert_eq!(permits, members, "permits == what the gates know");
        let started = state.activities.iter().filter(|(_, a)| a.started.is_some());
        let started =
            started.map(|(id, _)| *id).chain(state.started_workflow_task().map(|_| WORKFLOW));
        for owner in started {
            assert!(state.awaited_permit(owner).is_none(), "nothing starts while it waits");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn runs_and_concurrency_limits_agree_on_permits_under_random_inputs(
        mut count in 0..=4_usize,
        steps in prop::collection::vec((step(), 0..40_u8), 1..60),
    ) {
        let mut model = Model::with_limits(limits(count));
        for (step, gates) in steps {
            match gates {
                0..=1 => {
                    count += 1;
                    model.gates.limits = limits(count);
                }
                2 => model.review_permits(),
                3..=25 => (0..gates % 3 + 1).for_each(|_| model.grant()),
                _ => {}
            }
            model.apply(step);
            model.check_permits();
        }
        model.apply(super::Step::Terminate);
        while let Some(deadline) = model.state.permit_deadline() {
            model.now = model.now.max(deadline);
            model.review_permits();
        }
        model.check_permits();
        prop_assert!(model.state.permits.is_empty());
    }
}
