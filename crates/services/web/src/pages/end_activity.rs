//! Completes or fails a workflow's pending activity in place of its worker.

use actix_web::{HttpResponse, web};
use everspan_proto::{common::Payloads, workflowservice as api};
use everspan_types::failure::manual_failure;
use maud::{Html, html};
use tonic::Status;

use super::confirmation::{ConfirmationForm, Weight, back};
use crate::{
    answer,
    extract::Change,
    frame::SidebarEntry,
    listing::ExecutionKind,
    paths::{self, Address, ROOT},
    pieces::form::{self, Field, FormFields},
    problem,
    run::RunName,
    visit::Visit,
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum ActivityEnd {
    Complete,
    Fail,
}

impl ActivityEnd {
    const ALL: [Self; 2] = [Self::Complete, Self::Fail];

    fn label(self) -> &'static str {
        if self == Self::Complete { "Complete" } else { "Fail" }
    }

    fn segment(self) -> &'static str {
        if self == Self::Complete { "complete-activity" } else { "fail-activity" }
    }

    fn address(self, run: &RunName) -> Address {
        Address::within(&run.namespace, &["workflows", &run.id, &run.run, self.segment()])
    }
}

#[derive(serde::Deserialize)]
struct ActivityParameter {
    #[serde(default)]
    activity: String,
}

pub(super) fn mount(config: &mut web::ServiceConfig) {
    for end in ActivityEnd::ALL {
        let show = move |run: RunName, query: web::Query<ActivityParameter>, visit: Visit| async move {
            let sent = FormFields(vec![("activity".into(), query.into_inner().activity)]);
            page(&visit, &run, end, &sent, "").await
        };
        let send = move |run: RunName, change: Change| send(run, change, end);
        let path = format!("{ROOT}/{{namespace}}/workflows/{{id}}/{{run}}/{}", end.segment());
        config.service(web::resource(path).route(web::get().to(show)).route(web::post().to(send)));
    }
}

/// Draws the buttons that complete or fail a pending activity. It can be failed only if a worker has started it.
pub(super) fn buttons(run: &RunName, activity_id: &str, is_started: bool) -> Html {
    html! {
        p.acts {
            @for end in ActivityEnd::ALL.into_iter().filter(|end| is_started || *end == ActivityEnd::Complete) {
                a.button href=(end.address(run).with("activity", activity_id).get()) { (end.label()) "…" }
            }
        }
    }
}

async fn page(
    visit: &Visit,
    run: &RunName,
    end: ActivityEnd,
    sent: &FormFields,
    refused: &str,
) -> HttpResponse {
    let (effect, weight) = match end {
        ActivityEnd::Complete => ("The workflow continues with this result.", Weight::Usual),
        ActivityEnd::Fail => {
            ("The workflow receives this failure, and the activity is not retried.", Weight::Danger)
        }
    };
    let confirmation = ConfirmationForm {
        back: back(ExecutionKind::Workflow, run),
        title: &format!("{} activity {}?", end.label(), sent.get("activity")),
        text: html! { p { (effect) " A worker that still runs the activity is not stopped, and its result is ignored." } },
        refused,
        to: &end.address(run).get(),
        fields: html! {
            input type="hidden" name="activity" value=(sent.get("activity"));
            @if end == ActivityEnd::Complete {
                (form::json("value", "Result, as JSON", &sent.json("value")))
            } @else {
                (Field::new("reason", "Reason").value(sent.get("reason")))
                (form::json("value", "Details, as JSON", &sent.json("value")))
            }
        },
        leave: ("Cancel", &paths::run(&run.namespace, &run.id, &run.run, "")),
        button: end.label(),
        weight,
    };
    confirmation.answer(visit, &run.namespace, SidebarEntry::Executions).await
}

async fn send(run: RunName, Change { visit, sent }: Change, end: ActivityEnd) -> HttpResponse {
    let refused = match visit.payloads(&sent, "value") {
        Ok(value) => match call(&visit, &run, end, &sent, value).await {
            Ok(()) => return answer::redirect(&paths::run(&run.namespace, &run.id, &run.run, "")),
            Err(status) => problem::words(&status).to_owned(),
        },
        Err(reason) => reason,
    };
    page(&visit, &run, end, &sent, &refused).await
}

async fn call(
    visit: &Visit,
    run: &RunName,
    end: ActivityEnd,
    sent: &FormFields,
    value: Option<Payloads>,
) -> Result<(), Status> {
    let RunName { namespace, id: workflow_id, run: run_id } = run.clone();
    let (activity_id, identity) = (sent.get("activity").to_owned(), visit.identity());
    if end == ActivityEnd::Complete {
        let request = api::RespondActivityTaskCompletedByIdRequest {
            namespace,
            workflow_id,
            run_id,
            activity_id,
            identity,
            result: value,
            ..Default::default()
        };
        return visit.call(&request).await.map(drop);
    }
    let request = api::RespondActivityTaskFailedByIdRequest {
        failure: Some(manual_failure(sent.word("reason"), &identity, value)),
        namespace,
        workflow_id,
        run_id,
        activity_id,
        identity,
        ..Default::default()
    };
    visit.call(&request).await.map(drop)
}
