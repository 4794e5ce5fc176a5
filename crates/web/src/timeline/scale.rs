//! From times to places. The scale is even between folds.

use std::time::Duration;

use everspan_types::Time;

use super::{Timeline, group::Row};
use crate::pieces::time;

/// Width of a fold, as a part of the whole.
const FOLD: f64 = 0.04;
/// Width of the last fold of an open run: what it waits for at this moment is there.
const FOLD_NOW: f64 = 0.16;
/// A stretch in which nothing happens folds if it is longer than this part of the whole.
const IDLE: f64 = 0.1;
/// The same while somebody works, if there is much else to see.
const BUSY: f64 = 0.9;
/// Number of other moments from which there is much else to see.
const MANY: usize = 8;
/// Place of "now", if the run is open: after it comes what is planned.
const NOW: f64 = 0.88;
/// Least distance of two labels on the axis.
const LABELS_APART: f64 = 0.085;
/// Steps between labels, in milliseconds.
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

/// A stretch of time with an even scale.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Stretch {
    from: Time,
    to: Time,
    /// Where it begins and ends, as parts of the whole.
    left: f64,
    right: f64,
    is_fold: bool,
}

/// A label on the axis.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Label {
    pub(super) at: f64,
    pub(super) text: String,
    /// Whether narrow pages can do without it.
    pub(super) is_fine: bool,
}

/// Places for the times of a run.
#[derive(Debug)]
pub(super) struct Scale {
    stretches: Vec<Stretch>,
    /// Place of "now", if the run is open.
    pub(super) now: Option<f64>,
}

/// The part that `of` is of `whole`.
fn part(of: Duration, whole: Duration) -> f64 {
    if whole.is_zero() { 0.0 } else { of.as_secs_f64() / whole.as_secs_f64() }
}

impl Scale {
    pub(super) fn new(rows: &[Row], of: &Timeline<'_>) -> Self {
        let pieces = || rows.iter().flat_map(|row| row.pieces.iter().copied());
        let begin = of.lanes.times.map_or(of.now, |(first, _)| first);
        let end = of.closed.unwrap_or(of.now).max(begin);
        let is_within = |time: &Time| *time > begin && *time < end;
        let mut moments: Vec<Time> =
            pieces().flat_map(|piece| <[Time; 2]>::from(piece.times())).filter(is_within).collect();
        moments.extend([begin, end]);
        moments.sort_unstable();
        moments.dedup();

        let whole = end.since(begin);
        let busy = merged(pieces().filter(|piece| piece.is_busy()).map(super::group::Piece::times));
        let folds = |from: Time, to: Time| {
            let part = part(to.since(from), whole);
            let is_busy = busy.iter().any(|(a, b)| *a < to && *b > from);
            of.folds
                && part > if is_busy { BUSY } else { IDLE }
                && (!is_busy || moments.len() > MANY)
        };
        // Neighbours without a fold between them share a stretch, which gets room for what happens in it.
        let mut stretches: Vec<(Time, Time, bool, usize)> = Vec::new();
        for pair in moments.windows(2) {
            let (from, to) = (pair[0], pair[1]);
            let is_fold = folds(from, to);
            match stretches.last_mut() {
                Some(last) if !is_fold && !last.2 => (last.1, last.3) = (to, last.3 + 1),
                _ => stretches.push((from, to, is_fold, 1)),
            }
        }
        let right = if of.closed.is_none() { NOW } else { 1.0 };
        let stretches = placed(&stretches, right, of.closed.is_none());
        Self { stretches, now: of.closed.is_none().then_some(NOW) }
    }

