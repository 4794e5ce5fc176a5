//! Raft groups over one shared log: they take proposals and return committed entries.
//!
//! What lives here:
//! - [`RaftNode`] has the groups of one node, with raft-rs inside and one raft-engine log under all of them.
//!   `propose` and `poll` drive it. `node.rs` handles calls from this node, `node/replicas.rs` messages from
//!   other replicas, and `node/poll.rs` writes and reports.
//! - [`LogAction`] lists the requests of a shard's replica to its group.
//! - [`Runner`] is the thread that drives it. Other threads call it through a [`Handle`].
//! - [`faulty`] is a file system for the simulator, which loses and tears unsynced writes.
//!
//! What may not: the meaning of entries.
//!
//! ```text
//! propose(group, seq, data) ─┐                  ┌─ one write and one fsync ─▶ raft-engine
//! propose(group, seq, data) ─┼─▶ RaftNode::poll ┤   for all groups
//! propose(group, seq, data) ─┘                  └─▶ LogEvent::Committed { seq, index } to each group
//! ```
//!
//! A group has one or more replicas. [`RaftNode::tick`] is the Raft clock. [`RaftNode::receive`] takes
//! messages from other nodes, and [`RaftNode::take_messages`] returns messages for them. The caller delivers
//! messages, and may lose some.
//!
//! Entries that a replica has missed wait in memory, and then on disk (`node/retention.rs`). If the leader no longer
//! has them, the replica gets [`LogEvent::Behind`] in its turn (`node/copies.rs`). The caller then fetches rows from
//! another replica, and reports them with [`RaftNode::report_restored`].
//! [`RaftNode::set_members`] sets the desired members, and the leader changes the membership step by step
//! (`members.rs`). An idle group sleeps and sends nothing (`node/sleep.rs`). The log keeps entries for a
//! continuous backup (`node/keeping.rs`). `tests/replicas/` runs three to five replicas under faults.
//!
//! Callers name nodes by their numbers. Only [`Config::node_id`], the initial members of a group and Raft's messages
//! have replica IDs, which include the incarnation (`node/incarnations.rs`).
//!
//! Proposals that arrive while the disk is busy share the next fsync. If the disk is fast and the log busy, they wait
//! up to a millisecond (`pace.rs`). In a cluster, they go to the followers at once (`node/overlap.rs`).
//!
//! Architecture invariants:
//! - The log reports an entry as committed only after a majority of the replicas has synced it.
//! - One write runs at a time. It repeats a failed write, and writes nothing else before it.
//! - After a failed fsync it writes nothing at all, because the state of the disk is unknown.
//! - If it refuses a proposal of a group, it also refuses all later ones that may depend on it.

mod action;
mod beat;
mod closed;
mod divergence;
mod error;
mod event;
pub mod faulty;
mod group;
mod guard;
mod handle;
mod held;
mod inspect;
mod lag_age;
mod log;
mod members;
mod metrics;
mod node;
mod notes;
mod outbox;
mod pace;
mod retained;
mod runner;
mod sinks;
mod wire;
mod witness;
mod zeros;

pub use action::LogAction;
pub use beat::Beat;
pub use error::{Error, Result};
pub use event::LogEvent;
pub use group::RowsAt;
pub use handle::{AmnesiaHook, Handle, QUEUED_BYTES_MAX, Sink};
pub use inspect::record_end;
pub use members::{GroupStatus, Members, Trace, Votes};
pub use node::{
    Config, RaftNode, TICK, WAITING_BYTES_MAX,
    keeping::{EntryRange, LogExtent, MissingEntries},
    poll::BeforeWrite,
    recover::{OrphanedGroup, SUPERSEDED},
    retention::{RetentionBug, RetentionReview},
    write::{LogWrite, WriteOutcome},
};
pub use notes::EntryNote;
pub use outbox::Outgoing;
pub use raft::eraftpb::Message;
pub use runner::Runner;
pub use wire::{beat_len, message_len};
