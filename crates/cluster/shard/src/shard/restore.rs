//! Restores a new shard from the rows of a backup, which is called *filling*. Until all shards are full, the shard
//! accepts no calls, wakes no runs and sends no messages. A stored row marks this state for every leader.

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{Error, Result, Time};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    mode::filling::FillProgress,
    outcome::{Effect, Outcome},
    rows::{gate, keys},
    shard::Shard,
};

/// Most rows that a shard can have and still count as unused.
const NEW_ROWS_MAX: usize = 9;

/// True for the keys of the rows that record which runs the stored totals and indexes include. A new shard writes those
/// rows if it leads before its cluster has agreed on a protocol.
fn is_extent(key: &[u8]) -> bool {
    [keys::TOTALS_EXTENT, keys::INDEXED, keys::VALUES_INDEXED].contains(&key)
        || key.starts_with(keys::COUNTED)
}

/// A step of restoring a shard from a backup. Every step is idempotent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Fill {
    /// Checks that the shard is unused, or partly restored from this same backup.
    Check { backup: Uuid },
    Begin {
        backup: Uuid,
        /// Identifies the client that restores the shard.
        attempt: Uuid,
    },
    Rows {
        /// Identifies the client that restores the shard, as in `Begin`.
        attempt: Uuid,
        /// Number of the batch, in order from 0.
        number: u64,
        /// Rows of the backup, as an encoded `Batch`.
        rows: Bytes,
    },
    /// The shard has received all its rows from the backup. It accepts no more, and later restore attempts leave it
    /// unchanged.
    Full {
        /// Identifies the client that restores the shard, as in `Begin`.
        attempt: Uuid,
    },
    /// All shards have received all their rows from the backup, so this shard starts its normal work.
    End { backup: Uuid },
}

impl Shard {
    /// True if the shard was never used.
    fn is_new(&self) -> Result<bool> {
        let rows = self.store.scan(&[1], &[u8::MAX], NEW_ROWS_MAX + 1)?;
        let is_unused = |key: &[u8]| keys::is_of_cluster(key) || is_extent(key);
        Ok(rows.len() <= NEW_ROWS_MAX && rows.iter().all(|(key, _)| is_unused(key)))
    }

    fn may_fill(&self, backup: Uuid) -> Result<()> {
        let refuse = |what: String| Err(Error::FailedPrecondition(what));
        match &self.mode.filling {
            Some(filling) if filling.backup == backup => Ok(()),
            Some(filling) => refuse(format!(
                "the restore of backup {} did not finish here: run it again with the same backup, or start \
                 with empty data directories",
                filling.backup
            )),
            None if self.is_new()? => Ok(()),
            None => refuse(format!(
                "shard {} has been used: a backup can be restored into a new cluster only. To keep clients \
                 out of one, start it with backup.start_frozen",
                self.id
            )),
        }
    }

    /// The progress of the restore. Fails unless `attempt` is the client that is restoring the shard.
    fn filling_by(&self, attempt: Uuid) -> Result<FillProgress> {
        let filling = self.mode.filling.clone().filter(|filling| filling.attempt == attempt);
        filling.ok_or_else(|| {
            Error::FailedPrecondition("another attempt to restore the backup took over".into())
        })
    }

    /// Handles a step of restoring the shard from a backup.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the shard is not new, another client fills it, or it should start
    /// without all of its rows. `INVALID_ARGUMENT` for invalid rows.
    pub fn fill(&mut self, now: Time, step: &Fill) -> Result<Outcome> {
        let mut out = Outcome::default();
        let is_full = self.mode.filling.as_ref().is_some_and(|filling| filling.is_full);
        let filling = match step {
            Fill::Check { backup } => return self.may_fill(*backup).map(|()| out),
            Fill::Begin { backup, attempt } => {
                self.may_fill(*backup)?;
                if is_full {
                    return Ok(out);
                }
                if self.mode.filling.is_none() {
                    // They would claim that the totals and the index include the backup's runs.
                    let rows = self.store.scan(&[1], &[u8::MAX], NEW_ROWS_MAX)?.into_iter();
                    let extents = rows.filter(|(key, _)| is_extent(key));
                    out.batch.ops.extend(extents.map(|(key, _)| (key, None)));
                }
                Some(FillProgress { backup: *backup, attempt: *attempt, count: 0, is_full })
            }
            Fill::Rows { .. } | Fill::Full { .. } if is_full => return Ok(out),
            Fill::Rows { attempt, number, rows } => {
                let mut filling = self.filling_by(*attempt)?;
                if *number < filling.count {
                    return Ok(out);
                }
                if *number > filling.count {
                    return Err(Error::internal(format!(
                        "part {number} of the backup arrived after only {} parts",
                        filling.count
                    )));
                }
                out.batch = rows_of(rows)?;
                filling.count = number + 1;
                Some(filling)
            }
            Fill::Full { attempt } => {
                Some(FillProgress { is_full: true, ..self.filling_by(*attempt)? })
            }
            Fill::End { backup } => match &self.mode.filling {
                Some(filling) if filling.backup == *backup && is_full => None,
                Some(filling) if filling.backup == *backup => {
                    let what = format!("shard {} does not have all of its records yet", self.id);
                    return Err(Error::FailedPrecondition(what));
                }
                _ => return Ok(out),
            },
        };
        out.batch.set(keys::FILLING, filling.as_ref().map(|filling| filling.to_bytes().into()));
        if filling.is_some() {
            self.mode.filling = filling;
        } else {
            self.wait_checks.rewind(&self.store, now)?;
            self.wait_checks.write_rewind(&mut self.gates, &mut out.batch);
            out.effects.push(Effect::Filled);
        }
        Ok(out)
    }
}

