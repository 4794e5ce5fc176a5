//! Draws the page of a workflow type.

use std::ops::Range;

use everspan_admin_api::{TypeFigures, TypeStatistics};
use everspan_types::{failure::shorten, filter::quote, statistics::Intervals};
use maud::{Html, html};
use tonic::Status;

use super::{
    TypeData, TypePage, archive_warning,
    chart::{Chart, ChartPoint, boundary, took},
    runs::RunChoice,
};
use crate::{
    frame::{Screen, SidebarEntry},
    paths::{self, Address},
    pieces::{text, time},
    trends::{ActivityRanking, Percentiles},
};

/// The figures of a workflow type, with their intervals.
type Trend<'t> = (&'t TypeStatistics, &'t Intervals);

/// Most activity types shown in each ranking (slowest, most failing) on a workflow type's page.
const RANKED_MAX: usize = 10;

fn share(part: u64, all: u64) -> String {
    match part as f64 * 100.0 / all.max(1) as f64 {
        percent if part > 0 && percent < 0.1 => "under 0.1 %".into(),
        percent => format!("{percent:.1} %").replace(".0 ", " "),
    }
}

fn percentiles(runs: &TypeFigures) -> Option<Percentiles> {
    Some(Percentiles { median: runs.median_seconds?, p95: runs.p95_seconds? })
}

fn has_runs(runs: &TypeFigures) -> bool {
    runs.started + runs.retried + runs.ended() > 0
}

/// Draws the message that replaces an empty chart or list.
fn nothing(text: &str, is_partial: bool) -> Html {
    html! { p.soft { (text) @if is_partial { ", in the runs loaded so far" } "." } }
}

fn more(types: usize) -> Html {
    let rest = types.saturating_sub(RANKED_MAX);
    html! { @if rest > 0 { p."soft small searched" { "And " (text::many(rest, "more type")) "." } } }
}

impl TypePage {
    pub(super) fn draw(&self, data: &TypeData, failure: Option<&Status>) -> Screen {
        let TypeData { totals: all, activities, sources } = data;
        let name = shorten(&self.name);
        let own = all.statistics.workflow_types.iter().find(|own| own.name == name);
        let own = own.filter(|own| has_runs(&own.figures()));
        let list = Address::within(&self.namespace, &["workflows"]);
        let of_type = list.clone().with("query", &format!("WorkflowType = {}", quote(&self.name)));
        let main = html! {
            div.head {
                div {
                    p { a.link href=(list.get()) { "Executions" } " / Workflow type" }
                    h1.title { (self.name) }
                }
                a.button href=(of_type.with("title", &self.name).get()) { "View executions" }
            }
            div.trend {
                (self.range.tabs(&paths::workflow_type(&self.namespace, &self.name)))
                (archive_warning(failure, sources))
                @if let Some(own) = own {
                    (totals(&own.figures()))
                    (self.charts((own, &all.intervals)))
                } @else {
                    section { div.note { p { b { "No run of this type was counted in this range" } } } }
                }
                @if own.is_some() || !activities.types.is_empty() { (self.rankings(activities, &all.intervals)) }
                p."soft small sources" {
                    (all.counting_note()) "The charts include deleted runs. The activities and the links come from "
                    @match (sources.has_archive, failure) {
                        (true, None) => "live and archived runs. ",
                        _ => "live runs. ",
                    }
                    (sources.missing_runs) " Intervals of whole days start at midnight UTC."
                }
            }
        };
        Screen::new(&self.name, SidebarEntry::Executions, main)
    }

    /// The URL that lists the runs selected by `choice`, such as the failed ones, in the time intervals with these
    /// indexes.
    fn runs(&self, choice: RunChoice, intervals: &Intervals, numbers: Range<usize>) -> Address {
        let address = choice.address((&self.namespace, &self.name), &intervals.times(numbers));
        address.with("range", self.range.name)
    }

