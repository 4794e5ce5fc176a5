//! Erasures and undeletions that wait for the writer of an archive.

use std::sync::Arc;

use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, RunId, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Meta, VERSION, namespace_row};

/// The byte appended to a namespace's row key to form the key of the pending requests to its archive's writer.
pub(crate) const ARCHIVE_ORDERS: u8 = b'o';
/// Maximum number of pending requests, such as erasures, to the writer of one namespace's archive.
const ORDERS_MAX: usize = 4;

/// A request to the writer of an archive, such as to erase or undelete runs. It may be carried out twice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveOrder {
    pub id: Uuid,
    pub kind: ArchiveOrderKind,
    /// The workflow ID and run ID of each affected run.
    pub runs: Vec<(String, RunId)>,
}

/// What an [`ArchiveOrder`] does to its runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveOrderKind {
    Erase,
    Undelete,
    /// Drops the damaged parts of one day of the archive, if that loses at most `losses_max` rows and histories. `day`
    /// counts from 1970. Such an order lists no runs.
    GiveUp {
        day: i32,
        losses_max: u64,
    },
}

impl Meta {
    pub(crate) fn load_archive_orders(&mut self, (id, orders): (NamespaceId, Vec<ArchiveOrder>)) {
        self.snapshot.archive_orders.insert(id, Arc::new(orders));
    }

    /// Edits the pending requests to the writer of a namespace's archive. Fails with `UNAVAILABLE` if more than
    /// [`ORDERS_MAX`] would be pending.
    pub(super) fn edit_archive_orders(
        &mut self,
        id: NamespaceId,
        batch: &mut Batch,
        edit: impl FnOnce(&mut Vec<ArchiveOrder>),
    ) -> Result<()> {
        let known = self.snapshot.archive_orders.get(&id);
        let mut orders = known.map(|orders| Vec::clone(orders)).unwrap_or_default();
        edit(&mut orders);
        if orders.len() > ORDERS_MAX {
            return Err(Error::unavailable(
                "other erasures or undeletions still wait for the archive. See `everspan archive status`",
            ));
        }
        let key = [namespace_row(id), vec![ARCHIVE_ORDERS]].concat();
        if !orders.is_empty() {
            let row = (id, orders);
            batch.put(key, encode(VERSION, &row));
            self.load_archive_orders(row);
        } else if self.snapshot.archive_orders.remove(&id).is_some() {
            batch.delete(key);
        }
        Ok(())
    }
}
