//! Implements, for one key, a concurrency limit that keeps only the newest run of each key. The runs that no worker has
//! started yet are its *candidates*.
//!
//! One record lists the gate's candidates, oldest first. All gates use the same total order, so two runs never replace
//! each other, in whatever order their messages arrive.
//!
//! A candidate replaces older ones only while it still needs the gate's permission to start. So a successor always
//! begins after the runs that it replaces were created, even if clocks disagree. The list has a single entry, unless
//! an older run is announced while a newer one holds a permit.

use everspan_execution::{
    gate::{DebounceCandidate, GateCall, PermitIntent},
    message::Message,
};
use everspan_types::{Result, RunId};

use super::{change::GateChange, invariants::recount};
use crate::rows::{
    gate::{GateMember, GateRow},
    permit_index::PermitIndexRow,
};

impl GateChange<'_> {
    /// Updates the list of unstarted runs, of which the limit keeps only the newest, after `call` was applied to the
    /// key's permits.
    pub(super) fn debounce(&mut self, call: &GateCall) -> Result<()> {
        use PermitIntent::{KeepStart, Requeue, Standby, Yield};
        match call {
            GateCall::Announce(new) => self.change_candidates(|all| {
                if let Err(at) = all.binary_search(new) {
                    all.insert(at, new.clone());
                }
            }),
            GateCall::Withdraw(run_id) => {
                self.change_candidates(|all| all.retain(|other| other.run_id != *run_id))
            }
            // The workflow needs the gate's permission again.
            GateCall::Declare(declared)
                if declared.chain.is_some()
                    && matches!(declared.intent, Yield | KeepStart | Standby | Requeue) =>
            {
                self.change_candidates(|_| {})
            }
            _ => Ok(()),
        }
    }

    /// Clears this key's list of unstarted runs, after the limit that kept only the newest of them was removed.
    pub(super) fn forget_candidates(&mut self) -> Result<()> {
        self.change_candidates(Vec::clear)
    }

    fn change_candidates(
        &mut self,
        change: impl FnOnce(&mut Vec<DebounceCandidate>),
    ) -> Result<()> {
        let key = PermitIndexRow::Candidates.prefix(&self.keys);
        let old: Vec<DebounceCandidate> = self.read(&key)?.unwrap_or_default();
        let mut new = old.clone();
        change(&mut new);
        self.replace_outdated(&mut new)?;
        if new == old {
            return Ok(());
        }
        if new.is_empty() {
            self.erase(key);
        } else {
            self.write(key, &new);
        }
        // This keeps the gate's head, by which splits and sweeps find the record.
        recount(&mut self.head.permit_index.entries, [!old.is_empty(), !new.is_empty()])
    }

    /// Finds the newest run among `candidates` that cannot have started yet, and makes it replace all older ones.
    fn replace_outdated(&mut self, candidates: &mut Vec<DebounceCandidate>) -> Result<()> {
        for at in (1..candidates.len()).rev() {
            let DebounceCandidate { start_time, run_id, .. } = candidates[at];
            if start_time == DebounceCandidate::RETRY || self.may_have_begun(run_id)? {
                continue;
            }
            let (keys, successor) = (&self.keys, candidates[at].clone());
            for old in candidates.drain(..at) {
                self.replacements.push(Message::replace(
                    keys.namespace,
                    keys.gate.clone(),
                    old,
                    successor.clone(),
                ));
            }
            break;
        }
        Ok(())
    }

    /// True if a worker may have started the run: it holds a permit, and has not yielded it to other waiters.
    fn may_have_begun(&self, run_id: RunId) -> Result<bool> {
        let mut prefix = self.keys.prefix(GateRow::Holder);
        prefix.extend(run_id.0.as_bytes());
        let Some(holder) = self.first_under::<GateMember>(prefix)? else { return Ok(false) };
        Ok(self.entry(holder.owner.permit)?.is_none_or(|entry| !entry.state.has_yielded()))
    }
}
