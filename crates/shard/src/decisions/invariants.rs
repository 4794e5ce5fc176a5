//! Refuses changes of a run that break an invariant.

use everspan_execution::{
    State, Transition,
    invariants::{EntryScope, HistoryEnd},
};
use everspan_types::{Error, Result};

use crate::{outcome::Outcome, rows::keys, run::Run, shard::Shard, slots::Ownership};

impl Run {
    /// Checks a change that is in the state, but not recorded yet. After an error, the run is as it is stored.
    pub(crate) fn check_change(
        &mut self,
        shard: &mut Shard,
        (before, change): (HistoryEnd, &Transition),
        out: &Outcome,
    ) -> Result<()> {
        let info = &self.state.info;
        let mut broken = self.state.broken_invariants(EntryScope::Changed);
        broken.extend(before.broken_by(change, &self.state));
        if let Ownership::Elsewhere(..) = shard.ownership(info.namespace, &info.workflow_id) {
            broken.push("a shard changes only the runs of its slots");
        }
        if broken.is_empty() { Ok(()) } else { self.refuse_change(shard, &broken, out) }
    }

    #[cold]
    fn refuse_change(&mut self, shard: &mut Shard, broken: &[&str], out: &Outcome) -> Result<()> {
        let stored = shard.load_any(self.id()).ok().flatten().map(|run| run.state);
        // An earlier release may have stored the run like this, and it must go on.
        let old = stored.as_ref().map(|state| state.broken_invariants(EntryScope::All));
        let is_old = |invariant: &str| old.iter().flatten().any(|known| *known == invariant);
        let Some(invariant) = broken.iter().find(|invariant| !is_old(invariant)) else {
            return Ok(());
        };
        // `Run::wake` takes back what it did to the wake-up. Nothing else of a decision can be undone alone.
        let is_alone =
            shard.open_runs.delta == 0 && out.batch.ops.iter().all(|(key, _)| keys::is_timer(key));
        match stored.filter(|_| is_alone) {
            Some(state) => self.state = state,
            None => shard.alarm.ends_term = true,
        }
        Err(shard.raise_for(&self.state, invariant))
    }
}

impl Shard {
    /// Checks a run that is not stored yet.
    pub(crate) fn check_new_run(&mut self, state: &State) -> Result<()> {
        let broken = state.broken_invariants(EntryScope::Changed);
        broken.first().map_or(Ok(()), |invariant| Err(self.raise_for(state, invariant)))
    }

    fn raise_for(&mut self, state: &State, invariant: &str) -> Error {
        let (info, namespace) = (&state.info, &state.info.namespace_name);
        let subject = format!("run {} of {} in {namespace}", info.run_id, info.workflow_id);
        self.alarm.raise(&subject, invariant)
    }
}
