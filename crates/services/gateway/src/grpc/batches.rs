//! RPCs for batch operations: start, stop, describe, list. The crate `everspan-jobs` runs them.

use std::cmp::Reverse;

use everspan_meta::{BatchJob, BatchName, BatchOrder, BatchState, Namespace};
use everspan_proto::{
    batch::BatchOperationInfo,
    common::Execution,
    enums::{BatchOperationState, BatchOperationType, ExecutionType},
    workflowservice::{self as api, start_batch_operation_request::Operation},
};
use everspan_rpcs::batch;
use everspan_types::{Error, Result, Time};
use everspan_visibility::Query;
use serde::{Deserialize, Serialize};
use serde_json::json;
use uuid::Uuid;

use super::{CallContext, Frontend, activities::activity_query, nexus_operations::operation_query};
use crate::paging::take_page;

/// Sort key of a job in a list: running jobs first, then those that closed last. Also the page token.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct JobPosition(bool, Reverse<u64>, String);

impl JobPosition {
    fn of(name: &BatchName, job: &BatchJob) -> Self {
        let time = job.progress.close_time.unwrap_or(job.order.start_time);
        Self(!job.is_running(), Reverse(time.as_nanos()), name.job_id.clone())
    }
}

fn state(job: &BatchJob) -> BatchOperationState {
    match job.progress.state {
        BatchState::Running => BatchOperationState::Running,
        BatchState::Completed => BatchOperationState::Completed,
        BatchState::Failed => BatchOperationState::Failed,
    }
}

/// A job's operation type, and the identity of its creator.
fn kind(job: &BatchJob) -> (BatchOperationType, &str) {
    use BatchOperationType as Kind;
    match &job.order.request.operation {
        None => (Kind::Unspecified, ""),
        Some(Operation::TerminationOperation(o)) => (Kind::TerminateWorkflow, &o.identity),
        Some(Operation::SignalOperation(o)) => (Kind::SignalWorkflow, &o.identity),
        Some(Operation::CancellationOperation(o)) => (Kind::CancelWorkflow, &o.identity),
        Some(Operation::DeletionOperation(o)) => (Kind::DeleteWorkflow, &o.identity),
        Some(Operation::ResetOperation(o)) => (Kind::ResetWorkflow, &o.identity),
        Some(Operation::UpdateWorkflowOptionsOperation(o)) => {
            (Kind::UpdateWorkflowExecutionOptions, &o.identity)
        }
        Some(Operation::UnpauseActivitiesOperation(o)) => (Kind::UnpauseActivity, &o.identity),
        Some(Operation::ResetActivitiesOperation(o)) => (Kind::ResetActivity, &o.identity),
        Some(Operation::UpdateActivityOptionsOperation(o)) => {
            (Kind::UpdateActivityOptions, &o.identity)
        }
        Some(Operation::CancelActivitiesOperation(o)) => (Kind::CancelActivity, &o.identity),
        Some(Operation::TerminateActivitiesOperation(o)) => (Kind::TerminateActivity, &o.identity),
        Some(Operation::DeleteActivitiesOperation(_)) => (Kind::DeleteActivity, ""),
        Some(Operation::CancelNexusOperationsOperation(o)) => {
            (Kind::CancelNexusOperation, &o.identity)
        }
        Some(Operation::TerminateNexusOperationsOperation(o)) => {
            (Kind::TerminateNexusOperation, &o.identity)
        }
        Some(Operation::DeleteNexusOperationsOperation(_)) => (Kind::DeleteNexusOperation, ""),
    }
}

fn require_job_id(job_id: &str) -> Result<()> {
    if job_id.is_empty() {
        return Err(Error::invalid("JobId is not set on request."));
    }
    Ok(())
}

fn check_batch_query(
    frontend: &Frontend,
    namespace: &Namespace,
    query: &str,
    kind: ExecutionType,
) -> Result<Query> {
    let parsed = match kind {
        ExecutionType::Activity => activity_query(namespace, query),
        ExecutionType::NexusOperation => operation_query(namespace, query),
        ExecutionType::Workflow | ExecutionType::Unspecified => frontend.parse(namespace, query),
    };
    parsed.map_err(|error| match error {
        Error::InvalidArgument(text) => {
            let why = text.strip_prefix("invalid query: ").unwrap_or(&text);
            let why = why.strip_prefix("malformed SQL query: ").unwrap_or(why);
            Error::invalid(format!("invalid visibility query: {why}"))
        }
        other => other,
    })
}

