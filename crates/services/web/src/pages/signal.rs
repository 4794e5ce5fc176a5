//! Sends a signal or an update to a workflow.

use std::time::Duration;

use actix_web::{HttpResponse, web};
use everspan_proto::{
    common::Payloads,
    enums::UpdateWorkflowExecutionLifecycleStage as Stage,
    update::{Input, Meta, Request, WaitPolicy, outcome},
    workflowservice as api,
};
use maud::{Html, html};
use tokio::time::{Instant, timeout_at};

use super::confirmation::{ConfirmationForm, Weight, back};
use crate::{
    answer,
    extract::Change,
    fetch::handlers::{self, CodeMetadata},
    frame::{Frame, SidebarEntry},
    listing::ExecutionKind,
    paths::{self, ROOT},
    pieces::{
        form::{self, Field, FormFields},
        payload,
    },
    problem,
    run::{RunName, failure},
    visit::Visit,
};

/// How long the page waits for an update's result.
const UPDATE_WAIT: Duration = Duration::from_secs(10);
const NOT_ACCEPTED: &str = "No worker has accepted the update, so it is not stored. It may still run, or be lost. \
    Start a worker, and send this form again: the update runs only once.";
const NOT_COMPLETED: &str = "The workflow has accepted the update, and has not finished it yet. \
    It is stored, and the history will show its result.";

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/workflows/{{id}}/{{run}}/signal");
    config.service(web::resource(path).route(web::get().to(show_form)).route(web::post().to(send)));
}

/// The signal or update that a user enters in the form.
#[derive(Debug, Default)]
struct Message {
    is_update: bool,
    name: String,
    input: String,
}

async fn show_form(
    run: RunName,
    params: web::Query<Vec<(String, String)>>,
    visit: Visit,
) -> HttpResponse {
    draw(&visit, &run, &FormFields(params.into_inner()), &Message::default(), Err("")).await
}

/// Shows the form again. `outcome` is the result of an update, or why the message was refused.
async fn page(
    visit: &Visit,
    run: &RunName,
    message: &Message,
    outcome: Result<Html, &str>,
) -> HttpResponse {
    draw(visit, run, &FormFields(Vec::new()), message, outcome).await
}

async fn draw(
    visit: &Visit,
    run: &RunName,
    params: &FormFields,
    message: &Message,
    outcome: Result<Html, &str>,
) -> HttpResponse {
    let (frame, names) = futures::join!(
        Frame::read(visit, Some(&run.namespace)),
        handlers::suggestions(visit, run, params, options),
    );
    let execution = paths::run(&run.namespace, &run.id, &run.run, "");
    let refused = outcome.as_ref().err().copied().unwrap_or_default();
    let confirmation = ConfirmationForm {
        back: back(ExecutionKind::Workflow, run),
        title: &format!("Signal or update {}", run.id),
        text: html! {
            p { "A signal is written to its history. An update waits for the workflow's response." }
            @if let Ok(result) = &outcome { (result) }
        },
        refused,
        to: &format!("{execution}/signal"),
        fields: fields(message, &names),
        leave: ("Cancel", &execution),
        button: "Send",
        weight: Weight::Usual,
    };
    answer::page(visit, &frame, &confirmation.screen(visit, SidebarEntry::Executions))
}

fn options(known: &CodeMetadata) -> Html {
    html! {
        span data-kind="signal" { (known.options(handlers::SIGNALS)) }
        span data-kind="update" { (known.options(handlers::UPDATES)) }
    }
}

fn fields(message: &Message, names: &Html) -> Html {
    html! {
        label for="kind" { "Kind" }
        label {
            select.field #kind name="kind" {
                option value="signal" selected[!message.is_update] { "Signal" }
                option value="update" selected[message.is_update] { "Update" }
            }
        }
        (Field::new("name", "Name").value(&message.name).list("names").required())
        (names)
        (form::json("input", "Input, as JSON", &message.input))
    }
}

async fn send(run: RunName, Change { visit, sent }: Change) -> HttpResponse {
    let message = Message {
        is_update: sent.get("kind") == "update",
        name: sent.word("name").to_owned(),
        input: sent.json("input"),
    };
    let input = match visit.payloads(&sent, "input") {
        Ok(input) => input,
        Err(reason) => return page(&visit, &run, &message, Err(&reason)).await,
    };
    if message.is_update {
        return match update(&visit, &run, &message.name, input).await {
            Ok(result) => page(&visit, &run, &message, Ok(result)).await,
            Err(reason) => page(&visit.for_resubmission(&sent), &run, &message, Err(&reason)).await,
        };
    }
    let signal = api::SignalWorkflowExecutionRequest {
        namespace: run.namespace.clone(),
        workflow_execution: Some(run.execution()),
        signal_name: message.name.clone(),
        input,
        identity: visit.identity(),
        request_id: visit.request_id(),
        ..Default::default()
    };
    match visit.call(&signal).await {
        Ok(_) => answer::redirect(&paths::run(&run.namespace, &run.id, &run.run, "")),
        Err(status) => {
            page(&visit.for_resubmission(&sent), &run, &message, Err(problem::words(&status))).await
        }
    }
}

/// Sends an update to a workflow, and returns its outcome, or why there is none yet.
async fn update(
    visit: &Visit,
    run: &RunName,
    name: &str,
    args: Option<Payloads>,
) -> Result<Html, String> {
    let meta = Meta { update_id: visit.request_id(), identity: visit.identity() };
    let input = Input { name: name.to_owned(), args, ..Input::default() };
    let mut request = api::UpdateWorkflowExecutionRequest {
        namespace: run.namespace.clone(),
        workflow_execution: Some(run.execution()),
        wait_policy: Some(WaitPolicy { lifecycle_stage: Stage::Accepted as i32 }),
        request: Some(Request { meta: Some(meta), input: Some(input), ..Request::default() }),
        ..Default::default()
    };
    let deadline = Instant::now() + UPDATE_WAIT;
    let answer = timeout_at(deadline, visit.call(&request)).await.map_err(|_| NOT_ACCEPTED)?;
    let mut answer = answer.map_err(|status| problem::words(&status).to_owned())?;
    if answer.outcome.is_none() {
        if answer.stage() != Stage::Accepted {
            return Err(NOT_ACCEPTED.into());
        }
        request.wait_policy = Some(WaitPolicy { lifecycle_stage: Stage::Completed as i32 });
        let completed =
            timeout_at(deadline, visit.call(&request)).await.map_err(|_| NOT_COMPLETED)?;
        answer = completed.map_err(|status| problem::words(&status).to_owned())?;
    }
    Ok(match answer.outcome.and_then(|outcome| outcome.value) {
        Some(outcome::Value::Success(result)) => html! {
            p { b { "The workflow responded" } }
            (payload::block(&result.payloads, None))
        },
        Some(outcome::Value::Failure(failure)) => {
            html! { p.fail { "The workflow rejected it: " (failure::headline(&failure)) } }
        }
        None => return Err(NOT_COMPLETED.into()),
    })
}
