//! Batch operations on standalone activities and Nexus operations.

use everspan_meta::{BatchOrder, BatchTarget};
use everspan_proto::workflowservice::{self as api, start_batch_operation_request::Operation};
use everspan_rpcs::{Rpcs, Sender};
use tonic::{Code, Status};

use super::attempt::request_id;

/// Applies a job's operation to one activity or Nexus operation.
///
/// # Errors
/// The status of the call, unless it says that the execution has closed.
pub(super) async fn operate_on_standalone<R: Rpcs>(
    rpcs: &R,
    server: &Sender,
    order: &BatchOrder,
    target: &BatchTarget,
) -> Result<(), Status> {
    let namespace = order.request.namespace.clone();
    let (id, run_id) = (target.workflow_id.clone(), target.run_id.clone());
    let request_id = request_id(order, target);
    let done = match order.request.operation.clone() {
        Some(Operation::TerminateActivitiesOperation(o)) => {
            let call = api::TerminateActivityExecutionRequest {
                namespace,
                activity_id: id,
                run_id,
                identity: o.identity,
                request_id,
                reason: o.reason,
            };
            rpcs.call(&call, server).await.map(drop)
        }
        Some(Operation::CancelActivitiesOperation(o)) => {
            let call = api::RequestCancelActivityExecutionRequest {
                namespace,
                activity_id: id,
                run_id,
                identity: o.identity,
                request_id,
                reason: o.reason,
            };
            rpcs.call(&call, server).await.map(drop)
        }
        Some(Operation::DeleteActivitiesOperation(_)) => {
            let call = api::DeleteActivityExecutionRequest { namespace, activity_id: id, run_id };
            rpcs.call(&call, server).await.map(drop)
        }
        Some(Operation::TerminateNexusOperationsOperation(o)) => {
            let call = api::TerminateNexusOperationExecutionRequest {
                namespace,
                operation_id: id,
                run_id,
                identity: o.identity,
                request_id,
                reason: o.reason,
            };
            rpcs.call(&call, server).await.map(drop)
        }
        Some(Operation::CancelNexusOperationsOperation(o)) => {
            let call = api::RequestCancelNexusOperationExecutionRequest {
                namespace,
                operation_id: id,
                run_id,
                identity: o.identity,
                request_id,
                reason: o.reason,
            };
            rpcs.call(&call, server).await.map(drop)
        }
        Some(Operation::DeleteNexusOperationsOperation(_)) => {
            let call =
                api::DeleteNexusOperationExecutionRequest { namespace, operation_id: id, run_id };
            rpcs.call(&call, server).await.map(drop)
        }
        _ => Err(Status::internal("the batch operation is for workflows")),
    };
    match done {
        // The execution has closed, or is about to.
        Err(error) if error.code() == Code::FailedPrecondition => Ok(()),
        done => done,
    }
}
