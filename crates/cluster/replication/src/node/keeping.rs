//! Keeps committed entries for a continuous backup until it has shipped them, and reads them.
//!
//! Group 0 keeps none. If the node exceeds its limit, the groups that keep the most bytes drop their entries.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType};
use raft_engine::env::FileSystem;

use super::RaftNode;
use crate::{
    log::{Log, cost},
    members::Votes,
};

/// Maximum number of entries in one read, so that it does not delay the log's writes.
const READ_ENTRIES_MAX: usize = 16_384;

/// Tracks the log entries that a node's groups keep in memory for the continuous backup.
#[derive(Debug)]
pub(crate) struct KeptEntries {
    /// Maximum bytes of entries that all groups together keep for the backup; 0 without a backup.
    bytes_max: usize,
    /// For each group: the index of the first entry that it keeps for the backup. A group that is not listed keeps all
    /// entries.
    from: BTreeMap<u64, u64>,
    /// For each group: bytes of entries that only the backup needs, as of its last compaction.
    bytes: BTreeMap<u64, usize>,
    total_bytes: usize,
}

impl KeptEntries {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let (from, bytes) = (BTreeMap::new(), BTreeMap::new());
        Self { bytes_max, from, bytes, total_bytes: 0 }
    }

    /// The highest index up to which a group's log may be compacted without dropping entries that the backup needs.
    pub(super) fn limit(&self, group: u64) -> u64 {
        if self.bytes_max == 0 || group == 0 {
            return u64::MAX;
        }
        self.from.get(&group).map_or(0, |from| from.saturating_sub(1))
    }

    pub(crate) fn record_bytes(&mut self, group: u64, bytes: usize) {
        let before =
            if bytes == 0 { self.bytes.remove(&group) } else { self.bytes.insert(group, bytes) };
        self.total_bytes = self.total_bytes + bytes - before.unwrap_or(0);
    }

    /// The group that keeps the most bytes of entries for the backup, if all groups together exceed their limit. That
    /// group must drop its entries next.
    fn excess(&self) -> Option<u64> {
        if self.total_bytes <= self.bytes_max {
            return None;
        }
        self.bytes.iter().max_by_key(|(_, bytes)| **bytes).map(|(group, _)| *group)
    }
}

/// The range of committed entries that one replica's log has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogExtent {
    pub group: u64,
    /// The replica's term.
    pub term: u64,
    /// The voters, if this replica leads.
    pub votes: Option<Votes>,
    /// The log has all entries after this index.
    pub first: u64,
    /// Index of the last committed entry.
    pub last: u64,
    /// Index of the last committed entry with data, or `first` if the log has none.
    pub changed_at: u64,
    /// Hash of the term and data of the first entry that the group keeps for the backup; 0 if unknown.
    pub kept_fingerprint: u64,
}

/// Consecutive committed entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryRange {
    /// Hash of the term and data of the entry just before the range; 0 if unknown.
    pub after_fingerprint: u64,
    /// Index of the last entry in the range.
    pub last: u64,
    /// The proposed data of the entries, in order. Raft's own entries have none, and are left out.
    pub data: Vec<Bytes>,
}

/// Why a replica cannot return a range of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MissingEntries {
    /// The requested entries are gone: the log is compacted up to `first`.
    #[error("the log no longer has the entries up to {first}")]
    Gone { first: u64 },
    /// The requested entries are not known to be committed yet: the replica knows of commits up to `reached` only.
    #[error("the log has only reached entry {reached}")]
    NotYet { reached: u64 },
    /// The group has no replica on this node.
    #[error("this node has no replica")]
    NoReplica,
}

/// The proposed data of an entry. Raft's own entries have none.
pub(super) fn data_of(entry: &Entry) -> Option<&Bytes> {
    (entry.entry_type == EntryType::EntryNormal && !entry.data.is_empty()).then_some(&entry.data)
}

fn fingerprint(log: &Log, index: u64) -> Option<u64> {
    let entry = log.at(index).filter(|_| index <= log.reported);
    entry.map(|entry| {
        let sum = data_of(entry).map_or(0, |data| crc32fast::hash(data));
        (entry.term << 32 | u64::from(sum)).max(1)
    })
}

impl<F: FileSystem> RaftNode<F> {
    /// Keeps a group's entries from `index` on for the backup, and allows the earlier ones to be compacted.
    pub fn keep_from(&mut self, group: u64, index: u64) {
        if self.kept.bytes_max > 0 && self.kept.from.insert(group, index) != Some(index) {
            self.compact_within_limit(group);
        }
    }

