//! Decides how much new work may run beside the calls of a namespace's workers. Pure: the caller passes the time.
//!
//! A worker has a fixed number of pollers, and needs several calls in a row for each step. So its throughput falls with
//! every millisecond that those calls wait for threads, while starts arrive by the hundred. Unchecked, a node would
//! accept many times more workflows than it finishes.
//!
//! New work is limited only while tasks wait *and* the workers' calls wait for threads. A backlog alone is no reason:
//! slow or absent workers leave the threads idle, and every start is accepted.

use std::time::Duration;

use super::calls::CallDelay;

/// A task that starts after a longer wait in its queue shows a backlog.
pub(crate) const TASK_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long such a task counts as a sign of a backlog.
const BACKLOG_PERIOD: Duration = Duration::from_secs(2);
/// The limit is adjusted after this time and [`CALLS_MIN`] calls, or after [`PERIOD_MAX`].
const PERIOD: Duration = Duration::from_millis(250);
const CALLS_MIN: u32 = 8;
const PERIOD_MAX: Duration = Duration::from_secs(1);
/// A shorter mean wait for threads is ordinary.
const THREAD_WAIT_MIN: Duration = Duration::from_millis(1);
/// How long a burst may delay the workers before it is limited. It is the shortest default timeout of the SDKs.
const BURST_PERIOD: Duration = Duration::from_secs(10);
/// A limit is the number of calls that are admitted in this time. A limit on calls in progress would not do: queued
/// calls follow each other without a pause, so even one at a time can take half of a thread.
const PACE_INTERVAL: Duration = Duration::from_millis(50);
/// The limit with which limiting begins, and the one at which it ends.
const LIMIT_FIRST: usize = 128;
const LIMIT_LAST: usize = 4_096;
/// New work always gets one call for this many responses of workers.
const RESPONSES_PER_NEW_CALL: f64 = 10.0;
/// How long the node reports that it is the limit, after the workers' calls last waited.
const REPORT_PERIOD: Duration = Duration::from_secs(5);

/// The state of one namespace, from its first backlog until [`Self::is_idle`].
#[derive(Debug)]
pub(super) struct WorkerShare {
    backlog_until: Duration,
    period_began: Duration,
    /// The number of the workers' calls in this period, and their summed delays.
    calls: u32,
    sum: CallDelay,
    /// How much of [`BURST_PERIOD`] is used up. It returns at half the speed.
    crowded_for: Duration,
    limit: Option<usize>,
    saturated_until: Duration,
    /// Steps through the percentages of [`Self::next_hold`].
    paced: u32,
}

impl WorkerShare {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            backlog_until: now,
            period_began: now,
            calls: 0,
            sum: CallDelay::default(),
            crowded_for: Duration::ZERO,
            limit: None,
            saturated_until: Duration::ZERO,
            paced: 0,
        }
    }

    /// Records that a task has started after more than [`TASK_WAIT_MAX`] in its queue.
    pub(super) fn record_backlog(&mut self, now: Duration) {
        self.advance(now);
        self.backlog_until = now + BACKLOG_PERIOD;
    }

    /// Records a worker's response or heartbeat.
    pub(super) fn record_call(&mut self, now: Duration, delay: CallDelay) {
        self.calls += 1;
        self.sum.queued += delay.queued;
        self.sum.total += delay.total;
        self.advance(now);
    }

    /// How many calls of new work are admitted in each [`PACE_INTERVAL`], if that is limited.
    pub(super) fn limit(&mut self, now: Duration) -> Option<usize> {
        self.advance(now);
        self.limit
    }

    /// For how long the next admitted call counts against the limit. The times vary around [`PACE_INTERVAL`], since calls
    /// that are admitted together would make the workers wait even on an idle thread.
    pub(super) fn next_hold(&mut self) -> Duration {
        self.paced = (self.paced + 37) % 101;
        PACE_INTERVAL * (50 + self.paced) / 100
    }

    /// True if the node, and not the number of workers, limits how fast the backlog drains.
    pub(super) fn is_saturated(&self, now: Duration) -> bool {
        now < self.saturated_until
    }

    /// True if nothing is left to remember.
    pub(super) fn is_idle(&mut self, now: Duration) -> bool {
        self.limit(now).is_none() && self.crowded_for.is_zero() && now >= self.backlog_until
    }

    /// True if a call waited for threads during half of a period, and such waits took a third of the calls' time.
    fn is_crowded(&self, period: Duration) -> bool {
        let CallDelay { queued, total, .. } = self.sum;
        queued * 2 >= period && queued * 3 >= total && queued >= THREAD_WAIT_MIN * self.calls
    }

    fn advance(&mut self, now: Duration) {
        let period = now.saturating_sub(self.period_began);
        if period < PERIOD || (self.calls < CALLS_MIN && period < PERIOD_MAX) {
            return;
        }
        if now < self.backlog_until && self.is_crowded(period) {
            self.crowded_for = BURST_PERIOD.min(self.crowded_for + period);
            if self.limit.is_some() || self.crowded_for == BURST_PERIOD {
                let responses = f64::from(self.calls) * PACE_INTERVAL.div_duration_f64(period);
                let least = responses / RESPONSES_PER_NEW_CALL;
                let smaller = self.limit.map_or(LIMIT_FIRST, |limit| limit - limit.div_ceil(4));
                self.limit = Some(smaller.max(least as usize).max(1));
                self.saturated_until = now + REPORT_PERIOD;
            }
        } else {
            self.crowded_for = self.crowded_for.saturating_sub(period / 2);
            let (has_workers, parts) =
                (self.calls > 0, if now < self.backlog_until { 12 } else { 3 });
            let larger = self.limit.map(|limit| limit + limit.div_ceil(parts));
            self.limit = larger.filter(|limit| has_workers && *limit < LIMIT_LAST);
        }
        (self.period_began, self.calls, self.sum) = (now, 0, CallDelay::default());
    }
}

