//! Decides when a call may go to its shard. Pure: the caller passes the time.
//!
//! Threads, the log and the kernel serve in order of arrival, so a call waits behind all calls in progress. While
//! several namespaces are active, a *window* limits the cost of those. The other calls wait here, each namespace in its
//! own queue. Free capacity goes to the namespace that has the least in progress.
//!
//! A quiet namespace's request waits behind 48 or more requests of a flood. Lowering `limits.calls_without_turn` can
//! cost the busy namespace more than half of its peak throughput.

use std::{
    collections::{HashMap, VecDeque},
    hash::Hash,
    time::Duration,
};

/// How long a namespace counts as active after a request.
const ACTIVE_PERIOD: Duration = Duration::from_secs(10);
/// How long the lower limit on calls in progress applies after a call of a quiet (lightly loaded) namespace.
const PROTECTION_PERIOD: Duration = Duration::from_secs(2);
/// A namespace counts as busy for [`BUSY_PERIOD`] once its calls in progress or waiting reach this many times the
/// number that it may always have in progress.
const BUSY_FLOORS: usize = 2;
const BUSY_PERIOD: Duration = Duration::from_secs(1);
/// Lowest limit on calls in progress while a quiet namespace is active, as a multiple of each namespace's guaranteed
/// calls. A batch of the log costs about as much as six calls, so a lower limit would cost a busy namespace over a
/// tenth of its throughput.
const BATCHING_FLOORS: usize = 12;
/// Lowest limit on calls in progress while all active namespaces are busy, as a multiple of each namespace's guaranteed
/// calls. It keeps the batches of the log large.
const WIDE_FLOORS: usize = 32;
/// Percentage of their time that calls may wait for threads before the limit on calls in progress shrinks. This applies
/// while a quiet namespace is active, and `QUEUED_WIDE` otherwise.
const QUEUED_NARROW: u32 = 25;
const QUEUED_WIDE: u32 = 75;
/// Fewest calls between two adjustments of the limit on calls in progress.
const SAMPLES_MIN: usize = 16;
/// Most waiting calls of a namespace.
const WAITING_MAX: usize = 100_000;

/// The scheduler's decision on when a call may go to its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TurnOffer {
    Now,
    /// The call is queued until [`CallTurns::next`] returns its waiter.
    Later,
    /// The call is refused, since too many calls of its namespace wait.
    Refused,
}

/// How long a call was in progress, and how much of that it waited for threads.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CallDelay {
    /// The part in which the call or its reply waited for a thread.
    pub(super) queued: Duration,
    pub(super) total: Duration,
}

/// A limit on the cost of calls in progress. It shrinks while calls wait for threads. Waits for the disk or for other
/// nodes let it grow, because more calls share those waits at no cost.
#[derive(Debug)]
struct CallWindow {
    size: usize,
    size_min: usize,
    queued_percent_max: u32,
    /// The summed delays of the calls since the limit on calls in progress was last adjusted.
    sum: CallDelay,
    samples: usize,
}

impl CallWindow {
    fn new(size_min: usize, queued_percent_max: u32) -> Self {
        Self { size: size_min, size_min, queued_percent_max, sum: CallDelay::default(), samples: 0 }
    }

    fn record(&mut self, delay: CallDelay, cost: usize, has_waiters: bool) {
        self.sum.queued += delay.queued;
        self.sum.total += delay.total;
        self.samples += cost;
        if self.samples < self.size.max(SAMPLES_MIN) {
            return;
        }
        if self.sum.queued * 100 > self.sum.total * self.queued_percent_max {
            self.size = (self.size - self.size.div_ceil(4)).max(self.size_min);
        } else if has_waiters {
            self.size += self.size.div_ceil(8);
        }
        (self.sum, self.samples) = (CallDelay::default(), 0);
    }
}

/// The calls of one namespace.
#[derive(Debug)]
struct CallLane<W> {
    /// The total cost of the namespace's calls in progress. A small call costs 1.
    in_progress: usize,
    /// Waiting calls with their costs, oldest first.
    waiting: VecDeque<(usize, W)>,
    busy_until: Duration,
}

/// Schedules the calls of namespaces `N` on a node. `W` represents a waiting call. A small call has cost 1.
#[derive(Debug)]
pub(super) struct CallTurns<N, W> {
    /// The cost of calls that each namespace may always have in progress, whatever the node's shared limit is.
    floor: usize,
    /// The namespace of the last request, and until when it is active.
    latest: Option<(N, Duration)>,
    /// Until when a namespace other than that of the last request counts as active, so that fair scheduling applies.
    shared_until: Duration,
    narrow_until: Duration,
    narrow: CallWindow,
    wide: CallWindow,
    in_progress: usize,
    lanes: HashMap<N, CallLane<W>>,
    /// The namespaces with waiting calls. The one that was served last is at the back.
    rotation: VecDeque<N>,
    /// When the entries of idle namespaces are next removed.
    sweep_at: Duration,
}

