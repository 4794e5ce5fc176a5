//! RPCs for workflow executions.

use everspan_execution::{nexus::link, signal::start_of};
use everspan_proto::{
    common::{Link, WorkflowExecution, link::Variant},
    enums::{EventType, HistoryEventFilterType, ResetReapplyType},
    workflowservice as api,
};
use everspan_types::{Error, Result, TaskKind, rpc::Request};

use super::{CallContext, Frontend, close_event, context::FOLLOWS_NEXT_RUN, operations};
use crate::validate;

impl Frontend {
    pub(crate) async fn start_workflow_execution(
        &self,
        cx: CallContext,
        mut r: api::StartWorkflowExecutionRequest,
    ) -> Result<api::StartWorkflowExecutionResponse> {
        let namespace = self.namespace_for_start(&r.namespace)?;
        self.callback_rules().check_start(&mut r.completion_callbacks)?;
        self.check_time_skipping(r.time_skipping_config.as_mut())?;
        self.check_nexus_context(&mut r.propagated_nexus_serialization_context)?;
        validate::start(
            &mut r,
            cx.now,
            &self.limits_of(namespace.id),
            &namespace,
            self.has_version(&namespace),
        )?;
        let workflow_id = r.workflow_id.clone();
        let is_attached = r.on_conflict_options.is_some_and(|o| o.attach_request_id);
        let attached = is_attached.then(|| r.request_id.clone());
        let mut response = self.send_request(&cx, &namespace, &workflow_id, r).await?;
        if let Some(task) = &response.eager_workflow_task {
            cx.add_task(&task.task_token);
            everspan_broker::count_eager(TaskKind::Workflow, 1);
        }
        let (namespace, run_id) = (&namespace.name, &response.run_id);
        response.link = Some(match attached.filter(|_| !response.started) {
            None => {
                let started = EventType::WorkflowExecutionStarted;
                link::to_event(namespace, &workflow_id, run_id, 1, started)
            }
            Some(request_id) => {
                let updated = EventType::WorkflowExecutionOptionsUpdated;
                link::to_request(namespace, &workflow_id, run_id, &request_id, updated)
            }
        });
        Ok(response)
    }

    pub(crate) async fn signal_with_start_workflow_execution(
        &self,
        cx: CallContext,
        mut r: api::SignalWithStartWorkflowExecutionRequest,
    ) -> Result<api::SignalWithStartWorkflowExecutionResponse> {
        let namespace = self.namespace_for_start(&r.namespace)?;
        validate::signal_name(&r.signal_name, self.limits())?;
        self.check_blob(&namespace.name, r.signal_input.as_ref())?;
        validate::policies(
            &mut r.workflow_id_reuse_policy,
            &mut r.workflow_id_conflict_policy,
            true,
        )?;
        self.check_time_skipping(r.time_skipping_config.as_mut())?;
        let mut start = start_of(&r);
        validate::start(
            &mut start,
            cx.now,
            &self.limits_of(namespace.id),
            &namespace,
            self.has_version(&namespace),
        )?;
        r.request_id = start.request_id;
        r.search_attributes = start.search_attributes;
        let (workflow_id, request_id) = (r.workflow_id.clone(), r.request_id.clone());
        let mut response = self.send_request(&cx, &namespace, &workflow_id, r).await?;
        response.signal_link = Some(link::to_request(
            &namespace.name,
            &workflow_id,
            &response.run_id,
            &request_id,
            EventType::WorkflowExecutionSignaled,
        ));
        Ok(response)
    }

    pub(crate) async fn signal_workflow_execution(
        &self,
        cx: CallContext,
        r: api::SignalWorkflowExecutionRequest,
    ) -> Result<api::SignalWorkflowExecutionResponse> {
        let workflow_id = validate::execution(r.workflow_execution.as_ref())?.to_owned();
        validate::signal_name(&r.signal_name, self.limits())?;
        if r.request_id.len() > self.limits().id_length_max {
            return Err(Error::invalid("RequestId length exceeds limit."));
        }
        validate::links(&r.links)?;
        let namespace = self.namespace(&r.namespace)?;
        self.check_blob(&namespace.name, r.input.as_ref())?;
        let request_id = r.request_id.clone();
        let mut response = self.send_request(&cx, &namespace, &workflow_id, r).await?;
        // The shard fills in the run. The rest of the link is known here.
        if let Some(Link { variant: Some(Variant::WorkflowEvent(event)) }) = &response.link {
            let (name, signaled) = (&namespace.name, EventType::WorkflowExecutionSignaled);
            let link = link::to_request(name, &workflow_id, &event.run_id, &request_id, signaled);
            response.link = Some(link);
        }
        Ok(response)
    }

