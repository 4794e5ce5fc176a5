//! RPCs by which workers report the outcomes of tasks.

use std::sync::Arc;

use bytes::Bytes;
use everspan_execution::{
    commands::REFUSED,
    convert::{cut_causes, server_failure},
    standalone::StandaloneKind,
};
use everspan_meta::Namespace;
use everspan_proto::{
    command::{Command, command::Attributes},
    common::Payloads,
    enums::QueryResultType,
    failure::{Failure, failure::FailureInfo},
    workflowservice as api,
};
use everspan_rpcs::CallerIdentity;
use everspan_shard::call::ShardCall;
use everspan_types::{
    Error, NamespaceId, QueryToken, QueueKey, Result, TaskKind, TaskToken, rpc::Request,
};
use tonic::Code;

use super::{CallContext, Frontend, cross_namespace::CommandTarget};
use crate::{audit::CallSubject, call_tracking, validate};

/// Failure message for an oversized result, as in the Temporal server.
const RESULT_TOO_LARGE: &str = "Complete result exceeds size limit.";
const FAILURE_TOO_LARGE: &str = "Failure exceeds size limit.";
const DETAILS_TOO_LARGE: &str = "Cancel details exceed size limit.";
const HEARTBEAT_TOO_LARGE: &str = "Heartbeat details exceed size limit.";

impl Frontend {
    /// The namespace and the workflow ID in a task token.
    pub(super) fn task_owner(&self, name: &str, raw: &[u8]) -> Result<(Arc<Namespace>, String)> {
        let token = task_token(raw)?;
        Ok((self.token_namespace(name, token.namespace)?, token.workflow_id))
    }

    /// The namespace of a token. It must match the request's namespace, if there is one.
    pub(super) fn token_namespace(&self, name: &str, id: NamespaceId) -> Result<Arc<Namespace>> {
        let snapshot = self.inner.meta.snapshot();
        // This comes first, so that the caller does not learn whether the other namespace exists.
        if !name.is_empty() && snapshot.namespace(name)?.id != id {
            return Err(Error::invalid(
                "Operation requested with a token from a different namespace.",
            ));
        }
        let of_token = snapshot.by_id.get(&id).cloned();
        let of_token = of_token.ok_or_else(|| Error::NamespaceNotFound(id.to_string()))?;
        of_token.check(false)?;
        self.charge(&of_token)?;
        Ok(of_token)
    }

    /// Sends a request to the shard of the workflow that it names.
    async fn by_id<C: ShardCall>(
        &self,
        cx: &CallContext,
        name: &str,
        workflow_id: &str,
        activity_id: &str,
        call: C,
    ) -> Result<C::Response> {
        let namespace = self.namespace(name)?;
        if activity_id.is_empty() {
            return Err(Error::invalid("ActivityId is not set on request."));
        }
        if workflow_id.is_empty() {
            return self
                .send_request(
                    cx,
                    &namespace,
                    StandaloneKind::Activity.workflow_id(activity_id),
                    call,
                )
                .await;
        }
        validate::workflow_id(workflow_id, self.limits())?;
        self.send_request(cx, &namespace, workflow_id, call).await
    }

