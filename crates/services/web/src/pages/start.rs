//! Starts a workflow.
//!
//! A workflow started as a copy of another gets that run's original input and options, but not its headers, callbacks,
//! cron schedule or pinned version.

use std::collections::BTreeMap;

use actix_web::{HttpResponse, web};
use everspan_proto::{
    common::WorkflowType, history::history_event::Attributes, taskqueue::TaskQueue,
    workflowservice::StartWorkflowExecutionRequest as StartRequest,
};
use maud::{Html, html};
use tonic::Status;

use super::{
    attribute_fields,
    confirmation::{ConfirmationForm, Weight},
    execution::is_own,
};
use crate::{
    answer,
    extract::{Change, Segments},
    fetch::reader,
    frame::{Frame, SidebarEntry},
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

/// The query parameters that name an existing run to copy: its workflow ID (`like`) and run ID.
#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct StartParameters {
    like: String,
    run: String,
}

/// The values of the form that starts a workflow.
#[derive(Debug, Default)]
struct NewWorkflow {
    kind: String,
    queue: String,
    id: String,
    input: String,
    /// Search attributes as they were typed.
    attributes: BTreeMap<String, String>,
    original: Option<OriginalRun>,
    /// True if the original run's search attributes, memo and options should not be copied.
    is_bare: bool,
}

/// The existing run that a new workflow is copied from.
#[derive(Debug)]
struct OriginalRun {
    name: RunName,
    /// The original run's input and options. Headers and callbacks are omitted because they belong to that run's
    /// caller, and a cron schedule because it would run twice.
    request: StartRequest,
}

impl OriginalRun {
    /// Reads the run's start event. `None` if `id` is empty.
    async fn read(
        visit: &Visit,
        namespace: &str,
        id: &str,
        run: &str,
    ) -> Result<Option<Self>, Status> {
        if id.is_empty() {
            return Ok(None);
        }
        let name = RunName { namespace: namespace.into(), id: id.into(), run: run.into() };
        let event = reader::first(visit, &name).await?.unwrap_or_default();
        let Some(Attributes::WorkflowExecutionStartedEventAttributes(mut a)) = event.attributes
        else {
            return Err(Status::not_found("its history was not kept"));
        };
        if let Some(attributes) = &mut a.search_attributes {
            attributes.indexed_fields.retain(|name, _| !is_own(name));
        }
        let request = StartRequest {
            workflow_type: a.workflow_type,
            task_queue: a.task_queue,
            input: a.input,
            memo: a.memo,
            search_attributes: a.search_attributes,
            workflow_execution_timeout: a.workflow_execution_timeout,
            workflow_run_timeout: a.workflow_run_timeout,
            workflow_task_timeout: a.workflow_task_timeout,
            retry_policy: a.retry_policy,
            priority: a.priority,
            user_metadata: event.user_metadata,
            ..Default::default()
        };
        Ok(Some(Self { name, request }))
    }

    fn input(&self) -> String {
        payload::whole(payload::list(self.request.input.as_ref()))
    }

    fn fields(&self, is_bare: bool) -> Html {
        let attributes = self.request.search_attributes.iter().flat_map(|all| &all.indexed_fields);
        let memo = self.request.memo.iter().flat_map(|memo| &memo.fields);
        html! {
            input type="hidden" name="like" value=(self.name.id);
            input type="hidden" name="run" value=(self.name.run);
            h2 { "Also copied from " (self.name.id) }
            p.soft { "The search attributes, memo, summary, timeouts, retry policy and priority that it started with." }
            dl.copied {
                @for (name, value) in payload::fields(attributes).into_iter().chain(payload::fields(memo)) {
                    dt title=(name) { (name) } dd { (payload::value(value)) }
                }
            }
            (form::tick("bare", "Start without these", is_bare))
        }
    }
}

fn unreadable(status: &Status) -> String {
    format!("This form copies nothing from the other run: {}", problem::words(status))
}

async fn show_form(
    Segments([namespace]): Segments<1>,
    params: web::Query<StartParameters>,
    visit: Visit,
) -> HttpResponse {
    let (workflow, refused) =
        match OriginalRun::read(&visit, &namespace, &params.like, &params.run).await {
            Ok(original) => (original.map(like).unwrap_or_default(), String::new()),
            Err(status) => (NewWorkflow::default(), unreadable(&status)),
        };
    page(&visit, &namespace, &workflow, &refused).await
}

