//! Resets a workflow to an earlier step, after a preview of the effects. A failed run goes back to its failed step.

use std::collections::{BTreeMap, HashMap};

use actix_web::{HttpResponse, http::StatusCode, web};
use everspan_history::{
    RunStep, RunSteps, StepEnd,
    reset::{
        self, FailedStep, ResetBase, ResetEffect, ResetWarning, RetryPlan, StepCounts,
        WarningSubject,
    },
};
use everspan_proto::{
    workflow::WorkflowExecutionInfo, workflowservice::DescribeWorkflowExecutionResponse,
};
use everspan_types::rpc::Needs;
use maud::{Html, html};
use tonic::Status;

use super::confirmation::{ConfirmationForm, Weight, back};
use crate::{
    answer,
    extract::Change,
    fetch::{self, reader, reset::run_id, watch},
    frame::{Frame, Screen, SidebarEntry},
    listing::ExecutionKind,
    paths::{self, ROOT},
    pieces::{form::Field, line::Sentence, mark::Mark, text},
    problem::{self, Problem},
    run::{
        RunName,
        reset::{ResetPreview, step_name, step_names},
        state,
        step_labels::{labels, with_display_names},
    },
    visit::Visit,
};

/// Most steps offered as reset points, the latest first. Earlier ones can be chosen by event ID.
const STEPS_MAX: usize = 200;
/// Longest step name in the list of reset points, in characters.
const NAME_MAX: usize = 80;

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/workflows/{{id}}/{{run}}/reset");
    config.service(web::resource(path).route(web::get().to(show_form)).route(web::post().to(send)));
}

