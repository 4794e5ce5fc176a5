//! When a replica refuses calls: it does not lead, cannot write, or is overloaded.

use everspan_proto::enums::{ResourceExhaustedCause, ResourceExhaustedScope};
use everspan_storage::LARGE_ROW_BYTES;
use everspan_types::{Error, Result};

use crate::replica::{
    Replica, ReplicaOptions,
    message::{Driver, ReplicaContext},
};

/// Most calls in progress in a shard at a time. More are refused.
const CALLS_MAX: usize = 100_000;

impl ReplicaOptions {
    /// Bytes of large rows in memory at which the shard refuses large requests. If the disk keeps up, the rows of at
    /// most two checkpoints are in memory.
    fn large_bytes_max(&self) -> usize {
        (self.table_bytes_max / 2).max(self.checkpoint_bytes.saturating_mul(2))
    }
}

pub(super) fn overloaded_error(message: String) -> Error {
    Error::ResourceExhausted {
        cause: ResourceExhaustedCause::SystemOverloaded,
        scope: ResourceExhaustedScope::System,
        message,
    }
}

impl<D: Driver> Replica<D> {
    /// The error if the shard cannot accept a request of this size now. Large requests are refused first. Otherwise one
    /// client could fill the shard's memory, and stop all other workflows of the shard.
    pub(super) fn refusal_of_request(
        &self,
        at: &ReplicaContext<'_, D>,
        bytes: impl FnOnce() -> usize,
    ) -> Option<Error> {
        self.refusal(at).or_else(|| {
            let is_full = self.shard.store.table.large_bytes() >= self.options.large_bytes_max();
            (is_full && bytes() >= LARGE_ROW_BYTES).then(|| {
                overloaded_error(format!(
                    "shard {} is overloaded with large payloads",
                    self.shard.id
                ))
            })
        })
    }

    /// The error if the shard accepts no calls now.
    pub(super) fn refusal(&self, at: &ReplicaContext<'_, D>) -> Option<Error> {
        self.refusal_of_own_rows(at).or_else(|| self.shard.mode.refusal_while_frozen(self.shard.id))
    }

    /// The error if the shard cannot even write its own bookkeeping rows now. A frozen (read-only) shard can write
    /// those.
    pub(super) fn refusal_of_own_rows(&self, at: &ReplicaContext<'_, D>) -> Option<Error> {
        self.refusal_of_changes(at).or_else(|| self.shard.mode.refusal_while_filling())
    }

    /// The error if the shard cannot switch to or from read-only (frozen) now. Overload alone does not prevent the
    /// switch.
    pub(super) fn refusal_of_orders(&self, at: &ReplicaContext<'_, D>) -> Option<Error> {
        self.refusal_of_changes(at)
            .filter(|error| !matches!(error, Error::ResourceExhausted { .. }))
    }

    /// The error if the shard cannot commit changes now: its log is unwritable, it does not lead, or it is overloaded.
    pub(crate) fn refusal_of_changes(&self, at: &ReplicaContext<'_, D>) -> Option<Error> {
        // Checked first, since a log that needs a restart also loses the leadership.
        if let Some(reason) = &at.stalled {
            if !self.options.is_alone {
                // Another replica takes over.
                return Some(Error::Moved { shard: self.shard.id, leader: 0 });
            }
            return Some(Error::unavailable(format!(
                "shard {} cannot write its log: {reason}",
                self.shard.id
            )));
        }
        if !self.is_active_leader() {
            return Some(self.elsewhere(at));
        }
        if self.callers.waiting.len() >= CALLS_MAX
            || self.shard.store.table.memory_bytes() >= self.options.table_bytes_max
            || at.is_congested
        {
            return Some(overloaded_error(format!("shard {} is overloaded", self.shard.id)));
        }
        None
    }

    /// Checks whether the shard can answer reads now. Committed rows stay readable while the log
    /// cannot be written, unless the answer would have to wait for a write.
    ///
    /// # Errors
    /// The reason if it cannot.
    pub(super) fn readable(&self, at: &ReplicaContext<'_, D>) -> Result<()> {
        let is_leading = self.term().is_some();
        let refusal = self
            .shard
            .mode
            .refusal_while_filling()
            .or_else(|| self.shard.mode.refusal_while_torn(self.shard.id));
        if let Some(error) = refusal.filter(|_| is_leading) {
            return Err(error);
        }
        if is_leading && self.options.is_alone && self.pipeline.is_idle() {
            return Ok(());
        }
        if let Some(reason) = &at.stalled {
            let shard = self.shard.id;
            if !self.options.is_alone {
                // The state of the other replicas is unknown, and one of them takes over.
                return Err(Error::Moved { shard, leader: 0 });
            }
            let what = format!("shard {shard} cannot write its changes: {reason}");
            return Err(Error::unavailable(what));
        }
        if is_leading { Ok(()) } else { Err(self.elsewhere(at)) }
    }

    /// The error for a request to a replica that does not lead. It names the leader, if that is known.
    pub(super) fn elsewhere(&self, at: &ReplicaContext<'_, D>) -> Error {
        let shard = self.shard.id;
        if self.options.is_alone {
            return Error::unavailable(format!("shard {shard} is starting"));
        }
        let leader = if at.leader == self.options.me { 0 } else { at.leader };
        Error::Moved { shard, leader }
    }
}
