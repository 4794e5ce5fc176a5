//! Messages between shards: numbers and stores those that a shard sends, and records those that it receives.

mod early_messages;
mod forwarding;
pub(crate) mod outbox;
pub(crate) mod parked;
mod posting;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use everspan_execution::message::Message;
use everspan_storage::{Batch, ScanPart};
use everspan_types::{Error, Result, ShardId, Time, panics::FatalSection};

use self::parked::{PARKING, ParkedMessages};
use crate::{
    outcome::{Effect, Outcome},
    rows::{ReadRows, keys, shard_message::ShardMessage, unreadable},
    slots::PostingMap,
    store::{ShardStore, shard_messages::DELIVERY_MAX},
};

/// Largest clock difference between two nodes. A node that is further off does not start.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// State of a shard's messages to and from other shards.
#[derive(Debug, Default)]
pub struct MessageState {
    /// Sequence number of the last message that this shard sent to any shard.
    pub(crate) sent: u64,
    /// The map from hash slots to shards by which messages are routed. None while it is the cluster's initial map.
    pub(crate) posting: Option<PostingMap>,
    /// The value of `sent` when the shard last checked whether messages routed by an older slot map are still
    /// undelivered.
    pub(crate) checked_sequence: u64,
    /// Sequence of the last forwarded message, by original sender and receiver.
    pub(crate) forwarded: BTreeMap<(ShardId, ShardId), u64>,
    /// The receiver and the sequence of the last forwarded message, by original sender and hash slot.
    pub(crate) forwarded_of: BTreeMap<(ShardId, u16), (ShardId, u64)>,
    pub(crate) parked: ParkedMessages,
    /// True from the moment that [`crate::Shard::salvage_outbox`] drops damaged outgoing messages, until the shard has
    /// finished checking its runs for the effects of that loss.
    pub(crate) has_gap: bool,
    /// The sender and the sequence number of each message that was applied before earlier messages of the same sender.
    pub(crate) early: BTreeSet<(ShardId, u64)>,
}

impl MessageState {
    /// Adds a message to the outbox as part of the change in `out`. It is sent once that change is committed.
    pub(crate) fn post(&mut self, store: &ShardStore, message: &Message, out: &mut Outcome) {
        let _fatal = FatalSection::enter_for_change();
        let to = self.receiver_for(
            &store.table,
            &store.map,
            message.namespace,
            &message.workflow_id,
            out,
        );
        self.send_shard_message(to, &ShardMessage::Message(message.clone()), out);
    }

    /// Adds a message for shard `to` to the outbox, and returns its sequence.
    pub(crate) fn send_shard_message(
        &mut self,
        to: ShardId,
        message: &ShardMessage,
        out: &mut Outcome,
    ) -> u64 {
        self.sent += 1;
        out.batch.put(keys::outbox_message(to, self.sent), Bytes::from(message.to_bytes()));
        out.batch.put(keys::SENT.to_vec(), Bytes::from(self.sent.to_be_bytes().to_vec()));
        out.effects.push(Effect::Deliver(to, self.sent));
        self.sent
    }

    /// Sequence number of the last message that this shard sent to any shard.
    #[must_use]
    pub fn last_sent_sequence(&self) -> u64 {
        self.sent
    }

    /// Loads the sequence number of the last message sent.
    ///
    /// The next sequence is at least the current time in nanoseconds. After `everspan recover`
    /// drops the end of a log, other shards may have taken messages whose sequences this shard no
    /// longer knows.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn load_sent(&mut self, store: &ShardStore, now: Time) -> Result<()> {
        self.sent = store.counter(keys::SENT)?.max((now + CLOCK_SKEW_MAX).as_nanos());
        Ok(())
    }

    /// Finds the forwarded messages that are still in the outbox.
    pub(crate) fn load_forwarded(&mut self, store: &ShardStore) -> Result<()> {
        self.forwarded.clear();
        self.forwarded_of.clear();
        if store.get(keys::SLOT_RECORD)?.is_none() {
            // The shard never gave slots away.
            return Ok(());
        }
        let (mut start, end) = (vec![b'o'], keys::past(b"o"));
        loop {
            let part = match store.scan_part(&start, &end, DELIVERY_MAX) {
                Err(Error::Damaged(_)) => {
                    let Some(key) = store.table.next_key(&start, &end)? else { return Ok(()) };
                    let next = Some(keys::past(&key).into());
                    let row = store.get(&key).ok().flatten().map(|value| (key, value));
                    ScanPart { rows: row.into_iter().collect(), next }
                }
                part => part?,
            };
            for (key, value) in &part.rows {
                let position = keys::parse_outbox(key)
                    .ok_or_else(|| Error::internal("a message's key is damaged"))?;
                if let Ok(ShardMessage::Forwarded(from, message)) = ShardMessage::from_bytes(value)
                {
                    self.record_forwarded(from, position.0, position.1, &message);
                }
            }
            let Some(next) = part.next else { return Ok(()) };
            start = next.into();
        }
    }

    /// Accepts the loss of the outbox rows that [`crate::Shard::salvage_outbox`] dropped, so that scans no longer fail
    /// there. Until then, a new leader detects the loss again.
    pub(crate) fn close_outbox_gap(&mut self, store: &ShardStore) -> Result<()> {
        if self.has_gap {
            store.table.accept_loss(b"o", &keys::past(b"o")).map_err(unreadable)?;
            self.has_gap = false;
        }
        Ok(())
    }

    /// True if the message with this sequence number from shard `from` was applied here, even if that change is not
    /// committed yet.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn is_taken(&self, store: &ShardStore, from: ShardId, sequence: u64) -> Result<bool> {
        if from == PARKING {
            return Ok(store.get(&keys::parked_message(sequence))?.is_none());
        }
        Ok(sequence <= store.last_taken(from)? || self.early.contains(&(from, sequence)))
    }
}

/// Records that the messages from a shard up to `sequence` are applied. Call it in the change that applies the last of
/// them.
pub fn mark_taken(from: ShardId, sequence: u64, batch: &mut Batch) {
    if from == PARKING {
        return batch.delete(keys::parked_message(sequence));
    }
    batch.put(keys::last_taken(from), Bytes::from(sequence.to_be_bytes().to_vec()));
}
