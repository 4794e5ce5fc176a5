//! The overview's table of workflow types, or of activity types.

use everspan_admin_api::{
    TypeFigures, TypeStatistics,
    statistics::{change_text, percent_text, points_text},
};
use everspan_types::{
    filter::quote,
    statistics::{Intervals, OTHER_TYPES, SeriesKind},
};
use maud::{Html, html};

use crate::{
    pages::workflow_type::{RunChoice, took},
    paths::{self, Address},
    pieces::text,
    trends::TrendRange,
};

/// Least height of a bar that is not zero, in percent.
const BAR_MIN: f64 = 6.0;
/// The percentage of failures, or their rise in points, from which the figure is red.
const FAILED_PERCENT_NOTABLE: f64 = 1.0;
/// The rise of a duration from which it is highlighted.
const SLOWDOWN_NOTABLE: f64 = 0.5;

pub(super) struct TypeTable<'t> {
    pub(super) namespace: &'t str,
    pub(super) range: TrendRange,
    pub(super) intervals: &'t Intervals,
    pub(super) kind: SeriesKind,
}

/// A figure with its change against the period before.
#[derive(Default)]
struct Figure {
    /// None if nothing was measured.
    text: Option<String>,
    link: Option<Address>,
    change: Option<String>,
    /// The CSS classes of the figure and of its change.
    tones: [&'static str; 2],
}

impl Figure {
    fn draw(self, label: &str) -> Html {
        html! {
            td.figure {
                span.unit { (label) }
                @match (self.text, self.link) {
                    (Some(text), Some(to)) => a class=(self.tones[0]) href=(to.get()) { (text) },
                    (Some(text), None) => span class=(self.tones[0]) { (text) },
                    (None, _) => span.soft { "–" },
                }
                small class=(self.tones[1]) { (self.change.unwrap_or_default()) }
            }
        }
    }
}

/// Draws a bar for each interval, with the failures in red in front of the starts.
fn small_chart(intervals: &[TypeFigures]) -> Html {
    let begun = |figures: &TypeFigures| figures.started + figures.retried;
    let max = intervals.iter().map(|figures| begun(figures).max(figures.failed)).max().unwrap_or(0);
    let width = 100.0 / intervals.len().max(1) as f64;
    let bar = |number: usize, count: u64, class: &str| {
        let height = count as f64 * 100.0 / max as f64;
        // A few failures in every interval must not look like an incident.
        let height = if class == "failed" { height } else { height.max(BAR_MIN) };
        let [x, y, width, height] = [number as f64 * width, 100.0 - height, width * 0.72, height]
            .map(|percent| format!("{percent:.1}%"));
        html! { @if count > 0 { rect class=(class) x=(x) y=(y) width=(width) height=(height) {} } }
    };
    html! {
        svg aria-hidden="true" {
            line x2="100%" y1="100%" y2="100%" {}
            @for (number, figures) in intervals.iter().enumerate() {
                (bar(number, begun(figures), "count")) (bar(number, figures.failed, "failed"))
            }
        }
    }
}

impl TypeTable<'_> {
    pub(super) fn draw(&self, rows: &[TypeStatistics]) -> Html {
        let (id, subject, heads) = match self.kind {
            SeriesKind::Workflow => {
                ("workflow-types", "Workflow type", ["Open", "Starts", "Failed", "p95"])
            }
            _ => ("activity-types", "Activity type", ["Queue p95", "Starts", "Failed", "p95"]),
        };
        html! {
            @if !rows.is_empty() {
                section id=(id) {
                    table.types {
                        thead {
                            tr {
                                th { (subject) } th.small-chart { "Starts and failures" }
                                @for head in heads { th.figure { (head) } }
                            }
                        }
                        tbody { @for row in rows { (self.row(row, heads)) } }
                    }
                }
            }
        }
    }

    /// The address of the runs behind a figure. `choices` has those of a workflow type and of an activity type.
    fn runs(&self, name: &str, choices: [RunChoice; 2]) -> Option<Address> {
        let times = self.intervals.times(0..self.intervals.count);
        let address = match self.kind {
            SeriesKind::Workflow => choices[0].address((self.namespace, name), &times),
            _ => choices[1].address((self.namespace, ""), &times).with("activity", name),
        };
        (name != OTHER_TYPES).then(|| address.with("range", self.range.name))
    }

    fn row(&self, row: &TypeStatistics, heads: [&str; 4]) -> Html {
        let (name, figures) = (row.name.as_str(), row.figures());
        let started = self.runs(name, [RunChoice::Started, RunChoice::AnyActivity]);
        let (page, first) = match self.kind {
            SeriesKind::Workflow => {
                let open = format!(
                    "WorkflowType = {} AND ExecutionStatus IN ('Running', 'Paused')",
                    quote(name)
                );
                let list = Address::within(self.namespace, &["workflows"]).with("query", &open);
                let link = (name != OTHER_TYPES)
                    .then(|| list.with("title", &format!("Open runs of {name}")));
                let page =
                    paths::workflow_type(self.namespace, name).with("range", self.range.name);
                (Some(page), Figure { text: row.open.map(text::number), link, ..Figure::default() })
            }
            _ => {
                let text = figures.wait_p95_seconds.map(took);
                (started.clone(), Figure { text, link: started.clone(), ..Figure::default() })
            }
        };
        let tone = |value: Option<f64>, notable, tone| match value >= Some(notable) {
            true => tone,
            false => "",
        };
        let starts = Figure {
            text: Some(text::number(figures.started)),
            link: started,
            change: row.starts_change.and_then(change_text),
            tones: ["", ""],
        };
        let failed = Figure {
            text: figures.failed_percent().map(percent_text),
            link: self.runs(name, [RunChoice::Failed, RunChoice::FailingActivity]),
            change: row.failed_points_change().and_then(points_text),
            tones: [figures.failed_percent(), row.failed_points_change()]
                .map(|percent| tone(percent, FAILED_PERCENT_NOTABLE, "fail")),
        };
        let p95 = Figure {
            text: figures.p95_seconds.map(took),
            link: self.runs(name, [RunChoice::Completed, RunChoice::SlowActivity]),
            change: row.p95_change().and_then(change_text),
            tones: ["", tone(row.p95_change(), SLOWDOWN_NOTABLE, "wait")],
        };
        html! {
            tr {
                td.lead {
                    @match page.filter(|_| name != OTHER_TYPES) {
                        Some(page) => a href=(page.get()) { (text::id(name)) },
                        None => (name),
                    }
                }
                td.small-chart { (small_chart(&row.intervals)) }
                @for (figure, head) in [first, starts, failed, p95].into_iter().zip(heads) { (figure.draw(head)) }
            }
        }
    }
}
