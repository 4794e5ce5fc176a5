//! Activities that run on workers.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use everspan_base::RunId;

use super::connections::ConnectionId;

/// A caller that sleeps on the server's clock while a result is awaited is usually an activity. If it is a
/// test, its activities have this long to end.
const SLEEP_GRACE_PERIOD: Duration = Duration::from_millis(500);
/// A caller that awaits one more result is usually a test. If it is an activity, time does not jump for this
/// long.
const WAIT_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// A caller that woke or got its result may be an activity that continues. It has this long to end.
const RESUME_GRACE_PERIOD: Duration = Duration::from_millis(500);

/// An attempt of an activity: its run, the event that scheduled it, and its stamp.
pub type AttemptId = (RunId, i64, u32);

#[derive(Debug)]
struct Attempt {
    began: Duration,
    worker: Option<ConnectionId>,
    /// True if the worker's connection has ended.
    is_lost: bool,
    /// True if its worker has answered.
    is_reported: bool,
}

/// Callers that released time beyond the number of locks.
#[derive(Debug)]
pub(super) struct SurplusCallers<'c> {
    /// When they called, latest first.
    pub(super) called: &'c [Duration],
    /// When one of them last began to sleep.
    pub(super) slept: Option<Duration>,
    /// When a caller last continued its work.
    pub(super) resumed: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Attempts(BTreeMap<AttemptId, Attempt>);

impl Attempts {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sets the attempts of a run's activities that workers have. Returns those that ended although their workers
    /// are still at them, and when they began.
    pub(super) fn set(
        &mut self,
        run: RunId,
        now: Duration,
        ids: &[(i64, u32)],
    ) -> Vec<(AttemptId, Duration)> {
        let of_run = (run, i64::MIN, 0)..=(run, i64::MAX, u32::MAX);
        let over: Vec<AttemptId> = self
            .0
            .range(of_run)
            .map(|(id, _)| *id)
            .filter(|(_, event, stamp)| !ids.contains(&(*event, *stamp)))
            .collect();
        let abandoned = over
            .iter()
            .filter_map(|id| self.0.remove_entry(id))
            .filter(|(_, attempt)| !attempt.is_lost && !attempt.is_reported)
            .map(|(id, attempt)| (id, attempt.began))
            .collect();
        for (event, stamp) in ids {
            let attempt = Attempt { began: now, worker: None, is_lost: false, is_reported: false };
            self.0.entry((run, *event, *stamp)).or_insert(attempt);
        }
        abandoned
    }

    /// Records that the worker of an attempt has answered. Without an ID, it may be any of them.
    pub(super) fn report(&mut self, id: Option<AttemptId>) {
        for (_, attempt) in self.0.iter_mut().filter(|(own, _)| id.is_none_or(|id| id == **own)) {
            attempt.is_reported = true;
        }
    }

    /// Records the connection of the worker that got an attempt; `None` if it has ended.
    pub(super) fn record_worker(&mut self, id: AttemptId, worker: Option<ConnectionId>) {
        if let Some(attempt) = self.0.get_mut(&id) {
            attempt.worker = worker;
            attempt.is_lost = worker.is_none();
        }
    }

    /// Marks the attempts of the workers on a connection as lost.
    pub(super) fn lose(&mut self, worker: ConnectionId) {
        for attempt in self.0.values_mut().filter(|attempt| attempt.worker == Some(worker)) {
            attempt.is_lost = true;
        }
    }

    /// True if all running attempts may be waiting for the server's clock themselves, and have run long
    /// enough to be sure. With `is_harmless`, they need not be sure.
    pub(super) fn all_wait(
        &self,
        now: Duration,
        spare: &SurplusCallers<'_>,
        is_harmless: bool,
    ) -> bool {
        let running = self.0.values().filter(|attempt| !attempt.is_lost);
        let mut began: Vec<Duration> = running.map(|attempt| attempt.began).collect();
        began.sort_by_key(|at| Reverse(*at));
        let waits = |(began, called): (&Duration, &Duration)| {
            let is_over = |since: Duration, doubt| now.saturating_sub(since) >= doubt;
            let is_sure = |since, doubt| {
                is_harmless || is_over(since, doubt) && is_over(spare.resumed, RESUME_GRACE_PERIOD)
            };
            let slept = spare.slept.filter(|at| at >= began);
            // An attempt cannot have called before it began.
            called >= began
                && (is_sure(*called, WAIT_GRACE_PERIOD)
                    || slept.is_some_and(|at| is_sure(at, SLEEP_GRACE_PERIOD)))
        };
        began.len() <= spare.called.len() && began.iter().zip(spare.called).all(waits)
    }
}