/// True if a run failed, timed out or exceeded a size limit, and nobody has reset it yet. `last` is its latest event.
pub(super) fn offers_retry(
    run: &DescribeWorkflowExecutionResponse,
    last: Option<&everspan_proto::history::HistoryEvent>,
) -> bool {
    let has_failed =
        run.workflow_execution_info.as_ref().is_some_and(|info| reset::is_failed(info.status()));
    (has_failed || last.is_some_and(everspan_types::size_limits::is_size_termination))
        && run.workflow_extended_info.as_ref().is_none_or(|info| info.reset_run_id.is_empty())
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct ResetParameters {
    /// The ID of the event to repeat, from which the reset point is derived. The default is the failed step (such as an
    /// activity), or else the last workflow task.
    event: String,
}

async fn show_form(
    run: RunName,
    params: web::Query<ResetParameters>,
    visit: Visit,
) -> HttpResponse {
    page(&visit, &run, params.event.trim().parse().ok(), "").await
}

async fn page(visit: &Visit, run: &RunName, event: Option<i64>, refused: &str) -> HttpResponse {
    let (frame, screen) = futures::join!(
        Frame::read(visit, Some(&run.namespace)),
        screen(visit, run, event, refused)
    );
    answer::page(visit, &frame, &screen.unwrap_or_else(|problem| problem.screen()))
}

async fn screen(
    visit: &Visit,
    run: &RunName,
    event: Option<i64>,
    refused: &str,
) -> Result<Screen, Problem> {
    let described = watch::describe(visit, run).await?;
    let info = described.workflow_execution_info.unwrap_or_default();
    let pending = &described.pending_activities;
    // The cache has histories by their run IDs.
    let run = &RunName { run: run_id(&info).to_owned(), ..run.clone() };
    let shared = reader::all_steps(visit, run, info.history_length).await?;
    let children = reset::unfinished_children(&shared.get().steps, &run.namespace);
    let (latest, last, children) = futures::try_join!(
        fetch::reset::latest_or_deleted(visit, run),
        reader::latest(visit, run, 1),
        fetch::reset::running_children(visit, children),
    )?;
    let later = RunName { run: run_id(&latest).to_owned(), ..run.clone() };
    let has_later = !later.run.is_empty() && later.run != run.run;
    let later_children = match has_later && state::is_open(latest.status()) {
        true => watch::describe(visit, &later).await?.pending_children,
        false => Vec::new(),
    };
    let read = shared.get();
    let is_open = state::is_open(info.status());
    let base =
        ResetBase { steps: &read.steps, is_open, children: &children, pending, now: visit.now };
    let plan = last.first().and_then(|last| RetryPlan::new(&base, last));
    let point = match (event, plan) {
        (None, Some(plan)) => Some(plan.point),
        _ => reset::point(base.steps, event),
    };
    let Some(point) = point else {
        let text = "No workflow task has completed yet, so there is no point to reset to.";
        return Err(Problem::new(StatusCode::OK, "There is nothing to reset", text));
    };
    let failed = plan.and_then(|plan| plan.failed.step());
    let steps = with_display_names(base.steps);
    let shown = ResetBase { steps: &steps, ..base };
    let warnings = sentences(run, shown.warnings(point, failed));
    let mut preview = ResetPreview { effects: shown.effects(point, failed), warnings };
    if let Some(plan) = plan.filter(|_| event.is_none()) {
        preview.warnings.extend(sentences(run, plan.repetition_warnings(&shown)));
    }
    preview.warnings.extend(sentences(run, base.origin_warnings(&info)));
    preview.warnings.extend(later_run_warning(run, &latest));
    let of_children = base.later_children_warning(point, &later_children);
    preview.warnings.extend(sentences(run, of_children.into_iter().collect()));
    let cause = (!is_open).then(|| state::closed_state(&info, &last).line);
    // A form without a run ID would also terminate a run that begins meanwhile.
    let seen = if later.run.is_empty() { run.run.as_str() } else { run_id(&latest) };
    let form = ResetForm { run, base, plan, event, point, latest: seen, cause, preview };
    Ok(form.screen(visit, refused))
}

/// Converts reset warnings to sentences with names and links.
pub(super) fn sentences(run: &RunName, warnings: Vec<ResetWarning>) -> Vec<Sentence> {
    let sentence = |warning: ResetWarning| {
        let line = Sentence::new(warning.before);
        let line = match warning.subject {
            WarningSubject::Nothing => line,
            WarningSubject::Steps(steps) => line.and(step_names(&steps)),
            WarningSubject::Build(id) => line.strong(id),
            WarningSubject::Parent(parent, namespace) => {
                let namespace = namespace.as_ref().unwrap_or(&run.namespace);
                let to = paths::run(namespace, &parent.workflow_id, &parent.run_id, "");
                line.link(parent.workflow_id, to)
            }
        };
        line.plain(warning.after)
    };
    warnings.into_iter().map(sentence).collect()
}

fn later_run_warning(run: &RunName, latest: &WorkflowExecutionInfo) -> Option<Sentence> {
    if run_id(latest).is_empty() {
        return Some(Sentence::new(
            "This workflow had a later run, which is deleted. It may have completed.",
        ));
    }
    let to = paths::run(&run.namespace, &run.id, run_id(latest), "");
    let line = Sentence::new("This workflow has ").link("a later run", to);
    let line = match latest.status() {
        status if state::is_open(status) => line.plain(", which is open. The reset terminates it."),
        status => line.plain(format!(": {}.", state::bare(status).line.text().to_lowercase())),
    };
    (run_id(latest) != run.run).then_some(line)
}

/// Draws what a reset would do to the run's steps (activities, child workflows and so on), one line for each effect.
pub(super) fn effects(effects: &BTreeMap<ResetEffect, StepCounts>) -> Html {
    let words = |effect: ResetEffect| match effect {
        ResetEffect::RunsAgain => (Mark::Works, "Runs again"),
        ResetEffect::RunsTwice => (Mark::Stuck, "Completed, but runs again"),
        ResetEffect::FollowedFailure => (Mark::Ended, "Runs again only if the code gets there"),
        ResetEffect::ArrivesAgain => (Mark::Waits, "Is reapplied"),
        ResetEffect::GoesOn => (Mark::Waits, "Continues"),
        ResetEffect::FiresAtOnce => (Mark::Waits, "Fires immediately"),
        ResetEffect::EndedSince => (Mark::Ended, "Has ended, and does not run again"),
        ResetEffect::StaysFailed => (Mark::Failed, "Stays failed"),
        ResetEffect::KeepsResult => (Mark::Completed, "Keeps its result"),
    };
    html! {
        ul.diff {
            @for (effect, steps) in effects {
                @let (mark, label) = words(*effect);
                li { (mark.silent()) span { span.soft { (label) ": " } (step_names(steps)) } }
            }
        }
    }
}

/// The confirmation form of a reset.
struct ResetForm<'f> {
    run: &'f RunName,
    base: ResetBase<'f>,
    /// The plan for a retry from the point of failure. Only a failed run has one.
    plan: Option<RetryPlan<'f>>,
    /// The ID of the event that the user chose to repeat, if any.
    event: Option<i64>,
    point: i64,
    /// The run ID of the workflow's latest run.
    latest: &'f str,
    /// How the run closed.
    cause: Option<Sentence>,
    preview: ResetPreview,
}

