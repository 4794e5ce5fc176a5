//! A shard's rows, and what is needed to interpret them. All other parts of a shard read through [`ShardStore`].

pub(crate) mod archive;
pub(crate) mod blockers;
mod chaining;
mod compression;
pub(crate) mod deleted_schedules;
pub(crate) mod derived;
mod events;
pub(crate) mod imported;
mod invariants;
mod list_totals;
mod lists;
mod notifications;
mod orphans;
pub(crate) mod replaceable;
pub(crate) mod requests;
pub(crate) mod route;
pub(crate) mod run_report;
mod runs;
mod sealing;
pub(crate) mod shard_messages;
mod slots;
mod sources;
mod statistics;
pub(crate) mod transfer;

use std::sync::Arc;

use bytes::Bytes;
use everspan_storage::{ScanPart, Table};
use everspan_types::{Result, Routing, RunId, ShardId};

use self::{
    derived::{DerivedRows, ListEpochs},
    slots::OwnSlots,
};
use crate::{
    cluster_view::{ClusterView, plain::PlainView},
    rows::{ReadRows, keys, unreadable},
    slots::ShardMap,
};

/// Reads the runs, events and lists of a shard, and adds rows to the batch of a change. It sends no message, and
/// wakes no run.
#[derive(Debug)]
pub struct ShardStore {
    pub(crate) id: ShardId,
    /// The shard's rows, including proposed ones.
    pub table: Table,
    /// Which shard owns which hash slots.
    pub map: ShardMap,
    /// The hash slots that the shard owns, and those that it is moving to another shard.
    pub(crate) slots: OwnSlots,
    pub(crate) view: Arc<dyn ClusterView>,
    /// Which worker versions get which tasks.
    pub(crate) routing: Routing,
    pub(crate) lists: DerivedRows,
    pub(crate) list_epochs: ListEpochs,
    runs_to_seal: Vec<RunId>,
    runs_to_chain: Vec<RunId>,
}

impl ShardStore {
    pub(crate) fn new(id: ShardId, mut table: Table, map: ShardMap) -> Self {
        let slots = OwnSlots::initial(map.initial_slots(id));
        // Every call without a run ID looks for the latest run, and most starts find none.
        table.expect_lookups(keys::CURRENT);
        table.expect_ascending(keys::group_length);
        Self {
            id,
            table,
            map,
            slots,
            view: PlainView::default().into(),
            routing: Routing::default(),
            lists: DerivedRows::default(),
            list_epochs: ListEpochs::default(),
            runs_to_seal: Vec::new(),
            runs_to_chain: Vec::new(),
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.table.row(key)
    }

    pub(crate) fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.table.rows(start, end, limit)
    }

    /// Reads up to `limit` rows of a key range, fewer if they are large, and the key at which the scan continues. See
    /// [`Table::scan_part`].
    pub(crate) fn scan_part(&self, start: &[u8], end: &[u8], limit: usize) -> Result<ScanPart> {
        self.table.rows_part(start, end, limit)
    }

    /// The last key in `start..end`.
    pub(crate) fn last(&self, start: &[u8], end: &[u8]) -> Result<Option<Bytes>> {
        self.table.first_key(start, end, true).map_err(unreadable)
    }

    /// True if the shard may lead despite damaged rows, in order to delete them all and reload them from the primary.
    /// See [`ClusterView::is_refillable`].
    pub(crate) fn is_refillable(&self) -> bool {
        self.view.is_refillable(self.id)
    }
}
