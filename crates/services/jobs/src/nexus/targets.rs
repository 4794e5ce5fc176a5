//! Decides which external requests a node sends now, so that a slow or failed target does not delay the others.
//!
//! Each target has a circuit breaker:
//!
//! ```text
//!          no answer, FAILURES_MAX times            its rest is over
//! closed ────────────────────────────────▶ open ─────────────────────▶ one probe
//!    ▲                                       ▲          no answer          │
//!    │                                       └─────────────────────────────┤
//!    └──────────────────────────── an answer ──────────────────────────────┘
//! ```
//!
//! A blocked request goes back to its shard, which offers it again after the delay from [`Targets::begin`]. So no
//! request waits in memory here.

use std::{collections::HashMap, sync::Arc, time::Duration};

use everspan_clock::now;
use everspan_execution::nexus::BlockReason;
use everspan_types::{Backoff, NamespaceId, Time};
use parking_lot::{Mutex, MutexGuard};
use tracing::info;

use crate::metrics;

/// Most external requests in progress on a node.
pub(super) const REQUESTS_MAX: usize = 2_000;
/// Most requests in progress to one target; the Temporal server's default.
const REQUESTS_OF_TARGET_MAX: usize = 100;
/// Most probes in progress.
const PROBES_MAX: usize = REQUESTS_MAX / 4;
/// Unanswered requests in a row that open a breaker.
const FAILURES_MAX: u32 = 5;
/// Time before each probe of an open breaker. The longest is the Temporal server's default.
const RESTS: Backoff = Backoff::from_millis(10_000, 60_000);
/// Shortest delay of a request when all permits are taken.
const WAIT_MIN: Duration = Duration::from_millis(100);
/// Delay of a request while a probe is in progress.
const PROBED_WAIT: Duration = Duration::from_secs(1);
/// Longest period over which a target's delayed requests are spread.
const QUEUE_SPREAD_MAX: Duration = Duration::from_secs(600);
/// Assumed response time of a target without measurements.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// Most targets to remember.
const TARGETS_MAX: usize = 20_000;

/// A target, with the caller's namespace.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Destination {
    /// The caller's namespace.
    pub(super) namespace: NamespaceId,
    /// Scheme, host and port of a callback, or the URL of an endpoint.
    pub(super) address: String,
}

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestOutcome {
    /// The target responded, even if with an error.
    Answered,
    /// The target did not respond, or is temporarily unable to.
    Unanswered,
    /// The request was not sent.
    Unsent,
}

#[derive(Debug)]
enum Breaker {
    /// The last `failures` requests had no answer.
    Closed { failures: u32 },
    Open {
        until: Time,
        /// Time before the next probe. It doubles after each failed one.
        rest: Duration,
        /// True while a probe is in progress.
        is_probed: bool,
    },
}

/// Health and load of a target.
#[derive(Debug)]
struct TargetState {
    under_way: usize,
    breaker: Breaker,
    /// Time at which the last delayed request comes back.
    queue_end: Time,
    /// Average response time.
    answer_time: Duration,
    last_used: Time,
}

impl TargetState {
    /// Schedules a delayed request after `from`, behind those that already wait. Returns the delay from `now`.
    /// Requests come back at the pace at which the target responds.
    fn wait(&mut self, now: Time, from: Time) -> Duration {
        let pace = self.answer_time / REQUESTS_OF_TARGET_MAX as u32;
        let is_long = self.queue_end.since(from) > QUEUE_SPREAD_MAX;
        self.queue_end = if is_long { from } else { self.queue_end.max(from) } + pace;
        self.queue_end.since(now)
    }
}

/// A request in progress.
#[derive(Clone, Copy, Debug)]
struct ActiveRequest {
    at: Time,
    is_probe: bool,
}

/// The state of all targets.
#[derive(Debug, Default)]
struct Targets {
    states: HashMap<Destination, TargetState>,
    under_way: usize,
    probes: usize,
}

impl Targets {
    /// Decides whether to send a request at `now`. If it is sent, call [`Self::end`] afterwards.
    ///
    /// # Errors
    /// The reason for the block, and the request's delay.
    fn begin(
        &mut self,
        now: Time,
        to: &Destination,
    ) -> Result<ActiveRequest, (BlockReason, Duration)> {
        self.forget();
        let free = REQUESTS_MAX - self.under_way;
        let may_probe = free > 0 && self.probes < PROBES_MAX;
        let state = self.states.entry(to.clone()).or_insert(TargetState {
            under_way: 0,
            breaker: Breaker::Closed { failures: 0 },
            queue_end: now,
            answer_time: ANSWER_TIME,
            last_used: now,
        });
        state.last_used = now;
        let is_probe = match &mut state.breaker {
            Breaker::Open { until, .. } if *until > now => {
                let until = *until;
                return Err((BlockReason::Unanswered, state.wait(now, until)));
            }
            Breaker::Open { is_probed, .. } if *is_probed || !may_probe => {
                return Err((BlockReason::Unanswered, state.wait(now, now + PROBED_WAIT)));
            }
            Breaker::Open { is_probed, .. } => {
                *is_probed = true;
                true
            }
            // One target may use only as many permits as stay free, so that the next target always finds some.
            Breaker::Closed { .. } if state.under_way >= free.min(REQUESTS_OF_TARGET_MAX) => {
                return Err((BlockReason::Busy, state.wait(now, now + WAIT_MIN)));
            }
            Breaker::Closed { .. } => false,
        };
        state.under_way += 1;
        self.under_way += 1;
        self.probes += usize::from(is_probe);
        Ok(ActiveRequest { at: now, is_probe })
    }

