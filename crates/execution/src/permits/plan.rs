//! Derives the permits that a workflow or an activity needs from the run's state.

use everspan_types::{
    Priority, Time,
    concurrency::{ConcurrencyLimits, ConcurrencyState, GateName, KnownLimits, LimitStatus},
};

use crate::{
    gate::{GateCall, GateId, PermitId, PermitOwner, PlaceRequest},
    state::{
        State,
        permits::{PendingRequest, Permit, PermitCheck, Permits, WORKFLOW},
    },
};

/// What a workflow or an activity does, as far as places are concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It needs no place: it has ended, is paused before its start, or is not due yet.
    Idle,
    /// Its task may start once it has its places. The time is by the run's clock.
    Due { since: Time, attempt: i32 },
    /// A worker has started it.
    Running { attempt: i32 },
}

/// The next permits of a workflow or an activity, and the messages that lead to them.
#[derive(Debug)]
pub(super) struct PermitPlan<'a> {
    state: &'a State,
    owner: i64,
    /// By the node's clock.
    now: Time,
    pub(super) next: Permits,
    pub(super) calls: Vec<(GateId, GateCall)>,
}

impl<'a> PermitPlan<'a> {
    /// None if the permits of `owner` are right. What runs already claims missing places only in a review: its gates
    /// stay the same when its options or search attributes change.
    pub(super) fn of(
        state: &'a State,
        limits: &KnownLimits,
        owner: i64,
        now: Time,
        check: PermitCheck,
    ) -> Option<Self> {
        let own = state.permits.get(&owner);
        let stage = stage(state, owner);
        let is_settled = match stage {
            Stage::Idle => own.is_none(),
            Stage::Due { .. } => false,
            Stage::Running { .. } => {
                let is_plain =
                    |own: &Permits| !own.is_reset && own.waiting().is_none() && own.lost.is_empty();
                check == PermitCheck::Touched && own.is_none_or(is_plain)
            }
        };
        if is_settled {
            return None;
        }
        let next = own.cloned().unwrap_or_default();
        let mut plan = Self { state, owner, now, next, calls: Vec::new() };
        let limits = match limits {
            KnownLimits::Some(limits) => Some(&**limits),
            KnownLimits::None | KnownLimits::Unknown => None,
        };
        plan.follow(stage, limits);
        let is_same = own.map_or(plan.next.is_empty(), |own| *own == plan.next && !own.is_empty());
        (!is_same).then_some(plan)
    }

    /// The claims at these gates that `owner` lacks, in a run that has not begun here. None unless a worker has started
    /// it on the other server.
    pub(super) fn of_import(state: &'a State, owner: i64, gates: Vec<GateName>) -> Option<Self> {
        let Stage::Running { attempt } = stage_while_open(state, owner) else { return None };
        let next = Permits { attempt, ..state.permits.get(&owner).cloned().unwrap_or_default() };
        let inherited = next.inherited.clone();
        let mut plan = Self { state, owner, now: Time::ZERO, next, calls: Vec::new() };
        let gates = gates.into_iter().map(|GateName { limit, key, .. }| GateId { limit, key });
        plan.claim(gates.filter(|gate| !inherited.contains(gate)));
        (!plan.calls.is_empty()).then_some(plan)
    }

