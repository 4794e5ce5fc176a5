//! The statistics of a workflow type over time, and those of its activities.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use everspan_types::Time;

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;
/// Statuses that count as failures, as in the lists' tab "Failed".
pub(crate) const FAILED: [&str; 2] = ["Failed", "TimedOut"];
/// The statuses of runs whose durations are included in the statistics.
pub(crate) const COMPLETED: [&str; 2] = ["Completed", "ContinuedAsNew"];
/// Most types of activities that a ranking compares.
const ACTIVITY_TYPES_MAX: usize = 1_000;

/// A time range that users can choose for a workflow type's charts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TrendRange {
    /// The time range's name in URLs.
    pub(crate) name: &'static str,
    pub(crate) label: &'static str,
    step_seconds: u64,
    /// Number of intervals that the time range is split into. It is even, so that the axis has a label in its middle.
    steps: usize,
}

pub(crate) const RANGES: [TrendRange; 5] = [
    TrendRange { name: "hour", label: "Last hour", step_seconds: 120, steps: 30 },
    TrendRange { name: "day", label: "24 hours", step_seconds: HOUR, steps: 24 },
    TrendRange { name: "week", label: "7 days", step_seconds: 6 * HOUR, steps: 28 },
    TrendRange { name: "month", label: "30 days", step_seconds: DAY, steps: 30 },
    TrendRange { name: "year", label: "Year", step_seconds: 14 * DAY, steps: 26 },
];

impl TrendRange {
    /// The time range with this name in URLs, or 24 hours if the name is unknown.
    pub(crate) fn read(name: &str) -> Self {
        RANGES.into_iter().find(|range| range.name == name).unwrap_or(RANGES[1])
    }

    /// Splits the range into intervals that begin at round times. The last one contains `now`.
    pub(crate) fn intervals(self, now: Time) -> Intervals {
        let step = self.step_seconds * 1_000_000_000;
        let first = (now.as_nanos() / step + 1).saturating_sub(self.steps as u64);
        let step_time = Duration::from_nanos(step);
        Intervals { from: Time::from_nanos(first * step), step: step_time, count: self.steps }
    }
}

/// Equal intervals of time, one after the other.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Intervals {
    pub(crate) from: Time,
    pub(crate) step: Duration,
    pub(crate) count: usize,
}

impl Intervals {
    /// The start time of the interval with this index.
    pub(crate) fn start(&self, number: usize) -> Time {
        self.from + self.step * number as u32
    }

    /// The time range that the intervals with these indexes cover.
    pub(crate) fn times(&self, numbers: Range<usize>) -> Range<Time> {
        self.start(numbers.start)..self.start(numbers.end)
    }

    pub(crate) fn number_of(&self, time: Time) -> Option<usize> {
        let number = (time.since(self.from).as_nanos() / self.step.as_nanos()) as usize;
        (time >= self.from && number < self.count).then_some(number)
    }
}

/// The median and the 95th percentile of durations, in seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Percentiles {
    pub(crate) median: f64,
    pub(crate) p95: f64,
}

impl Percentiles {
    /// Interpolates as `everspan sql` does. `None` without durations.
    pub(crate) fn of(seconds: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut sorted: Vec<f64> = seconds.into_iter().map(|s| s.max(0.0)).collect();
        sorted.sort_unstable_by(f64::total_cmp);
        let last = sorted.len().checked_sub(1)? as f64;
        let at = |part: f64| {
            let rank = part * last;
            let (low, high) = (sorted[rank.floor() as usize], sorted[rank.ceil() as usize]);
            low + (high - low) * rank.fract()
        };
        Some(Self { median: at(0.5), p95: at(0.95) })
    }
}

/// The runs that started or closed in one interval.
#[derive(Clone, Debug, Default)]
pub(crate) struct IntervalRuns {
    pub(crate) started: usize,
    pub(crate) closed: usize,
    pub(crate) failed: usize,
    /// Durations of the runs that completed in this interval, in seconds.
    pub(crate) seconds: Vec<f64>,
}

/// The statistics of one workflow type's runs, per time interval.
#[derive(Debug)]
pub(crate) struct Trend {
    pub(crate) intervals: Intervals,
    pub(crate) runs: Vec<IntervalRuns>,
    /// Number of runs that were read.
    pub(crate) read: usize,
    /// Number of earliest time intervals for which not all closed runs were read. Their counts of starts are incomplete
    /// too.
    pub(crate) lacks_closes: usize,
    /// Number of earliest time intervals for which not all started runs were read.
    pub(crate) lacks_starts: usize,
}

impl Trend {
    pub(crate) fn new(intervals: Intervals) -> Self {
        let runs = vec![IntervalRuns::default(); intervals.count];
        Self { intervals, runs, read: 0, lacks_closes: 0, lacks_starts: 0 }
    }