/// Labels a step in the list of reset points, such as "ship (activity, failed, event 5)".
fn choice(step: &RunStep) -> String {
    let end = match step.end() {
        StepEnd::Failed => ", failed",
        StepEnd::Open | StepEnd::Completed | StepEnd::Ended => "",
    };
    let (name, summary) = labels(step);
    let summary = summary.map(|summary| format!(": {summary}")).unwrap_or_default();
    let name = text::short(&format!("{name}{summary}"), NAME_MAX);
    format!("{name} ({}{end}, event {})", step.kind.name(), step.first)
}

fn resettable_steps(steps: &RunSteps) -> Vec<&RunStep> {
    steps.all.iter().filter(|step| !step.is_message()).collect()
}

impl ResetForm<'_> {
    fn title(&self) -> String {
        let id = &self.run.id;
        let step = match self.event {
            Some(event) => self.base.steps.by_event(event).filter(|step| !step.is_message()),
            None => self.plan.and_then(|plan| plan.failed.step()),
        };
        match (self.plan.is_some(), step) {
            (true, Some(step)) => {
                format!("Retry {id} from {}?", step_name(step.kind, labels(step).0).text())
            }
            (false, Some(step)) => {
                format!("Reset {id} to {}?", step_name(step.kind, labels(step).0).text())
            }
            (true, None) => format!("Retry {id}?"),
            (false, None) => format!("Reset {id}?"),
        }
    }

    /// A note for the user on why the run failed, if the retry resets to the point of failure. `None` if the failed
    /// step (such as an activity) is known for certain.
    fn remark(&self) -> Option<Sentence> {
        match self.plan.filter(|_| self.event.is_none())?.failed {
            FailedStep::Certain(_) => None,
            FailedStep::Likely(step) => Some(
                Sentence::new(
                    "This error names no activity, child workflow or Nexus operation. The last one that failed is ",
                )
                .and(step_name(step.kind, labels(step).0))
                .plain("."),
            ),
            FailedStep::Code => Some(Sentence::new(
                "No activity, child workflow or Nexus operation failed: the workflow's own code did. \
                 It gets the same results again, so \
                 change the code first, or go back to an earlier point.",
            )),
            FailedStep::TooLarge => {
                Some(Sentence::new("The run exceeded a size limit. Raise that limit first."))
            }
            FailedStep::TimedOut => {
                Some(Sentence::new("The workflow's timeout counts from the retry."))
            }
        }
    }

    /// Draws the selector of reset points, the latest first. It belongs to a separate form, which only reloads the
    /// preview.
    fn choices(&self) -> Html {
        let steps = self.base.steps;
        let choosable = resettable_steps(steps);
        let last_task = steps.first_and_last_task().map(|(_, last)| last);
        let default = self.plan.map(|plan| plan.point).or(reset::point(steps, None));
        let failed = self.plan.and_then(|plan| plan.failed.step());
        let mut choices = vec![match failed {
            Some(step) => {
                (None, format!("The point of failure: {}", text::short(labels(step).0, NAME_MAX)))
            }
            None => (None, "Where the workflow's code ran last".to_owned()),
        }];
        if failed.is_some() || default != last_task {
            choices.push((last_task, "The last workflow task".to_owned()));
        }
        choices.extend(
            choosable.iter().rev().take(STEPS_MAX).map(|step| (Some(step.first), choice(step))),
        );
        choices.push((Some(1), "The start".to_owned()));
        if !choices.iter().any(|(event, _)| *event == self.event) {
            choices.push((self.event, format!("Event {}", self.point)));
        }
        html! {
            label for="field-event" { "Go back to" }
            span.choice {
                select.field #field-event name="event" form="step" {
                    @for (event, label) in &choices {
                        option value=(event.map(|event| event.to_string()).unwrap_or_default())
                            selected[*event == self.event] { (label) }
                    }
                }
            }
            noscript { p.hint { button."button less" form="step" { "Preview" } } }
        }
    }

    fn screen(&self, visit: &Visit, refused: &str) -> Screen {
        let run = self.run;
        let execution = paths::run(&run.namespace, &run.id, &run.run, "");
        let to = format!("{execution}/reset");
        let plan = self.plan.filter(|_| self.event.is_none());
        let remarks =
            plan.into_iter().flat_map(|p| [p.kept_input(), p.restarted_timer(&self.base)]);
        let remarks: Vec<_> = remarks.flatten().collect();
        let confirmation = ConfirmationForm {
            back: back(ExecutionKind::Workflow, run),
            title: &self.title(),
            text: html! {
                @if let Some(cause) = &self.cause { p.soft { (cause) } }
                p {
                    "A new run copies the history up to the point below, and continues from there."
                    @if self.base.is_open { " The current run is terminated." }
                    @if let Some(remark) = self.remark() { " " (remark) }
                    @for remark in sentences(run, remarks) { " " (remark) }
                }
                (self.choices())
                (effects(&self.preview.effects))
                @for warning in &self.preview.warnings { p.strip { (Mark::Stuck.silent()) span { (warning) } } }
            },
            refused,
            to: &to,
            fields: html! {
                input type="hidden" name="point" value=(self.point);
                input type="hidden" name="latest" value=(self.latest);
                input type="hidden" name="repeated" value=(self.base.repeated_names(self.point));
                (Field::new("reason", "Reason"))
            },
            leave: ("Cancel", &execution),
            button: if self.plan.is_some() { "Retry" } else { "Reset" },
            weight: Weight::Usual,
        };
        let mut screen = confirmation.screen(visit, SidebarEntry::Executions);
        screen.main = html! {
            (screen.main)
            form #step action=(to) data-auto {}
            @if resettable_steps(self.base.steps).len() > STEPS_MAX {
                div.first {
                    form.row action=(to) {
                        label for="event" { "The list has the latest " (STEPS_MAX) " reset points. Go back to event" }
                        input.field #event name="event" inputmode="numeric" value=(self.point);
                        button."button less" { "Show" }
                    }
                }
            }
        };
        screen
    }
}

