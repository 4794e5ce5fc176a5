//! Lets the messages of a namespace overtake the backlog of others, on their way to one shard.
//!
//! A delivery has the oldest messages, and then [`ShardMessage::Early`] copies of later messages. The receiver marks
//! each copy that it takes. The rows stay here until their own delivery, which only removes the marks. So the sender
//! stores nothing for this. No message overtakes one of its own namespace, or another kind of shard message.

use std::collections::{BTreeMap, VecDeque};

use everspan_storage::Table;
use everspan_types::{NamespaceId, ShardId};

use super::DELIVERY_BYTES;
use crate::{
    rows::{ReadRows, keys, shard_message::ShardMessage},
    store::shard_messages::DELIVERY_MAX,
};

/// A namespace's later messages are sent ahead of the backlog only until the namespace has this many messages in a
/// delivery.
const SHARE: usize = DELIVERY_MAX / 2;
/// Most bytes of messages that one delivery sends ahead of the backlog. The last message may exceed this.
const EARLY_BYTES: usize = 1 << 20;
/// Pages of undelivered messages that are indexed by namespace for each delivery. A page has at most as many messages
/// as a delivery.
const INDEX_PAGES: usize = 8;
/// Number of undelivered messages, at 8 bytes each, at which their index by namespace stops growing until deliveries
/// shrink it.
const INDEX_MAX: usize = 250_000;
/// After a failed delivery, this many deliveries send no messages ahead of the backlog. Such a message must not block
/// the others if the receiver cannot apply it.
const PAUSE_DELIVERIES: usize = 4;

/// The undelivered messages of one namespace to one shard.
#[derive(Debug, Default)]
struct WaitingMessages {
    sequences: VecDeque<u64>,
    /// How many of the namespace's messages were sent ahead of the backlog. `confirmed` counts those of them that the
    /// receiver has acknowledged.
    sent: usize,
    confirmed: usize,
}

/// An index by namespace of the messages that wait behind the current delivery.
#[derive(Debug, Default)]
pub(super) struct Overtaking {
    waiting: BTreeMap<NamespaceId, WaitingMessages>,
    /// The index covers the messages with sequence numbers after `passed`, up to `indexed`.
    passed: u64,
    indexed: u64,
    /// The namespace whose message was last sent ahead of the backlog. The rotation continues after it.
    last: Option<NamespaceId>,
    pause: usize,
}

impl Overtaking {
    /// Appends copies of later messages, up to the sequence number `committed`, to a delivery, so that they overtake
    /// the backlog of other namespaces. Stops at an unreadable message, which fails later in its regular delivery.
    pub(super) fn add_copies(
        &mut self,
        table: &Table,
        (to, committed): (ShardId, u64),
        messages: &mut Vec<(u64, ShardMessage)>,
    ) {
        let Some(last) = messages.last().map(|(n, _)| *n).filter(|n| *n >= self.passed) else {
            return;
        };
        self.pass(last);
        self.index_more(table, to, committed);
        if self.pause > 0 || self.waiting.is_empty() {
            return;
        }
        let mut counts = BTreeMap::<NamespaceId, usize>::new();
        for message in messages.iter().filter_map(|(_, shard_message)| shard_message.message()) {
            *counts.entry(message.namespace).or_default() += 1;
        }
        let mut turns: VecDeque<_> = self.waiting.iter_mut().collect();
        turns.rotate_left(turns.partition_point(|(namespace, _)| Some(**namespace) <= self.last));
        let (messages_max, mut bytes) = (messages.len() + DELIVERY_MAX, 0);
        while messages.len() < messages_max
            && bytes < EARLY_BYTES
            && let Some((namespace, waiting)) = turns.pop_front()
        {
            let count = counts.entry(*namespace).or_default();
            if *count < SHARE
                && let Some(&sequence) = waiting.sequences.get(waiting.sent)
                && let Ok(Some(raw)) = table.row(&keys::outbox_message(to, sequence))
                && let Ok(ShardMessage::Message(message)) = ShardMessage::from_bytes(&raw)
            {
                let after = waiting.sent.checked_sub(1).map_or(0, |at| waiting.sequences[at]);
                messages.push((sequence, ShardMessage::Early { after, message }));
                *count += 1;
                bytes += raw.len();
                waiting.sent += 1;
                self.last = Some(*namespace);
                turns.push_back((namespace, waiting));
            }
        }
    }

    /// Drops the messages up to a sequence from the index.
    fn pass(&mut self, last: u64) {
        (self.passed, self.indexed) = (last, self.indexed.max(last));
        self.waiting.retain(|_, waiting| {
            let passed = waiting.sequences.partition_point(|sequence| *sequence <= last);
            waiting.sequences.drain(..passed);
            waiting.confirmed = waiting.confirmed.saturating_sub(passed);
            waiting.sent = waiting.confirmed;
            !waiting.sequences.is_empty()
        });
    }

    fn index_more(&mut self, table: &Table, to: ShardId, committed: u64) {
        let count: usize = self.waiting.values().map(|waiting| waiting.sequences.len()).sum();
        let mut bytes = 0;
        for _ in 0..INDEX_PAGES {
            if self.indexed >= committed
                || count >= INDEX_MAX
                || bytes >= INDEX_PAGES * DELIVERY_BYTES
            {
                return;
            }
            let [start, end] = [self.indexed, committed].map(|n| keys::outbox_message(to, n + 1));
            let Ok(part) = table.rows_part(&start, &end, DELIVERY_MAX) else { return };
            for (key, raw) in part.rows {
                let (Some((_, sequence)), Ok(ShardMessage::Message(message))) =
                    (keys::parse_outbox(&key), ShardMessage::from_bytes(&raw))
                else {
                    return;
                };
                self.waiting.entry(message.namespace).or_default().sequences.push_back(sequence);
                self.indexed = sequence;
                bytes += raw.len();
            }
        }
    }

    /// Records that the receiver has applied a delivery, including the messages that were sent ahead of the backlog.
    pub(super) fn confirm(&mut self) {
        self.pause = self.pause.saturating_sub(1);
        self.waiting.values_mut().for_each(|waiting| waiting.confirmed = waiting.sent);
    }

    /// After a failed delivery, forgets the unacknowledged messages that were sent ahead of the backlog, and stops
    /// sending such messages for a while. The receiver may lack any of them, or be unable to apply one.
    pub(super) fn start_over(&mut self) {
        for waiting in self.waiting.values_mut().filter(|waiting| waiting.sent > waiting.confirmed)
        {
            (waiting.sent, waiting.confirmed) = (0, 0);
            self.pause = PAUSE_DELIVERIES;
        }
    }
}