impl<N: Copy + Eq + Hash, W> CallTurns<N, W> {
    pub(super) fn new(floor: usize) -> Self {
        Self {
            floor,
            latest: None,
            shared_until: Duration::ZERO,
            narrow_until: Duration::ZERO,
            narrow: CallWindow::new(floor, QUEUED_NARROW),
            wide: CallWindow::new(floor * WIDE_FLOORS, QUEUED_WIDE),
            in_progress: 0,
            lanes: HashMap::new(),
            rotation: VecDeque::new(),
            sweep_at: Duration::ZERO,
        }
    }

    /// Raises the limit on calls in progress that applies while a quiet namespace is active, so that a busy namespace
    /// still writes large log batches. The quiet one's calls then wait behind one such batch.
    pub(super) fn with_batching(self) -> Self {
        Self { narrow: CallWindow::new(self.floor * BATCHING_FLOORS, QUEUED_NARROW), ..self }
    }

    /// Records a request. Returns false if its namespace is the only active one, so that calls bypass the scheduler.
    pub(super) fn record_request(&mut self, now: Duration, namespace: N) -> bool {
        if let Some((other, until)) = self.latest.replace((namespace, now + ACTIVE_PERIOD))
            && other != namespace
        {
            self.shared_until = until;
        }
        self.is_shared(now) || !self.rotation.is_empty()
    }

    pub(super) fn is_shared(&self, now: Duration) -> bool {
        now < self.shared_until
    }

    /// Admits, queues or refuses a call. After [`TurnOffer::Now`] or [`Self::next`], the call is in progress until
    /// [`Self::finish`].
    pub(super) fn arrive(
        &mut self,
        now: Duration,
        namespace: N,
        cost: usize,
        waiter: W,
    ) -> TurnOffer {
        if now >= self.sweep_at {
            self.sweep_at = now + ACTIVE_PERIOD;
            self.lanes.retain(|_, lane| {
                lane.in_progress > 0 || !lane.waiting.is_empty() || now < lane.busy_until
            });
        }
        let has_room = self.rotation.is_empty() && self.has_room(now);
        let lane = self.lanes.entry(namespace).or_insert_with(|| CallLane {
            in_progress: 0,
            waiting: VecDeque::new(),
            busy_until: Duration::ZERO,
        });
        if lane.in_progress + lane.waiting.len() >= self.floor * BUSY_FLOORS {
            lane.busy_until = now + BUSY_PERIOD;
        } else if now >= lane.busy_until {
            self.narrow_until = now + PROTECTION_PERIOD;
        }
        if lane.waiting.is_empty() {
            if has_room || lane.in_progress < self.floor {
                lane.in_progress += cost;
                self.in_progress += cost;
                return TurnOffer::Now;
            }
            self.rotation.push_back(namespace);
        } else if lane.waiting.len() >= WAITING_MAX {
            return TurnOffer::Refused;
        }
        lane.waiting.push_back((cost, waiter));
        TurnOffer::Later
    }

    /// Records that a call is no longer in progress. Then call [`Self::next`] until it returns nothing.
    pub(super) fn finish(
        &mut self,
        now: Duration,
        namespace: N,
        cost: usize,
        delay: Option<CallDelay>,
    ) {
        self.in_progress -= cost;
        if let Some(lane) = self.lanes.get_mut(&namespace) {
            lane.in_progress -= cost;
        }
        if let Some(delay) = delay {
            let window = if now < self.narrow_until { &mut self.narrow } else { &mut self.wide };
            window.record(delay, cost, !self.rotation.is_empty());
        }
    }

    /// A waiting call that may go now, with its namespace and cost.
    pub(super) fn next(&mut self, now: Duration) -> Option<(N, usize, W)> {
        let in_progress = |namespace| self.lanes.get(namespace).map_or(0, |lane| lane.in_progress);
        let (least, at) = self.rotation.iter().map(in_progress).zip(0..).min()?;
        if least >= self.floor && !self.has_room(now) {
            return None;
        }
        let namespace = self.rotation.remove(at)?;
        let lane = self.lanes.get_mut(&namespace)?;
        let (cost, waiter) = lane.waiting.pop_front()?;
        if !lane.waiting.is_empty() {
            self.rotation.push_back(namespace);
        }
        lane.in_progress += cost;
        self.in_progress += cost;
        Some((namespace, cost, waiter))
    }

    fn has_room(&self, now: Duration) -> bool {
        let window = if now < self.narrow_until { &self.narrow } else { &self.wide };
        !self.is_shared(now) || self.in_progress < window.size
    }
}

#[cfg(test)]
mod tests;
