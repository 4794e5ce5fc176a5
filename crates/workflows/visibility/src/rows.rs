//! The index rows of a record.

use std::ops::Range;

use bytes::Bytes;
use everspan_types::{NamespaceId, RunId, Time};
use uuid::Uuid;

use crate::{Record, Value, attribute::DIVISION, eval::micros_of, numbers, starts};

/// Size of SORT in bytes: inverted close time (zero if open), inverted start time, both in microseconds, and
/// the run ID.
pub(crate) const SORT: usize = 32;

/// A position in the order of lists.
pub(crate) type Sort = [u8; SORT];

/// Precedes all closed runs. A time in microseconds has seven bytes, so the first byte of SORT is 0 or 0xFF.
pub(crate) const FIRST_CLOSED: Sort = {
    let mut first = [0; SORT];
    first[0] = 0xFF;
    first
};

/// Follows the namespace in the key of a record. It sorts after the same byte of index rows.
pub(crate) const RECORD: u8 = b'p';

/// Tags of the indexed attributes.
pub(crate) const WORKFLOW_ID: u8 = 1;
pub(crate) const WORKFLOW_TYPE: u8 = 2;
pub(crate) const STATUS: u8 = 3;
pub(crate) const RUN_ID: u8 = 4;
/// All keyword attributes share this tag. Their name is part of the value.
pub(crate) const KEYWORD: u8 = 5;
/// Tags of the extra index. Only runs with a parent have rows with the first four.
pub(crate) const PARENT_WORKFLOW_ID: u8 = 6;
pub(crate) const PARENT_RUN_ID: u8 = 7;
pub(crate) const ROOT_WORKFLOW_ID: u8 = 8;
pub(crate) const ROOT_RUN_ID: u8 = 9;
/// Closed runs by the class of their duration: see [`starts`].
pub(crate) const DURATION: u8 = 10;
/// Tags of the value index. All attributes in [`numbers`] share the second.
pub(crate) const TASK_QUEUE: u8 = 11;
pub(crate) const NUMBER: u8 = 12;

/// Which of the indexes that a shard derives from its records are complete.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DerivedIndexes {
    pub(crate) has_extra: bool,
    pub(crate) has_values: bool,
}

impl DerivedIndexes {
    pub(crate) const ALL: Self = Self { has_extra: true, has_values: true };

    /// True if all rows with this tag exist.
    pub(crate) fn has(self, tag: u8) -> bool {
        match tag {
            ..PARENT_WORKFLOW_ID => true,
            PARENT_WORKFLOW_ID..TASK_QUEUE => self.has_extra,
            TASK_QUEUE.. => self.has_values,
        }
    }
}

/// The value of index rows for runs in a namespace division. It lets counts skip these runs without reading
/// records. Other index rows have no value, except those with the tag [`DURATION`].
pub(crate) const HIDDEN: &[u8] = &[1];
/// The values of the other rows with the tag [`DURATION`], by status. Counts by start and status need no records.
static STATUS_VALUES: [[u8; 2]; 9] =
    [[0, 0], [0, 1], [0, 2], [0, 3], [0, 4], [0, 5], [0, 6], [0, 7], [0, 8]];

/// The status in the value of a row with the tag [`DURATION`].
pub(crate) fn status_in(value: &[u8]) -> i32 {
    value.get(1).copied().map_or(0, i32::from)
}

/// Ends the value in the key of an index row.
const VALUE_END: [u8; 2] = [0, 1];

/// Rows of a record without keyword attributes.
const ROWS_MIN: usize = 5;

/// The position of a record in lists.
pub(crate) fn sort(record: &Record) -> Sort {
    sort_of(record.close_time, record.start_time, record.run_id)
}

fn sort_of(close: Option<Time>, start: Time, run: RunId) -> Sort {
    let mut key = [0; SORT];
    // Treat a run as closed no earlier than it started, even if the clocks disagree. Then a filter on the start
    // time also limits the close time.
    let close = close.map(|t| t.max(start));
    key[..8].copy_from_slice(&close.map_or(0, descending_micros).to_be_bytes());
    key[8..16].copy_from_slice(&descending_micros(start).to_be_bytes());
    key[16..].copy_from_slice(run.0.as_bytes());
    key
}

fn descending_micros(time: Time) -> u64 {
    !micros_of(time).cast_unsigned()
}

/// The time at an offset of a position, in microseconds.
fn micros_in(sort: &Sort, offset: usize) -> i64 {
    (!u64::from_be_bytes(std::array::from_fn(|i| sort[offset + i]))).cast_signed()
}

/// When the run at a position started, in microseconds.
pub(crate) fn start_in(sort: &Sort) -> i64 {
    micros_in(sort, 8)
}

/// When it closed, in microseconds. None if it is open.
pub(crate) fn close_in(sort: &Sort) -> Option<i64> {
    (*sort >= FIRST_CLOSED).then(|| micros_in(sort, 0))
}

/// The bytes of its run ID.
pub(crate) fn run_in(sort: &Sort) -> &[u8] {
    &sort[16..]
}

