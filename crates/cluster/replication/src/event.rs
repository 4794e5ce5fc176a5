//! Events that a group reports to its shard.

use bytes::Bytes;

/// An event that a group reports to its shard. Events come in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEvent {
    /// This replica is now the leader, and has reported every committed entry of earlier terms.
    Leader { term: u64 },
    /// An entry is committed.
    Committed {
        index: u64,
        term: u64,
        /// The proposal's sequence number, if this leader made it in this term and no proposal was refused since. The
        /// proposer then already holds the change in memory. If `None`, the receiver of this event must apply `data`.
        seq: Option<u64>,
        /// The proposed data; empty for Raft's own entries.
        data: Bytes,
    },
    /// Some entries reported as committed are on a majority of disks, but maybe not on this node's. Their changes must
    /// not be written to the database until they are: after a crash, the database would be ahead of the log.
    DiskLag {
        /// Index of the last entry on this node's disk. `None` once the disk has all reported entries again.
        synced: Option<u64>,
    },
    /// A proposal was definitively refused. Later proposals may depend on it, so the group refuses them too
    /// until it leads again. `Lost` and `Leader` follow as soon as the log can be written. Earlier proposals
    /// that are still pending come as `Committed` without `seq`.
    ///
    /// The proposer drops its staged batches, as on `Lost`.
    Refused {
        /// The sequence number of the refused proposal.
        seq: u64,
        reason: String,
    },
    /// Another replica leads, or no leader is known.
    Follows {
        /// Node of the leader; 0 if unknown.
        leader: u64,
    },
    /// This replica lacks entries that the leader no longer has. The caller must copy the data of another replica, as
    /// of `index` or later, and then call [`crate::RaftNode::report_restored`]. Until then the group accepts no further
    /// entries, but it may still commit those that it has.
    Behind {
        /// Lowest log index that the source replica of the copy must have applied.
        index: u64,
        /// Term of the entry at `index`.
        term: u64,
        /// Node of the leader.
        from: u64,
    },
    /// A majority has confirmed that this replica was still the leader when [`crate::RaftNode::confirm`] was called
    /// with this token.
    Confirmed {
        /// The token that was passed to `RaftNode::confirm`. Leadership checks with lower tokens are confirmed too.
        token: u64,
    },
    /// This replica no longer leads. Uncommitted proposals may or may not be committed later.
    Lost,
}
