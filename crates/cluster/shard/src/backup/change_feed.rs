//! Keeps committed log entries for clients that copy a shard's rows. The copied rows alone are not from a single
//! moment; together with the entries they are consistent (`everspan_storage` says why).

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use everspan_types::{Error, Result};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Most bytes of log entries kept for one client that copies the shard. A client that falls further behind must start
/// over.
const BYTES_MAX: usize = 64 << 20;
/// Most clients that may copy one shard at the same time.
const FEEDS_MAX: usize = 4;
/// A copy of the shard is abandoned if its client requests nothing for this long.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Most bytes of log entries in one reply. The last entry may exceed this.
const ANSWER_BYTES: usize = 1 << 20;

/// The log entries that a shard committed while a client was copying its rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// Index of the last log entry that is applied to the shard's rows.
    pub applied: u64,
    /// The index and the encoded batch of each log entry, in log order.
    pub entries: Vec<(u64, Bytes)>,
}

/// The committed log entries that are kept for the clients that copy this shard, in one queue (a *feed*) per client.
#[derive(Debug, Default)]
pub(crate) struct Feeds(Vec<Feed>);

#[derive(Debug)]
struct Feed {
    copy: Uuid,
    entries: VecDeque<(u64, Bytes)>,
    bytes: usize,
    /// Time of the last request, on the boot-time clock.
    requested_at: Duration,
}

impl Feeds {
    /// Adds a committed log entry to the queue of each copying client. Call it once the entry is applied to the table.
    pub(crate) fn record(&mut self, index: u64, data: &Bytes) {
        for feed in &mut self.0 {
            feed.bytes += data.len();
            feed.entries.push_back((index, data.clone()));
        }
        self.0.retain(|feed| feed.bytes <= BYTES_MAX);
    }

    /// Bytes of the log entries that are kept for copying clients. Their queues share this memory.
    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|feed| feed.bytes).max().unwrap_or(0)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Drops the queued log entries of clients that have stopped copying the shard.
    pub(crate) fn forget_idle(&mut self, now: Duration) {
        self.0.retain(|feed| now.saturating_sub(feed.requested_at) < IDLE_MAX);
    }

    /// Drops the queued log entries of all copying clients, since the shard's rows are about to be replaced without log
    /// entries.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(crate) fn open(&mut self, now: Duration, copy: Uuid) -> Result<()> {
        self.0.retain(|feed| feed.copy != copy);
        if self.0.len() >= FEEDS_MAX {
            return Err(Error::unavailable(format!(
                "{FEEDS_MAX} copies of this shard are already in progress"
            )));
        }
        self.0.push(Feed { copy, entries: VecDeque::new(), bytes: 0, requested_at: now });
        Ok(())
    }

    /// Returns the next log entries after index `after` for one copy of the shard, and drops the earlier ones. An
    /// `after` of `u64::MAX` ends the copy.
    pub(crate) fn take(
        &mut self,
        now: Duration,
        copy: Uuid,
        after: u64,
    ) -> Result<Vec<(u64, Bytes)>> {
        let feed = self.0.iter_mut().find(|feed| feed.copy == copy);
        let feed =
            feed.ok_or_else(|| Error::not_found("the shard changes faster than it is copied"))?;
        if after == u64::MAX {
            self.0.retain(|feed| feed.copy != copy);
            return Ok(Vec::new());
        }
        feed.requested_at = now;
        while feed.entries.front().is_some_and(|(index, _)| *index <= after) {
            feed.bytes -= feed.entries.pop_front().map_or(0, |(_, data)| data.len());
        }
        let mut bytes = 0;
        let fits = |(_, data): &&(u64, Bytes)| {
            let fits = bytes < ANSWER_BYTES;
            bytes += data.len();
            fits
        };
        Ok(feed.entries.iter().take_while(fits).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const NOW: Duration = Duration::ZERO;

    #[test]
    fn log_entries_are_kept_until_acknowledged_and_slow_readers_are_dropped() {
        let mut feeds = Feeds::default();
        let (one, other) = (Uuid::from_u128(1), Uuid::from_u128(2));
        let data = Bytes::from(vec![0; ANSWER_BYTES / 2]);
        feeds.record(6, &data);
        feeds.open(NOW, one).unwrap();
        for index in 7..12 {
            feeds.record(index, &data);
        }
        let had = |feeds: &mut Feeds, after| {
            let entries = feeds.take(NOW, one, after);
            entries.map(|all| all.into_iter().map(|(index, _)| index).collect::<Vec<_>>())
        };
        assert_eq!(had(&mut feeds, 6), Ok(vec![7, 8]));
        assert_eq!(had(&mut feeds, 6), Ok(vec![7, 8]), "the answer was lost");
        assert_eq!(had(&mut feeds, 8), Ok(vec![9, 10]));
        assert!(feeds.take(NOW, other, 8).is_err());
        feeds.record(12, &Bytes::from(vec![0; BYTES_MAX]));
        assert!(had(&mut feeds, 10).is_err(), "it was too slow");
    }
}
