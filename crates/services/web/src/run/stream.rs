//! The SDKs' workflow streams in a history. Publishers send batches of items as signals, and subscribers poll with
//! updates.

use everspan_history::{RunStep, RunSteps};
use everspan_proto::{
    common::Payload,
    history::{HistoryEvent, history_event::Attributes},
    update::outcome,
};
pub(crate) use everspan_types::STREAM_POLL as POLL;

const PUBLISH: &str = "__temporal_workflow_stream_publish";

/// True if a step publishes a batch to a workflow stream, or polls one.
pub(crate) fn has_step(step: &RunStep) -> bool {
    step.is_message() && matches!(&*step.name, PUBLISH | POLL)
}

/// True if an event belongs to a stream's publish or poll. `steps` is needed to tell a poll's completion from that of
/// another update.
pub(crate) fn has_event(event: &HistoryEvent, steps: &RunSteps) -> bool {
    match &event.attributes {
        Some(Attributes::WorkflowExecutionSignaledEventAttributes(a)) => a.signal_name == PUBLISH,
        Some(Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a)) => {
            let input = a.accepted_request.as_ref().and_then(|request| request.input.as_ref());
            input.is_some_and(|input| input.name == POLL)
        }
        Some(Attributes::WorkflowExecutionUpdateCompletedEventAttributes(a)) => {
            steps.by_event(a.accepted_event_id).is_some_and(has_step)
        }
        _ => false,
    }
}

/// The items in an event: a published batch, or the result of a poll.
pub(crate) fn batch<'e>(event: &'e HistoryEvent, steps: &RunSteps) -> Option<&'e Payload> {
    match event.attributes.as_ref().filter(|_| has_event(event, steps))? {
        Attributes::WorkflowExecutionSignaledEventAttributes(a) => {
            a.input.as_ref()?.payloads.first()
        }
        Attributes::WorkflowExecutionUpdateCompletedEventAttributes(a) => {
            match a.outcome.as_ref()?.value.as_ref()? {
                outcome::Value::Success(result) => result.payloads.first(),
                outcome::Value::Failure(_) => None,
            }
        }
        _ => None,
    }
}
