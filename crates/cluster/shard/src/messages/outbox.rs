//! Messages between executions, on this shard's side: outgoing rows and incoming messages.
//!
//! Shards send each other a [`ShardMessage`]: a message between executions, or a part of the shard's own slots
//! ([`crate::shard::transfer`]). Messages are numbered per sending shard, and the receiver applies each sender's
//! messages in order. It stores the last sequence in the same change that applies the message. So a message takes
//! effect exactly once, whatever crashes. Behind a backlog, namespaces take turns: see [`overtaking`].

mod overtaking;

use std::collections::BTreeMap;

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId};
use serde::{Deserialize, Serialize};
use tracing::error;

use self::overtaking::Overtaking;
use crate::{
    outcome::Outcome,
    rows::{ReadRows, keys, shard_message::ShardMessage},
    store::{ShardStore, shard_messages::DELIVERY_MAX},
};

/// Size in bytes at which a batch of messages to another shard is full. Each pair of shards can have one such batch in
/// memory.
const DELIVERY_BYTES: usize = 1 << 20;
/// Messages read at a time. Each may have some megabytes.
const PAGE: usize = 16;

/// A batch of messages to another shard.
#[derive(Clone, Debug, PartialEq)]
pub struct Delivery {
    /// The sending shard.
    pub from: ShardId,
    /// The messages with their sequence numbers, in order. They are followed by [`ShardMessage::Early`] copies: later
    /// messages that may overtake the backlog.
    pub messages: Vec<(u64, ShardMessage)>,
}

/// The receiver's answer to a [`Delivery`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The receiver has applied all of the sender's messages up to this sequence number.
    pub last: u64,
    /// Always 0. It keeps the encoding between nodes.
    pub unused: u64,
}

/// Delivery state of the messages to one shard.
#[derive(Debug, Default)]
struct OutboxQueue {
    /// Messages up to this sequence are committed.
    committed: u64,
    /// True while a delivery is in flight.
    is_busy: bool,
    overtaking: Overtaking,
}

/// Tracks the delivery of a shard's outgoing messages, by receiving shard. The messages themselves are stored as rows.
#[derive(Debug, Default)]
pub struct Outbox {
    queues: BTreeMap<ShardId, OutboxQueue>,
    /// Keys of delivered messages that are deleted with the next change, by receiver. They are the first rows of each
    /// receiver's queue.
    postponed: BTreeMap<ShardId, Vec<Bytes>>,
}

