//! Reports starts to the gates that have reserved them. The grant asks for the report, so a run needs no knowledge of
//! rates, and its node's copy of the limits may lag.

use super::plan::PermitPlan;
use crate::{
    gate::{GateCall, GateId, PermitId},
    transaction::Transaction,
};

impl Transaction<'_> {
    /// Handles a [`crate::message::Body::RatedGrant`].
    pub fn take_rated_grant(&mut self, gate: &GateId, number: u64) {
        if let Some(own) = self.state.waiter_mut(gate, number) {
            own.reserved.insert(gate.limit);
        }
        self.take_grant(gate, number);
    }
}

impl PermitPlan<'_> {
    /// Tells the gates that a worker has started the work.
    pub(super) fn report_start(&mut self) {
        let (run_id, reserved) = (self.state.info.run_id, std::mem::take(&mut self.next.reserved));
        for permit in self.next.permits.iter().filter(|p| reserved.contains(&p.gate.limit)) {
            let call = GateCall::Started(PermitId { run_id, number: permit.number });
            self.calls.push((permit.gate.clone(), call));
        }
    }

    /// A gate cancels a reservation when its permit is yielded, returned or released.
    pub(super) fn drop_canceled_reservations(&mut self) {
        let permits = &self.next.permits;
        self.next
            .reserved
            .retain(|limit| permits.iter().any(|p| p.is_held() && p.gate.limit == *limit));
    }
}
