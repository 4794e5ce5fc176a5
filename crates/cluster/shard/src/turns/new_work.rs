//! The queue of one namespace's new work, such as starts and signals. It rejects what cannot finish in time. Pure.
//!
//! Without that, a lasting overload would serve each call just as its caller gives up. The queue predicts a call's wait
//! from its length and its recent pace. It trusts the prediction only after long waits have really occurred, because
//! the pace is misleading while a burst is still arriving.

use std::{collections::VecDeque, time::Duration};

/// Most time that is set aside for a call's commit and its response.
const RESERVE_MAX: Duration = Duration::from_secs(2);
/// The pace is averaged over about this much time in which calls waited.
const PACE_PERIOD: Duration = Duration::from_secs(1);
/// Rejections belong to one overload unless they are further apart than this.
const REJECTION_GAP_MAX: Duration = Duration::from_secs(2);
/// How long rejections must continue before the node reports an overload.
const REPORTED_AFTER: Duration = Duration::from_secs(1);

/// How long a call may wait in the queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitLimits {
    /// The call is rejected at once if a longer wait is predicted.
    expected: Duration,
    /// The call is rejected after this wait. The margin over `expected` absorbs errors of the prediction.
    pub(super) max: Duration,
}

impl WaitLimits {
    /// The limits of a call whose deadline is `time_left` away.
    pub(super) fn of(time_left: Duration) -> Self {
        let reserve = (time_left / 2).min(RESERVE_MAX);
        Self { expected: time_left - reserve, max: time_left - reserve / 2 }
    }
}

#[derive(Debug)]
struct WaitingCall<W> {
    cost: usize,
    arrived: Duration,
    expires: Duration,
    waiter: W,
}

/// How fast the queue has moved lately.
#[derive(Debug, Default)]
struct QueuePace {
    /// Time in which calls waited, up to `measured_at`.
    seconds: f64,
    /// The cost of the calls that left in that time.
    served: f64,
    measured_at: Duration,
}

impl QueuePace {
    fn record(&mut self, now: Duration, cost: usize) {
        self.seconds += now.saturating_sub(self.measured_at).as_secs_f64();
        self.served += cost as f64;
        self.measured_at = now;
        if self.seconds > PACE_PERIOD.as_secs_f64() {
            (self.seconds, self.served) = (self.seconds / 2.0, self.served / 2.0);
        }
    }

    fn seconds_for(&self, now: Duration, cost: usize) -> f64 {
        let seconds = self.seconds + now.saturating_sub(self.measured_at).as_secs_f64();
        cost as f64 * seconds / self.served.max(1.0)
    }
}

/// `W` represents a waiting call.
#[derive(Debug)]
pub(super) struct NewWorkQueue<W> {
    calls: VecDeque<WaitingCall<W>>,
    /// The total cost of `calls`.
    cost: usize,
    pace: QueuePace,
    /// The first and the latest rejection of the latest overload.
    rejections: Option<(Duration, Duration)>,
}

impl<W> NewWorkQueue<W> {
    pub(super) fn new() -> Self {
        Self { calls: VecDeque::new(), cost: 0, pace: QueuePace::default(), rejections: None }
    }

    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }

    /// Queues a call. Returns false, and drops the waiter, if the call would wait too long.
    pub(super) fn push(
        &mut self,
        now: Duration,
        cost: usize,
        limits: WaitLimits,
        waiter: W,
    ) -> bool {
        if let Some(oldest) = self.calls.front() {
            let has_long_waits =
                self.is_rejecting(now) || now.saturating_sub(oldest.arrived) >= limits.expected / 2;
            if has_long_waits
                && self.pace.seconds_for(now, self.cost) > limits.expected.as_secs_f64()
            {
                self.record_rejection(now);
                return false;
            }
        } else {
            self.pace.measured_at = now;
        }
        self.cost += cost;
        self.calls.push_back(WaitingCall { cost, arrived: now, expires: now + limits.max, waiter });
        true
    }

    /// Takes the oldest call that still has time, with its cost. Drops the waiters of older calls.
    pub(super) fn pop(&mut self, now: Duration) -> Option<(usize, W)> {
        while let Some(WaitingCall { cost, expires, waiter, .. }) = self.calls.pop_front() {
            self.cost -= cost;
            if now < expires {
                self.pace.record(now, cost);
                return Some((cost, waiter));
            }
            self.record_rejection(now);
        }
        None
    }

    pub(super) fn record_rejection(&mut self, now: Duration) {
        let earlier = self.rejections.filter(|_| self.is_rejecting(now));
        self.rejections = Some((earlier.map_or(now, |(first, _)| first), now));
    }

    /// True if a call was rejected a moment ago.
    pub(super) fn is_rejecting(&self, now: Duration) -> bool {
        self.rejections.is_some_and(|(_, latest)| now < latest + REJECTION_GAP_MAX)
    }

    /// True if rejections have continued for a while.
    pub(super) fn is_overloaded(&self, now: Duration) -> bool {
        self.is_rejecting(now)
            && self.rejections.is_some_and(|(first, latest)| latest >= first + REPORTED_AFTER)
    }
}
