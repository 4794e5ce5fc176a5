//! Lists the runs behind a chart point or a ranking row on a workflow type's page. Unlike the execution list, it
//! includes archived runs.

use std::{ops::Range, time::Duration};

use actix_web::{HttpResponse, web};
use everspan_admin_api::TableColumn;
use everspan_types::{Time, filter::quote, statistics::Intervals};
use maud::{Html, html};
use tonic::Status;

use super::{archive_warning, chart::took, warning, with_or_without_archive};
use crate::{
    extract::Segments,
    fetch::tables::{RunSources, TableScan, TypeRuns, time_in, within},
    frame::{Screen, SidebarEntry},
    live::{self, View},
    paths::{self, Address},
    pieces::{mark::Mark, text, time},
    problem::Problem,
    trends::{COMPLETED, FAILED, TrendRange, failed_attempts},
    visit::Visit,
};

/// Number of rows on one page.
const SHOWN_MAX: usize = 100;
/// Most runs or activities that are read to find the ones that the list shows.
const READ_MAX: usize = 50_000;
/// A scan of closed runs splits its time range into this many intervals, to read the latest first. A range has whole
/// minutes, so each interval has whole seconds.
const INTERVALS: u32 = 30;

/// Which runs of a time range are listed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::pages) enum RunChoice {
    #[default]
    Started,
    Failed,
    Completed,
    SlowActivity,
    FailingActivity,
    #[serde(rename = "activity")]
    AnyActivity,
}

impl RunChoice {
    /// The address of these runs of a workflow type, or of all types if its name is empty.
    pub(in crate::pages) fn address(
        self,
        (namespace, name): (&str, &str),
        times: &Range<Time>,
    ) -> Address {
        let which = match self {
            Self::Started => "started",
            Self::Failed => "failed",
            Self::Completed => "completed",
            Self::SlowActivity => "slow-activity",
            Self::FailingActivity => "failing-activity",
            Self::AnyActivity => "activity",
        };
        let [from, until] = [times.start, times.end].map(time::for_field);
        let address = match name {
            "" => Address::within(namespace, &["overview", "runs"]),
            _ => Address::within(namespace, &["types", name, "runs"]),
        };
        address.with("which", which).with("from", &from).with("until", &until)
    }

    /// Builds the filter for these runs in a time range.
    fn filter(self, times: &Range<Time>) -> String {
        let closed = within("CloseTime", times);
        let with = |statuses: [&str; 2]| {
            format!("{closed} AND ExecutionStatus IN ({})", statuses.map(quote).join(", "))
        };
        match self {
            Self::Started => within("StartTime", times),
            Self::Failed => with(FAILED),
            Self::Completed => with(COMPLETED),
            Self::SlowActivity | Self::FailingActivity | Self::AnyActivity => closed.clone(),
        }
    }