    pub(crate) async fn respond_workflow_task_completed(
        &self,
        cx: CallContext,
        mut r: api::RespondWorkflowTaskCompletedRequest,
    ) -> Result<api::RespondWorkflowTaskCompletedResponse> {
        validate::identity(&r.identity, self.limits())?;
        r.worker_control_task_queue = self.control_queue(r.worker_control_task_queue)?;
        let token = task_token(&r.task_token);
        let denied = self.check_commands(&cx.who, token.as_ref().ok(), &mut r.commands)?;
        let owner = token.and_then(|token| {
            let namespace = self.token_namespace(&r.namespace, token.namespace)?;
            Ok((namespace, token))
        });
        let or_denied = |error| match (error, &denied) {
            (Error::InvalidArgument(_), Some(denied)) => denied.clone(),
            (error, _) => error,
        };
        let (namespace, token) = owner.map_err(or_denied)?;
        let about = denied.is_some().then(|| CallSubject {
            namespace: namespace.name.clone(),
            execution: token.workflow_id.clone(),
            run: token.run_id.to_string(),
            ..CallSubject::default()
        });
        let answer = self.send_request(&cx, &namespace, token.workflow_id, r).await;
        let mut response = answer.map_err(or_denied)?;
        if let Some(about) = about {
            // The task fails when the last page arrives, and that call does not know the reason. So the audit log
            // tells now that the page has a command that its worker may not use.
            let rpc = api::RespondWorkflowTaskCompletedRequest::RPC;
            self.audit().begin_rpc(&cx.who, rpc, about).end(Code::PermissionDenied).await;
        }
        everspan_broker::count_eager(TaskKind::Activity, response.activity_tasks.len());
        for task in &mut response.activity_tasks {
            task.workflow_namespace.clone_from(&namespace.name);
            cx.add_task(&task.task_token);
            call_tracking::record_given(&task.task_token);
        }
        if let Some(task) = &response.workflow_task {
            cx.add_task(&task.task_token);
        }
        Ok(response)
    }

    /// Checks the commands of a workflow task. Changes those that the worker may not use, so that the task fails and
    /// the history gives the reason. Returns the last such reason.
    fn check_commands(
        &self,
        who: &CallerIdentity,
        token: Option<&TaskToken>,
        commands: &mut [Command],
    ) -> Result<Option<Error>> {
        let snapshot = self.inner.meta.snapshot();
        // Requests without a token or namespace are refused later.
        let own = token.and_then(|token| snapshot.by_id.get(&token.namespace));
        let mut denied = None;
        for command in commands {
            let foreign = match self.check_target(who, own.map(|own| own.name.as_str()), command)? {
                CommandTarget::Own | CommandTarget::Refused => None,
                CommandTarget::Foreign(namespace) => Some(namespace),
                CommandTarget::Denied(error) => {
                    denied = Some(error);
                    None
                }
            };
            if let Some(Attributes::ScheduleNexusOperationCommandAttributes(a)) =
                &mut command.attributes
                && let Some(own) = own
                && let Err(error) = self.check_endpoint(who, &own.name, &a.endpoint)
            {
                // An empty endpoint fails the task, so that the history gives the reason.
                a.endpoint.clear();
                a.nexus_header.insert(REFUSED.into(), error.to_string());
                denied = Some(error);
            }
            if let Some(Attributes::ScheduleActivityTaskCommandAttributes(a)) =
                &mut command.attributes
                && a.request_eager_execution
                && let (Some(own), Some(queue)) = (own, &a.task_queue)
            {
                let (namespace, name) = (own.id, queue.name.clone());
                let queue = QueueKey { namespace, kind: TaskKind::Activity, name };
                a.request_eager_execution = self.may_skip_queue(&queue);
            }
            cut_causes(match &mut command.attributes {
                Some(Attributes::FailWorkflowExecutionCommandAttributes(a)) => a.failure.as_mut(),
                Some(Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(a)) => {
                    a.failure.as_mut()
                }
                Some(Attributes::RecordMarkerCommandAttributes(a)) => a.failure.as_mut(),
                _ => None,
            });
            let attributes = match &mut command.attributes {
                Some(Attributes::UpsertWorkflowSearchAttributesCommandAttributes(a)) => {
                    a.search_attributes.as_mut()
                }
                Some(Attributes::StartChildWorkflowExecutionCommandAttributes(a)) => {
                    a.search_attributes.as_mut()
                }
                Some(Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(a)) => {
                    a.search_attributes.as_mut()
                }
                _ => None,
            };
            if let (Some(attributes), Some(target)) = (attributes, foreign.as_ref().or(own)) {
                // Pass the error on, because it fails the task and not the call.
                let checked = validate::search_attributes(attributes, target);
                for payload in attributes.indexed_fields.values_mut() {
                    payload.metadata.remove(REFUSED);
                    if let Err(error) = &checked {
                        payload.metadata.insert(REFUSED.into(), error.to_string().into());
                    }
                }
            }
        }
        Ok(denied)
    }

