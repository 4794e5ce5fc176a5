//! The run's side of rate limits. A grant reserves a start, and the run reports to the gate when the work starts. The
//! grant itself asks for that report, so the node's copy of the limits may be out of date.
//!
//! Two exhausted limits are rarely free at the same time, so one must wait for the other. Work that has a reserved
//! start keeps it for one period while it requests an earlier permit again, and holds no permit meanwhile. If that is
//! not enough, the earlier limit is slower than the rate. The work then gives up the reservation, and instead keeps the
//! earlier permit for at most one period. Either way, the limit that waits is idle for less than its own cycle.

use std::time::Duration;

use everspan_types::concurrency::ConcurrencyLimits;

use super::plan::{LATER_GATE_YIELD_DELAY, PermitPlan};
use crate::{
    gate::{GateCall, GateId, PermitId, PermitIntent},
    state::permits::{Permit, PermitPhase},
    transaction::Transaction,
};

/// The shortest period among the rate limits that apply to one concurrency-limit key.
fn period_of(gate: &GateId, limits: &ConcurrencyLimits) -> Option<Duration> {
    Some(limits.limits.get(&gate.limit)?.rates_of(&gate.key).first()?.period())
}

impl Transaction<'_> {
    /// Handles a [`crate::message::Body::RatedGrant`]: records the granted permit, and that the start of the work must
    /// be reported to the rate limit.
    pub fn take_rated_grant(&mut self, gate: &GateId, number: u64) {
        if let Some(own) = self.state.waiter_mut(gate, number) {
            own.reserved.insert(gate.limit);
        }
        self.take_grant(gate, number);
    }
}

impl PermitPlan<'_> {
    /// Tells each rate limit that has reserved a start for this work that a worker has now started it.
    pub(super) fn report_start(&mut self) {
        let (run_id, reserved) = (self.state.info.run_id, std::mem::take(&mut self.next.reserved));
        for permit in self.next.permits.iter().filter(|p| reserved.contains(&p.gate.limit)) {
            let call = GateCall::Started(PermitId { run_id, number: permit.number });
            self.calls.push((permit.gate.clone(), call));
        }
    }

    /// Forgets the rate-limit reservations of permits that were returned, requested again or released, since each of
    /// those calls cancels the reservation.
    pub(super) fn drop_canceled_reservations(&mut self) {
        let held = self.next.permits.iter().filter(|permit| permit.is_held());
        let kept = held.chain(&self.next.standing.yielded);
        self.next.reserved.retain(|limit| kept.clone().any(|permit| permit.gate.limit == *limit));
    }

    /// Before the owner yields its permits, drops their rate-limit reservations, except under limits that come after
    /// `awaited` in the order of acquisition. The owner had a permit from `awaited` before it got those reservations,
    /// so it is at the front of that queue.
    pub(super) fn keep_starts_after(&mut self, awaited: &GateId) {
        for Permit { gate, .. } in &self.next.permits {
            if gate.rank() <= awaited.rank() {
                self.next.reserved.remove(&gate.limit);
            }
        }
    }

    fn kept_starts(&self) -> impl Iterator<Item = &Permit> {
        let yielded = self.next.standing.yielded.iter();
        yielded.filter(|permit| self.next.reserved.contains(&permit.gate.limit))
    }

    /// How long permits that were given up temporarily keep their rate-limit reservations. None if they have no
    /// reservations, or if another permit has yet to be given up.
    pub(super) fn time_to_keep_starts(
        &self,
        limits: Option<&ConcurrencyLimits>,
    ) -> Option<Duration> {
        if self.next.permits.iter().any(Permit::is_held) {
            return None;
        }
        let period = |permit: &Permit| limits.and_then(|all| period_of(&permit.gate, all));
        self.kept_starts().map(|permit| period(permit).unwrap_or_default()).min()
    }

    pub(super) fn give_up_starts(&mut self) {
        for permit in self.kept_starts().cloned().collect::<Vec<_>>() {
            self.next.reserved.remove(&permit.gate.limit);
            self.declare(&permit, PermitIntent::Yield);
        }
    }

    /// How long the owner keeps its permits from earlier limits while it queues again for the rate limit at `gate`,
    /// after giving up its reservation there. None if the usual delay applies.
    ///
    /// The waiter is at the front of the queue, so one period is enough. Per-key gates come first, so it never keeps a
    /// shared permit for a key's rate.
    pub(super) fn rate_yield_delay(
        &self,
        gate: &GateId,
        limits: &ConcurrencyLimits,
    ) -> Option<Duration> {
        let (period, held) = (period_of(gate, limits)?, &self.next.permits);
        let has_missed = self.next.standing.phase == PermitPhase::Missed;
        let are_earlier = held.iter().all(|permit| permit.gate.rank() < gate.rank());
        (has_missed && are_earlier && !held.is_empty()).then_some(period + LATER_GATE_YIELD_DELAY)
    }
}
