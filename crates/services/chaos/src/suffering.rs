//! Measures how long requests failed or were slow because of a fault.

use std::{collections::BTreeSet, time::Duration};

/// A call that takes longer has suffered.
const SLOW_CALL_THRESHOLD: Duration = Duration::from_millis(200);
/// The resolution of the measure.
const STEP_MS: u64 = 500;
/// Later calls do not count. No fault lasts that long.
const MEASURED_MAX: Duration = Duration::from_secs(3_600);

/// The time in which some call failed, or was slow. The longest wait alone would miss a fault that slows many calls a
/// little.
#[derive(Clone, Debug, Default)]
pub struct Suffering {
    steps: BTreeSet<u128>,
}

impl Suffering {
    /// Adds a call that `ended` so long after the fault began.
    pub fn add(&mut self, ended: Duration, took: Duration, has_failed: bool) {
        if (has_failed || took > SLOW_CALL_THRESHOLD) && ended < MEASURED_MAX {
            let step = |at: Duration| at.as_millis() / u128::from(STEP_MS);
            self.steps.extend(step(ended.saturating_sub(took))..=step(ended));
        }
    }

    /// That time, in steps of half a second.
    #[must_use]
    pub fn total(&self) -> Duration {
        Duration::from_millis(self.steps.len() as u64 * STEP_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disruption_time_merges_overlapping_calls_and_ignores_fast_successes() {
        let (mut suffering, millis) = (Suffering::default(), Duration::from_millis);
        for (ended, took, has_failed) in
            [(1_900, 1_800, false), (1_400, 400, false), (5_100, 9, false), (9_100, 1, true)]
        {
            suffering.add(millis(ended), millis(took), has_failed);
        }
        assert_eq!(suffering.total(), millis(2_500));
    }
}
