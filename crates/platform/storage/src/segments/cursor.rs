//! Cursors over a key range of one layer, and the merge of several.

use std::collections::VecDeque;

use bytes::Bytes;
use everspan_base::ShardId;

use super::{
    block::{self, SegmentEntry},
    layout::{self, successor},
};
use crate::{Error, Result, Store};

/// Most blocks of one read. The first read takes one, and each further read four times as many.
const BLOCKS_MAX: usize = 64;
/// Fewest plain rows of a read, if the first was not enough.
const PLAIN_ROWS_MIN: usize = 64;

/// How a range is read.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadMode {
    pub(super) reverse: bool,
    /// If false, values are not needed, and damaged blocks are skipped.
    pub(super) has_values: bool,
}

impl ReadMode {
    /// Reads at most `limit` plain rows, and may end with the one at which the values reach `bytes_max`.
    pub(super) fn read_plain(
        self,
        store: &dyn Store,
        (start, end): (&[u8], &[u8]),
        (limit, bytes_max): (usize, usize),
    ) -> Result<Vec<(Bytes, Bytes)>> {
        if self.has_values {
            return store.scan_within(start, end, (limit, bytes_max), self.reverse);
        }
        let keys = store.keys(start, end, limit, self.reverse)?;
        Ok(keys.into_iter().map(|key| (key, Bytes::new())).collect())
    }
}

#[derive(Clone, Copy, Debug)]
enum CursorSource {
    Segment(u64),
    /// With the most bytes of one read.
    Plain(usize),
}

/// Reads the entries of one layer in chunks.
pub(super) struct LayerCursor<'a> {
    store: &'a dyn Store,
    shard: ShardId,
    source: CursorSource,
    mode: ReadMode,
    /// The part of the range that has not been read.
    start: Bytes,
    end: Bytes,
    /// Blocks or plain rows of the next read.
    chunk: usize,
    entries: VecDeque<SegmentEntry>,
    /// The key and all entries of each block that was read, if [`LayerCursor::keeping_blocks`] asked for them.
    pub(super) blocks: Option<Vec<(Bytes, Vec<SegmentEntry>)>>,
    /// The keys of the damaged blocks that were skipped.
    pub(super) skipped: Vec<Bytes>,
    /// True if a read failed because of damage.
    pub(super) is_damaged: bool,
    /// The error of the only entry, if that is a plain row with a damaged value.
    damaged_value: Option<Error>,
}

impl<'a> LayerCursor<'a> {
    pub(super) fn of_segment(
        store: &'a dyn Store,
        (shard, segment): (ShardId, u64),
        (start, end): (Bytes, Bytes),
        mode: ReadMode,
    ) -> Self {
        Self {
            store,
            shard,
            source: CursorSource::Segment(segment),
            mode,
            start,
            end,
            chunk: 1,
            entries: VecDeque::new(),
            blocks: None,
            skipped: Vec::new(),
            is_damaged: false,
            damaged_value: None,
        }
    }

    pub(super) fn of_plain_rows(
        store: &'a dyn Store,
        shard: ShardId,
        range: (Bytes, Bytes),
        (limit, bytes_max): (usize, usize),
        mode: ReadMode,
    ) -> Self {
        let source = CursorSource::Plain(bytes_max);
        Self { source, chunk: limit, ..Self::of_segment(store, (shard, 0), range, mode) }
    }

    pub(super) fn keeping_blocks(self) -> Self {
        Self { blocks: Some(Vec::new()), ..self }
    }

    /// Reads until there is an entry, or the range has ended.
    fn fill(&mut self) -> Result<()> {
        while self.entries.is_empty() && self.start < self.end {
            let read = match self.source {
                CursorSource::Plain(bytes_max) => self.read_plain(bytes_max),
                CursorSource::Segment(id) if self.mode.reverse => self.read_earlier_blocks(id),
                CursorSource::Segment(id) => self.read_later_blocks(id),
            };
            self.is_damaged = matches!(read, Err(Error::Corrupt(_)));
            read?;
        }
        Ok(())
    }

    fn read_plain(&mut self, bytes_max: usize) -> Result<()> {
        let range = (&self.start[..], &self.end[..]);
        self.damaged_value = None;
        let rows = match self.mode.read_plain(self.store, range, (self.chunk, bytes_max)) {
            Err(error @ Error::Corrupt(_)) if self.mode.has_values => {
                return self.read_one_plain_row().ok_or(error);
            }
            rows => rows?,
        };
        let bytes: usize = rows.iter().map(|(_, value)| value.len()).sum();
        match rows.last().filter(|_| rows.len() >= self.chunk || bytes >= bytes_max) {
            Some((last, _)) if self.mode.reverse => self.end = last.clone(),
            Some((last, _)) => self.start = successor(last),
            None => self.start = self.end.clone(),
        }
        self.chunk = self.chunk.max(PLAIN_ROWS_MIN);
        self.entries.extend(rows.into_iter().map(|(key, value)| (key, Some(value))));
        Ok(())
    }