fn like(original: OriginalRun) -> NewWorkflow {
    NewWorkflow {
        kind: original.request.workflow_type.clone().unwrap_or_default().name,
        queue: original.request.task_queue.clone().unwrap_or_default().name,
        input: original.input(),
        original: Some(original),
        ..NewWorkflow::default()
    }
}

async fn page(
    visit: &Visit,
    namespace: &str,
    workflow: &NewWorkflow,
    refused: &str,
) -> HttpResponse {
    let list = Address::within(namespace, &["workflows"]).get();
    let known = attribute_fields::custom(visit, namespace).await;
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(list) { "Executions" } } },
        title: "Start a workflow",
        text: html! { p { "A worker that polls the queue must know the type." } },
        refused,
        to: &Address::within(namespace, &["start"]).get(),
        fields: html! {
            (Field::new("type", "Workflow type").value(&workflow.kind).required())
            (Field::new("queue", "Task queue").value(&workflow.queue).required())
            (Field::new("id", "Workflow ID").value(&workflow.id).placeholder("Generated if empty"))
            (form::json("input", "Input, as JSON; several values one after another", &workflow.input))
            (attribute_fields::fields(&known, &workflow.attributes))
            @if let Some(original) = &workflow.original { (original.fields(workflow.is_bare)) }
        },
        leave: ("Cancel", &list),
        button: "Start",
        weight: Weight::Usual,
    };
    let frame = Frame::read(visit, Some(namespace)).await;
    answer::page(visit, &frame, &confirmation.screen(visit, SidebarEntry::Executions))
}

async fn send(Segments([namespace]): Segments<1>, Change { visit, sent }: Change) -> HttpResponse {
    let mut workflow = NewWorkflow {
        kind: sent.word("type").to_owned(),
        queue: sent.word("queue").to_owned(),
        id: sent.word("id").to_owned(),
        input: sent.json("input"),
        attributes: attribute_fields::submitted_values(&sent),
        original: None,
        is_bare: sent.is_on("bare"),
    };
    match OriginalRun::read(&visit, &namespace, sent.get("like"), sent.get("run")).await {
        Ok(original) => workflow.original = original,
        // A reload then repeats the same form.
        Err(status) if status.code() != tonic::Code::NotFound => {
            return answer::plain(&visit, &problem::Problem::from(status).screen());
        }
        Err(status) => return page(&visit, &namespace, &workflow, &unreadable(&status)).await,
    }
    let input = match &workflow.original {
        // Bytes, Protobuf and encoded payloads cannot be typed.
        Some(original) if form::is_unchanged(&workflow.input, &original.input()) => {
            Ok(original.request.input.clone())
        }
        _ => visit.payloads(&sent, "input"),
    };
    let known = attribute_fields::custom(&visit, &namespace).await;
    let attributes = attribute_fields::payloads(&known, &workflow.attributes);
    let (input, attributes) = match input.and_then(|input| Ok((input, attributes?))) {
        Ok(both) => both,
        Err(reason) => return page(&visit, &namespace, &workflow, &reason).await,
    };
    let id = match workflow.id.as_str() {
        "" => visit.request_id(),
        id => id.to_owned(),
    };
    let copied = workflow.original.as_ref().filter(|_| !workflow.is_bare);
    let mut start = StartRequest {
        namespace: namespace.clone(),
        workflow_id: id.clone(),
        workflow_type: Some(WorkflowType { name: workflow.kind.clone() }),
        task_queue: Some(TaskQueue { name: workflow.queue.clone(), ..TaskQueue::default() }),
        input,
        identity: visit.identity(),
        request_id: visit.request_id(),
        ..copied.map(|original| original.request.clone()).unwrap_or_default()
    };
    if !attributes.is_empty() {
        start.search_attributes.get_or_insert_default().indexed_fields.extend(attributes);
    }
    match visit.call(&start).await {
        Ok(started) => answer::redirect(&paths::run(&namespace, &id, &started.run_id, "")),
        Err(status) => {
            page(&visit.for_resubmission(&sent), &namespace, &workflow, problem::words(&status))
                .await
        }
    }
}
