//! Sums up a namespace's stored totals for one period, and compares them with the period before.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Duration};

use everspan_admin_api::{
    GetStatisticsRequest, NewFailure, Statistics, TypeFigures, TypeStatistics,
};
use everspan_shard::{IntervalTotals, Shards};
use everspan_types::{
    Error, NamespaceId, Result, Time,
    failure::shorten,
    filter::quote,
    statistics::{
        Intervals, OTHER_TYPES, PERIOD_MAX, PERIOD_MIN, Resolution, SeriesKind, TypeTotals,
        failure_parts,
    },
};
use everspan_visibility::{CountGroup, Query};

/// Most intervals with figures of their own.
const INTERVALS_MAX: usize = 60;
/// Most names of one kind in a response.
const NAMES_MAX: usize = 400;
/// Most new causes of failure in a response.
const FAILURES_MAX: usize = 20;
/// Longest wait for the numbers of open runs, which need every shard.
const COUNT_WAIT_MAX: Duration = Duration::from_secs(2);
/// Shards answer this from their totals, without reading runs.
const OPEN_RUNS: &str = "ExecutionStatus IN ('Running', 'Paused') GROUP BY WorkflowType";

pub(super) async fn read(
    shards: &Shards,
    namespace: NamespaceId,
    request: &GetStatisticsRequest,
) -> Result<Statistics> {
    let now = everspan_clock::now();
    let mut sums = PeriodSums::new(now, request)?;
    let from = (sums.resolution, sums.intervals.previous().from);
    let (since, open) = futures::join!(
        shards.read_statistics(namespace, from, |row| sums.add(row)),
        open_runs(shards, namespace, now),
    );
    Ok(sums.finish(since?, open))
}

/// The number of open runs by workflow type. None if a shard does not respond.
async fn open_runs(shards: &Shards, id: NamespaceId, now: Time) -> Option<BTreeMap<String, u64>> {
    let query = Arc::new(Query::parse_count(OPEN_RUNS, &|_| None, now).ok()?);
    let counts = tokio::time::timeout(COUNT_WAIT_MAX, shards.count(id, query)).await.ok()?.ok()?;
    let mut open = BTreeMap::new();
    for (group, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
        let name = match group {
            Some(CountGroup::Keyword(name)) => shorten(&name),
            _ => OTHER_TYPES.to_owned(),
        };
        *open.entry(name).or_default() += count.unsigned_abs();
    }
    Some(open)
}

#[derive(Default)]
struct SeriesSums {
    /// By the index of the interval, or all at 0 if the request has no step.
    intervals: BTreeMap<usize, TypeTotals>,
    previous: TypeTotals,
    open: u64,
}

impl SeriesSums {
    fn period(&self) -> TypeTotals {
        let mut sum = TypeTotals::default();
        self.intervals.values().for_each(|totals| sum.add(totals));
        sum
    }
}

fn figures(totals: &TypeTotals) -> TypeFigures {
    let &TypeTotals { started, retried, completed, failed, stopped, .. } = totals;
    TypeFigures {
        started,
        retried,
        completed,
        failed,
        stopped,
        median_seconds: totals.durations.quantile(0.5),
        p95_seconds: totals.durations.quantile(0.95),
        wait_p95_seconds: totals.waits.quantile(0.95),
    }
}

struct PeriodSums {
    now: Time,
    intervals: Intervals,
    resolution: Resolution,
    shows_intervals: bool,
    /// By the number of their kind.
    series: [BTreeMap<String, SeriesSums>; 3],
}