    /// Reads the next row even if its value is damaged. A repair puts the new value into a segment, which hides it.
    #[cold]
    fn read_one_plain_row(&mut self) -> Option<()> {
        let key = self.store.keys(&self.start, &self.end, 1, self.mode.reverse).ok()?.pop()?;
        let (passed, rest) = match self.mode.reverse {
            true => ((successor(&key), self.end.clone()), (self.start.clone(), key.clone())),
            false => ((self.start.clone(), key.clone()), (successor(&key), self.end.clone())),
        };
        // Only a scan reports the rows that a rebuild has lost on the way there.
        self.store.scan(&passed.0, &passed.1, 1, false).ok()?;
        let value = self.store.get(&key);
        self.damaged_value = value.clone().err();
        self.entries.push_back((key, value.unwrap_or_default()));
        (self.start, self.end) = rest;
        Some(())
    }

    fn read_later_blocks(&mut self, segment: u64) -> Result<()> {
        let (from, count) = (layout::block_key(segment, &self.start), self.next_chunk());
        let last_key = self.read_blocks(segment, &from, count)?;
        self.start = last_key.map_or_else(|| self.end.clone(), |key| successor(&key));
        Ok(())
    }

    /// A block's key names its last entry. So this finds an earlier block, and reads forward from there.
    fn read_earlier_blocks(&mut self, segment: u64) -> Result<()> {
        let (first, end) =
            [&self.start, &self.end].map(|key| layout::block_key(segment, key)).into();
        let count = self.next_chunk() + 1;
        let before = self.store.keys(&first, &end, count, true)?.into_iter().nth(count - 1);
        let from = before.as_deref().map_or(first, successor);
        self.read_blocks(segment, &from, count)?;
        self.entries.make_contiguous().reverse();
        let covered_from = before.and_then(|key| layout::last_key_of(&key));
        self.end = covered_from.map_or_else(|| self.start.clone(), |key| successor(&key));
        Ok(())
    }

    fn next_chunk(&mut self) -> usize {
        let next = (self.chunk * 4).min(BLOCKS_MAX);
        std::mem::replace(&mut self.chunk, next)
    }

    /// Adds the entries of `count` blocks that are within the range. Returns the last key of the last block, unless the
    /// segment ended before it.
    fn read_blocks(&mut self, segment: u64, from: &[u8], count: usize) -> Result<Option<Vec<u8>>> {
        let end = layout::segment_start(self.shard, segment + 1);
        let rows = match self.store.scan(from, &end, count, false) {
            Err(Error::Corrupt(_)) if !self.mode.has_values => {
                let keys = self.store.keys(from, &end, count, false)?;
                keys.into_iter().map(|key| self.read_or_empty(key)).collect::<Result<_>>()?
            }
            rows => rows?,
        };
        for (row_key, raw) in &rows {
            let range = (&self.start[..], &self.end[..]);
            let range = if self.blocks.is_some() { block::ALL_KEYS } else { range };
            let entries = match block::unpack(row_key, raw, range) {
                Err(_) if !self.mode.has_values => {
                    self.skipped.push(row_key.clone());
                    continue;
                }
                entries => entries?,
            };
            let Some(kept) = &mut self.blocks else {
                self.entries.extend(entries);
                continue;
            };
            let is_in_range = |(key, _): &&SegmentEntry| self.start <= key && *key < self.end;
            self.entries.extend(entries.iter().filter(is_in_range).cloned());
            kept.push((row_key.clone(), entries));
        }
        Ok(rows.get(count - 1).and_then(|(row_key, _)| layout::last_key_of(row_key)))
    }

    /// A damaged block is returned empty, which is malformed.
    fn read_or_empty(&self, row_key: Bytes) -> Result<(Bytes, Bytes)> {
        match self.store.get(&row_key) {
            Err(Error::Corrupt(_)) => Ok((row_key, Bytes::new())),
            raw => Ok((row_key, raw?.unwrap_or_default())),
        }
    }
}

/// The next key of any layer, with its newest entry. The layers are ordered newest first, and all move past the key.
pub(super) fn next_entry(layers: &mut [LayerCursor<'_>]) -> Result<Option<SegmentEntry>> {
    layers.iter_mut().try_for_each(LayerCursor::fill)?;
    let mut next: Option<(usize, &Bytes)> = None;
    for (at, layer) in layers.iter().enumerate() {
        if let Some((key, _)) = layer.entries.front()
            && next.is_none_or(|(_, best)| if layer.mode.reverse { key > best } else { key < best })
        {
            next = Some((at, key));
        }
    }
    let Some((newest, _)) = next else { return Ok(None) };
    if let Some(error) = layers[newest].damaged_value.take() {
        return Err(error);
    }
    let entry = layers[newest].entries.pop_front();
    let key = entry.as_ref().map(|(key, _)| key);
    for older in &mut layers[newest + 1..] {
        if older.entries.front().map(|(key, _)| key) == key {
            older.entries.pop_front();
        }
    }
    Ok(entry)
}
