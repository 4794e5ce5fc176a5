//! Chooses between the direct link to a node and a relay through a third one. Pure.
//!
//! Both routes are probed at the same moments. So a node that is down or slow itself favours neither.

use std::time::Duration;

/// A round trip that took this much longer than another has lost a packet: TCP resends after 200 ms.
pub(crate) const LATE_BY: Duration = Duration::from_millis(150);
/// Rounds in a row without an answer after which a route is down.
const FAILURES_MAX: u32 = 2;
/// Rounds that the direct link must lose, while the relay loses none, to count as lossy.
const LOSSES_MAX: u32 = 6;
/// Good rounds in a row that clear a suspected link, and that bring an abandoned one back into use.
const CLEARED_AFTER: u32 = 25;
const RESTORED_AFTER: u32 = 100;
/// Good rounds in a row after which an abandoned link takes over at the relay's first failure.
const USABLE_AFTER: u32 = 5;
/// How long the relay's probe may take then. The link must be in use before its node counts as unreachable.
const RELAY_TRIP_MAX: Duration = Duration::from_millis(500);

/// What follows from a round of probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteChoice {
    /// Use the direct link, and keep probing.
    Undecided,
    /// Use the relay, and keep probing.
    Relay,
    /// Use the direct link. The trial is over.
    Direct,
}

/// Compares a troubled link with one relay.
#[derive(Clone, Debug, Default)]
pub struct RouteTrial {
    is_relayed: bool,
    direct_failures: u32,
    relay_failures: u32,
    losses: u32,
    good_rounds: u32,
}

impl RouteTrial {
    /// A limit for the relay's next probe, if it is shorter than the usual one.
    pub(crate) fn relay_trip_max(&self) -> Option<Duration> {
        self.has_usable_link().then_some(RELAY_TRIP_MAX)
    }

    fn has_usable_link(&self) -> bool {
        self.is_relayed && self.good_rounds >= USABLE_AFTER
    }

    /// Takes the round trips of two simultaneous probes; `None` for one without an answer.
    pub fn record(&mut self, direct: Option<Duration>, relayed: Option<Duration>) -> RouteChoice {
        let in_a_row = |count: u32, is_so: bool| if is_so { count.saturating_add(1) } else { 0 };
        let loses = |one: Option<Duration>, other: Option<Duration>| {
            one.is_none_or(|one| other.is_some_and(|other| one >= other + LATE_BY))
        };
        self.direct_failures = in_a_row(self.direct_failures, direct.is_none());
        self.relay_failures = in_a_row(self.relay_failures, relayed.is_none());
        self.good_rounds = in_a_row(self.good_rounds, !loses(direct, relayed));
        if self.is_relayed {
            let failures_max = if self.has_usable_link() { 1 } else { FAILURES_MAX };
            let is_over = self.relay_failures >= failures_max || self.good_rounds >= RESTORED_AFTER;
            return if is_over { RouteChoice::Direct } else { RouteChoice::Relay };
        }
        if loses(relayed, direct) || self.good_rounds >= CLEARED_AFTER {
            return RouteChoice::Direct;
        }
        self.losses += u32::from(loses(direct, relayed));
        self.is_relayed = self.direct_failures >= FAILURES_MAX || self.losses >= LOSSES_MAX;
        if self.is_relayed { RouteChoice::Relay } else { RouteChoice::Undecided }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        RouteChoice::{Direct, Relay, Undecided},
        *,
    };

    /// The last choice of a trial. Each character is a probe: `.` is fast, `s` slow, `x` lost. The relay's are fast
    /// unless given.
    fn choice(direct: &str, relayed: &str) -> RouteChoice {
        let trip = |c| (c != 'x').then(|| Duration::from_millis(if c == 's' { 210 } else { 1 }));
        let (mut trial, mut last) = (RouteTrial::default(), Undecided);
        for (direct, relayed) in direct.chars().zip(relayed.chars().chain(std::iter::repeat('.'))) {
            assert_ne!(last, Direct, "the trial ended early");
            last = trial.record(trip(direct), trip(relayed));
        }
        last
    }

    #[test]
    fn traffic_is_relayed_through_another_node_if_direct_link_is_dead_or_lossy() {
        assert_eq!(choice("xx", ""), Relay);
        assert_eq!(choice("s..s....ss..s.s", ""), Relay);
    }

    #[test]
    fn relay_is_not_chosen_if_peer_is_also_down_or_slow_through_the_relay() {
        assert_eq!(choice("x", "x"), Direct);
        assert_eq!(choice("x.", ""), Undecided, "it has just started");
        assert_eq!(choice(&"s".repeat(25), &"s".repeat(25)), Direct);
        assert_eq!(choice("s.s.", "...s"), Direct);
    }

    #[test]
    fn direct_link_is_restored_after_long_stability_or_relay_failure() {
        let flapping = format!("xx{}", ".".repeat(99)).repeat(5);
        assert_eq!(choice(&flapping, ""), Relay);
        assert_eq!(choice(&(flapping + "."), ""), Direct);
        assert_eq!(choice("xxxx", "..xx"), Direct);
        assert_eq!(choice("xx..", "...x"), Relay);
        assert_eq!(choice("xx......", ".......x"), Direct);
    }
}
