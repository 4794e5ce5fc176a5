//! Parks (sets aside) the messages to an unreadable or closing run, so that later messages of the same shard reach
//! other runs.
//!
//! Further messages to that workflow ID wait behind them. The shard keeps delivering them to itself, in order.

use std::collections::{BTreeMap, VecDeque};

use everspan_execution::message::Message;
use everspan_types::{NamespaceId, Result, ShardId, Slots, slot};
use uuid::Uuid;

use crate::{
    messages::MessageState,
    outcome::Outcome,
    rows::{ReadRows, is_lasting, keys},
    store::ShardStore,
};

/// The shard ID that stands for the sender of parked messages (those set aside for a retry). It is the number of the
/// metadata Raft group, which sends no messages.
pub(crate) const PARKING: ShardId = ShardId(0);
/// Most messages that a shard parks (sets aside for a retry). Further ones stay with their senders.
const PARKED_MAX: usize = 100_000;

/// The sequence numbers of parked messages (those set aside for a retry), by namespace and workflow ID of the receiver.
/// The oldest ones may have been applied already.
pub(crate) type ParkedMessages = BTreeMap<(NamespaceId, String), VecDeque<u64>>;

/// Placeholder for the receiver of a message that was set aside for a retry, but cannot be read.
const UNKNOWN_RECEIVER: (NamespaceId, String) = (NamespaceId(Uuid::nil()), String::new());

fn receiver(message: &Message) -> (NamespaceId, String) {
    (message.namespace, message.workflow_id.clone())
}

fn sequence_in(key: &[u8]) -> u64 {
    key.last_chunk().map_or(0, |raw| u64::from_be_bytes(*raw))
}

impl MessageState {
    /// Loads which workflow IDs have parked messages (those set aside for a retry).
    pub(crate) fn load_parked(&mut self, store: &ShardStore, is_alone: bool) -> Result<()> {
        self.parked.clear();
        let (mut start, end) = (keys::PARKED.to_vec(), keys::past(keys::PARKED));
        loop {
            let key = match store.table.next_key(&start, &end) {
                Ok(Some(key)) => key,
                Ok(None) => return Ok(()),
                // A damaged key beside this range must not keep the shard from leading.
                Err(error) if is_lasting(&error, is_alone) => return Ok(()),
                Err(error) => return Err(error),
            };
            let to = match store.parked_message(sequence_in(&key)) {
                Ok(Some(message)) => receiver(&message),
                Err(error) if !is_lasting(&error, is_alone) => return Err(error),
                _ => UNKNOWN_RECEIVER,
            };
            self.parked.entry(to).or_default().push_back(sequence_in(&key));
            start = keys::past(&key);
        }
    }

    /// True if a message for one of these hash slots is parked (set aside for a retry). The slots cannot move to
    /// another shard then, or later messages would overtake it.
    pub(crate) fn has_parked(&self, slots: Slots) -> bool {
        self.parked.keys().any(|(namespace, id)| slots.has(slot(*namespace, id)))
    }

    /// True if `message` must wait, because an earlier message to the same workflow ID is set aside for a retry.
    pub(crate) fn is_behind_parked(&self, message: &Message) -> bool {
        !self.parked.is_empty() && self.parked.contains_key(&receiver(message))
    }

    /// Parks a message: stores it on this shard, to be retried later. None if it cannot be parked, and must stay with
    /// its sender.
    pub(crate) fn park(&mut self, store: &ShardStore, message: &Message) -> Option<Outcome> {
        let count: usize = self.parked.values().map(VecDeque::len).sum();
        let is_leaving = store.slots.quiet.has(slot(message.namespace, &message.workflow_id));
        if count >= PARKED_MAX || is_leaving {
            return None;
        }
        let last = self.parked.values().filter_map(VecDeque::back).max();
        let sequence = last.map_or(0, |last| last + 1);
        self.parked.entry(receiver(message)).or_default().push_back(sequence);
        let mut out = Outcome::default();
        out.batch.put(keys::parked_message(sequence), message.to_bytes());
        // The unreadable gate of one key must not keep the permits that all keys share.
        if let Some(rest) = message.relay_past_gate() {
            self.post(store, &rest, &mut out);
        }
        Some(out)
    }
}
