//! Finds the step that a run failed in, and the point from which a reset runs that step again.
//!
//! If a codec encodes failures, the server cannot tell that an error came from a local activity or quotes an earlier
//! failure, so it marks the reset point as uncertain.

use everspan_proto::{
    enums::WorkflowExecutionStatus as Status,
    failure::Failure,
    history::{HistoryEvent, history_event::Attributes},
    workflow::WorkflowExecutionInfo,
};
use everspan_types::{STREAM_POLL, size_limits::is_size_termination};

use super::{
    ResetBase, ResetEffect, ResetWarning, WarningSubject, ends_with_parent, warning::AFTER_FAILURE,
};
use crate::{
    failure,
    fold::RunSteps,
    reset,
    step::{RunStep, StepEnd, StepKind},
};

/// Why a run ended.
#[derive(Clone, Copy, Debug)]
pub enum FailedStep<'l> {
    /// The run's failure comes from this step.
    Certain(&'l RunStep),
    /// The run's failure names no step. This is the last one that failed, and did not succeed later.
    Likely(&'l RunStep),
    /// No step failed, so the workflow's code did.
    Code,
    TimedOut,
    /// The server terminated the run for the size of its history or of a payload.
    TooLarge,
}

/// How to retry a run.
#[derive(Clone, Copy, Debug)]
pub struct RetryPlan<'l> {
    pub failed: FailedStep<'l>,
    /// The event to reset to.
    pub point: i64,
    /// A child that ended with the run. The point is before it, or the new run would find it terminated.
    pub restarted_child: Option<&'l RunStep>,
    /// True if the user has chosen to go back to a step before the one that failed.
    pub is_from_earlier_step: bool,
}

/// True for the statuses of runs that can be retried.
pub fn is_failed(status: Status) -> bool {
    matches!(status, Status::Failed | Status::TimedOut)
}

/// True if a run with this status and last event can be retried.
pub fn is_retryable(status: Status, last: Option<&HistoryEvent>) -> bool {
    is_failed(status) || (status == Status::Terminated && last.is_some_and(is_size_termination))
}

/// The condition for the runs that a filter may retry. Most terminations were intended, so those count only if the
/// filter names them.
pub fn retryable_statuses(filter: &str) -> &'static str {
    match filter.contains("Terminated") {
        true => "ExecutionStatus IN ('Failed', 'TimedOut', 'Terminated')",
        false => "ExecutionStatus IN ('Failed', 'TimedOut')",
    }
}

/// The name by which a retry can start from a step: the type of an activity or a child, or else the step's name.
fn step_name(step: &RunStep) -> &str {
    step.type_name.as_ref().unwrap_or(&step.name)
}

impl<'l> FailedStep<'l> {
    /// The step, if one failed.
    pub fn step(self) -> Option<&'l RunStep> {
        match self {
            Self::Certain(step) | Self::Likely(step) => Some(step),
            Self::Code | Self::TimedOut | Self::TooLarge => None,
        }
    }

    fn of(steps: &'l RunSteps, failure: &Failure) -> Self {
        let named = failure::step(failure).and_then(|(event, _)| steps.by_event(event));
        if let Some(step) =
            named.filter(|step| !step.is_message() && step.end() != StepEnd::Completed)
        {
            return Self::Certain(step);
        }
        let mut succeeded = std::collections::HashSet::new();
        let mut failed = Vec::new();
        for step in steps.all.iter().rev().filter(|step| !step.is_message()) {
            let name = (step.kind, &*step.name);
            match step.end() {
                StepEnd::Completed => drop(succeeded.insert(name)),
                StepEnd::Failed if !succeeded.contains(&name) => failed.push(step),
                _ => {}
            }
        }
        // Code that raises an error of its own often quotes the step's. So do the failures of local activities.
        let is_quoted = |step: &&RunStep| {
            let message = step.failure.as_deref().filter(|message| !message.is_empty());
            message
                .is_some_and(|message| failure::chain(failure).any(|f| f.message.contains(message)))
        };
        let quoted = failed.iter().copied().find(is_quoted).map(Self::Certain);
        quoted
            .or(failed.iter().copied().max_by_key(|step| step.last).map(Self::Likely))
            .unwrap_or(Self::Code)
    }
}

