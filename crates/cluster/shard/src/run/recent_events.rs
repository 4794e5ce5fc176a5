//! A cache of a loaded run's newest events, encoded as in their rows.
//!
//! Each step of a workflow reads the events of the previous step. The cache saves the search in the
//! rows, and workers get the bytes unchanged.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use everspan_proto::history::HistoryEvent;
use everspan_types::Result;

use crate::rows::history::event_in_batch;

/// Most bytes cached per run.
const BYTES_MAX: usize = 32 << 10;

/// The latest events of a run, without gaps.
#[derive(Debug, Default)]
pub(crate) struct RecentEvents {
    /// The cached batches of encoded events, each with the ID of its first event.
    batches: VecDeque<(i64, Bytes)>,
    /// The ID of the event that follows the last cached one.
    end: i64,
    bytes: usize,
}

impl RecentEvents {
    /// Adds the history rows of a change, each with its first event ID. `end` is the next event's
    /// ID.
    pub(crate) fn add(&mut self, rows: &[(i64, Bytes)], end: i64) {
        let added: usize = rows.iter().map(|(_, batch)| batch.len()).sum();
        let is_next = rows.first().is_some_and(|(first, _)| *first == self.end);
        if !is_next || added > BYTES_MAX {
            self.batches.clear();
            self.bytes = 0;
        }
        self.end = end;
        if added > BYTES_MAX {
            // The rows of one change share a buffer, so keeping some of them would keep all of it.
            return;
        }
        self.bytes += added;
        self.batches.extend(rows.iter().cloned());
        while self.bytes > BYTES_MAX
            && let Some((_, oldest)) = self.batches.pop_front()
        {
            self.bytes -= oldest.len();
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// ID of the oldest event in the cache.
    pub(crate) fn first(&self) -> Option<i64> {
        self.batches.front().map(|(first, _)| *first)
    }

    /// Prepends to the cache as many as fit of `rows`, the history rows right before its oldest event. Returns the
    /// encoded events of all of `rows` and of the cache.
    pub(crate) fn add_older(&mut self, rows: &[(i64, Bytes)]) -> Bytes {
        let all = rows.iter().chain(&self.batches).map(|(_, batch)| &batch[..]);
        let all = all.collect::<Vec<_>>().concat();
        for (first, batch) in rows.iter().rev() {
            if self.bytes + batch.len() > BYTES_MAX {
                break;
            }
            self.bytes += batch.len();
            // A copy, because rows from the log share the memory of a whole entry.
            self.batches.push_front((*first, Bytes::copy_from_slice(batch)));
        }
        all.into()
    }

    /// Drops all cached events but the last batch. A closed run has no further tasks, but many callers read its last
    /// event.
    pub(crate) fn forget_earlier(&mut self) {
        self.batches.drain(..self.batches.len().saturating_sub(1));
        self.batches.shrink_to_fit();
        self.bytes = self.batches.iter().map(|(_, batch)| batch.len()).sum();
    }

    /// An event, if it is in the cache.
    pub(crate) fn event(&self, id: i64) -> Result<Option<HistoryEvent>> {
        let after = self.batches.partition_point(|(first, _)| *first <= id);
        let Some((first, batch)) = after.checked_sub(1).and_then(|at| self.batches.get(at)) else {
            return Ok(None);
        };
        event_in_batch(*first, batch, id)
    }

    /// The encoded events from `first` on, if the cache has them and a batch begins with `first`.
    pub(crate) fn encoded_from(&self, first: i64) -> Option<Bytes> {
        let at = self.batches.binary_search_by_key(&first, |(first, _)| *first).ok()?;
        let mut batches = self.batches.range(at..).map(|(_, batch)| batch);
        if batches.len() == 1 {
            return batches.next().cloned();
        }
        let mut all = BytesMut::with_capacity(batches.clone().map(Bytes::len).sum());
        batches.for_each(|batch| all.extend_from_slice(batch));
        Some(all.freeze())
    }
}

#[cfg(test)]
mod tests {
    use everspan_proto::history::History;
    use prost::Message;

    use super::*;
    use crate::rows::history::decode_batch;

    fn batch(first: i64, end: i64, size: usize) -> Bytes {
        let event = |event_id| HistoryEvent {
            event_id,
            worker_may_ignore: size > 0,
            user_metadata: Some(everspan_proto::sdk::UserMetadata {
                summary: Some(everspan_proto::common::Payload {
                    data: vec![0; size].into(),
                    ..Default::default()
                }),
                details: None,
            }),
            ..HistoryEvent::default()
        };
        History { events: (first..end).map(event).collect() }.encode_to_vec().into()
    }

    fn ids(encoded: Option<Bytes>) -> Option<Vec<i64>> {
        encoded.map(|raw| decode_batch(&raw).unwrap().iter().map(|e| e.event_id).collect())
    }

    fn add(recent: &mut RecentEvents, first: i64, end: i64, size: usize) {
        recent.add(&[(first, batch(first, end, size))], end);
    }

    #[test]
    fn cache_finds_events_by_id_and_ranges_by_batch_start() {
        let mut recent = RecentEvents::default();
        add(&mut recent, 4, 6, 0);
        add(&mut recent, 6, 9, 0);
        assert_eq!(ids(recent.encoded_from(4)), Some(vec![4, 5, 6, 7, 8]));
        assert_eq!(ids(recent.encoded_from(6)), Some(vec![6, 7, 8]));
        assert_eq!(recent.encoded_from(1), None);
        assert_eq!(recent.encoded_from(5), None);
        assert_eq!(recent.encoded_from(9), None);
        for (id, found) in [(3, None), (4, Some(4)), (7, Some(7)), (8, Some(8)), (9, None)] {
            assert_eq!(recent.event(id).unwrap().map(|event| event.event_id), found);
        }
    }

    #[test]
    fn encoding_newest_events_allocates_no_spare_capacity() {
        let mut recent = RecentEvents::default();
        add(&mut recent, 1, 2, BYTES_MAX / 2);
        add(&mut recent, 2, 3, 0);
        add(&mut recent, 3, 4, 0);
        let newest = recent.encoded_from(2).unwrap().try_into_mut().unwrap();
        assert_eq!(newest.capacity(), newest.len());
    }

    #[test]
    fn prepending_older_events_caches_only_those_within_the_byte_limit() {
        let mut recent = RecentEvents::default();
        add(&mut recent, 6, 7, 0);
        let older = [(1, batch(1, 2, 0)), (2, batch(2, 3, BYTES_MAX)), (3, batch(3, 6, 0))];
        assert_eq!(ids(Some(recent.add_older(&older))), Some(vec![1, 2, 3, 4, 5, 6]));
        assert_eq!((recent.first(), recent.encoded_from(1)), (Some(3), None));
        add(&mut recent, 7, 8, 0);
        assert_eq!(ids(recent.encoded_from(3)), Some(vec![3, 4, 5, 6, 7]));
        assert_eq!(recent.bytes, recent.encoded_from(3).unwrap().len());
    }

    #[test]
    fn cache_of_closed_run_keeps_only_the_last_batch() {
        let mut recent = RecentEvents::default();
        recent.forget_earlier();
        add(&mut recent, 1, 3, 9);
        add(&mut recent, 3, 5, 0);
        recent.forget_earlier();
        assert_eq!(
            (recent.event(2).unwrap(), ids(recent.encoded_from(3))),
            (None, Some(vec![3, 4]))
        );
        assert_eq!(recent.bytes, recent.batches[0].1.len());
    }

    #[test]
    fn gap_in_event_ids_clears_the_cache() {
        let mut recent = RecentEvents::default();
        add(&mut recent, 1, 3, 0);
        add(&mut recent, 5, 6, 0);
        assert_eq!(recent.event(1).unwrap(), None);
        assert_eq!(ids(recent.encoded_from(5)), Some(vec![5]));
    }

    #[test]
    fn full_cache_evicts_oldest_events_first() {
        let mut recent = RecentEvents::default();
        for first in 1..10 {
            add(&mut recent, first, first + 1, BYTES_MAX / 3);
        }
        assert_eq!(recent.encoded_from(7), None);
        assert_eq!(ids(recent.encoded_from(8)), Some(vec![8, 9]));
        add(&mut recent, 10, 11, BYTES_MAX);
        assert!(recent.batches.is_empty() && recent.bytes == 0);
        add(&mut recent, 11, 12, 0);
        assert_eq!(ids(recent.encoded_from(11)), Some(vec![11]));
    }
}
