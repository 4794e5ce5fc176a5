//! A workflow's stream as text. Its batches may be encrypted, so `assets/stream.js` fetches and joins them.
//!
//! The page never subscribes. A subscriber's polls are updates, which add events and count towards the run's limits.
//!
//! The API cannot withdraw an update whose caller has left, so ten SDK subscribers that left an idle stream block new
//! subscribers until its next item. Raise `limits.updates_in_flight_max` only for small items, because all responses
//! must fit in one 4 MiB message.

use std::time::Duration;

use actix_web::{HttpResponse, web};
use everspan_history::RunSteps;
use maud::{Html, html};
use serde_json::{Value, json};
use tonic::Status;

use crate::{
    answer,
    fetch::{
        handlers::{self, CodeMetadata},
        reader, watch,
    },
    frame::Parts,
    paths::{self, ROOT},
    pieces::{encoded, payload},
    problem::{self, Problem},
    run::{RunName, stream},
    visit::Visit,
};

/// Most events that one request reads.
const EVENTS_MAX: i64 = 500;
/// A response with a workflow stream's batches ends once it holds this many bytes of them.
const BYTES_MAX: usize = 2 << 20;
/// Timeout of a query. It outlasts that of a sticky queue whose worker is gone.
const QUERY_MAX: Duration = Duration::from_secs(15);

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/workflows/{{id}}/{{run}}/stream");
    config.route(&path, web::get().to(batches));
}

/// Draws the stream section, which the script fills, and a live element that tells the script when to fetch more.
pub(super) fn section(
    parts: &mut Parts,
    (run, length): (&RunName, i64),
    steps: &RunSteps,
    metadata: &CodeMetadata,
) -> Html {
    let address = paths::run(&run.namespace, &run.id, &run.run, "stream");
    let source = html! {
        div #stream-source hidden data-address=(address) data-events=(length) {
            @if steps.all.iter().any(stream::has_step) { (stream::POLL) } @else { (metadata.handler(stream::POLL)) }
        }
    };
    html! {
        (parts.keep("stream-source", source))
        section #stream hidden data-scripted {
            header {
                h2 { "Stream" }
                label.tick { input type="checkbox"; "Show each item" }
            }
            div {}
            p."soft small" {}
        }
    }
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct StreamParameters {
    /// The ID of the last history event that the browser has already received.
    after: u32,
    /// The input of a query that polls a workflow stream, in a codec server's JSON format. If set, the stream's items
    /// are fetched from a worker instead of the history.
    poll: String,
}

async fn batches(run: RunName, params: web::Query<StreamParameters>, visit: Visit) -> HttpResponse {
    let found = match params.poll.as_str() {
        "" => from_history(&visit, &run, params.after.into()).await,
        // Runs without a worker are common, and the history has most of their items.
        poll => Ok(from_worker(&visit, &run, poll)
            .await
            .unwrap_or_else(|status| json!({ "error": problem::words(&status) }))),
    };
    match found {
        Ok(found) => answer::file(&visit, "application/json", None, found.to_string()),
        Err(status) => answer::plain(&visit, &Problem::from(status).screen()),
    }
}

async fn from_history(visit: &Visit, run: &RunName, after: i64) -> Result<Value, Status> {
    let described = watch::describe(visit, run).await?;
    let length = described.workflow_execution_info.map_or(0, |info| info.history_length);
    let shared = reader::all_steps(visit, run, length).await?;
    let mut last = length.min(after + EVENTS_MAX);
    let events = reader::range(visit, run, after + 1, last).await?;
    let (mut payloads, mut bytes) = (Vec::new(), 0);
    for event in &events {
        let Some(batch) = stream::batch(event, &shared.get().steps) else { continue };
        payloads.push(encoded::to_json(batch));
        bytes += batch.data.len();
        if bytes >= BYTES_MAX {
            last = event.event_id;
            break;
        }
    }
    Ok(json!({ "payloads": payloads, "last": last }))
}

async fn from_worker(visit: &Visit, run: &RunName, poll: &str) -> Result<Value, Status> {
    let input = payload::parse_codec_json(poll).map_err(Status::invalid_argument)?;
    let query = handlers::query(visit, run, stream::POLL, Some(input));
    let response = tokio::time::timeout(QUERY_MAX, query).await;
    let response = response.map_err(|_| Status::deadline_exceeded("no worker responded"))??;
    let payloads = payload::list(response.query_result.as_ref()).iter().map(encoded::to_json);
    Ok(json!({ "payloads": payloads.collect::<Vec<_>>() }))
}
