//! How long closed runs are kept.
//!
//! After retention is shortened, deletion begins within a minute, or within a day for a workflow that skipped time.
//! Workflows of a deprecated namespace are kept.

use std::time::Duration;

use everspan_execution::nexus::delivery::next_delivery;
use everspan_types::{Result, Time};

use crate::{outcome::Outcome, run::Run, shard::Shard};

/// How often a closed run that skipped time checks whether its retention became shorter. The close time in its
/// visibility record includes the skipped time, so the shard's search for overdue runs would find it too late.
const OWN_CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3_600);
/// Shortest and longest delay before a run that waits to be archived wakes again. The archive writer's acknowledgement
/// wakes it earlier.
const ARCHIVE_CHECK_DELAYS: (Duration, Duration) =
    (Duration::from_secs(60), Duration::from_secs(3_600));

impl Run {
    /// When a closed run will be deleted, by the current retention.
    pub(crate) fn expires_at(&self, shard: &Shard) -> Option<Time> {
        let (since, info) = (self.state.retained_since()?, &self.state.info);
        let kept = shard.store.view.retention(info.namespace)?;
        let is_replaced = kept.completed.is_some() && self.state.is_replaced();
        Some(since + if is_replaced { kept.shortest() } else { kept.of_status(info.status) })
    }

    /// When a closed run must next wake to check its retention. `woken` is the time of the wake-up being handled, if
    /// any.
    pub(crate) fn retention_wake(&self, shard: &Shard, woken: Option<Time>) -> Option<Time> {
        let Some(expires) = self.expires_at(shard) else {
            // Its retention may be suspended, and no search would find it in time afterwards.
            let since = self
                .state
                .retained_since()
                .filter(|_| !self.state.time_skipping.skipped.is_zero())?;
            return Some(woken.unwrap_or(since) + OWN_CLOCK_CHECK_INTERVAL);
        };
        if let Some(now) = woken.filter(|now| expires <= *now) {
            let (least, most) = ARCHIVE_CHECK_DELAYS;
            return Some(now + now.since(expires).clamp(least, most));
        }
        if self.state.time_skipping.skipped.is_zero() {
            return Some(expires);
        }
        Some(expires.min(woken.or(self.state.retained_since())? + OWN_CLOCK_CHECK_INTERVAL))
    }

    /// True if a closed run's next wake-up is after the end of its retention or is not set, so that the run would be
    /// deleted late.
    pub(crate) fn wakes_too_late(&self, shard: &Shard) -> bool {
        let is_late = |expires| self.state.info.wake_at.is_none_or(|at| at > expires);
        !self.is_deleted && self.expires_at(shard).is_some_and(is_late)
    }

    /// Deletes the run if its retention is over, unless it waits for the archive. Returns true if it did.
    fn purge_if_expired(
        &mut self,
        shard: &mut Shard,
        now: Time,
        out: &mut Outcome,
    ) -> Result<bool> {
        if self.expires_at(shard).is_none_or(|at| at > now)
            || shard.store.waits_for_archive(&self.state, now, &mut out.batch)?
        {
            return Ok(false);
        }
        self.purge(shard, out).map(|()| true)
    }

    /// Handles the wake-up of a closed run. Deletes the run if its retention is over. Otherwise
    /// does what is due for its callbacks and sets the next wake-up.
    pub(crate) fn wake_closed(&mut self, shard: &mut Shard, now: Time, out: &mut Outcome) {
        match self.purge_if_expired(shard, now, out) {
            Ok(true) => {}
            Err(error) => {
                // The wake-up row stays and fires again.
                tracing::error!(run_id = %self.id(), %error, "a run cannot be deleted");
                *out = Outcome::default();
                shard.wakes.wake_later(self.id(), now);
            }
            _ if next_delivery(&self.state)
                .into_iter()
                .chain(self.state.permit_deadline())
                .any(|at| at <= now) =>
            {
                let woken = self.change(shard, now, out, |tx| {
                    tx.wake_deliveries();
                    Ok(())
                });
                if let Err(error) = woken {
                    tracing::error!(run_id = %self.id(), %error, "callbacks cannot be retried now");
                    shard.wakes.wake_later(self.id(), now);
                }
            }
            _ => {
                self.record_wake(shard, Some(now), &mut out.batch);
                self.record_rows(shard, out);
            }
        }
    }
}
