//! Derives the concurrency-limit permits that a workflow or an activity needs from the run's state.
//!
//! If a Keyword attribute contains a list, only its first value is the key. A key longer than 255 bytes is truncated
//! and gets a checksum.

use std::time::Duration;

use everspan_types::{
    Priority, QueueKey, Routing, TaskKind, Time,
    concurrency::{ConcurrencyLimits, ConcurrencyState, GateName, KnownLimits, LimitStatus},
    encode,
};

use crate::{
    gate::{
        Declaration, GateCall, GateId, PermitId, PermitIntent, PermitOwner, PermitRequest,
        ROUTE_MASK, fingerprint,
    },
    state::{
        State,
        permits::{
            PendingRequest, Permit, PermitCheck, PermitPhase, PermitStanding, Permits, WORKFLOW,
        },
    },
    transaction::Ctx,
};

/// How long queued work keeps its other permits if one of them comes later in the order of acquisition than the awaited
/// one. This is longer than `EARLIER_GATE_YIELD_DELAY`, so that if two owners wait for each other, the one that
/// acquired in order yields first.
pub(super) const LATER_GATE_YIELD_DELAY: Duration = Duration::from_secs(1);

/// The state of a workflow or an activity, as far as it affects concurrency-limit permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It needs no permit: it has ended, is paused before its start, or is not due yet.
    Idle,
    /// Its task may start once it has its permits. `since` is by the run's clock.
    Due { since: Time, attempt: i32 },
    /// A worker has started it.
    Running { attempt: i32 },
}

/// The new state of a workflow's or an activity's concurrency-limit permits, and the requests and releases that must be
/// sent to reach it.
#[derive(Debug)]
pub(super) struct PermitPlan<'a> {
    pub(super) state: &'a State,
    pub(super) owner: i64,
    /// The current time, by the node's clock.
    pub(super) now: Time,
    /// False for an inactive import, and in a read-only check of permits that are stored without a declaration.
    pub(super) declares: bool,
    pub(super) next: Permits,
    pub(super) calls: Vec<(GateId, GateCall)>,
}

impl<'a> PermitPlan<'a> {
    /// Plans which concurrency-limit permits `owner`, a workflow or an activity, must request or release. None if its
    /// permits are up to date. Running work claims missing permits only in `review_permits`, so a change of its options
    /// or search attributes does not move it to other limits.
    ///
    /// `change` is None for a read-only check, in which no phase expires and no cohort changes.
    pub(super) fn of(
        state: &'a State,
        limits: &KnownLimits,
        owner: i64,
        now: Time,
        check: PermitCheck,
        change: Option<Ctx<'_>>,
    ) -> Option<Self> {
        let own = state.permits.get(&owner);
        let stage = stage(state, owner);
        let declares = change.is_some() || own.is_some_and(Permits::is_declared);
        let is_settled = match stage {
            Stage::Idle => own.is_none(),
            Stage::Due { .. } => false,
            Stage::Running { .. } => {
                let is_plain = |own: &Permits| {
                    !own.is_reset
                        && own.waiting_permit().is_none()
                        && own.lost.is_empty()
                        && own.reserved.is_empty()
                        && own.standing.phase == PermitPhase::Steady
                        && (own.standing.cohort.is_some() || !declares)
                };
                check == PermitCheck::Touched && own.is_none_or(is_plain)
            }
        };
        if is_settled {
            return None;
        }
        let next = own.cloned().unwrap_or_default();
        let mut plan = Self { state, owner, now, declares, next, calls: Vec::new() };
        let limits = match limits {
            KnownLimits::Some(limits) => Some(&**limits),
            KnownLimits::None | KnownLimits::Unknown => None,
        };
        plan.follow(stage, limits, change.map(|ctx| ctx.routing));
        let is_same = own.map_or(plan.next.is_empty(), |own| *own == plan.next && !own.is_empty());
        (!is_same).then_some(plan)
    }

    /// Plans how `owner`, a workflow or an activity of a not yet active import, claims its missing permits at these
    /// gates (concurrency-limit keys). None unless a worker has started the work on the old server.
    pub(super) fn of_import(state: &'a State, owner: i64, gates: Vec<GateName>) -> Option<Self> {
        let Stage::Running { attempt } = stage_while_open(state, owner) else { return None };
        let next = Permits { attempt, ..state.permits.get(&owner).cloned().unwrap_or_default() };
        let inherited = next.inherited.clone();
        let mut plan =
            Self { state, owner, now: Time::ZERO, declares: false, next, calls: Vec::new() };
        let gates = gates.into_iter().map(|GateName { limit, key, .. }| GateId { limit, key });
        plan.claim(gates.filter(|gate| !inherited.contains(gate)));
        (!plan.calls.is_empty()).then_some(plan)
    }

