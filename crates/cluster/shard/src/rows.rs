//! What a shard stores: the keys of its rows, and the records in them.

pub(crate) mod archive;
pub(crate) mod backlog;
pub(crate) mod bookmark;
pub(crate) mod extent;
pub(crate) mod gate;
pub(crate) mod history;
pub(crate) mod keys;
pub(crate) mod list_record;
pub(crate) mod notification;
pub(crate) mod permit_index;
pub(crate) mod random_keys;
pub(crate) mod request;
pub(crate) mod rewind;
pub(crate) mod sent_task;
pub(crate) mod shard_message;
pub(crate) mod statistics;
pub(crate) mod wake;

use bytes::Bytes;
use everspan_storage::{ScanPart, Table};
use everspan_types::{Error, NamespaceId, Result};

/// Reads of a shard's table that map storage errors to those that callers get. They include rows that are not committed
/// yet.
pub(crate) trait ReadRows {
    fn row(&self, key: &[u8]) -> Result<Option<Bytes>>;
    fn rows(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>>;
    /// Reads up to `limit` rows of a key range, fewer if they are large, and the key at which the scan continues. See
    /// [`Table::scan_part`].
    fn rows_part(&self, start: &[u8], end: &[u8], limit: usize) -> Result<ScanPart>;
    /// The first key in `start..end`, even if stored values are damaged. See [`Table::first_key`].
    fn next_key(&self, start: &[u8], end: &[u8]) -> Result<Option<Bytes>>;

    fn rows_under(&self, prefix: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
        self.rows(prefix, &keys::past(prefix), limit)
    }

    /// The first namespace after `after` that has runs on this shard.
    fn next_namespace(&self, after: Option<NamespaceId>) -> Result<Option<NamespaceId>> {
        let prefix = keys::VISIBILITY;
        let start = after.map_or(prefix.to_vec(), |id| keys::past(&keys::of_namespace(prefix, id)));
        let first = self.rows(&start, &keys::past(prefix), 1)?.pop();
        Ok(first.and_then(|(key, _)| keys::parse_namespace(&key)))
    }
}

impl ReadRows for Table {
    fn next_key(&self, start: &[u8], end: &[u8]) -> Result<Option<Bytes>> {
        self.first_key(start, end, false).map_err(unreadable)
    }

    fn row(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.get(key).map_err(unreadable)
    }

    fn rows(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
        self.scan(start, end, limit, false).map_err(unreadable)
    }

    fn rows_part(&self, start: &[u8], end: &[u8], limit: usize) -> Result<ScanPart> {
        self.scan_part(start, end, limit).map_err(unreadable)
    }
}

/// The error that callers get for an unreadable row. Damage is permanent on this replica; a disk
/// error may pass.
pub(crate) fn unreadable(error: everspan_storage::Error) -> Error {
    match error {
        everspan_storage::Error::Io(reason) => Error::unavailable(format!("storage: {reason}")),
        damaged @ everspan_storage::Error::Corrupt(_) => Error::Damaged(damaged.to_string()),
    }
}

/// True if a read error is permanent: neither a retry nor another replica will make the row readable.
pub(crate) fn is_lasting(error: &Error, is_alone: bool) -> bool {
    matches!(error, Error::Internal(_)) || (is_alone && matches!(error, Error::Damaged(_)))
}