impl Outbox {
    /// Loads the undelivered messages of an earlier leader.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn load(store: &ShardStore) -> Result<Self> {
        let mut outbox = Self::default();
        let mut start = vec![b'o'];
        let end = keys::past(b"o");
        loop {
            // Reads the first row of each queue and then its last: queues are few, messages may be
            // many.
            let Some(key) = store.table.next_key(&start, &end)? else { return Ok(outbox) };
            let Some((to, _)) = keys::parse_outbox(&key) else {
                return Err(Error::internal("a message's key is damaged"));
            };
            let queue = keys::outbox(to);
            start = keys::past(&queue);
            let last = store.last(&queue, &start)?;
            let last = last.as_deref().and_then(keys::parse_outbox);
            let committed = last.map_or(0, |(_, n)| n);
            outbox.queues.insert(to, OutboxQueue { committed, ..OutboxQueue::default() });
        }
    }

    /// The receiving shards with undelivered messages.
    #[must_use]
    pub fn receivers(&self) -> Vec<ShardId> {
        self.queues.keys().copied().collect()
    }

    /// Records that the messages to shard `to` up to `sequence` are committed.
    pub fn record_committed(&mut self, to: ShardId, sequence: u64) {
        let queue = self.queues.entry(to).or_default();
        queue.committed = queue.committed.max(sequence);
    }

    /// The next messages for a shard, unless a delivery is in flight.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn next(&mut self, store: &ShardStore, to: ShardId) -> Result<Option<Delivery>> {
        let start = self.first_undelivered_key(to);
        let Some(queue) = self.queues.get_mut(&to).filter(|queue| !queue.is_busy) else {
            return Ok(None);
        };
        let end = keys::outbox_message(to, queue.committed + 1);
        let mut rows = Vec::new();
        let (mut start, mut bytes) = (start.min(end.clone()), 0);
        while rows.len() < DELIVERY_MAX && bytes < DELIVERY_BYTES {
            let page = store.scan_part(&start, &end, PAGE)?.rows;
            let Some((last, _)) = page.last() else { break };
            start = keys::past(last);
            bytes += page.iter().map(|(_, value)| value.len()).sum::<usize>();
            rows.extend(page);
        }
        if rows.is_empty() {
            self.queues.remove(&to);
            return Ok(None);
        }
        let mut messages = Vec::with_capacity(rows.len());
        for (key, value) in &rows {
            let (_, sequence) = keys::parse_outbox(key)
                .ok_or_else(|| Error::internal("a message's key is damaged"))?;
            let message = ShardMessage::from_bytes(value)
                .map_err(|e| Error::internal(format!("message {sequence}: {e}")))?;
            messages.push((sequence, message));
        }
        queue.overtaking.add_copies(&store.table, (to, queue.committed), &mut messages);
        queue.is_busy = true;
        Ok(Some(Delivery { from: store.id, messages }))
    }

    /// Builds the next delivery after [`Outbox::next`] failed on a permanently unreadable row. The delivery has one
    /// message, or a notice that this message is lost.
    pub(crate) fn next_past_damage(
        &mut self,
        store: &ShardStore,
        to: ShardId,
    ) -> Result<Option<Delivery>> {
        let start = self.first_undelivered_key(to);
        let Some(queue) = self.queues.get_mut(&to) else { return Ok(None) };
        let end = keys::outbox_message(to, queue.committed + 1);
        let Some(key) = store.table.next_key(&start, &end)? else { return Ok(None) };
        let (_, sequence) = keys::parse_outbox(&key)
            .ok_or_else(|| Error::internal("a message's key is damaged"))?;
        let message = match store.get(&key) {
            Ok(raw) => raw.and_then(|raw| ShardMessage::from_bytes(&raw).ok()),
            Err(Error::Damaged(_)) => None,
            Err(error) => return Err(error),
        };
        if message.is_none() && store.slots.slot_record.giving.as_ref().is_some_and(|g| g.to == to)
        {
            return Err(Error::internal(format!(
                "message {sequence} is unreadable, and may contain runs that are moving to another shard"
            )));
        }
        if message.is_none() {
            error!(shard = %store.id, %to, sequence, "a message between shards is lost: no copy of it is readable");
        }
        queue.is_busy = true;
        let messages = vec![(sequence, message.unwrap_or(ShardMessage::Unreadable))];
        Ok(Some(Delivery { from: store.id, messages }))
    }

    /// Records why a delivery failed. Call [`Outbox::end_delivery`] next.
    pub(crate) fn record_failure(&mut self, to: ShardId, error: &Error) {
        // An overloaded shard refuses a delivery unread.
        if let Some(queue) = self.queues.get_mut(&to)
            && !matches!(error, Error::ResourceExhausted { .. })
        {
            queue.overtaking.start_over();
        }
    }

    /// Ends a delivery. If `taken` is set, the messages up to that sequence were applied, and the outcome deletes them.
    pub fn end_delivery(
        &mut self,
        store: &ShardStore,
        to: ShardId,
        taken: Option<u64>,
    ) -> Result<Outcome> {
        let mut out = Outcome::default();
        if let Some(queue) = self.queues.get_mut(&to) {
            queue.is_busy = false;
            if taken.is_some() {
                queue.overtaking.confirm();
            }
        }
        if let Some(taken) = taken {
            let end = keys::outbox_message(to, taken + 1);
            let start = self.first_undelivered_key(to).min(end.clone());
            match store.scan(&start, &end, usize::MAX) {
                Ok(rows) => rows.into_iter().for_each(|(key, _)| out.batch.delete(key.to_vec())),
                // The next delivery repeats the others.
                Err(Error::Damaged(_)) => {
                    out.batch
                        .ops
                        .extend(store.table.next_key(&start, &end)?.map(|key| (key, None)));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(out)
    }

    /// The first possible key of an undelivered message to a shard.
    fn first_undelivered_key(&self, to: ShardId) -> Vec<u8> {
        let last = self.postponed.get(&to).and_then(|keys| keys.last());
        last.map_or_else(|| keys::outbox(to), |last| keys::past(last))
    }

    /// Postpones the deletions of delivered messages from [`Outbox::end_delivery`] until [`Outbox::take_deletions`].
    /// Returns how many are pending. If a leader change loses them, the messages are sent again, and the receiver
    /// ignores them.
    pub(crate) fn postpone(&mut self, to: ShardId, deletions: Batch) -> usize {
        if !deletions.is_empty() {
            self.postponed.entry(to).or_default().extend(deletions.ops.into_iter().map(|op| op.0));
        }
        self.postponed.values().map(Vec::len).sum()
    }

    /// Adds the postponed deletions of delivered messages to `batch`.
    pub(crate) fn take_deletions(&mut self, batch: &mut Batch) {
        while let Some((_, keys)) = self.postponed.pop_first() {
            batch.ops.extend(keys.into_iter().map(|key| (key, None)));
        }
    }
}
