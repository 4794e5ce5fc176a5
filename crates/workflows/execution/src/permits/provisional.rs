//! A concurrency-limit permit is provisional until a worker starts the task. Work that waits for anything else yields
//! its permits, and asks for them again once that wait is over.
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
    order::TICKET_REORDER_WINDOW,
    owner_of,
    plan::{LATER_GATE_YIELD_DELAY, PermitPlan, has_started},
};
use crate::{
    gate::{GateId, PermitIntent},
    state::{
        State,
        permits::{Permit, PermitPhase},
    },
    transaction::Transaction,
};

/// How long a task keeps its concurrency-limit permits while no worker takes it.
const NO_WORKER_YIELD_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of times that [`NO_WORKER_YIELD_DELAY`] doubles. It doubles whenever a worker times out waiting for
/// the task to get its yielded permits back, so that a slow cluster still starts the task.
const DOUBLINGS_MAX: u8 = 4;
/// How long an untaken task keeps its concurrency-limit permits after it was asked to give them up sooner. That is
/// enough for a waiting poll to take the task.
const HURRIED_YIELD_DELAY: Duration = Duration::from_millis(20);
/// How long work that is queued at one concurrency limit keeps the permits that it already got from earlier limits.
const EARLIER_GATE_YIELD_DELAY: Duration = Duration::from_millis(200);
/// How long a worker waits for its task to get back the concurrency-limit permits that the task gave up while no worker
/// took it.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(500);

impl State {
    /// True if the task is offered to workers but has temporarily given up its concurrency-limit permits. See
    /// [`Transaction::confirm_permits`].
    #[must_use]
    pub fn is_on_standby(&self, task: &TaskRef) -> bool {
        self.permit_phase(task) == Some(PermitPhase::Standby)
    }

    /// Until when a worker should wait for the concurrency-limit permits of this task, by the node's clock.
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
    /// Requests again the concurrency-limit permits that a task gave up while no worker took it, because a worker is
    /// now ready to take it.
    pub fn confirm_permits(&mut self, task: &TaskRef) {
        let until = self.wall_clock() + CONFIRMATION_TIMEOUT;
        let owner = owner_of(task).filter(|_| self.state.is_on_standby(task));
        if let Some(own) = owner.and_then(|owner| self.state.permits.get_mut(&owner)) {
            own.standing.phase = PermitPhase::Confirming { until };
        }
    }

    /// Handles a [`crate::message::Body::Hurry`]: a task that no worker takes will give up its concurrency-limit
    /// permits sooner. The message is ignored if a worker has already timed out waiting for this task's permits.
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

    /// Handles the notice that a permit request was queued instead of granted: sets the time at which the workflow or
    /// activity gives up the other permits that it holds.
    pub fn take_queued_notice(&mut self, gate: &GateId, number: u64) {
        let now = self.wall_clock();
        let Some(own) = self.state.waiter_mut(gate, number) else { return };
        if matches!(own.standing.phase, PermitPhase::Steady | PermitPhase::Hurried) {
            let holds_later = own.permits.iter().any(|permit| permit.gate.rank() > gate.rank());
            let until =
                now + if holds_later { LATER_GATE_YIELD_DELAY } else { EARLIER_GATE_YIELD_DELAY };
            own.standing.phase = PermitPhase::Queued { until };
        } else if let PermitPhase::Confirming { until } = &mut own.standing.phase {
            // Others wait for those permits too, so the worker had better try its next task.
            *until = now;
        }
    }
}