/// Decodes rows of a backup and drops those that belong to the old cluster only.
pub(super) fn rows_of(raw: &Bytes) -> Result<Batch> {
    let bad = |what: String| Error::invalid(format!("records of a backup: {what}"));
    let mut batch = Batch::decode(raw).map_err(|e| bad(e.to_string()))?;
    // Keys that begin with 0 belong to the table itself.
    if batch.ops.iter().any(|(key, _)| matches!(key.first(), None | Some(&(0 | u8::MAX)))) {
        return Err(bad("invalid key".into()));
    }
    batch.ops.retain(|(key, _)| !is_local_row(key));
    Ok(batch)
}

/// True for a row that belongs to its own cluster only, so that a restore drops it.
#[must_use]
pub fn is_local_row(key: &[u8]) -> bool {
    // Rows derived from lists belong to an epoch of the old cluster, and may be outdated: the shard derives them again.
    let own = [keys::CUT, keys::MARK, keys::FILLING, keys::FREEZING, keys::TOTALS_EXTENT];
    // So do the marks of concurrency limits, which are about the old cluster's metadata Raft group.
    let is_of_limits = key.starts_with(gate::MARKS);
    own.contains(&key)
        || key.starts_with(keys::LIST_TOTALS)
        || keys::is_derived_index(key)
        || is_of_limits
        // They name nodes of the old cluster.
        || key.starts_with(crate::rows::sent_task::PREFIX)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use everspan_storage::{MemStore, Table};
    use everspan_types::{Limits, ShardId};

    use super::*;
    use crate::slots::ShardMap;

    fn shard() -> Shard {
        let table = Table::open(ShardId(1), Arc::<MemStore>::default()).unwrap();
        Shard::new(ShardId(1), table, Arc::new(Limits::default()), ShardMap::initial(1))
    }

    fn does(shard: &mut Shard, step: &Fill) -> Result<()> {
        let outcome = shard.fill(Time::ZERO, step)?;
        let index = shard.store.table.applied() + 1;
        shard.store.table.apply(index, outcome.batch);
        shard.mode.load_filling(&shard.store)
    }

    fn rows(key: &'static [u8]) -> Bytes {
        let mut batch = Batch::default();
        batch.put(key, &b"v"[..]);
        batch.put(keys::CUT, &b"of another cluster"[..]);
        batch.encode()
    }

    #[test]
    fn restore_fills_only_an_unused_shard_once_and_in_order() {
        let mut shard = shard();
        let (backup, first, second) = (Uuid::from_u128(1), Uuid::from_u128(2), Uuid::from_u128(3));
        let begin = |attempt| Fill::Begin { backup, attempt };
        let write = |attempt, number, key| Fill::Rows { attempt, number, rows: rows(key) };
        does(&mut shard, &Fill::Check { backup }).unwrap();
        assert!(!shard.mode.is_filling());
        does(&mut shard, &begin(first)).unwrap();
        does(&mut shard, &write(first, 0, b"c1")).unwrap();
        // A second client takes over from the start. Late requests of the first one fail.
        does(&mut shard, &begin(second)).unwrap();
        assert!(does(&mut shard, &write(first, 1, b"c2")).is_err());
        does(&mut shard, &write(second, 0, b"c1")).unwrap();
        does(&mut shard, &write(second, 0, b"c3")).unwrap();
        assert_eq!(shard.store.get(b"c3"), Ok(None), "it was there before");
        assert!(does(&mut shard, &write(second, 1, b"\0")).is_err(), "a row of the table's own");
        let other = Fill::Check { backup: first };
        assert!(does(&mut shard, &other).unwrap_err().to_string().contains("with the same backup"));
        assert!(shard.mode.refusal_while_filling().is_some());
        assert!(does(&mut shard, &Fill::End { backup }).is_err(), "more may come");
        assert!(does(&mut shard, &Fill::Full { attempt: first }).is_err());
        does(&mut shard, &Fill::Full { attempt: second }).unwrap();
        // A third client comes too late to change anything, and gets no error.
        does(&mut shard, &begin(first)).unwrap();
        does(&mut shard, &write(first, 0, b"c4")).unwrap();
        does(&mut shard, &Fill::Full { attempt: first }).unwrap();
        assert_eq!(shard.store.get(b"c4"), Ok(None));
        does(&mut shard, &Fill::End { backup }).unwrap();
        does(&mut shard, &Fill::End { backup }).unwrap();
        assert!(!shard.mode.is_filling());
        assert_eq!(
            shard.store.get(keys::CUT),
            Ok(None),
            "cuts of another cluster mean nothing here"
        );
        assert!(does(&mut shard, &begin(second)).unwrap_err().to_string().contains("been used"));
    }
}
