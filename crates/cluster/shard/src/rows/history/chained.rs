//! Chained rows: large rows, compressed with an earlier row of the same run as a Zstandard prefix. An AI agent sends
//! its whole conversation with each model call, so each such row mostly repeats the one before it.
//!
//! Similar rows are numbered from 0, which has no base. The base of row `n` is `n` without its last nonzero digit in
//! radix 4, as in Subversion's skip-deltas. So most bases are recent, and a read needs at most five of them.
//!
//! A row stores a [sketch](super::sketch) of its content, so a new row can be compared with many earlier ones cheaply.
//!
//! A row names its base by event ID and depends only on the base's events. So a copy of a history stays readable under
//! another run ID, and the base may have any stored form.

use bytes::Bytes;
use everspan_types::{Result, Time, decode, encode, wire::Tagged};
use serde::{Deserialize, Serialize};
use zstd::zstd_safe::{CCtx, CParameter};

use super::{
    EVENT_TAG, compression, decode_error, decode_event, events_in, sealed, sketch::Fingerprints,
};

/// The first byte of a chained history row (one that is compressed against an earlier row). No other form begins with
/// it.
const CHAINED: u8 = 4;
/// The first byte of a chained row that is followed by [`ChainedExtensions`].
const SKETCHED: u8 = 5;
/// Smallest history row that is compressed against an earlier row, in bytes.
pub(crate) const CHAINED_BYTES_MIN: usize = 8 << 10;
/// Largest history row that is compressed against an earlier row, in bytes. It bounds what a damaged row can allocate,
/// so it must never shrink.
const CHAINED_BYTES_MAX: usize = 128 << 20;
const RADIX: u16 = 4;
/// Most history rows in one series of rows that are compressed against each other. The next row begins a new series.
const SERIES_MAX: u16 = RADIX.pow(5);
/// Largest decompressed history row that a [`RowReader`] caches to decompress later rows, in bytes.
const CACHED_BYTES_MAX: usize = 2 << 20;
/// Most earlier large rows that a new one is compared with: enough for 20 agents that take turns, and their tool results.
const COMPARISONS_MAX: usize = 48;
/// The same after [`COMPARISONS_MAX`] large rows in a row had no base, so that runs without repetition cost little. Every
/// [`FULL_SEARCH_INTERVAL`]th row is still compared with all.
const SHORT_COMPARISONS_MAX: usize = 2;
const FULL_SEARCH_INTERVAL: u32 = 16;
/// Most earlier rows without a stored sketch that are decompressed to compare them with a new one.
const UNSKETCHED_MAX: usize = 2;

#[derive(Serialize, Deserialize)]
pub(super) struct ChainedRow {
    /// The first event ID of the base row, which serves as the compression prefix.
    base: Option<i64>,
    /// The row's position in its series of rows that are compressed against each other, from 0.
    number: u16,
    /// The time of the row's last event. It lets a restore find changed runs without reading the earlier rows that
    /// decompression needs.
    pub(super) last_event_time: Option<Time>,
    frame: Bytes,
    /// Stored after the other fields, and only in the form [`SKETCHED`].
    #[serde(skip)]
    extensions: Option<ChainedExtensions>,
}

/// The part of a [`ChainedRow`] that may gain fields. Give a new field the next tag.
#[derive(Clone, PartialEq, prost::Message)]
struct ChainedExtensions {
    #[prost(fixed32, repeated, tag = "1")]
    sketch: Vec<u32>,
    /// The number of consecutive large rows up to this one that have no base.
    #[prost(uint32, tag = "2")]
    unrelated_rows: u32,
}

/// An earlier row, compared with the new one.
struct SimilarRow {
    id: i64,
    stored: Bytes,
    number: u16,
    len: usize,
    /// How many of its bytes the new row repeats.
    shared: usize,
}

