//! The queue of one namespace's new work, such as starts, signals and clients' reads. It rejects what cannot finish in
//! time. Pure.
//!
//! Without that, a lasting overload would serve each call just as its caller gives up. The queue predicts a call's wait
//! from its length and its recent pace. It trusts the prediction only after long waits have really occurred, because
//! the pace is misleading while a burst is still arriving.
//!
//! Connections are served in turn. In a single line, callers with a long timeout would keep it too long for all others.

use std::{collections::VecDeque, time::Duration};

use foldhash::HashMap;

/// Most time that is set aside for a call's commit and its response.
const RESERVE_MAX: Duration = Duration::from_secs(2);
/// The pace is averaged over about this much time in which calls waited.
const PACE_PERIOD: Duration = Duration::from_secs(1);
/// Rejections belong to one overload unless they are further apart than this.
const REJECTION_GAP_MAX: Duration = Duration::from_secs(2);
/// How long rejections must continue before the node reports an overload.
const REPORTED_AFTER: Duration = Duration::from_secs(1);

/// Who sent a call, and how long it may wait in the queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewWork {
    connection: u64,
    /// The call is rejected at once if a longer wait is predicted.
    expected: Duration,
    /// The call is rejected after this wait. The margin over `expected` absorbs errors of the prediction.
    pub(super) max: Duration,
}

impl NewWork {
    /// A call of a client's connection, whose deadline is `time_left` away.
    pub(crate) fn of(connection: u64, time_left: Duration) -> Self {
        let reserve = (time_left / 2).min(RESERVE_MAX);
        Self { connection, expected: time_left - reserve, max: time_left - reserve / 2 }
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

/// The waiting calls of one connection, oldest first.
#[derive(Debug)]
struct ConnectionCalls<W> {
    calls: VecDeque<WaitingCall<W>>,
    /// The total cost of `calls`.
    cost: usize,
}

/// `W` represents a waiting call.
#[derive(Debug)]
pub(super) struct NewWorkQueue<W> {
    /// The connections with waiting calls.
    connections: HashMap<u64, ConnectionCalls<W>>,
    /// The same connections. The one that was served last is at the back.
    rotation: VecDeque<u64>,
    len: usize,
    /// The total cost of all calls.
    cost: usize,
    pace: QueuePace,
    /// The first and the latest rejection of the latest overload.
    rejections: Option<(Duration, Duration)>,
}

impl<W> NewWorkQueue<W> {
    pub(super) fn new() -> Self {
        let (connections, rotation) = (HashMap::default(), VecDeque::new());
        Self {
            connections,
            rotation,
            len: 0,
            cost: 0,
            pace: QueuePace::default(),
            rejections: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Queues a call. Returns false, and drops the waiter, if the call would wait too long.
    pub(super) fn push(&mut self, now: Duration, cost: usize, work: NewWork, waiter: W) -> bool {
        if self.len == 0 {
            self.pace.measured_at = now;
        } else if self.would_wait_too_long(now, work) {
            self.record_rejection(now);
            return false;
        }
        let own = self.connections.entry(work.connection).or_insert_with(|| {
            self.rotation.push_back(work.connection);
            ConnectionCalls { calls: VecDeque::new(), cost: 0 }
        });
        own.calls.push_back(WaitingCall { cost, arrived: now, expires: now + work.max, waiter });
        own.cost += cost;
        (self.len, self.cost) = (self.len + 1, self.cost + cost);
        true
    }

    fn would_wait_too_long(&self, now: Duration, work: NewWork) -> bool {
        let own = self.connections.get(&work.connection);
        let ahead = own.or_else(|| self.connections.get(self.rotation.front()?));
        let oldest = ahead.and_then(|ahead| ahead.calls.front()).map_or(now, |call| call.arrived);
        let has_long_waits =
            self.is_rejecting(now) || now.saturating_sub(oldest) >= work.expected / 2;
        let rounds = own.map_or(0, |own| own.cost) + 1;
        let before = self.cost.min(rounds.saturating_mul(self.rotation.len()));
        has_long_waits && self.pace.seconds_for(now, before) > work.expected.as_secs_f64()
    }

    /// Takes the next connection's oldest call that still has time, with its cost. Drops the waiters of older calls.
    pub(super) fn pop(&mut self, now: Duration) -> Option<(usize, W)> {
        loop {
            let connection = *self.rotation.front()?;
            let own = self.connections.get_mut(&connection)?;
            let WaitingCall { cost, expires, waiter, .. } = own.calls.pop_front()?;
            own.cost -= cost;
            (self.len, self.cost) = (self.len - 1, self.cost - cost);
            if own.calls.is_empty() {
                self.connections.remove(&connection);
                self.rotation.pop_front();
            } else if now < expires {
                self.rotation.rotate_left(1);
            }
            if now < expires {
                self.pace.record(now, cost);
                return Some((cost, waiter));
            }
            self.record_rejection(now);
        }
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
