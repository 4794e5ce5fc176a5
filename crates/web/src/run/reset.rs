//! What a reset would do, worked out from the history.
//!
//! This mirrors `ResetState::begin` of the crate `execution`. `tests/page/test_retry.py` holds the two together.

use std::collections::{BTreeMap, HashMap};

use everspan_proto::enums::{ParentClosePolicy, WorkflowIdReusePolicy as Reuse};
use everspan_types::Time;

use super::lane::{Lane, LaneEnd, LaneKind, Lanes, ResetPoint};
use crate::pieces::{line::Sentence, text};

/// Most names in one line of a preview.
const NAMES_MAX: usize = 8;

/// What a reset does to one step or message, in the order of a preview.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ResetEffect {
    /// It failed or did not finish, and runs again.
    RunsAgain,
    /// It completed, and runs again all the same.
    RunsTwice,
    /// It began after the failure, so the new run may not come to it.
    FollowedFailure,
    /// A signal or an update that the new run gets again.
    ArrivesAgain,
    /// The new run waits for it. A timer keeps its time.
    GoesOn,
    /// A timer whose time has passed.
    FiresAtOnce,
    /// It ended after the run closed, so no run learns of its end.
    Lost,
    StaysFailed,
    KeepsResult,
}

/// Steps of a kind and a name, and how many there are of them.
pub(crate) type StepCounts = Vec<(LaneKind, String, usize)>;

/// A run as a reset finds it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResetBase<'b> {
    pub(crate) lanes: &'b Lanes,
    pub(crate) is_open: bool,
    /// Whether children still run, by the events that began them. Those that were not described are missing.
    pub(crate) children: &'b HashMap<i64, bool>,
    pub(crate) now: Time,
}

/// What becomes of a run's work if it is reset.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ResetPreview {
    pub(crate) effects: BTreeMap<ResetEffect, StepCounts>,
    /// Why the new run may do harm, fail or hang.
    pub(crate) warnings: Vec<Sentence>,
}

/// The last point at or before an event. Without an event, the last of all.
pub(crate) fn point(lanes: &Lanes, event: Option<i64>) -> Option<ResetPoint> {
    let mut points = lanes.points.iter().rev();
    let found = points.find(|point| event.is_none_or(|event| point.event <= event));
    found.or(lanes.points.first()).copied()
}

/// A step in a sentence: "ship", "child invoice-7".
pub(crate) fn step_name(kind: LaneKind, name: &str) -> Sentence {
    match kind {
        LaneKind::Activity | LaneKind::LocalActivity => Sentence::default().strong(name),
        _ => Sentence::new(format!("{} ", kind.name())).strong(name),
    }
}

/// Steps in a sentence: "reserve, charge ×3 and 2 more".
pub(crate) fn step_names(steps: &[(LaneKind, String, usize)]) -> Sentence {
    let (shown, others) = steps.split_at(steps.len().min(NAMES_MAX));
    let mut line = Sentence::default();
    for (n, (kind, name, count)) in shown.iter().enumerate() {
        line = line.plain(if n == 0 { "" } else { ", " }).and(step_name(*kind, name));
        if *count > 1 {
            line = line.plain(format!("\u{a0}×{}", text::number(*count)));
        }
    }
    match others.iter().map(|(.., count)| count).sum::<usize>() {
        0 => line,
        more => line.plain(format!(" and {} more", text::number(more))),
    }
}

/// Adds up steps of the same kind and name, in the order of their first.
pub(crate) fn counted<'s>(steps: impl Iterator<Item = (LaneKind, &'s str, usize)>) -> StepCounts {
    let (mut places, mut all) = (HashMap::new(), StepCounts::new());
    for (kind, name, count) in steps {
        let place = *places.entry((kind, name)).or_insert_with(|| {
            all.push((kind, name.to_owned(), 0));
            all.len() - 1
        });
        all[place].2 += count;
    }
    all
}

fn counted_lanes(lanes: &[&Lane]) -> StepCounts {
    counted(lanes.iter().map(|lane| (lane.kind, &*lane.name, 1)))
}

/// True if the close of its parent terminates or cancels a child.
pub(super) fn ends_with_parent(lane: &Lane) -> bool {
    lane.child.as_ref().is_some_and(|child| child.close != ParentClosePolicy::Abandon)
}

