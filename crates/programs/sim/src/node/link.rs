//! Sends messages to other nodes, through the faults of the network.

use super::NodeContext;
use crate::{
    message::PeerMessage,
    record::compatibility::new_request,
    sched::{NodeEvent, SimEvent},
    violation::Check,
};

/// Longest time until a node that waits for an answer notices that the connection broke.
const NOTICED_MAX_MS: u64 = 2_000;

impl NodeContext<'_> {
    /// Sends a message to another node. It may be lost, delayed or duplicated.
    pub(crate) fn send(&mut self, to: u64, wire: PeerMessage) {
        let (from, now) = (self.at.node, self.sched.now);
        let wire = self.transmit(wire);
        if let PeerMessage::PeerRequest(_, peer_request) = &wire
            && self.record.old_nodes.contains(&to)
            && let Some(name) = new_request(peer_request)
        {
            self.record
                .fail(Check::Compatibility, format!("node {to} gets the new question {name}"));
        }
        let network = &self.sched.network;
        let (loss, duplication) = (network.loss, network.duplication);
        let late = network.delay(from, to, now);
        let loss = match &wire {
            PeerMessage::Answer(peer_request_id, _) if peer_request_id.attempt.is_some() => {
                loss + 10 * network.answer_loss
            }
            _ => loss,
        };
        if network.is_cut(from, to, now) || self.sched.rng.below(1_000) < loss as usize {
            // The node that waits for the answer notices later that the connection broke.
            let wait = self.sched.rng.millis(1, NOTICED_MAX_MS);
            if let PeerMessage::PeerRequest(peer_request_id, _)
            | PeerMessage::Answer(peer_request_id, _) = wire
            {
                let broken = NodeEvent::Broken { number: peer_request_id.number, was_sent: true };
                self.sched.after(wait, SimEvent::Node(peer_request_id.at, broken));
            }
            return;
        }
        if let PeerMessage::Log(messages) = &wire
            && self.sched.rng.chance(duplication)
        {
            let wire = Box::new(PeerMessage::Log(messages.clone()));
            let wait = self.sched.rng.micros(50, 300_000);
            self.sched.after(wait, SimEvent::Wire { from, to, wire });
        }
        let wait = late + self.sched.rng.micros(50, 2_000);
        self.sched.after(wait, SimEvent::Wire { from, to, wire: Box::new(wire) });
    }
}
