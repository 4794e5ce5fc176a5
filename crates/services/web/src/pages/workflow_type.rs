//! The page of a workflow type: its starts, failures and durations over time, and its activities.

mod chart;
mod draw;
mod runs;

use actix_web::{HttpResponse, web};
use everspan_admin_api::TableColumn;
use everspan_types::Time;
use maud::{Markup, html};
use tonic::{Code, Status};

use crate::{
    extract::Segments,
    fetch::tables::{RunSources, TableScan, TypeRuns, time_in, within},
    frame::Screen,
    live::{self, View},
    paths::ROOT,
    pieces::mark::Mark,
    problem::{self, Problem},
    trends::{ActivityRanking, FAILED, Intervals, Trend, TrendRange, failed_attempts},
    visit::Visit,
};

/// Most runs that the charts read. [`OPEN_RUNS_MAX`] limits the open ones among them.
const RUNS_MAX: usize = 200_000;
const OPEN_RUNS_MAX: usize = 50_000;
/// Most activities that are read to rank a workflow type's activity types.
const ACTIVITIES_MAX: usize = 50_000;

pub(super) fn mount(config: &mut web::ServiceConfig) {
    config.route(&format!("{ROOT}/{{namespace}}/types/{{name}}"), web::get().to(show));
    config.route(&format!("{ROOT}/{{namespace}}/types/{{name}}/runs"), web::get().to(runs::show));
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct TrendParameters {
    range: String,
}

async fn show(
    Segments([namespace, name]): Segments<2>,
    params: web::Query<TrendParameters>,
    visit: Visit,
) -> HttpResponse {
    live::show(visit, TypePage { namespace, name, range: TrendRange::read(&params.range) }).await
}

/// Reads live and archived runs. If the archive does not answer, reads the live ones, and also returns the reason.
async fn with_or_without_archive<'t, T>(
    (visit, namespace, workflow_type): (&'t Visit, &'t str, &'t str),
    read: impl AsyncFn(TypeRuns<'t>) -> Result<T, Status>,
) -> Result<(T, Option<Status>), Status> {
    let runs = TypeRuns { visit, namespace, workflow_type, skips_archive: false };
    match read(runs).await {
        Err(why) if matches!(why.code(), Code::Unavailable | Code::Internal) => {
            Ok((read(TypeRuns { skips_archive: true, ..runs }).await?, Some(why)))
        }
        found => Ok((found?, None)),
    }
}

fn warning(text: &str) -> Markup {
    html! { p.strip role="status" { (Mark::Stuck.silent()) span { (text) } } }
}

/// Draws a warning if archived runs could not be read. Without an archive there is none: the failure was a shard's, and
/// the second read got all runs.
fn archive_warning(failure: Option<&Status>, sources: &RunSources) -> Markup {
    let text = |why| format!("Archived runs are missing: {}", problem::words(why));
    failure.filter(|_| sources.has_archive).map(|why| warning(&text(why))).unwrap_or_default()
}

struct TypePage {
    namespace: String,
    name: String,
    range: TrendRange,
}

/// The statistics from which a workflow type's page is drawn.
struct TypeFigures {
    trend: Trend,
    activities: ActivityRanking,
    sources: RunSources,
}

impl View for TypePage {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let intervals = self.range.intervals(visit.now);
        let read = async |runs| {
            let ((trend, sources), activities) =
                futures::try_join!(read_trend(runs, intervals), read_activities(runs, intervals))?;
            Ok(TypeFigures { trend, activities, sources })
        };
        let (figures, failure) =
            with_or_without_archive((visit, &self.namespace, &self.name), read).await?;
        Ok(self.draw(&figures, failure.as_ref()))
    }
}

async fn read_trend(
    runs: TypeRuns<'_>,
    intervals: Intervals,
) -> Result<(Trend, RunSources), Status> {
    let columns = ["status", "start_time", "close_time", "duration"];
    let mut scan = TableScan::new(runs, ("workflows", columns), RUNS_MAX);
    let (mut trend, mut oldest_open) = (Trend::new(intervals), None::<Time>);
    let mut add = |[status, start, close, duration]: &[TableColumn; 4], row: usize| {
        let start = time_in(start, row).unwrap_or_default();
        let close = time_in(close, row).map(|close| (close, duration.double(row)));
        // Open runs come with the latest start first.
        oldest_open = close.is_none().then_some(start).or(oldest_open);
        trend.add(status.text(row).unwrap_or_default(), start, close);
    };
    let started = within("StartTime", &intervals.times(0..intervals.count));
    let has_all_open = scan.read_open((&started, OPEN_RUNS_MAX), &mut add).await?;
    let lacks_closes = scan.read_closed(&intervals, &mut add).await?;
    let reached = oldest_open.and_then(|start| intervals.number_of(start));
    let lacks_open = if has_all_open { 0 } else { reached.map_or(intervals.count, |n| n + 1) };
    let lacks_starts = lacks_open.max(lacks_closes);
    Ok((Trend { lacks_closes, lacks_starts, ..trend }, scan.sources))
}

async fn read_activities(
    runs: TypeRuns<'_>,
    intervals: Intervals,
) -> Result<ActivityRanking, Status> {
    let columns = ["type", "status", "attempts", "duration", "failure_message"];
    let mut scan = TableScan::new(runs, ("activities", columns), ACTIVITIES_MAX);
    let mut ranking = ActivityRanking::default();
    let mut add = |[name, status, attempts, duration, message]: &[TableColumn; 5], row: usize| {
        let [name, status, message] =
            [name, status, message].map(|c| c.text(row).unwrap_or_default());
        let Some(figures) = ranking.figures_of(name) else { return };
        figures.count += 1;
        figures.failed += usize::from(FAILED.contains(&status));
        figures.failed_attempts += failed_attempts(status, attempts.integer(row));
        figures.seconds.extend(duration.double(row).filter(|_| status == "Completed"));
        if figures.message.is_empty() {
            message.clone_into(&mut figures.message);
        }
    };
    let is_cut = scan.read_closed(&intervals, &mut add).await? > 0;
    ranking.is_sample |= is_cut;
    Ok(ranking)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_archived_runs_warning_appears_only_with_an_archive() {
        let failure = Status::unavailable("a shard has no leader");
        let warns = |has_archive| {
            let sources = RunSources { has_archive, ..RunSources::default() };
            !archive_warning(Some(&failure), &sources).0.is_empty()
        };
        assert!(warns(true) && !warns(false));
    }
}
