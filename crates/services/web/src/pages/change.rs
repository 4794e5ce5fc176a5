//! Buttons that take effect immediately: pauses, and retries of activities.

use actix_web::{HttpResponse, web};
use everspan_proto::workflowservice::{
    self as api, pause_activity_request, reset_activity_request, unpause_activity_request,
};
use everspan_types::{
    Time, lost_attempt,
    retry_now::{self, RetryScope},
};
use maud::Html;
use tonic::{Code, Status};

use crate::{
    answer,
    extract::Change,
    frame::Frame,
    paths::{self, ROOT},
    pieces::form,
    problem::Problem,
    run::RunName,
    visit::Visit,
};

/// Most activity attempts of a lost worker that one click retries. The button stays for the remaining ones.
const ATTEMPTS_MAX: usize = 200;
/// The actions on a workflow, each the last path segment of its route.
const BUTTONS: [&str; 6] =
    ["pause", "unpause", "pause-activity", "unpause-activity", "try-activity", "retry-now"];

pub(super) fn mount(config: &mut web::ServiceConfig) {
    for button in BUTTONS {
        let path = format!("{ROOT}/{{namespace}}/workflows/{{id}}/{{run}}/{button}");
        let press = move |run: RunName, change: Change| press(run, change, button);
        config.route(&path, web::post().to(press));
    }
}

async fn press(run: RunName, Change { visit, sent }: Change, button: &str) -> HttpResponse {
    let outcome = match (button, sent.get("attempts")) {
        ("try-activity", attempts) if !attempts.is_empty() => {
            retry_lost_attempts(&visit, &run, &run.id, attempts).await
        }
        _ => call(&visit, &run, button, sent.get("activity").to_owned()).await,
    };
    match outcome {
        Ok(()) => answer::redirect(&paths::run(&run.namespace, &run.id, &run.run, "")),
        Err(status) => {
            let frame = Frame::read(&visit, Some(&run.namespace)).await;
            answer::page(&visit, &frame, &Problem::from(status).screen())
        }
    }
}

/// Draws the button that fails the attempts of a lost worker. Each attempt is an activity ID and a start
/// time.
pub(super) fn end_attempts<'a>(
    visit: &Visit,
    to: &str,
    attempts: impl Iterator<Item = (&'a str, Time)>,
) -> Html {
    let attempts: Vec<_> =
        attempts.take(ATTEMPTS_MAX).map(|(id, at)| (id, at.as_nanos())).collect();
    if attempts.is_empty() {
        return Html::default();
    }
    let attempts = serde_json::json!(attempts).to_string();
    form::button("End attempt and retry", to, &visit.form_token, &[("attempts", &attempts)])
}

/// Fails the activity attempts that the submitted [`end_attempts`] form lists, so that the server retries them.
/// `workflow_id` is empty for a standalone activity.
pub(super) async fn retry_lost_attempts(
    visit: &Visit,
    run: &RunName,
    workflow_id: &str,
    attempts: &str,
) -> Result<(), Status> {
    let attempts = serde_json::from_str::<Vec<(String, u64)>>(attempts)
        .ok()
        .filter(|attempts| attempts.len() <= ATTEMPTS_MAX)
        .ok_or_else(|| Status::invalid_argument("The form's list of attempts is invalid."))?;
    let mut outcome = Ok(());
    for (activity_id, started) in attempts {
        let request = api::RespondActivityTaskFailedByIdRequest {
            namespace: run.namespace.clone(),
            workflow_id: workflow_id.to_owned(),
            run_id: run.run.clone(),
            activity_id,
            ..lost_attempt::request(&visit.identity(), Time::from_nanos(started))
        };
        let Err(status) = visit.call(&request).await else { continue };
        match status.code() {
            // The form may have come before.
            Code::NotFound => {}
            Code::FailedPrecondition => outcome = Err(status),
            _ => return Err(status),
        }
    }
    outcome
}

async fn call(visit: &Visit, run: &RunName, button: &str, activity: String) -> Result<(), Status> {
    let RunName { namespace, id, run: run_id } = run.clone();
    let (identity, request_id) = (visit.identity(), visit.request_id());
    let execution = Some(run.execution());
    let reason = String::new();
    match button {
        "pause" => {
            let request = api::PauseWorkflowExecutionRequest {
                namespace,
                workflow_id: id,
                run_id,
                identity,
                reason,
                request_id,
            };
            visit.call(&request).await.map(drop)
        }
        "unpause" => {
            let request = api::UnpauseWorkflowExecutionRequest {
                namespace,
                workflow_id: id,
                run_id,
                identity,
                reason,
                request_id,
            };
            visit.call(&request).await.map(drop)
        }
        "retry-now" => {
            let request = retry_now::request(namespace, run.execution(), RetryScope::All, identity);
            visit.call(&request).await.map(drop)
        }
        "pause-activity" => {
            let activity = Some(pause_activity_request::Activity::Id(activity));
            let request = api::PauseActivityRequest {
                namespace,
                execution,
                identity,
                activity,
                reason,
                request_id,
            };
            visit.call(&request).await.map(drop)
        }
        "unpause-activity" => {
            let activity = Some(unpause_activity_request::Activity::Id(activity));
            let request = api::UnpauseActivityRequest {
                namespace,
                execution,
                identity,
                activity,
                ..Default::default()
            };
            visit.call(&request).await.map(drop)
        }
        _ => {
            let activity = Some(reset_activity_request::Activity::Id(activity));
            let request = api::ResetActivityRequest {
                namespace,
                execution,
                identity,
                activity,
                ..Default::default()
            };
            visit.call(&request).await.map(drop)
        }
    }
}
