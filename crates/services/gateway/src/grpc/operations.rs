//! RPCs by which operators pause and reset runs and activities, and change their options.

use everspan_api_json::descriptors;
use everspan_meta::Namespace;
use everspan_proto::{
    common::WorkflowExecution,
    workflow::{PostResetOperation, WorkflowExecutionOptions, post_reset_operation::Variant},
    workflowservice::{self as api},
};
use everspan_shard::call::ShardCall;
use everspan_types::{Error, Result, retry_now::RetryScope};
use prost_reflect::{Kind, MessageDescriptor};
use uuid::Uuid;

use super::{CallContext, Frontend, activities};
use crate::validate;

impl Frontend {
    /// Sends a request about a workflow's activities to its shard.
    async fn on_activities<C: ShardCall>(
        &self,
        cx: &CallContext,
        namespace: &str,
        execution: Option<&WorkflowExecution>,
        names_any: bool,
        call: C,
    ) -> Result<C::Response> {
        let workflow_id = require_workflow_id(execution)?.to_owned();
        if !names_any {
            return Err(Error::invalid(
                "Either Activity.Id or Activity.Type should be set on request.",
            ));
        }
        let namespace = self.namespace(namespace)?;
        check_run_id(execution.map_or("", |e| e.run_id.as_str()))?;
        self.send_request(cx, &namespace, &workflow_id, call).await
    }

    pub(crate) async fn pause_activity(
        &self,
        cx: CallContext,
        r: api::PauseActivityRequest,
    ) -> Result<api::PauseActivityResponse> {
        let (name, execution) = (r.namespace.clone(), r.execution.clone());
        self.on_activities(&cx, &name, execution.as_ref(), r.activity.is_some(), r).await
    }

    pub(crate) async fn unpause_activity(
        &self,
        cx: CallContext,
        r: api::UnpauseActivityRequest,
    ) -> Result<api::UnpauseActivityResponse> {
        let (name, execution) = (r.namespace.clone(), r.execution.clone());
        self.on_activities(&cx, &name, execution.as_ref(), r.activity.is_some(), r).await
    }

    pub(crate) async fn reset_activity(
        &self,
        cx: CallContext,
        r: api::ResetActivityRequest,
    ) -> Result<api::ResetActivityResponse> {
        let (name, execution) = (r.namespace.clone(), r.execution.clone());
        self.on_activities(&cx, &name, execution.as_ref(), r.activity.is_some(), r).await
    }

    pub(crate) async fn update_activity_options(
        &self,
        cx: CallContext,
        r: api::UpdateActivityOptionsRequest,
    ) -> Result<api::UpdateActivityOptionsResponse> {
        require_workflow_id(r.execution.as_ref())?;
        if r.activity.is_some() {
            validate::priority(r.activity_options.as_ref().and_then(|o| o.priority.as_ref()))?;
        }
        if r.restore_original && r.update_mask.as_ref().is_some_and(|m| !m.paths.is_empty()) {
            self.namespace(&r.namespace)?;
            return Err(Error::invalid("Both UpdateMask and RestoreOriginal are provided"));
        }
        let (name, execution) = (r.namespace.clone(), r.execution.clone());
        self.on_activities(&cx, &name, execution.as_ref(), r.activity.is_some(), r).await
    }

    /// The newer form of [`Frontend::pause_activity`], which also accepts activities without a workflow.
    pub(crate) async fn pause_activity_execution(
        &self,
        cx: CallContext,
        r: api::PauseActivityExecutionRequest,
    ) -> Result<api::PauseActivityExecutionResponse> {
        let of = ActivityTarget::new(&r.workflow_id, &r.run_id, &r.activity_id);
        let limits = self.limits();
        of.check(&r.request_id, &r.identity, limits.id_length_max)?;
        if r.reason.len() > limits.blob_size_max {
            return Err(Error::invalid("reason exceeds length limit"));
        }
        if of.is_standalone() {
            return self.send_to_activity(&cx, &r.namespace.clone(), &of.activity_id, r).await;
        }
        let older = api::PauseActivityRequest {
            namespace: r.namespace,
            execution: of.execution(),
            identity: r.identity,
            activity: Some(api::pause_activity_request::Activity::Id(r.activity_id)),
            reason: r.reason,
            request_id: r.request_id,
        };
        self.pause_activity(cx, older).await?;
        Ok(api::PauseActivityExecutionResponse {})
    }

