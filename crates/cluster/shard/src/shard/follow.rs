//! Freezes and thaws a shard, and writes the rows of the primary cluster into a frozen one. A *follower* is the node
//! that sends those rows.
//!
//! Each batch of a follower has whole entries of the other cluster's log, and is one entry here. So reads between two
//! batches see whole runs. The shard derives its totals and its extra index from the batch, as it does from a decision.

use std::collections::BTreeMap;

use bytes::Bytes;
use everspan_execution::State;
use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId, SlotMap, Time, Usage};
use everspan_visibility::{self as visibility, Record};
use serde::{Deserialize, Serialize};

use crate::{
    mode::freezing::Freezing,
    rows::{keys, unreadable},
    shard::Shard,
    slots::{PostingMap, SlotRecord},
    usage::of_head,
};

/// Most rows that one step deletes when a standby's shard is emptied before a refill.
const WIPE_STEP: usize = 4_096;
/// A key that sorts after all keys of a shard.
const END: &[u8] = &[u8::MAX];

/// A step of applying the primary's backup to a shard of a standby. Every step is idempotent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum FollowStep {
    /// Only reports the shard's progress, and changes no row of a run.
    Position,
    /// Begins to delete all rows. The shard is unreadable until the next [`FollowStep::Mark`].
    BeginWipe,
    /// Deletes the next rows while the shard is being emptied. The step that deletes the last row also writes
    /// `first_rows`, an encoded batch.
    Wipe { first_rows: Bytes },
    Rows {
        /// The number of the backup manifest that the rows belong to; 0 for a snapshot.
        manifest: u64,
        /// The number of this batch of rows within its backup manifest, from 0.
        part: u64,
        /// The primary's rows, as an encoded `Batch`.
        rows: Bytes,
    },
    /// Records that the shard has all rows of this backup manifest.
    Mark { manifest: u64 },
    /// The standby is about to be promoted, and may lack the primary's last changes. Unlike other steps, any node may
    /// send this one.
    Rewind,
}

/// How far a standby's shard has applied the primary's backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardProgress {
    /// The number of the last backup manifest that is completely applied. None if the shard has never followed a
    /// primary, or is not refilled yet after being emptied.
    pub manifest: Option<u64>,
    /// The last committed entry of the shard's own log, before this step.
    pub index: u64,
    /// True if [`FollowStep::Wipe`] has more to delete.
    pub is_wiping: bool,
}

/// The rows that give a shard the initial hash slots and message routes that it had in a cluster created with `founded`
/// shards. Rows from that cluster's backup may replace them.
#[must_use]
pub fn initial_rows(shard: ShardId, founded: u32) -> Batch {
    let map = SlotMap::initial(founded);
    let mut batch = Batch::default();
    let slots = SlotRecord { slots: map.slots(shard), ..SlotRecord::default() };
    batch.put(keys::SLOT_RECORD, slots.to_bytes());
    batch.put(keys::POSTING, PostingMap::new(map).to_bytes());
    batch
}

impl Shard {
    /// Handles a step from the node that sends the primary's backup to this standby (the *follower*), and returns the
    /// rows to write.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the shard is not frozen, has a later follower, or the step is out of order.
    /// `INVALID_ARGUMENT` for invalid rows.
    pub(crate) fn follow(&mut self, now: Time, follower: u64, step: &FollowStep) -> Result<Batch> {
        let id = self.id;
        let refuse = |what: &str| Err(Error::FailedPrecondition(format!("shard {id} {what}")));
        if !self.mode.freezing.is_frozen || self.mode.is_filling() {
            return refuse("is not part of a standby");
        }
        let follower =
            if *step == FollowStep::Rewind { self.mode.freezing.follower } else { follower };
        if follower < self.mode.freezing.follower {
            return refuse("now receives the primary's changes through another node");
        }
        let mut next = Freezing { follower, ..self.mode.freezing.clone() };
        // A later follower repeats an unfinished manifest from its start, since it may cut the rows into other parts.
        if follower > self.mode.freezing.follower && next.applying.take().is_some() {
            next.is_torn = true;
        }
        let mut batch = Batch::default();
        match step {
            FollowStep::Position => {}
            FollowStep::Rewind => {
                self.wait_checks.rewind(&self.store, now)?;
                self.wait_checks.write_rewind(&mut self.gates, &mut batch);
            }
            FollowStep::BeginWipe => {
                // Keys that begin with 0 belong to the table itself.
                next.wiping = Some(Bytes::from_static(&[1]));
                (next.marked, next.applying, next.is_torn) = (None, None, true);
            }
            FollowStep::Wipe { first_rows } => {
                if let Some(from) = &next.wiping {
                    (batch, next.wiping) = self.wipe_some(from, first_rows)?;
                }
            }
            _ if next.wiping.is_some() => return refuse("is being wiped"),
            FollowStep::Rows { manifest, part, rows } => {
                let (last, parts) = next.applying.unwrap_or_default();
                if next.marked >= Some(*manifest) || (*manifest, *part) < (last, parts) {
                    return Ok(self.mode.record_following(next, batch));
                }
                let is_same = *manifest == last;
                if *part != if is_same { parts } else { 0 } {
                    return refuse(&format!("lacks parts before {part} of manifest {manifest}"));
                }
                batch = self.followed_rows(rows)?;
                // The parts of a later manifest may repeat changes that are older than the rows.
                next.is_torn |= !is_same && next.applying.is_some();
                next.applying = Some((*manifest, part + 1));
            }
            FollowStep::Mark { manifest } if next.marked >= Some(*manifest) => {}
            FollowStep::Mark { manifest } => {
                if next.applying.is_some_and(|(last, _)| last > *manifest) {
                    return refuse(&format!("has records of a later manifest than {manifest}"));
                }
                (next.marked, next.applying, next.is_torn) = (Some(*manifest), None, false);
            }
        }
        Ok(self.mode.record_following(next, batch))
    }

