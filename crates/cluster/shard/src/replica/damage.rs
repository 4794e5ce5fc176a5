//! Repairs damaged rows in a cluster. Another replica takes over the leadership, and calls that hit the
//! damage are retried there. Then this replica replaces all of its rows with copies, since more rows are
//! likely to be damaged. Until then it leads only if no other replica can, and callers get the error. A
//! single-node server returns the error at once. A standby wipes a shard's only replica, and fills it again.
//!
//! A repair can leave a record of loss on keys that no shard uses. Later rebuilds then log `records may be missing`,
//! even if nothing is.

use std::mem;

use everspan_replication::LogAction;
use everspan_storage::{RowCopy, TableCopy};
use everspan_types::{Error, Result};
use tracing::{error, info, warn};

use crate::{
    metrics,
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext},
        verify::RowChecksums,
    },
};

/// Finds damaged rows, and replaces them with those of another replica.
#[derive(Debug)]
pub(super) struct RowRepair<C> {
    /// The copy of another replica's data that is in progress, if any.
    pub(super) copy: Option<RowCopy>,
    pub(super) last_fetch: u64,
    /// The data copied from another replica includes all log entries up to this index. They are skipped if the log
    /// delivers them again.
    pub(super) restored_at: u64,
    pub(super) is_damaged: bool,
    pub(super) checksums: RowChecksums<C>,
}

impl<C> RowRepair<C> {
    pub(super) fn new() -> Self {
        Self {
            copy: None,
            last_fetch: 0,
            restored_at: 0,
            is_damaged: false,
            checksums: RowChecksums::default(),
        }
    }
}

impl<D: Driver> Replica<D> {
    /// Does the next step of the repair, if rows are damaged.
    pub(super) fn continue_repair(&mut self, at: &ReplicaContext<'_, D>) {
        if let Some(row) = self.shard.store.table.take_damage() {
            self.record_damage(&row);
        }
        if !self.repair.is_damaged || self.repair.copy.is_some() || self.options.is_alone {
            return;
        }
        let leader = if at.leader == 0 { self.leadership.followed } else { at.leader };
        if self.is_elected() {
            self.act(Action::LeadElsewhere);
        } else if ![0, self.options.me].contains(&leader) {
            self.begin_copy(at, TableCopy::over_damage(), leader);
        }
    }

    pub(super) fn record_damage(&mut self, row: &str) {
        error!(shard = %self.shard.id, row, "a record is damaged; see docs/operations/repair.md");
        metrics::count_damaged_row();
        if !mem::replace(&mut self.repair.is_damaged, true) {
            self.log(LogAction::SetDamaged(true));
        }
    }

    /// Clears the damaged flag of a standby's shard whose rows were all deleted for a refill. Fails until the deletions
    /// are on disk, since reads would find the damage again.
    pub(super) fn end_repair_by_wipe(&mut self, at: &ReplicaContext<'_, D>) -> Result<()> {
        if !self.repair.is_damaged || !self.shard.is_wiped() {
            return Ok(());
        }
        if self.pipeline.is_idle() && self.shard.store.table.memory_bytes() == 0 {
            self.forget_damage();
            return Ok(());
        }
        if !self.checkpoints.has_failed {
            self.checkpoint_if_due(at);
        }
        Err(Error::unavailable(format!("shard {} is deleting its damaged records", self.shard.id)))
    }

    /// Ends the repair once all rows are replaced.
    pub(super) fn forget_damage(&mut self) {
        if !mem::take(&mut self.repair.is_damaged) {
            return;
        }
        if let Err(error) = self.shard.store.table.forget_damage() {
            warn!(shard = %self.shard.id, %error, "damaged records were repaired, but the repair cannot be recorded");
        }
        info!(shard = %self.shard.id, "all damaged records are repaired");
        self.log(LogAction::SetDamaged(false));
    }
}