/// An instant in microseconds.
pub(crate) fn time_of(micros: i64) -> Time {
    Time::from_nanos(u64::try_from(micros).unwrap_or(0).saturating_mul(1_000))
}

/// The keys of the records of a namespace's closed runs. The last one is of the run that closed first.
#[must_use]
pub fn closed_keys(prefix: &[u8], namespace: NamespaceId) -> Range<Vec<u8>> {
    let start = [&primary(prefix, namespace)[..], &1u64.to_be_bytes()].concat();
    start..key_start(prefix, namespace, RECORD + 1, 0)
}

/// Like [`closed_keys`], for the index rows of the runs that closed with one status.
#[must_use]
pub fn status_keys(prefix: &[u8], namespace: NamespaceId, status: i32) -> Range<Vec<u8>> {
    let start = index(prefix, namespace, STATUS, &status.to_be_bytes());
    let end = [&start[..], &[0xFF; SORT + 1]].concat();
    start..end
}

/// The close time and the run in one of these keys. The time is rounded down to microseconds.
#[must_use]
pub fn closed_run(key: &[u8]) -> Option<(Time, RunId)> {
    let sort: &Sort = key.last_chunk()?;
    Some((time_of(micros_in(sort, 0)), RunId(Uuid::from_bytes(*sort.last_chunk()?))))
}

/// The key of a record, before SORT.
pub(crate) fn primary(prefix: &[u8], namespace: NamespaceId) -> Vec<u8> {
    key_start(prefix, namespace, RECORD, SORT)
}

/// The start of a key of this kind, with room for exactly `rest` more bytes. A full vector becomes a row's key
/// without another allocation.
fn key_start(prefix: &[u8], namespace: NamespaceId, kind: u8, rest: usize) -> Vec<u8> {
    let namespace = namespace.0.as_bytes();
    let mut key = Vec::with_capacity(prefix.len() + namespace.len() + 1 + rest);
    key.extend_from_slice(prefix);
    key.extend_from_slice(namespace);
    key.push(kind);
    key
}

/// The key of an index row, before SORT.
pub(crate) fn index(prefix: &[u8], namespace: NamespaceId, tag: u8, value: &[u8]) -> Vec<u8> {
    let mut key = index_from(prefix, namespace, tag, value);
    key.extend_from_slice(&VALUE_END);
    key
}

/// The key prefix of all index rows whose values start with `value`.
pub(crate) fn index_from(prefix: &[u8], namespace: NamespaceId, tag: u8, value: &[u8]) -> Vec<u8> {
    let zeros =
        if value.contains(&0) { value.iter().filter(|byte| **byte == 0).count() } else { 0 };
    let rest = 1 + value.len() + zeros + VALUE_END.len() + SORT;
    let mut key = key_start(prefix, namespace, b'i', rest);
    key.push(tag);
    if zeros == 0 {
        key.extend_from_slice(value);
        return key;
    }
    for byte in value {
        key.push(*byte);
        if *byte == 0 {
            // Separates a value from longer ones.
            key.push(0xFF);
        }
    }
    key
}

/// The run that a key in the index of workflow IDs names; None for any other key. Unlike a record, the key tells the
/// workflow ID even if its row is deleted.
#[must_use]
pub fn run_in_id_key(prefix: &[u8], key: &[u8]) -> Option<(NamespaceId, String, RunId)> {
    let (namespace, rest) = key.strip_prefix(prefix)?.split_first_chunk()?;
    let (value, sort) = rest.strip_prefix(&[b'i', WORKFLOW_ID])?.split_last_chunk::<SORT>()?;
    let mut id = value.strip_suffix(&VALUE_END)?.to_vec();
    // No UTF-8 has this byte, so each one follows a zero.
    id.retain(|byte| *byte != 0xFF);
    let (namespace, run) = (Uuid::from_bytes(*namespace), Uuid::from_bytes(*sort.last_chunk()?));
    Some((NamespaceId(namespace), String::from_utf8(id).ok()?, RunId(run)))
}

/// The name and value of a keyword attribute, as one indexed value.
pub(crate) fn keyword(name: &str, value: &str) -> Vec<u8> {
    let mut key = name.as_bytes().to_vec();
    key.push(0);
    key.extend(value.as_bytes());
    key
}

