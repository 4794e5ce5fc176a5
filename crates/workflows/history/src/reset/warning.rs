//! The safety rules of resets.

use std::{collections::HashSet, fmt};

use everspan_proto::{
    common::WorkflowExecution,
    enums::{ParentClosePolicy, VersioningBehavior, WorkflowIdReusePolicy as Reuse},
    workflow::{PendingChildExecutionInfo, WorkflowExecutionInfo},
};

use super::{ResetBase, ResetEffect, StepCounts, count_steps, ends_with_parent};
use crate::step::{RunStep, StepEnd, StepKind, StepOutcome};

/// Most names in the text of a warning.
const NAMES_MAX: usize = 8;
/// Begins the warning about steps that may have undone earlier ones.
pub(super) const AFTER_FAILURE: &str = "After the failure, the workflow ran ";
/// Ends that warning if the reset keeps the results of earlier steps.
pub const UNDONE_STEPS_ADVICE: &str =
    ". If that undid earlier steps, go back to the first of them.";
/// The search attribute of runs that a schedule started.
const SCHEDULED_BY: &str = "TemporalScheduledById";

/// Why the new run may do harm or fail: a sentence around its subject.
#[derive(Debug)]
pub struct ResetWarning {
    pub before: &'static str,
    pub subject: WarningSubject,
    pub after: &'static str,
}

/// What a warning names.
#[derive(Debug)]
pub enum WarningSubject {
    Nothing,
    Steps(StepCounts),
    Build(String),
    /// With its namespace, if the history names it.
    Parent(WorkflowExecution, Option<String>),
}

impl ResetWarning {
    fn plain(before: &'static str) -> Self {
        Self { before, subject: WarningSubject::Nothing, after: "" }
    }

    /// None without steps.
    fn of_steps<'s>(
        before: &'static str,
        steps: impl Iterator<Item = (StepKind, &'s str, usize)>,
        after: &'static str,
    ) -> Option<Self> {
        let steps = count_steps(steps);
        (!steps.is_empty()).then_some(Self { before, subject: WarningSubject::Steps(steps), after })
    }

    pub(super) fn of_step(before: &'static str, step: &RunStep, after: &'static str) -> Self {
        let steps = vec![(step.kind, step.name.to_string(), 1)];
        Self { before, subject: WarningSubject::Steps(steps), after }
    }
}

impl fmt::Display for ResetWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = match &self.subject {
            WarningSubject::Nothing => "",
            WarningSubject::Build(id) => id,
            WarningSubject::Parent(parent, _) => &parent.workflow_id,
            WarningSubject::Steps(steps) => {
                let names = steps.iter().map(|(kind, name, _)| format!("{} {name}", kind.name()));
                let more = if steps.len() > NAMES_MAX { " and more" } else { "" };
                &(names.take(NAMES_MAX).collect::<Vec<_>>().join(", ") + more)
            }
        };
        write!(f, "{}{subject}{}", self.before, self.after)
    }
}

/// True if a step may have done its work although the history lacks a result. `untaken` has the IDs of the open
/// activities that no worker ever took.
fn is_in_doubt(step: &RunStep, untaken: &HashSet<&str>) -> bool {
    match (step.kind, step.outcome) {
        (_, Some(StepOutcome::Completed | StepOutcome::Failed)) => false,
        (StepKind::Activity, None) => !untaken.contains(&*step.id),
        (StepKind::Activity, Some(_)) => step.started.is_some(),
        (StepKind::Operation | StepKind::SentSignal, _) => true,
        _ => false,
    }
}

/// True if the workflow's code seems to have built a step's ID from the run ID.
fn has_run_id(step: &RunStep, run_id: &str) -> bool {
    // The Go SDK names children so by itself, and keeps those names through a reset.
    let number = step.id.strip_prefix(run_id).and_then(|rest| rest.strip_prefix('_'));
    let is_default =
        step.kind == StepKind::Child && number.is_some_and(|n| n.parse::<u64>().is_ok());
    !run_id.is_empty() && !step.is_message() && step.id.contains(run_id) && !is_default
}

