//! Draws the timeline's rows and axis as SVG. Each row draws its part of the frame, and the parts join.

use maud::{Html, html};

use super::{
    group::{Piece, Row},
    labels::labels,
    scale::Scale,
};

/// The variants of the timeline's axis labels, each with the least width in pixels at which the style sheet shows it.
const AXES: [(&str, f64); 3] = [("narrow", 280.0), ("medium", 480.0), ("broad", 700.0)];
/// Space after a collapsed period of time, as a fraction of the timeline's width. It keeps two such periods apart.
const SEAM: f64 = 0.003;
/// Minimum width of a bar, as a fraction of the timeline's width.
const BAR_MIN: f64 = 0.004;
/// Number of bars, lines and dots in a timeline row above which neighbours that nearly touch are merged.
const PIECES_MAX: usize = 100;
/// Largest gap between two shapes of a timeline row that are merged, as a fraction of its width: about a pixel.
const GAP: f64 = 0.001;

/// Formats a fraction as an SVG percentage.
fn percent(part: f64) -> String {
    let text = format!("{:.2}", part * 100.0);
    format!("{}%", text.trim_end_matches('0').trim_end_matches('.'))
}

pub(super) fn axis(scale: &Scale) -> Html {
    html! {
        li.axis {
            span {}
            div.ruler {
                svg.lane aria-hidden="true" {
                    @for (class, width) in AXES {
                        g class=(class) {
                            @for label in labels(scale, width) {
                                @let anchor = if label.at == 0.0 { "start" } else { "middle" };
                                text.now[label.is_now] x=(percent(label.at)) y="18" text-anchor=(anchor)
                                    data-time=[label.time.map(|time| time.epoch_ms())]
                                    data-format=[label.time.map(|time| time.format)] {
                                    (label.text)
                                }
                            }
                        }
                    }
                }
            }
            span {}
        }
    }
}

/// Draws a row. `is_member` indents it below an expanded one.
pub(super) fn row(row: &Row, scale: &Scale, to: &str, is_open: bool, is_member: bool) -> Html {
    let (took, tone) = &row.took;
    html! {
        li class=[is_member.then_some("member")] {
            a href=(to) title={ (row.name) ": " (row.what) } data-swap aria-expanded=(is_open) {
                (row.mark.silent()) b { (row.name) } span.soft { (row.what) }
            }
            svg.lane aria-hidden="true" {
                @for (from, to) in scale.folds() {
                    rect.fold x=(percent(from)) y="0" width=(percent((to - from - SEAM).max(0.0))) height="32" {}
                }
                @if let Some(now) = scale.now {
                    line.here x1=(percent(now)) x2=(percent(now)) y1="0" y2="32" {}
                }
                @for shape in shapes(&row.pieces, scale) { (shape.draw()) }
            }
            span class={ "n " (tone.class()) } { (took) }
        }
    }
}

/// A bar, line or dot in a timeline row, with its start and end as fractions of the timeline's width.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Shape {
    piece: Piece,
    from: f64,
    to: f64,
}

fn shapes(pieces: &[Piece], scale: &Scale) -> Vec<Shape> {
    let shape = |piece: &Piece| {
        let (from, to) = piece.times();
        Shape { piece: *piece, from: scale.position(from), to: scale.position(to) }
    };
    let mut all: Vec<Shape> = pieces.iter().map(shape).collect();
    if all.len() <= PIECES_MAX {
        return all;
    }
    // Thousands of bars are narrower than a pixel. Failures are drawn last, so that none hides.
    let order = |shape: &Shape| matches!(shape.piece, Piece::Failed(..));
    all.sort_by(|a, b| order(a).cmp(&order(b)).then(a.from.total_cmp(&b.from)));
    let mut drawn: Vec<Shape> = Vec::new();
    for shape in all.into_iter().filter(|s| !matches!(s.piece, Piece::Queued(..))) {
        let is_same = |last: &Shape| {
            std::mem::discriminant(&last.piece) == std::mem::discriminant(&shape.piece)
                && shape.from <= last.to.max(last.from + BAR_MIN) + GAP
        };
        match drawn.last_mut() {
            Some(last) if is_same(last) => last.to = last.to.max(shape.to),
            _ => drawn.push(shape),
        }
    }
    drawn
}

impl Shape {
    fn draw(&self) -> Html {
        let bar = |class: &str, radius: &str| {
            let width = percent((self.to - self.from).max(BAR_MIN));
            html! {
                rect class=(class) x=(percent(self.from)) y="10" width=(width) height="12" rx=(radius) {}
            }
        };
        let line = |class: &str| {
            let (x1, x2) = (percent(self.from), percent(self.to));
            html! { line class=(class) x1=(x1) x2=(x2) y1="16" y2="16" {} }
        };
        let dot = |class: &str, position: f64, r: &str| {
            html! { circle class=(class) cx=(percent(position)) cy="16" r=(r) {} }
        };
        let is_wide = self.to - self.from > BAR_MIN;
        match self.piece {
            Piece::Work(..) => bar("past", "3"),
            Piece::Works(..) => bar("past on", "3"),
            Piece::Tries(..) if is_wide => bar("try past", "3"),
            Piece::Queued(..) if is_wide => line("timer"),
            Piece::Tries(..) | Piece::Queued(..) => Html::default(),
            Piece::Failed(..) => bar("try", "1"),
            Piece::Rest(..) => line("rest"),
            Piece::NextTry(_) => bar("next-try", "2"),
            Piece::Child(..) => bar("child", "3"),
            Piece::ChildRuns(..) => bar("child on", "3"),
            Piece::Held(..) => bar("held", "3"),
            Piece::Timer(_, _, true) => {
                html! { (line("timer on")) (dot("dot on", self.from, "3")) }
            }
            Piece::Timer(_, _, false) => html! {
                (line("timer")) (dot("dot", self.from, "3")) (dot("dot", self.to, "3"))
            },
            Piece::Message(_) => dot("signal", self.from, "4.5"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        run::step_labels::tests::{at, completed, scheduled, started, steps_from_events},
        timeline::{Timeline, group::tests::timeline},
    };

    #[test]
    fn timeline_positions_are_formatted_as_short_percentages() {
        assert_eq!([percent(0.0), percent(0.5), percent(0.123_456)], ["0%", "50%", "12.35%"]);
    }

    #[test]
    fn timeline_html_stays_small_for_thousands_of_activities() {
        let mut events = Vec::new();
        for n in 0..5_000_i64 {
            let ms = n.unsigned_abs() * 10;
            events.push(scheduled(5 + 3 * n, ms, "ProcessPage"));
            events.push(started(6 + 3 * n, ms + 1, 5 + 3 * n, 1));
            events.push(completed(7 + 3 * n, ms + 9, 5 + 3 * n));
        }
        let steps = steps_from_events(&events);
        let drawn = timeline(&steps, at(50_000))
            .draw(|_| "/ui/x".into(), |_| Html::default())
            .into_string();
        assert!(drawn.contains("activity, 5,000 times"));
        assert!(drawn.len() < 6_000, "{}", drawn.len());
    }

    #[test]
    fn timeline_escapes_html_in_step_names() {
        let steps = steps_from_events(&[scheduled(5, 0, "<script>alert(1)</script>")]);
        let closed = Timeline { closed: Some(at(1)), ..timeline(&steps, at(1)) };
        let drawn = closed.draw(|_| "/ui/x".into(), |_| Html::default()).into_string();
        assert!(drawn.contains("&lt;script&gt;") && !drawn.contains("<script"), "{drawn}");
        assert!(!drawn.contains("now"), "a closed run has no now");
    }
}
