//! Standalone Nexus operations.
//!
//! ```text
//! start ─▶ 1 NexusOperationScheduled ─ requests ─┬▶ 2 …Completed, …Failed, …Canceled, …TimedOut
//!                                                ├▶ 2 …Started ─▶ 3 the same, by callback
//!                                                └▶ 2 WorkflowExecutionTerminated
//! ```
//!
//! A cancel request and the handler's response to it have separate events.

mod describe;
mod prepare;
mod transaction;

use everspan_proto::{
    enums::EventType,
    history::{HistoryEvent, NexusOperationScheduledEventAttributes, history_event::Attributes},
    workflowservice::StartNexusOperationExecutionRequest,
};
use everspan_types::{NamespaceId, RunId};

pub use self::{
    describe::{describe, poll, stage, status},
    prepare::prepare,
};
pub use crate::outcome::{OperationOutcome, operation_outcome as outcome};

use super::StartContext;
use crate::{
    endpoints::EndpointQuery,
    nexus::schedule::request_id,
    standalone_id::{SCHEDULED_EVENT_ID, StandaloneKind},
    state::{
        Info, State,
        standalone::{EndRequests, StandaloneOperation},
    },
    transaction::{Ctx, Transaction, Transition},
};

/// Search attributes that only operations have: the name in filters, and the stored name. No custom attribute
/// may have such a name.
pub const ATTRIBUTES: [(&str, &str); 3] = [
    ("Endpoint", "TemporalNexusEndpoint"),
    ("Service", "TemporalNexusService"),
    ("RequestId", "TemporalNexusRequestId"),
];

/// The values of [`ATTRIBUTES`] by stored name. Empty if the execution is not a standalone operation.
pub fn attributes(state: &State) -> impl Iterator<Item = (&'static str, &str)> {
    let values = state.the_operation().map(|o| [&*o.endpoint, &*o.service, &*o.request_id]);
    ATTRIBUTES.into_iter().map(|(_, name)| name).zip(values.into_iter().flatten())
}

/// Starts an operation. The gateway has checked the request and filled in defaults. The caller handles an
/// open operation with the same ID.
#[must_use]
pub fn start(
    ctx: Ctx<'_>,
    namespace: NamespaceId,
    run_id: RunId,
    request: &StartNexusOperationExecutionRequest,
) -> (State, Transition) {
    let begin = StartContext {
        namespace,
        namespace_name: &request.namespace,
        run_id,
        request_id: &request.request_id,
        search_attributes: request.search_attributes.as_ref(),
    };
    let info = Info {
        workflow_type: request.operation.clone(),
        ..begin.info(ctx.now, StandaloneKind::Operation.workflow_id(&request.operation_id))
    };
    let mut state = State { info, ..State::default() };
    *state.standalone_operation = Some(StandaloneOperation {
        identity: request.identity.clone(),
        endings: EndRequests::default(),
    });
    // This node may not know the endpoint yet. The lookup is repeated before the first request.
    let endpoint = ctx.endpoints.find(EndpointQuery::Name(&request.endpoint));
    let attributes = NexusOperationScheduledEventAttributes {
        endpoint: request.endpoint.clone(),
        endpoint_id: endpoint.map(|endpoint| endpoint.id).unwrap_or_default(),
        service: request.service.clone(),
        operation: request.operation.clone(),
        input: request.input.clone(),
        schedule_to_close_timeout: request.schedule_to_close_timeout,
        schedule_to_start_timeout: request.schedule_to_start_timeout,
        start_to_close_timeout: request.start_to_close_timeout,
        nexus_header: request.nexus_header.clone(),
        workflow_task_completed_event_id: 0,
        request_id: request_id(&state.info, "", SCHEDULED_EVENT_ID.unsigned_abs(), ctx.now),
    };
    let mut tx = Transaction::new(&mut state, ctx);
    tx.write_event(HistoryEvent {
        event_time: Some(ctx.now.to_proto()),
        event_type: EventType::NexusOperationScheduled as i32,
        user_metadata: request.user_metadata.clone(),
        links: request.links.clone(),
        attributes: Some(Attributes::NexusOperationScheduledEventAttributes(attributes)),
        ..HistoryEvent::default()
    });
    tx.register_callbacks(&request.completion_callbacks);
    tx.request_nexus(SCHEDULED_EVENT_ID);
    let transition = tx.finish();
    (state, transition)
}
