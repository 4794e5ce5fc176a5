//! Parity data for a set of rows, from which a few lost rows can be reconstructed.
//!
//! It is an invertible Bloom lookup table. A row is cut into chunks, and each chunk is XORed into one cell of each
//! lane. Doing that again takes the row out. Once few rows are left, some cell holds a single chunk, and taking that
//! out uncovers further ones. So the parity's size bounds the damage that it repairs, but not the number of rows.
//!
//! Triggers delete the parity when an earlier release changes a record, and the node then recomputes it.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};

use super::stored_row::{StoredRow, StoredValue};

/// A chunk has its own hash, its row's hash, its number within the row, and data. These are the offsets.
const ROW_HASH: usize = 6;
const NUMBER: usize = 13;
const DATA: usize = 16;
const CELL: usize = 64;
const LANES: usize = 4;
const LANE_CELLS: usize = 512;
/// About 1,500 chunks can be told apart. A full page has 170 to 420.
pub(super) const PARITY_BYTES: usize = LANES * LANE_CELLS * CELL;

const INLINE: u8 = 0;
const LARGE: u8 = 1;
const DAMAGED: u8 = 2;

type Chunk = [u8; CELL];

#[derive(Debug)]
pub(super) struct Parity {
    cells: Vec<Chunk>,
}

/// The rows of a parity, as far as they can be told apart.
pub(super) struct DecodedRows {
    pub(super) rows: Vec<StoredRow>,
    /// The parity had no other rows.
    pub(super) is_complete: bool,
}

/// A CRC would not do: the XOR of three chunks would pass for one.
fn hash(bytes: &[u8]) -> [u8; 8] {
    farmhash::fingerprint64(bytes).to_le_bytes()
}

impl Parity {
    pub(super) fn empty() -> Self {
        Self { cells: vec![[0; CELL]; LANES * LANE_CELLS] }
    }

    pub(super) fn from_bytes(bytes: &[u8; PARITY_BYTES]) -> Self {
        Self { cells: bytes.as_chunks().0.to_vec() }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        self.cells.as_flattened()
    }

    /// Adds a row, or takes it out if the parity has it.
    pub(super) fn toggle(&mut self, row: &StoredRow) {
        let (encoded, mut chunk) = (encode(row), [0; CELL]);
        chunk[ROW_HASH..NUMBER].copy_from_slice(&hash(&encoded)[..NUMBER - ROW_HASH]);
        for (number, data) in (0_u32..).zip(encoded.as_chunks::<{ CELL - DATA }>().0) {
            chunk[NUMBER..DATA].copy_from_slice(&number.to_be_bytes()[1..]);
            chunk[DATA..].copy_from_slice(data);
            let own = hash(&chunk[ROW_HASH..]);
            chunk[..ROW_HASH].copy_from_slice(&own[..ROW_HASH]);
            self.toggle_chunk(&chunk, own);
        }
    }

    /// Returns the cells that it changed.
    fn toggle_chunk(&mut self, chunk: &Chunk, hash: [u8; 8]) -> [usize; LANES] {
        std::array::from_fn(|lane| {
            let choice = u16::from_le_bytes([hash[2 * lane], hash[2 * lane + 1]]);
            let cell = lane * LANE_CELLS + usize::from(choice) % LANE_CELLS;
            for (to, from) in self.cells[cell].as_chunks_mut().0.iter_mut().zip(chunk.as_chunks().0)
            {
                *to = (u128::from_ne_bytes(*to) ^ u128::from_ne_bytes(*from)).to_ne_bytes();
            }
            cell
        })
    }

    pub(super) fn decode(mut self) -> DecodedRows {
        let (mut changed, mut chunks) = (Vec::from_iter(0..self.cells.len()), Vec::new());
        // Each chunk empties a cell for good, unless the parity is wrong.
        while chunks.len() < self.cells.len()
            && let Some(cell) = changed.pop()
        {
            let chunk = self.cells[cell];
            let own = hash(&chunk[ROW_HASH..]);
            if own.starts_with(&chunk[..ROW_HASH]) {
                changed.extend(self.toggle_chunk(&chunk, own));
                chunks.push(chunk);
            }
        }
        chunks.sort_by(|a, b| a[NUMBER..DATA].cmp(&b[NUMBER..DATA]));
        let mut by_row = BTreeMap::<_, Vec<u8>>::new();
        for chunk in &chunks {
            by_row.entry(&chunk[ROW_HASH..NUMBER]).or_default().extend(&chunk[DATA..]);
        }
        let whole = by_row.iter().filter(|(expected, encoded)| hash(encoded).starts_with(expected));
        let rows: Vec<_> = whole.filter_map(|(_, encoded)| parse(encoded)).collect();
        let is_complete =
            rows.len() == by_row.len() && self.as_bytes().iter().all(|byte| *byte == 0);
        DecodedRows { rows, is_complete }
    }
}

/// The result fills whole chunks.
fn encode(row: &StoredRow) -> Vec<u8> {
    let large;
    let (kind, value) = match &row.value {
        StoredValue::Inline(value) => (INLINE, &value[..]),
        StoredValue::Large { sums, id } => {
            large = [sums.to_be_bytes(), id.to_be_bytes()];
            (LARGE, large.as_flattened())
        }
        StoredValue::Damaged => (DAMAGED, &[][..]),
    };
    let mut encoded = Vec::with_capacity(row.key.len() + value.len() + CELL);
    encoded.put_u8(kind);
    for part in [&row.key[..], value] {
        encoded.put_uint(part.len() as u64, 4);
        encoded.put_slice(part);
    }
    encoded.resize(encoded.len().next_multiple_of(CELL - DATA), 0);
    encoded
}

fn parse(mut encoded: &[u8]) -> Option<StoredRow> {
    let kind = encoded.try_get_u8().ok()?;
    let mut part = || {
        let length = encoded.try_get_u32().ok()? as usize;
        encoded.split_off(..length).map(Bytes::copy_from_slice)
    };
    let (key, mut value) = (part()?, part()?);
    let value = match kind {
        INLINE => StoredValue::Inline(value),
        LARGE => {
            StoredValue::Large { sums: value.try_get_i64().ok()?, id: value.try_get_i64().ok()? }
        }
        _ => StoredValue::Damaged,
    };
    Some(StoredRow { key, value })
}
