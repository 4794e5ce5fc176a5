//! Retains on disk the entries that lagging replicas need and that do not fit into memory, and sends them.
//!
//! Followers retain them too, so a new leader can send them. A group gives up its lagging replicas when the files reach
//! their limit, when a copy has become cheaper, or when the entries are too old. Those replicas copy rows when they return.

use std::{collections::BTreeMap, time::Duration};

use everspan_base::incarnation::node_of;
use raft::{ProgressState, StateRole};
use raft_engine::env::FileSystem;
use tracing::warn;

use super::RaftNode;
use crate::{
    group::RaftGroup,
    lag_age::{LagSample, LagVerdict},
    retained::RetainedChunk,
};

/// Maximum number of unacknowledged chunks of log entries sent from disk to one lagging node. This bounds the memory of
/// a catch-up, and the disk reads of one poll.
const CHUNKS_IN_FLIGHT: usize = 4;
/// Ticks before an unacknowledged chunk of entries is sent to a lagging node again. A node drops chunks while its
/// checkpoints lag.
const RESEND_TICKS: usize = 5;
/// Ticks between a leader's announcements of the index up to which all replicas have the entries.
const ANNOUNCE_TICKS: usize = 10;

/// A lagging replica must lack more than this many bytes of entries before a copy of the shard is preferred to them. A
/// copy has fixed costs, and its size is an estimate.
const COPY_THRESHOLD_MIN: u64 = 16 << 20;
/// A new file of entries for lagging replicas is started each time that their maximum age, divided by this number, has
/// passed.
const FILE_AGE_DIVISOR: u32 = 18;

/// The current time and the limits by which [`RaftNode::review_retention`] drops entries kept for lagging replicas.
#[derive(Clone, Debug)]
pub struct RetentionReview {
    /// The current time, on a monotonic clock.
    pub now: Duration,
    /// How long entries are kept for a replica that does not fetch them.
    pub age_max: Duration,
    /// The approximate size of a full copy of each group's data, in bytes. A group that is not listed never drops
    /// entries in favor of a copy.
    pub copy_bytes: BTreeMap<u64, u64>,
}

/// A deliberate bug. Only the simulator plants one, to prove that its checks find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetentionBug {
    /// Entries sent from disk to a lagging replica lose their data.
    LoseData,
    /// Entries kept on disk for a lagging replica are never sent.
    NeverSend,
    /// A shard copy that was postponed, because the node ran too many, never begins.
    NeverAdmit,
}

impl RaftGroup {
    /// The index up to which no replica needs entries. It includes the previous leader's announcement, because a new
    /// leader does not know the progress of unreachable replicas.
    fn unneeded_index(&self) -> u64 {
        self.shared_index().max(self.announced_shared)
    }

    fn give_up_lagging(&mut self, group: u64, reason: &str) {
        warn!(
            group,
            reason, "log entries for a lagging replica were dropped, so it must copy its shard"
        );
        self.given_up_at = self.raw.store().before.0.max(self.unneeded_index().saturating_add(1));
        self.raw.mut_store().retained.clear();
    }
}

impl<F: FileSystem> RaftNode<F> {
    /// Sets how much disk space the entries kept for lagging replicas may take, in bytes. The default is 0.
    pub fn set_retained_bytes_max(&mut self, bytes: u64) {
        self.retained.bytes_max = bytes;
        self.enforce_retention_limit();
    }

    /// The disk space that the entries kept for lagging replicas take, in bytes.
    #[must_use]
    pub fn retained_bytes(&self) -> u64 {
        self.retained.bytes()
    }

    /// Enables a deliberate bug, so that the simulator can prove that its checks find it.
    pub fn plant_bug(&mut self, bug: RetentionBug) {
        self.bug = Some(bug);
    }

    /// Removes a group's entries up to `index` from memory, and moves to disk those that a lagging replica needs.
    pub(super) fn evict_entries(&mut self, id: u64, index: u64) {
        while let Some(group) = self.groups.get_mut(&id) {
            let unneeded = group.unneeded_index();
            let is_awaited = unneeded >= group.given_up_at || !group.fetching.is_empty();
            let retains = is_awaited && self.retained.bytes_max > 0;
            let log = group.raw.mut_store();
            log.release(unneeded);
            log.compact(if retains { index.min(unneeded) } else { index });
            let entries = log.next_chunk(index);
            if entries.is_empty() {
                return;
            }
            match self.retained.write(log.before, entries) {
                Ok(chunk) => log.retain(chunk),
                Err(error) => {
                    log.compact(index);
                    group.give_up_lagging(id, &error.to_string());
                }
            }
            self.enforce_retention_limit();
        }
    }

    /// Drops groups' entries for lagging replicas, oldest first, until the files fit their disk limit. Groups with a
    /// running shard copy come last, because the copy would have to start again.
    fn enforce_retention_limit(&mut self) {
        while self.retained.bytes() > self.retained.bytes_max {
            let ranked = self.groups.iter_mut().filter_map(|(id, group)| {
                let oldest = group.raw.store().retained.front()?.file_number();
                Some(((!group.copying.is_empty(), oldest), *id, group))
            });
            let Some((_, id, group)) = ranked.min_by_key(|(rank, ..)| *rank) else { return };
            group.give_up_lagging(
                id,
                "they exceed cluster.lag_disk_bytes_max, or their share of the disk",
            );
        }
    }

