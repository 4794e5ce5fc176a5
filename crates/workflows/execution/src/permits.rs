//! The permits that a run requests, holds and releases under concurrency limits.
//!
//! No feature releases a permit itself. The last step of each change, [`Transaction::settle_permits`], derives the
//! permits from the state and sends the difference to the gates. So no way to end can leak a permit. A task that waits
//! for a permit has no offer and no row in the backlog.

mod audit;
mod debounce;
mod family;
mod imported;
mod lineage;
mod lingering;
mod order;
mod orphans;
mod plan;
mod provisional;
mod rates;
mod relay;
mod search;

use std::collections::{BTreeSet, HashSet};

use everspan_types::{
    TaskRef, Time,
    concurrency::{KnownLimits, PermitCount},
};

pub use self::{
    family::PassedPermits,
    imported::{FixedKeys, completes_task},
    order::add_tickets,
    orphans::OrphanedAttempt,
};

use self::plan::PermitPlan;
use crate::{
    gate::{GateCall, GateId},
    message::Message,
    state::{
        State,
        permits::{Permit, PermitCheck, PermitPhase, Permits, WORKFLOW},
    },
    transaction::{Ctx, PendingTask, TaskChange, Transaction},
};

/// The key under which [`State::permits`] stores the concurrency-limit permits for this task. None for queries and
/// Nexus tasks, to which no limit applies.
fn owner_of(task: &TaskRef) -> Option<i64> {
    match task {
        TaskRef::Workflow { .. } => Some(WORKFLOW),
        TaskRef::Activity { scheduled_event_id, .. } => Some(*scheduled_event_id),
        TaskRef::Query { .. } | TaskRef::Nexus { .. } => None,
    }
}

impl State {
    /// True if the run's permits no longer match the concurrency limits, so that [`Transaction::review_permits`] would
    /// change something. `now` is by the node's clock.
    #[must_use]
    pub fn lacks_permits(&self, limits: &KnownLimits, now: Time) -> bool {
        self.all_owners()
            .any(|owner| PermitPlan::of(self, limits, owner, now, PermitCheck::All, None).is_some())
            || *self.debounce_gates != self.needed_debounce_gates(limits)
    }

    /// True if the task's concurrency-limit permits are up to date. Otherwise the task must not start until
    /// `review_permits` or `confirm_permits` has updated them.
    #[must_use]
    pub fn is_permitted(&self, limits: &KnownLimits, task: &TaskRef, now: Time) -> bool {
        let Some(owner) = owner_of(task) else { return true };
        let is_speculative = owner == WORKFLOW
            && self.info.workflow_task.as_ref().is_some_and(|task| task.is_speculative);
        match limits {
            _ if self.is_on_standby(task) => false,
            KnownLimits::None => true,
            _ if plan::has_started(self, owner) => true,
            KnownLimits::Unknown => false,
            KnownLimits::Some(all) if is_speculative => plan::gates(self, all, owner).is_empty(),
            KnownLimits::Some(_) => {
                PermitPlan::of(self, limits, owner, now, PermitCheck::Touched, None).is_none()
            }
        }
    }

    fn all_owners(&self) -> impl Iterator<Item = i64> {
        let activities = self.activities.iter().map(|(id, _)| *id);
        [WORKFLOW].into_iter().chain(activities)
    }
}