impl PeriodSums {
    fn new(now: Time, request: &GetStatisticsRequest) -> Result<Self> {
        let period = Duration::from_secs(request.period_seconds);
        if !(PERIOD_MIN..=PERIOD_MAX).contains(&period) {
            return Err(Error::invalid("the period must be between 10 minutes and 397 days"));
        }
        let (finest, shows_intervals) = (Resolution::for_period(period), request.step_seconds > 0);
        let step =
            if shows_intervals { Duration::from_secs(request.step_seconds) } else { finest.step() };
        let count = period.as_secs().div_ceil(step.as_secs()) as usize;
        let is_shown = |resolution: &Resolution| {
            resolution.step() >= finest.step()
                && (!shows_intervals || (count <= INTERVALS_MAX && step <= period))
        };
        let Some(resolution) = Resolution::for_step(step).filter(is_shown) else {
            return Err(Error::invalid(format!(
                "the step must be a multiple of {} seconds, and split the period into 1 to {INTERVALS_MAX} intervals",
                finest.step().as_secs()
            )));
        };
        let intervals = Intervals::until(now, step, count);
        Ok(Self { now, intervals, resolution, shows_intervals, series: Default::default() })
    }

    fn series(&mut self, kind: SeriesKind, name: String) -> &mut SeriesSums {
        let all = &mut self.series[kind as usize];
        let has_room = all.len() < NAMES_MAX || all.contains_key(&name);
        all.entry(if has_room { name } else { OTHER_TYPES.to_owned() }).or_default()
    }

    fn add(&mut self, IntervalTotals { start, kind, name, totals }: IntervalTotals) {
        let (intervals, shows_intervals) = (self.intervals, self.shows_intervals);
        let series = self.series(kind, name);
        if start < intervals.from {
            return series.previous.add(&totals.0);
        }
        // Another node's clock may be ahead.
        let number = intervals.number_of(start).unwrap_or(intervals.count - 1);
        series
            .intervals
            .entry(if shows_intervals { number } else { 0 })
            .or_default()
            .add(&totals.0);
    }

    fn finish(mut self, since: Option<Time>, open: Option<BTreeMap<String, u64>>) -> Statistics {
        let has_open = open.is_some();
        for (name, count) in open.into_iter().flatten() {
            self.series(SeriesKind::Workflow, name).open += count;
        }
        let oldest = self.resolution.oldest(self.now);
        let has_previous =
            since.is_some_and(|since| since.max(oldest) <= self.intervals.previous().from);
        Statistics {
            start_time: self.intervals.from.to_proto().to_string(),
            counted_since: since.map(|since| since.to_proto().to_string()).unwrap_or_default(),
            workflow_types: self.types(SeriesKind::Workflow, has_previous, has_open),
            activity_types: self.types(SeriesKind::Activity, has_previous, false),
            new_failures: self.new_failures(),
        }
    }

    fn types(&self, kind: SeriesKind, has_previous: bool, has_open: bool) -> Vec<TypeStatistics> {
        let Intervals { from, step, count } = self.intervals;
        // The last interval has only begun.
        let elapsed = self.now.since(from).div_duration_f64(step * count as u32);
        let row = |(name, sums): (&String, &SeriesSums)| {
            let (period, expected) =
                (figures(&sums.period()), sums.previous.started as f64 * elapsed);
            let interval = |number| sums.intervals.get(&number).map(figures).unwrap_or_default();
            TypeStatistics {
                name: name.clone(),
                open: has_open.then_some(sums.open),
                period: Some(period),
                previous: has_previous.then(|| figures(&sums.previous)),
                starts_change: (has_previous && expected > 0.0)
                    .then(|| period.started as f64 / expected - 1.0),
                intervals: (0..count).filter(|_| self.shows_intervals).map(interval).collect(),
            }
        };
        // A type that has stopped is a change too.
        let is_listed = |(_, sums): &(&String, &SeriesSums)| {
            !sums.intervals.is_empty() || sums.open > 0 || has_previous
        };
        let mut rows: Vec<_> =
            self.series[kind as usize].iter().filter(is_listed).map(row).collect();
        rows.sort_by_key(|row| Reverse(row.figures().started));
        rows
    }

