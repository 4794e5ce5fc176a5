//! A worker's messages about updates, which come with a completed workflow task.

use std::collections::VecDeque;

use everspan_proto::{
    enums::{EventType, WorkflowTaskFailedCause as Cause},
    history::{
        WorkflowExecutionUpdateAcceptedEventAttributes,
        WorkflowExecutionUpdateCompletedEventAttributes, history_event::Attributes,
    },
    protocol::Message,
    update::{Acceptance, Rejection, Request, Response, outcome},
};
use prost::{Message as _, Name as _};

use super::CommandError;
use crate::{
    convert::cut_causes,
    state::registry::{Stage, request_message_id},
    transaction::{Transaction, UpdateEvent},
    update::links_of,
};

/// Name of the update protocol, the only protocol that workers' messages may use.
const PROTOCOL: &str = "temporal.api.update.v1";
const CAUSE: Cause = Cause::BadUpdateWorkflowExecutionMessage;

/// The messages of one workflow task completion that no command has referred to yet, in order.
pub(crate) type Messages<'a> = VecDeque<&'a Message>;

enum UpdateBody {
    Acceptance(Acceptance),
    Rejection(Rejection),
    Response(Response),
}

/// Removes the message with this ID from `messages`, and applies it.
pub(super) fn take_message(
    tx: &mut Transaction<'_>,
    message_id: &str,
    messages: &mut Messages<'_>,
) -> Result<(), CommandError> {
    if message_id.is_empty() {
        return Err(CommandError::task(CAUSE, "MessageID is not set on ProtocolMessageCommand."));
    }
    let Some(message) =
        messages.iter().position(|m| m.id == message_id).and_then(|at| messages.remove(at))
    else {
        return Err(CommandError::task(
            CAUSE,
            format!("ProtocolMessageCommand referenced absent message ID {message_id}"),
        ));
    };
    take(tx, message)
}

/// Applies the worker's remaining update messages: those that no `ProtocolMessage` command referred to.
pub(super) fn take_messages(
    tx: &mut Transaction<'_>,
    messages: &mut Messages<'_>,
) -> Result<(), CommandError> {
    while let Some(message) = messages.pop_front() {
        take(tx, message)?;
    }
    Ok(())
}

/// True if a message rejects an update.
pub(crate) fn is_rejection(message: &Message) -> bool {
    message.body.as_ref().is_some_and(|b| name(b) == Rejection::full_name())
}

/// The type name in an `Any`.
fn name(any: &prost_types::Any) -> &str {
    any.type_url.rsplit_once('/').map_or(any.type_url.as_str(), |(_, name)| name)
}

fn take(tx: &mut Transaction<'_>, message: &Message) -> Result<(), CommandError> {
    let Some(any) = &message.body else {
        return Err(CommandError::Refused("nil message body".into()));
    };
    let full_name = name(any);
    if full_name.is_empty() {
        return Err(CommandError::Refused("no message name specified".into()));
    }
    let Some((protocol, _)) = full_name.rsplit_once('.') else {
        return Err(CommandError::Refused(format!(
            "failed to extract protocol type: no . found in {full_name:?}"
        )));
    };
    if any.encoded_len() > tx.ctx.limits.blob_size_max {
        let reason = format!("Message type {full_name} exceeds size limit.");
        super::check_bytes(tx, any.encoded_len(), CAUSE, &reason)?;
    }
    if protocol != PROTOCOL {
        return Err(CommandError::task(CAUSE, format!("unsupported protocol type {protocol}")));
    }
    let body = body(full_name, any);
    let id = &message.protocol_instance_id;
    if is_rejected_now(tx, id) {
        let name = full_name.rsplit('.').next().unwrap_or_default();
        return check_state(tx, id, name, false);
    }
    if tx.state.update_status(id).is_none() {
        resurrect(tx, id, body.as_ref().ok())?;
    }
    let body = body?;
    let is_rejection = matches!(body, UpdateBody::Rejection(_));
    if !tx.state.is_running() && !is_rejection {
        // An earlier command closed the run, which also ended its updates.
        return Ok(());
    }
    match body {
        UpdateBody::Acceptance(a) => accept(tx, id, &a),
        UpdateBody::Rejection(r) => reject(tx, id, r),
        UpdateBody::Response(r) => respond(tx, id, r),
    }
}

fn body(full_name: &str, any: &prost_types::Any) -> Result<UpdateBody, CommandError> {
    let raw = any.value.as_slice();
    let body = match full_name.rsplit('.').next() {
        Some(Acceptance::NAME) => Acceptance::decode(raw).map(UpdateBody::Acceptance),
        Some(Rejection::NAME) => Rejection::decode(raw).map(UpdateBody::Rejection),
        Some(Response::NAME) => Response::decode(raw).map(UpdateBody::Response),
        other => {
            let name = other.unwrap_or_default();
            return Err(CommandError::task(
                CAUSE,
                format!("Message type *update.{name} not supported"),
            ));
        }
    };
    body.map_err(|e| CommandError::task(CAUSE, format!("unable to unmarshal request: {e}")))
}

