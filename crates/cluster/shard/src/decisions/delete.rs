//! Deletes a run. One change removes all of its rows.

use bytes::Bytes;
use everspan_execution::{TaskChange, nexus::delivery::waiting_deliveries};
use everspan_storage::Batch;
use everspan_types::{Error, Result, Time, Usage, panics::FatalSection};
use everspan_visibility as visibility;

use crate::{
    call::Reply,
    decisions::repetition::record_deletion,
    outcome::{Effect, Outcome},
    rows::{ReadRows, keys},
    run::Run,
    shard::Shard,
    usage,
};

/// History rows read at a time.
const PAGE: usize = 128;

fn delete_rows(shard: &Shard, prefix: &[u8], batch: &mut Batch) -> Result<()> {
    let (mut next, end) = (Some(Bytes::copy_from_slice(prefix)), keys::past(prefix));
    while let Some(start) = next {
        next = match shard.store.scan_part(&start, &end, PAGE) {
            Ok(part) => {
                batch.ops.extend(part.rows.into_iter().map(|(key, _)| (key, None)));
                part.next
            }
            // In a cluster, a sound replica must decide: this one may lack keys.
            Err(Error::Damaged(_)) if shard.is_alone => {
                let key = shard.store.table.next_key(&start, &end)?;
                batch.ops.extend(key.clone().map(|key| (key, None)));
                key.map(|key| [&key[..], &[0]].concat().into())
            }
            Err(error) => return Err(error),
        };
    }
    Ok(())
}

impl Run {
    /// Deletes the run for a caller. An open run is terminated first.
    pub(crate) fn delete(
        &mut self,
        shard: &mut Shard,
        now: Time,
        out: &mut Outcome,
    ) -> Result<Option<Reply>> {
        if self.state.is_running() {
            self.change(shard, now, out, |tx| {
                tx.terminate_for_delete();
                Ok(())
            })?;
        }
        shard.store.record_erasure(&self.state, now, &mut out.batch)?;
        self.purge(shard, out)?;
        record_deletion(now, &self.state.info, &mut out.batch);
        Ok(Some(Reply::DeleteWorkflowExecution(Box::default())))
    }

    /// Deletes a closed run's rows, including those that `out` is about to write.
    pub(crate) fn purge(&mut self, shard: &mut Shard, out: &mut Outcome) -> Result<()> {
        let _fatal = FatalSection::enter_for_change();
        let prefixes = [keys::run(self.id()), keys::histories(self.id())];
        let mut gone = Batch::default();
        for prefix in &prefixes {
            delete_rows(shard, prefix, &mut gone)?;
        }
        shard.store.indexed_requests(&self.state)?.into_iter().for_each(|key| gone.delete(key));
        shard.store.forget_archive_rows(&self.state, &mut out.batch)?;
        // This also drops undelivered callbacks.
        let waiting: Vec<TaskChange> =
            waiting_deliveries(&self.state).map(TaskChange::Remove).collect();
        self.record_tasks(shard, &waiting, false, out);
        let info = &self.state.info;
        let current = shard.store.current(info.namespace, &info.workflow_id)?;
        let is_own = |key: &Bytes| prefixes.iter().any(|p| key.starts_with(p));
        out.batch.ops.retain(|(key, _)| !is_own(key));
        out.batch.merge(gone);
        if current.is_some_and(|c| c.run_id == info.run_id) {
            out.batch.delete(keys::current(info.namespace, &info.workflow_id));
        }
        shard.store.lists.record_change(self.record.as_ref(), None);
        for (key, value) in visibility::change(keys::VISIBILITY, self.record.as_ref(), None) {
            out.batch.set(key, value);
        }
        self.record = None;
        shard.wakes.move_wake(&mut self.state.info, None, &mut out.batch);
        let missing = self.key().not_found();
        for call in self.waiting_calls() {
            out.effects.push(Effect::Reply(call, Err(missing.clone())));
        }
        self.forget(|_| true);
        for orphan in self.state.take_orphans() {
            shard.gates.put_orphan(&orphan, &mut out.batch);
        }
        self.release_all_permits(shard, out);
        self.hand_down_lineage(shard, out);
        if !self.state.mode().rules().advances {
            // It counts as open, but never closed.
            shard.summaries.open_runs.delta -= usage::of_run(&self.state.info).open;
        }
        self.charge(shard, Usage::default());
        self.is_deleted = true;
        Ok(())
    }
}
