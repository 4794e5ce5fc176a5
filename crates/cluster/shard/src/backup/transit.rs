//! Finds the buffered events and the undelivered messages in the rows of a backup.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use everspan_execution::{State, import::InTransit, message::Message};
use everspan_storage::Batch;
use everspan_types::{Error, Result, RunId, ShardId};

use crate::{
    rows::{keys, shard_message::ShardMessage},
    slots::SlotRecord,
};

/// Scans the rows of a backup as a restore writes them, and keeps only those needed to build [`InTransit`].
#[derive(Debug, Default)]
pub struct TransitScan {
    /// The needed rows, by shard and key. The values are copied, since a slice would keep its whole batch in memory.
    rows: BTreeMap<(ShardId, Vec<u8>), Vec<u8>>,
    inactive_copies: BTreeSet<(ShardId, RunId)>,
}

/// Splits the key of a run's state row into the run ID and the key within the run.
fn run_row(key: &[u8]) -> Option<(RunId, &[u8])> {
    let run = keys::parse_run(key).filter(|_| key.starts_with(b"r"))?;
    Some((run, key.get(1 + size_of::<RunId>()..)?))
}

/// The run ID in `key`, if it is the key of a buffered event.
fn buffered_for(key: &[u8]) -> Option<RunId> {
    run_row(key).filter(|(_, row)| State::is_buffered_row(row)).map(|(run, _)| run)
}

fn decode_error(error: impl std::fmt::Display) -> Error {
    Error::internal(format!("cannot decode a record of the backup: {error}"))
}

impl TransitScan {
    /// Records the next encoded batch of a shard. Shard 0 is the metadata Raft group.
    ///
    /// # Errors
    /// If the batch does not decode.
    pub fn record(&mut self, shard: u32, rows: &Bytes) -> Result<()> {
        if shard == 0 || rows.is_empty() {
            return Ok(());
        }
        for (key, value) in Batch::decode(rows).map_err(decode_error)?.ops {
            if let Some((run, row)) = run_row(&key) {
                match State::is_copy_row(row, value.as_deref()) {
                    Some(true) => _ = self.inactive_copies.insert((ShardId(shard), run)),
                    Some(false) => _ = self.inactive_copies.remove(&(ShardId(shard), run)),
                    None => {}
                }
            }
            let is_needed = matches!(key.first(), Some(b'o' | b'i' | b'I' | b'p'))
                || key == keys::SLOT_RECORD
                || buffered_for(&key).is_some();
            if is_needed {
                let key = (ShardId(shard), key.to_vec());
                match value {
                    Some(value) => self.rows.insert(key, value.to_vec()),
                    None => self.rows.remove(&key),
                };
            }
        }
        Ok(())
    }

    /// Forgets the recorded rows of a shard, because its restore starts over.
    pub fn restart(&mut self, shard: u32) {
        self.rows.retain(|(of, _), _| of.0 != shard);
        self.inactive_copies.retain(|(of, _)| of.0 != shard);
    }

    /// Returns the events and messages that were in transit after the last batch.
    ///
    /// # Errors
    /// If a row does not decode.
    pub fn finish(self) -> Result<InTransit> {
        let (mut buffered, mut messages) = (HashMap::<_, Vec<_>>::new(), Vec::new());
        // Parked messages are older than those that their senders still have.
        for (_, value) in self.rows.iter().filter(|((_, key), _)| key.starts_with(keys::PARKED)) {
            messages.push(Message::from_bytes(value).map_err(decode_error)?);
        }
        let mut has_moving_runs = false;
        for ((shard, key), value) in &self.rows {
            if let Some(run) = buffered_for(key) {
                let event = State::buffered_event(value).map_err(decode_error)?;
                buffered.entry(run).or_default().push(event);
            } else if key == keys::SLOT_RECORD {
                has_moving_runs |=
                    SlotRecord::from_bytes(value).map_err(decode_error)?.giving.is_some();
            } else if key.starts_with(b"o")
                && let Some((to, sequence)) = keys::parse_outbox(key)
                && sequence > self.last_taken(to, *shard)?
                && !self.rows.contains_key(&(to, keys::taken_early(*shard, sequence)))
            {
                match ShardMessage::from_bytes(value).map_err(decode_error)? {
                    ShardMessage::Message(message) | ShardMessage::Forwarded(_, message) => {
                        messages.push(message);
                    }
                    ShardMessage::Rows { .. } | ShardMessage::Slots(_) => has_moving_runs = true,
                    ShardMessage::CheckWaits
                    | ShardMessage::LossNoted
                    | ShardMessage::Unreadable
                    | ShardMessage::Early { .. } => {}
                }
            }
        }
        let inactive_copies = self.inactive_copies.iter().map(|(_, run)| *run).collect();
        Ok(InTransit { buffered, messages, inactive_copies, has_moving_runs })
    }

    /// Sequence of the last message from shard `from` that shard `by` has applied.
    fn last_taken(&self, by: ShardId, from: ShardId) -> Result<u64> {
        let Some(raw) = self.rows.get(&(by, keys::last_taken(from))) else { return Ok(0) };
        raw[..].try_into().map(u64::from_be_bytes).map_err(decode_error)
    }
}