impl ChainedRow {
    /// Decodes a history row that is compressed against an earlier one. None for a row of another form.
    pub(super) fn of(row: &[u8]) -> Result<Option<Self>> {
        let chained = match row.first() {
            Some(&CHAINED) => decode(CHAINED, row),
            Some(&SKETCHED) => decode::<(Self, Tagged<ChainedExtensions>)>(SKETCHED, row)
                .map(|(row, Tagged(extensions))| Self { extensions: Some(extensions), ..row }),
            _ => return Ok(None),
        };
        chained.map(Some).map_err(|e| decode_error(&format!("a chained record: {e}")))
    }

    pub(super) fn plain_len(&self) -> Result<usize> {
        compression::content_size(&self.frame, CHAINED_BYTES_MAX)
    }
}

pub(crate) fn is_chained(row: &[u8]) -> bool {
    matches!(row.first(), Some(&(CHAINED | SKETCHED)))
}

/// Decompresses the history rows of one run, however they are stored.
pub(crate) struct RowReader<F> {
    /// Returns the stored history row that begins with the given event ID.
    stored: F,
    /// A cache of the last decompressed history row and of the earlier rows that it was compressed against, by
    /// ascending event ID.
    recent: Vec<(i64, Bytes)>,
}

impl<F: Fn(i64) -> Result<Option<Bytes>>> RowReader<F> {
    pub(crate) fn new(stored: F) -> Self {
        Self { stored, recent: Vec::new() }
    }

    /// The encoded `History` in the row that begins with event `first`.
    pub(crate) fn plain(&mut self, first: i64, row: &Bytes) -> Result<Bytes> {
        if !is_chained(row) {
            return sealed::plain(row);
        }
        let (mut id, mut row, mut frames) = (first, row.clone(), Vec::new());
        let mut plain = loop {
            let Some(chained) = ChainedRow::of(&row)? else {
                let plain = sealed::plain(&row)?;
                self.recent.clear();
                self.remember(id, &plain);
                break plain;
            };
            frames.push((id, chained.frame));
            let Some(base) = chained.base else {
                self.recent.clear();
                break Bytes::new();
            };
            if let Some(at) = self.recent.iter().position(|(known, _)| *known == base) {
                self.recent.truncate(at + 1);
                break self.recent[at].1.clone();
            }
            (id, row) = (base, self.base_row(id, base)?);
        };
        for (id, frame) in frames.into_iter().rev() {
            plain = compression::decompress(&frame, &plain, CHAINED_BYTES_MAX)?;
            self.remember(id, &plain);
        }
        Ok(plain)
    }

    fn remember(&mut self, id: i64, plain: &Bytes) {
        if plain.len() <= CACHED_BYTES_MAX {
            self.recent.push((id, plain.clone()));
        }
    }

    fn base_row(&self, id: i64, base: i64) -> Result<Bytes> {
        let row = if base < id { (self.stored)(base)? } else { None };
        row.ok_or_else(|| decode_error(&format!("event {id} needs event {base}, which is missing")))
    }

    /// Compresses a plain row against a similar earlier one. `earlier` are the run's stored rows, newest first. None if
    /// the row should stay as it is, such as one of encrypted payloads.
    pub(crate) fn chain(
        &mut self,
        row: &Bytes,
        earlier: impl Iterator<Item = (i64, Bytes)>,
    ) -> Option<Bytes> {
        let is_large = (CHAINED_BYTES_MIN..=CHAINED_BYTES_MAX).contains(&row.len());
        if !is_large || row[0] != EVENT_TAG || looks_random(row) {
            return None;
        }
        // A row of many small events is read once for each of them, which its bases would make slower.
        if !events_in(0, row).flatten().any(|(_, event)| event.len() >= CHAINED_BYTES_MIN / 2) {
            return None;
        }
        let (_, last) = events_in(0, row).last()?.ok()?;
        let last_event_time = decode_event(last).ok()?.event_time.as_ref().map(Time::from_proto);
        let fingerprints = Fingerprints::of(row);
        let (similar, unrelated_rows) = self.most_similar(row.len(), &fingerprints, earlier);
        let base = similar.and_then(|similar| self.choose_base(row.len(), &fingerprints, similar));
        let (base, number, frame) = match base {
            Some((base, number, prefix)) => (Some(base), number, compress_after(&prefix, row)?),
            None => (None, 0, compression::frame(row)?),
        };
        let frame = frame.into();
        let chained = ChainedRow { base, number, last_event_time, frame, extensions: None };
        let unrelated_rows = if base.is_some() { 0 } else { unrelated_rows.saturating_add(1) };
        let extensions = ChainedExtensions { sketch: fingerprints.sketch, unrelated_rows };
        Some(encode(SKETCHED, &(chained, Tagged(extensions))).into())
    }

