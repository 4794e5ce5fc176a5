//! RPCs for standalone Nexus operations. Endpoints and handlers' tasks are in `nexus.rs`.

use everspan_execution::standalone::{
    StandaloneKind, id_of,
    operation::{self, ATTRIBUTES},
};
use everspan_meta::Namespace;
use everspan_proto::{
    enums::{
        NexusOperationIdConflictPolicy, NexusOperationIdReusePolicy,
        NexusOperationWaitStage as Stage,
    },
    nexus_api::NexusOperationExecutionListInfo,
    workflow::WorkflowExecutionInfo,
    workflowservice::{self as api, count_nexus_operation_executions_response::AggregationGroup},
};
use everspan_types::{Error, Result, rpc::Request};
use everspan_visibility::{Division, Query, Value};
use uuid::Uuid;

use super::{
    CallContext, Frontend,
    standalone::{check_length, check_run, custom_attributes, duration, query_within},
};
use crate::validate;

/// Longest reason for a cancellation or termination; the Temporal server's default.
const REASON_MAX: usize = 1_000;
/// Error for an invalid run ID.
const BAD_RUN: &str = "run_id is not a valid UUID";

const LISTS: Division<'_> = Division {
    name: StandaloneKind::Operation.division(),
    id: "OperationId",
    id_prefix: StandaloneKind::Operation.id_prefix(),
    kind: "Operation",
    attributes: &ATTRIBUTES,
};

impl Frontend {
    pub(crate) async fn start_nexus_operation_execution(
        &self,
        cx: CallContext,
        mut r: api::StartNexusOperationExecutionRequest,
    ) -> Result<api::StartNexusOperationExecutionResponse> {
        let namespace = self.namespace_for_start(&r.namespace)?;
        self.check_operation_start(&mut r, &namespace)?;
        self.check_endpoint(&cx.who, &r.namespace, &r.endpoint)?;
        if self.meta().snapshot().endpoint_named(&r.endpoint).is_none() {
            return Err(Error::not_found(format!(
                "could not find Nexus endpoint by name: {}",
                r.endpoint
            )));
        }
        let workflow_id = StandaloneKind::Operation.workflow_id(&r.operation_id);
        self.send_request(&cx, &namespace, &workflow_id, r).await
    }

    fn check_operation_start(
        &self,
        r: &mut api::StartNexusOperationExecutionRequest,
        namespace: &Namespace,
    ) -> Result<()> {
        let limits = &*self.limits_of(namespace.id);
        self.identify_request(&mut r.request_id)?;
        self.check_operation(&r.operation_id, "")?;
        check_length("identity", &r.identity, limits.id_length_max)?;
        operation::prepare(r, limits)?;
        validate::user_metadata(r.user_metadata.as_ref(), limits)?;
        if let Some(attributes) = &mut r.search_attributes {
            validate::search_attributes(attributes, namespace)?;
        }
        match NexusOperationIdReusePolicy::try_from(r.id_reuse_policy) {
            Ok(NexusOperationIdReusePolicy::Unspecified) => {
                r.set_id_reuse_policy(NexusOperationIdReusePolicy::AllowDuplicate);
            }
            Ok(_) => {}
            Err(_) => {
                let what = format!("unsupported id_reuse_policy: {}", r.id_reuse_policy);
                return Err(Error::invalid(what));
            }
        }
        match NexusOperationIdConflictPolicy::try_from(r.id_conflict_policy) {
            Ok(NexusOperationIdConflictPolicy::Unspecified) => {
                r.set_id_conflict_policy(NexusOperationIdConflictPolicy::Fail);
            }
            Ok(_) => {}
            Err(_) => {
                let what = format!("unsupported id_conflict_policy: {}", r.id_conflict_policy);
                return Err(Error::invalid(what));
            }
        }
        self.callback_rules().check_start(&mut r.completion_callbacks)?;
        validate::links_beside(&r.links, &r.completion_callbacks)
    }

    pub(crate) async fn describe_nexus_operation_execution(
        &self,
        cx: CallContext,
        r: api::DescribeNexusOperationExecutionRequest,
    ) -> Result<api::DescribeNexusOperationExecutionResponse> {
        self.check_operation(&r.operation_id, "")?;
        let waits = r.waits();
        if waits && r.run_id.is_empty() {
            return Err(Error::invalid("run_id is required when long_poll_token is provided"));
        }
        check_run(&r.run_id, BAD_RUN)?;
        let (name, id) = (r.namespace.clone(), r.operation_id.clone());
        self.send_to_standalone(&cx, StandaloneKind::Operation, (&name, &id), r).await
    }

    pub(crate) async fn poll_nexus_operation_execution(
        &self,
        cx: CallContext,
        mut r: api::PollNexusOperationExecutionRequest,
    ) -> Result<api::PollNexusOperationExecutionResponse> {
        match Stage::try_from(r.wait_stage) {
            Ok(Stage::Unspecified) => r.set_wait_stage(Stage::Closed),
            Ok(Stage::Started | Stage::Closed) => {}
            Err(_) => {
                return Err(Error::invalid(format!("unsupported wait_stage: {}", r.wait_stage)));
            }
        }
        self.check_operation(&r.operation_id, &r.run_id)?;
        let (name, id) = (r.namespace.clone(), r.operation_id.clone());
        self.send_to_standalone(&cx, StandaloneKind::Operation, (&name, &id), r).await
    }

