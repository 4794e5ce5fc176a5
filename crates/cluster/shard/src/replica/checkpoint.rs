//! Checkpoints of a shard's rows, and the shutdown of its replica, which waits for the last one.

use std::time::Duration;

use everspan_memory::{Fill, Pool};
use everspan_replication::LogAction;
use everspan_storage::{Checkpoint, RowCopy};
use everspan_types::Error;
use tracing::error;

use crate::{
    metrics,
    replica::{
        Replica,
        checkpoint_timer::CheckpointTimer,
        message::{Action, Driver, ReplicaBug, ReplicaContext, ShardResponse},
    },
    rows::keys,
};

/// Fewest bytes of rows that are worth an early checkpoint when the node is short of memory.
pub(super) const EARLY_BYTES_MIN: usize = 128 << 10;

/// How many times larger a checkpoint may be while hash slots move between shards. It must not exceed 2, since copying
/// from another replica pauses at twice the usual size.
const TRANSFER_FACTOR: usize = 2;

/// The state of a replica's checkpoints (writes of committed changes to the database), and the callers that wait for
/// the final one at shutdown.
#[derive(Debug)]
pub(super) struct Checkpoints<C> {
    pub(super) last_at: Duration,
    pub(super) timer: CheckpointTimer,
    pub(super) is_writing: bool,
    /// The last log index on this node's disk, while that lags behind the committed entries. See
    /// [`everspan_replication::LogEvent::DiskLag`].
    log_synced: Option<u64>,
    /// A checkpoint that waits until the log has synced the entry with this index.
    deferred: Option<(u64, Checkpoint)>,
    /// True if the last checkpoint failed.
    pub(super) has_failed: bool,
    pub(super) stopping: Option<C>,
    pub(super) closing: Option<C>,
}

impl<C> Checkpoints<C> {
    pub(super) fn new(counted: Duration, every: Duration) -> Self {
        Self {
            last_at: counted,
            timer: CheckpointTimer::new(counted, every),
            is_writing: false,
            log_synced: None,
            deferred: None,
            has_failed: false,
            stopping: None,
            closing: None,
        }
    }
}

impl<D: Driver> Replica<D> {
    pub(super) fn checkpoint_if_due(&mut self, at: &ReplicaContext<'_, D>) {
        let bytes = self.shard.store.table.memory_bytes();
        self.checkpoints.timer.observe(at.counted, self.shard.store.table.changed_bytes());
        if self.shard.store.table.has_changed(keys::SLOT_RECORD) {
            self.checkpoints.timer.record_transfer();
        }
        let is_short = |pool| at.driver.fill(pool) >= Fill::Half;
        let is_urgent =
            self.checkpoints.has_failed || is_short(Pool::Tables) || is_short(Pool::Log);
        let is_leader = self.term().is_some();
        let is_time = self.checkpoints.timer.is_due(
            at.counted,
            self.checkpoints.last_at,
            is_leader,
            is_urgent,
        );
        let is_due = self.checkpoints.stopping.is_some()
            || self.repair.copy.as_ref().is_some_and(RowCopy::is_done)
            || (self.repair.is_damaged && self.shard.is_wiped())
            || self.is_table_large(at)
            || (bytes > 0 && is_time);
        if self.checkpoints.is_writing || !is_due || self.checkpoints.closing.is_some() {
            return;
        }
        let Some(checkpoint) = self.shard.store.table.begin_checkpoint() else {
            return self.finish_stop();
        };
        self.checkpoints.is_writing = true;
        self.checkpoints.last_at = at.counted;
        self.checkpoints.timer = CheckpointTimer::new(at.counted, self.options.checkpoint_every);
        let skips_wait = at.driver.has(ReplicaBug::CheckpointBeforeSync);
        let index = if skips_wait { 0 } else { self.shard.store.table.applied() };
        self.checkpoints.deferred = Some((index, checkpoint));
        self.set_log_synced(self.checkpoints.log_synced);
    }