    /// Records the outcome of a request. Returns whether the breaker is now open, if that changed.
    fn end(
        &mut self,
        now: Time,
        to: &Destination,
        begun: ActiveRequest,
        outcome: RequestOutcome,
    ) -> Option<bool> {
        self.under_way -= 1;
        self.probes -= usize::from(begun.is_probe);
        let state = self.states.get_mut(to)?;
        state.under_way -= 1;
        let mut is_open = None;
        match (outcome, &mut state.breaker) {
            (RequestOutcome::Answered, breaker) => {
                state.answer_time = (state.answer_time * 7 + now.since(begun.at)) / 8;
                if matches!(breaker, Breaker::Open { .. }) {
                    state.queue_end = now;
                    is_open = Some(false);
                }
                *breaker = Breaker::Closed { failures: 0 };
            }
            (RequestOutcome::Unanswered, Breaker::Closed { failures }) => {
                *failures += 1;
                if *failures >= FAILURES_MAX {
                    let (until, rest) = (now + RESTS.first, RESTS.first);
                    state.breaker = Breaker::Open { until, rest, is_probed: false };
                    is_open = Some(true);
                }
            }
            (_, Breaker::Open { until, rest, is_probed }) if begun.is_probe => {
                *is_probed = false;
                if outcome == RequestOutcome::Unanswered {
                    *rest = RESTS.after(*rest);
                    *until = now + *rest;
                }
            }
            _ => {}
        }
        let is_new = matches!(state.breaker, Breaker::Closed { failures: 0 });
        if is_new && state.under_way == 0 && state.queue_end <= now {
            self.states.remove(to);
        }
        is_open
    }

    /// Forgets the least recently used targets, if there are too many.
    fn forget(&mut self) {
        if self.states.len() < TARGETS_MAX {
            return;
        }
        let mut times: Vec<Time> = self.states.values().map(|s| s.last_used).collect();
        let (_, middle, _) = times.select_nth_unstable(TARGETS_MAX / 2);
        let middle = *middle;
        self.states.retain(|_, state| state.under_way > 0 || state.last_used > middle);
    }
}

/// The breakers of all targets on a node. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub(super) struct Breakers(Arc<Mutex<Targets>>);

impl Breakers {
    fn lock(&self) -> MutexGuard<'_, Targets> {
        self.0.lock()
    }

    /// Takes a permit for a request.
    ///
    /// # Errors
    /// The reason for the block, and the request's delay.
    pub(super) fn begin(&self, to: Destination) -> Result<RequestSlot, (BlockReason, Duration)> {
        let begun = self.lock().begin(now(), &to);
        if begun.is_err() {
            metrics::outbound("blocked");
        }
        Ok(RequestSlot {
            breakers: self.clone(),
            to,
            begun: begun?,
            outcome: RequestOutcome::Unsent,
        })
    }
}

/// The permit of a request in progress, freed when dropped.
#[derive(Debug)]
pub(super) struct RequestSlot {
    breakers: Breakers,
    to: Destination,
    begun: ActiveRequest,
    /// The outcome to record when this is dropped.
    pub(super) outcome: RequestOutcome,
}

