use everspan_proto::{
    command::RecordMarkerCommandAttributes,
    enums::{EventType, WorkflowTaskFailedCause as Cause},
    history::{MarkerRecordedEventAttributes, history_event::Attributes},
};
use prost::Message;

use super::{CommandContext, CommandEffects, CommandError, check_id};
use crate::transaction::Transaction;

/// Records work that the worker did locally: local activities, side effects, versions.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    by: CommandContext<'_>,
    a: &RecordMarkerCommandAttributes,
    _: &mut CommandEffects,
) -> Result<(), CommandError> {
    let summary = by.summary.cloned();
    let cause = Cause::BadRecordMarkerAttributes;
    check_id(tx, cause, &a.marker_name, "MarkerName", "RecordMarkerCommand")?;
    let size: usize = a.details.values().map(Message::encoded_len).sum();
    super::check_bytes(
        tx,
        size,
        cause,
        "RecordMarkerCommandAttributes.Details exceeds size limit.",
    )?;
    tx.write_with(
        EventType::MarkerRecorded,
        Attributes::MarkerRecordedEventAttributes(MarkerRecordedEventAttributes {
            marker_name: a.marker_name.clone(),
            details: a.details.clone(),
            workflow_task_completed_event_id: by.completed_event_id,
            header: a.header.clone(),
            failure: a.failure.clone(),
        }),
        summary,
    );
    Ok(())
}