    /// Records how far this node's log is synced to disk, and starts a checkpoint that waited for those entries.
    pub(super) fn set_log_synced(&mut self, synced: Option<u64>) {
        self.checkpoints.log_synced = synced;
        let is_synced = |(index, _): &mut (u64, _)| synced.is_none_or(|synced| *index <= synced);
        if let Some((_, checkpoint)) = self.checkpoints.deferred.take_if(is_synced) {
            self.act(Action::Checkpoint(checkpoint));
        }
    }

    /// Fails a checkpoint that waits for a log sync if the log cannot be written, so that a shutdown does not wait for
    /// it.
    pub(super) fn fail_deferred_checkpoint(&mut self, at: &ReplicaContext<'_, D>) {
        if let Some(reason) = &at.stalled
            && self.checkpoints.deferred.take().is_some()
        {
            self.end_checkpoint(at, Err(reason.to_string()), Duration::ZERO);
        }
    }

    /// Starts a checkpoint if many changes are in memory, without waiting for the next tick: large payloads can fill
    /// the memory sooner. After a failed checkpoint, only ticks retry.
    pub(super) fn checkpoint_if_large(&mut self, at: &ReplicaContext<'_, D>) {
        if self.is_table_large(at) && !self.checkpoints.has_failed {
            self.checkpoint_if_due(at);
        }
    }

    fn is_table_large(&self, at: &ReplicaContext<'_, D>) -> bool {
        let factor = if self.checkpoints.timer.is_transferring() { TRANSFER_FACTOR } else { 1 };
        self.shard.store.table.memory_bytes()
            >= self.options.checkpoint_bytes.saturating_mul(factor)
            || self.awaits_checkpoint(at)
    }

    fn finish_stop(&mut self) {
        if let Some(caller) = self.checkpoints.stopping.take() {
            self.act(Action::Answer(caller, Ok(ShardResponse::Done(()))));
        }
    }

    pub(super) fn end_checkpoint(
        &mut self,
        at: &ReplicaContext<'_, D>,
        outcome: std::result::Result<(), String>,
        took: Duration,
    ) {
        self.checkpoints.is_writing = false;
        if let Some(caller) = self.checkpoints.closing.take() {
            return self.end(caller);
        }
        self.shard.store.table.end_checkpoint(outcome.is_ok());
        self.checkpoints.has_failed = outcome.is_err();
        match outcome {
            Ok(()) => {
                if let Some(histogram) = metrics::CHECKPOINT_SECONDS.as_ref() {
                    histogram.observe(took.as_secs_f64());
                }
                self.log(LogAction::Compact(self.shard.store.table.durable()));
            }
            Err(error) => {
                error!(shard = %self.shard.id, %error, "checkpoint failed; it will be tried again");
            }
        }
        let is_stopping = self.checkpoints.stopping.is_some();
        self.finish_stop();
        self.end_copy();
        if !is_stopping {
            self.checkpoint_if_large(at);
        }
    }

    /// Refuses new requests and writes out all committed rows.
    pub(super) fn stop(&mut self, at: &ReplicaContext<'_, D>, caller: D::Caller) {
        self.break_hold(at);
        if self.end_role() {
            // Nobody took the leadership. Another node can take it while this one writes.
            self.log(LogAction::Resign);
        }
        self.fail_all(at, &Error::unavailable("the server is stopping"));
        self.refuse_deliveries("the server is stopping");
        self.checkpoints.stopping = Some(caller);
        if !self.checkpoints.is_writing {
            self.checkpoint_if_due(at);
        }
    }

    /// Shuts the replica down for its removal.
    pub(super) fn close(&mut self, at: &ReplicaContext<'_, D>, caller: D::Caller) {
        self.abandon(at, &Error::unavailable("the replica was removed"));
        if self.checkpoints.is_writing && self.checkpoints.deferred.take().is_none() {
            self.checkpoints.closing = Some(caller);
        } else {
            self.end(caller);
        }
    }

    fn end(&mut self, caller: D::Caller) {
        self.act(Action::Answer(caller, Ok(ShardResponse::Done(()))));
        self.act(Action::End);
    }
}
