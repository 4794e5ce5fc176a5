use everspan_proto::{
    command::RequestCancelNexusOperationCommandAttributes,
    enums::{EventType, WorkflowTaskFailedCause as Cause},
    history::{NexusOperationCancelRequestedEventAttributes, history_event::Attributes},
};

use super::{CommandContext, CommandEffects, CommandError};
use crate::transaction::Transaction;

const CAUSE: Cause = Cause::BadRequestCancelNexusOperationAttributes;

/// Requests cancellation of a Nexus operation, even if it closed during this workflow task.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    by: CommandContext<'_>,
    a: &RequestCancelNexusOperationCommandAttributes,
    _: &mut CommandEffects,
) -> Result<(), CommandError> {
    let summary = by.summary.cloned();
    let id = a.scheduled_event_id;
    match tx.state.nexus.get(&id) {
        Some(operation) if operation.cancel.is_some() => {
            return Err(CommandError::task(
                CAUSE,
                format!(
                    "cancelation was already requested for an operation with scheduled event ID {id}"
                ),
            ));
        }
        None if !has_just_closed(tx, id) => {
            return Err(CommandError::task(
                CAUSE,
                format!(
                    "requested cancelation for a non-existing or already completed operation with \
                     scheduled event ID of {id}"
                ),
            ));
        }
        _ => {}
    }
    tx.write_with(
        EventType::NexusOperationCancelRequested,
        Attributes::NexusOperationCancelRequestedEventAttributes(
            NexusOperationCancelRequestedEventAttributes {
                scheduled_event_id: id,
                workflow_task_completed_event_id: by.completed_event_id,
            },
        ),
        summary,
    );
    tx.cancel_nexus(id);
    Ok(())
}

/// True if the closing event of a Nexus operation is still buffered, so that the workflow has not seen it yet.
fn has_just_closed(tx: &Transaction<'_>, id: i64) -> bool {
    tx.state.buffered.values().any(|held| {
        let closed = match &held.0.attributes {
            Some(Attributes::NexusOperationCompletedEventAttributes(a)) => a.scheduled_event_id,
            Some(Attributes::NexusOperationFailedEventAttributes(a)) => a.scheduled_event_id,
            Some(Attributes::NexusOperationCanceledEventAttributes(a)) => a.scheduled_event_id,
            Some(Attributes::NexusOperationTimedOutEventAttributes(a)) => a.scheduled_event_id,
            _ => return false,
        };
        closed == id
    })
}
