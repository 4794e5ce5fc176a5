//! The envelope around every record that Everspan stores, or hands out as an opaque token: format version,
//! checksum, bincode body.

use std::cell::Cell;

use bincode::{enc::write::Writer, error::EncodeError};
use serde::{Serialize, de::DeserializeOwned};

/// Why bytes are not a valid record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    /// Shorter than the header.
    #[error("record is truncated")]
    Truncated,
    /// The body does not match its checksum.
    #[error("record is corrupt: checksum mismatch")]
    Checksum,
    /// Written by a newer release.
    #[error("record has version {found}, but this release reads only versions up to {known}")]
    Version {
        /// The version found in the record.
        found: u8,
        /// The newest version this release reads.
        known: u8,
    },
    /// Written by a cluster whose nodes all spoke a newer protocol.
    #[error("the cluster speaks protocol {found}, but this release only protocols up to {known}")]
    Protocol {
        /// The cluster's protocol.
        found: u8,
        /// The newest protocol that this release speaks.
        known: u8,
    },
    /// The body does not decode.
    #[error("cannot decode a record: {0}")]
    Body(String),
}

const HEADER: usize = 5;
/// Most bytes that a thread keeps for its next record.
const SCRATCH_MAX: usize = 64 << 10;

thread_local! {
    /// Where a thread encodes records, so that each takes one allocation of just its length.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

fn config() -> impl bincode::config::Config {
    // A record is bounded by the largest gRPC message; the limit keeps a corrupt length
    // from asking for more memory than that.
    bincode::config::standard().with_limit::<{ 256 << 20 }>()
}

/// Encodes `value` under format version `version`.
///
/// # Panics
/// Never for the types of this project: their serialisation is infallible.
#[must_use]
pub fn encode<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    let mut out = SCRATCH.take();
    out.clear();
    out.resize(HEADER, 0);
    if bincode::serde::encode_into_writer(value, RecordWriter(&mut out), config()).is_err() {
        unreachable!("plain structs always serialise into memory");
    }
    out[0] = version;
    let crc = crc32fast::hash(&out[HEADER..]);
    out[1..HEADER].copy_from_slice(&crc.to_le_bytes());
    let record = out.clone();
    if out.capacity() <= SCRATCH_MAX {
        SCRATCH.set(out);
    }
    record
}

/// A checksum of a value. Every release computes the same.
#[must_use]
pub fn checksum<T: Serialize>(value: &T) -> u32 {
    let record = encode(0, value);
    u32::from_le_bytes([record[1], record[2], record[3], record[4]])
}

struct RecordWriter<'a>(&'a mut Vec<u8>);

impl Writer for RecordWriter<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Decodes a record of format version `version`.
///
/// # Errors
/// See [`EnvelopeError`]; never panics, whatever the bytes.
pub fn decode<T: DeserializeOwned>(version: u8, raw: &[u8]) -> Result<T, EnvelopeError> {
    let (header, body) = raw.split_at_checked(HEADER).ok_or(EnvelopeError::Truncated)?;
    if header[0] != version {
        return Err(EnvelopeError::Version { found: header[0], known: version });
    }
    if crc32fast::hash(body).to_le_bytes() != header[1..HEADER] {
        return Err(EnvelopeError::Checksum);
    }
    let (value, read) = bincode::serde::decode_from_slice(body, config())
        .map_err(|e| EnvelopeError::Body(e.to_string()))?;
    if read != body.len() {
        return Err(EnvelopeError::Body("trailing bytes".into()));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// Counts how often it is serialised. A message of the API would be encoded each time.
    struct CountedBytes(Bytes, Cell<usize>);

    impl Serialize for CountedBytes {
        fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            self.1.set(self.1.get() + 1);
            self.0.serialize(to)
        }
    }

    #[test]
    fn encoding_serialises_a_value_only_once_whatever_its_size() {
        for length in [2 << 20, 5_000, 3, SCRATCH_MAX, 0] {
            let value = CountedBytes(vec![7; length].into(), Cell::new(0));
            assert_eq!(decode(1, &encode(1, &value)), Ok(value.0));
            assert_eq!(value.1.get(), 1, "{length} bytes");
        }
    }
}