    fn is_of_activities(self) -> bool {
        matches!(self, Self::SlowActivity | Self::FailingActivity | Self::AnyActivity)
    }
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
pub(super) struct RunsParameters {
    which: RunChoice,
    from: String,
    until: String,
    activity: String,
    /// The time range that was selected on the workflow type's page.
    range: String,
}

pub(super) async fn show(
    Segments([namespace, name]): Segments<2>,
    params: web::Query<RunsParameters>,
    visit: Visit,
) -> HttpResponse {
    live::show(visit, RunsPage { namespace, name, params: params.into_inner() }).await
}

pub(super) async fn show_of_all_types(
    Segments([namespace]): Segments<1>,
    params: web::Query<RunsParameters>,
    visit: Visit,
) -> HttpResponse {
    let (name, params) = (String::new(), params.into_inner());
    live::show(visit, RunsPage { namespace, name, params }).await
}

/// A row of the list of runs behind a chart or ranking. It describes a run, or one of its activities.
struct RunRow {
    id: String,
    run: String,
    status: String,
    start: Option<Time>,
    seconds: Option<f64>,
    failed_attempts: usize,
    /// The sort key. Higher ranks are listed first.
    rank: f64,
}

/// Collects the list rows with the highest `rank`, up to the number that a page shows.
#[derive(Default)]
struct TopRows {
    rows: Vec<RunRow>,
    count: usize,
    is_cut: bool,
    sources: RunSources,
}

impl TopRows {
    fn add(&mut self, row: RunRow) {
        self.count += 1;
        let at = self.rows.partition_point(|known| known.rank >= row.rank);
        self.rows.insert(at, row);
        self.rows.truncate(SHOWN_MAX);
    }
}

struct RunsPage {
    namespace: String,
    /// The workflow type, or empty for all.
    name: String,
    params: RunsParameters,
}

impl View for RunsPage {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let intervals = TrendRange::read(&self.params.range).intervals(visit.now);
        let read = |text: &str, default: Time| match time::from_field(text) {
            Ok(time) => Ok(time.unwrap_or(default)),
            Err(why) => Err(Status::invalid_argument(why)),
        };
        let whole = intervals.times(0..intervals.count);
        let times = read(&self.params.from, whole.start)?..read(&self.params.until, whole.end)?;
        let about = (visit, self.namespace.as_str(), self.name.as_str());
        let (top, failure) =
            with_or_without_archive(about, async |runs| self.read(runs, &times).await).await?;
        Ok(self.draw(&top, (&times, visit.now), failure.as_ref()))
    }
}

impl RunsPage {
    async fn read(&self, runs: TypeRuns<'_>, times: &Range<Time>) -> Result<TopRows, Status> {
        let (which, mut top) = (self.params.which, TopRows::default());
        let mut add = |columns: &[TableColumn; 7], row: usize| {
            let [id, run, name, status, start, duration, attempts] = columns;
            if which.is_of_activities() && name.text(row) != Some(&self.params.activity) {
                return;
            }
            let [id, run, status] =
                [id, run, status].map(|c| c.text(row).unwrap_or_default().to_owned());
            let (start, seconds) = (time_in(start, row), duration.double(row));
            // The overview counts an activity when it runs, and not when its workflow closes.
            let took = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
            let end = start.zip(took).map(|(start, took)| start + took);
            if self.name.is_empty() && end.is_some_and(|end| end < times.start) {
                return;
            }
            let failed_attempts = failed_attempts(&status, attempts.integer(row));
            let rank = match which {
                RunChoice::Started | RunChoice::Failed | RunChoice::AnyActivity => {
                    start.map(|at| at.as_nanos() as f64)
                }
                RunChoice::Completed => seconds,
                RunChoice::SlowActivity => seconds.filter(|_| status == "Completed"),
                RunChoice::FailingActivity => {
                    (failed_attempts > 0).then_some(failed_attempts as f64)
                }
            };
            if let Some(rank) = rank {
                top.add(RunRow { id, run, status, start, seconds, failed_attempts, rank });
            }
        };
        // Workflows have no attempts. Another integer takes the place, and nothing shows it.
        let (table, last) = if which.is_of_activities() {
            ("activities", "attempts")
        } else {
            ("workflows", "history_length")
        };
        let columns = ["workflow_id", "run_id", "type", "status", "start_time", "duration", last];
        let mut scan = TableScan::new(runs, (table, columns), READ_MAX);
        let is_cut = if which.is_of_activities() {
            let (step, count) = (times.end.since(times.start) / INTERVALS, INTERVALS as usize);
            let open = (&*within("StartTime", &(Time::ZERO..times.end)), READ_MAX / 2);
            let lacks_open = self.name.is_empty() && !scan.read_open(open, &mut add).await?;
            scan.read_closed(&Intervals { from: times.start, step, count }, &mut add).await? > 0
                || lacks_open
        } else {
            !scan.read(&which.filter(times), &mut add).await?
        };
        Ok(TopRows { is_cut, sources: scan.sources, ..top })
    }