    pub(crate) async fn request_cancel_nexus_operation_execution(
        &self,
        cx: CallContext,
        mut r: api::RequestCancelNexusOperationExecutionRequest,
    ) -> Result<api::RequestCancelNexusOperationExecutionResponse> {
        self.identify_request(&mut r.request_id)?;
        self.check_operation(&r.operation_id, &r.run_id)?;
        self.check_reason(&r.identity, &r.reason)?;
        let (name, id) = (r.namespace.clone(), r.operation_id.clone());
        self.send_to_standalone(&cx, StandaloneKind::Operation, (&name, &id), r).await
    }

    pub(crate) async fn terminate_nexus_operation_execution(
        &self,
        cx: CallContext,
        mut r: api::TerminateNexusOperationExecutionRequest,
    ) -> Result<api::TerminateNexusOperationExecutionResponse> {
        self.identify_request(&mut r.request_id)?;
        self.check_operation(&r.operation_id, &r.run_id)?;
        self.check_reason(&r.identity, &r.reason)?;
        let (name, id) = (r.namespace.clone(), r.operation_id.clone());
        self.send_to_standalone(&cx, StandaloneKind::Operation, (&name, &id), r).await
    }

    pub(crate) async fn delete_nexus_operation_execution(
        &self,
        cx: CallContext,
        r: api::DeleteNexusOperationExecutionRequest,
    ) -> Result<api::DeleteNexusOperationExecutionResponse> {
        self.check_operation(&r.operation_id, &r.run_id)?;
        let (name, id) = (r.namespace.clone(), r.operation_id.clone());
        self.send_to_standalone(&cx, StandaloneKind::Operation, (&name, &id), r).await
    }

    fn check_operation(&self, operation_id: &str, run_id: &str) -> Result<()> {
        if operation_id.is_empty() {
            return Err(Error::invalid("operation_id is required"));
        }
        check_length("operation_id", operation_id, self.limits().id_length_max)?;
        check_run(run_id, BAD_RUN)
    }

    /// Adds a request ID to a request if it has none.
    fn identify_request(&self, request_id: &mut String) -> Result<()> {
        if request_id.is_empty() {
            *request_id = Uuid::new_v4().to_string();
        }
        check_length("request_id", request_id, self.limits().id_length_max)
    }

    pub(super) fn check_reason(&self, identity: &str, reason: &str) -> Result<()> {
        check_length("identity", identity, self.limits().id_length_max)?;
        check_length("reason", reason, REASON_MAX)
    }

    pub(crate) async fn list_nexus_operation_executions(
        &self,
        cx: CallContext,
        r: api::ListNexusOperationExecutionsRequest,
    ) -> Result<api::ListNexusOperationExecutionsResponse> {
        let selection = (r.namespace.as_str(), r.query.as_str());
        let (found, next_page_token) =
            self.page_within(&cx, &LISTS, selection, r.page_size, &r.next_page_token).await?;
        let operations = found.into_iter().map(entry).collect();
        Ok(api::ListNexusOperationExecutionsResponse { operations, next_page_token })
    }

    pub(crate) async fn count_nexus_operation_executions(
        &self,
        cx: CallContext,
        r: api::CountNexusOperationExecutionsRequest,
    ) -> Result<api::CountNexusOperationExecutionsResponse> {
        let counted = self.count_within(&cx, &LISTS, (&r.namespace, &r.query)).await?;
        let groups = counted.groups.into_iter();
        let groups = groups
            .map(|group| AggregationGroup { group_values: group.group_values, count: group.count });
        let (count, groups) = (counted.count, groups.collect());
        Ok(api::CountNexusOperationExecutionsResponse { count, groups })
    }
}

/// Limits a client's filter to operations.
pub(super) fn operation_query(namespace: &Namespace, text: &str) -> Result<Query> {
    query_within(&LISTS, namespace, text)
}

/// An operation's entry in a list.
fn entry(found: WorkflowExecutionInfo) -> NexusOperationExecutionListInfo {
    let mut search_attributes = custom_attributes(&found);
    let mut own = ATTRIBUTES.map(|(_, name)| {
        let payload = search_attributes.indexed_fields.remove(name);
        match payload.and_then(|payload| Value::from_payload(name, &payload)) {
            Some(Value::Keyword(text)) => text,
            _ => String::new(),
        }
    });
    let [endpoint, service, _] = &mut own;
    let execution_duration = duration(&found);
    let execution = found.execution.clone().unwrap_or_default();
    NexusOperationExecutionListInfo {
        operation_id: id_of(&execution.workflow_id).to_owned(),
        run_id: execution.run_id,
        endpoint: std::mem::take(endpoint),
        service: std::mem::take(service),
        operation: found.r#type.clone().unwrap_or_default().name,
        schedule_time: found.start_time,
        close_time: found.close_time,
        status: operation::status(found.status()) as i32,
        search_attributes: Some(search_attributes),
        state_transition_count: found.state_transition_count,
        execution_duration,
        state_size_bytes: found.history_size_bytes,
    }
}
