//! Time skipping, for test servers: when idle, jump to the next timer.
//!
//! Every later [`now`](crate::now) includes the skipped time. [`Skipping`] decides when time may jump. A
//! process has one of them, as it has one clock. It skips no time before a call of [`allow_skipping`].
//!
//! Time does not jump until all of these release it:
//!
//! | what holds time | until |
//! |---|---|
//! | a lock of `temporal.api.testservice.v1` | a call to unlock, or a sleep that unlocks, releases it |
//! | a client that unlocked, and does not wait for a result yet | it waits, or five seconds are over |
//! | a client that got the result that it unlocked for | it locks, or five seconds are over |
//! | an activity that a worker has | the attempt ends, the worker's connection ends, or the activity itself waits |
//!
//! Several clients may release the same lock, because tests can await several results at a time. A call does
//! not say whether it comes from a test or an activity. So an activity counts as waiting if three things are
//! true: more callers released time than there are locks, one of them called after the activity began, and
//! the activity does not end soon.
//!
//! An attempt may end while its activity sleeps on: it times out, or its workflow closes. That sleep then releases no
//! lock. The server attributes a sleep to the activity if another caller has released time, or has changed an
//! execution meanwhile.
//!
//! Only the shard knows what else is in progress.

mod attempts;
mod connections;
mod state;
#[cfg(test)]
mod tests;
mod unlocks;

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use everspan_base::Time;
use parking_lot::Mutex;

pub use self::{
    attempts::AttemptId,
    connections::ConnectionId,
    state::{CALLERS_MAX, SkipDecision, Skipping, SkippingError, Sleeper},
};
use crate::monotonic_time;

/// Skipped nanoseconds; changed only under the lock of [`SKIPPING`].
static SKIPPED: AtomicU64 = AtomicU64::new(0);
static SKIPPING: OnceLock<Mutex<Skipping>> = OnceLock::new();

/// Allows this process to skip time until it ends: at once, or after `locks` are released.
pub fn allow_skipping(locks: u32) {
    let _ = SKIPPING.set(Mutex::new(Skipping::new(locks)));
}

/// True if this process can skip time.
#[must_use]
pub fn can_skip() -> bool {
    SKIPPING.get().is_some()
}

/// True if clients have locked time, so that only they can release it.
#[must_use]
pub fn is_locked() -> bool {
    with_skipping(|skipping, _| Ok(skipping.is_locked())).unwrap_or(true)
}

/// The sum of all skipped time.
#[must_use]
pub fn skipped_time() -> Duration {
    Duration::from_nanos(SKIPPED.load(Relaxed))
}

/// Runs `change` on the locks and sleepers, if time can be skipped.
///
/// # Errors
/// The error of `change`, or [`SkippingError::Off`].
pub fn with_skipping<T>(
    change: impl FnOnce(&mut Skipping, Time) -> Result<T, SkippingError>,
) -> Result<T, SkippingError> {
    let skipping = &mut *SKIPPING.get().ok_or(SkippingError::Off)?.lock();
    let now = crate::now();
    skipping.wake(now, monotonic_time());
    change(skipping, now)
}

/// Records something if time can be skipped. Otherwise it does nothing.
pub fn record(change: impl FnOnce(&mut Skipping)) {
    let _ = with_skipping(|skipping, _| {
        change(skipping);
        Ok(())
    });
}

/// Jumps to the next timer, if that is allowed. `due` is when the server's next work is due. The caller knows
/// that nothing but activities is in progress.
pub fn skip(due: Option<Time>) -> SkipDecision {
    with_skipping(|skipping, now| {
        let next = skipping.next(now, monotonic_time(), due);
        if let SkipDecision::Skip(at) = next {
            let by = u64::try_from(at.since(now).as_nanos()).unwrap_or(u64::MAX);
            let _ = SKIPPED.try_update(Relaxed, Relaxed, |all| Some(all.saturating_add(by)));
            // Callers that sleep until then lock before anything else happens.
            skipping.wake(at, monotonic_time());
        }
        Ok(next)
    })
    .unwrap_or(SkipDecision::Locked)
}

/// A client's connection to this process, until it is dropped.
#[derive(Debug)]
pub struct Connection(ConnectionId);

impl Connection {
    /// Records a new connection; `None` if time cannot be skipped.
    #[must_use]
    pub fn begin() -> Option<Self> {
        with_skipping(|skipping, _| Ok(Self(skipping.connect()))).ok()
    }

    /// Identifies the connection of a call.
    #[must_use]
    pub fn id(&self) -> ConnectionId {
        self.0
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        record(|skipping| skipping.disconnect(self.0, monotonic_time()));
    }
}