    pub(crate) async fn respond_workflow_task_failed(
        &self,
        cx: CallContext,
        mut r: api::RespondWorkflowTaskFailedRequest,
    ) -> Result<api::RespondWorkflowTaskFailedResponse> {
        cut_causes(r.failure.as_mut());
        validate::identity(&r.identity, self.limits())?;
        let (namespace, workflow_id) = self.task_owner(&r.namespace, &r.task_token)?;
        self.send_request(&cx, &namespace, workflow_id, r).await
    }

    pub(crate) async fn respond_query_task_completed(
        &self,
        cx: CallContext,
        mut r: api::RespondQueryTaskCompletedRequest,
    ) -> Result<api::RespondQueryTaskCompletedResponse> {
        if r.task_token.is_empty() {
            return Err(Error::invalid("Task token not set on request."));
        }
        let token = QueryToken::from_bytes(&r.task_token)?;
        let namespace = self.token_namespace(&r.namespace, token.namespace)?;
        if let Err(error) = self.check_blob(&namespace.name, r.query_result.as_ref()) {
            r.completed_type = QueryResultType::Failed as i32;
            r.query_result = None;
            r.error_message = error.to_string();
        }
        self.send_request(&cx, &namespace, token.workflow_id, r).await
    }

    /// Fails an activity whose worker sent more than the limit allows. There is no retry, because it would send as
    /// much again. The worker still gets a success response.
    async fn fail_as_too_large(
        &self,
        cx: &CallContext,
        namespace: &str,
        token: &Bytes,
        identity: &str,
        reason: &str,
    ) -> Result<()> {
        let failed = |task_token| api::RespondActivityTaskFailedRequest {
            task_token,
            failure: Some(server_failure(reason, true)),
            identity: identity.to_owned(),
            ..Default::default()
        };
        self.send_by_activity_token(cx, namespace, token.clone(), failed).await.map(drop)
    }

    /// The same for an activity that is named by its ID.
    async fn fail_as_too_large_by_id(
        &self,
        cx: &CallContext,
        named: api::RespondActivityTaskFailedByIdRequest,
        reason: &str,
    ) -> Result<()> {
        let failure = Some(server_failure(reason, true));
        let failed = api::RespondActivityTaskFailedByIdRequest { failure, ..named };
        let (name, workflow, activity) =
            (failed.namespace.clone(), failed.workflow_id.clone(), failed.activity_id.clone());
        self.by_id(cx, &name, &workflow, &activity, failed).await.map(drop)
    }

    pub(crate) async fn record_activity_task_heartbeat(
        &self,
        cx: CallContext,
        r: api::RecordActivityTaskHeartbeatRequest,
    ) -> Result<api::RecordActivityTaskHeartbeatResponse> {
        let oversized = self.oversize_message(
            &self.task_namespace(&r.namespace, &r.task_token),
            r.details.as_ref(),
            HEARTBEAT_TOO_LARGE,
        );
        if let Some(reason) = oversized {
            self.fail_as_too_large(&cx, &r.namespace, &r.task_token, &r.identity, &reason).await?;
            // The activity has ended, so tell the worker to stop.
            let cancel_requested = true;
            return Ok(api::RecordActivityTaskHeartbeatResponse {
                cancel_requested,
                ..Default::default()
            });
        }
        let (name, token) = (r.namespace.clone(), r.task_token.clone());
        let call = |task_token| api::RecordActivityTaskHeartbeatRequest { task_token, ..r };
        self.send_by_activity_token(&cx, &name, token, call).await
    }

    pub(crate) async fn record_activity_task_heartbeat_by_id(
        &self,
        cx: CallContext,
        r: api::RecordActivityTaskHeartbeatByIdRequest,
    ) -> Result<api::RecordActivityTaskHeartbeatByIdResponse> {
        let oversized =
            self.oversize_message(&r.namespace, r.details.as_ref(), HEARTBEAT_TOO_LARGE);
        if let Some(reason) = oversized {
            let named =
                failed_by_id(r.namespace, r.workflow_id, r.run_id, r.activity_id, r.identity);
            self.fail_as_too_large_by_id(&cx, named, &reason).await?;
            let cancel_requested = true;
            return Ok(api::RecordActivityTaskHeartbeatByIdResponse {
                cancel_requested,
                ..Default::default()
            });
        }
        let (name, workflow, activity) =
            (r.namespace.clone(), r.workflow_id.clone(), r.activity_id.clone());
        self.by_id(&cx, &name, &workflow, &activity, r).await
    }

