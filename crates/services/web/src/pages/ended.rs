//! Cancels or terminates an execution, after confirmation.

use actix_web::{HttpResponse, web};
use everspan_proto::workflowservice as api;
use maud::{Html, html};
use tonic::Status;

use super::confirmation::{ConfirmationForm, Weight, back};
use crate::{
    answer,
    extract::Change,
    frame::{Frame, SidebarEntry},
    listing::{ExecutionKind, KINDS},
    paths::ROOT,
    pieces::form::Field,
    problem,
    run::RunName,
    visit::Visit,
};

/// A way to end an execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Cancel,
    Terminate,
}

impl Ending {
    fn segment(self) -> &'static str {
        match self {
            Self::Cancel => "cancel",
            Self::Terminate => "terminate",
        }
    }
}

pub(super) fn mount(config: &mut web::ServiceConfig) {
    for kind in KINDS {
        for ending in [Ending::Cancel, Ending::Terminate] {
            let path = format!(
                "{ROOT}/{{namespace}}/{}/{{id}}/{{run}}/{}",
                kind.segment(),
                ending.segment()
            );
            let show_form = move |run: RunName, visit: Visit| async move {
                confirmation_page(&visit, (kind, ending), &run, "").await
            };
            let change = move |run: RunName, change: Change| end(run, change, (kind, ending));
            config.service(
                web::resource(path).route(web::get().to(show_form)).route(web::post().to(change)),
            );
        }
    }
}

/// Explains what cancellation or termination does to this kind of execution.
fn effect((kind, ending): (ExecutionKind, Ending)) -> Html {
    let text = match (kind, ending) {
        (ExecutionKind::Workflow, Ending::Cancel) => {
            "The workflow receives a cancellation request. It can clean up first, or ignore the request and continue."
        }
        (ExecutionKind::Workflow, Ending::Terminate) => {
            "It ends immediately: its code cannot clean up, and this cannot be undone. Its child workflows follow \
             their parent close policy."
        }
        (ExecutionKind::Activity, Ending::Cancel) => {
            "Its worker is told at the next heartbeat, and can clean up first."
        }
        (ExecutionKind::Operation, Ending::Cancel) => "Its endpoint is asked to cancel it.",
        (_, Ending::Terminate) => {
            "It is terminated immediately, and this cannot be undone. Its worker or handler is not notified."
        }
    };
    html! { p { (text) } }
}

async fn confirmation_page(
    visit: &Visit,
    what: (ExecutionKind, Ending),
    run: &RunName,
    refused: &str,
) -> HttpResponse {
    let (kind, ending) = what;
    let execution = kind.address(&run.namespace, &run.id, &run.run);
    let to = format!("{execution}/{}", ending.segment());
    let verb = if ending == Ending::Cancel { "Cancel" } else { "Terminate" };
    let danger = ending == Ending::Terminate;
    let confirmation = ConfirmationForm {
        back: back(kind, run),
        title: &format!("{verb} {}?", run.id),
        text: effect(what),
        refused,
        to: &to,
        fields: html! { (Field::new("reason", "Reason")) },
        leave: ("Go back", &execution),
        // "Cancel" alone is what dialogs call the way out.
        button: &format!("{verb} this {}", kind.one()),
        weight: if danger { Weight::Danger } else { Weight::Usual },
    };
    let screen = confirmation.screen(visit, SidebarEntry::Executions);
    answer::page(visit, &Frame::read(visit, Some(&run.namespace)).await, &screen)
}

async fn end(
    run: RunName,
    Change { visit, sent }: Change,
    what: (ExecutionKind, Ending),
) -> HttpResponse {
    match call(&visit, what, &run, sent.word("reason").to_owned()).await {
        Ok(()) => answer::redirect(&what.0.address(&run.namespace, &run.id, &run.run)),
        Err(status) => confirmation_page(&visit, what, &run, problem::words(&status)).await,
    }
}

async fn call(
    visit: &Visit,
    what: (ExecutionKind, Ending),
    run: &RunName,
    reason: String,
) -> Result<(), Status> {
    let (namespace, identity) = (run.namespace.clone(), visit.identity());
    let (run_id, request_id) = (run.run.clone(), visit.request_id());
    match what {
        (ExecutionKind::Workflow, Ending::Cancel) => {
            let request = api::RequestCancelWorkflowExecutionRequest {
                namespace,
                workflow_execution: Some(run.execution()),
                identity,
                request_id,
                reason,
                ..Default::default()
            };
            visit.call(&request).await.map(drop)
        }
        (ExecutionKind::Workflow, Ending::Terminate) => {
            let request = api::TerminateWorkflowExecutionRequest {
                namespace,
                workflow_execution: Some(run.execution()),
                identity,
                reason,
                ..Default::default()
            };
            visit.call(&request).await.map(drop)
        }
        (ExecutionKind::Activity, Ending::Cancel) => {
            let activity_id = run.id.clone();
            let request = api::RequestCancelActivityExecutionRequest {
                namespace,
                activity_id,
                run_id,
                identity,
                request_id,
                reason,
            };
            visit.call(&request).await.map(drop)
        }
        (ExecutionKind::Activity, Ending::Terminate) => {
            let activity_id = run.id.clone();
            let request = api::TerminateActivityExecutionRequest {
                namespace,
                activity_id,
                run_id,
                identity,
                request_id,
                reason,
            };
            visit.call(&request).await.map(drop)
        }
        (ExecutionKind::Operation, Ending::Cancel) => {
            let operation_id = run.id.clone();
            let request = api::RequestCancelNexusOperationExecutionRequest {
                namespace,
                operation_id,
                run_id,
                identity,
                request_id,
                reason,
            };
            visit.call(&request).await.map(drop)
        }
        (ExecutionKind::Operation, Ending::Terminate) => {
            let operation_id = run.id.clone();
            let request = api::TerminateNexusOperationExecutionRequest {
                namespace,
                operation_id,
                run_id,
                identity,
                request_id,
                reason,
            };
            visit.call(&request).await.map(drop)
        }
    }
}
