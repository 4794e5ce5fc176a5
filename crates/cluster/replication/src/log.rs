//! The entries of one group that are not compacted yet, as the storage of raft-rs.

use std::collections::VecDeque;

use protobuf::Message as _;
use raft::{
    GetEntriesContext, RaftState, Storage, StorageError,
    eraftpb::{ConfState, Entry, HardState, Snapshot},
};

use crate::retained::RetainedChunk;

/// Most bytes of entries in one append message. A single entry may be larger.
pub(crate) const APPEND_BYTES: usize = 1 << 20;
/// Approximate memory overhead of a proposal, in bytes.
pub(crate) const PROPOSAL_OVERHEAD: usize = 128;
/// Storage for raft-rs. It keeps all entries since the last compaction in memory. The shard's checkpoints limit their
/// number, and so do the limits for lagging replicas and for backups. Older entries may be retained on disk.
#[derive(Debug, Default)]
pub(crate) struct Log {
    pub(crate) hard_state: HardState,
    pub(crate) conf_state: ConfState,
    /// Index of the last membership change; 0 if the initial members are still the members.
    pub(crate) conf_index: u64,
    /// Index and term of the last compacted entry.
    pub(crate) before: (u64, u64),
    pub(crate) entries: VecDeque<Entry>,
    /// Approximate size of the entries in bytes.
    pub(crate) bytes: usize,
    /// Index that the log of a once-removed replica must reach before it may vote again; see `RaftGroup::may_vote`.
    pub(crate) floor: u64,
    /// Index of the last entry reported as committed. The shard has applied it, or is about to.
    pub(crate) reported: u64,
    /// Compacted entries that are kept on disk for lagging replicas. They are consecutive, and end with the last
    /// compacted entry (`before`).
    pub(crate) retained: VecDeque<RetainedChunk>,
    /// Entries that were read back from disk for a lagging replica, while the leader builds the message that sends
    /// them.
    pub(crate) sending: Vec<Entry>,
}

/// Approximate memory use of an entry, in bytes.
pub(crate) fn cost(entry: &Entry) -> usize {
    entry.data.len() + PROPOSAL_OVERHEAD
}

impl Log {
    pub(crate) fn last(&self) -> u64 {
        self.entries.back().map_or(self.before.0, |e| e.index)
    }

    pub(crate) fn append(&mut self, entries: Vec<Entry>) {
        if let Some(first) = entries.first() {
            // A new leader's entries replace uncommitted ones.
            while self.entries.back().is_some_and(|e| e.index >= first.index) {
                if let Some(entry) = self.entries.pop_back() {
                    self.bytes -= cost(&entry);
                }
            }
        }
        self.bytes += entries.iter().map(cost).sum::<usize>();
        self.entries.extend(entries);
    }

    pub(crate) fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    pub(crate) fn set_commit(&mut self, commit: u64) {
        self.hard_state.commit = commit;
    }

    /// Index and term of the entry just before the oldest one that the log still has, in memory or on disk for lagging
    /// replicas.
    pub(crate) fn start(&self) -> (u64, u64) {
        self.retained.front().map_or(self.before, |chunk| chunk.before)
    }

    pub(crate) fn chunk_with(&self, index: u64) -> Option<&RetainedChunk> {
        let chunk = self.retained.get(self.retained.partition_point(|chunk| chunk.last.0 < index));
        chunk.filter(|chunk| chunk.before.0 < index)
    }

    /// The size in bytes of each chunk of entries that is kept on disk for lagging replicas and reaches beyond `index`.
    pub(crate) fn retained_sizes_after(&self, index: u64) -> impl Iterator<Item = u64> {
        let first = self.retained.partition_point(|chunk| chunk.last.0 <= index);
        self.retained.range(first..).map(RetainedChunk::bytes)
    }

    /// Returns the next entries to move to disk: the oldest in memory, up to `index`, that share a term and fit into
    /// one message.
    pub(crate) fn next_chunk(&self, index: u64) -> Vec<Entry> {
        let (term, mut bytes) = (self.entries.front().map(|entry| entry.term), 0);
        let fits = |entry: &&Entry| {
            let is_first = bytes == 0;
            bytes += cost(entry);
            entry.index <= index && Some(entry.term) == term && (is_first || bytes <= APPEND_BYTES)
        };
        self.entries.iter().take_while(fits).cloned().collect()
    }

