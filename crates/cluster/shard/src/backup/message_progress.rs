//! Checks that the shards of a backup agree on the messages between them.

use std::collections::{BTreeMap, BTreeSet};

use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId};

use crate::{rows::keys, shard::Shard};

/// Which messages one shard has sent to other shards and applied from them, according to its committed rows. In a
/// backup, this must be consistent between all shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageProgress {
    /// Sequence number of the last message that this shard sent to any shard.
    pub sent: u64,
    /// The receiving shard and the sequence number of each undelivered message.
    pub waiting: BTreeSet<(ShardId, u64)>,
    /// For each sending shard, the sequence of the last message applied from it.
    pub taken: BTreeMap<ShardId, u64>,
}

impl MessageProgress {
    /// Reads a shard's sent, undelivered and applied messages from its committed rows.
    ///
    /// # Errors
    /// If its rows cannot be read.
    pub fn of(shard: &Shard) -> Result<Self> {
        let unreadable = |e: everspan_storage::Error| Error::internal(e.to_string());
        let number = |raw: &[u8]| raw.try_into().map_or(0, u64::from_be_bytes);
        let all = |prefix: &[u8]| {
            shard
                .store
                .table
                .scan_committed(prefix, &keys::past(prefix), usize::MAX)
                .map_err(unreadable)
        };
        let waiting = all(b"o")?.into_iter().filter_map(|(key, _)| keys::parse_outbox(&key));
        let taken = all(b"i")?.into_iter().filter_map(|(key, raw)| {
            Some((ShardId(u32::from_be_bytes(key.get(1..)?.try_into().ok()?)), number(&raw)))
        });
        let sent = all(keys::SENT)?.first().map_or(0, |(_, raw)| number(raw));
        Ok(Self { sent, waiting: waiting.collect(), taken: taken.collect() })
    }

    /// The receiving shard and the sequence of each message that a batch sends.
    pub fn sent_in(batch: &Batch) -> impl Iterator<Item = (ShardId, u64)> {
        let sent =
            batch.ops.iter().filter(|(key, row)| key.first() == Some(&b'o') && row.is_some());
        sent.filter_map(|(key, _)| keys::parse_outbox(key))
    }

    /// Checks that a message from shard `from` is neither lost, nor received without being sent. `self` is the sender's
    /// state and `receiver` the receiver's, both at the same point of a backup. Returns the inconsistency, if any.
    #[must_use]
    pub fn fault(&self, from: ShardId, receiver: &Self, (to, n): (ShardId, u64)) -> Option<String> {
        let is_taken = receiver.taken.get(&from).is_some_and(|last| n <= *last);
        let is_waiting = self.waiting.contains(&(to, n));
        match (n <= self.sent, is_taken, is_waiting) {
            (false, true, _) => Some(format!(
                "message {n} from shard {from} to shard {to} is recorded as received, but not as sent"
            )),
            (true, false, false) => {
                Some(format!("message {n} from shard {from} to shard {to} is lost"))
            }
            _ => None,
        }
    }
}
