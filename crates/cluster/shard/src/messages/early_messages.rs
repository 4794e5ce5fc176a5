//! Marks the messages that a shard has applied out of order, so that each still takes effect once.

use bytes::Bytes;
use everspan_storage::{Batch, Table};
use everspan_types::{Result, ShardId};

use crate::{
    messages::{MessageState, mark_taken},
    rows::{ReadRows, is_lasting, keys},
};

/// Most messages that a shard records as applied out of order. Further messages wait until their sender's earlier ones
/// are applied.
const MARKS_MAX: usize = 50_000;

impl MessageState {
    /// Loads the records of the messages that were applied out of order.
    pub(crate) fn load_early(&mut self, table: &Table, is_alone: bool) -> Result<()> {
        self.early.clear();
        let (mut start, end) = (keys::TAKEN_EARLY.to_vec(), keys::past(keys::TAKEN_EARLY));
        loop {
            let key = match table.next_key(&start, &end) {
                Ok(Some(key)) => key,
                Err(error) if !is_lasting(&error, is_alone) => return Err(error),
                // A damaged key beside this range must not keep the shard from leading.
                _ => return Ok(()),
            };
            self.early.extend(keys::parse_outbox(&key));
            start = keys::past(&key);
        }
    }

    pub(crate) fn has_room_for_early(&self) -> bool {
        self.early.len() < MARKS_MAX
    }

    /// Records a message as applied, in the change that applies it. `is_early` is true if it overtook earlier messages.
    pub(crate) fn record_taken(
        &mut self,
        (from, sequence): (ShardId, u64),
        is_early: bool,
        batch: &mut Batch,
    ) {
        let marks = &mut self.early;
        if is_early {
            marks.insert((from, sequence));
            return batch.put(keys::taken_early(from, sequence), Bytes::new());
        }
        while let Some(&(_, passed)) = marks.range((from, 0)..=(from, sequence)).next() {
            marks.remove(&(from, passed));
            batch.delete(keys::taken_early(from, passed));
        }
        mark_taken(from, sequence, batch);
    }
}
