//! Where a task queue's backlog is heading, by the rates at which tasks are added and taken.

use std::time::Duration;

/// Smallest difference between tasks added and taken per second that counts as falling behind or catching up.
pub const LAG_MIN: f64 = 0.1;

/// When `tasks` waiting tasks will be gone, if these rates per second continue. None if the backlog does not shrink.
#[must_use]
pub fn time_to_drain(tasks: u64, added: f64, taken: f64) -> Option<Duration> {
    let gain = taken - added;
    Duration::try_from_secs_f64(tasks as f64 / gain).ok().filter(|_| gain >= LAG_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_drains_only_if_tasks_are_taken_faster_than_added() {
        assert_eq!(time_to_drain(600, 2.0, 7.0), Some(Duration::from_secs(120)));
        for taken in [0.0, 2.0, 2.05, f64::NAN] {
            assert_eq!(time_to_drain(600, 2.0, taken), None, "{taken}");
        }
    }
}
