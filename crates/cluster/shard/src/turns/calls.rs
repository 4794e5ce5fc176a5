//! Decides when a call may go to its shard. Pure: the caller passes the time.
//!
//! Threads, the log and the kernel serve in order of arrival, so a call waits behind all calls in progress. While
//! several namespaces are active, a *window* limits the cost of those. The other calls wait here, each namespace in its
//! own queue. Free capacity goes to the namespace that has the least in progress.
//!
//! New work, such as a start, is always limited by a window, and waits behind the other calls of its namespace. So an
//! overload builds up in a [`NewWorkQueue`], which can reject it, and work in progress still finishes. A namespace's new work
//! may also have a lower limit of its own: see [`CallTurns::limit_new_work`].
//!
//! A quiet namespace's request waits behind 48 or more requests of a flood. Lowering `limits.calls_without_turn` can
//! cost the busy namespace more than half of its peak throughput.

use std::{collections::VecDeque, hash::Hash, time::Duration};

use foldhash::HashMap;

use super::new_work::{NewWork, NewWorkQueue};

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
/// Mean wait for threads from which the limit on new work of the only active namespace shrinks. Task completions share
/// that wait.
const THREAD_WAIT_TARGET: Duration = Duration::from_millis(20);
/// Mean wait for threads from which any limit shrinks below its usual minimum, down to [`SLOW_FLOORS`]. On a very slow
/// node, calls would otherwise miss their deadlines after they have been admitted. A CPU quota pauses a node for less.
const THREAD_WAIT_MAX: Duration = Duration::from_millis(250);
const SLOW_FLOORS: usize = 8;
/// While both wait, a namespace's new work goes next after this many of its other calls, so that it cannot starve.
const OVERTAKES_MAX: usize = 7;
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
    /// The call is refused, since too many calls of its namespace wait, or it would wait too long.
    Refused,
}

/// What a call occupies while it is in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct CallLoad {
    /// A small call costs 1.
    pub(super) cost: usize,
    pub(super) is_new_work: bool,
}

/// How long a call was in progress, and how much of that it waited for threads.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CallDelay {
    /// The part in which the call or its reply waited for a thread.
    pub(super) queued: Duration,
    pub(super) total: Duration,
    /// True if the node fell behind in reading its clients' requests meanwhile.
    pub(super) was_intake_slow: bool,
}

/// When a limit on calls in progress shrinks.
#[derive(Clone, Copy, Debug)]
enum ShrinkRule {
    /// Calls wait for threads for more than this percentage of their time.
    QueuedPercent(u32),
    /// Calls wait longer than [`THREAD_WAIT_TARGET`] for threads.
    ThreadWait,
}

/// A limit on the cost of calls in progress. It shrinks while calls wait for threads. Waits for the disk or for other
/// nodes let it grow, because more calls share those waits at no cost.
///
/// It also shrinks while requests wait unread in their connections. A request's timeout starts when it is read, so the
/// node must keep time for reading, and let the wait happen where it can be measured.
#[derive(Debug)]
struct CallWindow {
    size: usize,
    size_min: usize,
    /// The minimum on a very slow node.
    slow_size_min: usize,
    rule: ShrinkRule,
    /// The summed delays of the calls since the limit on calls in progress was last adjusted.
    sum: CallDelay,
    calls: u32,
    slow_intake_calls: u32,
    /// The total cost of those calls.
    samples: usize,
}

impl CallWindow {
    fn new(floor: usize, floors: usize, rule: ShrinkRule) -> Self {
        let (size, slow_size_min) = (floor * floors, floor * floors.min(SLOW_FLOORS));
        let sum = CallDelay::default();
        Self {
            size,
            size_min: size,
            slow_size_min,
            rule,
            sum,
            calls: 0,
            slow_intake_calls: 0,
            samples: 0,
        }
    }

    fn record(&mut self, delay: CallDelay, cost: usize, has_waiters: bool) {
        self.sum.queued += delay.queued;
        self.sum.total += delay.total;
        self.calls += 1;
        self.slow_intake_calls += u32::from(delay.was_intake_slow);
        self.samples += cost;
        if self.samples < self.size.max(SAMPLES_MIN) {
            return;
        }
        let (thread_wait, smaller) =
            (self.sum.queued / self.calls, self.size - self.size.div_ceil(4));
        let is_crowded = match self.rule {
            ShrinkRule::QueuedPercent(max) => self.sum.queued * 100 > self.sum.total * max,
            ShrinkRule::ThreadWait => thread_wait > THREAD_WAIT_TARGET,
        };
        if thread_wait > THREAD_WAIT_MAX || self.slow_intake_calls * 2 > self.calls {
            self.size = smaller.max(self.slow_size_min);
        } else if is_crowded && self.size >= self.size_min {
            self.size = smaller.max(self.size_min);
        } else if has_waiters {
            self.size += self.size.div_ceil(8);
        }
        self.sum = CallDelay::default();
        (self.calls, self.slow_intake_calls, self.samples) = (0, 0, 0);
    }
}

