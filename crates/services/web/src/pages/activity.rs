//! The page of one standalone activity.

use actix_web::{HttpResponse, web};
use everspan_proto::{activity::activity_execution_outcome::Value, workflowservice as api};
use everspan_types::{Time, rpc::RpcSubject, stuck::StuckCause};
use maud::{Html, html};
use tonic::Status;

use super::{change, confirmation::back, progress};
use crate::{
    answer,
    extract::Change,
    fetch::{permits, watch},
    frame::{Frame, Parts, Screen, SidebarEntry},
    listing::{ExecutionKind, activity_status},
    live::{self, View},
    paths::ROOT,
    pieces::{form, mark::Mark, pane, payload, text, time},
    problem::Problem,
    run::{
        RunName, failure,
        permits::is_attribute,
        progress::RunningActivity,
        standalone,
        state::{RunState, is_open},
    },
    visit::Visit,
};

/// The actions on a standalone activity, each the last path segment of its route.
const BUTTONS: [&str; 3] = ["pause", "unpause", "try"];

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/activities/{{id}}");
    for button in BUTTONS {
        let press = move |run: RunName, change: Change| press(run, change, button);
        config.route(&format!("{path}/{{run}}/{button}"), web::post().to(press));
    }
    let page = |run: RunName, visit: Visit| live::show(visit, Activity { run });
    config.route(&path, web::get().to(page)).route(&format!("{path}/{{run}}"), web::get().to(page));
}

struct Activity {
    run: RunName,
}

