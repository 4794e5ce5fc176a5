//! Checks versioning overrides from callers. Errors have the text of the Temporal server.

use everspan_proto::{
    deployment::WorkerDeploymentVersion,
    enums::VersioningBehavior,
    workflow::{VersioningOverride, versioning_override::Override},
};
use everspan_types::{Error, Result, Version};

use crate::convert::normal_override;

/// Validates a versioning override for a run on a task queue. `has` tells whether that queue has a given worker
/// version.
///
/// # Errors
/// `INVALID_ARGUMENT` for an invalid override, `FAILED_PRECONDITION` for a version that the queue does not
/// have.
#[allow(deprecated)]
pub fn check(
    given: &VersioningOverride,
    queue: &str,
    has: impl Fn(&Version) -> bool,
) -> Result<()> {
    let known = |version: &Version| match has(version) {
        true => Ok(()),
        false => Err(Error::FailedPrecondition(format!(
            "Pinned version '{version}' is not present in task queue '{queue}' of type 'Workflow'"
        ))),
    };
    let named = |version: &WorkerDeploymentVersion| known(&Version::from_proto(version));
    match given.r#override.as_ref().and(normal_override(given).r#override.as_ref()) {
        Some(Override::AutoUpgrade(true)) => return Ok(()),
        Some(Override::AutoUpgrade(false)) => {
            return Err(Error::invalid("auto-upgrade override must be true"));
        }
        Some(Override::Pinned(pinned)) => {
            let Some(version) = &pinned.version else {
                return Err(Error::invalid("must provide version if override is pinned."));
            };
            if pinned.behavior == 0 {
                let what = "must specify pinned override behavior if override is pinned.";
                return Err(Error::invalid(what));
            }
            return named(version);
        }
        Some(Override::OneTime(once)) => {
            let Some(version) = &once.target_deployment_version else {
                let what = "must provide target deployment version if override is one-time.";
                return Err(Error::invalid(what));
            };
            return named(version);
        }
        None => {}
    }
    match given.behavior() {
        VersioningBehavior::Pinned => match (&given.deployment, given.pinned_version.as_str()) {
            (Some(deployment), _) => known(&Version {
                deployment: deployment.series_name.clone(),
                build_id: deployment.build_id.clone(),
            }),
            (None, "") => Err(Error::invalid(
                "must provide deployment (deprecated) or pinned version if behavior is 'PINNED'",
            )),
            (None, text) => match Version::from_text(text) {
                Some(version) => known(&version),
                None => Err(Error::invalid(format!(
                    "invalid version string \"{text}\", expected format is \
                     \"<deployment_name>.<build_id>\""
                ))),
            },
        },
        VersioningBehavior::AutoUpgrade if given.deployment.is_some() => {
            Err(Error::invalid("only provide deployment if behavior is 'PINNED'"))
        }
        VersioningBehavior::AutoUpgrade if !given.pinned_version.is_empty() => {
            Err(Error::invalid("only provide pinned version if behavior is 'PINNED'"))
        }
        VersioningBehavior::AutoUpgrade => Ok(()),
        VersioningBehavior::Unspecified => Err(Error::invalid("override behavior is required")),
    }
}
