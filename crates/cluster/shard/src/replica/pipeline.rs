//! Delays effects and reads until the changes that they depend on are committed. Rows are staged and
//! proposed. Effects wait until their own rows and those of all earlier changes are committed. Pure: the
//! server and the simulator both use it.

use std::collections::VecDeque;

use bytes::Bytes;
use everspan_storage::Table;

use crate::outcome::{Effect, Outcome};

/// Changes of one shard on their way to the log. `R` is a read that has seen an uncommitted change.
#[derive(Debug)]
pub(crate) struct Pipeline<R> {
    next_seq: u64,
    commits: VecDeque<PendingCommit<R>>,
}

/// Effects and reads that wait for the commit of proposal `seq`.
#[derive(Debug)]
struct PendingCommit<R> {
    seq: u64,
    bytes: usize,
    effects: Vec<Effect>,
    later: Vec<Effect>,
    reads: Vec<R>,
}

/// What the caller must do after submitting an outcome.
#[derive(Debug)]
pub(crate) enum Submitted {
    /// Run these effects now. They depend on no uncommitted row.
    Perform(Vec<Effect>),
    /// Do nothing. The effects wait for earlier changes.
    Waits,
    /// Propose `data` to the log under the number `seq`.
    Propose {
        /// The proposal's number, which ascends. Pass it to [`Pipeline::release`] after the commit.
        seq: u64,
        data: Bytes,
    },
}

/// The side effects and reads that a commit releases, in order. Only `effects` are safe at once. The others were
/// decided later, when another replica may have led, so the leadership must be confirmed first.
#[derive(Debug)]
pub(crate) struct Released<R> {
    /// Effects of the committed proposal.
    pub(crate) effects: Vec<Effect>,
    /// Side effects of later decisions that wrote nothing, but waited for this proposal.
    pub(crate) later: Vec<Effect>,
    /// The reads that waited for this proposal, and can be answered now.
    pub(crate) reads: Vec<R>,
}

impl<R> Default for Pipeline<R> {
    fn default() -> Self {
        Self { next_seq: 0, commits: VecDeque::new() }
    }
}

impl<R> Pipeline<R> {
    /// Submits an outcome: stages its rows in `table` and holds its effects until their commit.
    pub(crate) fn submit(&mut self, table: &mut Table, outcome: Outcome) -> Submitted {
        let Outcome { mut batch, effects, runs, awaited, .. } = outcome;
        debug_assert!(runs.is_empty(), "runs that began are loaded by the shell");
        if batch.ops.is_empty() {
            let awaited = awaited.unwrap_or(self.next_seq);
            return match self.commits.iter_mut().rfind(|commit| commit.seq <= awaited) {
                // The effects may depend on uncommitted rows.
                Some(commit) => {
                    commit.later.extend(effects);
                    Submitted::Waits
                }
                None => Submitted::Perform(effects),
            };
        }
        self.next_seq += 1;
        let seq = self.next_seq;
        let data = batch.encode_shared();
        table.stage(seq, batch);
        self.commits.push_back(PendingCommit {
            seq,
            bytes: data.len(),
            effects,
            later: Vec::new(),
            reads: Vec::new(),
        });
        Submitted::Propose { seq, data }
    }

    /// Number of the newest proposal.
    pub(crate) fn newest(&self) -> u64 {
        self.next_seq
    }

    /// Holds a read until all earlier proposals are committed. Returns it if they already are.
    pub(crate) fn after_pending(&mut self, read: R) -> Option<R> {
        match self.commits.back_mut() {
            Some(commit) => {
                commit.reads.push(read);
                None
            }
            None => Some(read),
        }
    }

    /// Releases the effects and reads that wait for the oldest pending proposal, if its number is at most `seq`. Call
    /// it until it returns none.
    pub(crate) fn release(&mut self, seq: u64) -> Option<Released<R>> {
        if self.commits.front()?.seq > seq {
            return None;
        }
        let PendingCommit { effects, later, reads, .. } = self.commits.pop_front()?;
        Some(Released { effects, later, reads })
    }

    /// Removes and returns the waiting reads, to be refused since the log cannot be written.
    pub(crate) fn take_reads(&mut self) -> Vec<R> {
        self.commits.iter_mut().flat_map(|commit| std::mem::take(&mut commit.reads)).collect()
    }

    /// Size of the uncommitted proposals, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.commits.iter().map(|commit| commit.bytes).sum()
    }

    /// True if all proposals are committed.
    #[must_use]
    pub(crate) fn is_idle(&self) -> bool {
        self.commits.is_empty()
    }

    /// Drops all pending proposals and their effects, since it is unknown whether they commit. Returns the waiting
    /// reads, so that their callers can be notified.
    #[must_use]
    pub(crate) fn clear(&mut self) -> Vec<R> {
        self.commits.drain(..).flat_map(|commit| commit.reads).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use everspan_storage::MemStore;
    use everspan_types::{Error, ShardId};

    use super::*;
    use crate::call::CallId;

    /// A shard whose messages were applied by a change that never commits must get an answer, or it would wait forever.
    #[test]
    fn clearing_the_pipeline_returns_reads_that_wait_for_a_commit() {
        let mut table = Table::open(ShardId(1), Arc::<MemStore>::default()).unwrap();
        let mut pipeline = Pipeline::default();
        assert_eq!(pipeline.after_pending("early"), Some("early"));
        let mut outcome = Outcome::default();
        outcome.batch.put(b"k".to_vec(), Bytes::from_static(b"v"));
        assert!(matches!(pipeline.submit(&mut table, outcome), Submitted::Propose { .. }));
        assert_eq!(pipeline.after_pending("late"), None);
        assert_eq!(pipeline.clear(), ["late"]);
        assert!(pipeline.is_idle());
    }

    /// A leader that was paused may learn of a commit only after another replica has led. So later effects must be kept
    /// apart, to wait for a leadership check.
    #[test]
    fn commit_releases_its_own_effects_separately_from_later_ones() {
        let mut table = Table::open(ShardId(1), Arc::<MemStore>::default()).unwrap();
        let mut pipeline = Pipeline::<()>::default();
        let refusal = |id| Outcome::refuse(CallId(id), Error::not_found("it"));
        let mut outcome = refusal(1);
        outcome.batch.put(b"k".to_vec(), Bytes::from_static(b"v"));
        assert!(matches!(pipeline.submit(&mut table, outcome), Submitted::Propose { seq: 1, .. }));
        assert!(matches!(pipeline.submit(&mut table, refusal(2)), Submitted::Waits));
        table.commit(1, 1);
        let Some(Released { effects, later, .. }) = pipeline.release(1) else { panic!("nothing") };
        assert!(pipeline.release(1).is_none());
        assert!(matches!(effects[..], [Effect::Reply(CallId(1), _)]));
        assert!(matches!(later[..], [Effect::Reply(CallId(2), _)]));
    }
}
