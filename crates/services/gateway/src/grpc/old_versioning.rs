//! Earlier forms of worker versioning, which worker deployments replaced. Replies like a Temporal server that has
//! them disabled, which is its default.

use everspan_proto::workflowservice as api;
use everspan_types::{Error, Result};

use super::{CallContext, Frontend};

fn reject_as_disabled<T>(what: &str) -> Result<T> {
    Err(Error::PermissionDenied(format!(
        "Worker versioning {what}, deprecated) is disabled on this namespace."
    )))
}

fn reject_as_removed<T>() -> Result<T> {
    Err(Error::Unimplemented(
        "Deployments are deprecated and no longer supported, use Worker Deployments instead".into(),
    ))
}

macro_rules! answers {
    ($($method:ident: $request:ident => $response:ident, $answer:expr;)*) => {
        impl Frontend { $(
            pub(crate) async fn $method(
                &self,
                _: CallContext,
                _: api::$request,
            ) -> Result<api::$response> {
                $answer
            }
        )* }
    };
}

const SETS: &str = "v0.1 (Version Set-based";
const RULES: &str = "v0.2 (Rules-based";

answers! {
    update_worker_build_id_compatibility: UpdateWorkerBuildIdCompatibilityRequest => UpdateWorkerBuildIdCompatibilityResponse, reject_as_disabled(SETS);
    get_worker_build_id_compatibility: GetWorkerBuildIdCompatibilityRequest => GetWorkerBuildIdCompatibilityResponse, reject_as_disabled(SETS);
    update_worker_versioning_rules: UpdateWorkerVersioningRulesRequest => UpdateWorkerVersioningRulesResponse, reject_as_disabled(RULES);
    get_worker_versioning_rules: GetWorkerVersioningRulesRequest => GetWorkerVersioningRulesResponse, reject_as_disabled(RULES);
    get_worker_task_reachability: GetWorkerTaskReachabilityRequest => GetWorkerTaskReachabilityResponse, reject_as_disabled(RULES);
    describe_deployment: DescribeDeploymentRequest => DescribeDeploymentResponse, reject_as_removed();
    list_deployments: ListDeploymentsRequest => ListDeploymentsResponse, reject_as_removed();
    get_deployment_reachability: GetDeploymentReachabilityRequest => GetDeploymentReachabilityResponse, reject_as_removed();
    get_current_deployment: GetCurrentDeploymentRequest => GetCurrentDeploymentResponse, reject_as_removed();
    set_current_deployment: SetCurrentDeploymentRequest => SetCurrentDeploymentResponse, reject_as_removed();
}
