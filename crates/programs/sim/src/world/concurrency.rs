//! An operator who changes concurrency limits, the job that activates them, and the check that gates and runs agree.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use everspan_execution::{
    OrphanedAttempt,
    gate::PermitId,
    state::permits::{PermitPhase, WORKFLOW},
};
use everspan_meta::{Change, ConcurrencyAction, ConcurrencyChange, LimitSettings};
use everspan_shard::{BusiestQuery, GateQuery, Shard};
use everspan_types::{
    Result, RunId, Slots, Time,
    concurrency::{
        ConcurrencyLimit, ConcurrencyLimits, ConcurrencyScope, ConcurrencyState, GateName,
        PermitCount, StartRate,
    },
};

use super::Simulation;
use crate::{
    setup::{ACTIVITY_TYPE, FAIRNESS_KEYS, NAMESPACE, QUEUE, WORKFLOW_TYPE},
    violation::Check,
};

/// Time after a change of the limits in which all shards learn of it.
const LIMIT_PROPAGATION_TIME: Duration = Duration::from_secs(10);
/// More gates, holders and waiters than a seed has.
const ALL_ROWS: u32 = 1_000;
/// The rate of every limit in a seed with rates. The check relies on a limit having it from its creation.
const RATE: StartRate = StartRate { starts: 3, period_ms: 2_000 };

/// A permit: its limit and key, its ID, and whether it is held.
type PermitFact = (u64, String, PermitId, bool);

impl Simulation {
    fn concurrency_limits(&self) -> Option<Arc<ConcurrencyLimits>> {
        self.latest_meta().concurrency.get(&NAMESPACE).cloned()
    }

    fn change_limit(&mut self, node: u64, scope: ConcurrencyScope, mut action: ConcurrencyAction) {
        if let ConcurrencyAction::Change(settings) = &mut action {
            if self.setup.has_rates {
                if self.sched.rng.chance(50) || self.setup.limits_only_workflows {
                    settings.permits = Some(PermitCount::Unlimited);
                }
                settings.rates = Some(Some(RATE).into());
            }
            if self.setup.debounces && !scope.counts_activities() {
                settings.keeps_newest = Some(self.sched.rng.chance(80));
            }
        }
        let change = ConcurrencyChange::new(self.sched.now, scope, action);
        self.request_change(node, None, Change::ChangeConcurrency(NAMESPACE, Box::new(change)));
    }

    /// Creates, changes or removes a limit.
    pub(crate) fn limits_change(&mut self, node: u64) {
        if !self.setup.has_concurrency_limits {
            return;
        }
        if !self.latest_meta().by_id.contains_key(&NAMESPACE) {
            self.request_change(node, None, Change::Ensure(NAMESPACE, "simulated".into()));
            return;
        }
        if self.setup.limits_only_workflows {
            let workflow_type = WORKFLOW_TYPE.to_owned();
            let scope = match self.setup.limits_by_key {
                true => {
                    ConcurrencyScope::WorkflowsByFairnessKey { workflow_type: Some(workflow_type) }
                }
                false => ConcurrencyScope::Workflows { workflow_type },
            };
            return self.change_limit(node, scope, ConcurrencyAction::set(PermitCount::AtMost(1)));
        }
        if self.setup.limits_only_activities {
            let scope = ConcurrencyScope::Activities { task_queue: QUEUE.to_owned() };
            return self.change_limit(node, scope, ConcurrencyAction::set(PermitCount::AtMost(1)));
        }
        let rng = &mut self.sched.rng;
        let (task_queue, workflow_type) = (QUEUE.to_owned(), WORKFLOW_TYPE.to_owned());
        let activity_type = ACTIVITY_TYPE.to_owned();
        let scope = match rng.below(8) {
            0 if self.setup.has_rates => ConcurrencyScope::ActivityType { activity_type },
            2 if self.setup.has_rates => {
                ConcurrencyScope::ActivityTypeByFairnessKey { activity_type }
            }
            0..=1 => ConcurrencyScope::Activities { task_queue },
            2..=3 => ConcurrencyScope::ActivitiesByFairnessKey { task_queue },
            4..=5 => ConcurrencyScope::Workflows { workflow_type },
            _ => ConcurrencyScope::WorkflowsByFairnessKey { workflow_type: Some(workflow_type) },
        };
        let permits = PermitCount::AtMost([0, 1, 1, 1, 1, 2, 2, 3][rng.below(8)]);
        let action = if rng.chance(20) {
            ConcurrencyAction::Remove
        } else if scope.is_by_key() && rng.chance(30) {
            let key = FAIRNESS_KEYS[rng.below(FAIRNESS_KEYS.len())].to_owned();
            let permits =
                [None, Some(PermitCount::Unlimited), Some(permits), Some(permits)][rng.below(4)];
            ConcurrencyAction::Change(LimitSettings {
                overrides: vec![(key, permits)],
                ..Default::default()
            })
        } else {
            ConcurrencyAction::set(permits)
        };
        self.change_limit(node, scope, action);
    }

