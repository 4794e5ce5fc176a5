//! The next steps for stuck workflows: test a fix, deploy it, and retry immediately.

use everspan_proto::workflowservice::DescribeWorkflowExecutionResponse;
use everspan_types::{remedy::RemedyCommands, size_limits::is_sdk_payload_error};
use maud::{Html, html};

use super::batch_form;
use crate::{
    paths,
    pieces::{form, line::Sentence, text, time},
    run::{
        RunName,
        trouble::{Blocker, Trouble},
    },
    visit::Visit,
};

/// Draws the suggested fixes for one run. A single activity that awaits a retry gets none, since it has its own button.
pub(super) fn for_run(
    visit: &Visit,
    run: &RunName,
    described: &DescribeWorkflowExecutionResponse,
    troubles: &[Trouble],
    may_write: bool,
) -> Html {
    let mut failures = described.pending_activities.iter().filter_map(|a| a.last_failure.as_ref());
    if failures.any(|failure| is_sdk_payload_error(&everspan_types::failure::headline(failure))) {
        return html! { div.remedy { p { (visit.payload_advice(&run.namespace)) } } };
    }
    // Such a headline ends with its own remedy.
    let is_too_large =
        |t: &Trouble| matches!(&t.blocker, Blocker::Code(h, _) if is_sdk_payload_error(h));
    if troubles.iter().any(is_too_large) {
        return Html::default();
    }
    let code_fails = troubles.iter().any(|trouble| matches!(trouble.blocker, Blocker::Code(..)));
    let is_waiting = |t: &&Trouble| matches!(&t.blocker, Blocker::Activity(a) if a.next.is_some());
    let waiting = troubles.iter().filter(is_waiting).count();
    let is_paused =
        described.workflow_extended_info.as_ref().is_some_and(|info| info.pause_info.is_some());
    if is_paused || !code_fails && waiting < 2 {
        return Html::default();
    }
    let task = described.pending_workflow_task.as_ref().filter(|task| task.attempt > 1);
    let started = task.and_then(|task| time::read(task.started_time.as_ref()));
    let to = paths::run(&run.namespace, &run.id, &run.run, "retry-now");
    let action = html! {
        @if let Some(task) = task {
            span."soft small" {
                "Attempt " (task.attempt)
                @if let Some(started) = started { (Sentence::new(" started ").timestamp(started, visit.now)) }
                @else { " is waiting for a worker" }
            }
        }
        @if may_write && (started.is_some() || waiting > 0) {
            (form::button("Retry now", &to, &visit.form_token, &[]))
        }
    };
    steps(&RemedyCommands::for_workflow(&run.namespace, &run.id), code_fails, &action)
}

/// Draws the suggested fixes above a workflow list, if its filter selects failing workflow code or failing activities.
pub(super) fn for_filter(visit: &Visit, namespace: &str, filter: &str) -> Html {
    let selects = |value: &str| filter.contains(&format!("EverspanReportedProblems = '{value}"));
    let code_fails = selects("category=WorkflowCodeFailed");
    if !code_fails && !selects("activityType=") {
        return Html::default();
    }
    let action = html! {
        @if visit.may_write(namespace) {
            a.button href=(batch_form::retry_address(namespace, filter)) { "Retry all now…" }
        }
    };
    steps(&RemedyCommands::for_filter(namespace, filter), code_fails, &action)
}

fn steps(commands: &RemedyCommands, code_fails: bool, action: &Html) -> Html {
    let command =
        |line: String, what| html! { div."cmd whole" { pre { (line) } (text::copy(&line, what)) } };
    html! {
        div.remedy {
            @if code_fails {
                p { "Test a fix without changing anything. " code { "WORKER" } " is the command that starts your worker." }
                (command(commands.replay(), "replay command"))
            }
            div.remedy-action { p { "After you deploy a fix, skip the wait for the next attempt." } (action) }
            (command(commands.retry(), "retry command"))
        }
    }
}
