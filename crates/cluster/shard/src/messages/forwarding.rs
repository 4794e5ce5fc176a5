//! Forwards messages for hash slots that the shard has given away, and keeps later ones from overtaking them.

use everspan_execution::message::Message;
use everspan_types::{Result, ShardId, slot};

use crate::{
    messages::MessageState,
    outcome::Outcome,
    rows::{keys, shard_message::ShardMessage},
    store::ShardStore,
};

impl MessageState {
    /// Forwards a message from shard `from` to shard `to`, which now owns the hash slot of its workflow ID.
    pub(crate) fn forward(&mut self, from: ShardId, to: ShardId, message: &Message) -> Outcome {
        let mut out = Outcome::default();
        let forwarded = ShardMessage::Forwarded(from, message.clone());
        let sequence = self.send_shard_message(to, &forwarded, &mut out);
        self.record_forwarded(from, to, sequence, message);
        out
    }

    /// Remembers that a message was forwarded, so that later ones from the same sender do not overtake it.
    pub(crate) fn record_forwarded(
        &mut self,
        from: ShardId,
        to: ShardId,
        sequence: u64,
        message: &Message,
    ) {
        let last = self.forwarded.entry((from, to)).or_insert(sequence);
        *last = sequence.max(*last);
        let slot = slot(message.namespace, &message.workflow_id);
        let last = self.forwarded_of.entry((from, slot)).or_insert((to, sequence));
        if sequence >= last.1 {
            *last = (to, sequence);
        }
    }

    /// True if an earlier forwarded message from the same shard for the same hash slot is still in flight. The slot has
    /// returned to this shard since, so `message` would overtake it.
    pub(crate) fn is_behind(
        &mut self,
        store: &ShardStore,
        from: ShardId,
        message: &Message,
    ) -> Result<bool> {
        let key = (from, slot(message.namespace, &message.workflow_id));
        let Some((to, sequence)) = self.forwarded_of.get(&key).copied() else {
            return Ok(false);
        };
        let is_there = store.get(&keys::outbox_message(to, sequence))?.is_some();
        if !is_there {
            self.forwarded_of.remove(&key);
        }
        Ok(is_there)
    }

    /// True if a message from shard `from` that this shard forwarded is still in flight. Shard `from` gets its
    /// acknowledgement only after that message arrives. Otherwise it might send the next one directly, which could
    /// overtake the first.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn has_forwarded_in_flight(&mut self, store: &ShardStore, from: ShardId) -> Result<bool> {
        let of_it = (from, ShardId(0))..=(from, ShardId(u32::MAX));
        while let Some(((_, to), sequence)) = self.forwarded.range(of_it.clone()).next() {
            let to = *to;
            if store.get(&keys::outbox_message(to, *sequence))?.is_some() {
                return Ok(true);
            }
            self.forwarded.remove(&(from, to));
        }
        self.forwarded_of.retain(|(of, _), _| *of != from);
        Ok(false)
    }
}