    /// The newer form of [`Frontend::unpause_activity`].
    pub(crate) async fn unpause_activity_execution(
        &self,
        cx: CallContext,
        r: api::UnpauseActivityExecutionRequest,
    ) -> Result<api::UnpauseActivityExecutionResponse> {
        let of = ActivityTarget::new(&r.workflow_id, &r.run_id, &r.activity_id);
        of.check(&r.request_id, &r.identity, self.limits().id_length_max)?;
        check_jitter(r.jitter.as_ref())?;
        if of.is_standalone() {
            return self.send_to_activity(&cx, &r.namespace.clone(), &of.activity_id, r).await;
        }
        let older = api::UnpauseActivityRequest {
            namespace: r.namespace,
            execution: of.execution(),
            identity: r.identity,
            activity: Some(api::unpause_activity_request::Activity::Id(r.activity_id)),
            jitter: r.jitter,
            ..Default::default()
        };
        self.unpause_activity(cx, older).await?;
        Ok(api::UnpauseActivityExecutionResponse {})
    }

    /// The newer form of [`Frontend::reset_activity`].
    pub(crate) async fn reset_activity_execution(
        &self,
        cx: CallContext,
        r: api::ResetActivityExecutionRequest,
    ) -> Result<api::ResetActivityExecutionResponse> {
        let of = ActivityTarget::new(&r.workflow_id, &r.run_id, &r.activity_id);
        of.check(&r.request_id, &r.identity, self.limits().id_length_max)?;
        check_jitter(r.jitter.as_ref())?;
        if of.is_standalone() {
            return self.send_to_activity(&cx, &r.namespace.clone(), &of.activity_id, r).await;
        }
        let older = api::ResetActivityRequest {
            namespace: r.namespace,
            execution: of.execution(),
            identity: everspan_shard::call::activity_reset::identity(&r.identity, &r.request_id),
            activity: Some(api::reset_activity_request::Activity::Id(r.activity_id)),
            keep_paused: r.keep_paused,
            jitter: r.jitter,
            reset_heartbeat: r.reset_heartbeat,
            restore_original_options: r.restore_original_options,
        };
        self.reset_activity(cx, older).await?;
        Ok(api::ResetActivityExecutionResponse {})
    }

    /// The newer form of [`Frontend::update_activity_options`].
    pub(crate) async fn update_activity_execution_options(
        &self,
        cx: CallContext,
        mut r: api::UpdateActivityExecutionOptionsRequest,
    ) -> Result<api::UpdateActivityExecutionOptionsResponse> {
        let of = ActivityTarget::new(&r.workflow_id, &r.run_id, &r.activity_id);
        let limits = self.limits();
        of.check(&r.request_id, &r.identity, limits.id_length_max)?;
        let paths = r.update_mask.as_ref().map_or(&[][..], |m| &m.paths);
        if r.restore_original && !paths.is_empty() {
            return Err(Error::invalid("Both UpdateMask and RestoreOriginal are provided"));
        }
        let missing = match (&r.activity_options, &r.update_mask) {
            _ if r.restore_original => None,
            (None, _) => Some("ActivityOptions are not provided"),
            (_, None) => Some("UpdateMask is not provided"),
            _ if paths.is_empty() => Some("UpdateMask must specify at least one path"),
            _ => None,
        };
        if let Some(missing) = missing {
            return Err(Error::invalid(missing));
        }
        if of.is_standalone() {
            activities::check_options(&mut r, limits)?;
            return self.send_to_activity(&cx, &r.namespace.clone(), &of.activity_id, r).await;
        }
        let older = api::UpdateActivityOptionsRequest {
            namespace: r.namespace,
            execution: of.execution(),
            identity: r.identity,
            activity: Some(api::update_activity_options_request::Activity::Id(r.activity_id)),
            activity_options: r.activity_options,
            update_mask: r.update_mask,
            restore_original: r.restore_original,
        };
        let updated = self.update_activity_options(cx, older).await?;
        let activity_options = updated.activity_options;
        Ok(api::UpdateActivityExecutionOptionsResponse { activity_options })
    }

