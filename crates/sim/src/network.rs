//! The network between the nodes: their messages, and which of them are lost or delayed.

use std::{collections::BTreeMap, time::Duration};

use everspan_replication::Message;
use everspan_types::Time;

use crate::{
    node::NodeContext,
    questions::{Question, QuestionId, ReplyResult},
    sched::{NodeEvent, SimEvent},
};

/// Longest time until a node that waits for an answer notices that the connection broke.
const NOTICED_MAX_MS: u64 = 2_000;

/// A message from one node to another.
#[derive(Debug)]
pub(crate) enum PeerMessage {
    /// Messages of Raft groups.
    Log(Vec<(u64, Message)>),
    /// All replicas of a group have the entries up to this index.
    Note(u64, u64),
    /// The sender's replica of this group fetches rows.
    Fetching(u64),
    Ask(QuestionId, Box<Question>),
    Answer(QuestionId, Box<ReplyResult>),
    /// The sender no longer waits for the answer.
    Drop(QuestionId),
}

/// Faults of the links between nodes. Each direction is a link.
#[derive(Debug, Default)]
pub(crate) struct Network {
    /// Links that are cut, and until when.
    cuts: BTreeMap<(u64, u64), Time>,
    /// Links that are slow: until when, and by how much.
    slow: BTreeMap<(u64, u64), (Time, Duration)>,
    /// Lost messages, of a thousand.
    pub(crate) loss: u32,
    /// Answers to clients' calls that are lost besides, of a hundred.
    pub(crate) answer_loss: u32,
    /// Duplicated messages between logs, of a hundred.
    pub(crate) duplication: u32,
}

impl Network {
    pub(crate) fn cut(&mut self, from: u64, to: u64, until: Time) {
        self.cuts.insert((from, to), until);
    }

    pub(crate) fn slow_down(&mut self, from: u64, to: u64, until: Time, by: Duration) {
        self.slow.insert((from, to), (until, by));
    }

    fn is_cut(&self, from: u64, to: u64, now: Time) -> bool {
        self.cuts.get(&(from, to)).is_some_and(|until| *until > now)
    }

    /// True if messages pass in both directions.
    pub(crate) fn connects(&self, one: u64, other: u64, now: Time) -> bool {
        !self.is_cut(one, other, now) && !self.is_cut(other, one, now)
    }

    /// Removes all faults.
    pub(crate) fn mend(&mut self) {
        *self = Self::default();
    }
}

impl NodeContext<'_> {
    /// Sends a message to another node. It may be lost, delayed or duplicated.
    pub(crate) fn send(&mut self, to: u64, wire: PeerMessage) {
        let (from, now) = (self.at.node, self.sched.now);
        let network = &self.sched.network;
        let (loss, duplication) = (network.loss, network.duplication);
        let late = network.slow.get(&(from, to)).filter(|(until, _)| *until > now);
        let late = late.map_or(Duration::ZERO, |(_, by)| *by);
        let loss = match &wire {
            PeerMessage::Answer(asker, _) if asker.attempt.is_some() => {
                loss + 10 * network.answer_loss
            }
            _ => loss,
        };
        if network.is_cut(from, to, now) || self.sched.rng.below(1_000) < loss as usize {
            // The node that waits for the answer notices later that the connection broke.
            let wait = self.sched.rng.millis(1, NOTICED_MAX_MS);
            if let PeerMessage::Ask(asker, _) | PeerMessage::Answer(asker, _) = wire {
                let broken = NodeEvent::Broken { number: asker.number, was_asked: true };
                self.sched.after(wait, SimEvent::Node(asker.at, broken));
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