    fn new_failures(&self) -> Vec<NewFailure> {
        let all = self.series[SeriesKind::Failure as usize].iter();
        let new = all.filter(|(name, sums)| *name != OTHER_TYPES && sums.previous.failed == 0);
        let failure = |(name, sums): (&String, &SeriesSums)| {
            let [workflow_type, step, error_type] = failure_parts(name).map(str::to_owned);
            let is = |attribute: &str, value: &str| match value {
                "" => format!("{attribute} IS NULL"),
                _ => format!("{attribute} = {}", quote(value)),
            };
            let filter = format!(
                "{} AND ExecutionStatus IN ('Failed', 'TimedOut') AND CloseTime >= {} AND {} AND {}",
                is("WorkflowType", &workflow_type),
                quote(&self.intervals.from.to_proto().to_string()),
                is("EverspanFailedStep", &step),
                is("EverspanErrorType", &error_type),
            );
            NewFailure { workflow_type, step, error_type, runs: sums.period().failed, filter }
        };
        let mut failures: Vec<_> = new.map(failure).collect();
        failures.sort_by_key(|failure| Reverse(failure.runs));
        failures.truncate(FAILURES_MAX);
        failures
    }
}

#[cfg(test)]
mod tests {
    use everspan_types::{statistics::failure_name, wire::Tagged};

    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);
    /// Half past a full hour.
    const NOW: Time = Time::from_millis(1_797_899_400_000);

    fn sums(period_seconds: u64, step_seconds: u64) -> Result<PeriodSums> {
        let request = GetStatisticsRequest { period_seconds, step_seconds, ..Default::default() };
        PeriodSums::new(NOW, &request)
    }

    fn row(hours_ago: u32, kind: SeriesKind, name: &str, count: u64) -> IntervalTotals {
        let totals = Tagged(TypeTotals { started: count, failed: count, ..TypeTotals::default() });
        let start = Resolution::Hour.floor(NOW - HOUR * hours_ago);
        IntervalTotals { start, kind, name: name.into(), totals }
    }

    #[test]
    fn steady_rate_shows_no_change_although_the_last_interval_has_only_begun() {
        let report = |since| {
            let mut day = sums(86_400, 3_600).unwrap();
            (1..48).for_each(|ago| day.add(row(ago, SeriesKind::Workflow, "Order", 10)));
            day.add(row(0, SeriesKind::Workflow, "Order", 5));
            day.finish(Some(since), None).workflow_types.remove(0)
        };
        let order = report(NOW - HOUR * 48);
        assert_eq!(
            (order.figures().started, order.intervals[23].started, order.open),
            (235, 5, None)
        );
        assert!(order.starts_change.unwrap().abs() < 1e-9);
        let recent = report(NOW - HOUR * 30);
        assert_eq!((recent.previous, recent.starts_change), (None, None), "counted only in part");
    }

    #[test]
    fn cause_of_failure_is_new_unless_the_period_before_had_it() {
        let mut day = sums(86_400, 0).unwrap();
        let [known, new] = ["pay", ""].map(|step| failure_name("Order", step, "It's"));
        for (ago, name) in [(30, &known), (2, &known), (2, &new), (1, &new)] {
            day.add(row(ago, SeriesKind::Failure, name, 41));
        }
        let [failure] = &day.finish(Some(NOW), None).new_failures[..] else { panic!("one cause") };
        assert_eq!((failure.words().as_str(), failure.runs), (" fails with It's", 82));
        Query::parse_list(&failure.filter, &|_| None, NOW).unwrap();
    }

    #[test]
    fn period_or_step_that_the_totals_cannot_give_is_rejected() {
        let day = 86_400;
        for (period, step) in [(0, 0), (398 * day, 0), (u64::MAX, 0), (day, 1_800), (day, u64::MAX)]
        {
            assert!(sums(period, step).is_err(), "{period} {step}");
        }
        assert!(sums(7 * day, 3_600).is_err(), "too many intervals");
        assert!(sums(397 * day, 0).is_ok() && sums(364 * day, 14 * day).is_ok());
    }
}