impl Drop for RequestSlot {
    fn drop(&mut self) {
        let is_open = self.breakers.lock().end(now(), &self.to, self.begun, self.outcome);
        match self.outcome {
            RequestOutcome::Answered => metrics::outbound("answered"),
            RequestOutcome::Unanswered => metrics::outbound("unanswered"),
            RequestOutcome::Unsent => {}
        }
        let Destination { namespace, address } = &self.to;
        match is_open {
            Some(true) => {
                info!(%namespace, address, "outbound requests are queued for an address that does not respond")
            }
            Some(false) => info!(%namespace, address, "an address responds again"),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;

    use everspan_types::OWN_NAMESPACE;
    use uuid::Uuid;

    use super::*;

    const T0: Time = Time::from_millis(1_000_000);
    const SECOND: Duration = Duration::from_secs(1);

    fn to(address: impl ToString) -> Destination {
        Destination { namespace: OWN_NAMESPACE, address: address.to_string() }
    }

    /// Sends a request that takes `took`.
    fn call(
        targets: &mut Targets,
        now: Time,
        address: &str,
        outcome: RequestOutcome,
        took: Duration,
    ) {
        let begun = targets.begin(now, &to(address)).unwrap();
        targets.end(now + took, &to(address), begun, outcome);
    }

    fn fail_until_open(targets: &mut Targets, address: &str) {
        for _ in 0..FAILURES_MAX {
            call(targets, T0, address, RequestOutcome::Unanswered, Duration::ZERO);
        }
    }

    #[test]
    fn circuit_breaker_opens_probes_and_closes() {
        let (mut targets, gone) = (Targets::default(), to("gone"));
        fail_until_open(&mut targets, "gone");
        let mut now = T0;
        for rest in [10, 20, 40, 60, 60] {
            let (why, wait) = targets.begin(now, &gone).unwrap_err();
            assert_eq!(why, BlockReason::Unanswered);
            assert!(wait >= SECOND * rest && wait < SECOND * (rest + 1), "{wait:?}");
            now = now + SECOND * rest;
            let probe = targets.begin(now, &gone).unwrap();
            assert!(targets.begin(now, &gone).is_err(), "one is enough");
            assert_eq!(targets.end(now, &gone, probe, RequestOutcome::Unanswered), None);
        }
        now = now + RESTS.max;
        // If a probe is not sent, the next request becomes the probe.
        let probe = targets.begin(now, &gone).unwrap();
        assert_eq!(targets.end(now, &gone, probe, RequestOutcome::Unsent), None);
        let probe = targets.begin(now, &gone).unwrap();
        assert_eq!(targets.end(now, &gone, probe, RequestOutcome::Answered), Some(false));
        let many: Vec<_> = (0..50).map(|_| targets.begin(now, &gone).unwrap()).collect();
        for begun in many {
            targets.end(now, &gone, begun, RequestOutcome::Answered);
        }
        assert!(targets.states.is_empty() && targets.under_way == 0 && targets.probes == 0);
    }

    #[test]
    fn circuit_breaker_stays_closed_if_failures_alternate_with_responses() {
        let mut targets = Targets::default();
        for n in 0..100 {
            let outcome =
                if n % 5 == 0 { RequestOutcome::Answered } else { RequestOutcome::Unanswered };
            call(&mut targets, T0, "moody", outcome, SECOND);
        }
    }

    #[test]
    fn one_target_cannot_take_all_request_permits() {
        let mut targets = Targets::default();
        for address in 0..25 {
            while targets.begin(T0, &to(address)).is_ok() {}
            assert!(targets.states[&to(address)].under_way > 0, "{address}");
        }
        let first = &targets.states[&to(0)];
        assert_eq!(first.under_way, REQUESTS_OF_TARGET_MAX);
        let other = Destination { namespace: NamespaceId(Uuid::from_u128(7)), address: "0".into() };
        assert!(targets.begin(T0, &other).is_ok(), "another namespace has its own places");
    }

    /// BlockReason requests come back at the pace at which the target responds. So the target is never idle for long,
    /// and few requests return in vain.
    #[test]
    fn saturated_target_keeps_high_throughput_with_few_retries() {
        const COUNT: u64 = 5_000;
        let (mut targets, slow) = (Targets::default(), to("slow"));
        // Events by time: a new request, or the end of one.
        let mut events: BTreeMap<(Time, u64), Option<ActiveRequest>> =
            (0..COUNT).map(|n| ((T0 + Duration::from_millis(n), n), None)).collect();
        let (mut done, mut refused, mut next, mut end) = (0, 0, COUNT, T0);
        while let Some(((now, _), event)) = events.pop_first() {
            next += 1;
            match event {
                Some(begun) => {
                    targets.end(now, &slow, begun, RequestOutcome::Answered);
                    (done, end) = (done + 1, now);
                }
                None => match targets.begin(now, &slow) {
                    Ok(begun) => {
                        events.insert((now + SECOND, next), Some(begun));
                    }
                    Err((why, wait)) => {
                        assert_eq!(why, BlockReason::Busy);
                        refused += 1;
                        events.insert((now + wait, next), None);
                    }
                },
            }
        }
        let best = SECOND * (COUNT as u32 / REQUESTS_OF_TARGET_MAX as u32);
        assert_eq!(done, COUNT);
        assert!(end.since(T0) < best * 3 / 2, "{:?} instead of {best:?}", end.since(T0));
        assert!(refused < COUNT * 2, "{refused}");
    }

    #[test]
    fn breakers_of_many_dead_targets_stay_bounded_and_block_no_healthy_one() {
        let mut targets = Targets::default();
        for address in 0..10_000 {
            fail_until_open(&mut targets, &address.to_string());
        }
        assert_eq!(targets.states.len(), 10_000);
        let later = T0 + RESTS.max;
        let probes = (0..10_000).filter(|address| targets.begin(later, &to(address)).is_ok());
        assert_eq!(probes.count(), PROBES_MAX);
        assert!(targets.begin(later, &to("healthy")).is_ok());
        for address in 10_000..100_000 {
            call(&mut targets, later, &address.to_string(), RequestOutcome::Unanswered, SECOND);
        }
        assert!(targets.states.len() <= TARGETS_MAX);
    }
}