    fn draw(
        &self,
        top: &TopRows,
        (times, now): (&Range<Time>, Time),
        failure: Option<&Status>,
    ) -> Screen {
        let RunsParameters { which, activity, range, .. } = &self.params;
        let (title, order) = match which {
            RunChoice::Started => ("Runs that started".into(), "the latest first"),
            RunChoice::Failed => ("Runs that failed".into(), "the latest start first"),
            RunChoice::Completed => ("Runs that completed".into(), "the slowest first"),
            RunChoice::AnyActivity => (format!("Runs with {activity}"), "the latest first"),
            RunChoice::SlowActivity => {
                (format!("Runs in which {activity} completed"), "the slowest first")
            }
            RunChoice::FailingActivity => {
                (format!("Runs in which {activity} failed"), "the most failed attempts first")
            }
        };
        let list = Address::within(&self.namespace, &["workflows"]);
        let (filter, back, label) = match self.name.as_str() {
            "" => {
                (which.filter(times), Address::within(&self.namespace, &["overview"]), "Overview")
            }
            name => (
                format!("WorkflowType = {} AND {}", quote(name), which.filter(times)),
                paths::workflow_type(&self.namespace, name),
                name,
            ),
        };
        let back = back.with("range", range);
        let main = html! {
            div.head {
                div {
                    p { a.link href=(list.clone().get()) { "Executions" } " / " a href=(back.get()) { (label) } }
                    h1.title { (title) }
                    p { "From " (time::full(times.start)) " until " (time::full(times.end)) ", " (order) }
                }
                @if !which.is_of_activities() {
                    a.button href=(list.with("query", &filter).get()) { "Open in the workflow list" }
                }
            }
            (archive_warning(failure, &top.sources))
            @if top.is_cut { (warning("The search was cut off. The list has only some of the latest runs.")) }
            @if top.rows.is_empty() {
                section { div.note { p { b { "No run matches" } } p.soft { (top.sources.missing_runs) } } }
            } @else {
                table."list runs" {
                    thead {
                        tr {
                            th.icon { span.hide { "State" } }
                            th { "ID" }
                            th.what { @if which.is_of_activities() { "Status of the activity" } @else { "Status" } }
                            th."when n" { "Started" }
                            th."took n" { "Duration" }
                        }
                    }
                    tbody { @for row in &top.rows { (self.row(row, now)) } }
                }
                p.pages { span { (top.rows.len()) " of " (text::number(top.count)) @if top.is_cut { " or more" } } }
            }
        };
        Screen::new(&title, SidebarEntry::Executions, main)
    }

    fn row(&self, row: &RunRow, now: Time) -> Html {
        let (mark, status) = match row.status.as_str() {
            "Running" => (Mark::Waits, "Running"),
            "Paused" => (Mark::Paused, "Paused"),
            "Completed" => (Mark::Completed, "Completed"),
            "ContinuedAsNew" => (Mark::Completed, "Continued as new"),
            "Failed" => (Mark::Failed, "Failed"),
            "TimedOut" => (Mark::Failed, "Timed out"),
            "Canceled" => (Mark::Ended, "Canceled"),
            other => (Mark::Ended, other),
        };
        html! {
            tr {
                td.icon { (mark.silent()) }
                td.lead { a href=(paths::run(&self.namespace, &row.id, &row.run, "")) { (text::id(&row.id)) } }
                td.sub.fail[mark == Mark::Failed] {
                    (status)
                    @if self.params.which.is_of_activities() && row.failed_attempts > 0 {
                        @let noun = if mark == Mark::Failed { "attempt" } else { "failed attempt" };
                        " after " (text::many(row.failed_attempts, noun))
                    }
                }
                td."n up soft" { @if let Some(start) = row.start { (time::timestamp(start, now)) } }
                td."n end" { @if let Some(seconds) = row.seconds { (took(seconds)) } }
            }
        }
    }
}
