//! What a reset would do, worked out from the history.
//!
//! This mirrors `ResetState::begin` of the crate `execution`. `tests/page/test_retry.py` checks that the two agree.

mod retry;
mod target;
pub mod undo;
mod warning;

use std::collections::{BTreeMap, HashMap};

use everspan_proto::{enums::ParentClosePolicy, workflow::PendingActivityInfo};
use everspan_types::Time;

pub use self::{
    retry::{FailedStep, RetryPlan, is_failed, is_retryable, retryable_statuses},
    target::{ResetTargetError, build_point},
    warning::{ResetWarning, UNDONE_STEPS_ADVICE, WarningSubject},
};
pub use crate::task_search::TaskSearch;
use crate::{
    fold::RunSteps,
    step::{RunStep, StepEnd, StepKind},
};

/// Most children of a run that a preview describes. It expects of the others what their close policy says.
const CHILDREN_MAX: usize = 50;

/// What a reset does to one step or message, in the order of a preview.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResetEffect {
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
    /// A child that ended after the run closed. The new run gets its outcome.
    EndedSince,
    StaysFailed,
    KeepsResult,
}

/// Steps of a kind and a name, and how many there are of them.
pub type StepCounts = Vec<(StepKind, String, usize)>;

/// A run as a reset finds it.
#[derive(Clone, Copy, Debug)]
pub struct ResetBase<'b> {
    pub steps: &'b RunSteps,
    pub is_open: bool,
    /// Whether children still run, by the events that began them. Those that were not described are missing.
    pub children: &'b HashMap<i64, bool>,
    /// From the run's description. The history does not show whether a worker took an open activity.
    pub pending: &'b [PendingActivityInfo],
    pub now: Time,
}

/// The last point at or before an event, or the last of all. If there is none, the first workflow task.
pub fn point(steps: &RunSteps, event: Option<i64>) -> Option<i64> {
    let found = steps.points.iter().rfind(|point| event.is_none_or(|event| **point <= event));
    found.copied().or(steps.first_and_last_task().map(|(first, _)| first))
}

/// Adds up steps of the same kind and name, in the order of their first.
pub fn count_steps<'s>(steps: impl Iterator<Item = (StepKind, &'s str, usize)>) -> StepCounts {
    let (mut positions, mut all) = (HashMap::new(), StepCounts::new());
    for (kind, name, count) in steps {
        let position = *positions.entry((kind, name)).or_insert_with(|| {
            all.push((kind, name.to_owned(), 0));
            all.len() - 1
        });
        all[position].2 += count;
    }
    all
}

/// The children that may run although the history does not show it: the events that began them, their namespaces and
/// their IDs. `own` is the run's namespace.
pub fn unfinished_children(steps: &RunSteps, own: &str) -> Vec<(i64, String, String)> {
    let children = steps.all.iter().rev().filter(|step| step.kind == StepKind::Child);
    let unfinished = children.filter(|step| step.end() != StepEnd::Completed).take(CHILDREN_MAX);
    unfinished
        .map(|step| (step.first, steps.child_namespace(step.first, own), step.id.to_string()))
        .collect()
}

/// True if the close of its parent terminates or cancels a child.
fn ends_with_parent(step: &RunStep) -> bool {
    step.child.as_ref().is_some_and(|child| child.close != ParentClosePolicy::Abandon)
}

impl ResetBase<'_> {
    /// True if a workflow with a child's ID runs now.
    fn runs(&self, child: &RunStep) -> bool {
        let expected = child.is_open() && (self.is_open || !ends_with_parent(child));
        self.children.get(&child.first).copied().unwrap_or(expected)
    }

    /// What a reset to `point` does to a step. `failed` is the step that the run failed in.
    pub fn effect(
        &self,
        step: &RunStep,
        point: i64,
        failed: Option<&RunStep>,
    ) -> Option<ResetEffect> {
        use ResetEffect as E;
        if step.is_message() {
            return (step.first >= point).then_some(E::ArrivesAgain);
        }
        let again = if step.end() == StepEnd::Completed { E::RunsTwice } else { E::RunsAgain };
        let outcome = match step.end() {
            StepEnd::Completed => Some(E::KeepsResult),
            StepEnd::Failed => Some(E::StaysFailed),
            StepEnd::Ended if step.kind == StepKind::Child => Some(E::StaysFailed),
            StepEnd::Ended | StepEnd::Open => None,
        };
        if step.first > point {
            let follows = |failed: &RunStep| (point..step.first).contains(&failed.last);
            return Some(match step.kind {
                _ if failed.is_some_and(follows) => E::FollowedFailure,
                StepKind::Timer => E::RunsAgain,
                _ => again,
            });
        }
        if !step.is_open() && step.last < point {
            return outcome;
        }
        // It was under way at the point.
        match step.kind {
            StepKind::Activity if (1..point).contains(&step.started_event) => Some(E::StaysFailed),
            StepKind::Activity if (1..point).contains(&step.cancel_event) => Some(E::StaysFailed),
            StepKind::Activity => Some(again),
            StepKind::Timer if step.fire_time().is_some_and(|due| due <= self.now) => {
                Some(E::FiresAtOnce)
            }
            StepKind::Timer => Some(E::GoesOn),
            // The reset takes over the ends of children, operations and outgoing signals.
            _ if !step.is_open() => outcome,
            // One that still runs is about to be terminated or cancelled.
            StepKind::Child if !self.is_open && ends_with_parent(step) => Some(E::EndedSince),
            StepKind::Child if !self.runs(step) => Some(E::EndedSince),
            _ => Some(E::GoesOn),
        }
    }

    /// The steps that a reset to `point` affects, by their effects.
    pub fn effects(
        &self,
        point: i64,
        failed: Option<&RunStep>,
    ) -> BTreeMap<ResetEffect, StepCounts> {
        self.effects_by(point, failed, |step| &step.name)
    }

    /// The effects of a reset with children named by their types, so that those of many runs add up.
    pub fn effects_by_type(
        &self,
        point: i64,
        failed: Option<&RunStep>,
    ) -> BTreeMap<ResetEffect, StepCounts> {
        self.effects_by(point, failed, |step| step.type_name.as_ref().unwrap_or(&step.name))
    }

    fn effects_by(
        &self,
        point: i64,
        failed: Option<&RunStep>,
        name: fn(&RunStep) -> &str,
    ) -> BTreeMap<ResetEffect, StepCounts> {
        let mut all: BTreeMap<ResetEffect, Vec<_>> = BTreeMap::new();
        for step in &self.steps.all {
            if let Some(effect) = self.effect(step, point, failed) {
                all.entry(effect).or_default().push((step.kind, name(step), 1));
            }
        }
        all.into_iter().map(|(effect, steps)| (effect, count_steps(steps.into_iter()))).collect()
    }

    /// How many names the completed steps have that a reset to `point` repeats. A loop adds none.
    pub fn repeated_names(&self, point: i64) -> usize {
        self.effects_by_type(point, None).get(&ResetEffect::RunsTwice).map_or(0, Vec::len)
    }
}