    /// The place of a time, as a part of the whole.
    pub(super) fn place(&self, time: Time) -> f64 {
        let Some(first) = self.stretches.first() else { return 0.0 };
        if time <= first.from {
            return first.left;
        }
        let within = self.stretches.iter().find(|stretch| time <= stretch.to);
        match (within, self.stretches.last()) {
            (Some(s), _) => {
                s.left + (s.right - s.left) * part(time.since(s.from), s.to.since(s.from))
            }
            // What is planned has the scale of the last stretch, as far as there is room.
            (None, Some(last)) => {
                let later = part(time.since(last.to), last.to.since(last.from));
                (last.right + (last.right - last.left) * later).min(1.0)
            }
            (None, None) => 1.0,
        }
    }

    /// The folds, from left to right.
    pub(super) fn folds(&self) -> impl Iterator<Item = (f64, f64)> {
        self.stretches.iter().filter(|s| s.is_fold).map(|s| (s.left, s.right))
    }

    /// The labels of the axis, from left to right.
    pub(super) fn labels(&self) -> Vec<Label> {
        let Some(first) = self.stretches.first() else { return Vec::new() };
        let text = |s: &Stretch| time::took(s.to.since(s.from));
        // These come before all others: the start, the folds, and now.
        let mut taken =
            vec![Label { at: first.left, text: time::clock(first.from), is_fine: false }];
        for fold in self.stretches.iter().filter(|s| s.is_fold) {
            let at = f64::midpoint(fold.left, fold.right);
            let is_now = self.now.is_some_and(|now| now - at < LABELS_APART * 0.8);
            if !is_now && taken.iter().all(|label| (label.at - at).abs() > LABELS_APART) {
                taken.push(Label { at, text: text(fold), is_fine: false });
            }
        }
        let mut n = 0;
        for stretch in self.stretches.iter().filter(|s| !s.is_fold) {
            for (at, text) in ticks(stretch, first.from) {
                let is_free =
                    |at: f64| taken.iter().all(|label| (label.at - at).abs() > LABELS_APART);
                if is_free(at) && at < 0.96 && self.now.is_none_or(|now| at < now - LABELS_APART) {
                    taken.push(Label { at, text, is_fine: n % 2 == 0 });
                    n += 1;
                }
            }
        }
        taken.sort_by(|a, b| a.at.total_cmp(&b.at));
        taken
    }
}

/// Times in which somebody works, without overlaps.
fn merged(times: impl Iterator<Item = (Time, Time)>) -> Vec<(Time, Time)> {
    let mut times: Vec<_> = times.collect();
    times.sort_unstable();
    let mut found: Vec<(Time, Time)> = Vec::new();
    for (from, to) in times {
        match found.last_mut() {
            Some(last) if from <= last.1 => last.1 = last.1.max(to),
            _ => found.push((from, to)),
        }
    }
    found
}

/// Gives each stretch its place: folds have one width, and the others share the rest.
fn placed(stretches: &[(Time, Time, bool, usize)], right: f64, is_open: bool) -> Vec<Stretch> {
    // A stretch in which more happens gets more room, but not so much more.
    let weight = |n: usize| (n as f64).sqrt();
    let last = stretches.last().map(|last| last.1).filter(|_| is_open);
    let fold = |to: Time| if Some(to) == last { FOLD_NOW } else { FOLD };
    let folds: f64 = stretches.iter().filter(|s| s.2).map(|s| fold(s.1)).sum();
    let all: f64 = stretches.iter().filter(|s| !s.2).map(|s| weight(s.3)).sum();
    let room = right - folds;
    let mut at = 0.0;
    let place = |&(from, to, is_fold, n): &(Time, Time, bool, usize)| {
        let width = match () {
            () if all == 0.0 => right * fold(to) / folds,
            () if is_fold => fold(to),
            () => room * weight(n) / all,
        };
        let left = at;
        at += width;
        Stretch { from, to, left, right: at, is_fold }
    };
    stretches.iter().map(place).collect()
}

