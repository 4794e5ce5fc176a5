//! Batch operations on activities without a workflow.

use everspan_meta::{BatchOrder, BatchTarget};
use everspan_proto::workflowservice::{self as api, start_batch_operation_request::Operation};
use everspan_rpcs::{Rpcs, Sender};
use tonic::{Code, Status};

use super::operation::request_id;

/// Applies a job's operation to one activity.
///
/// # Errors
/// The status of the call, unless it says that the activity has closed.
pub(super) async fn operate_on_activity<R: Rpcs>(
    rpcs: &R,
    server: &Sender,
    order: &BatchOrder,
    target: &BatchTarget,
) -> Result<(), Status> {
    let namespace = order.request.namespace.clone();
    let (activity_id, run_id) = (target.workflow_id.clone(), target.run_id.clone());
    let request_id = request_id(order, target);
    let done = match order.request.operation.clone() {
        Some(Operation::TerminateActivitiesOperation(o)) => {
            let call = api::TerminateActivityExecutionRequest {
                namespace,
                activity_id,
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
                activity_id,
                run_id,
                identity: o.identity,
                request_id,
                reason: o.reason,
            };
            rpcs.call(&call, server).await.map(drop)
        }
        Some(Operation::DeleteActivitiesOperation(_)) => {
            let call = api::DeleteActivityExecutionRequest { namespace, activity_id, run_id };
            rpcs.call(&call, server).await.map(drop)
        }
        _ => Err(Status::internal("the batch operation is not for activities")),
    };
    match done {
        // The activity has closed, or is about to.
        Err(error) if error.code() == Code::FailedPrecondition => Ok(()),
        done => done,
    }
}