    fn points<V>(
        &self,
        ((own, intervals), choice): (Trend<'_>, RunChoice),
        value: impl Fn(&TypeFigures) -> Option<(V, String)>,
    ) -> Vec<ChartPoint<V>> {
        let point = |(interval, runs)| {
            let (value, words) = value(runs)?;
            let to = self.runs(choice, intervals, interval..interval + 1).get();
            Some(ChartPoint { interval, value, words, to })
        };
        own.intervals.iter().enumerate().filter_map(point).collect()
    }

    fn charts(&self, trend: Trend<'_>) -> Html {
        let starts = self.points((trend, RunChoice::Started), |runs| {
            (runs.started > 0)
                .then(|| (runs.started as usize, format!("{} started", text::number(runs.started))))
        });
        let failures = self.points((trend, RunChoice::Failed), |runs| {
            let [failed, closed] = [runs.failed, runs.ended()].map(text::number);
            (runs.failed > 0)
                .then(|| (runs.failed as usize, format!("{failed} of {closed} failed")))
        });
        let durations = self.points((trend, RunChoice::Completed), |runs| {
            let found = percentiles(runs)?;
            Some((found, format!("median {}, p95 {}", took(found.median), took(found.p95))))
        });
        let chart = |label| Chart { intervals: trend.1, label };
        let step = time::exactly(trend.1.step);
        html! {
            section #starts {
                header { h2 { "Starts" } span."soft small" { "without retries and resets, in intervals of " (step) } }
                (chart("Starts").bars(&starts, "count"))
            }
            section #failed {
                header { h2 { "Failures" } span."soft small" { "failed or timed out, by close time" } }
                @if failures.is_empty() {
                    (nothing("No run failed", false))
                } @else {
                    (chart("Failures").bars(&failures, "count failed"))
                }
            }
            section #durations {
                header {
                    h2 { "Durations" }
                    span."soft small" {
                        span aria-hidden="true" { "● median, ○ p95 " } "of completed runs, by close time"
                    }
                }
                @if durations.is_empty() {
                    (nothing("No run completed", false))
                } @else {
                    (chart("Durations").durations(&durations))
                }
            }
            (self.table(trend))
        }
    }

    /// Draws the charts' figures as a table, for users who cannot hover over them.
    fn table(&self, (own, intervals): Trend<'_>) -> Html {
        let rows = own.intervals.iter().enumerate().rev().filter(|(_, runs)| has_runs(runs));
        let cell = |choice, number: usize, text: Option<String>| {
            let to = self.runs(choice, intervals, number..number + 1).get();
            html! { td.n { @match text { Some(text) => a href=(to) { (text) }, None => span.soft { "–" } } } }
        };
        let count = |count: u64| (count > 0).then(|| text::number(count));
        html! {
            details.all {
                summary { "Show as a table" }
                table #figures {
                    thead {
                        tr {
                            th.since { "From" }
                            @for head in ["Started", "Failed", "Median", "p95"] { th.n { (head) } }
                        }
                    }
                    tbody {
                        @for (number, runs) in rows {
                            @let found = percentiles(runs);
                            tr {
                                td { (boundary(intervals.start(number), intervals.step)) }
                                (cell(RunChoice::Started, number, count(runs.started)))
                                (cell(RunChoice::Failed, number, count(runs.failed)))
                                (cell(RunChoice::Completed, number, found.map(|found| took(found.median))))
                                (cell(RunChoice::Completed, number, found.map(|found| took(found.p95))))
                            }
                        }
                    }
                }
            }
        }
    }

    fn rankings(&self, activities: &ActivityRanking, intervals: &Intervals) -> Html {
        let (slowest, failing) = (activities.slowest(), activities.most_failing());
        let link = |choice, name: &str| {
            let to = self.runs(choice, intervals, 0..intervals.count).with("activity", name);
            html! { td.lead { a href=(to.get()) { (text::id(name)) } } }
        };
        let read: usize = activities.types.values().map(|figures| figures.count).sum();
        let is_sample = activities.is_sample;
        let source = match is_sample {
            true => format!("a sample of {} from the latest closed runs", text::number(read)),
            false => "in runs that closed in this range".into(),
        };
        let source = html! { span.small.wait[is_sample].soft[!is_sample] { (source) } };
        let unit = |text: &str| html! { span.unit { (text) } };
        html! {
            section #slowest {
                header { h2 { "Slowest activities" } (source) }
                @if slowest.is_empty() { (nothing("No activity completed", is_sample)) } @else {
                    table.list {
                        thead {
                            tr {
                                th { "Activity" }
                                @for head in ["Completed", "Median", "p95"] { th."took n" { (head) } }
                            }
                        }
                        tbody {
                            @for (name, figures, found) in slowest.iter().take(RANKED_MAX) {
                                tr {
                                    (link(RunChoice::SlowActivity, name))
                                    td."n sub soft" { (text::number(figures.seconds.len())) (unit(" completed")) }
                                    td."n end" { (unit("median ")) (took(found.median)) }
                                    td."n up" { (unit("p95 ")) (took(found.p95)) }
                                }
                            }
                        }
                    }
                    (more(slowest.len()))
                }
            }
            section #failing {
                header { h2 { "Most failing activities" } (source) }
                @if failing.is_empty() { (nothing("No attempt failed", is_sample)) } @else {
                    table.list {
                        thead {
                            tr {
                                th { "Activity" } th.what { "A recent error" }
                                th."when n" { "Failed permanently" } th."when n" { "Failed attempts" }
                            }
                        }
                        tbody {
                            @for (name, figures) in failing.iter().take(RANKED_MAX) {
                                tr {
                                    (link(RunChoice::FailingActivity, name))
                                    td."sub soft" title=(figures.message) { (text::first_line(&figures.message)) }
                                    td."n end" {
                                        (text::number(figures.failed)) " of " (text::number(figures.count))
                                        (unit(" permanently"))
                                    }
                                    td."n up fail" {
                                        (unit("failed attempts ")) (text::number(figures.failed_attempts))
                                    }
                                }
                            }
                        }
                    }
                    (more(failing.len()))
                }
            }
        }
    }
}

fn totals(runs: &TypeFigures) -> Html {
    let duration = |seconds: Option<f64>| seconds.map_or_else(|| "–".into(), took);
    html! {
        dl.totals {
            div {
                dt { "Started" }
                dd {
                    (text::number(runs.started))
                    @if runs.retried > 0 { " " span."soft small" { "and " (text::number(runs.retried)) " retried" } }
                }
            }
            div {
                dt { "Failed" }
                dd {
                    span.fail[runs.failed > 0] { (text::number(runs.failed)) }
                    @if runs.failed > 0 {
                        " " span."soft small" { (share(runs.failed, runs.ended())) " of closed runs" }
                    }
                }
            }
            div { dt { "Median" } dd { (duration(runs.median_seconds)) } }
            div { dt { "p95" } dd { (duration(runs.p95_seconds)) } }
        }
    }
}