/// Labels of a stretch: times of day, or the time since the start if it begins there and is short.
fn ticks(stretch: &Stretch, start: Time) -> Vec<(f64, String)> {
    let long = stretch.to.since(stretch.from);
    let width = stretch.right - stretch.left;
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let apart = long.as_secs_f64() * 1_000.0 * LABELS_APART / width.max(f64::EPSILON);
    let Some(step) = STEPS.into_iter().find(|step| *step as f64 >= apart) else {
        return Vec::new();
    };
    let is_short = long < Duration::from_secs(60) && stretch.from == start;
    if step < 1_000 && !is_short {
        return vec![(stretch.left, time::clock(stretch.from))];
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
            let place = stretch.left + width * part(when.since(stretch.from), long);
            let text = match step {
                _ if is_short => format!("+{}", since(Duration::from_millis(at - zero))),
                ..60_000 => time::clock(when),
                60_000..86_400_000 => time::clock_min(when),
                _ => time::day(when),
            };
            (place, text)
        })
        .collect()
}

/// A round time since the start: "3 s", "250 ms".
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
    use super::{
        super::group::{rows, tests::timeline},
        *,
    };
    use crate::run::lane::tests::{at, completed, fired, folded, scheduled, started, timer};

    fn scale(events: &[everspan_proto::history::HistoryEvent], now: u64) -> Scale {
        let lanes = folded(events);
        let timeline = timeline(&lanes, at(now));
        Scale::new(&rows(&timeline).0, &timeline)
    }

    #[test]
    fn an_hour_in_which_nothing_happens_folds() {
        let scale = scale(
            &[
                scheduled(5, 0, "Pay"),
                started(6, 100, 5, 1),
                completed(7, 6_000, 5),
                timer(8, 6_000, "cooling-off", 3_600),
                fired(9, 3_606_000, 8),
                scheduled(10, 3_606_000, "Pack"),
                started(11, 3_606_100, 10, 1),
                completed(12, 3_610_000, 10),
            ],
            3_612_000,
        );
        let folds: Vec<_> = scale.folds().collect();
        assert_eq!(folds.len(), 1);
        assert!((folds[0].1 - folds[0].0 - FOLD).abs() < 1e-9);
        assert!(scale.place(at(6_000)) > 0.3, "what happened before has room");
        let texts: Vec<String> = scale.labels().into_iter().map(|label| label.text).collect();
        assert_eq!(texts[0], "09:02:11");
        assert!(
            texts.contains(&"1 h".to_owned()) && texts.contains(&"+4 s".to_owned()),
            "{texts:?}"
        );
    }

    #[test]
    fn work_does_not_fold() {
        let one = [scheduled(5, 0, "Pay"), started(6, 100, 5, 1)];
        assert_eq!(scale(&one, 600_000).folds().count(), 0);
    }

    #[test]
    fn places_ascend_and_stay_within() {
        let events = [
            scheduled(5, 0, "A"),
            completed(6, 10, 5),
            timer(7, 10, "t", 100),
            fired(8, 100_010, 7),
            timer(9, 100_010, "far", 1_000_000),
        ];
        let scale = scale(&events, 200_000);
        let places = [0, 5, 10, 50_000, 100_010, 150_000, 200_000, 900_000_000];
        let places: Vec<f64> = places.into_iter().map(|ms| scale.place(at(ms))).collect();
        assert!(places.is_sorted(), "{places:?}");
        assert_eq!((places[0], places[7]), (0.0, 1.0));
        assert!((places[6] - NOW).abs() < 1e-9);
    }

    #[test]
    fn labels_keep_apart() {
        for now in [3, 900, 61_000, 4_000_000, 90_000_000, 9_000_000_000] {
            let events = [scheduled(5, 0, "A"), started(6, 1, 5, 1), completed(7, now - 1, 5)];
            let labels = scale(&events, now).labels();
            assert!(
                labels.windows(2).all(|pair| pair[1].at - pair[0].at > LABELS_APART),
                "{labels:?}"
            );
            assert!(now < 900 || labels.len() > 2, "{now} {labels:?}");
        }
    }
}
