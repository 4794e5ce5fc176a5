//! What shards send each other: messages between executions, and the data of hash slots that move.

use bytes::Bytes;
use everspan_execution::message::Message;
use everspan_types::{EnvelopeError, ShardId, Slots, decode, encode};
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;

/// A message from one shard to another. The sender stores it as a row of its outbox.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ShardMessage {
    /// A message between executions.
    Message(Message),
    /// A message that is forwarded because its target's hash slot has moved, with the shard that first sent it.
    Forwarded(ShardId, Message),
    /// The stored rows of runs whose hash slots are moving to the receiving shard.
    Rows {
        /// The moving rows, as an encoded `Batch`.
        rows: Bytes,
        /// How many of the runs in these rows are open.
        open_runs: i64,
    },
    /// The receiving shard now owns these hash slots, since it has all their rows.
    Slots(Slots),
    /// Runs or messages were lost, so the receiving shard's runs must check that what they wait for is still pending.
    CheckWaits,
    /// Replaces a message whose row is unreadable. It is never stored.
    Unreadable,
    /// A copy of a message that overtakes those of other namespaces. It is never stored.
    Early {
        /// The sequence number of a message that the receiver must have applied before this one.
        after: u64,
        message: Message,
    },
    /// Answers [`ShardMessage::CheckWaits`]. Applying it moves the receiver's last sequence past the lost messages,
    /// which the audit of a backup would otherwise report.
    LossNoted,
}

impl ShardMessage {
    /// Encodes the message for storage.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// Decodes a stored message.
    ///
    /// # Errors
    /// If the bytes are damaged or of a newer version.
    pub fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }

    /// The message between executions that this shard message carries, if any.
    pub(crate) fn message(&self) -> Option<&Message> {
        match self {
            ShardMessage::Message(message)
            | ShardMessage::Forwarded(_, message)
            | ShardMessage::Early { message, .. } => Some(message),
            _ => None,
        }
    }

    pub(crate) fn is_early(&self) -> bool {
        matches!(self, ShardMessage::Early { .. })
    }

    /// A short description for logs.
    #[must_use]
    pub fn name(&self) -> String {
        match self {
            ShardMessage::Message(m) | ShardMessage::Early { message: m, .. } => {
                format!("{} to {}", m.name(), m.workflow_id)
            }
            ShardMessage::Forwarded(_, m) => {
                format!("{} to {}, forwarded", m.name(), m.workflow_id)
            }
            ShardMessage::Rows { rows, .. } => format!("{} bytes of records", rows.len()),
            ShardMessage::Slots(slots) => format!("slots {slots}"),
            ShardMessage::CheckWaits => "a request to check pending work".into(),
            ShardMessage::LossNoted => "a response to a report of lost data".into(),
            ShardMessage::Unreadable => "an unreadable message".into(),
        }
    }
}
