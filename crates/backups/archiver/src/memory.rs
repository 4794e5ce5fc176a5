//! Counts the memory of the writer and of the readers' cache in the node's budget.
//!
//! Neither waits for memory: closed runs would pile up on the shards meanwhile. Both take less while it is short.
//!
//! The writer fetches batches of 1/128 of the memory budget, between 1 and 32 MiB, for up to five namespaces at a time.
//! Each takes about three times its size. A larger history is held whole, one at a time.

use bytes::Bytes;
use everspan_memory::{Claim, Fill, Pool, Pressure, Reservation, budget};

/// What the writer reads takes this many times its size: as it was read, decoded, and written again.
pub(crate) const COPIES: usize = 3;

/// True if batches and the cache should shrink.
pub(crate) fn is_short() -> bool {
    budget().pressure() >= Pressure::Throttle || budget().fill(Pool::Archive) >= Fill::Full
}

/// Counts bytes until the result is dropped.
pub(crate) fn count(bytes: usize) -> Reservation {
    budget().force(Claim::new(Pool::Archive, bytes))
}

/// The same bytes. They count with their copies for as long as any part of them exists.
pub(crate) fn with_memory_accounting(bytes: Bytes) -> Bytes {
    Bytes::from_owner(CountedObject { _memory: count(COPIES * bytes.len()), bytes })
}

struct CountedObject {
    bytes: Bytes,
    _memory: Reservation,
}

impl AsRef<[u8]> for CountedObject {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