impl Frontend {
    pub(crate) async fn start_batch_operation(
        &self,
        cx: CallContext,
        mut r: api::StartBatchOperationRequest,
    ) -> Result<api::StartBatchOperationResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let kind = batch::execution_type(&r);
        crate::batch::check(&r)?;
        // Otherwise the job would fail for each execution.
        match &r.operation {
            Some(Operation::CancelNexusOperationsOperation(o)) => {
                self.check_reason(&o.identity, &o.reason)?;
            }
            Some(Operation::TerminateNexusOperationsOperation(o)) => {
                self.check_reason(&o.identity, &o.reason)?;
            }
            _ => {}
        }
        if r.job_id.len() > self.limits().id_length_max {
            return Err(Error::invalid("JobId length exceeds limit."));
        }
        if !r.visibility_query.is_empty() {
            // Parse the client's filter first, so that error positions are right. Then parse the filter that is
            // used.
            let query = check_batch_query(self, &namespace, &r.visibility_query, kind)?;
            // The job may run much later.
            if let Some(absolute) = query.absolute_text(&r.visibility_query) {
                r.visibility_query = absolute;
            }
            check_batch_query(self, &namespace, &batch::filter(&r), kind)?;
        }
        self.check_time_skipping_by(r.operation.as_mut())?;
        self.check_blob(&r.namespace, Some(&r))?;
        let name = BatchName { namespace: namespace.id, job_id: r.job_id.clone() };
        // The version of the ID records that the job follows chains: see `follows_chains` in the crate `jobs`.
        let id = Uuid::now_v7();
        let order = BatchOrder { id, start_time: cx.now, request: Box::new(r) };
        let creator = self.principal(&cx).as_deref().cloned();
        self.meta().start_batch(name, order, self.limits().batches_max, creator).await?;
        Ok(api::StartBatchOperationResponse {})
    }

    pub(crate) async fn stop_batch_operation(
        &self,
        cx: CallContext,
        r: api::StopBatchOperationRequest,
    ) -> Result<api::StopBatchOperationResponse> {
        let namespace = self.namespace(&r.namespace)?;
        require_job_id(&r.job_id)?;
        if r.reason.is_empty() {
            return Err(Error::invalid("Reason is not set on request."));
        }
        let name = BatchName { namespace: namespace.id, job_id: r.job_id };
        self.meta().stop_batch(cx.now, name.clone()).await?;
        // The API does not show the reason for a stop, so it is logged.
        tracing::info!(
            job_id = name.job_id,
            reason = r.reason,
            identity = r.identity,
            "a batch operation was stopped"
        );
        Ok(api::StopBatchOperationResponse {})
    }

    pub(crate) async fn describe_batch_operation(
        &self,
        _: CallContext,
        r: api::DescribeBatchOperationRequest,
    ) -> Result<api::DescribeBatchOperationResponse> {
        let namespace = self.namespace(&r.namespace)?;
        require_job_id(&r.job_id)?;
        let name = BatchName { namespace: namespace.id, job_id: r.job_id };
        let snapshot = self.meta().snapshot_if_led().await?;
        let Some(job) = snapshot.batches.get(&name) else {
            return Err(Error::not_found(format!("workflow not found for ID: {}", name.job_id)));
        };
        let ((operation_type, identity), progress) = (kind(job), &job.progress);
        let count = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        Ok(api::DescribeBatchOperationResponse {
            operation_type: operation_type as i32,
            job_id: name.job_id,
            state: state(job) as i32,
            start_time: Some(job.order.start_time.to_proto()),
            close_time: progress.close_time.map(Time::to_proto),
            total_operation_count: count(progress.total),
            complete_operation_count: count(progress.done),
            failure_operation_count: count(progress.failed),
            identity: identity.to_owned(),
            reason: job.order.request.reason.clone(),
            query: job.order.request.visibility_query.clone(),
            executions: batch::named_executions(&job.order.request),
        })
    }

    /// The first failures of a job. The API has no field for them.
    pub(crate) fn batch_failures(
        &self,
        namespace: &str,
        job_id: &str,
    ) -> Option<Vec<(Execution, String)>> {
        let name =
            BatchName { namespace: self.namespace(namespace).ok()?.id, job_id: job_id.to_owned() };
        let job = self.meta().snapshot().batches.get(&name)?.clone();
        let r#type = batch::execution_type(&job.order.request) as i32;
        let failures = job.failures.iter().cloned().map(|failure| {
            let (business_id, run_id) = (failure.target.workflow_id, failure.target.run_id);
            (Execution { r#type, business_id, run_id }, failure.reason)
        });
        Some(failures.collect())
    }

    pub(crate) async fn list_batch_operations(
        &self,
        _: CallContext,
        r: api::ListBatchOperationsRequest,
    ) -> Result<api::ListBatchOperationsResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let max = self.limits().visibility_page_max;
        let size = usize::try_from(r.page_size).ok().filter(|n| *n > 0).unwrap_or(max).min(max);
        let after: Option<JobPosition> = if r.next_page_token.is_empty() {
            None
        } else {
            let token = serde_json::from_slice(&r.next_page_token);
            Some(token.map_err(|_| Error::invalid("unable to deserialize page token"))?)
        };
        let snapshot = self.meta().snapshot_if_led().await?;
        let own = snapshot.batches.iter().filter(|(name, _)| name.namespace == namespace.id);
        let mut jobs: Vec<_> = own.map(|(name, job)| (JobPosition::of(name, job), job)).collect();
        jobs.retain(|(position, _)| after.as_ref().is_none_or(|after| position > after));
        jobs.sort_by(|(a, _), (b, _)| a.cmp(b));
        let (jobs, next_page_token) =
            take_page(jobs.into_iter(), size, |(last, _)| json!(last).to_string().into());
        let info = |(position, job): (JobPosition, &BatchJob)| BatchOperationInfo {
            job_id: position.2,
            state: state(job) as i32,
            start_time: Some(job.order.start_time.to_proto()),
            close_time: job.progress.close_time.map(Time::to_proto),
            operation_type: kind(job).0 as i32,
        };
        Ok(api::ListBatchOperationsResponse {
            operation_info: jobs.into_iter().map(info).collect(),
            next_page_token: next_page_token.into(),
        })
    }
}
