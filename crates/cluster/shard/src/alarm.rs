//! Reports broken invariants.

use everspan_execution::{State, invariants::EntryScope};
use everspan_types::{Error, Result};

use crate::metrics;

/// Records a leader's broken invariants, and whether it must end its term because of one.
#[derive(Debug, Default)]
pub struct InvariantAlarm {
    /// True if parts of a refused change remain in the leader's memory. The leader then ends its term at its next
    /// proposal.
    pub(crate) ends_term: bool,
    last: Option<String>,
}

impl InvariantAlarm {
    /// Logs and counts a broken invariant of `subject`. Returns the error with which to refuse the change.
    #[cold]
    pub(crate) fn raise(&mut self, subject: &str, invariant: &str) -> Error {
        tracing::error!(subject, invariant, "a change would break an invariant, and is rejected");
        metrics::count_broken_invariant();
        let text = format!("a change of {subject} would break an invariant: {invariant}");
        self.last = Some(text.clone());
        Error::internal(text)
    }

    /// Checks the invariants of a new run before it is stored.
    pub(crate) fn check_new_run(&mut self, state: &State) -> Result<()> {
        let broken = state.broken_invariants(EntryScope::Changed);
        broken.first().map_or(Ok(()), |invariant| Err(self.raise_for(state, invariant)))
    }

    pub(crate) fn raise_for(&mut self, state: &State, invariant: &str) -> Error {
        let (info, namespace) = (&state.info, &state.info.namespace_name);
        let subject = format!("run {} of {} in {namespace}", info.run_id, info.workflow_id);
        self.raise(&subject, invariant)
    }

    /// Takes the description of the last invariant that was broken since the previous call, if any.
    pub fn take(&mut self) -> Option<String> {
        self.last.take()
    }
}
