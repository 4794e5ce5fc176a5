//! Sets aside the messages to an unreadable run, so that later messages of the same shard reach other runs.
//!
//! Further messages to that workflow ID wait behind them. The shard keeps delivering them to itself, in order.

use std::collections::{BTreeMap, VecDeque};

use everspan_execution::message::Message;
use everspan_types::{Error, NamespaceId, Result, ShardId};

use crate::{
    outcome::Outcome,
    rows::{ReadRows, keys},
    shard::Shard,
};

/// The sender in deliveries of parked messages. It is the meta group's number, which sends none.
pub(crate) const PARKING: ShardId = ShardId(0);
/// Most parked messages of a shard. Further ones stay with their senders.
const PARKED_MAX: usize = 100_000;

/// The sequences of parked messages by receiver. The first ones may have been taken since.
pub(crate) type ParkedMessages = BTreeMap<(NamespaceId, String), VecDeque<u64>>;

fn receiver(message: &Message) -> (NamespaceId, String) {
    (message.namespace, message.workflow_id.clone())
}

fn sequence_in(key: &[u8]) -> u64 {
    key.last_chunk().map_or(0, |raw| u64::from_be_bytes(*raw))
}

impl Shard {
    /// Loads the receivers of parked messages.
    pub(crate) fn load_parked(&mut self) -> Result<()> {
        self.mail.parked.clear();
        let (mut start, end) = (keys::PARKED.to_vec(), keys::past(keys::PARKED));
        loop {
            let key = match self.table.next_key(&start, &end) {
                Ok(Some(key)) => key,
                Ok(None) | Err(Error::Damaged(_)) => return Ok(()),
                Err(error) => return Err(error),
            };
            if let Some(message) = self.parked_message(sequence_in(&key))? {
                self.mail
                    .parked
                    .entry(receiver(&message))
                    .or_default()
                    .push_back(sequence_in(&key));
            }
            start = keys::past(&key);
        }
    }

    /// None if it was taken, or is unreadable itself.
    fn parked_message(&self, sequence: u64) -> Result<Option<Message>> {
        match self.get(&keys::parked(sequence)) {
            Ok(raw) => Ok(raw.and_then(|raw| Message::from_bytes(&raw).ok())),
            Err(Error::Damaged(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// True if a message must wait behind a parked one.
    pub(crate) fn is_behind_parked(&self, message: &Message) -> bool {
        !self.mail.parked.is_empty() && self.mail.parked.contains_key(&receiver(message))
    }

    /// Sets a message aside. None if it must stay with its sender.
    pub(crate) fn park(&mut self, message: &Message) -> Option<Outcome> {
        let count: usize = self.mail.parked.values().map(VecDeque::len).sum();
        if count >= PARKED_MAX || !self.checks_waits() {
            return None;
        }
        let last = self.mail.parked.values().filter_map(VecDeque::back).max();
        let sequence = last.map_or(0, |last| last + 1);
        self.mail.parked.entry(receiver(message)).or_default().push_back(sequence);
        let mut out = Outcome::default();
        out.batch.put(keys::parked(sequence), message.to_bytes());
        Some(out)
    }

    /// The next parked message of the first receiver from `start` on.
    pub(crate) fn next_parked(
        &mut self,
        start: &(NamespaceId, String),
    ) -> Result<Option<(u64, Message)>> {
        while let Some((to, sequences)) = self.mail.parked.range(start.clone()..).next() {
            let to = to.clone();
            let Some(sequence) = sequences.front().copied() else {
                self.mail.parked.remove(&to);
                continue;
            };
            if let Some(message) = self.parked_message(sequence)? {
                return Ok(Some((sequence, message)));
            }
            self.mail.parked.entry(to).or_default().pop_front();
        }
        Ok(None)
    }
}
