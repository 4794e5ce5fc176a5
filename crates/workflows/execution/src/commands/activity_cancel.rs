use everspan_proto::{
    command::RequestCancelActivityTaskCommandAttributes,
    common::{Payload, Payloads},
    enums::{EventType, WorkflowTaskFailedCause as Cause},
    history::{ActivityTaskCancelRequestedEventAttributes, history_event::Attributes},
};

use super::{CommandContext, CommandEffects, CommandError};
use crate::transaction::Transaction;

const CAUSE: Cause = Cause::BadRequestCancelActivityAttributes;

/// Requests cancellation of an activity. An activity that no worker has started is canceled immediately.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    by: CommandContext<'_>,
    a: &RequestCancelActivityTaskCommandAttributes,
    done: &mut CommandEffects,
) -> Result<(), CommandError> {
    let id = a.scheduled_event_id;
    if id <= 0 {
        return Err(CommandError::task(
            CAUSE,
            "ScheduledEventId is not set on RequestCancelActivityTaskCommand.",
        ));
    }
    let activity = tx.state.activities.get(&id);
    // Its closing event may be buffered until this workflow task ends.
    let is_known = match activity {
        Some(activity) => !activity.cancel_requested,
        None => closed_meanwhile(tx, id),
    };
    if !is_known {
        return Err(CommandError::task(
            CAUSE,
            format!(
                "invalid history builder state for action: \
                 add-activitytask-cancel-requested-event, ScheduledEventID: {id}"
            ),
        ));
    }
    let is_with_worker = activity.map(|a| a.started.is_some());
    tx.write(
        EventType::ActivityTaskCancelRequested,
        Attributes::ActivityTaskCancelRequestedEventAttributes(
            ActivityTaskCancelRequestedEventAttributes {
                scheduled_event_id: id,
                workflow_task_completed_event_id: by.completed_event_id,
            },
        ),
    );
    if is_with_worker == Some(false) {
        let details = Payloads {
            payloads: vec![Payload {
                metadata: [("encoding".to_owned(), bytes::Bytes::from_static(b"json/plain"))]
                    .into(),
                data: bytes::Bytes::from_static(b"\"ACTIVITY_ID_NOT_STARTED\""),
                ..Payload::default()
            }],
        };
        tx.close_canceled_activity(id, Some(details), by.identity);
        done.needs_workflow_task = true;
    }
    Ok(())
}

fn closed_meanwhile(tx: &Transaction<'_>, id: i64) -> bool {
    tx.state.buffered.values().any(|held| match &held.0.attributes {
        Some(Attributes::ActivityTaskCompletedEventAttributes(a)) => a.scheduled_event_id == id,
        Some(Attributes::ActivityTaskFailedEventAttributes(a)) => a.scheduled_event_id == id,
        Some(Attributes::ActivityTaskTimedOutEventAttributes(a)) => a.scheduled_event_id == id,
        Some(Attributes::ActivityTaskCanceledEventAttributes(a)) => a.scheduled_event_id == id,
        _ => false,
    })
}
