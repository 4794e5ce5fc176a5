//! Draws the page of a workflow type.

use std::ops::Range;

use everspan_types::filter::quote;
use maud::{Markup, html};
use tonic::Status;

use super::{
    TypeFigures, TypePage, archive_warning,
    chart::{Chart, ChartPoint, boundary, took},
    runs::RunChoice,
    warning,
};
use crate::{
    frame::{Screen, SidebarEntry},
    paths::{self, Address},
    pieces::{text, time},
    trends::{ActivityRanking, IntervalRuns, Intervals, Percentiles, RANGES, Trend},
};

/// Most activity types shown in each ranking (slowest, most failing) on a workflow type's page.
const RANKED_MAX: usize = 10;

fn share(part: usize, all: usize) -> String {
    match part as f64 * 100.0 / all.max(1) as f64 {
        percent if part > 0 && percent < 0.1 => "under 0.1 %".into(),
        percent => format!("{percent:.1} %").replace(".0 ", " "),
    }
}

fn percentiles(runs: &IntervalRuns) -> Option<Percentiles> {
    Percentiles::of(runs.seconds.iter().copied())
}

/// Draws the message that replaces an empty chart or list.
fn nothing(text: &str, is_partial: bool) -> Markup {
    html! { p.soft { (text) @if is_partial { ", in the runs loaded so far" } "." } }
}

fn more(types: usize) -> Markup {
    let rest = types.saturating_sub(RANKED_MAX);
    html! { @if rest > 0 { p."soft small searched" { "And " (text::many(rest, "more type")) "." } } }
}

impl TypePage {
    pub(super) fn draw(&self, figures: &TypeFigures, failure: Option<&Status>) -> Screen {
        let TypeFigures { trend, activities, sources } = figures;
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
                nav.tabs aria-label="Range" {
                    @for range in RANGES {
                        @let to = paths::workflow_type(&self.namespace, &self.name).with("range", range.name);
                        a href=(to.get()) aria-current=[(range.name == self.range.name).then_some("page")] {
                            (range.label)
                        }
                    }
                }
                (archive_warning(failure, sources))
                @if trend.lacks_starts > 0 {
                    (warning(&format!(
                        "The figures are cut off after {}. The shaded intervals lack runs, and so do the totals. \
                         Choose a shorter range, or use everspan sql.",
                        text::many(trend.read, "run")
                    )))
                }
                @if trend.read > 0 {
                    (totals(trend))
                    (self.charts(trend))
                    (self.rankings(activities, &trend.intervals))
                } @else if trend.lacks_starts == 0 {
                    section { div.note { p { b { "No run of this type started or closed in this range" } } } }
                }
                p."soft small sources" {
                    @match (sources.has_archive, failure) {
                        (true, None) => "From live and archived runs. ",
                        (true, Some(_)) => "From live runs. ",
                        (false, _) => "",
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
        (trend, choice): (&Trend, RunChoice),
        value: impl Fn(&IntervalRuns) -> Option<(V, String)>,
    ) -> Vec<ChartPoint<V>> {
        let point = |(interval, runs)| {
            let (value, words) = value(runs)?;
            let to = self.runs(choice, &trend.intervals, interval..interval + 1).get();
            Some(ChartPoint { interval, value, words, to })
        };
        trend.runs.iter().enumerate().filter_map(point).collect()
    }

    fn charts(&self, trend: &Trend) -> Markup {
        let starts = self.points((trend, RunChoice::Started), |runs| {
            (runs.started > 0)
                .then(|| (runs.started, format!("{} started", text::number(runs.started))))
        });
        let failures = self.points((trend, RunChoice::Failed), |runs| {
            let [failed, closed] = [runs.failed, runs.closed].map(text::number);
            (runs.failed > 0).then(|| (runs.failed, format!("{failed} of {closed} failed")))
        });
        let durations = self.points((trend, RunChoice::Completed), |runs| {
            let found = percentiles(runs)?;
            Some((found, format!("median {}, p95 {}", took(found.median), took(found.p95))))
        });
        let chart = |label, incomplete| Chart { intervals: &trend.intervals, label, incomplete };
        let step = time::exactly(trend.intervals.step);
        let is_partial = trend.lacks_closes > 0;
        html! {
            section #starts {
                header { h2 { "Starts" } span."soft small" { "in intervals of " (step) } }
                (chart("Starts", trend.lacks_starts).bars(&starts, "count"))
            }
            section #failed {
                header { h2 { "Failures" } span."soft small" { "failed or timed out, by close time" } }
                @if failures.is_empty() {
                    (nothing("No run failed", is_partial))
                } @else {
                    (chart("Failures", trend.lacks_closes).bars(&failures, "count failed"))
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
                    (nothing("No run completed", is_partial))
                } @else {
                    (chart("Durations", trend.lacks_closes).durations(&durations))
                }
            }
            (self.table(trend))
        }
    }

    /// Draws the charts' figures as a table, for users who cannot hover over them.
    fn table(&self, trend: &Trend) -> Markup {
        let intervals = &trend.intervals;
        let rows =
            trend.runs.iter().enumerate().rev().filter(|(_, runs)| runs.started + runs.closed > 0);
        let cell = |choice, number: usize, text: Option<String>| {
            let to = self.runs(choice, intervals, number..number + 1).get();
            html! { td.n { @match text { Some(text) => a href=(to) { (text) }, None => span.soft { "–" } } } }
        };
        let count = |count: usize| (count > 0).then(|| text::number(count));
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
                                td {
                                    (boundary(intervals.start(number), intervals.step))
                                    @if number < trend.lacks_starts { span.soft { ", incomplete" } }
                                }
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

    fn rankings(&self, activities: &ActivityRanking, intervals: &Intervals) -> Markup {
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

fn totals(trend: &Trend) -> Markup {
    let (failed, closed) = (trend.sum(|runs| runs.failed), trend.sum(|runs| runs.closed));
    let found = Percentiles::of(trend.runs.iter().flat_map(|runs| runs.seconds.iter().copied()));
    let count = |count: usize, lacks: usize| {
        format!("{}{}", text::number(count), if lacks > 0 { "+" } else { "" })
    };
    let duration = |seconds: Option<f64>| seconds.map_or_else(|| "–".into(), took);
    html! {
        dl.totals {
            div { dt { "Started" } dd { (count(trend.sum(|runs| runs.started), trend.lacks_starts)) } }
            div {
                dt { "Failed" }
                dd {
                    span.fail[failed > 0] { (count(failed, trend.lacks_closes)) }
                    @if failed > 0 { " " span."soft small" { (share(failed, closed)) " of closed runs" } }
                }
            }
            div { dt { "Median" } dd { (duration(found.map(|found| found.median))) } }
            div { dt { "p95" } dd { (duration(found.map(|found| found.p95))) } }
        }
    }
}
