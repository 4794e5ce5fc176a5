//! The simulated network.

use everspan_replication::Error;
use raft::eraftpb::Message;

use super::{CheckResult, DELAY_MAX, GROUP, NODES, World};

impl World {
    pub(crate) fn deliver(&mut self) -> CheckResult {
        let now = self.now;
        self.cut.retain(|_, until| *until > now);
        for (at, from, to, beat) in std::mem::take(&mut self.beats) {
            let other = self.replicas.iter_mut().find(|r| r.id == to).unwrap();
            if at > now {
                self.beats.push((at, from, to, beat));
            } else if let Some(node) = &mut other.node {
                node.receive_beat(from, &beat);
            }
        }
        let mut due = Vec::new();
        self.network.retain(|(at, _, message)| {
            let is_due = *at <= now;
            if is_due {
                due.push(message.clone());
            }
            !is_due
        });
        while !due.is_empty() {
            let next = self.rng.below(due.len() as u64) as usize;
            let message = due.swap_remove(next);
            let position = NODES.iter().position(|id| *id == message.to).unwrap();
            let Some(node) = &mut self.replicas[position].node else { continue };
            // Other errors mean that Raft no longer needs the message.
            if let Err(error @ Error::Corrupt(_)) = node.receive(GROUP, message) {
                return Err(error.to_string());
            }
            if self.rng.one_in(3) {
                self.work(position)?;
            }
        }
        Ok(())
    }

    pub(crate) fn send(&mut self, message: Message) {
        let Some(delays) = self.travels(message.from, message.to) else { return };
        for delay in delays {
            self.network.push((self.now + delay, message.from, message.clone()));
        }
    }

    /// Returns the delay of each delivery of a message, which may be duplicated, or `None` if it is lost.
    pub(crate) fn travels(
        &mut self,
        from: u64,
        to: u64,
    ) -> Option<impl Iterator<Item = u64> + use<>> {
        let is_cut = self.cut.contains_key(&(from, to));
        if is_cut || (self.are_faults_on && self.rng.one_in(12)) {
            return None;
        }
        let copies = if self.are_faults_on && self.rng.one_in(15) { 2 } else { 1 };
        let mut delay =
            || if self.rng.one_in(10) { self.rng.below(DELAY_MAX) } else { self.rng.below(2) };
        Some((0..copies).map(|_| delay()).collect::<Vec<_>>().into_iter())
    }
}