    pub(crate) async fn update_workflow_execution_options(
        &self,
        cx: CallContext,
        mut r: api::UpdateWorkflowExecutionOptionsRequest,
    ) -> Result<api::UpdateWorkflowExecutionOptionsResponse> {
        let workflow_id = require_workflow_id(r.workflow_execution.as_ref())?.to_owned();
        let Some(mask) = &r.update_mask else {
            return Err(Error::invalid("UpdateMask is required"));
        };
        let Some(options) = &r.workflow_execution_options else {
            return Err(Error::invalid("WorkflowExecutionOptions is required"));
        };
        let is_retry = RetryScope::of(&r).is_some();
        if !is_retry {
            check_mask("error parsing UpdateMask", &mask.paths)?;
        }
        validate::priority(options.priority.as_ref())?;
        self.check_time_skipping_of(r.workflow_execution_options.as_mut())?;
        let namespace = self.namespace(&r.namespace)?;
        check_run_id(r.workflow_execution.as_ref().map_or("", |e| e.run_id.as_str()))?;
        self.send_request(&cx, &namespace, &workflow_id, r).await
    }

    pub(crate) async fn pause_workflow_execution(
        &self,
        cx: CallContext,
        r: api::PauseWorkflowExecutionRequest,
    ) -> Result<api::PauseWorkflowExecutionResponse> {
        let namespace = self.namespace(&r.namespace)?;
        self.check_pause_texts(&r.reason, &r.request_id, &r.identity)?;
        let workflow_id = r.workflow_id.clone();
        check_run_id(&r.run_id)?;
        self.pause_or_unpause(&cx, &namespace, &workflow_id, r).await
    }

    pub(crate) async fn unpause_workflow_execution(
        &self,
        cx: CallContext,
        r: api::UnpauseWorkflowExecutionRequest,
    ) -> Result<api::UnpauseWorkflowExecutionResponse> {
        self.check_pause_texts(&r.reason, &r.request_id, &r.identity)?;
        let namespace = self.namespace(&r.namespace)?;
        let workflow_id = r.workflow_id.clone();
        check_run_id(&r.run_id)?;
        self.pause_or_unpause(&cx, &namespace, &workflow_id, r).await
    }

    async fn pause_or_unpause<C: ShardCall>(
        &self,
        cx: &CallContext,
        namespace: &Namespace,
        workflow_id: &str,
        call: C,
    ) -> Result<C::Response> {
        if workflow_id.is_empty() {
            return Err(Error::invalid("WorkflowId is not set on request."));
        }
        self.send_request(cx, namespace, workflow_id, call).await
    }

    fn check_pause_texts(&self, reason: &str, request_id: &str, identity: &str) -> Result<()> {
        let limit = self.limits().id_length_max;
        for (text, name) in [(reason, "reason"), (request_id, "request id"), (identity, "identity")]
        {
            if text.len() > limit {
                return Err(Error::invalid(format!("{name} is too long.")));
            }
        }
        Ok(())
    }
}

/// The activity that a newer call names, with or without a workflow.
struct ActivityTarget {
    workflow_id: String,
    run_id: String,
    activity_id: String,
}

impl ActivityTarget {
    fn new(workflow_id: &str, run_id: &str, activity_id: &str) -> Self {
        Self {
            workflow_id: workflow_id.to_owned(),
            run_id: run_id.to_owned(),
            activity_id: activity_id.to_owned(),
        }
    }

    fn execution(&self) -> Option<WorkflowExecution> {
        Some(WorkflowExecution {
            workflow_id: self.workflow_id.clone(),
            run_id: self.run_id.clone(),
        })
    }

