//! Totals of workflow and activity types by time. They hold only names and numbers, and outlive their runs.

mod histogram;
mod intervals;

use serde::{Deserialize, Serialize};

pub use self::{
    histogram::Histogram,
    intervals::{Intervals, PERIOD_MAX, PERIOD_MIN, Resolution},
};

/// The name under which all types beyond a limit are summed up.
pub const OTHER_TYPES: &str = "(others)";
/// Separates the parts of a [`SeriesKind::Failure`]'s name.
const SEPARATOR: char = '\u{1f}';

/// What a series of totals counts. The numbers are stored in keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum SeriesKind {
    /// The runs of a workflow type.
    Workflow = 0,
    /// The attempts of an activity type.
    Activity = 1,
    /// The failed runs with one workflow type, step and error type. See [`failure_name`].
    Failure = 2,
}

impl SeriesKind {
    /// All kinds, in the order of their numbers.
    pub const ALL: [Self; 3] = [Self::Workflow, Self::Activity, Self::Failure];
}

/// The name of the series that counts one cause of failure.
#[must_use]
pub fn failure_name(workflow_type: &str, step: &str, error_type: &str) -> String {
    let parts = [workflow_type, step, error_type].map(|part| part.replace(SEPARATOR, " "));
    parts.join(&SEPARATOR.to_string())
}

/// The workflow type, the step and the error type in a [`failure_name`].
#[must_use]
pub fn failure_parts(name: &str) -> [&str; 3] {
    let mut parts = name.split(SEPARATOR);
    std::array::from_fn(|_| parts.next().unwrap_or_default())
}

/// What happened to the runs of a workflow type, or the attempts of an activity type, in one interval.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TypeTotals {
    /// Runs or attempts that began, without those in `retried`.
    #[prost(uint64, tag = "1")]
    pub started: u64,
    /// Runs or attempts that repeat an earlier one, after a failure or a reset.
    #[prost(uint64, tag = "2")]
    pub retried: u64,
    /// Includes runs that continued as new.
    #[prost(uint64, tag = "3")]
    pub completed: u64,
    /// Includes timeouts.
    #[prost(uint64, tag = "4")]
    pub failed: u64,
    /// Canceled or terminated.
    #[prost(uint64, tag = "5")]
    pub stopped: u64,
    /// How long the completed ones ran.
    #[prost(message, required, tag = "6")]
    pub durations: Histogram,
    /// How long tasks waited for a worker.
    #[prost(message, required, tag = "7")]
    pub waits: Histogram,
}

impl TypeTotals {
    /// Adds the totals of another interval or node.
    pub fn add(&mut self, other: &Self) {
        let Self { started, retried, completed, failed, stopped, durations, waits } = other;
        self.started += started;
        self.retried += retried;
        self.completed += completed;
        self.failed += failed;
        self.stopped += stopped;
        self.durations.add(durations);
        self.waits.add(waits);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_name_keeps_its_three_parts_apart_whatever_they_contain() {
        assert_eq!(failure_parts(&failure_name("Order", "", "a\u{1f}b")), ["Order", "", "a b"]);
        assert_eq!(failure_parts(OTHER_TYPES), [OTHER_TYPES, "", ""]);
    }
}
