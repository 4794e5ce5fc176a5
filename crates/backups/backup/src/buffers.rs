//! The buffers with which backups, restores and standbys move rows. They count in [`Pool::Backup`].

use bytes::Bytes;
use everspan_memory::{Account, Claim, Pool, Reservation, budget};

/// Least and most bytes of a buffer.
const BYTES: (usize, usize) = (2 << 20, 32 << 20);
/// A buffer takes one part in this many of the budget. A standby has three, and copies of their rows.
const BUDGET_PARTS: usize = 64;
/// An upload has its rows encoded, compressed and in an envelope at the same time.
const UPLOAD_COPIES: usize = 3;

/// Bytes of one buffer. A command has no budget, and gets the most.
pub(crate) fn buffer_bytes() -> usize {
    (budget().limit() / BUDGET_PARTS).clamp(BYTES.0, BYTES.1)
}

/// The memory for the upload of so many bytes of rows.
pub(crate) fn upload_claim(bytes: usize) -> Claim {
    Claim::new(Pool::Backup, bytes * UPLOAD_COPIES)
}

/// Counts a buffer that [`buffer_bytes`] bounds.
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

/// Counts an object until its last slice is dropped.
pub(crate) fn with_memory_accounting(body: Bytes) -> Bytes {
    let _memory = budget().force(Claim::new(Pool::Backup, body.len()));
    Bytes::from_owner(CountedBody { body, _memory })
}
