//! The page of a workflow type: its starts, failures and durations over time, and its activities.

mod chart;
mod draw;
mod runs;

use actix_web::{HttpResponse, web};
use everspan_admin_api::TableColumn;
use everspan_types::statistics::Intervals;
use maud::{Html, html};
use tonic::{Code, Status};

pub(super) use self::{chart::took, runs::RunChoice};
use crate::{
    extract::Segments,
    fetch::tables::{RunSources, TableScan, TypeRuns},
    frame::Screen,
    live::{self, View},
    paths::ROOT,
    pieces::mark::Mark,
    problem::{self, Problem},
    trends::{ActivityRanking, FAILED, RangeStatistics, TrendRange, failed_attempts},
    visit::Visit,
};

/// Most activities that are read to rank a workflow type's activity types.
const ACTIVITIES_MAX: usize = 50_000;

pub(super) fn mount(config: &mut web::ServiceConfig) {
    config.route(&format!("{ROOT}/{{namespace}}/types/{{name}}"), web::get().to(show));
    config.route(&format!("{ROOT}/{{namespace}}/types/{{name}}/runs"), web::get().to(runs::show));
    config.route(
        &format!("{ROOT}/{{namespace}}/overview/runs"),
        web::get().to(runs::show_of_all_types),
    );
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

fn warning(text: &str) -> Html {
    html! { p.strip role="status" { (Mark::Stuck.silent()) span { (text) } } }
}

/// Draws a warning if archived runs could not be read. Without an archive there is none: the failure was a shard's, and
/// the second read got all runs.
fn archive_warning(failure: Option<&Status>, sources: &RunSources) -> Html {
    let text = |why| format!("Archived runs are missing: {}", problem::words(why));
    failure.filter(|_| sources.has_archive).map(|why| warning(&text(why))).unwrap_or_default()
}

struct TypePage {
    namespace: String,
    name: String,
    range: TrendRange,
}

/// The statistics from which a workflow type's page is drawn.
struct TypeData {
    totals: RangeStatistics,
    activities: ActivityRanking,
    sources: RunSources,
}

impl View for TypePage {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let intervals = self.range.intervals(visit.now);
        let read = async |runs| read_activities(runs, intervals).await;
        let (totals, ((activities, sources), failure)) = futures::try_join!(
            self.range.statistics(visit, &self.namespace),
            with_or_without_archive((visit, &self.namespace, &self.name), read),
        )?;
        Ok(self.draw(&TypeData { totals, activities, sources }, failure.as_ref()))
    }
}

/// Ranks the activities of the latest closed runs. Unlike the totals, these have error messages.
async fn read_activities(
    runs: TypeRuns<'_>,
    intervals: Intervals,
) -> Result<(ActivityRanking, RunSources), Status> {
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
    Ok((ranking, scan.sources))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_archived_runs_warning_appears_only_with_an_archive() {
        let failure = Status::unavailable("a shard has no leader");
        let warns = |has_archive| {
            let sources = RunSources { has_archive, ..RunSources::default() };
            !archive_warning(Some(&failure), &sources).into_string().is_empty()
        };
        assert!(warns(true) && !warns(false));
    }
}
