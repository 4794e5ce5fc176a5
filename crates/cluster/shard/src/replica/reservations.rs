//! Starts a workflow task in the commit that schedules it, if a poll waits for it on this node.
//!
//! The task's queue decides whether the poll may have the task. The worker gets it after the commit, like any other. If
//! the commit fails, the poll waits again. Without a reservation, the task is offered: see [`super::early_offers`].

use everspan_storage::Batch;
use everspan_types::{Offer, TaskRef};

use crate::{
    outcome::{Effect, Outcome},
    replica::{
        Replica,
        memory::has_large_tasks,
        message::{Driver, ReplicaContext},
        panicked_runs::DecisionKind,
    },
    rows::keys,
    run::Run,
    slots::Ownership,
};

/// Most bytes of rows in a change that also starts its task. It bounds the task's size, since only staged events are
/// split into pages by size.
const CHANGE_BYTES_MAX: usize = 64 << 10;

impl<D: Driver> Replica<D> {
    /// Starts the first workflow task of a run that `outcome` creates, in the same commit, if a worker's poll is
    /// waiting.
    pub(super) fn start_first_task(&mut self, at: &ReplicaContext<'_, D>, outcome: &mut Outcome) {
        // A reset copies events, which its run can read only once they are staged.
        if let Some(mut run) = outcome.runs.pop_if(|run| run.recent_events.first() == Some(1)) {
            self.start_scheduled_task(at, &mut run, outcome);
            outcome.runs.push(run);
        }
    }

    /// Starts the workflow task that `outcome` would offer for this run, in the same commit, if a worker's poll is
    /// waiting.
    pub(super) fn start_scheduled_task(
        &mut self,
        at: &ReplicaContext<'_, D>,
        run: &mut Run,
        outcome: &mut Outcome,
    ) {
        let Some((position, offer)) = workflow_offer(run, outcome) else { return };
        if !has_room(outcome) || !self.may_start_now(at, run, &offer.task) {
            return;
        }
        let Some((poller, caller)) = at.driver.reserve_poll(offer) else { return };
        let (task, note) = (offer.task.clone(), self.start_note(offer, &poller));
        outcome.effects.remove(position);
        // Do not send work to a worker for a caller that went away.
        self.prune(at, run);
        let (id, earlier_rows) = (self.admit(caller), outcome.batch.ops.len());
        let earlier = Outcome { note, ..std::mem::take(outcome) };
        let started = self.supervise(|this| {
            run.start_task_after(earlier, &mut this.shard, at.now, id, &task, &poller)
        });
        let Ok(started) = started else {
            // The change that scheduled the task is lost too, and the shard has counted it.
            self.shard.alarm.ends_term = true;
            return self.record_panic(at, run, Some(DecisionKind::Task));
        };
        *outcome = started;
        if run.state.is_running() {
            drop_overwritten(&mut outcome.batch, earlier_rows);
        } else {
            // The start took the run over a limit. If it is a new run, the staged rows still name its predecessor as
            // the latest one, so the close has left that record alone.
            self.shard.store.record_current(&run.state, &mut outcome.batch);
            run.release_queries(&self.shard, at.now, outcome);
        }
        if has_large_tasks(run) {
            self.count_tasks(at, outcome);
        }
    }

    /// True if the shard would accept a broker's request to start the task, and no queued message is about to add
    /// events to that task.
    fn may_start_now(&self, at: &ReplicaContext<'_, D>, run: &Run, task: &TaskRef) -> bool {
        let (namespace, workflow_id) = (run.state.info.namespace, run.workflow_id());
        let is_deferred = has_large_tasks(run) && at.driver.defers_large_tasks();
        // A separate start can panic without ending the term.
        !is_deferred
            && self.panicked.is_empty()
            && self.refusal(at).is_none()
            && self.shard.store.ownership(namespace, workflow_id) == Ownership::Owned
            && !self.shard.store.view.is_suspended(namespace)
            && !self.inbox.has_more_for(workflow_id)
            && run.is_ready_to_start(&self.shard, at.now, task)
    }
}

/// The last offer of a workflow task of the run, and its position among the effects.
fn workflow_offer<'o>(run: &Run, outcome: &'o Outcome) -> Option<(usize, &'o Offer)> {
    outcome.effects.iter().enumerate().rev().find_map(|(position, effect)| match effect {
        Effect::Offer(offer @ Offer { task: TaskRef::Workflow { .. }, .. }) => {
            (offer.run_id == run.id()).then_some((position, offer))
        }
        _ => None,
    })
}

/// True if a task start can join the outcome's commit. A log entry carries one note, so only one start can.
fn has_room(outcome: &Outcome) -> bool {
    let rows = outcome.batch.ops.iter().filter_map(|(_, row)| row.as_ref());
    !outcome.batch.is_empty()
        && outcome.exceeded_limit.is_none()
        && !outcome.effects.iter().any(|effect| matches!(effect, Effect::Task(..)))
        && rows.map(|row| row.len()).sum::<usize>() <= CHANGE_BYTES_MAX
}

/// Removes each of the first `earlier` operations whose row a later operation writes again. If this batch both adds and
/// deletes a backlog row, neither operation remains.
fn drop_overwritten(batch: &mut Batch, earlier: usize) {
    for (key, row) in batch.ops.split_off(earlier.min(batch.ops.len())) {
        let is_unstored = row.is_none()
            && key.starts_with(keys::BACKLOG)
            && matches!(batch.ops.iter().find(|(own, _)| *own == key), Some((_, Some(_))));
        batch.ops.retain(|(own, _)| *own != key);
        if !is_unstored {
            batch.ops.push((key, row));
        }
    }
}
