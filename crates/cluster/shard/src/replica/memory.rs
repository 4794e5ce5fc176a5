//! What a replica does when its node is short of memory.

use everspan_memory::{Fill, Pool, Pressure};
use everspan_storage::LARGE_ROW_BYTES;
use everspan_types::{Error, StartedTask};
use prost::Message;

use crate::{
    call::Call,
    outcome::{Effect, Outcome},
    replica::{
        Replica,
        checkpoint::EARLY_BYTES_MIN,
        message::{Action, Driver, ReplicaContext, RunInput},
        refusals::overloaded_error,
    },
    run::Run,
    shard::follow::FollowStep,
};

/// Size of a history from which the tasks of its run count as large responses, in bytes.
const LARGE_HISTORY: u64 = 64 << 10;

/// A shard with fewer bytes of rows in memory accepts more even if memory is short, so that a restore always makes
/// progress.
const REFUSING_TABLE_BYTES: usize = 1 << 20;

/// A backup that has fewer bytes of log entries left to fetch than this never makes the shard refuse calls.
const REFUSING_FEED_BYTES: usize = 1 << 20;

/// The error of a call for which a node has no memory.
#[must_use]
pub fn short_of_memory() -> Error {
    overloaded_error("the node is short of memory (node.memory_bytes); try again later".into())
}

/// True if a task of the run may be large.
pub(super) fn has_large_tasks(run: &Run) -> bool {
    run.history_bytes() >= LARGE_HISTORY
}

fn task_bytes(task: &StartedTask) -> usize {
    match task {
        StartedTask::Workflow(task) => task.encoded_len(),
        StartedTask::Activity(task) => task.encoded_len(),
        StartedTask::Nexus(task) => task.encoded_len(),
    }
}

impl<D: Driver> Replica<D> {
    /// Approximate memory of the loaded runs, in bytes.
    #[must_use]
    pub fn runs_bytes(&self) -> usize {
        self.runs.bytes()
    }

    /// Bytes of the log entries that the replica keeps for backups in progress.
    #[must_use]
    pub fn feeds_bytes(&self) -> usize {
        self.feeds.bytes()
    }

    /// True if the shard's background work must slow down until a checkpoint has freed memory. This happens long before
    /// it refuses calls.
    pub(super) fn awaits_checkpoint(&self, at: &ReplicaContext<'_, D>) -> bool {
        let bytes = self.shard.store.table.memory_bytes();
        bytes > self.options.table_bytes_max / 2
            || (bytes >= EARLY_BYTES_MIN && at.driver.fill(Pool::Tables) >= Fill::Half)
    }

    /// True if large changes must wait until a backup has fetched the log entries kept for it. Dropping those could
    /// fail the backup.
    fn awaits_backup(&self, at: &ReplicaContext<'_, D>) -> bool {
        self.feeds.bytes() >= REFUSING_FEED_BYTES
            && at.driver.fill(Pool::Backup) >= Fill::Double
            && at.driver.pressure() >= Pressure::Refuse
    }

    /// Drops the log entries kept for a backup if memory runs out. A follower must do so, since it cannot slow down
    /// changes. The backup then copies the shard from the next replica, and from the leader last.
    pub(super) fn drop_feeds_if_short(&mut self, at: &ReplicaContext<'_, D>) {
        if self.awaits_backup(at) {
            self.feeds.clear();
        }
    }

    /// The error for a call that the node has no memory for; none if the call may proceed. Memory that only large rows
    /// take does not stop calls that add small rows.
    pub(super) fn refusal_for_memory(
        &self,
        at: &ReplicaContext<'_, D>,
        call: &Call,
    ) -> Option<Error> {
        if self.awaits_backup(at)
            && !call.rpc().finishes_work()
            && call.encoded_len() >= LARGE_ROW_BYTES
        {
            return Some(short_of_memory());
        }
        if at.driver.fill(Pool::Tables) < Fill::Over || call.rpc().finishes_work() {
            return None;
        }
        // Other small requests, such as a reset, can copy large rows.
        let adds_little = matches!(
            call,
            Call::StartWorkflowExecution(_)
                | Call::SignalWorkflowExecution(_)
                | Call::SignalWithStartWorkflowExecution(_)
                | Call::UpdateWorkflowExecution(_)
                | Call::RequestCancelWorkflowExecution(_)
        ) && call.encoded_len() < LARGE_ROW_BYTES;
        let small_bytes =
            self.shard.store.table.memory_bytes() - self.shard.store.table.large_bytes();
        (!adds_little || small_bytes >= EARLY_BYTES_MIN).then(short_of_memory)
    }

    /// The error if the shard has no memory now for data from a restore, a standby's primary or an import. Its next
    /// checkpoint frees the memory.
    pub(super) fn refusal_of_rows(&self, at: &ReplicaContext<'_, D>) -> Option<Error> {
        let has_rows = self.shard.store.table.memory_bytes() >= REFUSING_TABLE_BYTES;
        (has_rows && at.driver.fill(Pool::Tables) >= Fill::Full).then(short_of_memory)
    }

    /// The error if a standby's shard has no memory for a step of applying the primary's backup, like
    /// [`Self::refusal_of_rows`]. Large batches also wait for the checkpoints of other shards, since the primary's
    /// memory budget has determined their size.
    pub(super) fn refusal_of_step(
        &self,
        at: &ReplicaContext<'_, D>,
        step: &FollowStep,
    ) -> Option<Error> {
        let is_large =
            matches!(step, FollowStep::Rows { rows, .. } if rows.len() >= REFUSING_TABLE_BYTES);
        let waits = is_large && at.driver.fill(Pool::Tables) >= Fill::Full;
        waits.then(short_of_memory).or_else(|| self.refusal_of_rows(at))
    }

    /// Unloads the least recently used half of the runs if the node is short of memory, except those that calls wait
    /// on.
    pub(super) fn evict_if_short(&mut self, at: &ReplicaContext<'_, D>) {
        self.runs.forget_growth();
        if at.driver.fill(Pool::Runs) < Fill::Full {
            return;
        }
        for (run, number) in self.runs.older_half() {
            self.actions.push(Action::SendToRun { run, number, input: RunInput::Passivate });
        }
    }

    /// Charges the tasks that an outcome hands to workers to the node's memory budget, while they wait for the commit.
    pub(super) fn count_tasks(&mut self, at: &ReplicaContext<'_, D>, outcome: &Outcome) {
        for effect in &outcome.effects {
            if let Effect::Task(id, Ok(task)) = effect
                && let Some(caller) = self.callers.waiting.get_mut(id)
            {
                at.driver.count_response(caller, task_bytes(task));
            }
        }
    }
}
