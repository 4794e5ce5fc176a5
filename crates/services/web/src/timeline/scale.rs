//! Maps times to positions. The scale is linear between folds, which are collapsed stretches of time.

use std::time::Duration;

use everspan_types::Time;

use super::{Timeline, group::Row};

/// Shortest period without events that the timeline may collapse.
const FOLD_MIN: Duration = Duration::from_secs(2);
/// Most periods without events that the timeline collapses. A run that waits more often gets a linear scale.
const FOLDS_MAX: usize = 6;
/// The timeline collapses a period with work in progress only if it exceeds this fraction of the run's duration, and
/// the run has more than [`MANY`] distinct times.
const BUSY: f64 = 0.9;
/// Number of distinct times in a timeline above which a stretch with work in progress may be collapsed.
const MANY: usize = 8;
/// Position of "now" for an open run, as a fraction of the width. The space after it shows planned events.
const NOW: f64 = 0.88;
/// Up to about this duration, a period's width on the timeline is proportional to its duration. Beyond that, the width
/// grows logarithmically.
const EVEN_MAX: Duration = Duration::from_millis(100);
/// Largest factor by which a period is widened on the timeline because it has many events.
const DETAIL_MAX: f64 = 4.0;

/// A period of time that is mapped linearly to one section of the timeline's width.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Stretch {
    pub(super) from: Time,
    pub(super) to: Time,
    /// The left edge, as a fraction of the timeline's width. `right` is the right edge.
    pub(super) left: f64,
    pub(super) right: f64,
    pub(super) is_fold: bool,
}

/// Maps the times of a run to horizontal positions.
#[derive(Debug)]
pub(super) struct Scale {
    pub(super) stretches: Vec<Stretch>,
    /// The position of the current time, as a fraction of the timeline's width; `None` for a closed run.
    pub(super) now: Option<f64>,
}

/// Divides `of` by `whole`; 0 if `whole` is zero.
pub(super) fn part(of: Duration, whole: Duration) -> f64 {
    if whole.is_zero() { 0.0 } else { of.as_secs_f64() / whole.as_secs_f64() }
}

impl Scale {
    pub(super) fn new(rows: &[Row], of: &Timeline<'_>) -> Self {
        let pieces = || rows.iter().flat_map(|row| row.pieces.iter().copied());
        let begin = of.steps.times.map_or(of.now, |(first, _)| first);
        let end = of.closed.unwrap_or(of.now).max(begin);
        let is_within = |time: &Time| *time > begin && *time < end;
        let mut instants: Vec<Time> =
            pieces().flat_map(|piece| <[Time; 2]>::from(piece.times())).filter(is_within).collect();
        instants.extend([begin, end]);
        instants.sort_unstable();
        instants.dedup();

        let whole = end.since(begin);
        let busy = merge_overlaps(
            pieces().filter(|piece| piece.is_busy()).map(super::group::Piece::times),
        );
        let may_fold = |&(from, to): &(Time, Time)| {
            let is_busy = || busy.iter().any(|(a, b)| *a < to && *b > from);
            let is_nearly_all = part(to.since(from), whole) > BUSY && instants.len() > MANY;
            of.folds && to.since(from) >= FOLD_MIN && (is_nearly_all || !is_busy())
        };
        let gaps = instants.windows(2).map(|pair| (pair[0], pair[1])).filter(may_fold);
        let folds = folded_gaps(gaps.collect(), whole);
        // Neighbours without a fold between them share a stretch, which gets room for what happens in it.
        let mut stretches: Vec<(Time, Time, bool, usize)> = Vec::new();
        for pair in instants.windows(2) {
            let (from, to) = (pair[0], pair[1]);
            let is_fold = folds.contains(&(from, to));
            match stretches.last_mut() {
                Some(last) if !is_fold && !last.2 => (last.1, last.3) = (to, last.3 + 1),
                _ => stretches.push((from, to, is_fold, 1)),
            }
        }
        let right = if of.closed.is_none() { NOW } else { 1.0 };
        let stretches = position_stretches(&stretches, right);
        Self { stretches, now: of.closed.is_none().then_some(NOW) }
    }

