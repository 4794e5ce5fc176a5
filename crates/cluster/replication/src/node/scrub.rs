//! Removes the bytes of old entries from the log's files.
//!
//! Without this, a quiet node keeps them for ever. Its files never fill, a follower learns late what all replicas
//! have, and the last compacted entry of each group stays for its term.

use std::panic::resume_unwind;

use raft::eraftpb::Entry;
use raft_engine::{Command, LogBatch, env::FileSystem};

use super::RaftNode;
use crate::{Error, Result, group::EntryExt};

/// Key under which the log stores the index and the original hash of the entry whose data secure deletion removed.
const SCRUBBED: &[u8] = b"scrubbed";
/// Size in bytes at which secure deletion ends one log write, and continues with the next group in another.
const BATCH_BYTES: usize = 8 << 20;

impl<F: FileSystem> RaftNode<F> {
    /// Securely deletes old entries: copies what the groups still need to new log files, and deletes all other files.
    ///
    /// First it drops the entries that were committed at the previous call. Those that a replica lacks move to the
    /// files for lagging replicas, which [`RaftNode::review_retention`] drops by age. It keeps entries that are not
    /// checkpointed yet, or that the backup or a replica that fetches a snapshot needs. It returns the groups with such
    /// entries, and the groups that keep entries for lagging replicas beyond the maximum age.
    ///
    /// The disk needs room for twice [`RaftNode::memory_bytes`], because raft-engine panics if the copy fails.
    ///
    /// # Errors
    /// Those of the log. After a failed copy, [`Error::Unsynced`].
    pub fn scrub(&mut self) -> Result<Vec<u64>> {
        if self.stalled.is_some() || self.awaits_write() {
            return Err(Error::Refused("the log cannot be written".into()));
        }
        // This write is never empty, so a disk that refuses writes gives an error before the copy.
        self.compactions.entry(0).or_default();
        self.write()?;
        let mut late = self.groups_with_old_entries();
        self.drop_marked_entries()?;
        // A new thread has no cached block of another log: see `RaftGroup::open`.
        self.guarded(|engine| {
            std::thread::scope(|scope| {
                let copier = std::thread::Builder::new().spawn_scoped(scope, || {
                    engine.purge_manager().must_rewrite_rewrite_queue();
                    engine.purge_manager().must_rewrite_append_queue(None, None);
                })?;
                copier.join().unwrap_or_else(|panic| resume_unwind(panic));
                Ok(())
            })
        })?;
        for (id, group) in &mut self.groups {
            let mark = std::mem::replace(&mut group.scrub_mark, group.reported_index);
            let mut old = group.raw.store().entries.iter().take_while(|entry| entry.index <= mark);
            if old.any(|entry| super::keeping::data_of(entry).is_some()) && !late.contains(id) {
                late.push(*id);
            }
        }
        Ok(late)
    }

    fn drop_marked_entries(&mut self) -> Result<()> {
        let mut groups: Vec<u64> = self.groups.keys().copied().collect();
        while !groups.is_empty() {
            let (mut batch, mut starts) = (LogBatch::default(), Vec::new());
            while batch.approximate_size() < BATCH_BYTES
                && let Some(id) = groups.pop()
            {
                starts.extend(self.put_blank_start(&mut batch, id)?.map(|index| (id, index)));
            }
            self.guarded(|engine| engine.write(&mut batch, true))?;
            for (id, index) in starts {
                self.evict_entries(id, index);
                self.compact_within_limit(id);
            }
        }
        Ok(())
    }

    /// Adds to `batch` a rewrite of a group's stored log, so that it starts with an entry without data. That entry is
    /// the last one committed at the previous secure deletion, or an earlier one if entries are still needed. Returns
    /// its index.
    fn put_blank_start(&self, batch: &mut LogBatch, id: u64) -> Result<Option<u64>> {
        let group = self.groups.get(&id).filter(|g| g.broken.is_none() && g.behind.is_none());
        let Some(group) = group else { return Ok(None) };
        let (log, mark) = (group.raw.store(), group.scrub_mark);
        // Of the first entry that the backup keeps, it needs only the fingerprint.
        let shipped = self.kept.limit(id).saturating_add(1);
        let unneeded = group.compact_index(group.checkpointed, 0, true);
        let index = unneeded.min(mark).min(shipped).max(log.before.0);
        let term =
            if index == log.before.0 { Some(log.before.1) } else { log.at(index).map(|e| e.term) };
        // A log that starts at 1 counts as not compacted.
        let Some(term) = term.filter(|_| (2..=mark).contains(&index)) else { return Ok(None) };
        // Writing an entry drops all later ones, so they follow it.
        let mut entries = vec![Entry { term, index, ..Entry::default() }];
        entries.extend(log.entries.iter().filter(|entry| entry.index > index).cloned());
        batch.add_command(id, Command::Compact { index });
        batch.add_entries::<EntryExt>(id, &entries)?;
        let record = [index, self.fingerprint(id, index)].map(u64::to_le_bytes).concat();
        batch.put(id, SCRUBBED.to_vec(), record)?;
        Ok(Some(index))
    }

    /// The hash of term and data that an entry had before secure deletion removed its data.
    pub(super) fn scrubbed_fingerprint(&self, group: u64, index: u64) -> Option<u64> {
        let record = self.engine.get(group, SCRUBBED)?;
        let fingerprint = record.strip_prefix(&index.to_le_bytes())?;
        fingerprint.try_into().ok().map(u64::from_le_bytes)
    }
}
