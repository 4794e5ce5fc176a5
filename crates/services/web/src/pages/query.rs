//! Queries a workflow: with one of its own queries, or for its stack trace.

use std::time::Duration;

use actix_web::{HttpResponse, web};
use maud::{Html, html};
use tonic::Code;

use super::confirmation::back;
use crate::{
    answer,
    extract::Change,
    fetch::handlers,
    frame::{Frame, Screen, SidebarEntry},
    listing::ExecutionKind,
    paths::ROOT,
    pieces::{
        encoded::PayloadFormat,
        form::{self, Field, FormFields},
        payload,
    },
    problem,
    run::RunName,
    visit::Visit,
};

/// The built-in query with which SDKs report a workflow's stack trace.
const STACK_TRACE: &str = "__stack_trace";
/// How long the page waits for a worker to answer the query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/workflows/{{id}}/{{run}}/query");
    config.route(&path, web::get().to(page)).route(&path, web::post().to(post_query));
}

async fn page(
    run: RunName,
    params: web::Query<Vec<(String, String)>>,
    visit: Visit,
) -> HttpResponse {
    screen(run, FormFields(params.into_inner()), visit).await
}

/// Handles the query form as a POST, which the browser uses if the input is too long for a URL.
async fn post_query(run: RunName, Change { visit, sent }: Change) -> HttpResponse {
    screen(run, sent, visit).await
}

async fn screen(run: RunName, params: FormFields, visit: Visit) -> HttpResponse {
    let (frame, names, result) = futures::join!(
        Frame::read(&visit, Some(&run.namespace)),
        handlers::suggestions(&visit, &run, &params, |known| known.options(handlers::QUERIES)),
        result(&visit, &run, &params),
    );
    let title = if params.get("name") == STACK_TRACE { "Stack trace" } else { "Query" };
    let main = html! {
        div.first {
            div.back { (back(ExecutionKind::Workflow, &run)) }
            h1 { (title) }
            p.soft {
                "A worker runs the query. It reads the workflow's state, and changes nothing."
            }
            (result)
            @if title == "Query" {
                form.ask {
                    template data-if-long { (form::token(&visit.form_token)) }
                    (Field::new("name", "Name").value(params.get("name")).list("names").required())
                    (names)
                    (form::json("input", "Input, as JSON", &params.json("input")))
                    p.acts { button."button main" { "Run query" } }
                }
            }
        }
    };
    answer::page(&visit, &frame, &Screen::new(title, SidebarEntry::Executions, main))
}

async fn result(visit: &Visit, run: &RunName, params: &FormFields) -> Html {
    let refused = |text: &str| html! { p."strip refused" role="alert" { (text) } };
    let name = params.word("name");
    if name.is_empty() {
        return Html::default();
    }
    let input = match params.payloads("input") {
        Ok(input) => input,
        Err(reason) => return refused(&reason),
    };
    match tokio::time::timeout(QUERY_TIMEOUT, handlers::query(visit, run, name, input)).await {
        Ok(Ok(answer)) => {
            let result = answer.query_result.unwrap_or_default().payloads;
            match &result[..] {
                // A stack trace is a text of many lines.
                [one] if name == STACK_TRACE => {
                    html! { pre.data { (payload::display_text(one, PayloadFormat::Plain)) } }
                }
                [] => html! { pre."data soft" { "The query returned no result" } },
                all => payload::block(all, None),
            }
        }
        Ok(Err(status)) if status.code() != Code::DeadlineExceeded => {
            refused(problem::words(&status))
        }
        _ => refused("No worker responded within 10 s. Start one for the workflow's queue."),
    }
}
