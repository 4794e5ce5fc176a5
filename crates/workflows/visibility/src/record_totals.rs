//! Counts of a namespace's records by type, namespace division and status. They have rows of their own, so most counts
//! read no records.
//!
//! ```text
//! PREFIX NAMESPACE LENGTH DIVISION TYPE ─▶ Sum      LENGTH: 32 bits; 0 without a division, else its bytes + 1
//! ```

use bytes::Bytes;
use everspan_types::{Error, NamespaceId, Result, decode, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    Counts, Record, Rows, Search, Value,
    attribute::DIVISION,
    groups::limit_groups,
    rows::{self, SORT},
};

const VERSION: u8 = 1;
/// Most totals that a count reads. It reads the index of a namespace with more, since it can do that in steps.
const TOTALS_MAX: usize = 10_000;
/// Bytes of a namespace in a key.
const NAMESPACE: usize = size_of::<Uuid>();

/// Numbers of the records of one type and division, by status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordTotals(Vec<(i32, i64)>);

impl RecordTotals {
    /// The key of the total that includes a record.
    #[must_use]
    pub fn key(prefix: &[u8], record: &Record) -> Vec<u8> {
        let (length, division) = match record.search_attributes.get(DIVISION) {
            Some(Value::Keyword(name)) => (name.len() as u32 + 1, name.as_bytes()),
            _ => (0, &[][..]),
        };
        let (namespace, kind) = (record.namespace.0.as_bytes(), record.workflow_type.as_bytes());
        [prefix, namespace, &length.to_be_bytes(), division, kind].concat()
    }

    /// Changes the number of records with a status.
    pub fn add(&mut self, status: i32, change: i64) {
        match self.0.binary_search_by_key(&status, |(status, _)| *status) {
            Ok(at) => self.0[at].1 += change,
            Err(at) => self.0.insert(at, (status, change)),
        }
        self.0.retain(|(_, number)| *number != 0);
    }

    /// The value of the total's row; none if the total includes no record.
    #[must_use]
    pub fn to_row(&self) -> Option<Bytes> {
        (!self.0.is_empty()).then(|| encode(VERSION, self).into())
    }

    /// Reads the value of a row.
    ///
    /// # Errors
    /// If it is damaged.
    pub fn from_row(raw: &[u8]) -> Result<Self> {
        decode(VERSION, raw).map_err(|e| Error::internal(format!("a visibility count: {e}")))
    }
}

/// Counts the records of a query from the totals under the search's prefix. None if the namespace has too many totals,
/// or they do not separate the query's matches from other runs: see [`crate::Query::has_totals`].
///
/// # Errors
/// If rows are unreadable.
pub fn count_from_totals(search: Search<'_>) -> Result<Option<Counts>> {
    let Search { rows, prefix, namespace, query, .. } = search;
    if !query.has_totals() {
        return Ok(None);
    }
    let start = [prefix, namespace.0.as_bytes()].concat();
    // No division is so long that its length begins with this byte.
    let end = [&start[..], &[u8::MAX]].concat();
    let totals = rows.scan(&start, &end, TOTALS_MAX + 1)?;
    if totals.len() > TOTALS_MAX {
        return Ok(None);
    }
    let mut counts = Counts::new();
    for (key, raw) in totals {
        let record = sample_of(&key[start.len()..]);
        let mut record =
            record.ok_or_else(|| Error::internal("the key of a visibility count is damaged"))?;
        for (status, number) in RecordTotals::from_row(&raw)?.0 {
            record.status = status;
            if query.matches(&record) {
                query.add_to_groups(&record, number, &mut counts);
            }
        }
    }
    limit_groups(&mut counts);
    Ok(Some(counts))
}

/// A record with the type and division in a total's key, after its namespace.
fn sample_of(key: &[u8]) -> Option<Record> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
    let (length, rest) = key.split_first_chunk()?;
    let length = (u32::from_be_bytes(*length) as usize).checked_sub(1);
    let (division, kind) = rest.split_at_checked(length.unwrap_or(0))?;
    let mut record = Record { workflow_type: text(kind)?, ..Record::default() };
    if length.is_some() {
        record.search_attributes.insert(DIVISION.to_owned(), Value::Keyword(text(division)?));
    }
    Some(record)
}

/// The key of a record's own row.
#[must_use]
pub fn record_key(prefix: &[u8], record: &Record) -> Vec<u8> {
    let mut key = rows::primary(prefix, record.namespace);
    key.extend(rows::sort(record));
    key
}

/// True for the key of a record's own row.
#[must_use]
pub fn is_record_key(prefix: &[u8], key: &[u8]) -> bool {
    let rest = key.strip_prefix(prefix).and_then(|rest| rest.get(NAMESPACE..));
    matches!(rest, Some([rows::RECORD, sort @ ..]) if sort.len() == SORT)
}

/// The next records of all namespaces in the order of their keys, after the one with this key. Fewer than `limit` if
/// none is left.
///
/// # Errors
/// If rows are unreadable.
pub fn records_after(
    rows: &dyn Rows,
    prefix: &[u8],
    after: &[u8],
    limit: usize,
) -> Result<Vec<Record>> {
    let end = [prefix, &[u8::MAX; NAMESPACE + 1]].concat();
    let mut from = [after.max(prefix), &[0]].concat();
    let mut records = Vec::new();
    while records.len() < limit
        && let Some((key, _)) = rows.scan(&from, &end, 1)?.pop()
    {
        let namespace = key[prefix.len()..].first_chunk().copied().map(Uuid::from_bytes);
        let namespace =
            namespace.ok_or_else(|| Error::internal("a key of the visibility index is damaged"))?;
        let first = rows::primary(prefix, NamespaceId(namespace));
        let past = [prefix, namespace.as_bytes(), &[u8::MAX]].concat();
        for (key, raw) in rows.scan(&first.max(from), &past, limit - records.len())? {
            if is_record_key(prefix, &key) {
                records.push(Record::from_bytes(&raw)?);
            }
        }
        from = past;
    }
    Ok(records)
}