    pub(crate) async fn terminate_workflow_execution(
        &self,
        cx: CallContext,
        mut r: api::TerminateWorkflowExecutionRequest,
    ) -> Result<api::TerminateWorkflowExecutionResponse> {
        if r.reason.is_empty() {
            // As in the Temporal server.
            r.reason = "terminated by user via frontend".into();
        }
        if r.identity.is_empty() {
            r.identity = "frontend-service".into();
        }
        let workflow_id = validate::execution(r.workflow_execution.as_ref())?.to_owned();
        follow_chain(r.workflow_execution.as_mut(), &r.first_execution_run_id);
        validate::links(&r.links)?;
        let namespace = self.namespace(&r.namespace)?;
        self.send_request(&cx, &namespace, &workflow_id, r).await
    }

    pub(crate) async fn request_cancel_workflow_execution(
        &self,
        cx: CallContext,
        mut r: api::RequestCancelWorkflowExecutionRequest,
    ) -> Result<api::RequestCancelWorkflowExecutionResponse> {
        let workflow_id = validate::execution(r.workflow_execution.as_ref())?.to_owned();
        follow_chain(r.workflow_execution.as_mut(), &r.first_execution_run_id);
        validate::links(&r.links)?;
        let namespace = self.namespace(&r.namespace)?;
        self.send_request(&cx, &namespace, &workflow_id, r).await
    }

    pub(crate) async fn reset_workflow_execution(
        &self,
        cx: CallContext,
        mut r: api::ResetWorkflowExecutionRequest,
    ) -> Result<api::ResetWorkflowExecutionResponse> {
        if r.request_id.is_empty() {
            return Err(Error::invalid("RequestId is not set on request."));
        }
        if r.request_id.len() > self.limits().id_length_max {
            return Err(Error::invalid("RequestId length exceeds limit."));
        }
        let workflow_id = validate::execution(r.workflow_execution.as_ref())?.to_owned();
        // Clients still send deprecated fields.
        #[allow(deprecated)]
        let reapply = r.reset_reapply_type;
        if ResetReapplyType::try_from(reapply).is_err() {
            return Err(Error::internal(format!("unknown reset reapply type: {reapply}")));
        }
        operations::check_post_reset(&r.post_reset_operations)?;
        self.check_time_skipping_after(&mut r.post_reset_operations)?;
        let namespace = self.namespace(&r.namespace)?;
        Box::pin(self.reset_in_turn(&cx, &namespace, &workflow_id, r)).await
    }

    pub(crate) async fn get_workflow_execution_history(
        &self,
        cx: CallContext,
        r: api::GetWorkflowExecutionHistoryRequest,
    ) -> Result<api::GetWorkflowExecutionHistoryResponse> {
        let workflow_id = validate::execution(r.execution.as_ref())?.to_owned();
        let namespace = self.namespace(&r.namespace)?;
        let waits = r.waits();
        let wants_close = r.history_event_filter_type() == HistoryEventFilterType::CloseEvent;
        let is_page = !wants_close && (!waits || r.next_page_token.is_empty());
        let read = || self.send_request(&cx, &namespace, workflow_id.clone(), r.clone());
        let answer = cx.memory.read((namespace.id, is_page.then(|| cx.wait())), read);
        let response = answer.await;
        let mut response = match response {
            Err(missing @ Error::NotFound(_)) => {
                Box::pin(self.archived_history(&cx, &namespace, &r, missing)).await?
            }
            // Clients poll until their deadline, so their last call has next to no time.
            Err(Error::DeadlineExceeded(_)) if waits => {
                return Err(Error::DeadlineExceeded("context deadline exceeded".into()));
            }
            response => response?,
        };
        if wants_close && !cx.client.has(FOLLOWS_NEXT_RUN) {
            close_event::lead_on(response.history.as_mut());
        }
        Ok(response)
    }
}

/// Redirects a request to the latest run of a chain, if it names the chain's first run. Ignores the run ID beside
/// it, because SDKs send the run that they started as both.
fn follow_chain(execution: Option<&mut WorkflowExecution>, first_run_id: &str) {
    if let Some(execution) = execution.filter(|_| !first_run_id.is_empty()) {
        execution.run_id.clear();
    }
}
