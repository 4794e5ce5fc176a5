//! The run's side of a permit audit, which checks that a concurrency limit and its runs agree on who holds a permit.

use everspan_types::concurrency::KnownLimits;

use crate::{
    gate::{GateCall, GateId, PermitId},
    state::permits::{Permit, PermitPhase},
    transaction::Transaction,
};

impl Transaction<'_> {
    /// Makes this change report all of the run's concurrency-limit permits again, and resend the list of permit-holding
    /// ancestors to its children, because one of those messages may have been lost.
    pub fn repeat_declarations(&mut self) {
        for owner in self.state.permits.iter().map(|(owner, _)| *owner).collect::<Vec<_>>() {
            if let Some(own) = self.state.permits.get_mut(&owner) {
                own.standing.cohort = None;
                own.standing.sent_lineage.clear();
            }
        }
    }

    /// Handles an audit ([`crate::message::Body::CheckPermit`]) of one of the run's concurrency-limit permits: the
    /// change reports the permit's state again. After a data loss, a pending request also starts over.
    pub fn check_permit(&mut self, gate: &GateId, number: u64, is_after_loss: bool) {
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

    /// Releases the permits of a queued workflow or activity, and requests the awaited one again under a new number.
    /// Having the grant resent instead would be unsafe, because it could race with the run giving the permit up.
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
