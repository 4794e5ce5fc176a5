//! Reads a run's history from its rows. A stored row may be compressed, so only this module reads its content.

mod chained;
mod compression;
mod deep_failures;
mod sealed;
mod sketch;

use std::ops::Range;

use bytes::{Buf, Bytes};
use everspan_proto::{
    enums::EventType,
    history::{History, HistoryEvent},
};
use everspan_storage::{Batch, Table};
use everspan_types::{Error, Result, RunId, Time, decode, encode};
use prost::Message;
use serde::{Deserialize, Serialize};

use self::chained::{ChainedRow, RowReader};
pub(crate) use self::{
    chained::{CHAINED_BYTES_MIN, is_chained},
    compression::{compress, is_worth_compressing},
    sealed::{plain, unseal},
};
use crate::rows::{bookmark::Bookmark, keys, unreadable};

/// A history row with more bytes than this is split before the next event that schedules a task. That event can then be
/// read without thousands of others.
const ROW_BYTES: usize = 16 << 10;
/// The first byte of each event in an encoded `History`: its field number and wire type.
const EVENT_TAG: u8 = 0x0a;
/// Batches read from the store at a time.
const BATCHES: usize = 128;
/// A page of history ends with the event that reaches this size in bytes, so that the page fits into a message.
pub(crate) const PAGE_BYTES: usize = 3 << 20;

/// A reader's position in a history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Token {
    pub run_id: RunId,
    /// The next event to read.
    pub from: i64,
    /// The event ID at which the history ended when the client began to read. Later events are new.
    pub to: i64,
    /// True if the run was open when the client began to read its history.
    pub is_running: bool,
}

impl Token {
    /// Encodes this position in a history as a page token.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        encode(1, self).into()
    }

    /// Decodes a history page token, with or without the run's state that newer tokens include.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the bytes are not a valid token.
    pub fn from_bytes(raw: &[u8]) -> Result<Self> {
        decode(1, &Bookmark::from_bytes(raw).position)
            .map_err(|_| Error::invalid("Invalid NextPageToken."))
    }
}

/// Creates a reader of a run's history rows. `pending` are changes that the table does not have yet.
pub(crate) fn reader<'a>(
    table: &'a Table,
    pending: &'a [(Bytes, Option<Bytes>)],
    run: RunId,
) -> RowReader<impl Fn(i64) -> Result<Option<Bytes>> + 'a> {
    RowReader::new(move |first| {
        let key = keys::history(run, first);
        match pending.iter().rfind(|(other, _)| other[..] == key[..]) {
            Some((_, row)) => Ok(row.clone()),
            None => table.get(&key).map_err(unreadable),
        }
    })
}

/// The uncompressed size of a history row of any form, without decompressing it.
pub(crate) fn plain_len(row: &[u8]) -> Result<usize> {
    ChainedRow::of(row)?.map_or_else(|| sealed::plain_len(row), |chained| chained.plain_len())
}

/// The time of the last event in a history row, whether it is compressed or not.
pub(crate) fn last_event_time(row: &Bytes) -> Result<Option<Time>> {
    if let Some(chained) = ChainedRow::of(row)? {
        return Ok(chained.last_event_time);
    }
    let last = decode_batch(&plain(row)?)?.pop();
    Ok(last.and_then(|event| event.event_time).as_ref().map(Time::from_proto))
}

/// The history rows of a run that `batch` adds, each with its first event ID.
pub(crate) fn added_rows(
    batch: &Batch,
    run: RunId,
) -> impl DoubleEndedIterator<Item = (i64, &Bytes)> {
    let prefix = keys::histories(run);
    let own = batch.ops.iter().filter(move |(key, _)| key.starts_with(&prefix));
    own.filter_map(|(key, row)| Some((keys::first_event(key)?, row.as_ref()?)))
}