    /// Drops the entries kept on disk for lagging replicas if they are too old, or exceed twice the size of a copy of
    /// their shard. Call it every few seconds.
    ///
    /// A group with a running shard copy keeps its entries, because the copy would have to start again.
    pub fn review_retention(&mut self, review: &RetentionReview) {
        self.retained.rotate_every(review.now, review.age_max / FILE_AGE_DIVISOR);
        for (id, group) in &mut self.groups {
            let shared_index = group.unneeded_index();
            let missing_bytes: u64 = group.raw.store().retained_sizes_after(shared_index).sum();
            let sample = LagSample {
                shared_index,
                is_lagging: shared_index < group.checkpointed,
                has_retained: missing_bytes > 0,
            };
            group.lag_age.observe(review.now, review.age_max, sample);
            if !group.fetching.is_empty() {
                continue;
            }
            let copy_bytes = review.copy_bytes.get(id).copied().unwrap_or(u64::MAX);
            if missing_bytes > copy_bytes.saturating_mul(2).max(COPY_THRESHOLD_MIN) {
                group
                    .give_up_lagging(*id, "a copy of the shard is smaller than the missed changes");
            } else if group.lag_age.verdict == LagVerdict::Expired {
                group
                    .give_up_lagging(*id, "they may contain deleted data, and are too old to keep");
            }
        }
    }

    /// The groups that keep entries on disk beyond the maximum age, for a replica that is copying its shard or catching
    /// up.
    pub(super) fn groups_with_old_entries(&self) -> Vec<u64> {
        let is_old = |group: &RaftGroup| {
            group.lag_age.verdict != LagVerdict::Recent && !group.raw.store().retained.is_empty()
        };
        self.groups.iter().filter(|(_, group)| is_old(group)).map(|(id, _)| *id).collect()
    }

    /// If this replica leads, tells the followers the index up to which all replicas have the entries.
    pub(super) fn announce_shared_index(&mut self, id: u64) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        if group.has_peers() && group.raw.raft.state == StateRole::Leader {
            let shared = group.shared_index();
            let others = group.raw.raft.prs().iter().filter(|(other, _)| **other != self.id);
            self.shared_indexes.extend(others.map(|(other, _)| (node_of(*other), id, shared)));
            self.receive_shared_index(id, shared);
        }
    }

    /// Frees the entries that lagging replicas have received. An idle group has no checkpoint that would do it.
    pub(super) fn release_received_entries(&mut self) {
        if !self.ticks.is_multiple_of(ANNOUNCE_TICKS) {
            return;
        }
        let (share, _) = self.lag_share();
        let has_advanced = |group: &RaftGroup| {
            // Without news, the followers of a busy group would retain entries that all replicas have.
            let is_useful =
                group.announced_shared < group.checkpointed || group.raw.store().bytes() > share;
            is_useful && group.announced_shared < group.shared_index()
        };
        let advanced = self.awake.iter().filter(|id| self.groups.get(id).is_some_and(has_advanced));
        for id in advanced.copied().collect::<Vec<_>>() {
            self.announce_shared_index(id);
        }
    }

    /// Sends each lagging follower the next chunk of entries from disk, once it has acknowledged all earlier entries.
    pub(super) fn send_retained(&mut self) {
        if self.retained.bytes() == 0 || self.bug == Some(RetentionBug::NeverSend) {
            return;
        }
        let (mut in_flight, mut ready) = (BTreeMap::<u64, usize>::new(), Vec::new());
        for id in &self.awake {
            let Some(group) = self.groups.get(id) else { continue };
            let (raft, log) = (&group.raw.raft, group.raw.store());
            // A new leader may need this follower to commit its first entry.
            let may_send =
                raft.state == StateRole::Leader && (self.writing.is_none() || group.leads());
            if !may_send || group.broken.is_some() || group.is_silent {
                continue;
            }
            for to in group.answered.keys() {
                let Some(progress) = raft.prs().get(*to) else { continue };
                let next = progress.matched + 1;
                if progress.state == ProgressState::Snapshot || log.chunk_with(next).is_none() {
                    continue;
                }
                let (sent, sent_at) = group.sent_retained.get(to).copied().unwrap_or_default();
                if progress.next_idx == next
                    && (sent != next || self.ticks >= sent_at + RESEND_TICKS)
                {
                    ready.push((sent_at, *id, *to, next));
                } else if sent == next {
                    *in_flight.entry(*to).or_default() += 1;
                }
            }
        }
        ready.sort_unstable();
        for (_, id, to, next) in ready {
            let count = in_flight.entry(to).or_default();
            if *count < CHUNKS_IN_FLIGHT {
                *count += 1;
                self.send_chunk(id, to, next);
            }
        }
    }

    fn send_chunk(&mut self, id: u64, to: u64, next: u64) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        let mut entries = match group.raw.store().chunk_with(next).map(RetainedChunk::read) {
            Some(Ok(entries)) => entries,
            Some(Err(error)) => return group.give_up_lagging(id, &error.to_string()),
            None => return,
        };
        if self.bug == Some(RetentionBug::LoseData) {
            entries.iter_mut().for_each(|entry| entry.data.clear());
        }
        // While it probes, raft-rs does not record what it has sent.
        if let Some(progress) = group.raw.raft.mut_prs().get_mut(to) {
            progress.become_replicate();
        }
        group.raw.mut_store().sending = entries;
        group.raw.raft.send_append(to);
        group.raw.mut_store().sending = Vec::new();
        group.sent_retained.insert(to, (next, self.ticks));
        self.touched.insert(id);
    }
}