    /// How far the shard has applied the primary's backup, including uncommitted changes.
    pub(crate) fn progress(&self) -> ShardProgress {
        let (manifest, is_wiping) =
            (self.mode.freezing.marked, self.mode.freezing.wiping.is_some());
        ShardProgress { manifest, index: self.store.table.applied(), is_wiping }
    }

    /// Returns a batch that deletes the next rows of a standby's shard that is being emptied, and the key at which to
    /// continue.
    fn wipe_some(&self, from: &[u8], first_rows: &Bytes) -> Result<(Batch, Option<Bytes>)> {
        let is_refillable = self.store.is_refillable();
        let (found, mut next) = match self.store.scan_part(from, END, WIPE_STEP) {
            Ok(part) => (part.rows.into_iter().map(|(key, _)| key).collect(), part.next),
            Err(Error::Damaged(_)) if is_refillable => self.keys_despite_damage(from)?,
            Err(error) => return Err(error),
        };
        let is_deleted = |key: &Bytes| {
            !keys::is_of_cluster(key) || matches!(self.store.get(key), Err(Error::Damaged(_)))
        };
        let mut batch = Batch::default();
        batch.ops.extend(found.into_iter().filter(is_deleted).map(|key| (key, None)));
        if next.is_none() && is_refillable && from != END {
            // The replica ends a repair before the last step.
            next = Some(Bytes::from_static(END));
        }
        if next.is_none() {
            batch.merge(super::restore::rows_of(first_rows)?);
        }
        Ok((batch, next))
    }

    /// Reads the next keys to delete from a shard that is being emptied, and the key at which to continue. Rebuilds the
    /// database if a key or a page is damaged.
    fn keys_despite_damage(&self, from: &[u8]) -> Result<(Vec<Bytes>, Option<Bytes>)> {
        let (mut found, mut from) = (Vec::new(), from.to_vec());
        while found.len() < WIPE_STEP {
            let first = || self.store.table.first_key(&from, END, false);
            let key = first()
                .or_else(|_| self.store.table.drop_damaged_keys(&from, END).and_then(|()| first()));
            let Some(key) = key.map_err(unreadable)? else { return Ok((found, None)) };
            from = [&key[..], &[0]].concat();
            found.push(key);
        }
        Ok((found, Some(from.into())))
    }

    /// True if a standby's shard has deleted all its rows for a refill, and only the last step of emptying it is left.
    pub(crate) fn is_wiped(&self) -> bool {
        self.mode.freezing.wiping.as_deref() == Some(END)
    }

    /// Decodes a batch of the primary's rows, and updates the visibility counts, indexes and namespace usage for it.
    fn followed_rows(&mut self, raw: &Bytes) -> Result<Batch> {
        let ops = super::restore::rows_of(raw)?.ops.into_iter();
        // The other cluster's totals are of another epoch.
        let rows: BTreeMap<Bytes, Option<Bytes>> =
            ops.filter(|(key, _)| !keys::is_usage(key)).collect();
        let (head, mut records, mut heads) = (State::head_row(), Vec::new(), Vec::new());
        for (key, new) in &rows {
            if visibility::is_record_key(keys::VISIBILITY, key) {
                let read = |raw: Option<&[u8]>| raw.map(Record::from_bytes).transpose();
                records.push((read(self.store.get(key)?.as_deref())?, read(new.as_deref())?));
            } else if keys::row_in_run(key) == Some(head.as_slice()) {
                let read = |raw: Option<&[u8]>| {
                    let info = raw.map(|raw| State::head_of(&head, raw)).transpose();
                    info.map_err(|e| Error::invalid(format!("records of a backup: {e}")))
                };
                heads.push((read(self.store.get(key)?.as_deref())?, read(new.as_deref())?));
            }
        }
        // Nothing fails from here on.
        for (old, new) in &records {
            self.store.lists.record_change(old.as_ref(), new.as_ref());
        }
        for (old, new) in &heads {
            if let Some(head) = old {
                self.summaries.usage.record(
                    head.namespace,
                    head.run_id,
                    of_head(head),
                    Usage::default(),
                );
            }
            if let Some(head) = new {
                self.summaries.usage.record(
                    head.namespace,
                    head.run_id,
                    Usage::default(),
                    of_head(head),
                );
            }
        }
        let mut batch = Batch::default();
        batch.ops.extend(rows);
        Ok(batch)
    }
}
