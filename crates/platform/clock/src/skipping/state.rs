//! Decides whether time may jump, from the callers that hold and release it.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use everspan_base::{RunId, Time};

use super::{
    attempts::{AttemptId, Attempts, SurplusCallers},
    connections::{ConnectionId, Connections},
    unlocks::Unlocks,
};

/// At most this many callers may sleep at a time, and at most this many unlocks may be outstanding. More are
/// refused.
pub const CALLERS_MAX: usize = 10_000;

/// Why a call is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SkippingError {
    /// There is no lock to release.
    #[error("time skipping is not locked: calls to lock and to unlock it are unbalanced")]
    Unbalanced,
    /// See [`CALLERS_MAX`].
    #[error("too many callers sleep or have unlocked time skipping")]
    Crowded,
    /// Time cannot be skipped here.
    #[error("time cannot be skipped on this server")]
    Off,
}

/// A caller that sleeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sleeper(Time, u64);

/// What time does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipDecision {
    /// Clients have locked it.
    Locked,
    /// Something is in progress, or nothing is due later than now.
    Stays,
    Skip(Time),
}

/// The callers that hold time, and those that release it. Durations are times of [`crate::monotonic_time`],
/// which is never skipped.
#[derive(Debug, Default)]
pub struct Skipping {
    locks: u32,
    unlocks: Unlocks,
    /// When each sleeper released time, if it did.
    sleepers: BTreeMap<Sleeper, Option<Duration>>,
    last_sleeper: u64,
    /// Sleepers that are attributed to activities whose attempts have ended. They release no lock.
    abandoned: BTreeMap<Sleeper, AttemptId>,
    /// When a client last changed an execution.
    changed: Option<Duration>,
    /// Clients that wait for results.
    waits: usize,
    /// When a caller last woke or got its result, and continued its work.
    resumed: Duration,
    attempts: Attempts,
    connections: Connections,
}

impl Skipping {
    /// Starts with this many locks.
    #[must_use]
    pub fn new(locks: u32) -> Self {
        Self { locks, ..Self::default() }
    }

    /// Adds a lock, or restores a released one.
    pub fn lock(&mut self, by: Option<ConnectionId>) {
        self.put_lock();
        self.record_lock(by, 1);
    }

    fn put_lock(&mut self) {
        if !self.unlocks.remove() {
            self.locks = self.locks.saturating_add(1);
        }
    }

    fn record_lock(&mut self, by: Option<ConnectionId>, change: i64) {
        if let Some(by) = by {
            self.connections.record_lock(by, change);
        }
    }

    /// Releases a lock until the next call to lock. Several callers may release the same one.
    ///
    /// # Errors
    /// See [`SkippingError`].
    pub fn unlock(&mut self, now: Duration, by: Option<ConnectionId>) -> Result<(), SkippingError> {
        self.check_unlock()?;
        if self.unlocks.count() >= CALLERS_MAX {
            return Err(SkippingError::Crowded);
        }
        self.unlocks.add(now);
        self.record_lock(by, -1);
        Ok(())
    }

    /// An activity that holds time counts as a lock.
    fn check_unlock(&self) -> Result<(), SkippingError> {
        if self.locks == 0 && self.attempts.is_empty() {
            Err(SkippingError::Unbalanced)
        } else {
            Ok(())
        }
    }

    /// Begins to sleep. With `unlocks`, it also releases a lock until it wakes.
    ///
    /// # Errors
    /// See [`SkippingError`].
    pub fn sleep(
        &mut self,
        until: Time,
        now: Duration,
        unlocks: bool,
    ) -> Result<Sleeper, SkippingError> {
        if self.sleepers.len() >= CALLERS_MAX {
            return Err(SkippingError::Crowded);
        }
        if unlocks {
            self.check_unlock()?;
        }
        self.last_sleeper += 1;
        let sleeper = Sleeper(until, self.last_sleeper);
        self.sleepers.insert(sleeper, unlocks.then_some(now));
        Ok(sleeper)
    }

    /// True if a caller still sleeps.
    #[must_use]
    pub fn sleeps(&self, sleeper: Sleeper) -> bool {
        self.sleepers.contains_key(&sleeper)
    }

    /// Ends a caller's sleep.
    pub fn end_sleep(&mut self, sleeper: Sleeper, now: Duration) {
        self.abandoned.remove(&sleeper);
        if self.sleepers.remove(&sleeper).is_some() {
            self.resumed = now;
        }
    }

    /// Wakes callers whose time has come. Call this before anything else, so that no lock is late.
    pub fn wake(&mut self, now: Time, counted: Duration) {
        while let Some(first) = self.sleepers.first_entry().filter(|s| s.key().0 <= now) {
            self.abandoned.remove(&first.remove_entry().0);
            self.resumed = counted;
        }
    }

