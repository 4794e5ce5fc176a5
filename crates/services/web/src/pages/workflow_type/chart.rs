//! Charts over time. Positions are percentages, so the server draws without knowing the width.

use std::time::Duration;

use everspan_types::{Time, statistics::Intervals};
use maud::{Html, html};

use crate::{
    pieces::{text, time},
    trends::Percentiles,
};

/// The width of a chart's bar, as a fraction of the width of its time interval.
const BAR: f64 = 0.72;
/// Least height of a bar, in percent.
const BAR_MIN: f64 = 2.0;
/// Round durations in seconds, from which the label at the middle of a chart's duration axis is chosen. Longer labels
/// are whole days.
const ROUND_SECONDS: [f64; 28] = [
    0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0, 60.0,
    120.0, 300.0, 600.0, 900.0, 1_800.0, 3_600.0, 7_200.0, 10_800.0, 21_600.0, 43_200.0, 86_400.0,
    172_800.0,
];

/// The data point of one time interval that has runs.
pub(super) struct ChartPoint<V> {
    pub(super) interval: usize,
    pub(super) value: V,
    /// The value as tooltip text.
    pub(super) words: String,
    /// The URL of the list of the interval's runs.
    pub(super) to: String,
}

/// The time axis and label of one chart.
#[derive(Clone, Copy)]
pub(super) struct Chart<'c> {
    pub(super) intervals: &'c Intervals,
    pub(super) label: &'c str,
}

pub(in crate::pages) fn took(seconds: f64) -> String {
    time::took(Duration::try_from_secs_f64(seconds).unwrap_or_default())
}

/// Formats the start of an interval. Intervals of whole days are labelled in UTC, whatever the user's time zone.
pub(super) fn boundary(at: Time, step: Duration) -> Html {
    match step.as_secs() {
        86_400.. => html! { (time::date(at).in_utc()) },
        _ => html! { (time::day_and_minute(at)) },
    }
}

fn percent(value: f64) -> String {
    format!("{value:.2}%")
}

/// The least round number that is at least half of `max`.
fn round_half(max: usize) -> usize {
    let rounds = (0..10).flat_map(|power| [1, 2, 3, 4, 5].map(|digit| digit * 10usize.pow(power)));
    rounds.into_iter().find(|half| half * 2 >= max).unwrap_or(max)
}

impl Chart<'_> {
    fn x(&self, intervals: f64) -> String {
        percent(intervals * 100.0 / self.intervals.count as f64)
    }

    /// Draws a bar chart of counts. The CSS `class` gives the bars' colour.
    pub(super) fn bars(&self, points: &[ChartPoint<usize>], class: &str) -> Html {
        let half = round_half(points.iter().map(|point| point.value).max().unwrap_or(0));
        let bar = |point: &ChartPoint<usize>| {
            let height = (point.value as f64 * 50.0 / half as f64).max(BAR_MIN);
            let x = self.x(point.interval as f64 + (1.0 - BAR) / 2.0);
            let (y, height) = (percent(100.0 - height), percent(height));
            self.link(
                point,
                html! { rect class=(class) x=(x) y=(y) width=(self.x(BAR)) height=(height) {} },
            )
        };
        self.frame(
            [2 * half, half].map(text::number),
            html! { @for point in points { (bar(point)) } },
        )
    }

    /// Draws a chart of durations, with a dot for each median and a ring for each 95th percentile. Lines join
    /// neighbours.
    pub(super) fn durations(&self, points: &[ChartPoint<Percentiles>]) -> Html {
        let max = points.iter().map(|point| point.value.p95).fold(0.0, f64::max);
        let round = ROUND_SECONDS.into_iter().find(|half| half * 2.0 >= max);
        let half = round.unwrap_or_else(|| (max / 2.0 / 86_400.0).ceil() * 86_400.0);
        let x = |point: &ChartPoint<Percentiles>| self.x(point.interval as f64 + 0.5);
        let y = |seconds: f64| percent(100.0 - seconds * 50.0 / half);
        let marks = html! {
            @for pair in points.windows(2).filter(|pair| pair[0].interval + 1 == pair[1].interval) {
                @let (a, b) = (&pair[0], &pair[1]);
                line.p95 x1=(x(a)) y1=(y(a.value.p95)) x2=(x(b)) y2=(y(b.value.p95)) {}
                line.median x1=(x(a)) y1=(y(a.value.median)) x2=(x(b)) y2=(y(b.value.median)) {}
            }
            @for point in points {
                (self.link(point, html! {
                    circle.p95 cx=(x(point)) cy=(y(point.value.p95)) r="4" {}
                    circle.median cx=(x(point)) cy=(y(point.value.median)) r="2.5" {}
                }))
            }
        };
        self.frame([2.0 * half, half].map(took), marks)
    }

    /// Wraps a chart point's SVG shapes in a link to its runs. The link covers the chart's full height.
    fn link<V>(&self, point: &ChartPoint<V>, marks: Html) -> Html {
        let Intervals { step, .. } = *self.intervals;
        let from = boundary(self.intervals.start(point.interval), step);
        html! {
            a href=(point.to) {
                title { (time::exactly(step)) " from " (from) ": " (point.words) }
                rect.reach x=(self.x(point.interval as f64)) width=(self.x(1.0)) height="100%" {}
                (marks)
            }
        }
    }

    fn frame(&self, [top, middle]: [String; 2], marks: Html) -> Html {
        let Intervals { step, count, .. } = *self.intervals;
        html! {
            div.chart {
                p aria-hidden="true" { span { (top) } span { (middle) } span { "0" } }
                svg role="group" aria-label=(self.label) {
                    @for y in ["0", "50%", "100%"] { line.rule x2="100%" y1=(y) y2=(y) {} }
                    (marks)
                }
                p aria-hidden="true" {
                    @for number in [0, count / 2, count] {
                        span { (boundary(self.intervals.start(number), step)) }
                    }
                }
            }
        }
    }
}
