//! Reads the rows of messages between shards.

use bytes::Bytes;
use everspan_execution::message::Message;
use everspan_types::{Error, Result, ShardId};

use crate::{rows::keys, store::ShardStore};

/// Most messages in one batch to another shard, not counting copies that are sent ahead of their turn.
pub(crate) const DELIVERY_MAX: usize = 256;

impl ShardStore {
    /// True if an outbox row is damaged. It reads all undelivered messages.
    pub(crate) fn has_damaged_outbox(&self) -> bool {
        let mut next = Some(Bytes::from_static(b"o"));
        while let Some(start) = next {
            match self.scan_part(&start, &keys::past(b"o"), DELIVERY_MAX) {
                Ok(part) => next = part.next,
                Err(error) => return matches!(error, Error::Damaged(_)),
            }
        }
        false
    }

    /// True if an outgoing message with a sequence number up to `sequence` is not delivered yet.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn has_shard_messages_up_to(&self, sequence: u64) -> Result<bool> {
        let (mut start, end) = (vec![b'o'], keys::past(b"o"));
        loop {
            let Some((key, _)) = self.scan(&start, &end, 1)?.pop() else { return Ok(false) };
            let (to, first) = keys::parse_outbox(&key)
                .ok_or_else(|| Error::internal("a message's key is damaged"))?;
            if first <= sequence {
                return Ok(true);
            }
            start = keys::past(&keys::outbox(to));
        }
    }

    /// Sequence of the last message applied from a shard.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn last_taken(&self, from: ShardId) -> Result<u64> {
        self.counter(&keys::last_taken(from))
    }

    pub(crate) fn counter(&self, key: &[u8]) -> Result<u64> {
        match self.get(key)? {
            None => Ok(0),
            Some(raw) => raw
                .as_ref()
                .try_into()
                .map(u64::from_be_bytes)
                .map_err(|_| Error::internal("a counter is damaged")),
        }
    }

    /// Reads an incoming message that was set aside for a retry. None if it has been applied since.
    pub(crate) fn parked_message(&self, sequence: u64) -> Result<Option<Message>> {
        let message =
            self.get(&keys::parked_message(sequence))?.map(|raw| Message::from_bytes(&raw));
        message.transpose().map_err(|e| Error::internal(format!("parked message {sequence}: {e}")))
    }
}
