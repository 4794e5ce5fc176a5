//! Ordered scans that merge the rows of all stages.

use std::{collections::VecDeque, iter::Peekable, ops::Bound};

use bytes::{Bytes, BytesMut};
use everspan_base::panics::FatalSection;

use super::{Table, prefixed};
use crate::{Error, Result};

/// Rows read from the store at a time. The first read takes no more than the scan wants.
const CHUNK: usize = 64;
/// Bytes of values with which such a read ends, and a [`ScanPart`]. A row may have megabytes.
const PART_BYTES: usize = 512 << 10;

/// The first rows of a range.
#[derive(Debug)]
pub struct ScanPart {
    pub rows: Vec<(Bytes, Bytes)>,
    /// Where the range continues. `None` if it has no more rows.
    pub next: Option<Bytes>,
}

fn value_bytes(rows: &[(Bytes, Bytes)]) -> usize {
    rows.iter().map(|(_, value)| value.len()).sum()
}

/// A key, and its value in one stage.
type Head<'a> = (&'a Bytes, &'a Option<Bytes>);

impl Table {
    /// The newest rows with `start <= key < end`, in order or in reverse, at most `limit`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.scan_layers(start, end, (limit, usize::MAX), reverse, true)
    }

    /// Like [`Table::scan`], ascending, but only with committed rows.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn scan_committed(
        &self,
        start: &[u8],
        end: &[u8],
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.scan_layers(start, end, (limit, usize::MAX), false, false)
    }

    /// Like [`Table::scan`], ascending, but with a bounded size. Use it for rows that may have payloads.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn scan_part(&self, start: &[u8], end: &[u8], limit: usize) -> Result<ScanPart> {
        self.part(start, end, limit, true)
    }

    /// Like [`Table::scan`], descending, but with a bounded size.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn scan_last_part(
        &self,
        start: &[u8],
        end: &[u8],
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.scan_layers(start, end, (limit, PART_BYTES), true, true)
    }

    /// Like [`Table::scan_part`], but only with committed rows.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn scan_committed_part(&self, start: &[u8], end: &[u8], limit: usize) -> Result<ScanPart> {
        self.part(start, end, limit, false)
    }

    /// The first key that [`Table::scan`] would return, even if stored values are damaged.
    ///
    /// # Errors
    /// If the keys cannot be read.
    pub fn first_key(&self, start: &[u8], end: &[u8], reverse: bool) -> Result<Option<Bytes>> {
        let stored =
            StoreRows { has_values: false, ..StoreRows::new(self, start, end, 1, reverse) };
        Ok(self.merge_layers(stored, (start, end), (1, usize::MAX))?.pop().map(|(key, _)| key))
    }

    fn part(&self, start: &[u8], end: &[u8], limit: usize, with_staged: bool) -> Result<ScanPart> {
        let rows = self.scan_layers(start, end, (limit, PART_BYTES), false, with_staged)?;
        let is_full = rows.len() >= limit || value_bytes(&rows) >= PART_BYTES;
        let next =
            rows.last().filter(|_| is_full).map(|(last, _)| [last, &[0][..]].concat().into());
        Ok(ScanPart { rows, next })
    }

    fn scan_layers(
        &self,
        start: &[u8],
        end: &[u8],
        (limit, bytes_max): (usize, usize),
        reverse: bool,
        with_staged: bool,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let stored = StoreRows { with_staged, ..StoreRows::new(self, start, end, limit, reverse) };
        self.merge_layers(stored, (start, end), (limit, bytes_max))
    }

    fn merge_layers(
        &self,
        mut stored: StoreRows<'_>,
        (start, end): (&[u8], &[u8]),
        (limit, bytes_max): (usize, usize),
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let (mut found, reverse) = (Vec::new(), stored.reverse);
        if start >= end || limit == 0 {
            return Ok(found);
        }
        let bounds = (Bound::Included(start), Bound::Excluded(end));
        let mut layers: Vec<Peekable<Box<dyn Iterator<Item = Head<'_>> + '_>>> = Vec::new();
        if stored.with_staged {
            let (newer, older) = self.staged.layers(bounds);
            layers.extend([directed(newer, reverse), directed(older, reverse)]);
        }
        layers.push(directed(self.committed.range::<[u8], _>(bounds), reverse));
        if let Some(frozen) = &self.frozen {
            layers.push(directed(frozen.rows.range::<[u8], _>(bounds), reverse));
        }
        let before = |a: &[u8], b: &[u8]| if reverse { a > b } else { a < b };
        let mut bytes = 0;
        while found.len() < limit && bytes < bytes_max {
            let mut next: Option<&Bytes> = None;
            for layer in &mut layers {
                if let Some((key, _)) = layer.peek()
                    && next.is_none_or(|n| before(key, n))
                {
                    next = Some(key);
                }
            }
            let from_store = stored.peek()?;
            let key = match (next, from_store) {
                (None, None) => break,
                (Some(key), None) => key.clone(),
                (Some(key), Some((s, _))) if !before(s, key) => key.clone(),
                (_, Some((s, _))) => s.clone(),
            };
            // The newest layer with the key wins, and all layers move past the key.
            let mut value: Option<Option<Bytes>> = None;
            for layer in &mut layers {
                if let Some((_, v)) = layer.next_if(|(k, _)| **k == key) {
                    value.get_or_insert_with(|| v.clone());
                }
            }
            if let Some((k, _)) = stored.peek()?
                && *k == key
            {
                let row = stored.next();
                value.get_or_insert_with(|| row.map(|(_, v)| v));
            }
            if let Some(Some(value)) = value {
                bytes += value.len();
                found.push((key, value));
            }
        }
        Ok(found)
    }
}