impl Transaction<'_> {
    /// Makes this change check all of the run's concurrency-limit permits when it ends, not only those of the work that
    /// it touches. Running work then claims permits under new limits that are still counting the work already in
    /// progress.
    pub fn review_permits(&mut self) {
        self.permit_check = self.permit_check.max(PermitCheck::All);
    }

    /// Records that a concurrency-limit permit was granted, and offers the task to workers if it may start now. Does
    /// nothing unless the run is waiting for that permit.
    pub fn take_grant(&mut self, gate: &GateId, number: u64) {
        let (owner, now) = (Permit::owner(number), self.wall_clock());
        if self.state.waiter_mut(gate, number).is_none() {
            return;
        }
        self.settle_speculative_workflow_task();
        let is_only_permit = matches!(self.ctx.concurrency,
            KnownLimits::Some(all) if gate.permit_count(all) == Some(PermitCount::AtMost(1)));
        let Some(own) = self.state.waiter_mut(gate, number) else { return };
        if let Some(until) =
            own.standing.contested_until.filter(|until| is_only_permit && now < *until)
            && !own.admits_offer()
        {
            own.standing.phase = PermitPhase::Returning { until };
            return;
        }
        let is_offered = own.admits_offer();
        own.permits.iter_mut().for_each(|permit| permit.request = None);
        if is_offered {
            return;
        }
        own.admitted_time = now;
        if !matches!(own.standing.phase, PermitPhase::Hurried | PermitPhase::Missed) {
            own.standing.phase = PermitPhase::Steady;
        }
        self.offer_task_of(owner);
    }

    /// True if no concurrency limit applies to the activity of a scheduled event. Only then may it start eagerly.
    pub(crate) fn needs_no_permit(&self, owner: i64) -> bool {
        match self.ctx.concurrency {
            KnownLimits::None => true,
            KnownLimits::Unknown => false,
            KnownLimits::Some(limits) => plan::gates(self.state, limits, owner).is_empty(),
        }
    }

    /// The numbers of the concurrency limits that apply to an activity, and have not granted it a permit.
    pub(crate) fn missing_permits(&self, owner: i64) -> Vec<u64> {
        let KnownLimits::Some(limits) = self.ctx.concurrency else { return Vec::new() };
        let own = self.state.permits.get(&owner);
        let granted = || own.into_iter().flat_map(Permits::all).filter(|permit| permit.is_held());
        let needed = plan::gates(self.state, limits, owner).into_iter().map(|gate| gate.limit);
        needed.filter(|limit| granted().all(|permit| permit.gate.limit != *limit)).collect()
    }

    /// Requests, claims and releases concurrency-limit permits, so that the run has exactly those that its work needs
    /// now.
    pub(crate) fn settle_permits(&mut self) {
        self.settle_debounce();
        if self.state.permits.is_empty() && !matches!(self.ctx.concurrency, KnownLimits::Some(_)) {
            return;
        }
        let is_running = self.state.is_running();
        add_tickets(Ctx { now: self.wall_clock(), ..self.ctx }, &mut self.messages);
        if !is_running {
            self.send_lineage();
            self.share_permits();
            self.release_through_children();
        }
        let (mut outdated, mut moved) = (Vec::new(), Vec::new());
        for owner in self.changed_owners() {
            let (limits, now) = (self.ctx.concurrency, self.wall_clock());
            let Some(PermitPlan { next, calls, .. }) =
                PermitPlan::of(self.state, limits, owner, now, self.permit_check, Some(self.ctx))
            else {
                continue;
            };
            let before = self.offerable_task(owner);
            if next.is_empty() {
                self.state.permits.remove(&owner);
            } else {
                self.state.permits.insert(owner, next);
            }
            calls.into_iter().for_each(|(gate, call)| self.call_gate(gate, call));
            // A run that closed has withdrawn its offers.
            if is_running && self.offerable_task(owner) != before {
                outdated.extend(before.map(|task| (owner, task)));
                moved.push(owner);
            }
        }
        self.take_back(outdated);
        moved.into_iter().for_each(|owner| self.offer_task_of(owner));
        if is_running {
            self.send_lineage();
            self.share_permits();
        }
    }

    /// The keys in [`State::permits`] to check: the workflow, and the activities whose permits this change may affect.
    fn changed_owners(&self) -> BTreeSet<i64> {
        let state = &*self.state;
        let touched = state.activities.touched_keys().chain(state.permits.touched_keys());
        let mut owners: BTreeSet<i64> = touched.copied().chain([WORKFLOW]).collect();
        owners.extend(state.permits.due_keys(self.wall_clock()));
        if self.permit_check != PermitCheck::Touched || !state.is_running() {
            owners.extend(state.permits.iter().map(|(owner, _)| *owner).chain(state.all_owners()));
        }
        owners
    }

    /// Removes these tasks from their task queues. A task that this same change has queued is simply not added, instead
    /// of being added and removed.
    pub(crate) fn take_back(&mut self, offers: Vec<(i64, PendingTask)>) {
        if offers.is_empty() {
            return;
        }
        let mut earlier: HashSet<&PendingTask> = offers.iter().map(|(_, task)| task).collect();
        self.tasks.reverse();
        self.tasks.retain(|change| match change {
            TaskChange::Add(task) => !earlier.remove(task),
            // An earlier change offered it without a row.
            TaskChange::Keep(task) => !earlier.contains(task),
            TaskChange::Remove(_) => true,
        });
        self.tasks.reverse();
        for (owner, task) in &offers {
            if earlier.contains(task) {
                self.tasks.push(TaskChange::Remove(task.clone()));
            }
            // A broker may still have the offer, and must not take the next one for a copy of it.
            let info = &mut self.state.info;
            if let Some(activity) = self.state.activities.get_mut(owner) {
                activity.stamp += 1;
            } else if let Some(task) = &mut info.workflow_task {
                info.workflow_task_stamp = info.workflow_task_stamp.wrapping_add(1);
                task.stamp = info.workflow_task_stamp;
            }
        }
    }

    fn offerable_task(&self, owner: i64) -> Option<PendingTask> {
        match owner {
            WORKFLOW => self.waiting_workflow_task(),
            id => self.waiting_activity(id),
        }
    }

    fn offer_task_of(&mut self, owner: i64) {
        self.tasks.extend(self.offerable_task(owner).map(TaskChange::Add));
    }

    fn call_gate(&mut self, gate: GateId, call: GateCall) {
        let info = &self.state.info;
        self.messages.push(Message::to_gate(info.namespace, &info.workflow_id, gate, call));
    }
}
