//! A leader's aggregates over its runs: usage, open runs, waiting tasks and stuck runs.

pub(crate) mod backlog;
pub(crate) mod instances;
pub(crate) mod overlaps;
pub(crate) mod paused;
pub(crate) mod queue_totals;
mod run_groups;
pub(crate) mod stuck;
pub(crate) mod usage;

use everspan_execution::state::Info;
use everspan_storage::{Batch, Table};
use everspan_types::{Error, NamespaceId, Result, ShardId, Time, Usage};

use self::{backlog::TaskBacklog, queue_totals::BacklogReport, stuck::StuckRuns, usage::Ledger};
use crate::{rows::keys, store::ShardStore, usage::of_run};

/// The totals over a shard's runs. Each change of a run updates them.
#[derive(Debug)]
pub struct Summaries {
    pub usage: Ledger,
    pub(crate) open_runs: OpenRuns,
    pub(crate) backlog: TaskBacklog,
    pub(crate) stuck: StuckRuns,
}

impl Summaries {
    pub(crate) fn new(shard: ShardId) -> Self {
        Self {
            usage: Ledger::new(shard),
            open_runs: OpenRuns::default(),
            backlog: TaskBacklog::default(),
            stuck: StuckRuns::default(),
        }
    }

    /// Adds the changed number of open runs and namespace usage to a batch.
    pub(crate) fn write(&mut self, table: &Table, batch: &mut Batch) {
        self.count_open_runs(batch);
        self.usage.write_changes(table, batch);
    }

    /// Subtracts the `rows` and `runs` that move to another shard from this shard's counts of usage, open runs and
    /// waiting tasks. Returns how many of the runs are open.
    pub(crate) fn rows_left(&mut self, rows: &Batch, runs: &[Info]) -> i64 {
        let mut open_runs = 0;
        for info in runs {
            let usage = of_run(info);
            self.usage.record(info.namespace, info.run_id, usage, Usage::default());
            open_runs += usage.open;
        }
        self.open_runs.delta -= open_runs;
        self.backlog.count_task_rows(rows, false);
        self.stuck.clear();
        open_runs
    }

    /// Adds the rows that arrive from another shard to this shard's counts of usage, open runs and waiting tasks.
    pub(crate) fn rows_arrived(&mut self, rows: &Batch, open_runs: i64) -> Result<()> {
        self.usage.record_rows(rows)?;
        self.open_runs.delta += open_runs;
        self.backlog.count_task_rows(rows, true);
        self.stuck.clear();
        Ok(())
    }

    /// Number of open runs, for metrics.
    #[must_use]
    pub fn open_runs(&self) -> i64 {
        self.open_runs.count
    }

    /// Loads the number of open runs. Call it once the log is replayed.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn load_open_runs(&mut self, store: &ShardStore) -> Result<()> {
        let raw = store.get(keys::OPEN_RUNS)?;
        let number =
            raw.as_deref().map_or(Some(0), |raw| raw.try_into().ok().map(i64::from_be_bytes));
        self.open_runs.count = number.ok_or_else(|| {
            Error::internal(format!("shard {}: the number of open runs is not readable", store.id))
        })?;
        self.open_runs.delta = 0;
        Ok(())
    }

    /// Adds the new number of open runs to a decision's batch, if it changed. Call it for every decision, in order; a
    /// refusal has an empty batch.
    fn count_open_runs(&mut self, batch: &mut Batch) {
        let delta = std::mem::take(&mut self.open_runs.delta);
        if delta != 0 && !batch.is_empty() {
            self.open_runs.count += delta;
            batch.put(keys::OPEN_RUNS, self.open_runs.count.to_be_bytes().to_vec());
        }
    }

    /// Drops the in-memory state of waiting tasks and stuck runs. Call it after rows changed without updating that
    /// state.
    pub(crate) fn forget_waiting(&mut self) {
        self.backlog = TaskBacklog::default();
        self.stuck.clear();
    }

    /// Lists a namespace's queues that have waiting tasks, with the age of each oldest task. Without a namespace, it
    /// lists the queues of all namespaces, omits the ages, and includes queues that had tasks recently.
    ///
    /// Returns none while rows remain to be read: call it again with the same `requested_at`. Each call does
    /// one step.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn backlogs(
        &mut self,
        store: &ShardStore,
        requested_at: Time,
        namespace: Option<NamespaceId>,
    ) -> Result<Option<BacklogReport>> {
        self.backlog.totals().report(&store.table, requested_at, namespace)
    }
}

/// The number of open runs, for metrics.
#[derive(Debug, Default)]
pub(crate) struct OpenRuns {
    /// The number of open runs, including changes that are not committed yet.
    count: i64,
    /// Runs opened minus runs closed by the current decision.
    pub(crate) delta: i64,
}
