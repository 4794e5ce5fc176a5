//! A permit is provisional until a worker starts. Work that waits for anything else yields its permits, and asks for
//! them again once that wait is over.
//!
//! After a period without workers, each fairness key can have as many tasks in the backlog as the limit has permits.
//! Tasks that find the limit full queue again, which delays the first polls.
//!
//! ```text
//! waits at a gate ──all granted──▶ Offered ──no worker──▶ Standby ──a worker asks──▶ Confirming ──granted──▶ starts
//!   ▲       │ holds other permits                                                        │ no permit in time
//!   └yields─┴▶ Queued ◀──────────────────────────────────────────────────────────────────┘
//! ```

use std::time::Duration;

use everspan_types::{
    TaskRef, Time,
    concurrency::{ConcurrencyLimits, PermitCount},
};

use super::{
    order::CONTEST,
    owner_of,
    plan::{PermitPlan, has_started},
};
use crate::{
    gate::{GateId, PermitIntent},
    state::{
        State,
        permits::{Permit, PermitPhase},
    },
    transaction::Transaction,
};

/// How long a task keeps its places while no worker takes it.
const WORKER_PATIENCE: Duration = Duration::from_secs(1);
/// That time doubles whenever a worker has waited in vain, up to so many times. So a slow cluster still starts the task.
const DOUBLINGS_MAX: u8 = 4;
/// How long it keeps them after a gate has hurried it. That is enough for a poll that waits.
const HURRIED_PATIENCE: Duration = Duration::from_millis(20);
/// How long a waiter keeps the places of earlier gates.
const EARLIER_PATIENCE: Duration = Duration::from_millis(200);
/// How long it keeps its places if one is of a later gate. Of two that wait for each other, the other one yields first.
const LATER_PATIENCE: Duration = Duration::from_secs(1);
/// The longest period of a rate for which a waiter keeps any kind of earlier permit.
const RATE_PATIENCE_MAX: Duration = Duration::from_secs(60);
/// How long a worker waits for the places that its task has yielded.
const CONFIRMATION_WAIT: Duration = Duration::from_millis(500);

impl State {
    /// True if the task is offered without its places. See [`Transaction::confirm_permits`].
    #[must_use]
    pub fn is_on_standby(&self, task: &TaskRef) -> bool {
        self.permit_phase(task) == Some(PermitPhase::Standby)
    }

    /// Until when a worker should wait for the places of this task, by the node's clock.
    #[must_use]
    pub fn confirmation_deadline(&self, task: &TaskRef) -> Option<Time> {
        match self.permit_phase(task)? {
            PermitPhase::Confirming { until } => self.waiting_task(task).map(|_| until),
            _ => None,
        }
    }

    fn permit_phase(&self, task: &TaskRef) -> Option<PermitPhase> {
        Some(self.permits.get(&owner_of(task)?)?.standing.phase)
    }
}

impl Transaction<'_> {
    /// Asks for the places of a task on standby, because a worker is ready for it.
    pub fn confirm_permits(&mut self, task: &TaskRef) {
        let until = self.wall_clock() + CONFIRMATION_WAIT;
        let owner = owner_of(task).filter(|_| self.state.is_on_standby(task));
        if let Some(own) = owner.and_then(|owner| self.state.permits.get_mut(&owner)) {
            own.standing.phase = PermitPhase::Confirming { until };
        }
    }

    /// Handles a [`crate::message::Body::Hurry`]. A task for which a worker has waited in vain keeps its time.
    pub fn hurry_permit(&mut self, number: u64) {
        let owner = Permit::owner(number);
        let is_due = !has_started(self.state, owner);
        if let Some(own) = self.state.permits.get_mut(&owner)
            && is_due
            && own.standing.misses == 0
            && matches!(own.standing.phase, PermitPhase::Steady | PermitPhase::Offered { .. })
        {
            own.standing.phase = PermitPhase::Hurried;
        }
    }

    /// Records a gate's notice that a permit has to wait.
    pub fn take_queued_notice(&mut self, gate: &GateId, number: u64) {
        let now = self.wall_clock();
        let Some(own) = self.state.waiter_mut(gate, number) else { return };
        if matches!(own.standing.phase, PermitPhase::Steady | PermitPhase::Hurried) {
            let holds_later = own.permits.iter().any(|permit| permit.gate.rank() > gate.rank());
            let until = now + if holds_later { LATER_PATIENCE } else { EARLIER_PATIENCE };
            own.standing.phase = PermitPhase::Queued { until };
        } else if let PermitPhase::Confirming { until } = &mut own.standing.phase {
            // Others wait for those places too, so the worker had better try its next task.
            *until = now;
        }
    }
}

