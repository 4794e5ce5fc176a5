//! The runs that a replica has in memory. An input needs a [`RunHandle`] to reach a run. A call or a message gets
//! that handle only by the run's whole [`RunKey`].

use everspan_types::{NamespaceId, RunId};

use crate::{
    replica::Map,
    run::{CopiedBytes, Run},
    run_key::RunKey,
};

/// Ticks without input after which a closed run leaves memory. Its client has the result by then.
const CLOSED_TICKS: u64 = 2;

/// A handle that permits sending inputs to a loaded run.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunHandle(RunId);

impl RunHandle {
    pub(super) fn run_id(self) -> RunId {
        self.0
    }
}

/// What the replica tracks about a run that is in memory: its pending inputs, last use and size.
#[derive(Debug)]
pub(super) struct LoadedRun {
    pub(super) namespace: NamespaceId,
    workflow_id: Box<str>,
    /// Identifies the current load of the run: the number of its [`super::loaded_run::Execution`].
    pub(super) number: u64,
    /// The number of inputs that were sent to the run but are not handled yet.
    pub(super) pending: usize,
    /// The replica's tick count when the run last got an input.
    pub(super) last_used: u64,
    pub(super) is_closed: bool,
    /// True if waiting calls have kept the run in memory since its last input.
    pub(super) is_waited_on: bool,
    /// Approximate memory of the run, in bytes.
    bytes: usize,
    pub(super) copied: CopiedBytes,
}

impl LoadedRun {
    /// True if the run has had no input for so long that it may leave memory. An open run waits `idle_ticks`.
    pub(super) fn is_unused(&self, tick: u64, idle_ticks: u64) -> bool {
        let ticks_max = if self.is_closed { idle_ticks.min(CLOSED_TICKS) } else { idle_ticks };
        tick - self.last_used >= ticks_max
    }
}

#[derive(Debug, Default)]
pub(super) struct LoadedRuns {
    runs: Map<RunId, LoadedRun>,
    /// The memory of all runs, in bytes. `growth` is how much was added since [`LoadedRuns::forget_growth`].
    bytes: usize,
    growth: usize,
}

impl LoadedRuns {
    pub(super) fn insert(
        &mut self,
        key: RunKey<'_>,
        number: u64,
        tick: u64,
        is_closed: bool,
    ) -> RunHandle {
        let (namespace, workflow_id) = (key.namespace, key.workflow_id.into());
        let run = LoadedRun {
            namespace,
            workflow_id,
            number,
            pending: 0,
            last_used: tick,
            is_closed,
            is_waited_on: false,
            bytes: 0,
            copied: CopiedBytes::default(),
        };
        self.bytes -= self.runs.insert(key.run_id, run).map_or(0, |old| old.bytes);
        RunHandle(key.run_id)
    }

    /// The run with this key, if it is loaded.
    pub(super) fn find(&self, key: RunKey<'_>) -> Option<RunHandle> {
        let run = self.runs.get(&key.run_id)?;
        (run.namespace == key.namespace && *run.workflow_id == *key.workflow_id)
            .then_some(RunHandle(key.run_id))
    }

    /// The run with this ID, if it is loaded. The ID must come from the shard itself, as for
    /// [`crate::ShardStore::load_any`](crate::Shard::load_any).
    pub(super) fn find_any(&self, run: RunId) -> Option<RunHandle> {
        self.runs.contains_key(&run).then_some(RunHandle(run))
    }

    pub(super) fn get(&self, run: RunHandle) -> Option<&LoadedRun> {
        self.runs.get(&run.0)
    }

    pub(super) fn get_mut(&mut self, run: RunHandle) -> Option<&mut LoadedRun> {
        self.runs.get_mut(&run.0)
    }

    /// The replica's record of a loaded run. None unless `number` identifies the run's current load into memory.
    pub(super) fn of_execution(&mut self, run: RunId, number: u64) -> Option<&mut LoadedRun> {
        self.runs.get_mut(&run).filter(|loaded| loaded.number == number)
    }

    /// The number that identifies a run's current load into memory. None if the run is not loaded.
    pub(super) fn number(&self, run: RunId) -> Option<u64> {
        self.runs.get(&run).map(|loaded| loaded.number)
    }

    pub(super) fn remove(&mut self, run: RunId) {
        self.bytes -= self.runs.remove(&run).map_or(0, |old| old.bytes);
    }

    /// Records the memory that a run uses, unless `number` is of an earlier load of that run.
    pub(super) fn resize(&mut self, run: &Run, number: u64, bytes: usize) {
        let Some(loaded) = self.of_execution(run.id(), number) else { return };
        loaded.copied = run.copied_bytes();
        let before = std::mem::replace(&mut loaded.bytes, bytes);
        self.bytes = self.bytes + bytes - before;
        self.growth += bytes.saturating_sub(before);
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// True if the runs' memory has grown enough to justify a search through all of them for ones to unload.
    pub(super) fn has_grown(&self) -> bool {
        self.growth > self.bytes / 8
    }

    pub(super) fn forget_growth(&mut self) {
        self.growth = 0;
    }

    /// The least recently used runs that together take half of the loaded runs' memory, each with the number of its
    /// current load.
    pub(super) fn older_half(&self) -> Vec<(RunId, u64)> {
        let mut runs: Vec<_> =
            self.iter().filter(|(_, loaded)| loaded.pending == 0 && !loaded.is_waited_on).collect();
        runs.sort_unstable_by_key(|(_, loaded)| (loaded.last_used, loaded.number));
        let mut freed = 0;
        let older = runs.into_iter().take_while(|(_, loaded)| {
            freed += loaded.bytes;
            freed - loaded.bytes <= self.bytes / 2
        });
        older.map(|(run, loaded)| (run, loaded.number)).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (RunId, &LoadedRun)> {
        self.runs.iter().map(|(run, loaded)| (*run, loaded))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (RunId, &mut LoadedRun)> {
        self.runs.iter_mut().map(|(run, loaded)| (*run, loaded))
    }
}