#[cfg(test)]
mod tests {
    use std::{cmp::Reverse, collections::BinaryHeap};

    use super::*;

    const T0: Duration = Duration::from_secs(100);
    const SECOND: Duration = Duration::from_secs(1);
    /// The time of any call on the model's only thread.
    const WORK: Duration = Duration::from_micros(500);
    const COMMIT: Duration = Duration::from_millis(2);
    /// The starts in progress without a limit.
    const WINDOW: usize = 128;

    /// Workers on a node with one thread, which is flooded with starts.
    #[derive(Clone, Copy)]
    struct Model {
        workers: usize,
        /// The time between a worker's calls.
        pause: Duration,
        has_backlog: bool,
    }

    const EAGER: Model = Model { workers: 16, pause: Duration::ZERO, has_backlog: true };

    /// The percentages of the thread's time for workers and for starts in these seconds, and the final state.
    fn shares(model: Model, seconds: std::ops::Range<u32>) -> ([u128; 2], WorkerShare) {
        let (from, until) = (T0 + SECOND * seconds.start, T0 + SECOND * seconds.end);
        let (mut share, mut free_at, mut starts, mut calls) = (WorkerShare::new(T0), T0, 0, [0; 2]);
        let mut admitted = Vec::new();
        // A worker calls, or a start ends.
        let mut events: BinaryHeap<_> = (0..model.workers).map(|_| Reverse((T0, false))).collect();
        while let Some(Reverse((now, is_start))) = events.pop().filter(|event| event.0.0 < until) {
            let mut serve = |is_start: bool| {
                let queued = free_at.saturating_sub(now);
                free_at = now + queued + WORK;
                calls[usize::from(is_start)] += u128::from(now >= from);
                CallDelay { queued, total: queued + WORK + COMMIT, was_intake_slow: false }
            };
            if is_start {
                starts -= 1;
            } else {
                let delay = serve(false);
                if model.has_backlog {
                    share.record_backlog(now);
                }
                share.record_call(now, delay);
                events.push(Reverse((now + delay.total + model.pause, false)));
            }
            admitted.retain(|until| now < *until);
            while starts < WINDOW && admitted.len() < share.limit(now).unwrap_or(usize::MAX) {
                starts += 1;
                admitted.push(now + share.next_hold());
                events.push(Reverse((now + serve(true).total, true)));
            }
        }
        (calls.map(|calls| calls * WORK.as_micros() * 100 / (until - from).as_micros()), share)
    }

    #[test]
    fn lasting_flood_leaves_workers_four_fifths_of_the_time_and_starts_a_share() {
        for workers in [8, 16, 500] {
            let ([of_workers, of_starts], share) = shares(Model { workers, ..EAGER }, 15..30);
            assert!(of_workers >= 80 && of_starts >= 7, "{workers}: {of_workers} and {of_starts}");
            assert!(share.is_saturated(T0 + SECOND * 30));
        }
    }

    #[test]
    fn burst_of_under_ten_seconds_is_not_limited() {
        let ([_, of_starts], mut share) = shares(EAGER, 0..9);
        assert!(of_starts >= 85, "{of_starts}");
        assert_eq!(share.limit(T0 + SECOND * 9), None);
        assert!(!share.is_saturated(T0 + SECOND * 9));
    }

    #[test]
    fn starts_keep_the_thread_beside_slow_workers_or_without_a_backlog() {
        let slow =
            |workers, millis| Model { workers, pause: Duration::from_millis(millis), ..EAGER };
        for model in [slow(1, 500), slow(10, 100), Model { has_backlog: false, ..EAGER }] {
            let ([of_workers, of_starts], _) = shares(model, 15..30);
            assert!(of_starts >= 85, "{of_workers} and {of_starts}");
        }
    }

    #[test]
    fn limit_ends_within_two_seconds_after_the_workers_have_gone() {
        let (_, mut share) = shares(EAGER, 0..20);
        let limits = [20, 21, 22].map(|second| share.limit(T0 + SECOND * second));
        assert!(limits[0].is_some() && limits[2].is_none(), "{limits:?}");
        assert!(!share.is_idle(T0 + SECOND * 23) && share.is_idle(T0 + SECOND * 60));
    }
}
