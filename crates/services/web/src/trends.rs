//! The statistics of a workflow type over time, and those of its activities.

use std::{collections::BTreeMap, time::Duration};

use everspan_admin_api::{GetStatisticsRequest, Statistics};
use everspan_types::{Time, statistics::Intervals};
use maud::{Html, html};
use tonic::Status;

use crate::{paths::Address, pieces::time, visit::Visit};

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;
/// Statuses that count as failures, as in the lists' tab "Failed".
pub(crate) const FAILED: [&str; 2] = ["Failed", "TimedOut"];
/// The statuses of runs whose durations are included in the statistics.
pub(crate) const COMPLETED: [&str; 2] = ["Completed", "ContinuedAsNew"];
/// Most types of activities that a ranking compares.
const ACTIVITY_TYPES_MAX: usize = 1_000;

/// A time range that users can choose for the overview, and for a workflow type's charts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TrendRange {
    /// The time range's name in URLs.
    pub(crate) name: &'static str,
    label: &'static str,
    step_seconds: u64,
    /// Number of intervals that the time range is split into. It is even, so that the axis has a label in its middle.
    steps: usize,
}

const RANGES: [TrendRange; 5] = [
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
        Intervals::until(now, Duration::from_secs(self.step_seconds), self.steps)
    }

    /// Reads a namespace's totals for this range.
    pub(crate) async fn statistics(
        self,
        visit: &Visit,
        namespace: &str,
    ) -> Result<RangeStatistics, Status> {
        let request = GetStatisticsRequest {
            namespace: namespace.to_owned(),
            period_seconds: self.step_seconds * self.steps as u64,
            step_seconds: self.step_seconds,
        };
        let statistics = visit.admin().get_statistics(request).await?.into_inner();
        let time = |text: &str| text.parse().ok().as_ref().map(Time::from_proto);
        let mut intervals = self.intervals(visit.now);
        // Another interval may have begun since the request arrived.
        intervals.from = time(&statistics.start_time).unwrap_or(intervals.from);
        let counted_since = time(&statistics.counted_since);
        Ok(RangeStatistics { statistics, intervals, counted_since })
    }

    /// Draws the tabs of all ranges, each of which leads to `page`.
    pub(crate) fn tabs(self, page: &Address) -> Html {
        html! {
            nav.tabs aria-label="Range" {
                @for range in RANGES {
                    a href=(page.clone().with("range", range.name).get())
                        aria-current=[(range.name == self.name).then_some("page")] { (range.label) }
                }
            }
        }
    }
}

/// A namespace's totals for a [`TrendRange`].
#[derive(Debug)]
pub(crate) struct RangeStatistics {
    pub(crate) statistics: Statistics,
    pub(crate) intervals: Intervals,
    pub(crate) counted_since: Option<Time>,
}

impl RangeStatistics {
    /// Draws the sentence that says since when runs are counted, unless that covers the whole range.
    pub(crate) fn counting_note(&self) -> Html {
        html! {
            @match self.counted_since {
                Some(since) if since <= self.intervals.from => {}
                Some(since) => { "Counting began on " (time::day_and_minute(since)) ". " }
                None => "No run has started or closed since this server began to count them. ",
            }
        }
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