    /// Bytes of entries that only the backup needs.
    #[must_use]
    pub fn kept_bytes(&self) -> usize {
        self.kept.total_bytes
    }

    /// Compacts a group as far as its checkpoint, its peers and the backup allow. If the backup's entries exceed their
    /// limit, it drops those of the largest groups.
    pub(crate) fn compact_within_limit(&mut self, group: u64) {
        self.compact_unneeded(group, self.kept.limit(group));
        while let Some(largest) = self.kept.excess() {
            self.compact_unneeded(largest, u64::MAX);
        }
    }

    /// Compacts the entries that are checkpointed and that no peer needs, but only up to `limit`. Counts those beyond
    /// `limit` as kept for the backup.
    fn compact_unneeded(&mut self, group: u64, limit: u64) {
        let (share, is_room) = self.lag_share();
        let Some(opened) = self.groups.get_mut(&group) else {
            return self.kept.record_bytes(group, 0);
        };
        let unneeded = opened.compact_index(opened.checkpointed, share, is_room);
        let index = unneeded.min(limit);
        if index > 0 && index >= opened.raw.store().before.0 {
            self.evict_entries(group, index);
            self.compactions.insert(group, index);
        }
        let Some(log) = self.groups.get(&group).map(|opened| opened.raw.store()) else { return };
        let needed = log.entries.iter().rev().take_while(|entry| entry.index > unneeded);
        let kept = if index < unneeded { log.bytes - needed.map(cost).sum::<usize>() } else { 0 };
        self.kept.record_bytes(group, kept);
    }

    /// The range of committed entries of each working replica on this node. The call wakes no idle (sleeping) group.
    #[must_use]
    pub fn extents(&self) -> Vec<LogExtent> {
        let working = self.groups.iter().filter(|(_, group)| group.broken.is_none());
        let extents = working.map(|(id, group)| {
            let (log, last) = (group.raw.store(), group.reported_index);
            let mut committed = log.entries.iter().rev().skip_while(|entry| entry.index > last);
            let changed = committed.find(|entry| data_of(entry).is_some());
            LogExtent {
                group: *id,
                term: group.raw.raft.term,
                votes: group.leads().then(|| Votes::by_node(log.conf_state(), &self.witness)),
                first: log.before.0,
                last,
                changed_at: changed.map_or(log.before.0, |entry| entry.index),
                kept_fingerprint: self
                    .kept
                    .from
                    .get(id)
                    .map_or(0, |from| self.fingerprint(*id, *from)),
            }
        });
        extents.collect()
    }

    /// Identifies a committed entry by its term and a checksum of its data, on all replicas alike; 0 if the log does
    /// not have it.
    #[must_use]
    pub fn fingerprint(&self, group: u64, index: u64) -> u64 {
        let found = self.groups.get(&group).and_then(|group| fingerprint(group.raw.store(), index));
        found.or_else(|| self.scrubbed_fingerprint(group, index)).unwrap_or(0)
    }

    /// Returns a prefix of the committed entries `after + 1..=last`. The prefix ends with the entry that brings its
    /// size to `bytes_max`, or earlier if there are too many entries.
    ///
    /// # Errors
    /// If the log does not have the whole range as committed.
    pub fn read_entries(
        &self,
        group: u64,
        (after, last): (u64, u64),
        bytes_max: usize,
    ) -> Result<EntryRange, MissingEntries> {
        let opened = self.groups.get(&group).ok_or(MissingEntries::NoReplica)?;
        let (log, reached) = (opened.raw.store(), opened.reported_index);
        if after < log.before.0 {
            return Err(MissingEntries::Gone { first: log.before.0 });
        }
        if last > reached {
            return Err(MissingEntries::NotYet { reached });
        }
        let after_fingerprint = self.fingerprint(group, after);
        let mut range = EntryRange { after_fingerprint, last: after, data: Vec::new() };
        let mut bytes = 0;
        while range.last < last && range.data.len() < READ_ENTRIES_MAX && bytes < bytes_max.max(1) {
            let entry = log.at(range.last + 1).ok_or(MissingEntries::NotYet { reached })?;
            range.last = entry.index;
            if let Some(data) = data_of(entry) {
                bytes += data.len();
                range.data.push(data.clone());
            }
        }
        Ok(range)
    }
}