/// Re-admits an update that was only in memory and has been lost, using the request that the worker's response repeats.
/// An update whose admission is in the history reaches the worker again in each replay; the latest response counts.
fn resurrect(
    tx: &mut Transaction<'_>,
    id: &str,
    body: Option<&UpdateBody>,
) -> Result<(), CommandError> {
    if tx.state.updates.get(id).is_some() {
        tx.state.registry.admit(id.to_owned(), None, tx.ctx.now);
        return Ok(());
    }
    tx.check_updates_total(0).map_err(CommandError::Call)?;
    let request: Option<&Request> = match body {
        Some(UpdateBody::Acceptance(a)) => a.accepted_request.as_ref(),
        Some(UpdateBody::Rejection(r)) => r.rejected_request.as_ref(),
        _ => None,
    };
    let Some(request) = request else {
        return Err(CommandError::task(
            CAUSE,
            format!(
                "update {id} wasn't found on the server. This is most likely a transient error \
                 which will be resolved automatically by retries"
            ),
        ));
    };
    tx.state.registry.admit(id.to_owned(), Some(request.clone()), tx.ctx.now);
    Ok(())
}

/// True if an earlier message in the same workflow task completion rejected the update.
fn is_rejected_now(tx: &Transaction<'_>, id: &str) -> bool {
    let is_rejection = |what: &UpdateEvent| matches!(what, UpdateEvent::Rejected(_));
    tx.updates.iter().any(|u| u.update_id == id && is_rejection(&u.what))
}

fn check_state(
    tx: &Transaction<'_>,
    id: &str,
    message: &str,
    is_right: bool,
) -> Result<(), CommandError> {
    if is_right {
        return Ok(());
    }
    // Events of this completion are provisional.
    let first = tx.events.first().map_or(i64::MAX, |e| e.event_id);
    let state = match tx.state.updates.get(id) {
        _ if is_rejected_now(tx, id) => "ProvisionallyCompleted",
        Some(record) if record.completed_event_id >= first => "ProvisionallyCompleted",
        Some(record) if record.completed_event_id > 0 => "Completed",
        Some(record) if record.accepted_event_id >= first => "ProvisionallyAccepted",
        Some(record) if record.is_accepted() => "Accepted",
        _ => match tx.state.registry.get(id).map(|p| p.stage) {
            Some(Stage::Sent) => "Sent",
            _ => "Admitted",
        },
    };
    Err(CommandError::task(
        CAUSE,
        format!(
            "invalid state transition attempted for Update {id}: received *update.{message} \
             message while in state {state}"
        ),
    ))
}

fn missing_field_error(message: &str, field: &str) -> CommandError {
    CommandError::task(CAUSE, format!("invalid *update.{message}: {field} is not set"))
}

fn accept(tx: &mut Transaction<'_>, id: &str, a: &Acceptance) -> Result<(), CommandError> {
    check_state(tx, id, "Acceptance", tx.state.registry.get(id).is_some())?;
    if a.accepted_request_sequencing_event_id == 0 {
        return Err(missing_field_error("Acceptance", "accepted_request_sequencing_event_id"));
    }
    if a.accepted_request_message_id.is_empty() {
        return Err(missing_field_error("Acceptance", "accepted_request_message_id"));
    }
    let Some(pending) = tx.state.registry.take(id) else { return Ok(()) };
    let links = pending.request.as_ref().map(links_of).unwrap_or_default();
    tx.write_linked(
        EventType::WorkflowExecutionUpdateAccepted,
        Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(
            WorkflowExecutionUpdateAcceptedEventAttributes {
                protocol_instance_id: id.to_owned(),
                accepted_request_message_id: request_message_id(id),
                accepted_request_sequencing_event_id: a.accepted_request_sequencing_event_id,
                accepted_request: pending.request,
            },
        ),
        links,
    );
    tx.report_update(id.to_owned(), UpdateEvent::Recorded);
    Ok(())
}

fn reject(tx: &mut Transaction<'_>, id: &str, r: Rejection) -> Result<(), CommandError> {
    check_state(tx, id, "Rejection", tx.state.registry.get(id).is_some())?;
    tx.state.registry.take(id);
    tx.report_rejection(id.to_owned(), r.failure.unwrap_or_default());
    Ok(())
}

fn respond(tx: &mut Transaction<'_>, id: &str, mut r: Response) -> Result<(), CommandError> {
    let accepted_event_id =
        tx.state.updates.get(id).filter(|u| u.is_open()).map(|u| u.accepted_event_id);
    check_state(tx, id, "Response", accepted_event_id.is_some())?;
    let Some(meta) = &r.meta else { return Err(missing_field_error("Response", "meta")) };
    if meta.update_id.is_empty() {
        return Err(missing_field_error("Response", "meta.update_id"));
    }
    if meta.update_id != id {
        return Err(CommandError::task(
            CAUSE,
            format!("invalid *update.Response: meta.update_id != {id}"),
        ));
    }
    let Some(outcome) = &mut r.outcome else {
        return Err(missing_field_error("Response", "outcome"));
    };
    if let Some(outcome::Value::Failure(failure)) = &mut outcome.value {
        cut_causes(Some(failure));
    }
    tx.write(
        EventType::WorkflowExecutionUpdateCompleted,
        Attributes::WorkflowExecutionUpdateCompletedEventAttributes(
            WorkflowExecutionUpdateCompletedEventAttributes {
                meta: r.meta,
                accepted_event_id: accepted_event_id.unwrap_or_default(),
                outcome: r.outcome,
            },
        ),
    );
    tx.update_completed(id);
    tx.report_update(id.to_owned(), UpdateEvent::Recorded);
    Ok(())
}
