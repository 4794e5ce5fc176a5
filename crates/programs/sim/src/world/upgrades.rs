//! Upgrades nodes from the previous protocol one by one, and then raises the cluster's.

use everspan_meta::Change;
use everspan_types::wire::PROTOCOL;

use super::Simulation;
use crate::sched::BEGIN;

impl Simulation {
    /// Restarts the next old node when its time has come. Once none is left, the meta group records the protocol.
    pub(super) fn upgrade(&mut self) {
        let Some(duration) = self.setup.upgrade else { return };
        if let Some(&node) = self.record.old_nodes.first() {
            if self.is_winding_down
                || self.sched.now >= BEGIN + duration * node as u32 / self.setup.nodes
            {
                self.sched.log(|| format!("node {node} is upgraded"));
                self.power_off(node);
                self.record.old_nodes.remove(&node);
            }
        } else if let Some(leader) = self.meta_leader().filter(|_| !self.is_upgraded()) {
            self.request_change(leader, None, Change::RaiseProtocol(PROTOCOL));
        }
    }

    /// True if all nodes use the newest protocol.
    pub(super) fn is_upgraded(&self) -> bool {
        self.machines.iter().all(|machine| machine.versions.protocol(&self.setup)() == PROTOCOL)
    }
}
