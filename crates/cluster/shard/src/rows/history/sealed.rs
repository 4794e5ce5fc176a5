//! Sealed rows: consecutive rows of a closed run's history, compressed together under the key of the first.
//!
//! To a reader of events, a sealed row is one long row. It also keeps the lengths of the original rows, since a reset
//! may only cut a history between two changes.

use bytes::Bytes;
use everspan_types::{Result, decode, encode};
use serde::{Deserialize, Serialize};

use super::{compression, decode_error};

/// The first byte of a sealed row (several history rows compressed together). No other form begins with it.
const SEALED: u8 = 3;
/// A closed run's history rows are compressed together only if they shrink by this factor, because that writes their
/// events to the log a second time.
const RATIO_MIN: usize = 2;

#[derive(Serialize, Deserialize)]
struct SealedRow {
    /// Plain sizes of the original rows, in bytes.
    lengths: Vec<usize>,
    /// The events of all original history rows, compressed together.
    events: Bytes,
}

impl SealedRow {
    /// Decodes a sealed row (several history rows compressed together). None for a row of another form.
    fn of(row: &[u8]) -> Result<Option<Self>> {
        let sealed = is_sealed(row).then(|| decode(SEALED, row));
        sealed.transpose().map_err(|e| decode_error(&format!("a sealed record: {e}")))
    }
}

pub(super) fn is_sealed(row: &[u8]) -> bool {
    row.first() == Some(&SEALED)
}

/// Compresses history rows, which now take `stored_bytes`, together into one row. None if that saves too little.
pub(super) fn seal(rows: &[Bytes], stored_bytes: usize) -> Option<Bytes> {
    let events = compression::compress(&rows.concat())?;
    let row = encode(SEALED, &SealedRow { lengths: rows.iter().map(Bytes::len).collect(), events });
    (row.len() * RATIO_MIN <= stored_bytes).then(|| row.into())
}

/// Splits a sealed row (several history rows compressed together) into the uncompressed originals. Any other row is
/// returned as it is.
pub(crate) fn unseal(row: &Bytes) -> Result<Vec<Bytes>> {
    let Some(SealedRow { lengths, events }) = SealedRow::of(row)? else {
        return Ok(vec![row.clone()]);
    };
    let mut rest = compression::plain(&events)?;
    let next = |length: usize| (1..=rest.len()).contains(&length).then(|| rest.split_to(length));
    let rows: Option<Vec<Bytes>> = lengths.into_iter().map(next).collect();
    rows.filter(|_| rest.is_empty())
        .ok_or_else(|| decode_error("a sealed record: its lengths are invalid"))
}

/// Decompresses a history row to its encoded `History`. The row must not be compressed against an earlier row.
pub(crate) fn plain(row: &Bytes) -> Result<Bytes> {
    match SealedRow::of(row)? {
        Some(sealed) => compression::plain(&sealed.events),
        None => compression::plain(row),
    }
}

/// The length of a history row after [`plain`] has decompressed it, read from its header.
pub(super) fn plain_len(row: &[u8]) -> Result<usize> {
    match SealedRow::of(row)? {
        Some(sealed) => compression::plain_len(&sealed.events),
        None => compression::plain_len(row),
    }
}
