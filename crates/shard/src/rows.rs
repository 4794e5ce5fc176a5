//! What a shard stores: the keys of its rows, and the records in them.

pub(crate) mod archive;
pub(crate) mod bookmark;
pub(crate) mod extent;
pub(crate) mod gate;
pub(crate) mod history;
pub(crate) mod keys;
pub(crate) mod letter;
pub(crate) mod list_record;
pub(crate) mod rewind;

use everspan_types::Error;

/// The error that callers get for an unreadable row. Damage is permanent on this replica; a disk
/// error may pass.
pub(crate) fn unreadable(error: everspan_storage::Error) -> Error {
    match error {
        everspan_storage::Error::Io(reason) => Error::unavailable(format!("storage: {reason}")),
        damaged @ everspan_storage::Error::Corrupt(_) => Error::Damaged(damaged.to_string()),
    }
}
