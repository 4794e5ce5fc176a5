//! The panel that a click on a step of the timeline opens.

use everspan_history::{RunStep, RunSteps, StepEnd, StepKind};
use everspan_proto::{enums::PendingActivityState, history::HistoryEvent};
use everspan_types::{Time, run_report::ActivityErrors};
use maud::{Html, html};
use tonic::Status;

use super::{
    Shown,
    similar::{self, InputChanges},
};
use crate::{
    fetch::reader,
    pages::{
        end_activity,
        history::{self, HistoryParameters},
    },
    paths,
    pieces::{pane, text, time},
    run::{
        RunName, failure,
        step::{StepDetails, event_ids},
    },
    visit::Visit,
};

/// The step (such as an activity or child workflow) that the user selected in the timeline, with its history events.
pub(super) struct SelectedStep {
    pub(super) step: RunStep,
    events: Vec<HistoryEvent>,
    errors: Option<ActivityErrors>,
    input_changes: Option<InputChanges>,
}

impl SelectedStep {
    /// Reads the timeline step (such as an activity) whose first event has the ID `first`, if there is one. Reuses the
    /// events of an `earlier` read.
    pub(super) async fn read(
        visit: &Visit,
        run: &RunName,
        length: i64,
        first: i64,
        earlier: Option<Self>,
    ) -> Result<Option<Self>, Status> {
        let shared = reader::all_steps(visit, run, length).await?;
        let step = shared.get().steps.by_event(first).cloned();
        let Some(step) = step else { return Ok(None) };
        let (is_compared, candidates) =
            (earlier.is_some(), similar::candidates(&step, &shared.get().steps));
        let (mut events, mut input_changes) =
            earlier.map(|earlier| (earlier.events, earlier.input_changes)).unwrap_or_default();
        for id in event_ids(&step) {
            if !events.iter().any(|event| event.event_id == id) {
                events.extend(reader::range(visit, run, id, id).await?);
            }
        }
        if let Some(first) = events.first().filter(|_| !is_compared) {
            input_changes = similar::input_changes(visit, run, first, &candidates).await;
        }
        Ok(Some(Self { step, events, errors: None, input_changes }))
    }

    /// Fetches the errors of an activity's earlier attempts, which the history does not record.
    pub(super) async fn read_errors(&mut self, visit: &Visit, run: &RunName) {
        if self.step.kind == StepKind::Activity && (self.step.is_open() || self.errors.is_none()) {
            self.errors =
                visit.activity_errors(&run.namespace, (&run.id, &run.run), self.step.first).await;
        }
    }

    fn earlier_attempts(&self, now: Time) -> Html {
        let Some(errors) = &self.errors else { return html! {} };
        html! {
            div.attempts {
                header { h2 { "Earlier attempts" } }
                ol {
                    @for (n, error) in errors.kept.iter().enumerate() {
                        li {
                            p.fail { (error.message) }
                            p."soft small" {
                                "Attempt " (text::number(error.attempt)) " · " (time::exact(error.time, now))
                                @if !error.worker.is_empty() { " · " (error.worker) }
                            }
                        }
                        @if n == 0 && errors.omitted > 0 {
                            li."soft small" { (text::number(errors.omitted)) " more, not kept" }
                        }
                    }
                }
            }
        }
    }

    pub(super) fn draw(
        &self,
        shown: &Shown<'_>,
        steps: &RunSteps,
        params: &HistoryParameters,
        now: Time,
    ) -> Html {
        let step = &self.step;
        let details = StepDetails::new(step, &self.events, shown.described);
        let whole = |event: i64| history::data_address(shown.run, event);
        let input = details.input.unwrap_or_default();
        // The data of a local activity's marker is its result.
        let input_address = (step.kind != StepKind::LocalActivity).then(|| whole(step.first));
        let has_result =
            !matches!(step.kind, StepKind::Timer | StepKind::Signal | StepKind::SentSignal);
        let no_input = if details.input.is_some() { "None" } else { "Not recorded with this step" };
        let no_result = if step.is_open() && shown.is_open { "None yet" } else { "None" };
        html! {
            (self.summary(&details, shown, steps, now))
            @if step.kind != StepKind::Timer {
                div.panes {
                    @if let (Some(found), Some(address)) = (&self.input_changes, &input_address) {
                        @let since = params.step_address(shown.run, Some(found.since));
                        (pane::changed_data("Input", input, address, (&found.changes, &since)))
                    } @else {
                        (pane::data("Input", input, input_address.as_deref(), no_input))
                    }
                    @if has_result && details.failure.is_none() {
                        (pane::data("Result", details.result, Some(&whole(step.last)), no_result))
                    }
                }
            }
            @if let Some(error) = details.failure {
                (pane::failure("Failure", &failure::whole(error)))
            } @else if let Some(error) = details.retried_failure {
                (pane::failure("Last error", &failure::whole(error)))
            }
            (self.earlier_attempts(now))
            @if !details.options.is_empty() { p."soft small" { (text::capital(&details.options.join(" · "))) } }
        }
    }