    fn is_standalone(&self) -> bool {
        self.workflow_id.is_empty()
    }

    /// Checks the required fields, with the Temporal server's error messages.
    fn check(&self, request_id: &str, identity: &str, limit: usize) -> Result<()> {
        if self.activity_id.is_empty() {
            return Err(Error::invalid("activity ID is required"));
        }
        let texts = [
            ("request ID", request_id),
            ("activity ID", &self.activity_id),
            ("identity", identity),
        ];
        for (name, text) in texts {
            if text.len() > limit {
                return Err(Error::invalid(format!(
                    "{name} exceeds length limit. Length={} Limit={limit}",
                    text.len()
                )));
            }
        }
        if !self.run_id.is_empty() && Uuid::parse_str(&self.run_id).is_err() {
            return Err(Error::invalid("invalid run id: must be a valid UUID"));
        }
        Ok(())
    }
}

fn check_jitter(jitter: Option<&prost_types::Duration>) -> Result<()> {
    match everspan_execution::convert::checked_duration(jitter) {
        Ok(_) => Ok(()),
        Err(e) => Err(Error::invalid(format!("invalid jitter: {e}"))),
    }
}

/// The workflow ID of an execution. It is checked before everything else.
fn require_workflow_id(execution: Option<&WorkflowExecution>) -> Result<&str> {
    match execution.map_or("", |e| e.workflow_id.as_str()) {
        "" => Err(Error::invalid("WorkflowId is not set on request.")),
        id => Ok(id),
    }
}

fn check_run_id(text: &str) -> Result<()> {
    if !text.is_empty() && Uuid::parse_str(text).is_err() {
        return Err(Error::invalid("RunId is not valid UUID."));
    }
    Ok(())
}

/// Checks the operations after a reset. Only option changes are allowed, as in the Temporal server.
pub(super) fn check_post_reset(operations: &[PostResetOperation]) -> Result<()> {
    let unsupported =
        |kind: &str| Err(Error::invalid(format!("unsupported post reset operation: {kind}")));
    for operation in operations {
        match &operation.variant {
            None => return unsupported("<nil>"),
            Some(Variant::SignalWorkflow(_)) => {
                return unsupported("*workflow.PostResetOperation_SignalWorkflow_");
            }
            Some(Variant::UpdateWorkflowOptions(update)) => {
                let paths = update.update_mask.as_ref().map_or(&[][..], |m| &m.paths);
                check_mask("error applying update_options", paths)?;
                let options = update.workflow_execution_options.as_ref();
                validate::priority(options.and_then(|o| o.priority.as_ref()))?;
            }
        }
    }
    Ok(())
}

/// Refuses a mask with unknown options. `doing` is the start of the error message.
fn check_mask(doing: &str, paths: &[String]) -> Result<()> {
    let options = descriptors::of::<WorkflowExecutionOptions>()
        .map_err(|e| Error::internal(e.to_string()))?;
    for path in paths {
        if !has_path(options.clone(), path) {
            return Err(Error::invalid(format!(
                "{doing}: proto: invalid path {path:?} for message {:?}",
                options.full_name()
            )));
        }
    }
    Ok(())
}

fn has_path(message: MessageDescriptor, path: &str) -> bool {
    let mut message = Some(message);
    path.split('.').all(|name| {
        let field = message.as_ref().and_then(|m| m.get_field_by_name(name));
        message = field.as_ref().and_then(|f| match f.kind() {
            Kind::Message(inner) if !f.is_list() && !f.is_map() => Some(inner),
            _ => None,
        });
        field.is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_mask_paths_must_be_known_snake_case_fields() {
        let check = |path: &str| check_mask("error", &[path.to_owned()]);
        for path in ["priority", "priority.priority_key", "versioning_override.behavior"] {
            assert_eq!(check(path), Ok(()), "{path}");
        }
        for path in ["", "Priority", "priority.priorityKey", "priority.priority_key.x", "no"] {
            assert!(check(path).is_err(), "{path}");
        }
    }
}