    fn follow(&mut self, stage: Stage, limits: Option<&ConcurrencyLimits>) {
        let was_waiting = self.next.waiting().is_some();
        let inherited = self.next.inherited.clone();
        self.release(|permit| inherited.contains(&permit.gate));
        let needed = limits.map(|limits| gates(self.state, limits, self.owner)).unwrap_or_default();
        let needed = needed.into_iter().map(|GateName { limit, key, .. }| GateId { limit, key });
        let needed: Vec<GateId> = needed.filter(|gate| !inherited.contains(gate)).collect();
        let lost = if limits.is_some() { std::mem::take(&mut self.next.lost) } else { Vec::new() };
        match stage {
            Stage::Idle => {
                self.release(|_| true);
                self.next.is_successor = false;
                if self.state.info.close_time.is_some() {
                    self.next = Permits::default();
                }
            }
            Stage::Due { since, attempt } => {
                if std::mem::replace(&mut self.next.attempt, attempt) != attempt {
                    self.release(|_| true);
                }
                // This node may only lag behind. The gate of a removed limit grants all requests.
                let is_known = |gate: &GateId| {
                    limits.is_some_and(|all| all.status(gate.limit) != LimitStatus::NotYetKnown)
                };
                self.release(|permit| is_known(&permit.gate) && !needed.contains(&permit.gate));
                self.request_next(&needed, since);
            }
            Stage::Running { attempt } => {
                (self.next.attempt, self.next.is_reset) = (attempt, false);
                self.release(|permit| !permit.is_held());
                // An active limit has counted the run already, by the key that it had then.
                let is_uncounted = |gate: &GateId| {
                    let limit = limits.and_then(|all| all.limits.get(&gate.limit));
                    let counts = limit.is_some_and(|l| l.state == ConcurrencyState::Counting);
                    counts || was_waiting || lost.contains(gate)
                };
                self.claim(needed.into_iter().filter(is_uncounted));
            }
        }
        if was_waiting && self.next.waiting().is_none() {
            self.next.admitted_time = self.now;
        }
    }

    /// Requests the first place that is missing. It holds no later place meanwhile, so no two wait for each other.
    fn request_next(&mut self, needed: &[GateId], since: Time) {
        let is_held =
            |gate: &GateId| self.next.permits.iter().any(|p| p.gate == *gate && p.is_held());
        let first = needed.iter().position(|gate| !is_held(gate));
        let Some((gate, later)) = first.and_then(|at| needed.get(at..)?.split_first()) else {
            return;
        };
        let priority = priority(self.state, self.owner);
        let is_outdated = |permit: &Permit| {
            permit.gate == *gate && permit.request.as_ref().is_some_and(|r| r.priority != priority)
        };
        self.release(|permit| later.contains(&permit.gate) || is_outdated(permit));
        if self.next.waiting().is_some() {
            return;
        }
        let request = PendingRequest { priority: priority.clone(), time: self.now };
        let owner = self.add(gate.clone(), Some(request));
        let time = self.state.wall_clock(since).min(self.now);
        let takes_turns = self.owner != WORKFLOW && gate.key.is_empty();
        let request = PlaceRequest { owner, priority, time, takes_turns };
        self.calls.push((gate.clone(), GateCall::Request(request)));
    }

    fn claim(&mut self, needed: impl Iterator<Item = GateId>) {
        for gate in needed {
            if self.next.permits.iter().all(|permit| permit.gate.limit != gate.limit) {
                let owner = self.add(gate.clone(), None);
                self.calls.push((gate, GateCall::Claim { owner, replaces: None }));
            }
        }
    }

    fn add(&mut self, gate: GateId, request: Option<PendingRequest>) -> PermitOwner {
        let info = &self.state.info;
        let number = Permit::number(info.transitions, self.owner);
        self.next.permits.push(Permit { gate, number, request });
        PermitOwner {
            permit: PermitId { run_id: info.run_id, number },
            workflow_id: info.workflow_id.clone(),
            activity_id: self.state.activities.get(&self.owner).map(|a| a.activity_id.clone()),
        }
    }

    fn release(&mut self, is_over: impl Fn(&Permit) -> bool) {
        let run_id = self.state.info.run_id;
        for Permit { gate, number, .. } in self.next.permits.extract_if(.., |p| is_over(p)) {
            self.calls.push((gate, GateCall::Release(PermitId { run_id, number })));
        }
    }
}

/// True if a worker has started the workflow or the activity, so that it waits for no place any more.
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

fn priority(state: &State, owner: i64) -> Priority {
    let own = state.activities.get(&owner).and_then(|activity| activity.priority.as_ref());
    Priority::of(own, state.info.priority.as_ref())
}

/// The gates of a workflow or an activity, in the order of acquisition.
pub(super) fn gates(state: &State, limits: &ConcurrencyLimits, owner: i64) -> Vec<GateName> {
    let key = priority(state, owner).fairness_key;
    if owner == WORKFLOW {
        let attributes = &state.info.search_attributes.indexed_fields;
        return limits.workflow_gates(&state.info.workflow_type, &key, |name| attributes.get(name));
    }
    let activity = state.activities.get(&owner);
    activity.map(|a| limits.activity_gates(&a.task_queue, &key)).unwrap_or_default()
}