    /// Finds the earlier row of which a new row of `len` bytes repeats most. Also returns the latest value of
    /// [`ChainedExtensions::unrelated_rows`].
    fn most_similar(
        &mut self,
        len: usize,
        new: &Fingerprints,
        earlier: impl Iterator<Item = (i64, Bytes)>,
    ) -> (Option<SimilarRow>, u32) {
        let (mut best, mut unrelated, mut unsketched) = (None::<SimilarRow>, None, 0);
        // Reading a far larger base would cost more than it saves.
        let sizes = (len / 8).max(CHAINED_BYTES_MIN / 2)..=len * 4;
        let large = earlier.filter(|(_, row)| is_chained(row) || row.len() >= *sizes.start());
        for (compared, (id, stored)) in (1..).zip(large) {
            let Ok(chained) = ChainedRow::of(&stored) else { break };
            let extensions = chained.as_ref().and_then(|row| row.extensions.as_ref());
            unrelated = unrelated.or(extensions.map(|extensions| extensions.unrelated_rows));
            unsketched += usize::from(extensions.is_none());
            if (extensions.is_some() || unsketched <= UNSKETCHED_MAX)
                && super::plain_len(&stored).is_ok_and(|len| sizes.contains(&len))
                && let Some(row) = self.compare(new, id, stored, chained)
                && row.shared > best.as_ref().map_or(len / 8, |best| best.shared)
            {
                // The new row only adds to this one, so no older row can be much better.
                let is_extended = row.shared == row.len && row.shared >= len - len / 4;
                best = Some(row);
                if is_extended {
                    break;
                }
            }
            if compared >= comparisons_max(unrelated.unwrap_or(0)) {
                break;
            }
        }
        (best, unrelated.unwrap_or(0))
    }

    /// Compares a stored row with the new one. `chained` is its decoded form. None if it is unreadable.
    fn compare(
        &mut self,
        new: &Fingerprints,
        id: i64,
        stored: Bytes,
        chained: Option<ChainedRow>,
    ) -> Option<SimilarRow> {
        let (len, number) = (super::plain_len(&stored).ok()?, chained.as_ref().map(|c| c.number));
        let sketch = match chained.and_then(|row| row.extensions) {
            Some(extensions) => extensions.sketch,
            None => Fingerprints::of(&self.plain(id, &stored).ok()?).sketch,
        };
        let shared = new.shared_bytes(&sketch, len);
        Some(SimilarRow { id, stored, number: number.unwrap_or(0), len, shared })
    }

    /// Places a new row after the most similar one in its series. Returns the base's event ID, the new row's number, and
    /// the base's decompressed bytes. None if a new series is better.
    fn choose_base(
        &mut self,
        len: usize,
        new: &Fingerprints,
        previous: SimilarRow,
    ) -> Option<(i64, u16, Bytes)> {
        // Content that is replaced this quickly, such as the latest screenshots, is only in the previous row.
        let is_replaced = previous.shared <= previous.len - previous.len / 8;
        let step = if is_replaced { (last_unit(previous.number) / RADIX).max(1) } else { 1 };
        let number = previous.number.checked_add(step).filter(|number| *number < SERIES_MAX)?;
        let (id, stored) = self.ancestor(previous.id, previous.stored, base_number(number)).ok()?;
        let base = self.compare(new, id, stored.clone(), ChainedRow::of(&stored).ok()?)?;
        // A base that the conversation has outgrown still helps. One that it has mostly dropped wastes the series.
        if id != previous.id && base.shared < base.len.min(len) / 2 {
            return None;
        }
        Some((id, number, self.plain(id, &stored).ok()?))
    }