    /// Activates the limits for which all shards have counted their runs, as the server's job does.
    pub(crate) fn activate_limits(&mut self) {
        let Some(limits) = self.concurrency_limits() else { return };
        let counting =
            limits.limits.values().find(|limit| limit.state == ConcurrencyState::Counting);
        let (Some(limit), Some(node), Some(leaders)) =
            (counting, self.meta_leader(), self.leaders())
        else {
            return;
        };
        let is_counted = leaders.iter().all(|shell| {
            shell.replica.is_settled()
                && shell.replica.shard.gates.counted_limits(NAMESPACE) >= limit.number
        });
        if is_counted
            && Slots::are_all(leaders.iter().map(|s| s.replica.shard.store.slot_record().slots))
        {
            self.request_change(
                node,
                None,
                Change::ActivateConcurrencyLimit(NAMESPACE, limit.number),
            );
        }
    }

    /// The limit under which the workload has made a circle, such as a holder whose Nexus operation needs its permit.
    /// No change or message may be on its way. Fails the seed if a workflow waits although no limit holds it back.
    fn limit_with_circle(&mut self, open: &[(u32, RunId)]) -> Option<ConcurrencyScope> {
        let limits = self
            .concurrency_limits()
            .filter(|_| self.limits_are_noticed() && self.rates_are_idle())?;
        let (mut waiters, mut is_circle) = (Vec::new(), true);
        for (shard, run) in open.iter().copied() {
            let state = self.state_of(shard, run)?;
            let has_task = state.info.workflow_task.is_some() || state.info.first_task_at.is_some();
            let waits = state.awaited_permit(WORKFLOW).is_some();
            if state.permit_deadline().is_some() || state.is_paused() || (has_task && !waits) {
                // It may have a permit that it does not use yet.
                return None;
            }
            waiters.extend(waits.then_some(run));
            let waits_for_runs = !(state.children.is_empty() && state.nexus.is_empty());
            is_circle &=
                waits || (waits_for_runs && state.activities.is_empty() && state.timers.is_empty());
        }
        let mut scope = None;
        for run in waiters {
            match limits.limits.values().find(|limit| self.record.permits.holds_back(limit, run)) {
                Some(limit) => scope = Some(limit.scope.clone()),
                None => self
                    .record
                    .fail(Check::IdlePlaces, format!("run {run} waits beside a free place")),
            }
        }
        scope.filter(|_| is_circle)
    }

    /// True if no gate waits for a start to expire. A gate has no timer while its slot moves.
    fn rates_are_idle(&self) -> bool {
        !self.setup.has_rates
            || self.leaders().is_some_and(|all| {
                all.iter().all(|s| s.replica.shard.gates.next_wake() == Time::MAX)
                    && Slots::are_all(all.iter().map(|s| s.replica.shard.store.slot_record().slots))
            })
    }

    /// True if all limits are active, and all gates follow them.
    fn limits_are_noticed(&self) -> bool {
        let is_active = |all: Arc<ConcurrencyLimits>| {
            all.limits
                .values()
                .all(|limit| limit.state == ConcurrencyState::Active && !is_closed(limit))
        };
        self.sched.now.since(self.record.permits.changed_at()) > LIMIT_PROPAGATION_TIME
            && self.concurrency_limits().is_none_or(is_active)
            && self
                .leaders()
                .is_some_and(|all| all.iter().all(|s| !s.replica.shard.gates.has_work()))
    }

