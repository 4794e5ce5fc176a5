//! How long closed runs are kept.

use everspan_execution::nexus::delivery::next_delivery;
use everspan_types::Time;

use crate::{outcome::Outcome, run::Run, shard::Shard};

impl Run {
    /// When a closed run will be deleted, by the current retention.
    pub(crate) fn expires_at(&self, shard: &Shard) -> Option<Time> {
        Some(self.state.retained_since()? + shard.retention.of(self.state.info.namespace)?)
    }

    /// Handles the wake-up of a closed run. Deletes the run if its retention is over. Otherwise
    /// does what is due for its callbacks and sets the next wake-up.
    pub(crate) fn wake_closed(&mut self, shard: &mut Shard, now: Time, out: &mut Outcome) {
        match self.expires_at(shard) {
            Some(at) if at <= now => {
                if let Err(error) = self.purge(shard, out) {
                    // The wake-up row stays and fires again.
                    tracing::error!(run_id = %self.id(), %error, "a run cannot be deleted");
                    *out = Outcome::default();
                    shard.wake_later(self.id(), now);
                }
            }
            _ if next_delivery(&self.state).is_some_and(|at| at <= now) => {
                let woken = self.change(shard, now, out, |turn| {
                    turn.wake_deliveries();
                    Ok(())
                });
                if let Err(error) = woken {
                    tracing::error!(run_id = %self.id(), %error, "callbacks cannot be retried now");
                    shard.wake_later(self.id(), now);
                }
            }
            _ => {
                self.record_wake(shard, None, &mut out.batch);
                self.record_rows(shard, out);
            }
        }
    }
}