    pub(crate) async fn respond_activity_task_completed(
        &self,
        cx: CallContext,
        r: api::RespondActivityTaskCompletedRequest,
    ) -> Result<api::RespondActivityTaskCompletedResponse> {
        validate::identity(&r.identity, self.limits())?;
        let oversized = self.oversize_message(
            &self.task_namespace(&r.namespace, &r.task_token),
            r.result.as_ref(),
            RESULT_TOO_LARGE,
        );
        if let Some(reason) = oversized {
            self.fail_as_too_large(&cx, &r.namespace, &r.task_token, &r.identity, &reason).await?;
            return Ok(api::RespondActivityTaskCompletedResponse::default());
        }
        let (name, token) = (r.namespace.clone(), r.task_token.clone());
        let call = |task_token| api::RespondActivityTaskCompletedRequest { task_token, ..r };
        self.send_by_activity_token(&cx, &name, token, call).await
    }

    pub(crate) async fn respond_activity_task_completed_by_id(
        &self,
        cx: CallContext,
        r: api::RespondActivityTaskCompletedByIdRequest,
    ) -> Result<api::RespondActivityTaskCompletedByIdResponse> {
        let oversized = self.oversize_message(&r.namespace, r.result.as_ref(), RESULT_TOO_LARGE);
        if let Some(reason) = oversized {
            let named =
                failed_by_id(r.namespace, r.workflow_id, r.run_id, r.activity_id, r.identity);
            self.fail_as_too_large_by_id(&cx, named, &reason).await?;
            return Ok(api::RespondActivityTaskCompletedByIdResponse::default());
        }
        let (name, workflow, activity) =
            (r.namespace.clone(), r.workflow_id.clone(), r.activity_id.clone());
        self.by_id(&cx, &name, &workflow, &activity, r).await
    }

    pub(crate) async fn respond_activity_task_failed(
        &self,
        cx: CallContext,
        mut r: api::RespondActivityTaskFailedRequest,
    ) -> Result<api::RespondActivityTaskFailedResponse> {
        validate::identity(&r.identity, self.limits())?;
        let is_of_application =
            |f: &Failure| matches!(f.failure_info, Some(FailureInfo::ApplicationFailureInfo(_)));
        if r.failure.as_ref().is_some_and(|f| !is_of_application(f)) {
            return Err(Error::invalid("Failure must have ApplicationFailureInfo."));
        }
        check_retry_delay(r.failure.as_ref())?;
        let namespace = self.task_namespace(&r.namespace, &r.task_token).into_owned();
        let failures = self.cut_failure(&namespace, &mut r.failure, &mut r.last_heartbeat_details);
        let (name, token) = (r.namespace.clone(), r.task_token.clone());
        let call = |task_token| api::RespondActivityTaskFailedRequest { task_token, ..r };
        self.send_by_activity_token(&cx, &name, token, call).await?;
        Ok(api::RespondActivityTaskFailedResponse { failures })
    }

    pub(crate) async fn respond_activity_task_failed_by_id(
        &self,
        cx: CallContext,
        mut r: api::RespondActivityTaskFailedByIdRequest,
    ) -> Result<api::RespondActivityTaskFailedByIdResponse> {
        check_retry_delay(r.failure.as_ref())?;
        let failures =
            self.cut_failure(&r.namespace, &mut r.failure, &mut r.last_heartbeat_details);
        let (name, workflow, activity) =
            (r.namespace.clone(), r.workflow_id.clone(), r.activity_id.clone());
        self.by_id(&cx, &name, &workflow, &activity, r).await?;
        Ok(api::RespondActivityTaskFailedByIdResponse { failures })
    }

