//! The run's side of a permit audit, which reconciles gates and runs.

use everspan_types::{concurrency::KnownLimits, wire::PERMIT_AUDITS};

use crate::{
    gate::{GateCall, GateId, PermitId},
    state::permits::{Permit, PermitPhase},
    transaction::Transaction,
};

impl Transaction<'_> {
    /// Makes this change resend all declarations and the lineage, because one of those messages may have been lost.
    pub fn repeat_declarations(&mut self) {
        for owner in self.state.permits.iter().map(|(owner, _)| *owner).collect::<Vec<_>>() {
            if let Some(own) = self.state.permits.get_mut(&owner) {
                own.standing.cohort = None;
                own.standing.sent_lineage.clear();
            }
        }
    }

    /// Handles a [`crate::message::Body::CheckPermit`] for a permit that the run has.
    pub fn check_permit(&mut self, gate: &GateId, number: u64, is_after_loss: bool) {
        // The gate's node may have learned first that all nodes speak it.
        self.ctx.protocol = self.ctx.protocol.max(PERMIT_AUDITS);
        let has_rate = matches!(self.ctx.concurrency, KnownLimits::Some(all)
            if all.limits.get(&gate.limit).is_some_and(|limit| !limit.rates_of(&gate.key).is_empty()));
        if let Some(own) = self.state.permits.get_mut(&Permit::owner(number)) {
            if is_after_loss && has_rate && own.permits.iter().any(|permit| permit.gate == *gate) {
                // The report of the start may be lost.
                own.reserved.insert(gate.limit);
            }
            own.standing.cohort = None;
        }
        if is_after_loss {
            self.restart_wait(gate, number);
        }
    }

    /// Releases a waiter's permits, and requests the awaited one again under a new number. Repeating the grant instead
    /// would be unsafe, because it could race with a yield.
    fn restart_wait(&mut self, gate: &GateId, number: u64) {
        let run_id = self.state.info.run_id;
        let next = Permit::number(self.state.info.transitions, Permit::owner(number));
        let Some(own) = self.state.waiter_mut(gate, number) else { return };
        let released: Vec<Permit> = own.all().cloned().collect();
        own.standing.yielded.clear();
        own.permits.retain(|permit| !permit.is_held());
        own.permits.iter_mut().for_each(|permit| permit.number = next);
        if !own.admits_offer() {
            own.standing.phase = PermitPhase::Steady;
        }
        for Permit { gate, number, .. } in released {
            self.call_gate(gate, GateCall::Release(PermitId { run_id, number }));
        }
    }
}