    /// The position of a time, as a fraction of the timeline's width.
    pub(super) fn position(&self, time: Time) -> f64 {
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

    /// The left and right edge of each period that the timeline collapses, from left to right.
    pub(super) fn folds(&self) -> impl Iterator<Item = (f64, f64)> {
        self.stretches.iter().filter(|s| s.is_fold).map(|s| (s.left, s.right))
    }
}

/// Picks the gaps to collapse: the longest ones, provided that each is longer than all the time that stays uncollapsed.
fn folded_gaps(mut gaps: Vec<(Time, Time)>, whole: Duration) -> Vec<(Time, Time)> {
    gaps.sort_by_key(|(from, to)| std::cmp::Reverse(to.since(*from)));
    let (mut rest, mut count) = (whole, 0);
    for (n, (from, to)) in gaps.iter().take(FOLDS_MAX).enumerate() {
        rest = rest.saturating_sub(to.since(*from));
        if to.since(*from) > rest {
            count = n + 1;
        }
    }
    gaps.truncate(count);
    gaps
}

/// Sorts time ranges, and merges those that overlap.
fn merge_overlaps(times: impl Iterator<Item = (Time, Time)>) -> Vec<(Time, Time)> {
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

/// Lays the periods of a timeline out from position 0 to `right`. A period is wider if it is longer, or if more happens
/// in it.
fn position_stretches(stretches: &[(Time, Time, bool, usize)], right: f64) -> Vec<Stretch> {
    let weight = |&(from, to, _, instants): &(Time, Time, bool, usize)| {
        part(to.since(from), EVEN_MAX).ln_1p() * (instants as f64).sqrt().min(DETAIL_MAX)
    };
    let all: f64 = stretches.iter().map(weight).sum();
    let mut at = 0.0;
    let position = |stretch: &(Time, Time, bool, usize)| {
        let (from, to, is_fold, _) = *stretch;
        let left = at;
        at += right * weight(stretch) / all;
        Stretch { from, to, left, right: at, is_fold }
    };
    stretches.iter().map(position).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::{
        super::group::{rows, tests::timeline},
        *,
    };
    use crate::run::step_labels::tests::{
        at, completed, fired, scheduled, started, steps_from_events, timer,
    };

    pub(in super::super) fn scale(
        events: &[everspan_proto::history::HistoryEvent],
        now: u64,
    ) -> Scale {
        let steps = steps_from_events(events);
        let timeline = timeline(&steps, at(now));
        Scale::new(&rows(&timeline).0, &timeline)
    }

    #[test]
    fn timeline_collapses_an_hour_without_activity() {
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
        assert!((0.25..0.5).contains(&(folds[0].1 - folds[0].0)), "{folds:?}");
        assert!(scale.position(at(6_000)) > 0.2, "what happened before has room");
    }

    #[test]
    fn timeline_gives_brief_activity_little_width_beside_long_wait() {
        let events = [
            scheduled(5, 0, "A"),
            started(6, 5, 5, 1),
            completed(7, 12, 5),
            timer(8, 17, "1", 86_400),
        ];
        let scale = scale(&events, 900_000);
        assert!(scale.position(at(17)) < 0.05, "{scale:?}");
    }

    #[test]
    fn timeline_does_not_collapse_running_activity() {
        let one = [scheduled(5, 0, "Pay"), started(6, 100, 5, 1)];
        assert_eq!(scale(&one, 600_000).folds().count(), 0);
    }

    #[test]
    fn timeline_positions_increase_and_stay_between_0_and_1() {
        let events = [
            scheduled(5, 0, "A"),
            completed(6, 10, 5),
            timer(7, 10, "t", 100),
            fired(8, 100_010, 7),
            timer(9, 100_010, "far", 1_000_000),
        ];
        let scale = scale(&events, 200_000);
        let positions = [0, 5, 10, 50_000, 100_010, 150_000, 200_000, 900_000_000];
        let positions: Vec<f64> = positions.into_iter().map(|ms| scale.position(at(ms))).collect();
        assert!(positions.is_sorted(), "{positions:?}");
        assert_eq!((positions[0], positions[7]), (0.0, 1.0));
        assert!((positions[6] - NOW).abs() < 1e-9);
    }
}
