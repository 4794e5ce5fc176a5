//! Events that a group reports to its shard.

use bytes::Bytes;

/// An event that a group reports to its shard. Events come in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEvent {
    /// This replica leads, and has reported every entry of earlier terms.
    Leader { term: u64 },
    /// An entry is committed.
    Committed {
        index: u64,
        term: u64,
        /// The proposal's number, if this leader made it in this term and no proposal was refused since. Then
        /// the proposer has it staged. Otherwise the proposer applies `data`.
        seq: Option<u64>,
        /// The proposed data; empty for Raft's own entries.
        data: Bytes,
    },
    /// Committed entries are on a majority of disks, but maybe not on this one. Their rows must not reach the store
    /// first: after a crash, the log would lack entries that the rows have.
    DiskLag {
        /// The last entry on this disk. None if the disk has all reported entries again.
        synced: Option<u64>,
    },
    /// A proposal was definitively refused. Later proposals may depend on it, so the group refuses them too
    /// until it leads again. `Lost` and `Leader` follow as soon as the log can be written. Earlier proposals
    /// that are still pending come as `Committed` without `seq`.
    ///
    /// The proposer drops its staged batches, as on `Lost`.
    Refused {
        /// The proposal's number.
        seq: u64,
        reason: String,
    },
    /// Another replica leads, or no leader is known.
    Follows {
        /// Node of the leader; 0 if unknown.
        leader: u64,
    },
    /// This replica lacks entries that the leader no longer has. The caller must copy the rows of another
    /// replica, as of `index` or later, and then call [`crate::RaftNode::restored`]. Until then the group
    /// accepts no further entries, but it may still commit those that it has.
    Behind {
        /// Index that the other replica must have applied.
        index: u64,
        /// Term of the entry at `index`.
        term: u64,
        /// Node of the leader.
        from: u64,
    },
    /// This replica still led when [`crate::RaftNode::confirm`] was called with this token. A majority has
    /// confirmed it since.
    Confirmed {
        /// The token. It also confirms all lower ones.
        token: u64,
    },
    /// This replica no longer leads. Uncommitted proposals may or may not be committed later.
    Lost,
}