/// The calls of one namespace.
#[derive(Debug)]
struct CallLane<W> {
    /// The total cost of the namespace's calls in progress. A small call costs 1.
    in_progress: usize,
    /// Waiting calls other than new work, with their costs, oldest first.
    waiting: VecDeque<(usize, W)>,
    new_work: NewWorkQueue<W>,
    /// The number of calls in progress that are new work.
    new_in_progress: usize,
    new_in_progress_max: usize,
    /// How many other calls have gone since the last call of `new_work`.
    overtakes: usize,
    busy_until: Duration,
}

impl<W> CallLane<W> {
    fn new() -> Self {
        Self {
            in_progress: 0,
            waiting: VecDeque::new(),
            new_work: NewWorkQueue::new(),
            new_in_progress: 0,
            new_in_progress_max: usize::MAX,
            overtakes: 0,
            busy_until: Duration::ZERO,
        }
    }

    fn admits_new_work(&self) -> bool {
        self.new_in_progress < self.new_in_progress_max
    }

    /// True if a call waits only for room in the window.
    fn has_ready_call(&self) -> bool {
        !self.waiting.is_empty() || (self.new_work.len() > 0 && self.admits_new_work())
    }

    fn begin(&mut self, load: CallLoad) {
        self.in_progress += load.cost;
        self.new_in_progress += usize::from(load.is_new_work);
    }

    fn waiting_count(&self) -> usize {
        self.waiting.len() + self.new_work.len()
    }

