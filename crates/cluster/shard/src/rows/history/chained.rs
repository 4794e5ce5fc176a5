//! Chained rows: large rows, compressed with an earlier row of the same run as a Zstandard prefix. An AI agent sends
//! its whole conversation with each model call, so each such row mostly repeats the one before it.
//!
//! Similar rows are numbered from 0, which has no base. The base of row `n` is `n` without its last nonzero digit in
//! radix 4, as in Subversion's skip-deltas. So most bases are recent, and a read needs at most five of them.
//!
//! A row names its base by event ID and depends only on the base's events. So a copy of a history stays readable under
//! another run ID, and the base may have any stored form.

use bytes::Bytes;
use everspan_types::{Result, Time, decode, encode};
use memchr::memmem;
use serde::{Deserialize, Serialize};
use zstd::zstd_safe::{CCtx, CParameter};

use super::{EVENT_TAG, compression, decode_error, decode_event, events_in, sealed};

/// The first byte of a chained history row (one that is compressed against an earlier row). No other form begins with
/// it.
const CHAINED: u8 = 4;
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
/// Number of samples of a history row that are looked up in an earlier row. That row must contain at least half of them
/// to serve as the compression base.
const SAMPLES: usize = 8;
const SAMPLE_BYTES: usize = 48;
/// Most earlier history rows that are tried as the compression base of a new one. A row that has no base itself counts
/// twice, since that is typical of unrelated payloads.
const COMPARISONS_MAX: usize = 4;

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
}

impl ChainedRow {
    /// Decodes a history row that is compressed against an earlier one. None for a row of another form.
    pub(super) fn of(row: &[u8]) -> Result<Option<Self>> {
        let chained = is_chained(row).then(|| decode(CHAINED, row));
        chained.transpose().map_err(|e| decode_error(&format!("a chained record: {e}")))
    }

    pub(super) fn plain_len(&self) -> Result<usize> {
        compression::content_size(&self.frame, CHAINED_BYTES_MAX)
    }
}

pub(crate) fn is_chained(row: &[u8]) -> bool {
    row.first() == Some(&CHAINED)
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
        let (base, number, frame) = match self.find_base(row, earlier) {
            Some((base, number, prefix)) => (Some(base), number, compress_after(&prefix, row)?),
            None => (None, 0, compression::frame(row)?),
        };
        let frame = frame.into();
        Some(encode(CHAINED, &ChainedRow { base, number, last_event_time, frame }).into())
    }

    /// Finds an earlier history row that is similar to `row`, as its compression base. Returns the base's event ID, the
    /// new row's number in its series, and the base's decompressed bytes.
    fn find_base(
        &mut self,
        row: &[u8],
        earlier: impl Iterator<Item = (i64, Bytes)>,
    ) -> Option<(i64, u16, Bytes)> {
        let (similar_size, mut comparisons) = (row.len() / 2..=row.len() * 2, 0);
        for (id, previous) in earlier {
            if !similar_size.contains(&super::plain_len(&previous).ok()?) {
                continue;
            }
            let number = ChainedRow::of(&previous).ok()?.map_or(0, |row| row.number) + 1;
            if number >= SERIES_MAX {
                return None;
            }
            let (base, stored) = self.ancestor(id, previous, base_number(number)).ok()?;
            let prefix = self.plain(base, &stored).ok()?;
            if mostly_repeats(row, &prefix) {
                return Some((base, number, prefix));
            }
            comparisons += if number == 1 { 2 } else { 1 };
            if comparisons >= COMPARISONS_MAX {
                break;
            }
        }
        None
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
    let unit = RADIX.pow(number.trailing_zeros() / RADIX.ilog2() + 1);
    number - number % unit
}

/// Returns `count` evenly spaced slices of a row, each `bytes` long.
fn samples(row: &[u8], count: usize, bytes: usize) -> impl Iterator<Item = &[u8]> {
    (0..count).map(move |n| &row[row.len() * (2 * n + 1) / (2 * count)..][..bytes])
}

fn mostly_repeats(row: &[u8], prefix: &[u8]) -> bool {
    let samples = samples(row, SAMPLES, SAMPLE_BYTES);
    samples.filter(|sample| memmem::find(prefix, sample).is_none()).nth(SAMPLES / 2).is_none()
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
