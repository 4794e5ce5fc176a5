//! RPCs for workflow updates, including starts combined with an update.

use everspan_execution::nexus::link;
use everspan_meta::Namespace;
use everspan_proto::{
    common::{
        Link, WorkflowExecution,
        link::{Variant, Workflow},
    },
    enums::{EventType, UpdateWorkflowExecutionLifecycleStage as Stage},
    update::{WaitPolicy, outcome::Value},
    workflowservice::{
        self as api, execute_multi_operation_request::operation::Operation,
        execute_multi_operation_response::response::Response,
    },
};
use everspan_types::{Error, Result};
use uuid::Uuid;

use super::{CallContext, Frontend};
use crate::validate;

impl Frontend {
    pub(crate) async fn update_workflow_execution(
        &self,
        cx: CallContext,
        mut r: api::UpdateWorkflowExecutionRequest,
    ) -> Result<api::UpdateWorkflowExecutionResponse> {
        self.check_update(&mut r)?;
        let namespace = self.namespace(&r.namespace)?;
        let workflow_id = validate::execution(r.workflow_execution.as_ref())?.to_owned();
        let request_id = request_id(&r);
        let answer = self.send_request(&cx, &namespace, &workflow_id, r);
        let mut response = answer.await?;
        link_update(&mut response, &namespace.name, &request_id);
        Ok(response)
    }

    pub(crate) async fn poll_workflow_execution_update(
        &self,
        cx: CallContext,
        mut r: api::PollWorkflowExecutionUpdateRequest,
    ) -> Result<api::PollWorkflowExecutionUpdateResponse> {
        let Some(update) = &r.update_ref else {
            return Err(Error::invalid("UpdateRef is not set on request."));
        };
        let namespace = self.namespace(&r.namespace)?;
        let workflow_id = validate::execution(update.workflow_execution.as_ref())?.to_owned();
        r.wait_policy.get_or_insert_default();
        self.send_request(&cx, &namespace, &workflow_id, r).await
    }