impl View for Activity {
    fn namespace(&self) -> Option<&str> {
        Some(&self.run.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let found = watch::describe_activity(visit, self.run.clone(), true).await?;
        let run = RunName { run: found.run_id.clone(), ..self.run.clone() };
        let mut parts = Parts::default();
        let info = found.info.clone().unwrap_or_default();
        let state = standalone::activity(&info, found.outcome.as_ref(), visit.now);
        let state = permits::of_activity(visit, &run, info.search_attributes.as_ref(), state).await;
        let state = watch::state_with_verdict(visit, RpcSubject::Activity, &run, state).await;
        let is_lost = state.mark == Mark::Stuck && is_worker_gone(visit, &run).await;
        let lost_start = time::read(info.last_started_time.as_ref()).filter(|_| is_lost);
        let page = parts.keep("page", draw(visit, &run, &found, &state, lost_start));
        Ok(Screen::new(&run.id, SidebarEntry::Executions, page).live(parts))
    }
}

async fn is_worker_gone(visit: &Visit, run: &RunName) -> bool {
    let verdicts = visit.run_verdicts(&run.namespace, RpcSubject::Activity, (&run.id, &run.run));
    verdicts.await.iter().any(|verdict| verdict.group.cause == StuckCause::WorkerGone)
}

/// Draws a standalone activity's page. `lost_start` is the start time of an attempt whose worker is gone.
fn draw(
    visit: &Visit,
    run: &RunName,
    found: &api::DescribeActivityExecutionResponse,
    state: &RunState,
    lost_start: Option<Time>,
) -> Html {
    let info = found.info.clone().unwrap_or_default();
    let may_change = is_open(activity_status(info.status())) && visit.may_write(&run.namespace);
    let address = ExecutionKind::Activity.address(&run.namespace, &run.id, &run.run);
    let button = |label: &str, name: &str| {
        form::button(label, &format!("{address}/{name}"), &visit.form_token, &[])
    };
    let name = info.activity_type.as_ref().map(|t| t.name.as_str()).unwrap_or_default();
    let result = match found.outcome.as_ref().and_then(|outcome| outcome.value.as_ref()) {
        Some(Value::Result(result)) => pane::data("Result", &result.payloads, None, "None"),
        Some(Value::Failure(failure)) => pane::failure("Failure", &failure::whole(failure)),
        None => pane::data("Result", &[], None, "None yet"),
    };
    let trace = info.last_failure.as_ref().filter(|_| may_change).map(failure::whole);
    html! {
        div #page {
            div.head {
                div {
                    (back(ExecutionKind::Activity, run))
                    h1.title { (state.mark) span { (run.id) } (text::copy(&run.id, "ID")) }
                    p.fail[state.mark == Mark::Failed] { (state.line) }
                }
                @if may_change {
                    @if state.mark == Mark::Paused { (button("Resume", "unpause")) }
                    @else if let Some(started) = lost_start {
                        (button("Pause", "pause"))
                        (change::end_attempts(visit, &format!("{address}/try"), [(run.id.as_str(), started)].into_iter()))
                    }
                    @else { (button("Pause", "pause")) (button("Try now", "try")) }
                    a.button href=(address.clone() + "/cancel") { "Cancel…" }
                    a."button fail" href=(address.clone() + "/terminate") { "Terminate…" }
                }
            }
            (progress::texts(info.user_metadata.as_ref(), ""))
            (progress::list(RunningActivity::of_standalone(&info).as_slice(), visit.now))
            @if let Some(trace) = trace {
                (pane::collapsed_failure("Last error, with its stack trace", &trace))
            }
            section.facts {
                (pane::data("Input", payload::list(found.input.as_ref()), None, "None"))
                (result)
                div {
                    header { h2 { "Details" } }
                    dl {
                        dt { "Type" } dd { (name) }
                        @if let Some(at) = time::read(info.schedule_time.as_ref()) {
                            dt { "Scheduled" } dd { (time::timestamp(at, visit.now)) }
                        }
                        @if let Some(at) = time::read(info.close_time.as_ref()) {
                            dt { "Closed" } dd { (time::timestamp(at, visit.now)) }
                        }
                        dt { "Run" } dd.id { (text::id(&run.run)) (text::copy(&run.run, "run ID")) }
                        dt { "Queue" } dd { (info.task_queue) }
                        dt { "Attempt" } dd { (info.attempt) }
                        @if !info.last_worker_identity.is_empty() {
                            dt { "Worker" } dd { (info.last_worker_identity) }
                        }
                        @for (name, caller) in [
                            ("Started by", &info.started_by_principal),
                            ("Processed by", &info.last_worker_principal),
                            ("Closed by", &info.closed_by_principal),
                        ] {
                            @if let Some(caller) = caller {
                                dt { (name) } dd { (crate::run::event::principal(&caller.r#type, &caller.name_at_write_time)) }
                            }
                        }
                        @for (name, value) in payload::fields(info.search_attributes.iter().flat_map(|a| &a.indexed_fields).filter(|(name, _)| !is_attribute(name))) {
                            dt title=(name) { (name) } dd { (payload::plain(value)) }
                        }
                    }
                }
            }
        }
    }
}

async fn press(run: RunName, Change { visit, sent }: Change, button: &str) -> HttpResponse {
    let outcome = match (button, sent.get("attempts")) {
        ("try", attempts) if !attempts.is_empty() => {
            change::retry_lost_attempts(&visit, &run, "", attempts).await
        }
        _ => call(&visit, &run, button).await,
    };
    match outcome {
        Ok(()) => {
            answer::redirect(&ExecutionKind::Activity.address(&run.namespace, &run.id, &run.run))
        }
        Err(status) => {
            let frame = Frame::read(&visit, Some(&run.namespace)).await;
            answer::page(&visit, &frame, &Problem::from(status).screen())
        }
    }
}

async fn call(visit: &Visit, run: &RunName, button: &str) -> Result<(), Status> {
    let RunName { namespace, id: activity_id, run: run_id } = run.clone();
    let (identity, request_id) = (visit.identity(), visit.request_id());
    match button {
        "pause" => {
            let request = api::PauseActivityExecutionRequest {
                namespace,
                activity_id,
                run_id,
                identity,
                request_id,
                ..Default::default()
            };
            visit.call(&request).await.map(drop)
        }
        "unpause" => {
            let request = api::UnpauseActivityExecutionRequest {
                namespace,
                activity_id,
                run_id,
                identity,
                request_id,
                ..Default::default()
            };
            visit.call(&request).await.map(drop)
        }
        _ => {
            let request = api::ResetActivityExecutionRequest {
                namespace,
                activity_id,
                run_id,
                identity,
                request_id,
                ..Default::default()
            };
            visit.call(&request).await.map(drop)
        }
    }
}
