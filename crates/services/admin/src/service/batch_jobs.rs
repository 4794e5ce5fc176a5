//! Changes and shows the rate of a batch job, for callers with a role in its namespace.

use std::sync::Arc;

use everspan_admin_api as admin;
use everspan_gateway::TenantCall;
use everspan_meta::{BatchJob, BatchName, BatchUpdates, Namespace};
use everspan_rpcs::CallerIdentity;
use everspan_types::{Error, Result, rpc::Needs};
use tonic::{Request, Status};

use super::AdminService;

/// The highest rate, which is also that of `limits.batch_executions_per_second_max`.
const PER_SECOND_MAX: f64 = 100_000.0;

pub(super) async fn update(
    service: &AdminService,
    request: &Request<admin::UpdateBatchJobRequest>,
) -> Result<admin::BatchJobDetails, Status> {
    let (r, who) = (request.get_ref(), request.extensions().get::<CallerIdentity>());
    let serve = |namespace: Arc<Namespace>| async move {
        if !(r.per_second > 0.0 && r.per_second <= PER_SECOND_MAX) {
            return Err(Error::invalid(format!(
                "a rate must be above 0, and at most {PER_SECOND_MAX}"
            )));
        }
        // The maximum protects the other namespaces.
        let most = service.limits.batch_executions_per_second_max;
        if let Some(who) = who
            && most > 0
            && r.per_second > most as f64
        {
            who.check(Needs::Admin, None)?;
        }
        let name = BatchName { namespace: namespace.id, job_id: r.job_id.clone() };
        let job = find(service, &name).await?;
        if !job.is_running() {
            let ended = format!("the batch job {} has already ended", name.job_id);
            return Err(Error::FailedPrecondition(ended));
        }
        let new = BatchUpdates { per_second: Some(r.per_second), already_closed: 0 };
        service.placement.meta.update_batch(name, job.order.id, new).await?;
        Ok(admin::BatchJobDetails { per_second: r.per_second, ..details(service, &job) })
    };
    service.frontend.serve_tenant(call!(request, "UpdateBatchJob", is_change: true), serve).await
}

pub(super) async fn describe(
    service: &AdminService,
    request: &Request<admin::DescribeBatchJobRequest>,
) -> Result<admin::BatchJobDetails, Status> {
    let serve = |namespace: Arc<Namespace>| async move {
        let name = BatchName { namespace: namespace.id, job_id: request.get_ref().job_id.clone() };
        Ok(details(service, &find(service, &name).await?))
    };
    service.frontend.serve_tenant(call!(request, "DescribeBatchJob", is_change: false), serve).await
}

async fn find(service: &AdminService, name: &BatchName) -> Result<BatchJob> {
    let job = service.placement.meta.snapshot_if_led().await?.batches.get(name).cloned();
    job.ok_or_else(|| Error::not_found(format!("there is no batch job {:.300}", name.job_id)))
}

fn details(service: &AdminService, job: &BatchJob) -> admin::BatchJobDetails {
    admin::BatchJobDetails {
        per_second: job
            .per_second(service.limits.batch_executions_per_second_max)
            .unwrap_or_default(),
        // The count is stored before the progress, and a new leader repeats the last executions.
        already_closed: job.updates.already_closed.min(job.progress.done),
    }
}