/// The latest point from which a step runs again. Later points keep more of the work beside it.
fn latest_point(steps: &RunSteps, step: &RunStep) -> Option<i64> {
    // A reset offers an open activity again, but it takes over the outcome of any other step.
    let is_offered_again =
        step.kind == StepKind::Activity && step.end() == StepEnd::Failed && step.cancel_event == 0;
    let before = match step.started_event {
        _ if !is_offered_again => step.first,
        0 => step.last,
        started => started,
    };
    reset::point(steps, Some(before))
}

/// The point from which the workflow's code begins a step again, so that a fix of its input or options counts. If
/// that loses other work, the latest point.
fn best_point(base: &ResetBase<'_>, step: &RunStep) -> Option<i64> {
    let steps = base.steps;
    let (start, latest) = (reset::point(steps, Some(step.first))?, latest_point(steps, step)?);
    let is_lost = |other: &RunStep| {
        // It would arrive before the step, where its validator may reject it.
        if other.kind == StepKind::Update {
            return (start..step.last).contains(&other.first) && &*other.name != STREAM_POLL;
        }
        let is_waiting = other.kind == StepKind::Timer && (other.is_open() || other.last > latest);
        !other.is_message()
            && !is_waiting
            && base.effect(other, start, None) != base.effect(other, latest, None)
    };
    let loses_cancel = steps.cancel_event.is_some_and(|event| (start..latest).contains(&event));
    Some(if loses_cancel || steps.all.iter().any(is_lost) { latest } else { start })
}

impl<'l> RetryPlan<'l> {
    /// Plans the retry of a run that closed with the event `last`. `None` if it did not fail, time out or exceed a size
    /// limit, or if it has no point to reset to.
    pub fn new(base: &ResetBase<'l>, last: &HistoryEvent) -> Option<Self> {
        let steps = base.steps;
        let failed = match last.attributes.as_ref()? {
            Attributes::WorkflowExecutionFailedEventAttributes(a) => a
                .failure
                .as_ref()
                .map_or(FailedStep::Code, |failure| FailedStep::of(steps, failure)),
            Attributes::WorkflowExecutionTimedOutEventAttributes(_) => FailedStep::TimedOut,
            _ if is_size_termination(last) => FailedStep::TooLarge,
            _ => return None,
        };
        let point = match failed.step() {
            Some(step) => best_point(base, step)?,
            None => reset::point(steps, None)?,
        };
        Self::at(base, failed, point)
    }

    fn at(base: &ResetBase<'l>, failed: FailedStep<'l>, point: i64) -> Option<Self> {
        let steps = base.steps;
        let has_ended =
            |step: &&RunStep| base.effect(step, point, None) == Some(ResetEffect::EndedSince);
        let restarted_child =
            steps.all.iter().filter(|step| ends_with_parent(step)).find(has_ended);
        let point = match restarted_child {
            Some(child) => reset::point(steps, Some(child.first))?,
            None => point,
        };
        Some(Self { failed, point, restarted_child, is_from_earlier_step: false })
    }

    /// The steps that a retry can start from: all up to the failed one, except timers and messages.
    fn starting_steps(&self, base: &ResetBase<'l>) -> impl Iterator<Item = &'l RunStep> + use<'l> {
        let last = self.failed.step().map_or(i64::MAX, |failed| failed.first);
        let steps = base.steps.all.iter().filter(move |step| step.first <= last);
        steps.filter(|step| !step.is_message() && step.kind != StepKind::Timer)
    }

