//! How a workflow ended, and `everspan workflow result`.

use everspan_history::next_run_id;
use everspan_proto::{
    common::WorkflowExecution,
    history::{HistoryEvent, history_event::Attributes},
};

use super::{
    error::{ClientError, Result},
    flags::RunFlags,
    history,
    json::JsonObject,
    printer::Printer,
    session::Session,
    text,
};

const COMPLETED: &str = "COMPLETED";
/// The identity with which a reset terminates a run.
const RESETTER: &str = "history-resetter";

/// The status after an event, in the words of `temporal`. `None` if the event does not close its run.
pub(super) fn status(event: &HistoryEvent) -> Option<&'static str> {
    Some(match event.attributes.as_ref()? {
        Attributes::WorkflowExecutionCompletedEventAttributes(_) => COMPLETED,
        Attributes::WorkflowExecutionFailedEventAttributes(_) => "FAILED",
        Attributes::WorkflowExecutionTimedOutEventAttributes(_) => "TIMEOUT",
        Attributes::WorkflowExecutionCanceledEventAttributes(_) => "CANCELED",
        Attributes::WorkflowExecutionTerminatedEventAttributes(_) => "TERMINATED",
        Attributes::WorkflowExecutionContinuedAsNewEventAttributes(_) => "CONTINUED_AS_NEW",
        _ => return None,
    })
}

pub(super) fn print_card(out: &Printer, close: &HistoryEvent) -> Result<()> {
    let mut fields = vec![("Status", status(close).unwrap_or_default().to_owned())];
    match &close.attributes {
        Some(Attributes::WorkflowExecutionCompletedEventAttributes(a)) => {
            fields.push(("Result", text::payloads(a.result.as_ref())));
        }
        Some(Attributes::WorkflowExecutionFailedEventAttributes(a)) => {
            fields.push(("Failure", text::failure(a.failure.as_ref())));
        }
        Some(Attributes::WorkflowExecutionCanceledEventAttributes(a)) => {
            fields.push(("Details", text::payloads(a.details.as_ref())));
        }
        Some(Attributes::WorkflowExecutionTerminatedEventAttributes(a)) => {
            fields.extend([("Reason", a.reason.clone()), ("By", a.identity.clone())]);
            fields.push(("Details", text::payloads(a.details.as_ref())));
            if a.identity == RESETTER {
                let hint =
                    "a new run replaced this one; `describe` without --run-id shows the latest";
                fields.push(("Reset", hint.into()));
            }
        }
        _ => {}
    }
    fields.push(("Next run", next_run_id(close).unwrap_or_default().to_owned()));
    out.card("Outcome", &fields)
}

/// Adds the fields `closeEvent` and `result`.
pub(super) fn with_close_event(
    out: &Printer,
    object: JsonObject,
    close: &HistoryEvent,
) -> Result<JsonObject> {
    let object = object.json("closeEvent", &out.to_json(close)?);
    Ok(match &close.attributes {
        Some(Attributes::WorkflowExecutionCompletedEventAttributes(a)) => {
            object.json("result", &out.result_to_json(a.result.as_ref())?)
        }
        _ => object,
    })
}

/// Waits for the end of the last run of a chain. Returns that run and its close event.
pub(super) async fn wait(
    session: &Session<'_>,
    mut execution: WorkflowExecution,
) -> Result<(WorkflowExecution, HistoryEvent)> {
    loop {
        let close = history::close_event(session, &execution).await?;
        match next_run_id(&close) {
            Some(run_id) => run_id.clone_into(&mut execution.run_id),
            None => return Ok((execution, close)),
        }
    }
}

/// Prints how a workflow ended, in JSON after the fields of `object`. Fails unless it completed.
pub(super) fn report(out: &Printer, object: JsonObject, close: &HistoryEvent) -> Result<()> {
    let status = status(close).unwrap_or_default();
    let object = with_close_event(out, object.text("status", status), close)?;
    let printed = print_card(out, close).and_then(|()| out.json(&object.finish()));
    if status != COMPLETED {
        return Err(ClientError::Outcome(format!("the workflow did not complete: {status}")));
    }
    printed
}

pub(super) async fn result(session: &Session<'_>, flags: &RunFlags) -> Result<()> {
    let first = session.info(&flags.execution()).await?.execution.unwrap_or_default();
    let (last, close) = wait(session, first).await?;
    let object = JsonObject::default()
        .text("workflowId", &flags.workflow_id)
        .text("runId", flags.run_id.as_ref().unwrap_or(&last.run_id))
        .text("namespace", &session.namespace());
    report(&session.out, object, &close)
}
