//! Limits how often the same problem is logged.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// Shortest interval between log lines about the same problem.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// When each problem was last logged. There must be few kinds of them.
#[derive(Debug)]
pub(crate) struct LogThrottle<P = ()>(Mutex<BTreeMap<P, Instant>>);

impl<P: Ord> LogThrottle<P> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// True if the caller should log this problem now.
    pub(crate) fn may_log(&self, problem: P) -> bool {
        let mut logged = self.0.lock();
        let may = logged.get(&problem).is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if may {
            logged.insert(problem, Instant::now());
        }
        may
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_throttle_suppresses_repeats_of_the_same_message() {
        let seldom = LogThrottle::new();
        assert!(seldom.may_log("one") && seldom.may_log("other"));
        assert!(!seldom.may_log("one") && !seldom.may_log("other"));
    }
}