    /// Drops the oldest entries from memory, and records `chunk` as their copy on disk for lagging replicas.
    pub(crate) fn retain(&mut self, chunk: RetainedChunk) {
        self.drop_from_memory(chunk.last.0);
        self.retained.push_back(chunk);
    }

    /// Drops the chunks of entries kept on disk for lagging replicas, if they end at `index` or earlier.
    pub(crate) fn release(&mut self, index: u64) {
        let count = self.retained.partition_point(|chunk| chunk.last.0 <= index);
        self.retained.drain(..count);
    }

    /// Drops entries up to `index` from memory. If that drops any, it also drops all entries retained on disk.
    pub(crate) fn compact(&mut self, index: u64) {
        if index > self.before.0 {
            self.retained.clear();
        }
        self.drop_from_memory(index);
    }

    fn drop_from_memory(&mut self, index: u64) {
        while self.entries.front().is_some_and(|e| e.index <= index) {
            if let Some(e) = self.entries.pop_front() {
                self.bytes -= cost(&e);
                self.before = (e.index, e.term);
            }
        }
    }

    /// The lowest index up to which the log must be compacted so that at most `bytes` of entries stay in memory.
    pub(crate) fn index_with(&self, bytes: usize) -> u64 {
        let (mut left, mut index) = (self.bytes, self.before.0);
        for entry in &self.entries {
            if left <= bytes {
                break;
            }
            left -= cost(entry);
            index = entry.index;
        }
        index
    }

    /// Approximate size of the entries in memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn set_reported(&mut self, index: u64) {
        self.reported = index;
    }

    /// Sets the membership as of the entry at `index`.
    pub(crate) fn set_members(&mut self, conf_state: ConfState, index: u64) {
        self.conf_state = conf_state;
        self.conf_index = index;
    }

    pub(crate) fn conf_index(&self) -> u64 {
        self.conf_index
    }

    /// The stored entries after `from`, up to `to`.
    pub(crate) fn between(&self, from: u64, to: u64) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(move |e| from < e.index && e.index <= to)
    }

    /// Replaces all entries with a snapshot at `index` and `term`.
    pub(crate) fn restore(&mut self, index: u64, term: u64, conf_state: ConfState) {
        self.set_members(conf_state, index);
        self.entries.clear();
        self.retained.clear();
        self.bytes = 0;
        self.before = (index, term);
        self.reported = index;
        self.hard_state.commit = self.hard_state.commit.max(index);
    }

    pub(crate) fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    pub(crate) fn conf_state(&self) -> &ConfState {
        &self.conf_state
    }

    pub(crate) fn at(&self, index: u64) -> Option<&Entry> {
        let n = index.checked_sub(self.before.0 + 1)?;
        self.entries.get(usize::try_from(n).ok()?)
    }
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if self.start().0 < low && low <= self.before.0 && context.can_async() {
            // `node/retention.rs` decides when to read the disk. Until then, the follower gets empty appends, whose
            // replies show where its log ends.
            return Ok(self
                .sending
                .iter()
                .filter(|e| (low..high).contains(&e.index))
                .cloned()
                .collect());
        }
        if low <= self.before.0 {
            return Err(StorageError::Compacted.into());
        }
        if high > self.last() + 1 {
            return Err(StorageError::Unavailable.into());
        }
        let max = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0u64;
        let mut found = Vec::new();
        for entry in (low..high).filter_map(|i| self.at(i)) {
            if max < u64::MAX {
                size = size.saturating_add(u64::from(entry.compute_size()));
                if !found.is_empty() && size > max {
                    break;
                }
            }
            found.push(entry.clone());
        }
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.start().0 {
            return Ok(self.start().1);
        }
        if index <= self.before.0 {
            let term = self.chunk_with(index).map(|chunk| chunk.last.1);
            return term.ok_or_else(|| StorageError::Compacted.into());
        }
        self.at(index).map(|e| e.term).ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.start().0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Returns a snapshot that has only an index, a term and the membership. Its receiver fetches the shard's data
    /// separately.
    fn snapshot(&self, at_least: u64, _: u64) -> raft::Result<Snapshot> {
        // The membership may have been written before the rows.
        if self.reported < at_least.max(self.conf_index).max(1) {
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        let mut snapshot = Snapshot::default();
        let meta = snapshot.mut_metadata();
        meta.index = self.reported;
        meta.term = self.term(self.reported)?;
        meta.set_conf_state(self.conf_state.clone());
        Ok(snapshot)
    }
}