    fn pop(&mut self, now: Duration) -> Option<(CallLoad, W)> {
        if (self.waiting.is_empty() || self.overtakes >= OVERTAKES_MAX)
            && self.admits_new_work()
            && let Some((cost, waiter)) = self.new_work.pop(now)
        {
            self.overtakes = 0;
            return Some((CallLoad { cost, is_new_work: true }, waiter));
        }
        self.overtakes += 1;
        let (cost, waiter) = self.waiting.pop_front()?;
        Some((CallLoad { cost, is_new_work: false }, waiter))
    }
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
    /// Limits the new work of the only active namespace.
    single: CallWindow,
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
            narrow: CallWindow::new(floor, 1, ShrinkRule::QueuedPercent(QUEUED_NARROW)),
            wide: CallWindow::new(floor, WIDE_FLOORS, ShrinkRule::QueuedPercent(QUEUED_WIDE)),
            single: CallWindow::new(floor, WIDE_FLOORS, ShrinkRule::ThreadWait),
            in_progress: 0,
            lanes: HashMap::default(),
            rotation: VecDeque::new(),
            sweep_at: Duration::ZERO,
        }
    }

    /// Raises the limit on calls in progress that applies while a quiet namespace is active, so that a busy namespace
    /// still writes large log batches. The quiet one's calls then wait behind one such batch.
    pub(super) fn with_batching(self) -> Self {
        Self { narrow: CallWindow::new(self.floor, BATCHING_FLOORS, self.narrow.rule), ..self }
    }

    /// Records a request. Returns false if its namespace is the only active one, so that calls other than new work
    /// bypass the scheduler.
    pub(super) fn record_request(&mut self, now: Duration, namespace: N) -> bool {
        if let Some((other, until)) = self.latest.replace((namespace, now + ACTIVE_PERIOD))
            && other != namespace
        {
            self.shared_until = until;
        }
        self.is_shared(now)
            || (!self.rotation.is_empty()
                && self.lanes.get(&namespace).is_some_and(|lane| !lane.waiting.is_empty()))
    }

    pub(super) fn is_shared(&self, now: Duration) -> bool {
        now < self.shared_until
    }

    /// Sets how many calls of a namespace's new work may be in progress, however much room the window has. The limit
    /// lapses while the namespace is idle.
    pub(super) fn limit_new_work(&mut self, namespace: N, calls: usize) {
        self.lanes.entry(namespace).or_insert_with(CallLane::new).new_in_progress_max =
            calls.max(1);
    }

    /// True if new work of a namespace would be admitted at once by its own limit.
    pub(super) fn admits_new_work(&self, namespace: N) -> bool {
        self.lanes
            .get(&namespace)
            .is_none_or(|lane| lane.admits_new_work() && lane.new_work.len() == 0)
    }

    /// Admits, queues or refuses a call. After [`TurnOffer::Now`] or [`Self::next`], the call is in progress until
    /// [`Self::finish`]. The waiter of new work is dropped if it has waited too long.
    pub(super) fn arrive(
        &mut self,
        now: Duration,
        namespace: N,
        (cost, work): (usize, Option<NewWork>),
        waiter: W,
    ) -> TurnOffer {
        if now >= self.sweep_at {
            self.sweep_at = now + ACTIVE_PERIOD;
            self.lanes.retain(|own, lane| {
                *own == namespace
                    || lane.in_progress + lane.waiting_count() > 0
                    || now < lane.busy_until
                    || lane.new_work.is_rejecting(now)
            });
        }
        let has_room = self.has_room(now) && !self.has_ready_call();
        let lane = self.lanes.entry(namespace).or_insert_with(CallLane::new);
        let waiting = lane.waiting_count();
        if lane.in_progress + waiting >= self.floor * BUSY_FLOORS {
            lane.busy_until = now + BUSY_PERIOD;
        } else if now >= lane.busy_until {
            self.narrow_until = now + PROTECTION_PERIOD;
        }
        let is_held = work.is_some() && (waiting > 0 || !lane.admits_new_work());
        if !is_held && !lane.has_ready_call() && (has_room || lane.in_progress < self.floor) {
            lane.begin(CallLoad { cost, is_new_work: work.is_some() });
            self.in_progress += cost;
            return TurnOffer::Now;
        }
        match work {
            None if lane.waiting.len() >= WAITING_MAX => return TurnOffer::Refused,
            None => lane.waiting.push_back((cost, waiter)),
            Some(_) if lane.new_work.len() >= WAITING_MAX => {
                lane.new_work.record_rejection(now);
                return TurnOffer::Refused;
            }
            Some(work) => {
                if !lane.new_work.push(now, cost, work, waiter) {
                    return TurnOffer::Refused;
                }
            }
        }
        if waiting == 0 {
            self.rotation.push_back(namespace);
        }
        TurnOffer::Later
    }

    /// The namespace that overloads the node: of those whose new work keeps being rejected, the one with the most
    /// waiting.
    pub(super) fn overloading(&self, now: Duration) -> Option<N> {
        let overloaded = self.lanes.iter().filter(|(_, lane)| lane.new_work.is_overloaded(now));
        overloaded.max_by_key(|(_, lane)| lane.new_work.len()).map(|(namespace, _)| *namespace)
    }

    /// Records that a call is no longer in progress. Then call [`Self::next`] until it returns nothing.
    pub(super) fn finish(
        &mut self,
        now: Duration,
        namespace: N,
        load: CallLoad,
        delay: Option<CallDelay>,
    ) {
        self.in_progress -= load.cost;
        if let Some(lane) = self.lanes.get_mut(&namespace) {
            lane.in_progress -= load.cost;
            lane.new_in_progress -= usize::from(load.is_new_work);
        }
        if let Some(delay) = delay {
            let has_waiters = self.has_ready_call();
            self.window(now).record(delay, load.cost, has_waiters);
        }
    }

    /// A waiting call that may go now, with its namespace.
    pub(super) fn next(&mut self, now: Duration) -> Option<(N, CallLoad, W)> {
        loop {
            let (least, at) = self.ready_lanes().map(|(at, lane)| (lane.in_progress, at)).min()?;
            if least >= self.floor && !self.has_room(now) {
                return None;
            }
            let namespace = self.rotation.remove(at)?;
            let lane = self.lanes.get_mut(&namespace)?;
            // All calls of the namespace may have waited too long.
            let Some((load, waiter)) = lane.pop(now) else { continue };
            if lane.waiting_count() > 0 {
                self.rotation.push_back(namespace);
            }
            lane.begin(load);
            self.in_progress += load.cost;
            return Some((namespace, load, waiter));
        }
    }

    /// The namespaces with a call that waits only for room in the window, each with its place in the rotation.
    fn ready_lanes(&self) -> impl Iterator<Item = (usize, &CallLane<W>)> {
        let lanes = self.rotation.iter().enumerate();
        lanes.filter_map(|(at, namespace)| {
            self.lanes.get(namespace).filter(|lane| lane.has_ready_call()).map(|lane| (at, lane))
        })
    }

    fn has_ready_call(&self) -> bool {
        self.ready_lanes().next().is_some()
    }

    fn window(&mut self, now: Duration) -> &mut CallWindow {
        match (self.is_shared(now), now < self.narrow_until) {
            (false, _) => &mut self.single,
            (true, true) => &mut self.narrow,
            (true, false) => &mut self.wide,
        }
    }

    fn has_room(&mut self, now: Duration) -> bool {
        self.in_progress < self.window(now).size
    }
}

#[cfg(test)]
mod overload_tests;
#[cfg(test)]
mod tests;