    /// Opens the gates that admit nothing. Returns true if limits and gates need no more changes.
    pub(crate) fn settle_limits(&mut self) -> bool {
        let Some(limits) = self.concurrency_limits() else { return true };
        for limit in limits.limits.values().filter(|limit| is_closed(limit)) {
            let overrides = limit.overrides.keys().map(|key| (key.clone(), None)).collect();
            let action = ConcurrencyAction::Change(LimitSettings {
                permits: Some(PermitCount::AtMost(2)),
                overrides,
                ..Default::default()
            });
            let node = self.pick_node();
            self.change_limit(node, limit.scope.clone(), action);
        }
        self.limits_are_noticed()
            && self.rates_are_idle()
            && self.record.permits.lingering.is_empty()
            && self.orphans().is_some_and(|all| all.is_empty())
    }

    /// None unless all shards can be read.
    fn orphans(&self) -> Option<Vec<OrphanedAttempt>> {
        let leaders = self.leaders()?;
        let all: Result<Vec<_>> = leaders.iter().map(|s| s.replica.shard.store.orphans()).collect();
        Some(all.ok()?.concat())
    }

    /// Checks that the gates have exactly the permits of the runs, and ends a circle. No change or message may be on its
    /// way.
    pub(crate) fn check_permits(&mut self, open: &[(u32, RunId)]) {
        self.compare_permits(open);
        if let Some(scope) = self.limit_with_circle(open) {
            let node = self.pick_node();
            self.change_limit(node, scope, ConcurrencyAction::Remove);
        }
    }

    fn compare_permits(&mut self, open: &[(u32, RunId)]) {
        let (Some(limits), Some(leaders)) = (self.concurrency_limits(), self.leaders()) else {
            return;
        };
        let mut at_gates = BTreeSet::new();
        for (shell, limit) in
            leaders.iter().flat_map(|s| limits.limits.keys().map(move |n| (s, *n)))
        {
            let Ok(permits) = permits_at_gates(&shell.replica.shard, limit) else { return };
            at_gates.extend(permits);
        }
        let mut of_runs = BTreeSet::new();
        for (shard, run_id) in open.iter().chain(&self.record.permits.lingering).copied() {
            let Some(state) = self.state_of(shard, run_id) else { return };
            // A permit that has yielded counts as a holder until another request needs it.
            for p in state.permits.values().flat_map(|own| &own.standing.yielded) {
                at_gates.remove(&(
                    p.gate.limit,
                    p.gate.key.clone(),
                    PermitId { run_id, number: p.number },
                    true,
                ));
            }
            for own in state.permits.values() {
                // The gate counts a grant until the run has returned it.
                let has_grant = matches!(own.standing.phase, PermitPhase::Returning { .. });
                for p in own.permits.iter().filter(|p| limits.limits.contains_key(&p.gate.limit)) {
                    let (id, holds) =
                        (PermitId { run_id, number: p.number }, p.is_held() || has_grant);
                    of_runs.insert((p.gate.limit, p.gate.key.clone(), id, holds));
                }
            }
        }
        let Some(orphans) = self.orphans() else { return };
        for OrphanedAttempt { run_id, permits, .. } in orphans {
            for p in permits.into_iter().filter(|p| limits.limits.contains_key(&p.gate.limit)) {
                of_runs.insert((
                    p.gate.limit,
                    p.gate.key,
                    PermitId { run_id, number: p.number },
                    true,
                ));
            }
        }
        if let Some(leaked) = at_gates.difference(&of_runs).next() {
            self.record
                .fail(Check::Permits, format!("a gate has a permit that no run has: {leaked:?}"));
        } else if let Some(lost) = of_runs.difference(&at_gates).next() {
            self.record
                .fail(Check::Permits, format!("a run has a permit that its gate lacks: {lost:?}"));
        }
    }
}

fn is_closed(limit: &ConcurrencyLimit) -> bool {
    limit.overrides.values().chain([&limit.permits]).any(|permits| !permits.admits(0))
}

fn permits_at_gates(shard: &Shard, limit: u64) -> Result<Vec<PermitFact>> {
    let mut found = Vec::new();
    for load in shard
        .gates
        .busiest(&shard.store.table, BusiestQuery { namespace: NAMESPACE, limit, rows: ALL_ROWS })?
        .gates
    {
        let gate = GateName { namespace: NAMESPACE, limit, key: load.key.clone() };
        let report = shard.gate_report(&GateQuery { gate, rows: ALL_ROWS, position_of: None })?;
        let report = report.unwrap_or_default();
        for (members, is_held) in [(report.holders, true), (report.waiters, false)] {
            found
                .extend(members.iter().map(|m| (limit, load.key.clone(), m.owner.permit, is_held)));
        }
    }
    Ok(found)
}