/// The rows of a record that every release writes, with keys that start with `prefix`.
#[must_use]
pub fn rows(prefix: &[u8], record: &Record) -> Vec<(Bytes, Bytes)> {
    let sort = sort(record);
    let mut main = primary(prefix, record.namespace);
    main.extend_from_slice(&sort);
    let mut rows = Vec::with_capacity(ROWS_MIN + record.search_attributes.len());
    rows.push((Bytes::from(main), Bytes::from(record.to_bytes())));
    let is_hidden = record.search_attributes.contains_key(DIVISION);
    let mut add = |tag: u8, value: &[u8]| {
        let mut key = index(prefix, record.namespace, tag, value);
        key.extend_from_slice(&sort);
        rows.push((Bytes::from(key), Bytes::from_static(if is_hidden { HIDDEN } else { &[] })));
    };
    add(WORKFLOW_ID, record.workflow_id.as_bytes());
    add(WORKFLOW_TYPE, record.workflow_type.as_bytes());
    add(STATUS, &record.status.to_be_bytes());
    add(RUN_ID, record.run_id.0.as_bytes());
    for (name, value) in &record.search_attributes {
        match value {
            Value::Keyword(v) => add(KEYWORD, &keyword(name, v)),
            Value::KeywordList(all) => {
                let mut all: Vec<_> = all.iter().collect();
                all.sort_unstable();
                all.dedup();
                for v in all {
                    add(KEYWORD, &keyword(name, v));
                }
            }
            _ => {}
        }
    }
    rows
}

/// The rows of a record in the extra index, which earlier releases do not write. An open run without a parent has none.
#[must_use]
pub fn extra_rows(prefix: &[u8], record: &Record) -> Vec<(Bytes, Bytes)> {
    let sort = sort(record);
    let is_hidden = record.search_attributes.contains_key(DIVISION);
    let row = |tag: u8, value: &[u8], shown: &'static [u8]| {
        let mut key = index(prefix, record.namespace, tag, value);
        key.extend_from_slice(&sort);
        (Bytes::from(key), Bytes::from_static(if is_hidden { HIDDEN } else { shown }))
    };
    let ancestors = [
        (PARENT_WORKFLOW_ID, &record.parent_workflow_id),
        (PARENT_RUN_ID, &record.parent_run_id),
        (ROOT_WORKFLOW_ID, &record.root_workflow_id),
        (ROOT_RUN_ID, &record.root_run_id),
    ];
    let ancestors =
        ancestors.into_iter().filter_map(|(tag, id)| Some(row(tag, id.as_ref()?.as_bytes(), &[])));
    let duration = record.close_time.map(|_| {
        let class = starts::class_of(micros_in(&sort, 0) - start_in(&sort));
        let status = usize::try_from(record.status).ok().and_then(|n| STATUS_VALUES.get(n));
        row(DURATION, &[class], status.unwrap_or(&STATUS_VALUES[0]))
    });
    ancestors.chain(duration).collect()
}

/// The rows of a record in the value index, which earlier releases do not write.
#[must_use]
pub fn value_rows(prefix: &[u8], record: &Record) -> Vec<(Bytes, Bytes)> {
    let sort = sort(record);
    let is_hidden = record.search_attributes.contains_key(DIVISION);
    let row = |tag: u8, value: &[u8]| {
        let mut key = index(prefix, record.namespace, tag, value);
        key.extend_from_slice(&sort);
        (Bytes::from(key), Bytes::from_static(if is_hidden { HIDDEN } else { &[] }))
    };
    let mut rows = vec![row(TASK_QUEUE, record.task_queue.as_bytes())];
    for (name, value) in &record.search_attributes {
        if let Some(ordinal) = numbers::of_value(value)
            && numbers::is_indexed(name)
        {
            rows.push(row(NUMBER, &numbers::index_value(name, ordinal)));
        }
    }
    rows
}

/// Like [`change`], for the value index. Appends to `ops`.
pub fn value_change(
    prefix: &[u8],
    old: Option<&Record>,
    new: Option<&Record>,
    ops: &mut Vec<(Bytes, Option<Bytes>)>,
) {
    let rows = |record: Option<&Record>| record.map(|r| value_rows(prefix, r)).unwrap_or_default();
    add_difference(rows(old), rows(new), ops);
}

/// The puts and deletes that change the rows of `old` to those of `new`. Unchanged rows are not written.
#[must_use]
pub fn change(
    prefix: &[u8],
    old: Option<&Record>,
    new: Option<&Record>,
) -> Vec<(Bytes, Option<Bytes>)> {
    let rows = |record: Option<&Record>| record.map(|r| rows(prefix, r)).unwrap_or_default();
    let mut ops = Vec::new();
    add_difference(rows(old), rows(new), &mut ops);
    ops
}

/// Like [`change`], for the extra index. Appends to `ops`.
pub fn extra_change(
    prefix: &[u8],
    old: Option<&Record>,
    new: Option<&Record>,
    ops: &mut Vec<(Bytes, Option<Bytes>)>,
) {
    let rows = |record: Option<&Record>| record.map(|r| extra_rows(prefix, r)).unwrap_or_default();
    add_difference(rows(old), rows(new), ops);
}

fn add_difference(
    old: Vec<(Bytes, Bytes)>,
    mut new: Vec<(Bytes, Bytes)>,
    ops: &mut Vec<(Bytes, Option<Bytes>)>,
) {
    ops.reserve(old.len() + new.len());
    for (key, value) in old {
        match new.iter().position(|(other, _)| *other == key) {
            Some(at) if new[at].1 == value => drop(new.remove(at)),
            Some(_) => {}
            None => ops.push((key, None)),
        }
    }
    ops.extend(new.into_iter().map(|(key, value)| (key, Some(value))));
}
