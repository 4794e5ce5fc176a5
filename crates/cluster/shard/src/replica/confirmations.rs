//! Asks nodes whether they have sent the started tasks, and recovers the others. [`crate::unconfirmed_tasks`] decides.

use std::time::Duration;

use tracing::error;

use crate::{
    outcome::Outcome,
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext, RunInput, SelfMessage},
    },
    slots::Ownership,
    task_responses::ResponseState,
    unconfirmed_tasks::TaskKey,
};

/// Pause between two questions to a node. If that node fails, the tasks that it has sent since the last one are in
/// doubt. Confirmations wait as long again for a commit that they can join.
pub(crate) const CONFIRM_INTERVAL: Duration = Duration::from_millis(50);

impl<D: Driver> Replica<D> {
    /// Schedules the next round, if there is work for one.
    pub(super) fn schedule_confirmation(&mut self, at: &ReplicaContext<'_, D>) {
        if !self.is_confirming
            && self.shard.unconfirmed.has_work(at.counted)
            && !self.shard.mode.is_halted()
        {
            self.is_confirming = true;
            self.act(Action::After(CONFIRM_INTERVAL, SelfMessage::ConfirmTasks));
        }
    }

    pub(super) fn confirm_tasks(&mut self, at: &ReplicaContext<'_, D>) {
        let is_active = self.is_active_leader() && !self.shard.mode.is_halted();
        if let Some(term) = self.term().filter(|_| is_active && at.stalled.is_none()) {
            let mut outcome = Outcome::default();
            self.shard.unconfirmed.take_deletions(&mut outcome.batch);
            if !outcome.batch.is_empty() {
                self.submit(at, outcome);
            }
            for (node, numbers) in self.shard.unconfirmed.ask(at.counted) {
                self.act(Action::AskResponses { node, numbers, term });
            }
        }
        self.is_confirming = false;
        self.schedule_confirmation(at);
    }

    pub(super) fn on_responses(
        &mut self,
        at: &ReplicaContext<'_, D>,
        node: u64,
        term: u64,
        states: &[ResponseState],
    ) {
        if self.term() != Some(term) {
            return;
        }
        for key in self.shard.unconfirmed.on_answer(at.counted, node, states) {
            self.recover_task(at, key);
        }
        self.schedule_confirmation(at);
    }

    /// Passes a lost task to its run. If the run cannot change now, a later round tries again.
    fn recover_task(&mut self, at: &ReplicaContext<'_, D>, key @ (run_id, task): TaskKey) {
        if self.refusal(at).is_some() {
            return;
        }
        let stored = match self.shard.store.load_any(run_id) {
            Ok(Some(stored)) => stored,
            // The run is deleted, or has moved to another shard together with its row.
            Ok(None) => return self.shard.unconfirmed.confirm(key),
            Err(error) => return error!(%run_id, %error, "cannot read a run whose task is lost"),
        };
        let (store, info) = (&self.shard.store, &stored.state().info);
        if store.ownership(info.namespace, &info.workflow_id) == Ownership::Owned
            && !store.view.is_suspended(info.namespace)
            && let Some(run) = self.runs.find_any(run_id).or_else(|| self.load_run(stored))
        {
            self.send_to_run(run, RunInput::RecoverTask(task));
        }
    }
}