    pub(crate) async fn execute_multi_operation(
        &self,
        cx: CallContext,
        mut r: api::ExecuteMultiOperationRequest,
    ) -> Result<api::ExecuteMultiOperationResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let [start, update] = r.operations.as_mut_slice() else { return Err(not_start_update()) };
        let (Some(Operation::StartWorkflow(start)), Some(Operation::UpdateWorkflow(update))) =
            (&mut start.operation, &mut update.operation)
        else {
            return Err(not_start_update());
        };
        let start_error = self.check_start_of(&cx, start, &namespace).err();
        let mut update_error = self.check_update_of(update, &namespace.name).err();
        let workflow_id = start.workflow_id.clone();
        let of_update = update.workflow_execution.as_ref().map_or("", |e| e.workflow_id.as_str());
        if start_error.is_none() && update_error.is_none() && workflow_id != of_update {
            let text = "WorkflowId is not consistent with previous operation(s).";
            update_error = Some(Error::invalid(text));
        }
        if start_error.is_some() || update_error.is_some() {
            let or_aborted = |e: Option<Error>| Some(e.unwrap_or(Error::OperationAborted));
            let errors = [or_aborted(start_error), or_aborted(update_error)];
            return Err(Error::MultiOperation(Box::new(errors)));
        }
        let request_id = request_id(update);
        let answer = self.send_request(&cx, &namespace, &workflow_id, r);
        let mut response = answer.await?;
        for one in &mut response.responses {
            match &mut one.response {
                Some(Response::StartWorkflow(start)) => {
                    // The shard adds a link if one is wanted. Its content is known here.
                    if let Some(link) = &mut start.link {
                        let started = EventType::WorkflowExecutionStarted;
                        let (name, run_id) = (&namespace.name, &start.run_id);
                        *link = link::to_event(name, &workflow_id, run_id, 1, started);
                    }
                }
                Some(Response::UpdateWorkflow(update)) => {
                    link_update(update, &namespace.name, &request_id);
                }
                None => {}
            }
        }
        Ok(response)
    }

    fn check_start_of(
        &self,
        cx: &CallContext,
        start: &mut api::StartWorkflowExecutionRequest,
        namespace: &Namespace,
    ) -> Result<()> {
        check_namespace(&mut start.namespace, &namespace.name)?;
        // Checked below, with an error of its own.
        let cron = std::mem::take(&mut start.cron_schedule);
        self.callback_rules().check_start(&mut start.completion_callbacks)?;
        self.check_time_skipping(start.time_skipping_config.as_mut())?;
        self.check_nexus_context(&mut start.propagated_nexus_serialization_context)?;
        validate::start(
            start,
            cx.now,
            &self.limits_of(namespace.id),
            namespace,
            self.has_version(namespace),
        )?;
        if !cron.is_empty() {
            return Err(Error::invalid("CronSchedule is not allowed."));
        }
        if start.request_eager_execution {
            return Err(Error::invalid("RequestEagerExecution is not supported."));
        }
        if start.workflow_start_delay.is_some_and(|d| d.seconds > 0 || d.nanos > 0) {
            return Err(Error::invalid("WorkflowStartDelay is not supported."));
        }
        Ok(())
    }

    fn check_update_of(
        &self,
        update: &mut api::UpdateWorkflowExecutionRequest,
        namespace: &str,
    ) -> Result<()> {
        check_namespace(&mut update.namespace, namespace)?;
        self.check_update(update)?;
        if !update.first_execution_run_id.is_empty() {
            return Err(Error::invalid("FirstExecutionRunId is not allowed."));
        }
        if update.workflow_execution.as_ref().is_some_and(|e| !e.run_id.is_empty()) {
            return Err(Error::invalid("RunId is not allowed."));
        }
        Ok(())
    }

    /// Fills in defaults, and validates an update.
    fn check_update(&self, r: &mut api::UpdateWorkflowExecutionRequest) -> Result<()> {
        validate::execution(r.workflow_execution.as_ref())?;
        let request = r.request.as_mut();
        let Some((request, meta)) = request.and_then(|r| {
            let meta = r.meta.take()?;
            Some((r, meta))
        }) else {
            return Err(Error::invalid("Update meta is not set on request."));
        };
        self.check_nexus_context(&mut request.propagated_nexus_serialization_context)?;
        let meta = request.meta.insert(meta);
        if meta.update_id.len() > self.limits().id_length_max {
            return Err(Error::invalid("UpdateId length exceeds limit."));
        }
        if meta.update_id.is_empty() {
            meta.update_id = Uuid::new_v4().to_string();
        }
        let Some(input) = &request.input else {
            return Err(Error::invalid("Update input is not set on request."));
        };
        if input.name.is_empty() {
            return Err(Error::invalid("Update name is not set on request."));
        }
        validate::links(&request.links)?;
        self.check_blob(&r.namespace, input.args.as_ref())?;
        self.callback_rules()
            .check_update(&mut request.completion_callbacks, &request.request_id)?;
        let policy = r.wait_policy.get_or_insert_with(WaitPolicy::default);
        match policy.lifecycle_stage() {
            Stage::Unspecified => policy.set_lifecycle_stage(Stage::Completed),
            Stage::Admitted => {
                return Err(Error::PermissionDenied(
                    "UpdateWorkflowExecution issued asynchronously and waiting on update admitted \
                     is not supported."
                        .into(),
                ));
            }
            _ => {}
        }
        Ok(())
    }
}

fn not_start_update() -> Error {
    Error::invalid("Operations have to be exactly [Start, Update].")
}

/// Checks that an operation's namespace matches the call's.
fn check_namespace(of_operation: &mut String, namespace: &str) -> Result<()> {
    if !of_operation.is_empty() && *of_operation != namespace {
        return Err(Error::invalid("Operation namespace did not match request's namespace."));
    }
    namespace.clone_into(of_operation);
    Ok(())
}

fn request_id(r: &api::UpdateWorkflowExecutionRequest) -> String {
    r.request.as_ref().map(|r| r.request_id.clone()).unwrap_or_default()
}

/// Fills in the target of a response's link, if there is one.
fn link_update(
    response: &mut api::UpdateWorkflowExecutionResponse,
    namespace: &str,
    request_id: &str,
) {
    let has_failed =
        matches!(response.outcome.as_ref().and_then(|o| o.value.as_ref()), Some(Value::Failure(_)));
    let execution =
        response.update_ref.as_ref().and_then(|u| u.workflow_execution.clone()).unwrap_or_default();
    let Some(link) = &mut response.link else { return };
    let WorkflowExecution { workflow_id, run_id } = execution;
    // A rejected update has no event, and a failed one cannot be told from a rejected one.
    *link = if has_failed {
        let (namespace, reason) = (namespace.to_owned(), "Update rejected".into());
        let variant = Variant::Workflow(Workflow { namespace, workflow_id, run_id, reason });
        Link { variant: Some(variant) }
    } else {
        let accepted = EventType::WorkflowExecutionUpdateAccepted;
        link::to_request(namespace, &workflow_id, &run_id, request_id, accepted)
    };
}