    /// Follows the compression bases of a history row, and returns the first row on the way whose number in the series
    /// is at most `number_max`.
    fn ancestor(&self, mut id: i64, mut row: Bytes, number_max: u16) -> Result<(i64, Bytes)> {
        while let Some(ChainedRow { base: Some(base), number, .. }) = ChainedRow::of(&row)?
            && number > number_max
        {
            (id, row) = (base, self.base_row(id, base)?);
        }
        Ok((id, row))
    }
}

/// The number of the row that row `number` of a series is compressed against: `number`, which is positive, with its
/// last nonzero digit in radix 4 cleared.
fn base_number(number: u16) -> u16 {
    number - number % (last_unit(number) * RADIX)
}

/// The place value of a row number's last nonzero digit in radix 4, or [`SERIES_MAX`] for 0.
fn last_unit(number: u16) -> u16 {
    RADIX.pow((number | SERIES_MAX).trailing_zeros() / RADIX.ilog2())
}

/// Most earlier rows that a new one is compared with, after this many consecutive rows without a base.
fn comparisons_max(unrelated_rows: u32) -> usize {
    let is_short = unrelated_rows as usize >= COMPARISONS_MAX
        && !unrelated_rows.is_multiple_of(FULL_SEARCH_INTERVAL);
    if is_short { SHORT_COMPARISONS_MAX } else { COMPARISONS_MAX }
}

/// Returns `count` evenly spaced slices of a row, each `bytes` long.
fn samples(row: &[u8], count: usize, bytes: usize) -> impl Iterator<Item = &[u8]> {
    (0..count).map(move |n| &row[row.len() * (2 * n + 1) / (2 * count)..][..bytes])
}

/// True if samples of a row look incompressible. 512 random bytes have about 220 different values, and text has fewer
/// than 100.
fn looks_random(row: &[u8]) -> bool {
    samples(row, 4, 512).all(|sample| {
        let mut seen = [false; 256];
        sample.iter().for_each(|byte| seen[usize::from(*byte)] = true);
        seen.iter().filter(|is_seen| **is_seen).count() > 190
    })
}

fn compress_after(prefix: &[u8], row: &[u8]) -> Option<Vec<u8>> {
    let mut zstd = CCtx::try_create()?;
    for parameter in [
        CParameter::CompressionLevel(compression::LEVEL),
        CParameter::WindowLog((prefix.len() + row.len()).ilog2() + 1),
        // The level's own tables cover only the end of a long prefix.
        CParameter::EnableLongDistanceMatching(true),
        // Detects a wrong base.
        CParameter::ChecksumFlag(true),
    ] {
        zstd.set_parameter(parameter).ok()?;
    }
    zstd.ref_prefix(prefix).ok()?;
    let mut frame = Vec::with_capacity(row.len());
    zstd.compress2(&mut frame, row).ok()?;
    Some(frame)
}

#[cfg(test)]
mod tests {
    use std::iter::successors;

    use super::*;

    #[test]
    fn decompressing_a_row_needs_at_most_five_earlier_rows_shared_with_its_predecessor() {
        let chain = |n| successors(Some(n), |n| (*n > 0).then(|| base_number(*n)));
        for number in 1..SERIES_MAX {
            assert!(chain(number).count() <= 6, "{number}");
            assert!(chain(number - 1).any(|n| n == base_number(number)), "{number}");
        }
    }
}
