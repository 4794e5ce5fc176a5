//! A batch: one atomic change of rows, and its encoding in the log.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::{Error, Result};

/// Format version of an encoded batch.
const VERSION: u8 = 1;
/// Version and checksum.
const HEADER: usize = 5;
/// The lengths of a key and its value.
const LENGTHS: usize = 8;
/// Length that stands for "delete".
const DELETED: u32 = u32::MAX;
/// Largest encoded batch whose rows all share its memory, in bytes.
const SHARED_MAX: usize = 64 << 10;
/// Smallest value that shares the memory of a larger batch, in bytes.
const SHARED_MIN: usize = 4 << 10;

/// Puts and deletes that happen together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// Each key with its new value; `None` deletes the row. Later entries win.
    pub ops: Vec<(Bytes, Option<Bytes>)>,
}

impl Batch {
    /// Writes a row.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.ops.push((key.into(), Some(value.into())));
    }

    /// Removes a row.
    pub fn delete(&mut self, key: impl Into<Bytes>) {
        self.ops.push((key.into(), None));
    }

    /// Writes or removes a row.
    pub fn set(&mut self, key: impl Into<Bytes>, value: Option<Bytes>) {
        self.ops.push((key.into(), value));
    }

    /// Appends another batch's operations.
    pub fn merge(&mut self, later: Batch) {
        if self.ops.is_empty() {
            self.ops = later.ops;
        } else {
            self.ops.extend(later.ops);
        }
    }

    /// True if the batch has no operations.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Encodes the batch for the log: version, CRC-32 of the rest, then for each operation key length, value
    /// length, key, value.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let size: usize = self
            .ops
            .iter()
            .map(|(k, v)| LENGTHS + k.len() + v.as_ref().map_or(0, Bytes::len))
            .sum();
        let mut out = BytesMut::with_capacity(HEADER + size);
        out.put_u8(VERSION);
        out.put_u32_le(0);
        for (key, value) in &self.ops {
            // Keys and values are bounded by the largest message, far below 4 GiB.
            out.put_u32_le(u32::try_from(key.len()).unwrap_or(DELETED - 1));
            match value {
                Some(value) => {
                    out.put_u32_le(u32::try_from(value.len()).unwrap_or(DELETED - 1));
                    out.put_slice(key);
                    out.put_slice(value);
                }
                None => {
                    out.put_u32_le(DELETED);
                    out.put_slice(key);
                }
            }
        }
        let crc = crc32fast::hash(&out[HEADER..]);
        out[1..HEADER].copy_from_slice(&crc.to_le_bytes());
        out.freeze()
    }

    /// Encodes the batch, and lets its rows share the memory of the result. Each row then needs no memory of its
    /// own. In a large batch, only large values share it, since a few small ones would keep the whole buffer
    /// alive.
    #[must_use]
    pub fn encode_shared(&mut self) -> Bytes {
        let data = self.encode();
        let is_small = data.len() <= SHARED_MAX;
        let mut at = HEADER;
        for (key, value) in &mut self.ops {
            at += LENGTHS;
            if is_small {
                *key = data.slice(at..at + key.len());
            }
            at += key.len();
            if let Some(value) = value {
                let end = at + value.len();
                if is_small || value.len() >= SHARED_MIN {
                    *value = data.slice(at..end);
                }
                at = end;
            }
        }
        data
    }

    /// Decodes a batch. Keys and values share the memory of `raw`.
    ///
    /// # Errors
    /// [`Error::Corrupt`] for anything but an encoded batch; never panics.
    pub fn decode(raw: &Bytes) -> Result<Batch> {
        let corrupt = |what: &str| Error::Corrupt(format!("batch: {what}"));
        if raw.len() < HEADER {
            return Err(corrupt("truncated header"));
        }
        if raw[0] != VERSION {
            return Err(corrupt(&format!("version {} is not known", raw[0])));
        }
        if crc32fast::hash(&raw[HEADER..]).to_le_bytes() != raw[1..HEADER] {
            return Err(corrupt("checksum mismatch"));
        }
        let mut rest = raw.slice(HEADER..);
        let mut ops = Vec::new();
        let take = |rest: &mut Bytes, n: usize| {
            if n > rest.len() { Err(corrupt("truncated")) } else { Ok(rest.split_to(n)) }
        };
        let number = |rest: &mut Bytes| rest.try_get_u32_le().map_err(|_| corrupt("truncated"));
        while !rest.is_empty() {
            let key_len = number(&mut rest)? as usize;
            let value_len = number(&mut rest)?;
            let key = take(&mut rest, key_len)?;
            let value = match value_len {
                DELETED => None,
                n => Some(take(&mut rest, n as usize)?),
            };
            ops.push((key, value));
        }
        Ok(Batch { ops })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn batch_round_trips(
            ops in prop::collection::vec(
                (any::<Vec<u8>>(), any::<Option<Vec<u8>>>()), 0..20)
        ) {
            let batch = Batch {
                ops: ops.into_iter().map(|(k, v)| (k.into(), v.map(Bytes::from))).collect(),
            };
            prop_assert_eq!(&Batch::decode(&batch.encode()).unwrap(), &batch);
            let mut shared = batch.clone();
            prop_assert_eq!(shared.encode_shared(), batch.encode());
            prop_assert_eq!(shared, batch);
        }

        #[test]
        fn encode_shared_matches_encode_for_large_values(
            ops in prop::collection::vec(
                (any::<Vec<u8>>(), any::<Option<u8>>(), 4_090usize..4_100), 0..30)
        ) {
            let value = |fill: u8, size| Bytes::from(vec![fill; size]);
            let ops = ops.into_iter().map(|(k, fill, size)| (k.into(), fill.map(|f| value(f, size))));
            let batch = Batch { ops: ops.collect() };
            let mut shared = batch.clone();
            prop_assert_eq!(shared.encode_shared(), batch.encode());
            prop_assert_eq!(shared, batch);
        }

        #[test]
        fn batch_with_flipped_bit_is_rejected(
            key in any::<Vec<u8>>(), value in any::<Vec<u8>>(), at in any::<usize>(), bit in 0u8..8
        ) {
            let mut batch = Batch::default();
            batch.put(key, value);
            let mut raw = batch.encode().to_vec();
            let at = at % raw.len();
            raw[at] ^= 1 << bit;
            prop_assert!(Batch::decode(&raw.into()).is_err());
        }

        #[test]
        fn decoding_arbitrary_bytes_as_batch_does_not_panic(raw in any::<Vec<u8>>()) {
            let _ = Batch::decode(&raw.into());
        }
    }
}
