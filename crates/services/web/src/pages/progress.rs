//! What an execution's own code reports: its summary, its details, and how far its running activities are.

use std::collections::HashMap;

use everspan_history::{RunSteps, StepKind};
use everspan_proto::{sdk::UserMetadata, workflowservice::DescribeWorkflowExecutionResponse};
use everspan_types::Time;
use maud::{Html, html};

use crate::{
    paths,
    pieces::{encoded::PayloadFormat, mark::Mark, markdown, payload, text, time},
    run::{RunName, progress::RunningActivity},
};

/// Most running activities that a page shows.
const RUNNING_MAX: usize = 5;

/// Draws the summary and details texts that an execution was started with, and the `current` details that its code set.
pub(super) fn texts(metadata: Option<&UserMetadata>, current: &str) -> Html {
    let summary = payload::prose(metadata.and_then(|m| m.summary.as_ref()));
    let details = payload::prose(metadata.and_then(|m| m.details.as_ref()));
    html! {
        @if summary.is_some() || details.is_some() || !current.is_empty() {
            div.about {
                @if let Some(summary) = summary { p { (summary) } }
                @if let Some(details) = details { p.soft { (details) } }
                @if !current.is_empty() { p.current title="Current details" { (markdown::draw(current)) } }
            }
        }
    }
}

/// Draws a workflow's summary and details, and a link to the new run if it was reset.
pub(super) fn about(
    run: &RunName,
    described: &DescribeWorkflowExecutionResponse,
    current: &str,
) -> Html {
    let metadata = described.execution_config.as_ref().and_then(|c| c.user_metadata.as_ref());
    let reset_to = described.workflow_extended_info.as_ref().map_or("", |e| &e.reset_run_id);
    html! {
        div #about {
            (texts(metadata, current))
            @if !reset_to.is_empty() {
                p."strip calm" {
                    (Mark::Waits.silent())
                    span { "It was reset, and continued in a new run" }
                    a."push link n" href=(paths::run(&run.namespace, &run.id, reset_to, "")) { "See that run" }
                }
            }
        }
    }
}

/// The running activities of a workflow, the oldest first.
pub(super) fn activities(
    described: &DescribeWorkflowExecutionResponse,
    steps: &RunSteps,
    now: Time,
) -> Html {
    let open = steps.all.iter().filter(|step| step.kind == StepKind::Activity && step.is_open());
    let summaries: HashMap<&str, &str> =
        open.filter_map(|step| Some((&*step.id, step.summary.as_deref()?))).collect();
    let is_open =
        described.workflow_execution_info.as_ref().is_some_and(|i| i.close_time.is_none());
    let pending = described.pending_activities.iter().filter(|_| is_open);
    let running = pending.filter_map(|info| {
        let summary = summaries.get(info.activity_id.as_str()).copied();
        Some(RunningActivity { summary, ..RunningActivity::of(info)? })
    });
    let mut running: Vec<_> = running.collect();
    running.sort_by_key(|activity| activity.started);
    html! { div #running { (list(&running, now)) } }
}

/// Draws running activities, each with its worker, heartbeat, progress and deadline.
pub(super) fn list(running: &[RunningActivity<'_>], now: Time) -> Html {
    let (shown, others) = running.split_at(running.len().min(RUNNING_MAX));
    html! {
        @if !shown.is_empty() {
            ul.running aria-label="Running activities" { @for activity in shown { (item(activity, now)) } }
        }
        @if !others.is_empty() {
            p."soft small searched" { "And " (text::number(others.len())) " more, which started later" }
        }
    }
}

fn item(activity: &RunningActivity<'_>, now: Time) -> Html {
    html! {
        li {
            (Mark::Works.silent())
            p {
                b { (activity.name) }
                @if let Some(summary) = activity.summary { " " (summary) }
                span.soft {
                    " · "
                    @if activity.attempt > 1 { "attempt " (activity.attempt) " " }
                    "running for " (time::about(now.since(activity.started)))
                    @if activity.is_cancel_requested { ", and was asked to cancel" }
                }
            }
            dl {
                div {
                    dt { "Worker" }
                    dd { @if activity.worker.is_empty() { span.soft { "Unnamed" } } @else { (activity.worker) } }
                }
                div {
                    dt { "Last heartbeat" }
                    dd {
                        @match activity.heartbeat {
                            Some(at) => (time::timestamp(at.min(now), now)),
                            None => span.soft { "None yet" },
                        }
                    }
                }
                div { dt { "Progress" } dd { (progress(activity)) } }
                div {
                    dt { "Times out" }
                    dd {
                        @match activity.deadline {
                            Some(at) => (time::timestamp(at, now)),
                            None => span.soft { "No deadline" },
                        }
                        @if let Some(at) = activity.heartbeat_deadline() {
                            p."soft small" { "or " (time::timestamp(at, now)) " without a heartbeat" }
                        }
                    }
                }
            }
        }
    }
}

fn progress(activity: &RunningActivity<'_>) -> Html {
    html! {
        @if let Some(percent) = activity.percent() {
            div.meter {
                svg aria-hidden="true" {
                    rect width="100%" height="4" rx="2" {}
                    rect.part width={ (format!("{percent:.1}")) "%" } height="4" rx="2" {}
                }
                (percent.floor()) " %"
            }
        }
        @if activity.details.is_empty() {
            span.soft { "None reported" }
        } @else {
            @if let Some((first, rest)) = activity.details.split_first().filter(|(first, _)| payload::needs_codec(first)) {
                (payload::display_text(first, PayloadFormat::Progress))
                @if !rest.is_empty() { p { (payload::inline(rest)) } }
            } @else if !activity.is_only_percent() {
                p.soft[activity.percent().is_some()] { (payload::inline(activity.details)) }
            }
            @if activity.heartbeat.is_none() { p."soft small" { "From an earlier attempt" } }
        }
    }
}
