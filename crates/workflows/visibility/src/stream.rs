//! Reads the rows of one index value, or the records themselves, in chunks and in the order of a scan.

use std::collections::VecDeque;

use bytes::Bytes;
use everspan_types::{Error, Result, RunId};

use crate::{
    Record,
    order::{ScanOrder, next_position},
    plan::{Span, Window},
    rows::{FIRST_CLOSED, SORT, Sort},
};

/// Most rows read at a time from one stream.
pub(crate) const CHUNK: usize = 256;
/// Fewest rows read at a time from one stream.
pub(crate) const CHUNK_MIN: usize = 8;
/// Approximate size of the rows in one read, in bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// Ordered rows, as a shard has them.
pub trait Rows {
    /// Rows with `start <= key < end` in order, at most `limit`. Returns fewer only at the end of the range.
    ///
    /// # Errors
    /// If the rows are unreadable.
    fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>>;
    /// Like [`Self::scan`], from the last row backward.
    ///
    /// # Errors
    /// If the rows are unreadable.
    fn scan_back(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>>;
    /// The value under `key`.
    ///
    /// # Errors
    /// If the row is unreadable.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>>;
    /// The task queues in which tasks of an open run wait for a worker.
    ///
    /// # Errors
    /// If the run is unreadable.
    fn waiting_queues(&self, _: RunId) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
    /// Sets the size and length of the history, and the number of transitions, in the record of an open run. Stored
    /// records lack them, so that they need not change with every event.
    ///
    /// # Errors
    /// If the run is unreadable.
    fn add_open_sizes(&self, _: &mut Record) -> Result<()> {
        Ok(())
    }
}

/// Rows whose keys have the same start, by their positions in a [`ScanOrder`].
pub(crate) struct Stream<'a> {
    rows: &'a dyn Rows,
    /// The start of the keys, before SORT.
    base: Vec<u8>,
    pub(crate) order: ScanOrder,
    /// The first and last position of each range that is left. A range has only open runs, or only closed ones.
    ranges: VecDeque<(Sort, Sort)>,
    read: VecDeque<(Sort, Bytes)>,
    /// Rows in the next read.
    chunk: usize,
    /// Most rows in any read.
    chunk_max: usize,
    /// Most rows in the next read, by their size.
    fit: usize,
    /// Rows of the last read, unless it reached the end of a range, and how often a position was sought since.
    taken: usize,
    sought: usize,
}

impl<'a> Stream<'a> {
    pub(crate) fn new(rows: &'a dyn Rows, base: Vec<u8>, window: Window, chunk: usize) -> Self {
        let position = |close: u64, start: u64, rest: u8| {
            let mut sort = [rest; SORT];
            sort[..8].copy_from_slice(&close.to_be_bytes());
            sort[8..16].copy_from_slice(&start.to_be_bytes());
            sort
        };
        let open = descending_range(window.open)
            .map(|(from, to)| (position(0, from, 0), position(0, to, 0xFF)));
        let closed = descending_range(window.closed).map(|(from, to)| {
            (position(from, 0, 0).max(FIRST_CLOSED), position(to, u64::MAX, 0xFF))
        });
        let ranges = open.into_iter().chain(closed).filter(|(first, last)| first <= last).collect();
        Self { ranges, chunk, ..Self::of(rows, base, VecDeque::new()) }
    }

    /// Limits the rows in any read.
    pub(crate) fn with_chunk_max(self, chunk_max: usize) -> Self {
        Self { chunk_max, ..self }
    }

    /// Gives a new stream another order than the stored one.
    pub(crate) fn in_order(mut self, order: ScanOrder) -> Self {
        if order == self.order {
            return self;
        }
        for range in &mut self.ranges {
            *range = convert_range(order, *range);
        }
        for (sort, _) in &mut self.read {
            *sort = order.convert(*sort);
        }
        self.ranges.make_contiguous().sort_unstable();
        self.read.make_contiguous().sort_unstable_by_key(|(position, _)| *position);
        Self { order, ..self }
    }

    /// A stream of rows that are already in memory.
    fn of(rows: &'a dyn Rows, base: Vec<u8>, read: VecDeque<(Sort, Bytes)>) -> Self {
        let ranges = VecDeque::new();
        Self {
            rows,
            base,
            order: ScanOrder::default(),
            ranges,
            read,
            chunk: 0,
            chunk_max: usize::MAX,
            fit: usize::MAX,
            taken: 0,
            sought: 0,
        }
    }