impl ResetBase<'_> {
    /// True if a workflow with a child's ID runs now.
    fn runs(&self, child: &Lane) -> bool {
        let expected = child.is_open() && (self.is_open || !ends_with_parent(child));
        self.children.get(&child.first).copied().unwrap_or(expected)
    }

    /// What a reset to `point` does to a lane. `failed` is the step that the run failed in.
    pub(super) fn effect(
        &self,
        lane: &Lane,
        point: i64,
        failed: Option<&Lane>,
    ) -> Option<ResetEffect> {
        use ResetEffect as E;
        if lane.is_message() {
            return (lane.first > point).then_some(E::ArrivesAgain);
        }
        let again = if lane.end == LaneEnd::Completed { E::RunsTwice } else { E::RunsAgain };
        let outcome = match lane.end {
            LaneEnd::Completed => Some(E::KeepsResult),
            LaneEnd::Failed => Some(E::StaysFailed),
            LaneEnd::Ended if lane.kind == LaneKind::Child => Some(E::StaysFailed),
            LaneEnd::Ended | LaneEnd::Open => None,
        };
        if lane.first > point {
            let follows = |failed: &Lane| (point..lane.first).contains(&failed.last);
            return Some(match lane.kind {
                _ if failed.is_some_and(follows) => E::FollowedFailure,
                LaneKind::Timer => E::RunsAgain,
                _ => again,
            });
        }
        if !lane.is_open() && lane.last < point {
            return outcome;
        }
        // It was under way at the point.
        match lane.kind {
            LaneKind::Activity if (1..point).contains(&lane.started_event) => Some(E::StaysFailed),
            LaneKind::Activity => Some(again),
            LaneKind::Timer if lane.due.is_some_and(|due| due <= self.now) => Some(E::FiresAtOnce),
            LaneKind::Timer => Some(E::GoesOn),
            // The reset takes over the ends of children, operations and outgoing signals.
            _ if !lane.is_open() => outcome,
            // One that still runs is about to be terminated or cancelled.
            LaneKind::Child if !self.is_open && ends_with_parent(lane) => Some(E::Lost),
            LaneKind::Child if !self.runs(lane) => Some(E::Lost),
            _ => Some(E::GoesOn),
        }
    }

    /// The effects of a reset with children named by their types, so that those of many runs add up.
    pub(crate) fn effects_by_type(
        &self,
        point: i64,
        failed: Option<&Lane>,
    ) -> BTreeMap<ResetEffect, StepCounts> {
        let mut all: BTreeMap<ResetEffect, Vec<_>> = BTreeMap::new();
        for lane in &self.lanes.all {
            if let Some(effect) = self.effect(lane, point, failed) {
                let name = lane.child.as_ref().map_or(&lane.name, |child| &child.workflow_type);
                all.entry(effect).or_default().push((lane.kind, &**name, 1));
            }
        }
        all.into_iter().map(|(effect, steps)| (effect, counted(steps.into_iter()))).collect()
    }

    /// How many names the completed steps have that a reset to `point` repeats. A loop adds none.
    pub(crate) fn repeated_names(&self, point: i64) -> usize {
        self.effects_by_type(point, None).get(&ResetEffect::RunsTwice).map_or(0, Vec::len)
    }

    /// Works out what a reset to `point` would do.
    pub(crate) fn preview(&self, point: i64, failed: Option<&Lane>) -> ResetPreview {
        let mut by_effect: BTreeMap<ResetEffect, Vec<&Lane>> = BTreeMap::new();
        for lane in &self.lanes.all {
            if let Some(effect) = self.effect(lane, point, failed) {
                by_effect.entry(effect).or_default().push(lane);
            }
        }
        ResetPreview {
            warnings: self.warnings(&by_effect, point, failed),
            effects: by_effect
                .iter()
                .map(|(effect, lanes)| (*effect, counted_lanes(lanes)))
                .collect(),
        }
    }

    fn warnings(
        &self,
        by_effect: &BTreeMap<ResetEffect, Vec<&Lane>>,
        point: i64,
        failed: Option<&Lane>,
    ) -> Vec<Sentence> {
        use ResetEffect as E;
        let mut warnings = Vec::new();
        let mut warn =
            |effects: &[E], is_meant: &dyn Fn(&Lane) -> bool, (before, after): (&str, &str)| {
                let lanes =
                    effects.iter().filter_map(|effect| by_effect.get(effect)).flatten().copied();
                let lanes: Vec<&Lane> = lanes.filter(|lane| is_meant(lane)).collect();
                if !lanes.is_empty() {
                    warnings.push(
                        Sentence::new(before).and(step_names(&counted_lanes(&lanes))).plain(after),
                    );
                }
            };
        warn(
            &[E::StaysFailed],
            &|lane| failed.is_some_and(|failed| failed.first == lane.first),
            (
                "This keeps the failure of ",
                ", so the new run fails again unless its code has changed.",
            ),
        );
        warn(
            &[E::FollowedFailure],
            // A step that timed out, or that is still open, may have taken effect too.
            &|lane| lane.kind != LaneKind::Timer,
            (
                "After the failure, the workflow ran ",
                ". If that undid earlier steps, go back to the first of them.",
            ),
        );
        warn(
            &[E::Lost],
            &|_| true,
            ("The new run never gets the result of ", ". If it waits for that, it waits forever."),
        );
        warn(
            &[E::GoesOn],
            &|lane| {
                !self.is_open && matches!(lane.kind, LaneKind::Operation | LaneKind::SentSignal)
            },
            ("The result of ", " is lost if it came after this run closed."),
        );
        warn(
            &[E::RunsAgain],
            &|lane| lane.kind == LaneKind::Child && lane.started.is_some(),
            (
                "The new run starts ",
                " from the beginning, which repeats the steps completed there.",
            ),
        );
        let again = [E::RunsAgain, E::RunsTwice];
        warn(
            &again,
            &|lane| lane.kind == LaneKind::Child && self.runs(lane),
            ("The new run cannot start ", " under the same ID while the earlier one runs."),
        );
        let is_refused = |lane: &Lane| match lane.child.as_ref().map(|child| child.reuse) {
            Some(Reuse::RejectDuplicate) => true,
            Some(Reuse::AllowDuplicateFailedOnly) => lane.end == LaneEnd::Completed,
            _ => false,
        };
        warn(
            &again,
            &is_refused,
            ("The ID reuse policy of ", " refuses a second start under the same ID."),
        );
        warnings.extend(self.lanes.cancel_event.map(|event| match event < point {
            true => Sentence::new("The request to cancel came earlier, so the new run has it too."),
            false => {
                Sentence::new("The request to cancel came later, so the new run does not get it.")
            }
        }));
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::lane::tests::{at, completed, fired, folded, scheduled, signal, task_done, timer},
        *,
    };

    #[test]
    fn a_reset_keeps_what_ended_before() {
        let lanes = folded(&[
            task_done(4, 0),
            scheduled(5, 0, "AuthorizeCard"),
            completed(7, 10, 5),
            task_done(10, 20),
            timer(11, 20, "cooling-off", 3_600),
            fired(12, 3_600_020, 11),
            task_done(15, 3_600_030),
            scheduled(16, 3_600_030, "ReserveStock"),
            signal(17, 4_000_000, "address-changed"),
        ]);
        let base =
            ResetBase { lanes: &lanes, is_open: true, children: &HashMap::new(), now: at(0) };
        let lines = |event| -> Vec<String> {
            let effects = base.preview(point(&lanes, event).unwrap().event, None).effects;
            effects
                .iter()
                .map(|(effect, steps)| format!("{effect:?} {}", step_names(steps).text()))
                .collect()
        };
        let signal = "ArrivesAgain signal address-changed";
        assert_eq!(
            lines(None),
            ["RunsAgain ReserveStock", signal, "KeepsResult AuthorizeCard, timer cooling-off"]
        );
        assert_eq!(
            lines(Some(2)),
            ["RunsAgain timer cooling-off, ReserveStock", "RunsTwice AuthorizeCard", signal]
        );
    }

    #[test]
    fn a_run_without_a_task_has_no_point() {
        assert_eq!(point(&Lanes::default(), None), None);
    }
}
