//! The operations of an `ExecuteMultiOperation`: a start, and an update for the run that it starts
//! or finds.

use everspan_proto::workflowservice::{
    self as api, ExecuteMultiOperationRequest, StartWorkflowExecutionRequest,
    StartWorkflowExecutionResponse, UpdateWorkflowExecutionRequest,
    UpdateWorkflowExecutionResponse,
    execute_multi_operation_request::operation::Operation,
    execute_multi_operation_response::{self as multi, response::Response},
};
use everspan_types::{Error, Result};

use crate::call::{Reply, start::terminates};

/// An update-with-start call whose start is done, with the response to that start.
#[derive(Debug)]
pub(crate) struct MultiOperation {
    pub(crate) request: Box<ExecuteMultiOperationRequest>,
    pub(crate) start: StartWorkflowExecutionResponse,
}

impl MultiOperation {
    pub(crate) fn update(&self) -> Option<&UpdateWorkflowExecutionRequest> {
        update_of(&self.request)
    }

    /// Builds the error of an update-with-start whose update failed. It has one entry for each of the two operations.
    pub(crate) fn update_failed(&self, error: Error) -> Error {
        let start = (!self.start.started).then_some(Error::OperationAborted);
        Error::MultiOperation(Box::new([start, Some(error)]))
    }
}

/// Builds the error of an update-with-start whose start failed. The update is reported as aborted.
pub(crate) fn start_failed(error: Error) -> Error {
    Error::MultiOperation(Box::new([Some(error), Some(Error::OperationAborted)]))
}

/// The start request within an update-with-start. The gateway has checked that there is one.
pub(crate) fn start_of(r: &ExecuteMultiOperationRequest) -> Result<&StartWorkflowExecutionRequest> {
    r.operations
        .iter()
        .find_map(|o| match &o.operation {
            Some(Operation::StartWorkflow(start)) => Some(start),
            _ => None,
        })
        .ok_or_else(|| Error::internal("the multi-operation request has no start operation"))
}

pub(crate) fn update_of(
    r: &ExecuteMultiOperationRequest,
) -> Option<&UpdateWorkflowExecutionRequest> {
    r.operations.iter().find_map(|o| match &o.operation {
        Some(Operation::UpdateWorkflow(update)) => Some(update),
        _ => None,
    })
}

/// The update ID within an update-with-start request; empty if there is none.
pub(crate) fn update_id(r: &ExecuteMultiOperationRequest) -> &str {
    update_of(r)
        .and_then(|u| u.request.as_ref()?.meta.as_ref())
        .map_or("", |m| m.update_id.as_str())
}

/// True if a run can deduplicate a retry of the call: it has a request ID and an update ID, and terminates no run.
pub(crate) fn is_idempotent(r: &ExecuteMultiOperationRequest) -> bool {
    let is_known =
        |start: &StartWorkflowExecutionRequest| !start.request_id.is_empty() && !terminates(start);
    start_of(r).is_ok_and(is_known) && !update_id(r).is_empty()
}

/// The start response within the response to an update-with-start.
pub(crate) fn start_reply_of(
    r: &mut api::ExecuteMultiOperationResponse,
) -> Option<&mut StartWorkflowExecutionResponse> {
    r.responses.iter_mut().find_map(|part| match &mut part.response {
        Some(Response::StartWorkflow(start)) => Some(start),
        _ => None,
    })
}

pub(crate) fn reply(
    start: StartWorkflowExecutionResponse,
    update: UpdateWorkflowExecutionResponse,
) -> Reply {
    let response = |r| multi::Response { response: Some(r) };
    Reply::ExecuteMultiOperation(Box::new(api::ExecuteMultiOperationResponse {
        responses: vec![
            response(Response::StartWorkflow(start)),
            response(Response::UpdateWorkflow(update)),
        ],
    }))
}
