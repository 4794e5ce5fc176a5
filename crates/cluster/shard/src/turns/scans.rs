//! Decides which scan does its next step on a thread, and how long scans may keep the thread. Pure.

use std::{collections::VecDeque, time::Duration};

/// Scans may keep a thread for as long as other work just had it, divided by this number. So scans never starve.
const BURST_DIVISOR: u32 = 4;
const BURST_MIN: Duration = Duration::from_micros(50);
const BURST_MAX: Duration = Duration::from_millis(2);

/// How long scans may keep starting steps, after other work has had the thread for `away`.
pub(crate) fn burst(away: Duration) -> Duration {
    (away / BURST_DIVISOR).clamp(BURST_MIN, BURST_MAX)
}

/// The scans of one namespace.
#[derive(Debug)]
struct ScanLane<N, S> {
    namespace: N,
    /// The time spent on the namespace's scan steps. A namespace that arrives starts at the lowest value among the
    /// others.
    spent: Duration,
    steps: VecDeque<S>,
}

/// Waiting steps `S` of scans. Namespaces `N` get equal time, however many scans they have.
#[derive(Debug)]
pub(crate) struct ScanTurns<N, S> {
    lanes: Vec<ScanLane<N, S>>,
}

impl<N: Copy + Eq, S> ScanTurns<N, S> {
    pub(crate) const fn new() -> Self {
        Self { lanes: Vec::new() }
    }

    pub(crate) fn push(&mut self, namespace: N, step: S) {
        if let Some(lane) = self.lanes.iter_mut().find(|lane| lane.namespace == namespace) {
            return lane.steps.push_back(step);
        }
        let spent = self.lanes.iter().map(|lane| lane.spent).min().unwrap_or_default();
        self.lanes.push(ScanLane { namespace, spent, steps: VecDeque::from([step]) });
    }

    /// Removes the next scan step of the namespace that has used the least time. Call [`Self::charge`] after running
    /// it.
    pub(crate) fn pop(&mut self) -> Option<(N, S)> {
        let lane = self.lanes.iter_mut().min_by_key(|lane| lane.spent)?;
        Some((lane.namespace, lane.steps.pop_front()?))
    }

    pub(crate) fn charge(&mut self, namespace: N, took: Duration) {
        self.lanes.retain_mut(|lane| {
            if lane.namespace == namespace {
                lane.spent += took;
            }
            !lane.steps.is_empty()
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs endless scans whose steps take their own number of microseconds. Returns the time of each namespace.
    fn run(turns: &mut ScanTurns<usize, u64>, steps: usize) -> [u64; 2] {
        let mut spent = [0; 2];
        for _ in 0..steps {
            let (namespace, micros) = turns.pop().unwrap();
            turns.push(namespace, micros);
            turns.charge(namespace, Duration::from_micros(micros));
            spent[namespace] += micros;
        }
        spent
    }

    #[test]
    fn namespaces_get_equal_scan_time_from_when_they_arrive() {
        let mut turns = ScanTurns::new();
        (0..50).for_each(|_| turns.push(0, 900));
        run(&mut turns, 1_000);
        turns.push(1, 100);
        let [many, one] = run(&mut turns, 1_000);
        assert!(many.abs_diff(one) <= 900, "{many} and {one}");
    }

    #[test]
    fn scan_steps_of_one_namespace_run_in_order() {
        let mut turns = ScanTurns::new();
        (0..3).for_each(|step| turns.push('a', step));
        for step in 0..3 {
            assert_eq!(turns.pop(), Some(('a', step)));
            turns.charge('a', Duration::ZERO);
        }
        assert!(turns.is_empty() && turns.pop().is_none());
    }

    #[test]
    fn scans_get_a_quarter_of_the_thread_time_of_other_work_within_bounds() {
        assert_eq!(burst(Duration::ZERO), BURST_MIN);
        assert_eq!(burst(Duration::from_millis(4)), Duration::from_millis(1));
        assert_eq!(burst(Duration::from_secs(1)), BURST_MAX);
    }
}