    /// Draws the buttons to complete or fail the step, if it is a pending activity.
    pub(super) fn buttons(&self, shown: &Shown<'_>) -> Html {
        let is_pending =
            self.step.kind == StepKind::Activity && self.step.is_open() && shown.is_open;
        let mut all = shown.described.pending_activities.iter();
        match all.find(|activity| is_pending && activity.activity_id == *self.step.id) {
            Some(activity) if !shown.is_inactive => {
                let is_started = activity.state() != PendingActivityState::Scheduled;
                end_activity::buttons(shown.run, &activity.activity_id, is_started)
            }
            _ => html! {},
        }
    }

    fn summary(
        &self,
        details: &StepDetails<'_>,
        shown: &Shown<'_>,
        steps: &RunSteps,
        now: Time,
    ) -> Html {
        let step = &self.step;
        let is_instant = step.last == step.first;
        let times = [
            (if is_instant { "Time" } else { "Scheduled" }, Some(step.begun)),
            ("Started", details.started),
            ("Ended", step.closed.filter(|_| !is_instant)),
            ("Next attempt", details.next_attempt),
            ("Fires", step.fire_time().filter(|_| step.is_open() && shown.is_open)),
        ];
        let has_failed = step.end() == StepEnd::Failed || details.failure.is_some();
        html! {
            dl {
                div { dt { "Status" } dd.fail[has_failed] { (details.status) } }
                @if let Some(child) = &step.child {
                    @let namespace = steps.child_namespace(step.first, &shown.run.namespace);
                    div {
                        dt { "Workflow ID" }
                        dd {
                            @if let Some(run) = &child.run_id {
                                a.link href=(paths::run(&namespace, &step.id, run, "")) { (&*step.id) }
                            } @else { (&*step.id) }
                        }
                    }
                }
                @if let Some(attempt) = details.attempt {
                    div { dt { @if step.is_open() { "Attempt" } @else { "Attempts" } } dd { (text::number(attempt)) } }
                }
                @if !details.worker.is_empty() { div { dt { "Worker" } dd { (details.worker) } } }
                @for (name, at) in times {
                    @if let Some(at) = at { div { dt { (name) } dd { (time::exact(at, now)) } } }
                }
                @if let Some(links) = shown.step_links(step, details.worker, now) {
                    div { dt { "Links" } dd { (links) } }
                }
                div {
                    dt { "Events" }
                    dd {
                        @for (n, id) in event_ids(step).into_iter().enumerate() {
                            @if n > 0 { ", " }
                            a.link href=(history::event_address(shown.run, id)) { (id) }
                        }
                    }
                }
            }
        }
    }

    /// Draws links to the previous and next step of a grouped timeline row. `row` holds the first event ID of each
    /// step, in order.
    pub(super) fn pager(
        &self,
        row: &[i64],
        steps: &RunSteps,
        params: &HistoryParameters,
        run: &RunName,
    ) -> Html {
        let (before, rest) = row.split_at(row.partition_point(|first| *first < self.step.first));
        let after = rest.get(1..).unwrap_or_default();
        let failed = after.iter().chain(before).find(|first| {
            steps.by_event(**first).is_some_and(|step| step.end() == StepEnd::Failed)
        });
        let button = |label: &str, to: Option<&i64>| match to {
            Some(to) => {
                html! { a."button less" href=(params.step_address(run, Some(*to))) data-swap { (label) } }
            }
            None => html! { a."button less" aria-disabled="true" { (label) } },
        };
        html! {
            @if row.len() > 1 {
                nav.pages aria-label="Steps in this row" {
                    span { (text::number(before.len() + 1)) " of " (text::number(row.len())) }
                    @if failed.is_some() { (button("Next failure", failed)) }
                    (button("Previous", before.last())) (button("Next", after.first()))
                }
            }
        }
    }
}