    fn follow(
        &mut self,
        stage: Stage,
        limits: Option<&ConcurrencyLimits>,
        routing: Option<&Routing>,
    ) {
        let is_change = routing.is_some();
        if let Some(until) = self.lingers_until() {
            self.next.standing.phase = PermitPhase::Lingering { until };
            return;
        }
        let was_offered = self.next.admits_offer();
        let was_waiting =
            self.next.waiting_permit().is_some() || !self.next.standing.yielded.is_empty();
        let inherited = self.next.inherited.clone();
        self.release(|permit| inherited.contains(&permit.gate));
        let needed = limits.map(|limits| gates(self.state, limits, self.owner)).unwrap_or_default();
        let needed = needed.into_iter().map(|GateName { limit, key, .. }| GateId { limit, key });
        let needed: Vec<GateId> = needed.filter(|gate| !inherited.contains(gate)).collect();
        let lost = if limits.is_some() { std::mem::take(&mut self.next.lost) } else { Vec::new() };
        let declared = self.next.standing.cohort;
        let may_change = is_change && limits.is_some() && matches!(stage, Stage::Due { .. });
        let is_limited = !(needed.is_empty() && self.next.is_empty());
        if self.declares && is_limited && (declared.is_none() || may_change) {
            self.next.standing.cohort = Some(self.cohort(&needed, routing));
        }
        match stage {
            Stage::Idle => {
                self.release_all();
                self.next.is_successor = false;
                if self.state.info.close_time.is_some() {
                    self.next = Permits::default();
                }
            }
            Stage::Due { attempt, .. } => {
                if std::mem::replace(&mut self.next.attempt, attempt) != attempt {
                    self.release_all();
                }
                // This node may only lag behind. The gate of a removed limit grants all requests.
                let is_known = |gate: &GateId| {
                    limits.is_some_and(|all| all.status(gate.limit) != LimitStatus::NotYetKnown)
                };
                self.release(|permit| is_known(&permit.gate) && !needed.contains(&permit.gate));
                if is_change {
                    self.expire_phase();
                }
                self.request_next(needed, limits);
                self.record_admission(was_offered);
                if self.declares {
                    self.enter_phase(limits);
                }
            }
            Stage::Running { attempt } => {
                (self.next.attempt, self.next.is_reset) = (attempt, false);
                self.report_start();
                let yielded = self.next.standing.yielded.clone();
                self.release(|permit| !permit.is_held() || yielded.contains(permit));
                self.next.standing.phase = PermitPhase::Steady;
                // An active limit has counted the run already, by the key that it had then.
                let is_uncounted = |gate: &GateId| {
                    let limit = limits.and_then(|all| all.limits.get(&gate.limit));
                    let counts = limit.is_some_and(|l| l.state == ConcurrencyState::Counting);
                    counts || was_waiting || lost.contains(gate)
                };
                self.claim(needed.into_iter().filter(is_uncounted));
            }
        }
        self.record_admission(was_offered);
        self.drop_canceled_reservations();
        if self.next.standing.cohort != declared {
            self.declare_again();
        }
    }

    fn record_admission(&mut self, was_offered: bool) {
        if !was_offered && self.next.admits_offer() {
            self.next.admitted_time = self.now;
        }
    }

