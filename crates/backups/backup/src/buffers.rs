//! The buffers with which backups, restores and standbys move rows. They count in [`Pool::Backup`].

use bytes::Bytes;
use everspan_memory::{Account, Claim, Pool, Reservation, budget};

/// Minimum and maximum size of a buffer of database rows in a backup, restore or standby, in bytes.
const BYTES: (usize, usize) = (2 << 20, 32 << 20);
/// A buffer's size is the memory budget divided by this. A standby holds three buffers, plus copies of their rows.
const BUDGET_PARTS: usize = 64;
/// An upload holds three copies of its rows at once: encoded, compressed, and wrapped in an envelope.
const UPLOAD_COPIES: usize = 3;

/// The size of one buffer, in bytes. A CLI command has no memory budget, so it gets the maximum.
pub(crate) fn buffer_bytes() -> usize {
    (budget().limit() / BUDGET_PARTS).clamp(BYTES.0, BYTES.1)
}

/// The memory to reserve for uploading `bytes` bytes of database rows to the backup storage.
pub(crate) fn upload_claim(bytes: usize) -> Claim {
    Claim::new(Pool::Backup, bytes * UPLOAD_COPIES)
}

/// Charges the memory budget for one buffer of up to [`buffer_bytes`].
#[derive(Debug)]
pub(crate) struct BufferAccount(Account);

impl Default for BufferAccount {
    fn default() -> Self {
        Self(budget().account(Pool::Backup))
    }
}

impl BufferAccount {
    pub(crate) fn set(&mut self, bytes: usize) {
        self.0.set(bytes);
    }
}

struct CountedBody {
    body: Bytes,
    _memory: Reservation,
}

impl AsRef<[u8]> for CountedBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// Wraps `body` so that it counts against the memory budget until its last slice is dropped.
pub(crate) fn with_memory_accounting(body: Bytes) -> Bytes {
    let _memory = budget().force(Claim::new(Pool::Backup, body.len()));
    Bytes::from_owner(CountedBody { body, _memory })
}
