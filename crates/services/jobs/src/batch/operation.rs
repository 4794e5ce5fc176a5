//! Applies a batch operation to one execution, with the calls that a client would make.

use std::{sync::Arc, time::Duration};

use everspan_meta::{BatchOrder, BatchTarget};
use everspan_proto::{
    batch::{
        batch_operation_reset_activities, batch_operation_unpause_activities,
        batch_operation_update_activity_options,
    },
    common::WorkflowExecution,
    workflowservice::{
        self as api, start_batch_operation_request::Operation, trigger_workflow_rule_request::Rule,
    },
};
use everspan_rpcs::{Rpcs, Sender};
use everspan_shard::call::{activity_reset, signal_guard};
use everspan_types::Principal;
use tokio::time::timeout;
use tonic::Status;

use super::{
    attempt::request_id,
    chains::{ChainEnds, delete_with_successors, deletes_successors, is_named_run},
    reset::reset,
    standalone::operate_on_standalone,
};

/// Timeout of an attempt, as in the Temporal server.
const ATTEMPT_MAX: Duration = Duration::from_secs(30);

/// Applies a job's operation to one execution, or to its chain if the job follows chains.
///
/// # Errors
/// The status of the call that failed.
pub(super) async fn operate<R: Rpcs>(
    rpcs: &R,
    order: &BatchOrder,
    creator: Option<Arc<Principal>>,
    target: &BatchTarget,
) -> Result<(), Status> {
    let attempt = attempt(rpcs, Sender::job(ATTEMPT_MAX, creator), order, target);
    let late = |_| Err(Status::deadline_exceeded("context deadline exceeded"));
    timeout(ATTEMPT_MAX, attempt).await.unwrap_or_else(late)
}

async fn attempt<R: Rpcs>(
    rpcs: &R,
    server: Sender,
    order: &BatchOrder,
    target: &BatchTarget,
) -> Result<(), Status> {
    let request = &order.request;
    let namespace = request.namespace.clone();
    let mut execution = Some(WorkflowExecution {
        workflow_id: target.workflow_id.clone(),
        run_id: target.run_id.clone(),
    });
    let Some(operation) = request.operation.clone() else {
        // The API has no such operation: see `RULE_JOB` in the gateway's `grpc/rules.rs`.
        let rule = Some(Rule::Id(request.reason.clone()));
        let identity = String::new();
        let call = api::TriggerWorkflowRuleRequest { namespace, execution, rule, identity };
        return rpcs.call(&call, &server).await.map(drop);
    };
    let (mut once, mut first_execution_run_id) = (request_id(order, target), String::new());
    if order.follows_chains()
        && !matches!(operation, Operation::ResetOperation(_))
        && !is_named_run(order, target)
    {
        let chain = ChainEnds::of(rpcs, &server, &namespace, target).await?;
        if chain.latest.is_none() {
            return Err(Status::not_found("the workflow has ended"));
        }
        (once, first_execution_run_id) =
            (request_id(order, &chain.first(target)), chain.listed.first_run_id);
        execution.iter_mut().for_each(|latest| latest.run_id.clear());
    }
    match operation {
        Operation::TerminationOperation(o) => {
            let call = api::TerminateWorkflowExecutionRequest {
                namespace,
                workflow_execution: execution,
                reason: request.reason.clone(),
                details: o.details,
                first_execution_run_id,
                identity: o.identity,
                ..Default::default()
            };
            rpcs.call(&call, &server).await.map(drop)
        }
        Operation::CancellationOperation(o) => {
            let call = api::RequestCancelWorkflowExecutionRequest {
                namespace,
                workflow_execution: execution,
                identity: o.identity,
                request_id: once,
                first_execution_run_id,
                ..Default::default()
            };
            rpcs.call(&call, &server).await.map(drop)
        }
        Operation::SignalOperation(o) => {
            let call = api::SignalWorkflowExecutionRequest {
                namespace,
                workflow_execution: execution,
                signal_name: o.signal,
                input: o.input,
                header: o.header,
                identity: o.identity,
                request_id: once,
                ..signal_guard::request(&first_execution_run_id)
            };
            rpcs.call(&call, &server).await.map(drop)
        }
        Operation::DeletionOperation(_) if deletes_successors(order) => {
            delete_with_successors(rpcs, &server, order, target).await
        }
        Operation::DeletionOperation(_) => {
            let call =
                api::DeleteWorkflowExecutionRequest { namespace, workflow_execution: execution };
            rpcs.call(&call, &server).await.map(drop)
        }
        Operation::ResetOperation(o) => reset(rpcs, &server, order, target, o).await,
        Operation::UpdateWorkflowOptionsOperation(o) => {
            let call = api::UpdateWorkflowExecutionOptionsRequest {
                namespace,
                workflow_execution: execution,
                workflow_execution_options: o.workflow_execution_options,
                update_mask: o.update_mask,
                identity: o.identity,
            };
            rpcs.call(&call, &server).await.map(drop)
        }
        Operation::UnpauseActivitiesOperation(o) => {
            use api::unpause_activity_request::Activity as To;
            use batch_operation_unpause_activities::Activity as From;
            let call = api::UnpauseActivityRequest {
                namespace,
                execution,
                identity: o.identity,
                activity: o.activity.map(|activity| match activity {
                    From::Type(name) => To::Type(name),
                    From::MatchAll(_) => To::UnpauseAll(true),
                }),
                reset_attempts: o.reset_attempts,
                reset_heartbeat: o.reset_heartbeat,
                jitter: o.jitter,
            };
            rpcs.call(&call, &server).await.map(drop)
        }
        Operation::ResetActivitiesOperation(o) => {
            use api::reset_activity_request::Activity as To;
            use batch_operation_reset_activities::Activity as From;
            let call = api::ResetActivityRequest {
                namespace,
                execution,
                identity: activity_reset::identity(&o.identity, &once),
                activity: o.activity.map(|activity| match activity {
                    From::Type(name) => To::Type(name),
                    From::MatchAll(_) => To::MatchAll(true),
                }),
                reset_heartbeat: o.reset_heartbeat,
                keep_paused: o.keep_paused,
                jitter: o.jitter,
                restore_original_options: o.restore_original_options,
            };
            rpcs.call(&call, &server).await.map(drop)
        }
        Operation::UpdateActivityOptionsOperation(o) => {
            use api::update_activity_options_request::Activity as To;
            use batch_operation_update_activity_options::Activity as From;
            let call = api::UpdateActivityOptionsRequest {
                namespace,
                execution,
                identity: o.identity,
                activity_options: o.activity_options,
                update_mask: o.update_mask,
                activity: o.activity.map(|activity| match activity {
                    From::Type(name) => To::Type(name),
                    From::MatchAll(_) => To::MatchAll(true),
                }),
                restore_original: o.restore_original,
            };
            rpcs.call(&call, &server).await.map(drop)
        }
        Operation::TerminateActivitiesOperation(_)
        | Operation::CancelActivitiesOperation(_)
        | Operation::DeleteActivitiesOperation(_)
        | Operation::TerminateNexusOperationsOperation(_)
        | Operation::CancelNexusOperationsOperation(_)
        | Operation::DeleteNexusOperationsOperation(_) => {
            operate_on_standalone(rpcs, &server, order, target).await
        }
    }
}
