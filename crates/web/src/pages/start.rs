//! Starts a workflow.

use actix_web::{HttpResponse, web};
use everspan_proto::{
    common::WorkflowType, history::history_event::Attributes, taskqueue::TaskQueue,
    workflowservice as api,
};
use maud::html;
use uuid::Uuid;

use super::question::{ChangeQuestion, Weight};
use crate::{
    answer,
    extract::{Change, Segments},
    fetch::reader,
    frame::{Frame, Place},
    paths::{self, Address, ROOT},
    pieces::{
        form::{self, Field},
        payload,
    },
    problem,
    run::RunName,
    visit::Visit,
};

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/start");
    config.service(web::resource(path).route(web::get().to(show_form)).route(web::post().to(send)));
}

/// The run that the new one is to be like.
#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct StartParameters {
    like: String,
    run: String,
}

/// What is to start.
#[derive(Debug, Default)]
struct NewWorkflow {
    kind: String,
    queue: String,
    id: String,
    input: String,
}

async fn show_form(
    Segments([namespace]): Segments<1>,
    params: web::Query<StartParameters>,
    visit: Visit,
) -> HttpResponse {
    let StartParameters { like, run } = params.into_inner();
    let run = RunName { namespace: namespace.clone(), id: like, run };
    let workflow = if run.id.is_empty() { None } else { like_run(&visit, &run).await };
    page(&visit, &namespace, &workflow.unwrap_or_default(), "").await
}

/// Type, queue and input of another run.
async fn like_run(visit: &Visit, run: &RunName) -> Option<NewWorkflow> {
    let event = reader::first(visit, run).await.ok()??;
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) = event.attributes else {
        return None;
    };
    Some(NewWorkflow {
        kind: a.workflow_type.map(|t| t.name).unwrap_or_default(),
        queue: a.task_queue.map(|queue| queue.name).unwrap_or_default(),
        id: String::new(),
        input: payload::whole(payload::list(a.input.as_ref())),
    })
}

async fn page(
    visit: &Visit,
    namespace: &str,
    workflow: &NewWorkflow,
    refused: &str,
) -> HttpResponse {
    let list = Address::within(namespace, &["workflows"]).get();
    let question = ChangeQuestion {
        back: html! { p { a.link href=(list) { "Executions" } } },
        title: "Start a workflow",
        text: html! { p { "A worker that polls the queue must know the type." } },
        refused,
        to: &Address::within(namespace, &["start"]).get(),
        fields: html! {
            (Field::new("type", "Workflow type").value(&workflow.kind).required())
            (Field::new("queue", "Task queue").value(&workflow.queue).required())
            (Field::new("id", "Workflow ID").value(&workflow.id).placeholder("A new one"))
            (form::json("input", "Input, as JSON; several values one after another", &workflow.input))
        },
        leave: ("Leave it", &list),
        button: "Start",
        weight: Weight::Usual,
    };
    let frame = Frame::read(visit, Some(namespace)).await;
    answer::page(visit, &frame, &question.screen(visit, Place::Executions))
}

async fn send(Segments([namespace]): Segments<1>, Change { visit, sent }: Change) -> HttpResponse {
    let workflow = NewWorkflow {
        kind: sent.word("type").to_owned(),
        queue: sent.word("queue").to_owned(),
        id: sent.word("id").to_owned(),
        input: sent.get("input").to_owned(),
    };
    let input = match sent.payloads("input") {
        Ok(input) => input,
        Err(reason) => return page(&visit, &namespace, &workflow, &reason).await,
    };
    let id = match workflow.id.as_str() {
        "" => Uuid::new_v4().to_string(),
        id => id.to_owned(),
    };
    let start = api::StartWorkflowExecutionRequest {
        namespace: namespace.clone(),
        workflow_id: id.clone(),
        workflow_type: Some(WorkflowType { name: workflow.kind.clone() }),
        task_queue: Some(TaskQueue { name: workflow.queue.clone(), ..TaskQueue::default() }),
        input,
        identity: visit.identity(),
        request_id: Uuid::new_v4().to_string(),
        ..Default::default()
    };
    match visit.call(&start).await {
        Ok(started) => answer::redirect(&paths::run(&namespace, &id, &started.run_id, "")),
        Err(status) => page(&visit, &namespace, &workflow, problem::words(&status)).await,
    }
}