impl ResetBase<'_> {
    /// Warnings that follow from the steps. `failed` is the step that the run failed in.
    pub fn warnings(&self, point: i64, failed: Option<&RunStep>) -> Vec<ResetWarning> {
        use ResetEffect as E;
        let mut warnings = Vec::new();
        let with_effect = |effect: E| {
            self.steps
                .all
                .iter()
                .filter(move |step| self.effect(step, point, failed) == Some(effect))
        };
        let mut warn = |effects: &[E], is_meant: &dyn Fn(&RunStep) -> bool, (before, after)| {
            let steps = effects.iter().copied().flat_map(with_effect).filter(|step| is_meant(step));
            let steps = steps.map(|step| (step.kind, &*step.name, 1));
            warnings.extend(ResetWarning::of_steps(before, steps, after));
        };
        warn(
            &[E::StaysFailed],
            &|step| failed.is_some_and(|failed| failed.first == step.first),
            (
                "This keeps the failure of ",
                ", so the new run fails again unless its code has changed.",
            ),
        );
        let keeps_work = with_effect(E::KeepsResult).any(|step| step.kind != StepKind::Timer);
        warn(
            &[E::FollowedFailure],
            // A step that timed out, or that is still open, may have taken effect too.
            &|step| step.kind != StepKind::Timer,
            (AFTER_FAILURE, if keeps_work { UNDONE_STEPS_ADVICE } else { "." }),
        );
        let untaken = self.pending.iter().filter(|a| {
            a.last_started_time.is_none() && a.last_worker_identity.is_empty() && a.attempt <= 1
        });
        let untaken: HashSet<&str> = untaken.map(|a| a.activity_id.as_str()).collect();
        warn(
            &[E::RunsAgain],
            &|step| {
                failed.is_none_or(|failed| failed.first != step.first)
                    && is_in_doubt(step, &untaken)
            },
            ("The new run repeats ", ", which had begun and may have taken effect."),
        );
        warn(
            &[E::EndedSince],
            &ends_with_parent,
            (
                "The end of this run terminated or canceled ",
                ". To run it again, go back to its start.",
            ),
        );
        warn(
            &[E::GoesOn],
            &|step| !self.is_open && step.kind == StepKind::Operation,
            (
                "The result of ",
                " is lost if it came from outside the cluster after this run closed.",
            ),
        );
        warn(
            &[E::RunsAgain],
            &|step| step.kind == StepKind::Child && step.started.is_some(),
            (
                "The new run starts ",
                " from the beginning, which repeats the steps completed there.",
            ),
        );
        warn(
            &[E::RunsAgain],
            &|step| step.outcome == Some(StepOutcome::StartFailed),
            (
                "The new run tries again to start ",
                ". If another run had that ID, this may repeat its steps.",
            ),
        );
        let again = [E::RunsAgain, E::RunsTwice];
        let is_closed = |step: &RunStep| self.is_open && step.is_open() && ends_with_parent(step);
        warn(&again, &is_closed, ("The reset terminates or cancels ", " by its close policy."));
        let is_terminated = |step: &RunStep| {
            is_closed(step)
                && step.child.as_ref().is_some_and(|c| c.close != ParentClosePolicy::RequestCancel)
        };
        warn(
            &again,
            &|step| step.kind == StepKind::Child && self.runs(step) && !is_terminated(step),
            ("The new run cannot start ", " under the same ID while the earlier one runs."),
        );
        let is_refused = |step: &RunStep| match step.child.as_ref().map(|child| child.reuse) {
            Some(Reuse::RejectDuplicate) => true,
            Some(Reuse::AllowDuplicateFailedOnly) => step.end() == StepEnd::Completed,
            _ => false,
        };
        warn(
            &again,
            &is_refused,
            ("The ID reuse policy of ", " rejects a second start under the same ID."),
        );
        warnings.extend(self.stopped_activity_warnings(point));
        let mut kept = self.steps.all.iter().filter(|step| step.first < point);
        warnings.extend(kept.find(|step| has_run_id(step, &self.steps.run_id)).map(|step| {
            ResetWarning::of_step(
                "The ID of ",
                step,
                " contains the run ID. If the code builds it from the current run ID, the new run fails to \
                 replay. Then go back to that step's start.",
            )
        }));
        warnings.extend(self.steps.cancel_event.map(|event| {
            ResetWarning::plain(match event < point {
                true => "The request to cancel came earlier, so the new run has it too.",
                false => "The request to cancel came later, so the new run does not get it.",
            })
        }));
        warnings
    }

    /// Warnings on what a reset does to activities that were canceled or paused.
    fn stopped_activity_warnings(&self, point: i64) -> impl Iterator<Item = ResetWarning> {
        let activities = || self.steps.all.iter().filter(|step| step.kind == StepKind::Activity);
        let is_canceled = |step: &RunStep| (1..point).contains(&step.cancel_event);
        let canceled = activities().filter(|s| is_canceled(s) && (s.is_open() || s.last > point));
        let paused = self.pending.iter().filter(|a| a.paused);
        let ids: HashSet<&str> = paused.map(|a| a.activity_id.as_str()).collect();
        let paused =
            activities().filter(|s| s.is_open() && !is_canceled(s) && ids.contains(&*s.id));
        let warnings = [
            ResetWarning::of_steps(
                "The new run sees ",
                canceled.map(|step| (step.kind, &*step.name, 1)),
                " as canceled, although it may have taken effect.",
            ),
            ResetWarning::of_steps(
                "The new run does not keep the pause of ",
                paused.map(|step| (step.kind, &*step.name, 1)),
                ".",
            ),
        ];
        warnings.into_iter().flatten()
    }

    /// Names the `children` of a later, open run that end with it, since the new run does not adopt them.
    pub fn later_children_warning(
        &self,
        point: i64,
        children: &[PendingChildExecutionInfo],
    ) -> Option<ResetWarning> {
        let is_adopted = |child: &PendingChildExecutionInfo| {
            self.steps.by_event(child.initiated_id).is_some_and(|step| {
                let run_id = step.child.as_ref().and_then(|own| own.run_id.as_deref());
                step.first < point
                    && *step.id == *child.workflow_id
                    && run_id.is_none_or(|id| id == child.run_id)
            })
        };
        let closed = children.iter().filter(|child| {
            child.parent_close_policy() != ParentClosePolicy::Abandon && !is_adopted(child)
        });
        ResetWarning::of_steps(
            "The reset terminates or cancels the open run's ",
            closed.map(|child| (StepKind::Child, child.workflow_id.as_str(), 1)),
            " by its close policy.",
        )
    }

    /// Warnings that follow from who started the run, and for which workers.
    pub fn origin_warnings(&self, info: &WorkflowExecutionInfo) -> Vec<ResetWarning> {
        let parent = info.parent_execution.clone().filter(|run| !run.workflow_id.is_empty());
        let parent = parent.filter(|_| !self.is_open).map(|parent| ResetWarning {
            before: "Its parent ",
            subject: WarningSubject::Parent(parent, self.steps.parent_namespace.clone()),
            after: " does not get the new result. A retry of the parent would, but runs this child \
                    from its start.",
        });
        let versioning = info.versioning_info.as_ref();
        let pinned = versioning.filter(|v| v.behavior() == VersioningBehavior::Pinned);
        let pinned = pinned.filter(|v| v.versioning_override.is_none());
        let pinned =
            pinned.and_then(|v| v.deployment_version.as_ref()).map(|version| ResetWarning {
                before: "It is pinned to version ",
                subject: WarningSubject::Build(version.build_id.clone()),
                after: ". The new run does not get a fix that only a later version has.",
            });
        let attributes = info.search_attributes.as_ref();
        let is_scheduled =
            attributes.is_some_and(|all| all.indexed_fields.contains_key(SCHEDULED_BY));
        let scheduled = (is_scheduled && !self.is_open).then(|| {
            ResetWarning::plain(
                "A schedule started it. The new run may overlap with the schedule's other runs.",
            )
        });
        [parent, pinned, scheduled].into_iter().flatten().collect()
    }
}