    /// The names that [`Self::going_back_to`] accepts, in the order of the history.
    pub fn step_names(&self, base: &ResetBase<'l>) -> Vec<&'l str> {
        let mut seen = std::collections::HashSet::new();
        self.starting_steps(base).map(step_name).filter(|name| seen.insert(*name)).collect()
    }

    /// This retry, but from the start of the first step with this name. None if there is none up to the failure.
    pub fn going_back_to(&self, base: &ResetBase<'l>, name: &str) -> Option<Self> {
        let step = self.starting_steps(base).find(|step| step_name(step) == name)?;
        let point = reset::point(base.steps, Some(step.first))?.min(self.point);
        let is_from_earlier_step =
            self.failed.step().is_none_or(|failed| step.first < failed.first);
        Some(Self { is_from_earlier_step, ..Self::at(base, self.failed, point)? })
    }

    /// The workflow IDs of the children that the retry starts again. A retry of one of them would take its ID.
    pub fn restarted_children(&self, base: &ResetBase<'_>) -> Vec<String> {
        let children = base.steps.all.iter().filter(|step| step.kind == StepKind::Child);
        let runs_again = |step: &&RunStep| {
            base.effect(step, self.point, self.failed.step()) == Some(ResetEffect::RunsAgain)
        };
        children.filter(runs_again).map(|step| step.id.to_string()).collect()
    }

    /// Says so if the failed step runs again as the old code began it.
    pub fn kept_input(&self) -> Option<ResetWarning> {
        let step = self.failed.step().filter(|step| step.first < self.point)?;
        Some(ResetWarning::of_step(
            "To keep the work beside it, ",
            step,
            " runs with its old input and options. If you changed those, go back to its start.",
        ))
    }

    /// Names the steps that do not run again although the user has gone back, in case the workflow undid them too.
    pub fn kept_steps(&self, base: &ResetBase<'_>) -> Option<ResetWarning> {
        let mut effects = self.is_from_earlier_step.then(|| base.effects(self.point, None))?;
        let subject = WarningSubject::Steps(effects.remove(&ResetEffect::KeepsResult)?);
        Some(ResetWarning {
            before: "These do not run again, even if they were undone: ",
            subject,
            after: ".",
        })
    }

    /// Names the longest timer that waits its whole time again.
    pub fn restarted_timer(&self, base: &ResetBase<'_>) -> Option<ResetWarning> {
        let restarts = |step: &&RunStep| {
            step.kind == StepKind::Timer
                && base.effect(step, self.point, self.failed.step()) == Some(ResetEffect::RunsAgain)
        };
        let timer = base.steps.all.iter().filter(restarts).max_by_key(|step| step.timeout)?;
        Some(ResetWarning::of_step("The wait of ", timer, " starts from zero."))
    }

    /// Warns if the retry repeats work that had completed.
    pub fn repetition_warnings(&self, base: &ResetBase<'_>) -> Vec<ResetWarning> {
        let mut effects = base.effects(self.point, self.failed.step());
        let Some(steps) = effects.remove(&ResetEffect::RunsTwice) else { return Vec::new() };
        let why = self.restarted_child.map(|child| {
            ResetWarning::of_step(
                "The retry goes back to the start of ",
                child,
                ", which ended with the run.",
            )
        });
        let repeats = ResetWarning {
            before: "The retry repeats steps that had completed: ",
            subject: WarningSubject::Steps(steps),
            after: ".",
        };
        why.into_iter().chain([repeats]).collect()
    }

    /// All reasons why somebody should look at the run before its retry.
    pub fn warnings(
        &self,
        base: &ResetBase<'_>,
        info: &WorkflowExecutionInfo,
    ) -> Vec<ResetWarning> {
        let mut warnings = base.warnings(self.point, self.failed.step());
        if self.is_from_earlier_step {
            // The user has decided which steps were undone and must run again.
            warnings.retain(|warning| warning.before != AFTER_FAILURE);
        } else if let FailedStep::Likely(step) = self.failed {
            let before = "Its error names no step. It would go back to the last that failed: ";
            warnings.push(ResetWarning::of_step(before, step, "."));
        }
        if !self.is_from_earlier_step || self.restarted_child.is_some() {
            warnings.extend(self.repetition_warnings(base));
        }
        warnings.extend(base.origin_warnings(info));
        warnings
    }
}
