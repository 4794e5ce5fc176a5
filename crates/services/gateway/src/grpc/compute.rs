//! Compute configurations of worker deployment versions. No version has one, because every scaling group is
//! refused.

use everspan_proto::workflowservice as api;
use everspan_types::{Error, Result};

use super::{
    CallContext, Frontend,
    deployments::{no_version, requested_version},
    scaling_groups::{check, new},
};
use crate::validate;

impl Frontend {
    /// Updates a version's compute configuration. Refuses any new scaling group.
    pub(crate) async fn update_worker_deployment_version_compute_config(
        &self,
        _: CallContext,
        r: api::UpdateWorkerDeploymentVersionComputeConfigRequest,
    ) -> Result<api::UpdateWorkerDeploymentVersionComputeConfigResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let version = requested_version(r.deployment_version.as_ref(), "")?;
        let name = self.version_name(&namespace, &version)?;
        let mut request_id = r.request_id;
        validate::request_id(&mut request_id, self.limits())?;
        if !self.deployment(&name)?.versions.contains_key(&version.build_id) {
            return Err(no_version(&version));
        }
        check(&new(r.compute_config_scaling_groups))?;
        Ok(api::UpdateWorkerDeploymentVersionComputeConfigResponse::default())
    }

    pub(crate) async fn validate_worker_deployment_version_compute_config(
        &self,
        _: CallContext,
        r: api::ValidateWorkerDeploymentVersionComputeConfigRequest,
    ) -> Result<api::ValidateWorkerDeploymentVersionComputeConfigResponse> {
        self.namespace(&r.namespace)?;
        let has_removals = !r.remove_compute_config_scaling_groups.is_empty();
        if r.compute_config_scaling_groups.is_empty() || has_removals {
            return Err(Error::invalid(
                "No prior compute config found, which means nothing can be removed and something needs to \
                 be added to be valid",
            ));
        }
        check(&new(r.compute_config_scaling_groups))?;
        Ok(api::ValidateWorkerDeploymentVersionComputeConfigResponse::default())
    }
}
