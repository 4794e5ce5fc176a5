//! The state of an execution actor.

use everspan_types::Time;

use crate::run::Run;

/// A loaded run. The driver keeps it with its mailbox and passes it to [`super::Replica::handle_run`].
#[derive(Debug)]
pub struct Execution {
    pub(super) run: Run,
    pub(super) number: u64,
    /// The shard's term when the run was loaded. In any other term, the run's state may include changes that were never
    /// committed.
    pub(super) term: Option<u64>,
    /// The number of the Raft proposal that the run's latest side effects wait for. Later ones must not overtake them.
    pub(super) awaited: u64,
    /// When the run's timer for in-memory work fires.
    pub(super) timer: Option<Time>,
    /// For a deleted run that the shard has unloaded: how many inputs are still in its mailbox.
    pub(super) left: Option<usize>,
    /// The run's memory as the replica last counted it, in bytes.
    pub(super) bytes: usize,
}
