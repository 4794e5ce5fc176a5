//! Wakes the shards after the node's clock has jumped forward.
//!
//! A shard waits for its next timer on a monotonic clock, which stops while the machine is suspended. If somebody
//! sets the machine's clock, or the machine resumes, timers would be late by the rest of that wait.

use std::time::{Duration, Instant};

use everspan_clock::unskipped_time;
use everspan_types::Time;

use crate::{
    node::client::Shards,
    replica::message::{Input, SelfMessage},
};

/// How often the clocks are compared.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Smallest difference that counts as a clock jump. Smaller ones are normal corrections.
const JUMP_MIN: Duration = Duration::from_millis(500);

/// A reading of the node's wall clock, and of the monotonic clock that timers use.
#[derive(Clone, Copy, Debug)]
struct Clocks {
    node: Time,
    waits: Instant,
}

impl Clocks {
    fn read() -> Self {
        Self { node: unskipped_time(), waits: Instant::now() }
    }

    /// True if the wall clock has advanced further than the monotonic clock since the reading `last`.
    fn have_jumped_since(self, last: Self) -> bool {
        let waited = self.waits.saturating_duration_since(last.waits);
        self.node.since(last.node) >= waited + JUMP_MIN
    }
}

impl Shards {
    /// Makes this node's shards rearm their timers after each clock jump. Never returns.
    pub async fn follow_clock(self) {
        let mut last = Clocks::read();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let now = Clocks::read();
            if now.have_jumped_since(last) {
                for (_, shard) in self.addrs() {
                    shard.do_send(Input::FromSelf(SelfMessage::Wake));
                }
            }
            last = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_forward_clock_jumps_are_detected() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let at = |node, waited: Duration| Clocks {
            node: Time::from_millis(node),
            waits: start + waited,
        };
        let last = at(10_000, Duration::ZERO);
        assert!(!at(11_010, second).have_jumped_since(last), "a correction");
        assert!(
            !at(10_500, second).have_jumped_since(last),
            "time runs at half speed after a jump back"
        );
        assert!(at(14_000, second).have_jumped_since(last));
        assert!(at(3_610_000, second).have_jumped_since(last), "the machine slept");
    }
}