/// Reads a run's history events with IDs in `ids`, in order: at most `limit` events, and about [`PAGE_BYTES`].
///
/// # Errors
/// If rows cannot be read or decoded.
pub(crate) fn read(
    table: &Table,
    run: RunId,
    ids: Range<i64>,
    limit: usize,
) -> Result<Vec<HistoryEvent>> {
    let mut events = Vec::new();
    let mut size = 0;
    let mut at = ids.start;
    let mut reader = reader(table, &[], run);
    while at < ids.end && events.len() < limit && size < PAGE_BYTES {
        let Some(start) = key_of_batch(table, run, at)? else { break };
        let end = keys::history(run, ids.end);
        let part = table.scan_part(&start, &end, BATCHES.min(limit)).map_err(unreadable)?;
        let read_before = events.len();
        for (key, raw) in &part.rows {
            let first = first_event(key)?;
            for event in events_in(first, &reader.plain(first, raw)?) {
                let (event_id, raw) = event?;
                if event_id < at {
                    continue;
                }
                if event_id >= ids.end || events.len() >= limit || size >= PAGE_BYTES {
                    break;
                }
                size += raw.len();
                events.push(decode_event(raw)?);
                at = event_id + 1;
            }
            if events.len() >= limit || size >= PAGE_BYTES {
                break;
            }
        }
        // The range may extend past the stored events.
        if part.next.is_none() || events.len() == read_before {
            break;
        }
    }
    Ok(events)
}

/// The decompressed rows that hold exactly the events `ids`, each with its first event ID. `None` if the range does not
/// begin and end at row boundaries.
///
/// # Errors
/// If rows cannot be read.
pub(crate) fn whole_rows(
    table: &Table,
    run: RunId,
    ids: Range<i64>,
) -> Result<Option<Vec<(i64, Bytes)>>> {
    let (start, end) = (keys::history(run, ids.start), keys::history(run, ids.end));
    let (mut rows, mut next) = (Vec::new(), ids.start);
    let mut reader = reader(table, &[], run);
    for (key, raw) in table.scan(&start, &end, usize::MAX, false).map_err(unreadable)? {
        let first = next;
        if keys::first_event(&key) != Some(first) {
            return Ok(None);
        }
        let raw = reader.plain(first, &raw)?;
        for event in events_in(first, &raw) {
            next = event?.0 + 1;
        }
        rows.push((first, raw));
    }
    Ok((next == ids.end).then_some(rows))
}

/// Splits the events of one change into history rows. Returns each row's first event ID and its part of `encoded`,
/// which contains all events.
pub(crate) fn rows(events: &[HistoryEvent], encoded: &Bytes) -> Vec<(i64, Bytes)> {
    let Some(first) = events.first() else { return Vec::new() };
    let (mut rows, mut first, mut begin, mut end) = (Vec::new(), first.event_id, 0, 0);
    if encoded.len() > ROW_BYTES {
        for event in events {
            if end - begin > ROW_BYTES && schedules_task(event) {
                rows.push((first, encoded.slice(begin..end)));
                (first, begin) = (event.event_id, end);
            }
            let length = event.encoded_len();
            end += 1 + prost::length_delimiter_len(length) + length;
        }
    }
    rows.push((first, encoded.slice(begin..)));
    rows
}

/// True if an event contains what a worker gets with its task. No change to a workflow starts with
/// such an event. So a row that begins with one continues the row before it.
pub(crate) fn schedules_task(event: &HistoryEvent) -> bool {
    matches!(
        event.event_type(),
        EventType::ActivityTaskScheduled | EventType::NexusOperationScheduled
    )
}

/// Reads the event with this ID from a run's history.
///
/// # Errors
/// If it is missing or cannot be read.
pub(crate) fn event(table: &Table, run: RunId, id: i64) -> Result<HistoryEvent> {
    let missing = || Error::internal(format!("event {id} of run {run} is missing"));
    let (key, raw) = batch_of(table, run, id)?.ok_or_else(missing)?;
    let first = first_event(&key)?;
    event_in_batch(first, &reader(table, &[], run).plain(first, &raw)?, id)?.ok_or_else(missing)
}

/// Decodes the event with this ID from an encoded `History` that begins with event `first`, if it is there. Skips the
/// events before it.
pub(crate) fn event_in_batch(first: i64, raw: &Bytes, id: i64) -> Result<Option<HistoryEvent>> {
    for event in events_in(first, raw) {
        let (event_id, raw) = event?;
        if event_id == id {
            return Ok(Some(decode_event(raw)?).filter(|event| event.event_id == id));
        }
    }
    Ok(None)
}

/// Iterates over the events of an uncompressed row with their IDs, without decoding them. So a page decodes only its
/// own events.
fn events_in(first: i64, raw: &Bytes) -> impl Iterator<Item = Result<(i64, Bytes)>> + use<> {
    let mut rest = raw.clone();
    (first..).map_while(move |event_id| {
        if rest.is_empty() {
            return None;
        }
        let event = next_event(&mut rest).map(|event| (event_id, event));
        if event.is_err() {
            rest.clear();
        }
        Some(event)
    })
}

