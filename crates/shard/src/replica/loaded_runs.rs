//! The runs that a replica has in memory. An input needs a [`RunHandle`] to reach a run. A call or a message gets
//! that handle only by the run's whole [`RunKey`].

use everspan_types::{NamespaceId, RunId};

use crate::{replica::Map, run_key::RunKey};

/// Ticks without input after which a closed run leaves memory. Its client has the result by then.
const CLOSED_TICKS: u64 = 2;

/// The right to send inputs to a loaded run.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunHandle(RunId);

impl RunHandle {
    pub(super) fn run_id(self) -> RunId {
        self.0
    }
}

/// The replica's state of a loaded run.
#[derive(Debug)]
pub(super) struct LoadedRun {
    namespace: NamespaceId,
    workflow_id: Box<str>,
    /// Number of the run's current [`super::execution::Execution`].
    pub(super) number: u64,
    /// Inputs sent but not handled yet.
    pub(super) pending: usize,
    /// The tick of the last input.
    pub(super) last_used: u64,
    pub(super) is_closed: bool,
}

impl LoadedRun {
    /// True if the run has had no input for so long that it may leave memory. An open run waits `idle_ticks`.
    pub(super) fn is_unused(&self, tick: u64, idle_ticks: u64) -> bool {
        let ticks_max = if self.is_closed { idle_ticks.min(CLOSED_TICKS) } else { idle_ticks };
        tick - self.last_used >= ticks_max
    }
}

#[derive(Debug, Default)]
pub(super) struct LoadedRuns(Map<RunId, LoadedRun>);

impl LoadedRuns {
    pub(super) fn insert(
        &mut self,
        key: RunKey<'_>,
        number: u64,
        tick: u64,
        is_closed: bool,
    ) -> RunHandle {
        let (namespace, workflow_id) = (key.namespace, key.workflow_id.into());
        let run =
            LoadedRun { namespace, workflow_id, number, pending: 0, last_used: tick, is_closed };
        self.0.insert(key.run_id, run);
        RunHandle(key.run_id)
    }

    /// The run with this key, if it is loaded.
    pub(super) fn find(&self, key: RunKey<'_>) -> Option<RunHandle> {
        let run = self.0.get(&key.run_id)?;
        (run.namespace == key.namespace && *run.workflow_id == *key.workflow_id)
            .then_some(RunHandle(key.run_id))
    }

    /// The run with this ID, if it is loaded. The ID must come from the shard itself, as for
    /// [`Shard::load_any`](crate::Shard::load_any).
    pub(super) fn find_any(&self, run: RunId) -> Option<RunHandle> {
        self.0.contains_key(&run).then_some(RunHandle(run))
    }

    pub(super) fn get_mut(&mut self, run: RunHandle) -> Option<&mut LoadedRun> {
        self.0.get_mut(&run.0)
    }

    /// The state of a run, if its current execution has this number.
    pub(super) fn of_execution(&mut self, run: RunId, number: u64) -> Option<&mut LoadedRun> {
        self.0.get_mut(&run).filter(|loaded| loaded.number == number)
    }

    /// Number of a run's current execution, if it is loaded.
    pub(super) fn number(&self, run: RunId) -> Option<u64> {
        self.0.get(&run).map(|loaded| loaded.number)
    }

    pub(super) fn remove(&mut self, run: RunId) {
        self.0.remove(&run);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (RunId, &LoadedRun)> {
        self.0.iter().map(|(run, loaded)| (*run, loaded))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (RunId, &mut LoadedRun)> {
        self.0.iter_mut().map(|(run, loaded)| (*run, loaded))
    }
}
