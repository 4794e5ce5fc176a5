//! A shard's mode: active, frozen (read-only), or being restored from a backup.

pub(crate) mod filling;
pub(crate) mod freezing;

use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId};

use self::{filling::FillProgress, freezing::Freezing};
use crate::{
    cluster_view::FreezeOrder,
    outcome::{Effect, Outcome},
    rows::keys,
    store::ShardStore,
};

/// Whether a shard is frozen (read-only) or being restored from a backup. In both cases it does no work of its own.
#[derive(Debug, Default)]
pub struct ShardMode {
    /// The progress of the restore from a backup, while one is running.
    pub(crate) filling: Option<FillProgress>,
    /// The stored record of whether the shard is frozen and how far it has applied the primary's backup. Includes
    /// changes that are not committed yet.
    pub(crate) freezing: Freezing,
    is_frozen: bool,
}

impl ShardMode {
    /// True while the shard is being restored from a backup.
    #[must_use]
    pub fn is_filling(&self) -> bool {
        self.filling.is_some()
    }

    /// True if the shard is frozen (read-only): from the moment the leader decides to freeze it until a thaw is
    /// committed.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        self.is_frozen
    }

    /// True if the shard is frozen (read-only) or being restored. It then fires no timers, sends no messages and
    /// transfers no hash slots.
    pub(crate) fn is_halted(&self) -> bool {
        self.is_frozen || self.is_filling()
    }

    /// The error for callers while the shard is being restored. None otherwise.
    pub(crate) fn refusal_while_filling(&self) -> Option<Error> {
        let filling = self.filling.as_ref()?;
        Some(Error::unavailable(format!("backup {} is being restored", filling.backup)))
    }

    /// The error for a write while the shard is frozen (read-only). Only calls that raced with the change of the
    /// cluster's role get it.
    pub(crate) fn refusal_while_frozen(&self, id: ShardId) -> Option<Error> {
        self.is_frozen.then(|| Error::unavailable(format!("shard {} is frozen", id)))
    }

    /// The error for a read while a standby's rows are incomplete, and may be from different points in time.
    pub(crate) fn refusal_while_torn(&self, id: ShardId) -> Option<Error> {
        let what = || format!("shard {} is being loaded from the primary's backup", id);
        self.freezing.is_torn.then(|| Error::unavailable(what()))
    }

    /// Lets a shard of a standby cluster lead although it cannot load its records, since only a leader can be reloaded
    /// from the primary's backup.
    ///
    /// # Errors
    /// `error`, if no refill would help.
    pub(crate) fn await_refill(&mut self, store: &ShardStore, error: Error) -> Result<()> {
        if !store.table.has_damage() || !store.is_refillable() {
            return Err(error);
        }
        if self.load_freezing(store).is_err() {
            let FreezeOrder { role_number, is_frozen } = store.view.freeze_order();
            self.freezing = Freezing { role_number, is_frozen, ..Freezing::default() };
            self.is_frozen = is_frozen;
        }
        if !self.is_frozen {
            return Err(error);
        }
        self.freezing.is_torn = true;
        Ok(())
    }

    /// Loads the progress of a restore, if one is running.
    pub(crate) fn load_filling(&mut self, store: &ShardStore) -> Result<()> {
        let raw = store.get(keys::FILLING)?;
        let filling = raw.map(|raw| FillProgress::from_bytes(&raw)).transpose();
        self.filling =
            filling.map_err(|e| Error::internal(format!("the record of the restore: {e}")))?;
        Ok(())
    }

    /// Loads whether the shard is frozen.
    ///
    /// # Errors
    /// If the row cannot be read.
    pub fn load_freezing(&mut self, store: &ShardStore) -> Result<()> {
        let record = store.get(keys::FREEZING)?.map(|raw| Freezing::from_bytes(&raw)).transpose();
        let damaged = |e| Error::internal(format!("cannot read whether the shard is frozen: {e}"));
        self.freezing = record.map_err(damaged)?.unwrap_or_default();
        self.is_frozen = self.freezing.is_frozen;
        Ok(())
    }

    /// Handles an order to freeze the shard (make it read-only) or to thaw it. The outcome has no rows if the shard has
    /// already applied this order or a later one.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` for a thaw while the rows may be from different points in time.
    pub(crate) fn freeze(&mut self, id: ShardId, order: FreezeOrder) -> Result<Outcome> {
        let FreezeOrder { role_number, is_frozen } = order;
        let mut out = Outcome::default();
        if role_number <= self.freezing.role_number {
            return Ok(out);
        }
        if !is_frozen && self.freezing.is_torn {
            let what = format!("shard {} does not have all of its records", id);
            return Err(Error::FailedPrecondition(what));
        }
        if !is_frozen && self.is_frozen {
            out.effects.push(Effect::Filled);
        }
        self.is_frozen |= is_frozen;
        let Freezing { follower, is_torn, .. } = self.freezing;
        let wiping = self.freezing.wiping.take();
        self.freezing =
            Freezing { role_number, is_frozen, follower, is_torn, wiping, ..Freezing::default() };
        out.batch.put(keys::FREEZING, self.freezing.to_bytes());
        Ok(out)
    }

    pub(crate) fn record_following(&mut self, next: Freezing, mut batch: Batch) -> Batch {
        if next != self.freezing {
            batch.put(keys::FREEZING, next.to_bytes());
            self.freezing = next;
        }
        batch
    }
}