/// True if the run `latest` was created by resetting `run` to the event `point`.
async fn is_reset_of(
    visit: &Visit,
    run: &RunName,
    point: i64,
    latest: &WorkflowExecutionInfo,
) -> Result<bool, Status> {
    let later = RunName { run: run_id(latest).to_owned(), ..run.clone() };
    let shared = reader::all_steps(visit, &later, latest.history_length).await?;
    let origin = shared.get().steps.origin.clone();
    // The reset first starts a workflow task that no worker has taken.
    Ok(origin.is_some_and(|origin| {
        origin.base_run == run.run && (point..=point + 1).contains(&origin.event)
    }))
}

/// Resets the run, and returns the new run's ID. `None` if the workflow has a newer run than `saw`, the latest that the
/// user saw.
async fn reset_unless_changed(
    visit: &Visit,
    run: &RunName,
    (point, saw): (i64, &str),
    reason: &str,
) -> Result<Option<String>, Status> {
    visit.check(Needs::Write, Some(&run.namespace))?;
    let latest = fetch::reset::latest_or_deleted(visit, run).await?;
    if saw.is_empty() || run_id(&latest).is_empty() || saw == run_id(&latest) {
        return fetch::reset::reset(visit, run, (point, run_id(&latest)), reason).await.map(Some);
    }
    // The same form may have come before.
    Ok(is_reset_of(visit, run, point, &latest).await?.then(|| run_id(&latest).to_owned()))
}

/// True if the reset would now repeat completed steps of more distinct names than `seen`, the number in the user's
/// preview.
async fn repeats_more(
    visit: &Visit,
    run: &RunName,
    point: i64,
    seen: usize,
) -> Result<bool, Status> {
    visit.check(Needs::Write, Some(&run.namespace))?;
    let info = watch::describe(visit, run).await?.workflow_execution_info.unwrap_or_default();
    let run = &RunName { run: run_id(&info).to_owned(), ..run.clone() };
    let shared = reader::all_steps(visit, run, info.history_length).await?;
    let read = shared.get();
    let is_open = state::is_open(info.status());
    let base = ResetBase {
        steps: &read.steps,
        is_open,
        children: &HashMap::new(),
        pending: &[],
        now: visit.now,
    };
    Ok(base.repeated_names(point) > seen)
}

async fn send(run: RunName, Change { visit, sent }: Change) -> HttpResponse {
    let point = sent.word("point").parse().ok();
    if let (Some(event), Ok(seen)) = (point, sent.word("repeated").parse()) {
        match repeats_more(&visit, &run, event, seen).await {
            Ok(false) => {}
            Ok(true) => {
                let refused = "More work has completed since you opened this page, and would run again. Nothing has \
                    changed.";
                return page(&visit, &run, point, refused).await;
            }
            Err(status) => return page(&visit, &run, point, problem::words(&status)).await,
        }
    }
    let seen = (point.unwrap_or_default(), sent.word("latest"));
    match reset_unless_changed(&visit, &run, seen, sent.word("reason")).await {
        Ok(Some(new)) => answer::redirect(&paths::run(&run.namespace, &run.id, &new, "")),
        Ok(None) => {
            let refused = "Another run has begun since you opened this page. Nothing has changed.";
            page(&visit, &run, point, refused).await
        }
        Err(status) => page(&visit, &run, point, problem::words(&status)).await,
    }
}
