//! Commands that schedule and cancel Nexus operations. They are part of the table in [`crate::commands`].

use everspan_execution::nexus::{Endpoint, Endpoints};
use everspan_proto::{
    command::{self as commandpb, Command, command::Attributes},
    enums::CommandType,
};

use super::{CommandDraft, command};
use crate::{
    setup::{NAMESPACE, QUEUE},
    workload::millis,
};

/// Any Nexus endpoint leads to the one task queue.
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new(|_| Some(Endpoint::new("endpoint", NAMESPACE, QUEUE)))
}

pub(crate) fn operation(d: &mut CommandDraft<'_>) -> Option<Command> {
    let close = d.rng.chance(40).then(|| millis(d.rng, 1_000, 40_000)).flatten();
    let start = d.rng.chance(20).then(|| millis(d.rng, 500, 20_000)).flatten();
    command(
        CommandType::ScheduleNexusOperation,
        Attributes::ScheduleNexusOperationCommandAttributes(
            commandpb::ScheduleNexusOperationCommandAttributes {
                endpoint: "endpoint".into(),
                service: "simulated".into(),
                operation: d.name.clone(),
                schedule_to_close_timeout: close,
                schedule_to_start_timeout: start,
                ..Default::default()
            },
        ),
    )
}

pub(crate) fn operation_cancel(d: &mut CommandDraft<'_>) -> Option<Command> {
    let open = d.view.operations.iter().filter(|(_, is_cancel_requested)| !**is_cancel_requested);
    let open: Vec<i64> = open.map(|(id, _)| *id).collect();
    let scheduled_event_id = *d.rng.pick(&open)?;
    command(
        CommandType::RequestCancelNexusOperation,
        Attributes::RequestCancelNexusOperationCommandAttributes(
            commandpb::RequestCancelNexusOperationCommandAttributes { scheduled_event_id },
        ),
    )
}

/// ID of the workflow that a handler starts for an operation's request ID.
pub(crate) fn handler_workflow_id(request_id: &str) -> String {
    format!("called-{request_id}")
}
