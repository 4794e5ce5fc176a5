//! Marks the messages that a shard has taken ahead of their sequence, so that each still takes effect once.

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId};

use crate::{
    rows::{ReadRows, keys},
    shard::{Shard, parked::is_lasting},
};

/// Most marks of a shard. Further messages wait for their sequence.
const MARKS_MAX: usize = 50_000;

impl Shard {
    /// Loads the marks.
    pub(crate) fn load_early(&mut self, is_alone: bool) -> Result<()> {
        self.mail.early.clear();
        let (mut start, end) = (keys::TAKEN_EARLY.to_vec(), keys::past(keys::TAKEN_EARLY));
        loop {
            let key = match self.table.next_key(&start, &end) {
                Ok(Some(key)) => key,
                Err(error) if !is_lasting(&error, is_alone) => return Err(error),
                // A damaged key beside this range must not keep the shard from leading.
                _ => return Ok(()),
            };
            self.mail.early.extend(keys::parse_outbox(&key));
            start = keys::past(&key);
        }
    }

    /// Checks that the shard may take an early message, whose predecessor has the sequence `after`.
    pub(super) fn check_early(&self, from: ShardId, after: u64) -> Result<()> {
        if self.mail.early.len() >= MARKS_MAX || !self.is_taken(from, after)? {
            return Err(Error::unavailable("the message must wait for earlier ones"));
        }
        Ok(())
    }

    /// Records a message as taken, in the change that applies it.
    pub(crate) fn record_taken(
        &mut self,
        (from, sequence): (ShardId, u64),
        is_early: bool,
        batch: &mut Batch,
    ) {
        let marks = &mut self.mail.early;
        if is_early {
            marks.insert((from, sequence));
            return batch.put(keys::taken_early(from, sequence), Bytes::new());
        }
        while let Some(&(_, passed)) = marks.range((from, 0)..=(from, sequence)).next() {
            marks.remove(&(from, passed));
            batch.delete(keys::taken_early(from, passed));
        }
        Self::take(from, sequence, batch);
    }
}
