use std::time::Duration;

use everspan_proto::{
    command::ScheduleNexusOperationCommandAttributes,
    enums::{EventType, WorkflowTaskFailedCause as Cause},
    history::{NexusOperationScheduledEventAttributes, history_event::Attributes},
};

use super::{CommandContext, CommandEffects, CommandError, REFUSED, check_size};
use crate::{
    convert::{checked_duration, proto_duration},
    endpoints::EndpointQuery,
    nexus::{
        schedule::{HeaderError, NAME_MAX, OperationTimeouts, header, request_id},
        system,
    },
    transaction::Transaction,
};

const CAUSE: Cause = Cause::BadScheduleNexusOperationAttributes;
const COMMAND: &str = "ScheduleNexusOperationCommandAttributes";

/// Schedules a Nexus operation.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    by: CommandContext<'_>,
    a: &ScheduleNexusOperationCommandAttributes,
    _: &mut CommandEffects,
) -> Result<(), CommandError> {
    let summary = by.summary.cloned();
    let bad = |reason: String| CommandError::task(CAUSE, reason);
    if a.endpoint.is_empty()
        && let Some(why) = a.nexus_header.get(REFUSED)
    {
        return Err(bad(why.clone()));
    }
    let Some(endpoint) = tx.ctx.endpoints.find(EndpointQuery::Name(&a.endpoint)) else {
        return Err(bad(format!("endpoint {:?} not found", a.endpoint)));
    };
    system::check(a).map_err(bad)?;
    for (name, field) in [(&a.service, "Service"), (&a.operation, "Operation")] {
        if name.len() > NAME_MAX {
            return Err(bad(format!("{COMMAND}.{field} exceeds length limit of {NAME_MAX}")));
        }
    }
    let timeout = |given: &Option<prost_types::Duration>, field: &str| {
        checked_duration(given.as_ref())
            .map_err(|e| bad(format!("{COMMAND}.{field} is invalid: {e}")))
    };
    let timeouts = OperationTimeouts {
        schedule_to_close: timeout(&a.schedule_to_close_timeout, "ScheduleToCloseTimeout")?,
        schedule_to_start: timeout(&a.schedule_to_start_timeout, "ScheduleToStartTimeout")?,
        start_to_close: timeout(&a.start_to_close_timeout, "StartToCloseTimeout")?,
    };
    check_size(tx, a.input.as_ref(), CAUSE, &format!("{COMMAND}.Input exceeds size limit"))?;
    let nexus_header = header(&a.nexus_header).map_err(|what| {
        bad(match what {
            HeaderError::Own(name) => {
                format!("{COMMAND}.NexusHeader contains a disallowed header key: {name:?}")
            }
            HeaderError::TooLarge => format!("{COMMAND}.NexusHeader exceeds size limit"),
        })
    })?;
    let limit = tx.ctx.limits.pending_nexus_operations_max;
    if tx.state.nexus.len() >= limit {
        return Err(CommandError::task(
            Cause::PendingNexusOperationsLimitExceeded,
            format!(
                "workflow has reached the pending nexus operation limit of {limit} for this namespace. {}",
                everspan_types::size_limits::pending_limit_advice("pending_nexus_operations_max")
            ),
        ));
    }
    let timeouts = timeouts.within(tx.state.info.run_timeout);
    let given = |timeout: Duration, given: &Option<prost_types::Duration>| {
        (given.is_some() || !timeout.is_zero()).then(|| proto_duration(timeout))
    };
    let info = &tx.state.info;
    let number = info.next_event_id.unsigned_abs();
    let attributes = NexusOperationScheduledEventAttributes {
        endpoint: a.endpoint.clone(),
        endpoint_id: endpoint.id,
        service: a.service.clone(),
        operation: a.operation.clone(),
        input: a.input.clone(),
        schedule_to_close_timeout: given(timeouts.schedule_to_close, &a.schedule_to_close_timeout),
        schedule_to_start_timeout: given(timeouts.schedule_to_start, &a.schedule_to_start_timeout),
        start_to_close_timeout: given(timeouts.start_to_close, &a.start_to_close_timeout),
        nexus_header,
        workflow_task_completed_event_id: by.completed_event_id,
        request_id: request_id(info, by.poll, number, tx.ctx.now),
    };
    let id = tx.write_with(
        EventType::NexusOperationScheduled,
        Attributes::NexusOperationScheduledEventAttributes(attributes),
        summary,
    );
    tx.request_nexus(id);
    Ok(())
}