impl PermitPlan<'_> {
    /// Ends a phase whose time is over.
    pub(super) fn expire_phase(&mut self) {
        let phase = self.next.standing.phase;
        if phase.deadline().is_none_or(|until| until > self.now) {
            return;
        }
        let waiting = self.next.waiting().cloned();
        self.next.standing.phase = match (phase, waiting) {
            (PermitPhase::Offered { .. }, None) => {
                self.yield_permits();
                PermitPhase::Standby
            }
            (PermitPhase::Queued { .. }, Some(_)) => {
                self.yield_permits();
                PermitPhase::Steady
            }
            (PermitPhase::Confirming { .. }, Some(_)) => {
                self.next.standing.misses = DOUBLINGS_MAX.min(self.next.standing.misses + 1);
                // The task is no longer on standby.
                for permit in self.next.standing.yielded.clone() {
                    self.declare(&permit, PermitIntent::Yield);
                }
                PermitPhase::Queued { until: self.now + EARLIER_PATIENCE }
            }
            (PermitPhase::Returning { .. }, Some(permit)) => {
                self.release(|other| other.gate.rank() > permit.gate.rank());
                self.declare(&permit, PermitIntent::Requeue);
                PermitPhase::Steady
            }
            _ => PermitPhase::Steady,
        };
    }

    /// Sets the phase that fits the permits of a due task.
    pub(super) fn enter_phase(&mut self, limits: Option<&ConcurrencyLimits>) {
        let (now, request, own) = (self.now, self.pending_request(), &mut self.next);
        let phase = own.standing.phase;
        // The places of the previous run are not provisional: the workflow has begun. After a wait or on another
        // task queue, they are once it has a task.
        let has_task =
            self.state.info.workflow_task.as_ref().is_some_and(|task| !task.is_speculative);
        let is_handed_over = own.is_successor && (own.admitted_time == Time::ZERO || !has_task);
        let is_closed =
            |gate: &GateId| limits.and_then(|all| gate.places(all)) == Some(PermitCount::AtMost(0));
        own.standing.phase = if own.waiting().is_some() {
            match phase {
                PermitPhase::Offered { .. } | PermitPhase::Standby => PermitPhase::Steady,
                _ => phase,
            }
        } else if !own.standing.yielded.is_empty() {
            PermitPhase::Standby
        } else if own.permits.is_empty() || is_handed_over {
            PermitPhase::Steady
        } else if let Some(permit) = own.permits.iter_mut().find(|permit| is_closed(&permit.gate)) {
            // The delay paces the messages while the gate's node has other limits than this one.
            permit.request = Some(request);
            PermitPhase::Returning { until: now + CONTEST }
        } else if matches!(phase, PermitPhase::Offered { .. }) {
            phase
        } else if phase == PermitPhase::Hurried {
            PermitPhase::Offered { until: now + HURRIED_PATIENCE }
        } else {
            PermitPhase::Offered {
                until: now + WORKER_PATIENCE * (1 << own.standing.misses.min(DOUBLINGS_MAX)),
            }
        };
    }

    /// How long to keep the earlier permits while asking `gate` again for a start that was yielded. None if the usual
    /// time applies.
    ///
    /// Two exhausted rates rarely have a free start at the same moment, so one must wait for the other. The waiter is at
    /// the front of the queue, so one period is enough. Per-key gates come first, so it never keeps a shared start for a
    /// key's rate. A much slower rate must not stop the other work of an earlier gate.
    pub(super) fn rate_patience(
        &self,
        gate: &GateId,
        limits: &ConcurrencyLimits,
    ) -> Option<Duration> {
        let period_of = |gate: &GateId| Some(limits.limits.get(&gate.limit)?.rate?.period());
        let period = period_of(gate)?;
        let can_wait = |held: &GateId| {
            let is_only_a_slower_rate = held.places(limits) == Some(PermitCount::Unlimited)
                && period_of(held) >= Some(period);
            held.rank() < gate.rank() && (period <= RATE_PATIENCE_MAX || is_only_a_slower_rate)
        };
        let held = &self.next.permits;
        (!held.is_empty() && held.iter().all(|permit| can_wait(&permit.gate)))
            .then_some(period + LATER_PATIENCE)
    }

    pub(super) fn yield_intent(&self) -> PermitIntent {
        if self.next.waiting().is_some() { PermitIntent::Yield } else { PermitIntent::Standby }
    }

    fn yield_permits(&mut self) {
        let held: Vec<_> = self.next.permits.extract_if(.., |permit| permit.is_held()).collect();
        for permit in held {
            self.declare(&permit, self.yield_intent());
            self.next.standing.yielded.push(permit);
        }
    }
}