    /// Requests the first missing permit in `needed`. A permit that was given up temporarily counts as missing only
    /// once no other request is pending.
    fn request_next(&mut self, mut needed: Vec<GateId>, limits: Option<&ConcurrencyLimits>) {
        let request = self.pending_request();
        let is_outdated = |r: &PendingRequest| r.priority != request.priority;
        self.release(|p| needed.contains(&p.gate) && p.request.as_ref().is_some_and(is_outdated));
        let PermitStanding { yielded, phase, .. } = &self.next.standing;
        // This node may not know their limits yet.
        needed.extend(yielded.iter().map(|permit| permit.gate.clone()));
        let resumes = self.next.waiting_permit().is_none() && *phase != PermitPhase::Standby;
        let yielded_at = |gate: &GateId| yielded.iter().position(|permit| permit.gate == *gate);
        let is_missing = |gate: &GateId| match yielded_at(gate) {
            Some(_) => resumes,
            None => !self.next.permits.iter().any(|p| p.gate == *gate && p.is_held()),
        };
        let first = needed.iter().position(is_missing);
        let Some((gate, later)) = first.and_then(|at| needed.get(at..)?.split_first()) else {
            return;
        };
        if self.next.waiting_permit().is_some_and(|permit| permit.gate == *gate) {
            return;
        }
        let yield_delay = yielded_at(gate).and_then(|_| self.rate_yield_delay(gate, limits?));
        let number = if let Some(at) = yielded_at(gate) {
            self.next.standing.yielded.remove(at).number
        } else {
            // A first request has no permit at a later gate, so no two cohorts block each other.
            self.release(|permit| later.contains(&permit.gate) && permit.gate.rank() > gate.rank());
            if self.next.waiting_permit().is_some() {
                return;
            }
            Permit::number(self.state.info.transitions, self.owner)
        };
        if !matches!(
            self.next.standing.phase,
            PermitPhase::Confirming { .. } | PermitPhase::Hurried
        ) {
            self.next.standing.phase = match yield_delay {
                Some(yield_delay) => PermitPhase::Queued { until: self.now + yield_delay },
                None => PermitPhase::Steady,
            };
        }
        self.add(Permit { gate: gate.clone(), number, request: Some(request) });
    }

    fn claim(&mut self, needed: impl Iterator<Item = GateId>) {
        let number = Permit::number(self.state.info.transitions, self.owner);
        for gate in needed {
            if self.next.permits.iter().all(|permit| permit.gate.limit != gate.limit) {
                self.add(Permit { gate, number, request: None });
            }
        }
    }

    fn add(&mut self, permit: Permit) {
        if self.declares {
            self.declare(&permit, intent_of(&permit));
        } else {
            let request = self.permit_request(&permit);
            let call = match permit.request {
                Some(_) => GateCall::Request(request),
                None => GateCall::Claim { owner: request.owner, replaces: None },
            };
            self.calls.push((permit.gate.clone(), call));
        }
        self.next.permits.push(permit);
    }

    pub(super) fn declare(&mut self, permit: &Permit, intent: PermitIntent) {
        let declaration = Declaration {
            request: self.permit_request(permit),
            intent,
            chain: (self.owner == WORKFLOW).then(|| self.state.chain()),
            cohort: self.next.standing.cohort.unwrap_or_default(),
            ancestors: self.next.standing.ancestors.clone(),
            wants_notice: !permit.is_held()
                && self.next.permits.iter().any(Permit::is_held)
                && !matches!(self.next.standing.phase, PermitPhase::Confirming { .. }),
            is_reset: self.next.is_reset,
        };
        self.calls.push((permit.gate.clone(), GateCall::Declare(Box::new(declaration))));
    }

    /// Reports each of the owner's permits again, because the hash that groups it with similar requests (its cohort)
    /// has changed. Skips the gates for which this plan already has a call.
    fn declare_again(&mut self) {
        let kept = self.next.permits.iter().map(|permit| (permit.clone(), intent_of(permit)));
        let yielded = self.next.standing.yielded.iter().map(|p| (p.clone(), self.yield_intent(p)));
        for (permit, intent) in kept.chain(yielded).collect::<Vec<_>>() {
            if self.calls.iter().all(|(gate, _)| *gate != permit.gate) {
                self.declare(&permit, intent);
            }
        }
    }

    fn cohort(&self, gates: &[GateId], routing: Option<&Routing>) -> u64 {
        let state = self.state;
        let (kind, name) = match state.activities.get(&self.owner) {
            Some(activity) => (TaskKind::Activity, state.queue_of(&activity.task_queue, true)),
            None => (TaskKind::Workflow, state.queue_of(&state.info.task_queue, false)),
        };
        let Priority { key, fairness_key, .. } = priority(state, self.owner);
        let mut traits = encode(0, &name);
        let queue = QueueKey { namespace: state.info.namespace, kind, name };
        if let Some(route) = routing.and_then(|routing| routing.of(&queue))
            && let Some(ramp) = &route.ramp
        {
            // Another percentage divides the workflows differently, so it gives new cohorts on both sides.
            let target =
                route.target(&state.info.workflow_id, self.owner == WORKFLOW && state.ramps());
            traits.extend(encode(0, &(ramp.percentage.to_bits(), *target == ramp.target)));
        }
        if self.owner != WORKFLOW && state.versioning.transition.is_some() {
            // No worker gets the activity until its run has changed versions, so it must not block other runs.
            traits.extend(state.info.run_id.0.as_bytes());
        }
        let route = fingerprint(&traits) & ROUTE_MASK;
        traits.extend(encode(0, &(gates, key, fairness_key, &self.next.standing.ancestors)));
        route | (fingerprint(&traits) & !ROUTE_MASK)
    }

