//! Releases several permits in order with one [`ReleaseRelay`]. Work that waited at a per-key limit thus reaches the
//! shared limits before their permits are free, and keeps its priority and fairness weight there.
//!
//! If a shard on the relay's path has no leader, the remaining permits stay taken until it has one.

use super::plan::PermitPlan;
use crate::gate::{GateCall, PermitId, PermitPart, ReleaseRelay};

impl PermitPlan<'_> {
    /// If a workflow or activity holds several permits and waits for none, releases them with one `ReleaseRelay`, a
    /// message that visits the limits in order.
    pub(super) fn release_by_relay(&mut self) {
        if !self.declares || self.next.permits.len() < 2 || self.next.waiting_permit().is_some() {
            return;
        }
        let (info, mut held) = (&self.state.info, std::mem::take(&mut self.next.permits));
        held.sort_by_key(|permit| permit.gate.rank());
        let mut stops = Vec::new();
        for (at, permit) in held.iter().enumerate() {
            stops.push((permit.gate.clone(), Some(permit.number)));
            if at + 1 < held.len() {
                // The recipient first asks again for the permits that it has yielded.
                stops.extend(held[..at].iter().map(|earlier| (earlier.gate.clone(), None)));
            }
        }
        for later in &held[1..] {
            let permit = PermitId { run_id: info.run_id, number: later.number };
            self.calls
                .push((later.gate.clone(), GateCall::ReleasePart(PermitPart { permit, size: 1 })));
        }
        let relay = ReleaseRelay {
            workflow_id: info.workflow_id.clone(),
            run_id: info.run_id,
            stops,
            recipient: None,
            is_from_owner: true,
        };
        self.calls.push((held[0].gate.clone(), GateCall::Relay(Box::new(relay))));
    }
}
