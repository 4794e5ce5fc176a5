//! Completes a change with the rows that cover several runs, such as totals and indexes.

use everspan_execution::State;
use everspan_storage::Batch;

use crate::shard::Shard;

impl Shard {
    /// Adds totals and indexes to the batch of a decision, and compresses its history rows. Call it once, before
    /// staging the batch.
    pub fn finish(&mut self, batch: &mut Batch) {
        self.summaries.write(&self.store.table, batch);
        self.store.add_derived_rows(batch);
        self.store.seal_histories(batch);
        self.store.chain_histories(batch);
        self.store.compress_histories(batch);
    }

    /// Makes a run the latest of its workflow ID.
    pub(crate) fn record_start(&mut self, state: &State, batch: &mut Batch) {
        self.store.index_predecessor(&state.info, batch);
        self.store.record_current(state, batch);
        self.summaries.open_runs.delta += 1;
    }

    /// Records that a run closed without a successor in the same change.
    pub(crate) fn record_close(&mut self, state: &State, batch: &mut Batch) {
        self.summaries.open_runs.delta -= 1;
        let info = &state.info;
        if !info.new_run_id.is_empty() {
            return;
        }
        let current = self.store.current(info.namespace, &info.workflow_id);
        // A replaced run is no longer the latest.
        if matches!(current, Ok(Some(c)) if c.run_id != info.run_id) {
            return;
        }
        self.store.record_current(state, batch);
    }
}
