//! The page of one standalone Nexus operation.

use actix_web::web;
use everspan_proto::workflowservice::{
    DescribeNexusOperationExecutionResponse, describe_nexus_operation_execution_response::Outcome,
};
use everspan_types::rpc::RpcSubject;
use maud::{Html, html};

use super::confirmation::back;
use crate::{
    fetch::watch,
    frame::{Parts, Screen, SidebarEntry},
    listing::{ExecutionKind, operation_status},
    live::{self, View},
    paths::ROOT,
    pieces::{pane, text, time},
    problem::Problem,
    run::{
        RunName, failure, standalone,
        state::{RunState, is_open},
    },
    visit::Visit,
};

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/operations/{{id}}");
    let page = |run: RunName, visit: Visit| live::show(visit, Operation { run });
    config.route(&path, web::get().to(page)).route(&format!("{path}/{{run}}"), web::get().to(page));
}

struct Operation {
    run: RunName,
}

impl View for Operation {
    fn namespace(&self) -> Option<&str> {
        Some(&self.run.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let found = watch::describe_operation(visit, self.run.clone(), true).await?;
        let run = RunName { run: found.run_id.clone(), ..self.run.clone() };
        let mut parts = Parts::default();
        let info = found.info.clone().unwrap_or_default();
        let failure = match &found.outcome {
            Some(Outcome::Failure(failure)) => Some(failure),
            _ => None,
        };
        let state = standalone::operation(&info, failure, visit.now);
        let state = watch::state_with_verdict(visit, RpcSubject::Operation, &run, state).await;
        let page = parts.keep("page", draw(visit, &run, &found, &state));
        Ok(Screen::new(&run.id, SidebarEntry::Executions, page).live(parts))
    }
}

fn draw(
    visit: &Visit,
    run: &RunName,
    found: &DescribeNexusOperationExecutionResponse,
    state: &RunState,
) -> Html {
    let info = found.info.clone().unwrap_or_default();
    let may_change = is_open(operation_status(info.status())) && visit.may_write(&run.namespace);
    let address = ExecutionKind::Operation.address(&run.namespace, &run.id, &run.run);
    let result = match &found.outcome {
        Some(Outcome::Result(result)) => {
            pane::data("Result", std::slice::from_ref(result), None, "None")
        }
        Some(Outcome::Failure(failure)) => pane::failure("Failure", &failure::whole(failure)),
        None => pane::data("Result", &[], None, "None yet"),
    };
    html! {
        div #page {
            div.head {
                div {
                    (back(ExecutionKind::Operation, run))
                    h1.title { (state.mark) span { (run.id) } (text::copy(&run.id, "ID")) }
                    p { (state.line) }
                }
                @if may_change {
                    a.button href=(address.clone() + "/cancel") { "Cancel…" }
                    a."button fail" href=(address.clone() + "/terminate") { "Terminate…" }
                }
            }
            section.facts {
                (pane::data("Input", found.input.as_slice(), None, "None"))
                (result)
                div {
                    header { h2 { "Details" } }
                    dl {
                        dt { "Endpoint" } dd { (info.endpoint) }
                        dt { "Service" } dd { (info.service) }
                        dt { "Operation" } dd { (info.operation) }
                        @if let Some(at) = time::read(info.schedule_time.as_ref()) {
                            dt { "Scheduled" } dd { (time::timestamp(at, visit.now)) }
                        }
                        @if let Some(at) = time::read(info.close_time.as_ref()) {
                            dt { "Closed" } dd { (time::timestamp(at, visit.now)) }
                        }
                        dt { "Run" } dd.id { (text::id(&run.run)) (text::copy(&run.run, "run ID")) }
                        dt { "Attempt" } dd { (info.attempt) }
                    }
                }
            }
        }
    }
}