    /// Counts a run. `close` is its close time and its duration in seconds, which is `None` if it closed before its
    /// first task was due.
    pub(crate) fn add(&mut self, status: &str, start: Time, close: Option<(Time, Option<f64>)>) {
        self.read += 1;
        if let Some(number) = self.intervals.number_of(start) {
            self.runs[number].started += 1;
        }
        let Some((close, seconds)) = close else { return };
        if let Some(number) = self.intervals.number_of(close) {
            let runs = &mut self.runs[number];
            runs.closed += 1;
            runs.failed += usize::from(FAILED.contains(&status));
            runs.seconds.extend(seconds.filter(|_| COMPLETED.contains(&status)));
        }
    }

    pub(crate) fn sum(&self, of: fn(&IntervalRuns) -> usize) -> usize {
        self.runs.iter().map(of).sum()
    }
}

/// The number of an activity's attempts that failed or timed out.
pub(crate) fn failed_attempts(status: &str, attempts: Option<i64>) -> usize {
    let retried = usize::try_from(attempts.unwrap_or(0).saturating_sub(1)).unwrap_or(0);
    retried + usize::from(FAILED.contains(&status))
}

/// The statistics of the activities of one type.
#[derive(Debug, Default)]
pub(crate) struct ActivityFigures {
    pub(crate) count: usize,
    /// Number of activities that failed permanently.
    pub(crate) failed: usize,
    pub(crate) failed_attempts: usize,
    /// A recent failure message: the first one that was read.
    pub(crate) message: String,
    /// Durations of the activities of this type that completed, in seconds.
    pub(crate) seconds: Vec<f64>,
}

/// The statistics of one workflow type's activities, by activity type.
#[derive(Debug, Default)]
pub(crate) struct ActivityRanking {
    pub(crate) types: BTreeMap<String, ActivityFigures>,
    /// True if the ranking is incomplete: only the latest runs were read, or there were too many activity types.
    pub(crate) is_sample: bool,
}

impl ActivityRanking {
    /// Returns the statistics of an activity type, and adds the type if it is new. If the ranking already has
    /// `ACTIVITY_TYPES_MAX` other types, returns `None` and marks the ranking as incomplete.
    pub(crate) fn figures_of(&mut self, name: &str) -> Option<&mut ActivityFigures> {
        if self.types.len() < ACTIVITY_TYPES_MAX {
            return Some(self.types.entry(name.to_owned()).or_default());
        }
        let figures = self.types.get_mut(name);
        self.is_sample |= figures.is_none();
        figures
    }

    /// The activity types with completed activities, sorted by the 95th percentile of their duration, highest first.
    pub(crate) fn slowest(&self) -> Vec<(&str, &ActivityFigures, Percentiles)> {
        let timed = self.types.iter().filter_map(|(name, figures)| {
            Some((name.as_str(), figures, Percentiles::of(figures.seconds.iter().copied())?))
        });
        let mut timed: Vec<_> = timed.collect();
        timed.sort_by(|a, b| b.2.p95.total_cmp(&a.2.p95));
        timed
    }

    /// The activity types with failed attempts, sorted by the number of those, highest first.
    pub(crate) fn most_failing(&self) -> Vec<(&str, &ActivityFigures)> {
        let failing = self.types.iter().filter(|(_, figures)| figures.failed_attempts > 0);
        let mut failing: Vec<_> = failing.map(|(name, figures)| (name.as_str(), figures)).collect();
        failing.sort_by_key(|(_, figures)| std::cmp::Reverse(figures.failed_attempts));
        failing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trend_counts_start_and_failure_in_their_own_intervals() {
        let now = Time::from_millis(1_797_938_009_377);
        let mut trend = Trend::new(TrendRange::read("day").intervals(now));
        let (hour, first) = (Duration::from_secs(HOUR), trend.intervals.from);
        trend.add("Failed", now - hour, Some((now, Some(3_600.0))));
        trend.add("Completed", first - hour, Some((first, Some(3_600.0))));
        let (earlier, last) = (&trend.runs[22], &trend.runs[23]);
        assert_eq!((earlier.started, earlier.failed, last.started, last.failed), (1, 0, 0, 1));
        assert_eq!((trend.sum(|runs| runs.started), trend.runs[0].seconds.len()), (1, 1));
    }

    #[test]
    fn trend_counts_run_without_duration_as_closed() {
        let now = Time::from_millis(1_797_938_009_377);
        let mut trend = Trend::new(TrendRange::read("day").intervals(now));
        trend.add("Completed", now, Some((now, None)));
        assert_eq!((trend.sum(|runs| runs.closed), trend.sum(|runs| runs.seconds.len())), (1, 0));
    }

    #[test]
    fn activity_ranking_is_marked_incomplete_when_it_has_too_many_types() {
        let mut ranking = ActivityRanking::default();
        assert!((0..ACTIVITY_TYPES_MAX).all(|n| ranking.figures_of(&n.to_string()).is_some()));
        assert!(ranking.figures_of("7").is_some() && !ranking.is_sample);
        assert!(ranking.figures_of("another").is_none() && ranking.is_sample);
    }

    #[test]
    fn percentiles_interpolate_between_values() {
        let found = Percentiles::of((0..=10).map(|n| f64::from(n) * 2.0));
        assert_eq!(found, Some(Percentiles { median: 10.0, p95: 19.0 }));
        assert_eq!(Percentiles::of([]), None);
    }
}