    /// The position of the first row at `from` or later. The row stays the first.
    pub(crate) fn seek(&mut self, from: &Sort) -> Result<Option<Sort>> {
        self.sought += 1;
        loop {
            while let Some((sort, _)) = self.read.front() {
                if sort >= from {
                    return Ok(Some(*sort));
                }
                self.read.pop_front();
            }
            if !self.read_on(from)? {
                return Ok(None);
            }
        }
    }

    /// The value of the first row.
    pub(crate) fn value(&self) -> Bytes {
        self.read.front().map(|(_, value)| value.clone()).unwrap_or_default()
    }

    /// Reads the next rows from a position on. Returns false at the end.
    fn read_on(&mut self, from: &Sort) -> Result<bool> {
        if self.taken > 0 {
            // The first rows are often enough. If they are not, many more are needed, unless most are skipped.
            if self.sought * 4 >= self.taken {
                self.chunk = (self.chunk * 4).min(CHUNK.max(self.chunk));
            } else if self.sought * 16 < self.taken {
                self.chunk = (self.chunk / 4).max(CHUNK_MIN);
            }
        }
        while let Some((first, last)) = self.ranges.pop_front() {
            let first = first.max(*from);
            if first > last {
                continue;
            }
            let (low, high) = convert_range(self.order, (first, last));
            let start = [&self.base[..], &low[..]].concat();
            let end = [&self.base[..], &high[..], &[0][..]].concat();
            let limit = self.chunk.min(self.chunk_max).min(self.fit);
            let found = match self.order.is_reversed {
                true => self.rows.scan_back(&start, &end, limit)?,
                false => self.rows.scan(&start, &end, limit)?,
            };
            (self.taken, self.sought) = (0, 0);
            if let Some((key, _)) = found.last().filter(|_| found.len() >= limit)
                && let Some(next) = next_position(self.position_in(key)?)
            {
                self.ranges.push_front((next, last));
                self.taken = found.len();
            }
            if found.is_empty() {
                continue;
            }
            let bytes: usize = found.iter().map(|(_, value)| value.len()).sum();
            self.fit = (found.len() * CHUNK_BYTES / bytes.max(1)).max(1);
            for (key, value) in found {
                let position = self.position_in(&key)?;
                self.read.push_back((position, value));
            }
            return Ok(true);
        }
        Ok(false)
    }

    fn position_in(&self, key: &[u8]) -> Result<Sort> {
        Ok(self.order.convert(sort_in(key, self.base.len())?))
    }
}

/// Converts both ends of a range, and returns the lower one first.
fn convert_range(order: ScanOrder, (first, last): (Sort, Sort)) -> (Sort, Sort) {
    let (first, last) = (order.convert(first), order.convert(last));
    (first.min(last), first.max(last))
}

fn sort_in(key: &[u8], from: usize) -> Result<Sort> {
    let sort = key.get(from..).and_then(|sort| sort.try_into().ok());
    sort.ok_or_else(|| Error::internal("visibility index: a key has the wrong length"))
}

/// The part of the order of lists for a span of times, latest first.
fn descending_range(span: Span) -> Option<(u64, u64)> {
    if span.is_empty() {
        return None;
    }
    let invert = |micros: i64| !u64::try_from(micros).unwrap_or(0);
    Some((invert(span.1), invert(span.0)))
}

/// Index rows from one key prefix to another, both included, in the order of lists. None if there are more than `most`.
pub(crate) fn sorted_stream<'a>(
    rows: &'a dyn Rows,
    first: &[u8],
    last: &[u8],
    most: usize,
) -> Result<Option<Stream<'a>>> {
    let end = [last, &[0xFF]].concat();
    let found = if first <= last { rows.scan(first, &end, most + 1)? } else { Vec::new() };
    if found.len() > most {
        return Ok(None);
    }
    let mut read = Vec::with_capacity(found.len());
    for (key, value) in found {
        read.push((sort_in(&key, key.len().saturating_sub(SORT))?, value));
    }
    read.sort_unstable_by_key(|(sort, _)| *sort);
    Ok(Some(Stream::of(rows, Vec::new(), read.into())))
}