    pub(super) fn pending_request(&self) -> PendingRequest {
        PendingRequest { priority: priority(self.state, self.owner), time: self.now }
    }

    fn permit_request(&self, permit: &Permit) -> PermitRequest {
        let (state, info) = (self.state, &self.state.info);
        let due = match stage(state, self.owner) {
            Stage::Due { since, .. } => state.wall_clock(since).min(self.now),
            Stage::Idle | Stage::Running { .. } => self.now,
        };
        PermitRequest {
            owner: PermitOwner {
                permit: PermitId { run_id: info.run_id, number: permit.number },
                workflow_id: info.workflow_id.clone(),
                activity_id: state.activities.get(&self.owner).map(|a| a.activity_id.clone()),
            },
            priority: priority(state, self.owner),
            time: self.next.standing.ticket.unwrap_or(due),
            takes_turns: permit.gate.key.is_empty() && (self.declares || self.owner != WORKFLOW),
        }
    }

    fn release_all(&mut self) {
        self.release_by_relay();
        self.release(|_| true);
        (self.next.standing.phase, self.next.standing.misses) = (PermitPhase::Steady, 0);
    }

    pub(super) fn release(&mut self, is_over: impl Fn(&Permit) -> bool) {
        let run_id = self.state.info.run_id;
        for permits in [&mut self.next.permits, &mut self.next.standing.yielded] {
            for Permit { gate, number, .. } in permits.extract_if(.., |p| is_over(p)) {
                self.calls.push((gate, GateCall::Release(PermitId { run_id, number })));
            }
        }
    }
}

fn intent_of(permit: &Permit) -> PermitIntent {
    if permit.is_held() { PermitIntent::Hold } else { PermitIntent::Wait }
}

/// True if a worker has started the workflow or the activity, so that it no longer waits for permits.
pub(super) fn has_started(state: &State, owner: i64) -> bool {
    matches!(stage(state, owner), Stage::Running { .. })
}

fn stage(state: &State, owner: i64) -> Stage {
    if state.is_running() { stage_while_open(state, owner) } else { Stage::Idle }
}

fn stage_while_open(state: &State, owner: i64) -> Stage {
    if owner == WORKFLOW {
        return workflow_stage(state);
    }
    match state.activities.get(&owner) {
        Some(a) if a.started.is_some() => Stage::Running { attempt: a.attempt },
        Some(a) if a.is_offered() => {
            Stage::Due { since: a.attempt_scheduled_time, attempt: a.attempt }
        }
        _ => Stage::Idle,
    }
}

fn workflow_stage(state: &State) -> Stage {
    if state.is_standalone() || state.schedule.is_some() {
        return Stage::Idle;
    }
    let (info, own) = (&state.info, state.permits.get(&WORKFLOW));
    let has_run = info.previous_started_event_id > 0 && own.is_none_or(|own| !own.is_reset);
    if has_run || state.started_workflow_task().is_some() {
        return Stage::Running { attempt: 0 };
    }
    // A speculative task may vanish without a change. Its start makes it an ordinary one.
    let has_task = info.workflow_task.as_ref().is_some_and(|task| !task.is_speculative);
    if state.is_paused() || !(has_task || own.is_some_and(|own| own.is_successor)) {
        return Stage::Idle;
    }
    Stage::Due { since: info.execution_time.max(info.start_time), attempt: 0 }
}

pub(super) fn priority(state: &State, owner: i64) -> Priority {
    let own = state.activities.get(&owner).and_then(|activity| activity.priority.as_ref());
    let priority = Priority::of(own, state.info.priority.as_ref());
    // A canceled workflow needs its permits to compensate, but should not wait for the whole queue.
    if owner == WORKFLOW && state.info.cancel_requested {
        Priority { key: 1, ..priority }
    } else {
        priority
    }
}

/// The concurrency limits and keys (gates) that apply to a workflow or an activity, in the order in which it acquires
/// their permits.
pub(super) fn gates(state: &State, limits: &ConcurrencyLimits, owner: i64) -> Vec<GateName> {
    let key = priority(state, owner).fairness_key;
    if owner == WORKFLOW {
        let attributes = &state.info.search_attributes.indexed_fields;
        return limits.workflow_gates(&state.info.workflow_type, &key, |name| attributes.get(name));
    }
    let activity = state.activities.get(&owner);
    activity
        .map(|a| limits.activity_gates(&a.task_queue, &a.activity_type, &key))
        .unwrap_or_default()
}
