//! The index rows of a record.

use bytes::Bytes;
use everspan_types::{NamespaceId, RunId, Time};

use crate::{Record, Value, attribute::DIVISION, eval::micros_of};

/// Size of SORT in bytes: inverted close time (zero if open), inverted start time, both in microseconds, and
/// the run ID.
pub(crate) const SORT: usize = 32;

/// A position in the order of lists.
pub(crate) type Sort = [u8; SORT];

/// Follows the namespace in the key of a record. It sorts after the same byte of index rows.
pub(crate) const RECORD: u8 = b'p';

/// Tags of the indexed attributes.
pub(crate) const WORKFLOW_ID: u8 = 1;
pub(crate) const WORKFLOW_TYPE: u8 = 2;
pub(crate) const STATUS: u8 = 3;
pub(crate) const RUN_ID: u8 = 4;
/// All keyword attributes share this tag. Their name is part of the value.
pub(crate) const KEYWORD: u8 = 5;

/// The value of index rows for runs in a namespace division. It lets counts skip these runs without reading
/// records. Other index rows have no value.
pub(crate) const HIDDEN: &[u8] = &[1];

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
    key[..8].copy_from_slice(&close.map_or(0, inverted).to_be_bytes());
    key[8..16].copy_from_slice(&inverted(start).to_be_bytes());
    key[16..].copy_from_slice(run.0.as_bytes());
    key
}

fn inverted(time: Time) -> u64 {
    !micros_of(time).cast_unsigned()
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
    key.extend(VALUE_END);
    key
}

/// The key prefix of all index rows whose values start with `value`.
pub(crate) fn index_from(prefix: &[u8], namespace: NamespaceId, tag: u8, value: &[u8]) -> Vec<u8> {
    let zeros = value.iter().filter(|byte| **byte == 0).count();
    let rest = 1 + value.len() + zeros + VALUE_END.len() + SORT;
    let mut key = key_start(prefix, namespace, b'i', rest);
    key.push(tag);
    for byte in value {
        key.push(*byte);
        if *byte == 0 {
            // Separates a value from longer ones.
            key.push(0xFF);
        }
    }
    key
}

/// The name and value of a keyword attribute, as one indexed value.
pub(crate) fn keyword(name: &str, value: &str) -> Vec<u8> {
    let mut key = name.as_bytes().to_vec();
    key.push(0);
    key.extend(value.as_bytes());
    key
}

/// All rows of a record, with keys that start with `prefix`. To add an index, add an `add` here and an access
/// path in the planner.
#[must_use]
pub fn rows(prefix: &[u8], record: &Record) -> Vec<(Bytes, Bytes)> {
    let sort = sort(record);
    let mut main = primary(prefix, record.namespace);
    main.extend(sort);
    let mut rows = Vec::with_capacity(ROWS_MIN + record.search_attributes.len());
    rows.push((Bytes::from(main), Bytes::from(record.to_bytes())));
    let is_hidden = record.search_attributes.contains_key(DIVISION);
    let mut add = |tag: u8, value: &[u8]| {
        let mut key = index(prefix, record.namespace, tag, value);
        key.extend(sort);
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

/// The puts and deletes that change the rows of `old` to those of `new`. Unchanged rows are not written.
#[must_use]
pub fn change(
    prefix: &[u8],
    old: Option<&Record>,
    new: Option<&Record>,
) -> Vec<(Bytes, Option<Bytes>)> {
    let old = old.map(|r| rows(prefix, r)).unwrap_or_default();
    let new = new.map(|r| rows(prefix, r)).unwrap_or_default();
    let gone = old.iter().filter(|(key, _)| !new.iter().any(|(k, _)| k == key));
    let mut ops = Vec::with_capacity(old.len() + new.len());
    ops.extend(gone.map(|(key, _)| (key.clone(), None)));
    ops.extend(new.into_iter().filter(|row| !old.contains(row)).map(|(k, v)| (k, Some(v))));
    ops
}