pub(crate) fn first_event(key: &[u8]) -> Result<i64> {
    keys::first_event(key).ok_or_else(|| decode_error("its key"))
}

/// Takes the next encoded event from the rest of a row.
fn next_event(rest: &mut Bytes) -> Result<Bytes> {
    let tag = rest.get_u8();
    let length =
        prost::decode_length_delimiter(&mut *rest).map_err(|e| decode_error(&e.to_string()))?;
    if tag != EVENT_TAG || length > rest.len() {
        return Err(decode_error("an event's length"));
    }
    Ok(rest.split_to(length))
}

fn decode_event(raw: Bytes) -> Result<HistoryEvent> {
    deep_failures::decode_event(raw).map_err(|e| decode_error(&e.to_string()))
}

fn decode_error(what: &str) -> Error {
    Error::internal(format!("cannot decode the history: {what}"))
}

/// The key of the history row that contains event `id`, if that event exists. Otherwise it may be the key of any
/// earlier row.
fn key_of_batch(table: &Table, run: RunId, id: i64) -> Result<Option<Bytes>> {
    if id == 1 {
        return Ok(Some(keys::history(run, 1).into()));
    }
    Ok(batch_of(table, run, id)?.map(|(key, _)| key))
}

/// The history row that contains event `id`, with its key, if the event exists.
fn batch_of(table: &Table, run: RunId, id: i64) -> Result<Option<(Bytes, Bytes)>> {
    let rows = table
        .scan(&keys::history(run, 0), &keys::history(run, id + 1), 1, true)
        .map_err(unreadable)?;
    Ok(rows.into_iter().next())
}

/// Compresses consecutive history rows, given with their keys, into a single (*sealed*) row. None if that saves too
/// little, or if [`unseal_rows`] would not return the same keys and events.
pub fn seal<'a>(rows: impl Iterator<Item = &'a (Bytes, Bytes)>) -> Option<Bytes> {
    let (mut batches, mut stored_bytes, mut next) = (Vec::new(), 0, None);
    for (key, row) in rows {
        let (first, batch) = (keys::first_event(key)?, plain(row).ok()?);
        if sealed::is_sealed(row) || next.is_some_and(|next| next != first) {
            return None;
        }
        next = Some(end_of(first, &batch).ok()?);
        stored_bytes += key.len() + row.len();
        batches.push(batch);
    }
    sealed::seal(&batches, stored_bytes)
}

/// Restores the original uncompressed rows, with their keys, from a history row that may combine several of them. It
/// must not be compressed against an earlier row (*chained*).
///
/// # Errors
/// If the row is damaged.
pub fn unseal_rows(key: &[u8], row: &Bytes) -> Result<Vec<(Bytes, Bytes)>> {
    let run = keys::parse_run(key).ok_or_else(|| decode_error("its key"))?;
    let (mut rows, mut next) = (Vec::new(), first_event(key)?);
    for row in unseal(row)? {
        let (key, batch) = (keys::history(run, next), plain(&row)?);
        next = end_of(next, &batch)?;
        rows.push((key.into(), batch));
    }
    Ok(rows)
}

/// Decompresses a history row like [`unseal_rows`], even if it was compressed against an earlier row. `earlier` returns
/// a row of the same run by its key.
///
/// # Errors
/// If the row is damaged, or a row that it needs is missing.
pub fn unpack_rows(
    key: &Bytes,
    row: &Bytes,
    earlier: impl Fn(&[u8]) -> Option<Bytes>,
) -> Result<Vec<(Bytes, Bytes)>> {
    let Some(run) = keys::parse_run(key).filter(|_| is_chained(row)) else {
        return unseal_rows(key, row);
    };
    let mut reader = RowReader::new(|first| Ok(earlier(&keys::history(run, first))));
    Ok(vec![(key.clone(), reader.plain(first_event(key)?, row)?)])
}

/// The event ID that follows the last event of an uncompressed row.
fn end_of(first: i64, batch: &Bytes) -> Result<i64> {
    let (last, _) =
        events_in(first, batch).last().ok_or_else(|| decode_error("an empty record"))??;
    Ok(last + 1)
}