impl PermitPlan<'_> {
    /// Moves the owner's permits to their next `PermitPhase` if the deadline of the current one has passed.
    pub(super) fn expire_phase(&mut self) {
        let phase = self.next.standing.phase;
        if phase.deadline().is_none_or(|until| until > self.now) {
            return;
        }
        let waiting = self.next.waiting_permit().cloned();
        self.next.standing.phase = match (phase, waiting) {
            (PermitPhase::Offered { .. }, None) => {
                self.next.reserved.clear();
                self.yield_permits();
                PermitPhase::Standby
            }
            (PermitPhase::Queued { .. }, Some(awaited)) => {
                self.keep_starts_after(&awaited.gate);
                self.yield_permits();
                PermitPhase::Steady
            }
            (PermitPhase::Keeping { .. }, Some(_)) => {
                self.give_up_starts();
                PermitPhase::Missed
            }
            (PermitPhase::Confirming { .. }, Some(_)) => {
                self.next.standing.misses = DOUBLINGS_MAX.min(self.next.standing.misses + 1);
                // The task is no longer on standby.
                for permit in self.next.standing.yielded.clone() {
                    self.declare(&permit, self.yield_intent(&permit));
                }
                PermitPhase::Queued { until: self.now + EARLIER_GATE_YIELD_DELAY }
            }
            (PermitPhase::Returning { .. }, Some(permit)) => {
                self.release(|other| other.gate.rank() > permit.gate.rank());
                self.declare(&permit, PermitIntent::Requeue);
                PermitPhase::Steady
            }
            _ => PermitPhase::Steady,
        };
    }

    /// Sets the `PermitPhase` of a task that is due, from the permits that it holds, awaits or has given up.
    pub(super) fn enter_phase(&mut self, limits: Option<&ConcurrencyLimits>) {
        let keep_for = self.time_to_keep_starts(limits);
        let (now, request, own) = (self.now, self.pending_request(), &mut self.next);
        let phase = own.standing.phase;
        // The permits of the previous run are not provisional: the workflow has begun. After a wait or on another
        // task queue, they are once it has a task.
        let has_task =
            self.state.info.workflow_task.as_ref().is_some_and(|task| !task.is_speculative);
        let is_handed_over = own.is_successor && (own.admitted_time == Time::ZERO || !has_task);
        let is_closed = |gate: &GateId| {
            limits.and_then(|all| gate.permit_count(all)) == Some(PermitCount::AtMost(0))
        };
        own.standing.phase = if own.waiting_permit().is_some() {
            match (phase, keep_for) {
                (PermitPhase::Steady, Some(time)) => PermitPhase::Keeping { until: now + time },
                (PermitPhase::Offered { .. } | PermitPhase::Standby, _) => PermitPhase::Steady,
                _ => phase,
            }
        } else if !own.standing.yielded.is_empty() {
            PermitPhase::Standby
        } else if own.permits.is_empty() || is_handed_over {
            PermitPhase::Steady
        } else if let Some(permit) = own.permits.iter_mut().find(|permit| is_closed(&permit.gate)) {
            // The delay paces the messages while the gate's node has other limits than this one.
            permit.request = Some(request);
            PermitPhase::Returning { until: now + TICKET_REORDER_WINDOW }
        } else if matches!(phase, PermitPhase::Offered { .. }) {
            phase
        } else if phase == PermitPhase::Hurried {
            PermitPhase::Offered { until: now + HURRIED_YIELD_DELAY }
        } else {
            PermitPhase::Offered {
                until: now + NO_WORKER_YIELD_DELAY * (1 << own.standing.misses.min(DOUBLINGS_MAX)),
            }
        };
    }

    pub(super) fn yield_intent(&self, permit: &Permit) -> PermitIntent {
        match self.next.waiting_permit() {
            None => PermitIntent::Standby,
            Some(_) if self.next.reserved.contains(&permit.gate.limit) => PermitIntent::KeepStart,
            Some(_) => PermitIntent::Yield,
        }
    }

    fn yield_permits(&mut self) {
        let held: Vec<_> = self.next.permits.extract_if(.., |permit| permit.is_held()).collect();
        for permit in held {
            self.declare(&permit, self.yield_intent(&permit));
            self.next.standing.yielded.push(permit);
        }
    }
}
