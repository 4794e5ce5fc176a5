//! Time skipping of single workflows: checks its configuration, and serves the long poll that waits for it.

use everspan_execution::convert::checked_duration;
use everspan_proto::{
    common::TimeSkippingConfig,
    workflow::{PostResetOperation, WorkflowExecutionOptions, post_reset_operation::Variant},
    workflowservice::{self as api, start_batch_operation_request::Operation},
};
use everspan_types::{Error, Result};

use super::{CallContext, Frontend};
use crate::validate;

const NAMELESS: &str = "Time skipping config invalid: fast_forward_id must be set";

impl Frontend {
    /// Checks a configuration, and fills in defaults.
    pub(super) fn check_time_skipping(
        &self,
        config: Option<&mut TimeSkippingConfig>,
    ) -> Result<()> {
        let Some(config) = config else { return Ok(()) };
        let skips = i32::try_from(self.limits().time_skips_default).unwrap_or(i32::MAX);
        complete(config, skips)
    }

    /// The same for workflow options.
    pub(super) fn check_time_skipping_of(
        &self,
        options: Option<&mut WorkflowExecutionOptions>,
    ) -> Result<()> {
        self.check_time_skipping(options.and_then(|options| options.time_skipping_config.as_mut()))
    }

    /// The same for the operations after a reset.
    pub(super) fn check_time_skipping_after(
        &self,
        operations: &mut [PostResetOperation],
    ) -> Result<()> {
        operations.iter_mut().try_for_each(|operation| match &mut operation.variant {
            Some(Variant::UpdateWorkflowOptions(update)) => {
                self.check_time_skipping_of(update.workflow_execution_options.as_mut())
            }
            _ => Ok(()),
        })
    }

    /// The same for a batch operation.
    pub(super) fn check_time_skipping_by(&self, operation: Option<&mut Operation>) -> Result<()> {
        match operation {
            Some(Operation::UpdateWorkflowOptionsOperation(update)) => {
                self.check_time_skipping_of(update.workflow_execution_options.as_mut())
            }
            Some(Operation::ResetOperation(reset)) => {
                self.check_time_skipping_after(&mut reset.post_reset_operations)
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn poll_workflow_execution_time_skipping(
        &self,
        cx: CallContext,
        r: api::PollWorkflowExecutionTimeSkippingRequest,
    ) -> Result<api::PollWorkflowExecutionTimeSkippingResponse> {
        let workflow_id = validate::execution(r.workflow_execution.as_ref())?.to_owned();
        let namespace = self.namespace(&r.namespace)?;
        if r.fast_forward_id.trim().is_empty() {
            return Err(Error::invalid(NAMELESS));
        }
        self.send_request(&cx, &namespace, &workflow_id, r).await
    }
}

fn complete(config: &mut TimeSkippingConfig, skips_default: i32) -> Result<()> {
    let invalid = |why: &str| Err(Error::invalid(format!("Time skipping config invalid: {why}")));
    if config.max_session_skip_count < 0 {
        return invalid("max_session_skip_count must not be negative");
    }
    if config.max_session_skip_count == 0 {
        config.max_session_skip_count = skips_default;
    }
    let Some(fast_forward) = &config.fast_forward_config else { return Ok(()) };
    if fast_forward.enable_fast_forward_propagation {
        let what =
            "enable_fast_forward_propagation is experimental, and not implemented by Everspan";
        return Err(Error::Unimplemented(what.into()));
    }
    if !checked_duration(fast_forward.duration.as_ref()).is_ok_and(|length| !length.is_zero()) {
        return invalid("fast_forward duration must be positive");
    }
    if fast_forward.id.trim().is_empty() {
        return Err(Error::invalid(NAMELESS));
    }
    if !config.enabled {
        let why = "time_skipping_config: cannot set fast_forward when enabled is false";
        return Err(Error::invalid(why));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use everspan_proto::common::FastForwardConfig;

    use super::*;

    #[test]
    fn time_skipping_config_gets_defaults_or_is_refused_if_invalid() {
        let fast_forward = |id: &str, seconds| {
            let duration = Some(prost_types::Duration { seconds, nanos: 0 });
            Some(FastForwardConfig { id: id.into(), duration, ..Default::default() })
        };
        let config = |enabled, fast_forward_config, max_session_skip_count| TimeSkippingConfig {
            enabled,
            fast_forward_config,
            max_session_skip_count,
            ..TimeSkippingConfig::default()
        };
        for (mut given, expected) in [
            (config(true, None, 0), Ok(200)),
            (config(false, None, 0), Ok(200)),
            (config(true, fast_forward("a", 1), 3), Ok(3)),
            (config(true, None, -1), Err("negative")),
            (config(true, fast_forward("a", 0), 0), Err("positive")),
            (config(true, fast_forward("a", -1), 0), Err("positive")),
            (config(true, Some(FastForwardConfig::default()), 0), Err("positive")),
            (config(true, fast_forward(" ", 1), 0), Err("fast_forward_id")),
            (config(false, fast_forward("a", 1), 0), Err("enabled is false")),
        ] {
            match (complete(&mut given, 200), expected) {
                (Ok(()), Ok(skips)) => assert_eq!(given.max_session_skip_count, skips),
                (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
                (found, expected) => panic!("{found:?} for {given:?}, not {expected:?}"),
            }
        }
    }
}