    /// Records how many clients wait for results of workflows.
    pub fn record_waits(&mut self, waits: usize, now: Duration) {
        if waits < self.waits {
            self.resumed = now;
        }
        self.waits = waits;
        // A caller that sleeps without unlocking waits too.
        let sleepers = self.sleepers.values().filter(|unlocked| unlocked.is_none()).count();
        self.unlocks.record_waits(waits + sleepers, now);
    }

    /// Sets the attempts of a run's activities that workers have, by event and stamp.
    pub fn set_attempts(&mut self, run: RunId, now: Duration, ids: &[(i64, u32)]) {
        let mut ended = self.attempts.set(run, now, ids);
        // The latest attempt has the fewest sleepers to choose from.
        ended.sort_by_key(|(_, began)| Reverse(*began));
        for (attempt, began) in ended {
            if let Some(sleeper) = self.sleeper_of(began) {
                self.abandoned.insert(sleeper, attempt);
            }
        }
    }

    /// The sleeper that is attributed to an activity which began at `began`, because the test is elsewhere. Of
    /// several, it is the first to wake: if that is the test after all, the others release time for long enough.
    fn sleeper_of(&self, began: Duration) -> Option<Sleeper> {
        let has_surplus = self.releases() > self.locks as usize;
        let fits = |since: Duration| since >= began && (has_surplus || self.changed >= Some(since));
        let mut free = self.sleepers.iter().filter(|(s, _)| !self.abandoned.contains_key(s));
        free.find(|(_, since)| since.is_some_and(fits)).map(|(sleeper, _)| *sleeper)
    }

    /// Records that a worker has answered for an attempt, or for an activity that it names by ID. So that activity
    /// does not sleep.
    pub fn record_report(&mut self, attempt: Option<AttemptId>) {
        self.attempts.report(attempt);
        self.abandoned.retain(|_, own| Some(*own) != attempt);
    }

    /// Records that a client changes an execution. So that client does not sleep.
    pub fn record_change(&mut self, now: Duration) {
        self.changed = Some(now);
    }

    /// Records the connection of the worker that got an attempt.
    pub fn record_given(&mut self, attempt: AttemptId, worker: ConnectionId) {
        let worker = Some(worker).filter(|id| self.connections.is_open(*id));
        self.attempts.record_worker(attempt, worker);
    }

    /// Records a new client connection.
    pub fn connect(&mut self) -> ConnectionId {
        self.connections.begin()
    }

    /// Records the start of a call on a connection.
    pub fn begin_call(&mut self, on: ConnectionId) {
        self.connections.begin_call(on);
    }

    /// Records the end of a call, with or without an answer.
    pub fn end_call(&mut self, on: ConnectionId, now: Duration, is_answered: bool) {
        self.connections.end_call(on, now, is_answered);
    }

    /// Ends a connection. Its workers are lost, and if a call was in progress, so are its locks.
    pub fn disconnect(&mut self, id: ConnectionId, now: Duration) {
        self.attempts.lose(id);
        let locks = self.connections.end(id, now);
        for _ in locks..0 {
            self.put_lock();
        }
        for _ in 0..locks {
            self.unlocks.add_by_hand();
        }
    }

    /// True if there are more locks than callers that released one.
    #[must_use]
    pub fn is_locked(&self) -> bool {
        self.locks as usize > self.releases()
    }

    /// How many callers have released a lock.
    fn releases(&self) -> usize {
        self.unlocks.count() + self.sleeps_unlocked().count() - self.abandoned.len()
    }

    /// When each sleeping caller released time.
    fn sleeps_unlocked(&self) -> impl Iterator<Item = Duration> + '_ {
        self.sleepers.values().copied().flatten()
    }

    /// Where time goes from `now`. `due` is when the server's next work is due.
    #[must_use]
    pub fn next(&self, now: Time, counted: Duration, due: Option<Time>) -> SkipDecision {
        if self.is_locked() {
            return SkipDecision::Locked;
        }
        let mut callers: Vec<Duration> =
            self.unlocks.in_force().chain(self.sleeps_unlocked()).collect();
        callers.sort_by_key(|at| Reverse(*at));
        if callers.len() - self.abandoned.len() < self.locks as usize {
            return SkipDecision::Stays;
        }
        // The first ones released the locks.
        let spare = callers.len() - self.locks as usize;
        let wakes = self.sleepers.first_key_value().map(|(sleeper, _)| sleeper.0);
        let Some(at) = due.into_iter().chain(wakes).min().filter(|at| *at > now) else {
            return SkipDecision::Stays;
        };
        let slept = self.sleeps_unlocked().max();
        let spare = SurplusCallers { called: &callers[..spare], slept, resumed: self.resumed };
        // Until then, a caller wakes, but the server does nothing. No activity times out.
        let is_harmless = due.is_none_or(|due| at < due);
        if self.attempts.all_wait(counted, &spare, is_harmless) {
            SkipDecision::Skip(at)
        } else {
            SkipDecision::Stays
        }
    }
}
