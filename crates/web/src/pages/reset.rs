//! Resets a workflow to an earlier event, after a look at what that will do.

use std::sync::Arc;

use actix_web::{HttpResponse, web};
use everspan_proto::workflowservice as api;
use maud::{Markup, html};
use uuid::Uuid;

use super::question::{ChangeQuestion, Weight, back, item};
use crate::{
    answer,
    extract::Change,
    fetch::{reader, watch},
    frame::{Frame, Place},
    listing::ExecutionKind,
    paths::{self, ROOT},
    pieces::{
        form::Field,
        line::{Sentence, names},
        text,
    },
    problem::{self, Problem},
    run::{
        RunName,
        reset::{self, ResetPreview},
        state,
    },
    visit::Visit,
};

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/workflows/{{id}}/{{run}}/reset");
    config.service(web::resource(path).route(web::get().to(show_form)).route(web::post().to(send)));
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct ResetParameters {
    /// The event that is to happen again.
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
    let (frame, preview) =
        futures::join!(Frame::read(visit, Some(&run.namespace)), preview(visit, run, event));
    let screen = match preview {
        Ok((Some(preview), is_open)) => question(visit, run, &preview, is_open, refused),
        Ok((None, _)) => {
            let text = "No worker has decided anything yet, so there is nothing to do again.";
            Problem::new(actix_web::http::StatusCode::OK, "There is nothing to reset", text)
                .screen()
        }
        Err(problem) => problem.screen(),
    };
    answer::page(visit, &frame, &screen)
}

/// What the reset would do, and whether the run is open.
async fn preview(
    visit: &Visit,
    run: &RunName,
    event: Option<i64>,
) -> Result<(Option<ResetPreview>, bool), Problem> {
    let info = watch::describe(visit, run).await?.workflow_execution_info.unwrap_or_default();
    let shared = reader::all_lanes(visit, run, info.history_length).await?;
    let read = shared.get();
    let point = reset::point(&read.lanes, event);
    Ok((point.map(|point| reset::preview(&read.lanes, point)), state::is_open(info.status())))
}

fn begins(after: Option<&(Arc<str>, &'static str)>) -> Sentence {
    match after {
        Some((name, how)) => {
            Sentence::new("A new run begins after ").strong(&**name).plain(format!(" {how}."))
        }
        None => Sentence::new("A new run begins from the start."),
    }
}

fn effects(preview: &ResetPreview) -> Markup {
    let ResetPreview { kept, again, sent, .. } = preview;
    let count = text::number(kept.len() as u64);
    let results = if kept.len() == 1 { "result" } else { "results" };
    html! {
        ul.diff {
            @if !kept.is_empty() {
                (item("ok", "soft", &Sentence::new(format!("Kept: {count} {results}, among them ")).and(names(&kept[kept.len() - 1..]))))
            }
            @if !again.is_empty() { (item("run", "now", &Sentence::new("Done again: ").and(names(again)))) }
            @if !sent.is_empty() { (item("idle", "now", &Sentence::new("Sent again: ").and(names(sent)))) }
        }
    }
}

fn question(
    visit: &Visit,
    run: &RunName,
    preview: &ResetPreview,
    is_open: bool,
    refused: &str,
) -> crate::frame::Screen {
    let execution = paths::run(&run.namespace, &run.id, &run.run, "");
    let event = preview.point.event.to_string();
    let title = format!("Reset {} to event {event}", run.id);
    let question = ChangeQuestion {
        back: back(ExecutionKind::Workflow, run),
        title: &title,
        text: html! {
            p { (begins(preview.after.as_ref())) @if is_open { " The present run is terminated." } }
            (effects(preview))
        },
        refused,
        to: &format!("{execution}/reset"),
        fields: html! {
            input type="hidden" name="point" value=(event);
            (Field::new("reason", "Reason, for its history"))
        },
        leave: ("Leave it", &execution),
        button: "Reset",
        weight: Weight::Usual,
    };
    let mut screen = question.screen(visit, Place::Executions);
    // Another event is a question of its own, so it has a form of its own.
    screen.main = html! {
        (screen.main)
        div.first {
            form.row data-auto {
                label for="event" { "Go back to another event" }
                input.field #event name="event" inputmode="numeric" value=(event);
                button."button less" { "See what it would do" }
            }
        }
    };
    screen
}

async fn send(run: RunName, Change { visit, sent }: Change) -> HttpResponse {
    let point = sent.word("point").parse().ok();
    let request = api::ResetWorkflowExecutionRequest {
        namespace: run.namespace.clone(),
        workflow_execution: Some(run.execution()),
        reason: sent.word("reason").to_owned(),
        workflow_task_finish_event_id: point.unwrap_or_default(),
        request_id: Uuid::new_v4().to_string(),
        identity: visit.identity(),
        ..Default::default()
    };
    match visit.call(&request).await {
        Ok(answer) => answer::redirect(&paths::run(&run.namespace, &run.id, &answer.run_id, "")),
        Err(status) => page(&visit, &run, point, problem::words(&status)).await,
    }
}