/// True if event `id` was the first event of a history row when it was written, before any rows were combined.
pub(crate) fn begins_row(table: &Table, run: RunId, id: i64) -> Result<bool> {
    let Some((key, row)) = batch_of(table, run, id)? else { return Ok(false) };
    if !sealed::is_sealed(&row) {
        return Ok(keys::first_event(&key) == Some(id));
    }
    Ok(unseal_rows(&key, &row)?.iter().any(|(key, _)| keys::first_event(key) == Some(id)))
}

/// Decompresses a row of a shard, for a cluster without compression. Rows other than compressed history are returned
/// unchanged. That includes sealed rows (several rows compressed together), since one plain row would lose their reset
/// points.
///
/// # Errors
/// If it is a compressed row of a history, and damaged.
pub fn decompress_row(key: &[u8], value: &Bytes) -> Result<Bytes> {
    if keys::is_history(key) { compression::plain(value) } else { Ok(value.clone()) }
}

/// The events of an encoded `History`, which is never compressed. For stored rows, see [`reader`].
pub(crate) fn decode_batch(raw: &Bytes) -> Result<Vec<HistoryEvent>> {
    match History::decode(raw.clone()) {
        Ok(history) => Ok(history.events),
        Err(_) => events_in(0, raw).map(|event| decode_event(event?.1)).collect(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use everspan_proto::{common::Payload, sdk::UserMetadata};
    use everspan_storage::{Batch, MemStore, Ops, Store};
    use everspan_types::ShardId;

    use super::*;

    /// Counts the scans of a store.
    #[derive(Debug, Default)]
    struct Counting {
        store: MemStore,
        scans: AtomicUsize,
    }

    impl Store for Counting {
        fn get(&self, key: &[u8]) -> everspan_storage::Result<Option<Bytes>> {
            self.store.get(key)
        }

        fn scan(
            &self,
            start: &[u8],
            end: &[u8],
            limit: usize,
            reverse: bool,
        ) -> everspan_storage::Result<Vec<(Bytes, Bytes)>> {
            self.scans.fetch_add(1, Ordering::Relaxed);
            self.store.scan(start, end, limit, reverse)
        }

        fn write(&self, ops: Ops<'_>) -> everspan_storage::Result<()> {
            self.store.write(ops)
        }

        fn flush(&self) -> everspan_storage::Result<()> {
            self.store.flush()
        }

        fn size_on_disk(&self) -> u64 {
            self.store.size_on_disk()
        }
    }

    const RUN: RunId = RunId(uuid::Uuid::nil());

    /// A table with batches of two events each, from event 1 to 2 * `batches`.
    fn table(store: Arc<Counting>, batches: i64) -> Table {
        let mut table = Table::open(ShardId(1), store).unwrap();
        let mut batch = Batch::default();
        for n in 0..batches {
            let event = |event_id| HistoryEvent { event_id, ..HistoryEvent::default() };
            let events = vec![event(2 * n + 1), event(2 * n + 2)];
            let key = Bytes::from(keys::history(RUN, 2 * n + 1));
            batch.ops.push((key, Some(History { events }.encode_to_vec().into())));
        }
        table.apply(1, batch);
        table
    }

    fn ids(events: &[HistoryEvent]) -> Vec<i64> {
        events.iter().map(|e| e.event_id).collect()
    }

    #[test]
    fn history_read_returns_any_event_range_up_to_its_limit() {
        let table = table(Arc::default(), 300);
        for range in [1..2, 2..3, 1..601, 2..600, 599..601, 255..259] {
            let all = read(&table, RUN, range.clone(), 1000).unwrap();
            assert_eq!(ids(&all), range.clone().collect::<Vec<_>>());
            let some = read(&table, RUN, range.clone(), 3).unwrap();
            assert_eq!(ids(&some), range.take(3).collect::<Vec<_>>());
        }
    }

    #[test]
    fn whole_rows_returns_none_unless_range_matches_row_boundaries() {
        let table = table(Arc::default(), 3);
        let firsts = |ids| {
            let rows = whole_rows(&table, RUN, ids).unwrap()?;
            Some(rows.iter().map(|(first, _)| *first).collect::<Vec<_>>())
        };
        assert_eq!((firsts(1..7), firsts(3..5)), (Some(vec![1, 3, 5]), Some(vec![3])));
        for ids in [2..5, 1..4, 4..5, 5..9, 7..9] {
            assert_eq!(firsts(ids.clone()), None, "{ids:?}");
        }
    }

    #[test]
    fn large_event_batch_is_split_into_several_rows() {
        let event = |event_id: i64, kind: EventType| HistoryEvent {
            event_id,
            event_type: kind as i32,
            // About a kilobyte in every other event.
            links: vec![Default::default(); if event_id % 2 == 0 { 500 } else { 0 }],
            ..HistoryEvent::default()
        };
        let mut events = vec![event(4, EventType::WorkflowTaskCompleted)];
        events.extend((5..200).map(|id| event(id, EventType::ActivityTaskScheduled)));
        events.extend((200..300).map(|id| event(id, EventType::TimerStarted)));
        let encoded = Bytes::from(History { events: events.clone() }.encode_to_vec());
        let rows = rows(&events, &encoded);
        let parts: Vec<u8> = rows.iter().flat_map(|(_, raw)| raw.to_vec()).collect();
        assert_eq!(parts, encoded);
        let (first, last) = (&rows[0], &rows[rows.len() - 1]);
        assert!(rows.len() > 3 && first.0 == 4, "{} rows", rows.len());
        assert!(last.1.len() > 2 * ROW_BYTES, "timers are read with what is around them");

        let mut table = Table::open(ShardId(1), Arc::new(MemStore::default())).unwrap();
        let mut batch = Batch::default();
        for (first, raw) in rows {
            assert!(first == 4 || schedules_task(&events[usize::try_from(first - 4).unwrap()]));
            batch.put(keys::history(RUN, first), raw);
        }
        table.apply(1, batch);
        for expected in &events {
            assert_eq!(super::event(&table, RUN, expected.event_id).unwrap(), *expected);
        }
        assert!(super::event(&table, RUN, 3).is_err() && super::event(&table, RUN, 300).is_err());
        assert_eq!(read(&table, RUN, 4..300, 1_000).unwrap(), events);
    }

    #[test]
    fn history_page_ends_at_the_event_that_reaches_the_byte_limit() {
        let summary = Payload { data: vec![0; PAGE_BYTES / 3].into(), ..Payload::default() };
        let event = |event_id| HistoryEvent {
            event_id,
            user_metadata: Some(UserMetadata { summary: Some(summary.clone()), details: None }),
            ..HistoryEvent::default()
        };
        let events: Vec<_> = (1..20).map(event).collect();
        let mut table = Table::open(ShardId(1), Arc::new(MemStore::default())).unwrap();
        let mut batch = Batch::default();
        batch.put(keys::history(RUN, 1), History { events }.encode_to_vec());
        table.apply(1, batch);
        let (mut next, mut pages) = (1, 0);
        while next < 20 {
            let page = ids(&read(&table, RUN, next..20, 1_000).unwrap());
            assert_eq!(page, (next..20).take(3).collect::<Vec<_>>());
            (next, pages) = (next + 3, pages + 1);
        }
        assert_eq!(pages, 7);
    }

    #[test]
    fn damaged_history_row_fails_to_decode() {
        let key = keys::history(RUN, 1);
        let event_in = |key: &[u8], raw: &Bytes, id| event_in_batch(first_event(key)?, raw, id);
        let raw = History { events: vec![HistoryEvent { event_id: 1, ..Default::default() }] };
        let raw = raw.encode_to_vec();
        for row in [&raw[..raw.len() - 1], &[raw[0] + 8, raw[1]], &[0x0a, 0xff]] {
            assert!(event_in(&key, &Bytes::copy_from_slice(row), 1).is_err(), "{row:?}");
        }
        assert!(event_in(&key[..20], &raw.into(), 1).is_err());
    }

    #[test]
    fn read_past_end_of_history_needs_few_scans() {
        let store = Arc::new(Counting::default());
        let table = table(store.clone(), 3);
        for (range, limit, expected) in [
            (1..9, 256, vec![1, 2, 3, 4, 5, 6]),
            (5..9, 256, vec![5, 6]),
            (6..9, 1, vec![6]),
            (7..9, 256, vec![]),
            (7..9, 1, vec![]),
        ] {
            let before = store.scans.load(Ordering::Relaxed);
            assert_eq!(ids(&read(&table, RUN, range.clone(), limit).unwrap()), expected);
            let scans = store.scans.load(Ordering::Relaxed) - before;
            assert!(scans <= 4, "{range:?}, limit {limit}: {scans} scans");
        }
    }
}