    /// Replaces an oversized failure of an attempt, and drops an oversized heartbeat. Returns the failures that report
    /// this to the worker. An oversized failure is not retried, because the next one would be as large.
    fn cut_failure(
        &self,
        namespace: &str,
        failure: &mut Option<Failure>,
        heartbeat: &mut Option<Payloads>,
    ) -> Vec<Failure> {
        let mut reported = Vec::new();
        cut_causes(failure.as_mut());
        if let Some(reason) =
            self.oversize_message(namespace, heartbeat.as_ref(), HEARTBEAT_TOO_LARGE)
        {
            *heartbeat = None;
            reported.push(server_failure(&reason, true));
        }
        if let Some(reason) = self.oversize_message(namespace, failure.as_ref(), FAILURE_TOO_LARGE)
        {
            let too_large = server_failure(&reason, true);
            reported.push(too_large.clone());
            *failure = Some(too_large);
        }
        reported
    }

    pub(crate) async fn respond_activity_task_canceled(
        &self,
        cx: CallContext,
        r: api::RespondActivityTaskCanceledRequest,
    ) -> Result<api::RespondActivityTaskCanceledResponse> {
        let oversized = self.oversize_message(
            &self.task_namespace(&r.namespace, &r.task_token),
            r.details.as_ref(),
            DETAILS_TOO_LARGE,
        );
        if let Some(reason) = oversized {
            self.fail_as_too_large(&cx, &r.namespace, &r.task_token, &r.identity, &reason).await?;
            return Ok(api::RespondActivityTaskCanceledResponse::default());
        }
        let (name, token) = (r.namespace.clone(), r.task_token.clone());
        let call = |task_token| api::RespondActivityTaskCanceledRequest { task_token, ..r };
        self.send_by_activity_token(&cx, &name, token, call).await
    }

    pub(crate) async fn respond_activity_task_canceled_by_id(
        &self,
        cx: CallContext,
        r: api::RespondActivityTaskCanceledByIdRequest,
    ) -> Result<api::RespondActivityTaskCanceledByIdResponse> {
        let oversized = self.oversize_message(&r.namespace, r.details.as_ref(), DETAILS_TOO_LARGE);
        if let Some(reason) = oversized {
            let named =
                failed_by_id(r.namespace, r.workflow_id, r.run_id, r.activity_id, r.identity);
            self.fail_as_too_large_by_id(&cx, named, &reason).await?;
            return Ok(api::RespondActivityTaskCanceledByIdResponse::default());
        }
        let (name, workflow, activity) =
            (r.namespace.clone(), r.workflow_id.clone(), r.activity_id.clone());
        self.by_id(&cx, &name, &workflow, &activity, r).await
    }
}

/// Refuses a delay that is no valid duration. A negative one is valid, and means at once.
fn check_retry_delay(failure: Option<&Failure>) -> Result<()> {
    /// Ten thousand years, the bound of protobuf.
    const SECONDS_MAX: u64 = 315_576_000_000;
    if let Some(FailureInfo::ApplicationFailureInfo(info)) =
        failure.and_then(|f| f.failure_info.as_ref())
        && let Some(delay) = &info.next_retry_delay
        && (delay.seconds.unsigned_abs() > SECONDS_MAX
            || delay.nanos.unsigned_abs() >= 1_000_000_000
            || delay.seconds.signum() * i64::from(delay.nanos) < 0)
    {
        return Err(Error::invalid("NextRetryDelay is not a valid duration."));
    }
    Ok(())
}

fn task_token(raw: &[u8]) -> Result<TaskToken> {
    if raw.is_empty() {
        return Err(Error::invalid("Task token not set on request."));
    }
    TaskToken::from_bytes(raw)
}

/// The request to fail an activity that is named by its ID.
fn failed_by_id(
    namespace: String,
    workflow_id: String,
    run_id: String,
    activity_id: String,
    identity: String,
) -> api::RespondActivityTaskFailedByIdRequest {
    api::RespondActivityTaskFailedByIdRequest {
        namespace,
        workflow_id,
        run_id,
        activity_id,
        identity,
        ..Default::default()
    }
}
