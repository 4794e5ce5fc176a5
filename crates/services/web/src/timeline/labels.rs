//! Lays out the axis labels for a given width, without overlap.

use std::time::Duration;

use everspan_types::Time;

use super::scale::{Scale, Stretch, part};
use crate::pieces::time::{self, LocalTime};

/// Width of a character in pixels: that of a digit in the widest of the usual system fonts.
const CHARACTER: f64 = 7.7;
/// Least space between two labels, in pixels.
const SPACE: f64 = 10.0;
/// Minimum distance between two ticks, in pixels, so that a time of day fits between them.
const TICKS_APART: f64 = 8.0 * CHARACTER + SPACE + 1.0;
/// The possible intervals between two labels on the timeline's axis, in milliseconds.
const STEPS: [u64; 24] = [
    1,
    2,
    5,
    10,
    20,
    50,
    100,
    200,
    500,
    1_000,
    2_000,
    5_000,
    10_000,
    30_000,
    60_000,
    300_000,
    900_000,
    1_800_000,
    3_600_000,
    10_800_000,
    21_600_000,
    86_400_000,
    604_800_000,
    2_592_000_000,
];

/// A label on the axis. The one at position 0 is left-aligned, and the others are centred on their position.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Label {
    pub(super) at: f64,
    pub(super) text: String,
    /// The time to format in the browser, if the label's text depends on the user's time zone.
    pub(super) time: Option<LocalTime>,
    pub(super) is_now: bool,
}

impl Label {
    fn of_text(at: f64, text: &str) -> Self {
        Self { at, text: text.to_owned(), time: None, is_now: false }
    }

    fn of_time(at: f64, time: LocalTime) -> Self {
        Self { at, text: time.in_utc(), time: Some(time), is_now: false }
    }

    /// The label's left and right edge on an axis of this width, in pixels.
    fn extent(&self, width: f64) -> (f64, f64) {
        let long = self.text.chars().count() as f64 * CHARACTER;
        let left = if self.at == 0.0 { 0.0 } else { self.at * width - long / 2.0 };
        (left, left + long)
    }
}

/// The labels for an axis of at least `width` pixels, from left to right.
pub(super) fn labels(scale: &Scale, width: f64) -> Vec<Label> {
    let Some(first) = scale.stretches.first() else { return Vec::new() };
    let mut taken: Vec<Label> = Vec::new();
    let mut add = |label: Label| {
        let (left, right) = label.extent(width);
        let mut others = taken.iter().map(|other| other.extent(width));
        let is_free = others.all(|(from, to)| right + SPACE <= from || to + SPACE <= left);
        let fits = is_free && left >= 0.0 && right <= width;
        if fits {
            taken.push(label);
        }
        fits
    };
    // The most important come first: now, the start, and the folds from the longest down.
    if let Some(now) = scale.now {
        add(Label { is_now: true, ..Label::of_text(now, "now") });
    }
    add(Label::of_time(0.0, time::clock(first.from)));
    let mut folds: Vec<&Stretch> = scale.stretches.iter().filter(|s| s.is_fold).collect();
    folds.sort_by_key(|fold| std::cmp::Reverse(fold.to.since(fold.from)));
    for fold in folds {
        let text = time::took(fold.to.since(fold.from));
        for within in [0.5, 0.65, 0.35, 0.8, 0.2] {
            if add(Label::of_text(fold.left + (fold.right - fold.left) * within, &text)) {
                break;
            }
        }
    }
    for stretch in scale.stretches.iter().filter(|s| !s.is_fold) {
        for label in ticks(stretch, first.from, TICKS_APART / width) {
            add(label);
        }
    }
    taken.sort_by(|a, b| a.at.total_cmp(&b.at));
    taken
}

/// Builds the tick labels for one linear section of the timeline's axis: times of day, or elapsed times if the section
/// is short and begins at the run's start. `apart` is their minimum distance, as a fraction of the timeline's width.
fn ticks(stretch: &Stretch, start: Time, apart: f64) -> Vec<Label> {
    let long = stretch.to.since(stretch.from);
    let width = stretch.right - stretch.left;
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let step_min = long.as_secs_f64() * 1_000.0 * apart / width.max(f64::EPSILON);
    let Some(step) = STEPS.into_iter().find(|step| *step as f64 >= step_min) else {
        return Vec::new();
    };
    let is_short = long < Duration::from_secs(60) && stretch.from == start;
    if step < 1_000 && !is_short {
        return vec![Label::of_time(stretch.left, time::clock(stretch.from))];
    }
    // Times of day are round; times since the start count from there.
    let zero = if is_short { start.as_nanos() / 1_000_000 } else { 0 };
    let from = stretch.from.as_nanos() / 1_000_000 - zero;
    let first = from.next_multiple_of(step).max(if is_short { step } else { 0 });
    let at = |n: u64| zero + first + n * step;
    let count = (ms(long) / step).min(12);
    (0..=count)
        .map(at)
        .filter(|at| *at <= stretch.to.as_nanos() / 1_000_000)
        .map(|at| {
            let when = Time::from_millis(at);
            let position = stretch.left + width * part(when.since(stretch.from), long);
            if is_short {
                return Label::of_text(
                    position,
                    &format!("+{}", since(Duration::from_millis(at - zero))),
                );
            }
            let time = match step {
                ..60_000 => time::clock(when),
                60_000..86_400_000 => time::clock_min(when),
                _ => time::day(when),
            };
            Label::of_time(position, time)
        })
        .collect()
}

/// Formats an elapsed time for a tick: "3 s", "250 ms".
fn since(duration: Duration) -> String {
    if duration.subsec_millis() == 0 {
        format!("{} s", duration.as_secs())
    } else if duration.as_secs() > 0 {
        format!("{:.1} s", duration.as_secs_f64())
    } else {
        format!("{} ms", duration.as_millis())
    }
}

#[cfg(test)]
mod tests {
    use super::{super::scale::tests::scale, *};
    use crate::run::step_labels::tests::{completed, scheduled, started, timer};

    #[test]
    fn axis_labels_do_not_overlap_at_any_width() {
        for worked in [3, 17, 900, 61_000, 4_000_000, 90_000_000] {
            for waited in [1, 2_500, 900_000, 9_000_000_000] {
                let events = [
                    scheduled(5, 0, "A"),
                    started(6, 1, 5, 1),
                    completed(7, worked, 5),
                    timer(8, worked, "1", 90_000_000),
                ];
                for width in [280.0, 480.0, 700.0] {
                    let labels = labels(&scale(&events, worked + waited), width);
                    let is_apart =
                        |pair: &[Label]| pair[0].extent(width).1 < pair[1].extent(width).0;
                    assert!(labels.windows(2).all(is_apart), "{width} {labels:?}");
                    assert_eq!(labels[0].text, "09:02:11");
                    assert!(labels.iter().any(|label| label.is_now), "{labels:?}");
                }
            }
        }
    }
}
