//! Finds the identity that a client or a worker gives in a request.

use std::any::Any;

use everspan_proto::workflowservice as api;
use everspan_types::rpc::Request;

/// The request's identity. Empty if it has none, or is of a kind that nobody sends in bulk.
pub(super) fn identity_of<R: Request>(request: &R) -> &str {
    // The compiler knows the type, so only one branch remains for each RPC.
    let request: &dyn Any = request;
    macro_rules! with_identity {
        ($($kind:ident),* $(,)?) => {$(
            if let Some(request) = request.downcast_ref::<api::$kind>() {
                return &request.identity;
            }
        )*};
    }
    with_identity!(
        StartWorkflowExecutionRequest,
        SignalWorkflowExecutionRequest,
        SignalWithStartWorkflowExecutionRequest,
        RequestCancelWorkflowExecutionRequest,
        TerminateWorkflowExecutionRequest,
        ResetWorkflowExecutionRequest,
        PollWorkflowExecutionUpdateRequest,
        PollWorkflowTaskQueueRequest,
        RespondWorkflowTaskCompletedRequest,
        RespondWorkflowTaskFailedRequest,
        PollActivityTaskQueueRequest,
        RecordActivityTaskHeartbeatRequest,
        RecordActivityTaskHeartbeatByIdRequest,
        RespondActivityTaskCompletedRequest,
        RespondActivityTaskCompletedByIdRequest,
        RespondActivityTaskFailedRequest,
        RespondActivityTaskFailedByIdRequest,
        RespondActivityTaskCanceledRequest,
        RespondActivityTaskCanceledByIdRequest,
        PollNexusTaskQueueRequest,
        RespondNexusTaskCompletedRequest,
        RespondNexusTaskFailedRequest,
        RecordWorkerHeartbeatRequest,
        StartActivityExecutionRequest,
        StartNexusOperationExecutionRequest,
        CreateScheduleRequest,
        UpdateScheduleRequest,
        PatchScheduleRequest,
    );
    if let Some(update) = request.downcast_ref::<api::UpdateWorkflowExecutionRequest>() {
        let meta = update.request.as_ref().and_then(|request| request.meta.as_ref());
        return meta.map_or("", |meta| &meta.identity);
    }
    let multi = request.downcast_ref::<api::ExecuteMultiOperationRequest>();
    match multi.and_then(|multi| multi.operations.first()?.operation.as_ref()) {
        Some(api::execute_multi_operation_request::operation::Operation::StartWorkflow(start)) => {
            &start.identity
        }
        _ => "",
    }
}
