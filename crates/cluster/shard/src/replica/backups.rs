//! Handles a shard's backup requests: copying data, and restoring. The decisions are in `backup`.

use everspan_types::{Error, Result};
use tracing::info;
use uuid::Uuid;

use crate::{
    backup::change_feed::Changes,
    outcome::Outcome,
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext, ShardResponse},
    },
    scans::BackgroundScan,
    shard::restore::Fill,
};

impl<D: Driver> Replica<D> {
    /// The log entries committed after index `after`, for a backup client that copies the shard's data. If `after` is
    /// none, a new copy starts.
    pub(super) fn changes(
        &mut self,
        at: &ReplicaContext<'_, D>,
        copy: Uuid,
        after: Option<u64>,
    ) -> Result<Changes> {
        if self.is_copying() {
            return Err(Error::unavailable(format!(
                "shard {} is itself being copied on this node",
                self.shard.id
            )));
        }
        let entries = match after {
            None => self.feeds.open(at.counted, copy).map(|()| Vec::new()),
            Some(after) => self.feeds.take(at.counted, copy, after),
        };
        Ok(Changes { applied: self.shard.store.table.applied(), entries: entries? })
    }

    /// Handles a step of restoring the shard from a backup, and answers once the step is committed.
    pub(super) fn fill(&mut self, at: &ReplicaContext<'_, D>, step: &Fill, caller: D::Caller) {
        let outcome = match self.refusal_of_changes(at).or_else(|| self.refusal_of_rows(at)) {
            Some(error) => Err(error),
            None => self.shard.fill(at.now, step),
        };
        let outcome = match outcome {
            Ok(outcome) => outcome,
            Err(error) => return self.act(Action::Answer(caller, Err(error))),
        };
        self.submit(at, outcome);
        self.answer_after_pending(at, caller, ShardResponse::Done(()));
    }

    /// Stores the record of a rollback (by a restore, promotion or recovery) if it is only in memory. Then continues
    /// the scan that makes open runs recheck what they wait for.
    pub(super) fn write_rewind(&mut self, at: &ReplicaContext<'_, D>) {
        if self.is_active_leader() && !self.shard.mode.is_halted() {
            let mut outcome = Outcome::default();
            self.shard.wait_checks.write_rewind(&mut self.shard.gates, &mut outcome.batch);
            if !outcome.batch.is_empty() {
                self.submit(at, outcome);
            }
            self.resume_scan(BackgroundScan::Waits);
        }
    }

    /// Starts the shard's normal work after a restore or a freeze has ended, if this replica still leads in `term`,
    /// which committed the last step.
    pub(super) fn end_filling(&mut self, at: &ReplicaContext<'_, D>, term: u64) {
        if self.term() != Some(term) || !self.shard.mode.is_halted() {
            return;
        }
        match self.shard.mode.is_filling() {
            true => info!(shard = %self.shard.id, "the shard is restored"),
            false => info!(shard = %self.shard.id, "the shard is thawed"),
        }
        self.shard.wakes.read_again();
        self.lead(at, term);
    }
}
