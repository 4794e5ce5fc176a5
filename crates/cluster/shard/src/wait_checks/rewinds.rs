//! Records that a shard was rolled back. `decisions::eviction` then keeps workers from using their caches.

use std::time::Duration;

use everspan_storage::Batch;
use everspan_types::{Error, Result, RunId, Time};

use crate::{
    gates::Gates,
    mode::ShardMode,
    rows::{
        keys,
        rewind::{Rewind, SKEW_MAX, SweepCause, time_in},
    },
    store::ShardStore,
    wait_checks::WaitChecks,
};

/// What a leader knows about its shard's rewinds: rollbacks by a restore, a promotion or a recovery.
#[derive(Debug, Default)]
pub(crate) struct Rewinds {
    pub(crate) last: Option<Rewind>,
    /// True while the last rollback is recorded only in memory.
    is_unwritten: bool,
    /// Why open runs must check what they wait for once the record of the rollback is stored.
    cause: SweepCause,
    /// When `everspan recover` last changed this replica.
    recovered_at: Option<Time>,
}

impl Rewinds {
    pub(crate) fn new(recovered_at: Option<Time>) -> Self {
        Self { recovered_at, ..Self::default() }
    }
}

fn decode_rewind(raw: &[u8]) -> Result<Rewind> {
    Rewind::from_bytes(raw)
        .map_err(|e| Error::internal(format!("the record of the shard's last rollback: {e}")))
}

impl WaitChecks {
    /// Loads the record of the shard's last rollback for a new leader. The first leader after a recovery records a new
    /// one.
    pub(crate) fn load_rewind(
        &mut self,
        store: &ShardStore,
        mode: &ShardMode,
        now: Time,
    ) -> Result<()> {
        self.rewinds.last = self.latest_rewind(store)?;
        let recorded_at = self.rewinds.last.map(|last| last.recorded_at);
        match self.rewinds.recovered_at {
            Some(at) if recorded_at < Some(at) && !mode.is_halted() => {
                self.rewinds.cause = SweepCause::OwnLoss;
                self.rewind(store, now.max(at))
            }
            _ => Ok(()),
        }
    }

    /// The later of the stored rollback and one that is only in memory. It reads the stored one again, since a restore
    /// or a standby's step may have written it.
    fn latest_rewind(&self, store: &ShardStore) -> Result<Option<Rewind>> {
        let stored = store.get(keys::REWIND)?.as_deref().map(decode_rewind).transpose()?;
        let unwritten = self.rewinds.last.filter(|_| self.rewinds.is_unwritten);
        Ok(stored.into_iter().chain(unwritten).max_by_key(|rewind| rewind.until))
    }

    /// Records a rollback, by which all existing runs may have lost events. [`crate::WaitChecks::write_rewind`] stores
    /// the record.
    pub(crate) fn rewind(&mut self, store: &ShardStore, now: Time) -> Result<()> {
        let end = keys::run(RunId::derive(now + SKEW_MAX, RunId::FIRST, 0));
        let newest = store.last(b"r", &end)?.and_then(|key| keys::parse_run(&key)).map(time_in);
        let after_last =
            self.latest_rewind(store)?.map(|last| last.until + Duration::from_nanos(1));
        let until = newest.into_iter().chain(after_last).fold(now, Time::max);
        self.rewinds.last = Some(Rewind { until, recorded_at: now });
        self.rewinds.is_unwritten = true;
        Ok(())
    }

    /// Adds the record of a rollback that is only in memory to `batch`, and makes open runs
    /// check what they wait for.
    pub(crate) fn write_rewind(&mut self, gates: &mut Gates, batch: &mut Batch) {
        if self.rewinds.is_unwritten {
            self.rewinds.is_unwritten = false;
            self.attach_rewind(batch);
            let cause = std::mem::take(&mut self.rewinds.cause);
            self.begin(gates, cause, batch);
        }
    }

    /// Adds the record of the shard's last rollback to `rows`, so that it goes along with runs that move to another
    /// shard.
    pub(crate) fn attach_rewind(&self, rows: &mut Batch) {
        if let Some(last) = self.rewinds.last {
            rows.put(keys::REWIND, last.to_bytes());
        }
    }

    /// Merges the rollback record among rows that arrive from another shard with this shard's own, and returns the
    /// result.
    pub(crate) fn merge_rewind(&self, rows: &mut Batch) -> Result<Option<Rewind>> {
        let Some((_, Some(raw))) = rows.ops.iter_mut().rfind(|(key, _)| key == keys::REWIND) else {
            return Ok(self.rewinds.last);
        };
        let own = self.rewinds.last.unwrap_or_default();
        let merged = Rewind { until: own.until.max(decode_rewind(raw)?.until), ..own };
        *raw = merged.to_bytes().into();
        Ok(Some(merged))
    }
}
