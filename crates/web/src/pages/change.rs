//! Buttons that change something at once, and can be taken back: pauses, and tries of activities.

use actix_web::{HttpResponse, web};
use everspan_proto::workflowservice::{
    self as api, pause_activity_request, reset_activity_request, unpause_activity_request,
};
use tonic::Status;
use uuid::Uuid;

use crate::{
    answer,
    extract::Change,
    frame::Frame,
    paths::{self, ROOT},
    problem::Problem,
    run::RunName,
    visit::Visit,
};

/// The buttons by the last segment of their address.
const BUTTONS: [&str; 5] =
    ["pause", "unpause", "pause-activity", "unpause-activity", "try-activity"];

pub(super) fn mount(config: &mut web::ServiceConfig) {
    for button in BUTTONS {
        let path = format!("{ROOT}/{{namespace}}/workflows/{{id}}/{{run}}/{button}");
        let press = move |run: RunName, change: Change| press(run, change, button);
        config.route(&path, web::post().to(press));
    }
}

async fn press(run: RunName, Change { visit, sent }: Change, button: &str) -> HttpResponse {
    match call(&visit, &run, button, sent.get("activity").to_owned()).await {
        Ok(()) => answer::redirect(&paths::run(&run.namespace, &run.id, &run.run, "")),
        Err(status) => {
            let frame = Frame::read(&visit, Some(&run.namespace)).await;
            answer::page(&visit, &frame, &Problem::from(status).screen())
        }
    }
}

async fn call(visit: &Visit, run: &RunName, button: &str, activity: String) -> Result<(), Status> {
    let RunName { namespace, id, run: run_id } = run.clone();
    let (identity, request_id) = (visit.identity(), Uuid::new_v4().to_string());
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