fn directed<'a>(
    rows: impl DoubleEndedIterator<Item = Head<'a>> + 'a,
    reverse: bool,
) -> Peekable<Box<dyn Iterator<Item = Head<'a>> + 'a>> {
    let rows: Box<dyn Iterator<Item = Head<'a>> + 'a> =
        if reverse { Box::new(rows.rev()) } else { Box::new(rows) };
    rows.peekable()
}

/// The store's part of a scan, read chunk by chunk.
struct StoreRows<'a> {
    table: &'a Table,
    start: Bytes,
    end: Bytes,
    reverse: bool,
    /// Number of rows that the next read takes.
    next_chunk: usize,
    chunk: VecDeque<(Bytes, Bytes)>,
    is_done: bool,
    /// False if only keys are read.
    has_values: bool,
    /// False if the scan sees only committed rows.
    with_staged: bool,
}

impl<'a> StoreRows<'a> {
    fn new(table: &'a Table, start: &[u8], end: &[u8], limit: usize, reverse: bool) -> Self {
        // Rows that were never stored need no read.
        let is_done = table.is_range_beyond_stored(start, end);
        let (start, end) = (prefixed(table.shard, start), prefixed(table.shard, end));
        let next_chunk = limit.min(CHUNK);
        Self {
            table,
            start,
            end,
            reverse,
            next_chunk,
            chunk: VecDeque::new(),
            is_done,
            has_values: true,
            with_staged: true,
        }
    }

    fn peek(&mut self) -> Result<Option<&(Bytes, Bytes)>> {
        if self.chunk.is_empty() && !self.is_done {
            let _fatal = FatalSection::enter();
            let wanted = std::mem::replace(&mut self.next_chunk, CHUNK);
            let Self { table, start, end, reverse, .. } = &*self;
            let rows = if self.has_values {
                table.store.scan_within(start, end, (wanted, PART_BYTES), *reverse)
            } else {
                let keys = table.store.keys(start, end, wanted, *reverse);
                keys.map(|keys| keys.into_iter().map(|key| (key, Bytes::new())).collect())
            };
            let (rows, wanted) = match rows.map_err(|error| self.table.record_damage(error)) {
                Err(error @ Error::Corrupt(_)) => {
                    (vec![self.next_beside_damage().ok_or(error)?], 1)
                }
                rows => (rows?, wanted),
            };
            self.is_done = rows.len() < wanted && value_bytes(&rows) < PART_BYTES;
            if let Some((last, _)) = rows.last() {
                if self.reverse {
                    self.end = last.clone();
                } else {
                    let mut after = BytesMut::from(last.as_ref());
                    after.extend_from_slice(&[0]);
                    self.start = after.freeze();
                }
            }
            self.chunk = rows.into_iter().map(|(k, v)| (k.slice(4..), v)).collect();
        }
        Ok(self.chunk.front())
    }

    /// The next row, if it is intact or a change in memory has replaced it. Only a checkpoint removes a damaged value.
    #[cold]
    fn next_beside_damage(&self) -> Option<(Bytes, Bytes)> {
        let Self { table, start, end, reverse, .. } = self;
        let stored_key = table.store.keys(start, end, 1, *reverse).ok()?.pop()?;
        // Only a scan reports the rows that a rebuild has lost on the way there.
        let after = [&stored_key[..], &[0]].concat();
        let (from, until) =
            if *reverse { (&after[..], &end[..]) } else { (&start[..], &stored_key[..]) };
        if from < until && !table.store.scan(from, until, 1, false).ok()?.is_empty() {
            return None;
        }
        let key = &stored_key[4..];
        let is_replaced = (self.with_staged && table.staged.get(key).is_some())
            || table.committed.contains_key(key)
            || table.frozen.as_ref().is_some_and(|frozen| frozen.rows.contains_key(key));
        let value =
            if is_replaced { Bytes::new() } else { table.store.get(&stored_key).ok()?? };
        Some((stored_key, value))
    }

    fn next(&mut self) -> Option<(Bytes, Bytes)> {
        self.chunk.pop_front()
    }
}
