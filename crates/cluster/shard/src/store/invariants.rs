//! Checks the invariants between the rows of a shard.

use everspan_execution::{State, invariants::EntryScope, next_deadline, soft_task, waiting_tasks};
use everspan_types::{Result, RunId};

use crate::{
    rows::{keys, wake::WakeRange},
    store::ShardStore,
};

impl ShardStore {
    /// The invariants that a stored run breaks, alone or together with other rows of its shard. This reads rows, so a
    /// server does not check them for each change.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn broken_invariants(&self, state: &State) -> Result<Vec<&'static str>> {
        let mut broken = state.broken_invariants(EntryScope::All);
        let mut require = |invariant: &'static str, holds: bool| {
            if !holds {
                broken.push(invariant);
            }
        };
        let (info, run) = (&state.info, state.info.run_id);
        let current = self.current(info.namespace, &info.workflow_id)?;
        require(
            "exactly the open run of a workflow ID is its running one",
            current.is_some_and(|c| c.run_id == run && c.is_running()) == info.close_time.is_none(),
        );
        require(
            "the history ends where the state does",
            self.history_ends(run, info.next_event_id)?,
        );
        if let Some(at) = info.wake_at {
            let [own, mixed] =
                WakeRange::both(info.namespace).map(|of| self.get(&of.key((at, run))));
            require("a wake-up has its row", own?.or(mixed?).is_some());
        }
        if let Some(deadline) = next_deadline(state) {
            require("a run wakes by its deadline", info.wake_at.is_some_and(|at| at <= deadline));
        }
        let soft = soft_task(state);
        for task in waiting_tasks(state).iter().filter(|_| state.is_running()) {
            let has_row = self.get(&keys::backlog(run, task))?.is_some();
            require("a waiting task has its row", has_row || soft.as_ref() == Some(task));
        }
        Ok(broken)
    }

    fn history_ends(&self, run: RunId, next_event_id: i64) -> Result<bool> {
        let last = (next_event_id - 1).max(1);
        let events = self.events(run, last..i64::MAX, 2)?;
        Ok(events.iter().map(|event| event.event_id).eq(last..next_event_id))
    }
}
