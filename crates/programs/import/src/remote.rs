//! Calls to one of the two servers: authenticated, rate-limited, and retried while the server is busy.

use std::time::Duration;

use everspan_admin_api::{
    AdminClient, AllNamespaceLimits, CheckRunIdsRequest, CheckedRunIds, ConcurrencyLimit,
    ConcurrencyLimitList, ExportStandaloneRequest, ExportedStandalone, ImportRunRequest,
    ImportScheduleRequest, ImportedRun, ImportedSchedule, ListConcurrencyLimitsRequest,
    ListNamespaceLimitsRequest, NamespaceLimits, PauseWorkRequest, PausedWork,
    RemoveConcurrencyLimitRequest, ResumeWorkRequest, SetConcurrencyLimitRequest,
    SetNamespaceLimitsRequest,
};
use everspan_client::connect::Access;
use everspan_execution::import::RESET_REQUEST_FEATURE;
use everspan_proto::{
    common::WorkflowExecution,
    operatorservice::{self as operator, operator_service_client::OperatorServiceClient},
    raw::RawCodec,
    workflowservice::{self as api, workflow_service_client::WorkflowServiceClient},
};
use everspan_types::Backoff;
use prost::Message;
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep},
};
use tonic::{
    Code, Request, Response, Status, client::Grpc, codegen::http::uri::PathAndQuery,
    metadata::AsciiMetadataValue, transport::Channel,
};

use crate::{
    destination::Destination,
    error::{Error, Result},
    pace::Pace,
    unknown_fields::{self, Depth, UnknownFields},
};

const PACKAGE: &str = "temporal.api.workflowservice.v1";
/// How long calls to a busy or unreachable server are retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Pauses between two attempts.
const PAUSES: Backoff = Backoff::from_millis(100, 5_000);
/// Time limit of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);

/// A server.
#[derive(Debug)]
pub struct Remote {
    access: Access,
    /// Sent with each call: Temporal Cloud wants it from callers with an API key.
    namespace: Option<AsciiMetadataValue>,
    namespace_id: OnceCell<String>,
    destination: OnceCell<Destination>,
    pace: Pace,
    workflows: WorkflowServiceClient<Channel>,
    operators: OperatorServiceClient<Channel>,
    admin: AdminClient<Channel>,
}

macro_rules! calls {
    ($($(#[$doc:meta])* $client:ident.$name:ident($request:ty) -> $response:ty;)*) => {$(
        $(#[$doc])*
        pub(crate) async fn $name(&self, request: $request) -> Result<$response> {
            self.repeat(stringify!($name), async || {
                self.$client.clone().$name(self.request_with_metadata(request.clone())).await
            })
            .await
        }
    )*};
}

/// Maps a failure of the connection to UNAVAILABLE, because the gRPC library also reports it with other codes. Servers
/// close their connections every few minutes.
fn with_connection_code(status: Status) -> Status {
    match std::error::Error::source(&status) {
        Some(_) => Status::unavailable(status.message()),
        None => status,
    }
}

/// True if a retry may succeed. All calls of this crate are safe to retry.
fn is_passing(code: Code) -> bool {
    matches!(
        code,
        Code::Unavailable | Code::ResourceExhausted | Code::DeadlineExceeded | Code::Aborted
    )
}

impl Remote {
    /// A server whose calls are about `namespace`.
    #[must_use]
    pub fn new(access: Access, namespace: &str) -> Self {
        let channel = || access.channel.clone();
        Self {
            namespace: namespace.parse().ok(),
            namespace_id: OnceCell::new(),
            destination: OnceCell::new(),
            pace: Pace::new(access.rate),
            workflows: WorkflowServiceClient::new(channel()).max_decoding_message_size(usize::MAX),
            operators: OperatorServiceClient::new(channel()).max_decoding_message_size(usize::MAX),
            admin: AdminClient::new(channel()).max_decoding_message_size(usize::MAX),
            access,
        }
    }

    /// The same server, for calls about another namespace.
    #[must_use]
    pub fn of(&self, namespace: &str) -> Self {
        Self::new(self.access.clone(), namespace)
    }

    /// The address, for messages.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.access.address
    }

    /// The names of a namespace's custom and system search attributes.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn search_attribute_names(
        &self,
        namespace: &str,
    ) -> Result<std::collections::BTreeSet<String>> {
        let request = operator::ListSearchAttributesRequest { namespace: namespace.to_owned() };
        let known = self.list_search_attributes(request).await?;
        Ok(known.custom_attributes.into_keys().chain(known.system_attributes.into_keys()).collect())
    }

    /// The size limit of a namespace's payloads, if the server reports it.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn payload_bytes_max(&self, namespace: &str) -> Result<Option<usize>> {
        let request =
            api::DescribeNamespaceRequest { namespace: namespace.to_owned(), ..Default::default() };
        let limits =
            self.describe_namespace(request).await?.namespace_info.and_then(|info| info.limits);
        Ok(limits
            .and_then(|limits| limits.blob_size_limit_error.try_into().ok())
            .filter(|bytes| *bytes > 0))
    }

    fn request_with_metadata<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(ATTEMPT_TIMEOUT);
        let metadata = request.metadata_mut();
        metadata
            .insert("supported-features", AsciiMetadataValue::from_static(RESET_REQUEST_FEATURE));
        if let Some(value) = &self.namespace {
            metadata.insert("temporal-namespace", value.clone());
        }
        self.access.credentials.add_to(metadata);
        request
    }

    async fn repeat<T>(
        &self,
        call: &'static str,
        attempt: impl AsyncFn() -> Result<Response<T>, Status>,
    ) -> Result<T> {
        let mut pause = PAUSES.first;
        let until = Instant::now() + RETRY_TIMEOUT;
        loop {
            self.pace.wait().await;
            let status = match attempt().await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => with_connection_code(status),
            };
            if !is_passing(status.code()) || Instant::now() + pause >= until {
                return Err(Error::call(&self.access.address, call, &status));
            }
            sleep(pause).await;
            pause = PAUSES.after(pause);
        }
    }

    /// Calls an RPC of the workflow service, and finds the fields of its answer that this release does not know.
    async fn call_checked<T: Message + Default>(
        &self,
        (call, rpc): (&'static str, &str),
        request: &impl Message,
        depth: Depth,
    ) -> Result<(T, UnknownFields)> {
        let failed = |why: String| Error::call(&self.access.address, call, &Status::internal(why));
        let path = PathAndQuery::try_from(format!("/{PACKAGE}.WorkflowService/{rpc}"));
        let path = path.map_err(|error| failed(error.to_string()))?;
        let attempt = async || {
            let mut grpc =
                Grpc::new(self.access.channel.clone()).max_decoding_message_size(usize::MAX);
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            grpc.unary(self.request_with_metadata(request.encode_to_vec()), path.clone(), RawCodec)
                .await
        };
        let raw = self.repeat(call, attempt).await?;
        let answer = T::decode(raw.clone()).map_err(|error| failed(error.to_string()))?;
        let unknown =
            unknown_fields::find(&answer, &raw, &format!("{PACKAGE}.{rpc}Response"), depth);
        Ok((answer, unknown))
    }

    /// Describes a run. An unknown top-level field is a new kind of thing that the run may wait for. Unknown nested
    /// fields only add detail to known things.
    pub(crate) async fn description(
        &self,
        namespace: &str,
        execution: &WorkflowExecution,
    ) -> Result<(api::DescribeWorkflowExecutionResponse, UnknownFields)> {
        let request = api::DescribeWorkflowExecutionRequest {
            namespace: namespace.to_owned(),
            execution: Some(execution.clone()),
        };
        let names = ("describe_workflow_execution", "DescribeWorkflowExecution");
        self.call_checked(names, &request, Depth::Top).await
    }

    pub(crate) async fn history_page(
        &self,
        request: api::GetWorkflowExecutionHistoryRequest,
    ) -> Result<(api::GetWorkflowExecutionHistoryResponse, UnknownFields)> {
        let names = ("get_workflow_execution_history", "GetWorkflowExecutionHistory");
        self.call_checked(names, &request, Depth::Any).await
    }

    /// ID of the namespace that the calls are about, which has the name `name`.
    pub(crate) async fn namespace_id(&self, name: &str) -> Result<&str> {
        let describe = async || {
            let request =
                api::DescribeNamespaceRequest { namespace: name.to_owned(), ..Default::default() };
            Ok(self.describe_namespace(request).await?.namespace_info.unwrap_or_default().id)
        };
        self.namespace_id.get_or_try_init(describe).await.map(String::as_str)
    }

    /// False if it is another server, or does not tell.
    pub(crate) async fn is_everspan(&self) -> bool {
        let info = self.get_cluster_info(api::GetClusterInfoRequest {}).await;
        info.is_ok_and(|info| info.persistence_store == "everspan")
    }

    /// This server, in the form in which the old server records a move to it.
    pub(crate) async fn destination(&self) -> Result<&Destination> {
        let describe = async || {
            let info = self.get_cluster_info(api::GetClusterInfoRequest {}).await?;
            Ok(Destination { address: self.address().into(), cluster_id: Some(info.cluster_id) })
        };
        self.destination.get_or_try_init(describe).await
    }

    calls! {
        workflows.update_task_queue_config(api::UpdateTaskQueueConfigRequest)
            -> api::UpdateTaskQueueConfigResponse;
        workflows.count_workflow_executions(api::CountWorkflowExecutionsRequest)
            -> api::CountWorkflowExecutionsResponse;
        workflows.get_cluster_info(api::GetClusterInfoRequest) -> api::GetClusterInfoResponse;
        workflows.describe_namespace(api::DescribeNamespaceRequest)
            -> api::DescribeNamespaceResponse;
        workflows.list_namespaces(api::ListNamespacesRequest) -> api::ListNamespacesResponse;
        workflows.register_namespace(api::RegisterNamespaceRequest)
            -> api::RegisterNamespaceResponse;
        workflows.list_workflow_executions(api::ListWorkflowExecutionsRequest)
            -> api::ListWorkflowExecutionsResponse;
        workflows.list_archived_workflow_executions(api::ListArchivedWorkflowExecutionsRequest)
            -> api::ListArchivedWorkflowExecutionsResponse;
        workflows.describe_workflow_execution(api::DescribeWorkflowExecutionRequest)
            -> api::DescribeWorkflowExecutionResponse;
        workflows.request_cancel_workflow_execution(api::RequestCancelWorkflowExecutionRequest)
            -> api::RequestCancelWorkflowExecutionResponse;
        workflows.get_workflow_execution_history_reverse(
            api::GetWorkflowExecutionHistoryReverseRequest
        ) -> api::GetWorkflowExecutionHistoryReverseResponse;
        workflows.terminate_workflow_execution(api::TerminateWorkflowExecutionRequest)
            -> api::TerminateWorkflowExecutionResponse;
        workflows.delete_workflow_execution(api::DeleteWorkflowExecutionRequest)
            -> api::DeleteWorkflowExecutionResponse;
        workflows.reset_workflow_execution(api::ResetWorkflowExecutionRequest)
            -> api::ResetWorkflowExecutionResponse;
        workflows.list_schedules(api::ListSchedulesRequest) -> api::ListSchedulesResponse;
        workflows.describe_schedule(api::DescribeScheduleRequest) -> api::DescribeScheduleResponse;
        workflows.create_schedule(api::CreateScheduleRequest) -> api::CreateScheduleResponse;
        workflows.patch_schedule(api::PatchScheduleRequest) -> api::PatchScheduleResponse;
        workflows.update_schedule(api::UpdateScheduleRequest) -> api::UpdateScheduleResponse;
        workflows.delete_schedule(api::DeleteScheduleRequest) -> api::DeleteScheduleResponse;
        workflows.list_schedule_matching_times(api::ListScheduleMatchingTimesRequest)
            -> api::ListScheduleMatchingTimesResponse;
        workflows.signal_workflow_execution(api::SignalWorkflowExecutionRequest)
            -> api::SignalWorkflowExecutionResponse;
        workflows.describe_task_queue(api::DescribeTaskQueueRequest)
            -> api::DescribeTaskQueueResponse;
        operators.list_search_attributes(operator::ListSearchAttributesRequest)
            -> operator::ListSearchAttributesResponse;
        operators.add_search_attributes(operator::AddSearchAttributesRequest)
            -> operator::AddSearchAttributesResponse;
        operators.list_nexus_endpoints(operator::ListNexusEndpointsRequest)
            -> operator::ListNexusEndpointsResponse;
        operators.create_nexus_endpoint(operator::CreateNexusEndpointRequest)
            -> operator::CreateNexusEndpointResponse;
        workflows.update_namespace(api::UpdateNamespaceRequest) -> api::UpdateNamespaceResponse;
        workflows.start_activity_execution(api::StartActivityExecutionRequest)
            -> api::StartActivityExecutionResponse;
        workflows.start_workflow_execution(api::StartWorkflowExecutionRequest)
            -> api::StartWorkflowExecutionResponse;
        workflows.poll_activity_task_queue(api::PollActivityTaskQueueRequest)
            -> api::PollActivityTaskQueueResponse;
        workflows.record_activity_task_heartbeat(api::RecordActivityTaskHeartbeatRequest)
            -> api::RecordActivityTaskHeartbeatResponse;
        workflows.delete_activity_execution(api::DeleteActivityExecutionRequest)
            -> api::DeleteActivityExecutionResponse;
        workflows.list_activity_executions(api::ListActivityExecutionsRequest)
            -> api::ListActivityExecutionsResponse;
        workflows.list_nexus_operation_executions(api::ListNexusOperationExecutionsRequest)
            -> api::ListNexusOperationExecutionsResponse;
        workflows.list_worker_deployments(api::ListWorkerDeploymentsRequest)
            -> api::ListWorkerDeploymentsResponse;
        workflows.list_workflow_rules(api::ListWorkflowRulesRequest)
            -> api::ListWorkflowRulesResponse;
        workflows.create_workflow_rule(api::CreateWorkflowRuleRequest)
            -> api::CreateWorkflowRuleResponse;
        admin.pause_work(PauseWorkRequest) -> PausedWork;
        admin.resume_work(ResumeWorkRequest) -> PausedWork;
        admin.list_namespace_limits(ListNamespaceLimitsRequest) -> AllNamespaceLimits;
        admin.set_namespace_limits(SetNamespaceLimitsRequest) -> NamespaceLimits;
        admin.list_concurrency_limits(ListConcurrencyLimitsRequest) -> ConcurrencyLimitList;
        admin.set_concurrency_limit(SetConcurrencyLimitRequest) -> ConcurrencyLimit;
        admin.remove_concurrency_limit(RemoveConcurrencyLimitRequest) -> ConcurrencyLimit;
        admin.check_run_ids(CheckRunIdsRequest) -> CheckedRunIds;
        admin.export_standalone(ExportStandaloneRequest) -> ExportedStandalone;
        admin.import_run(ImportRunRequest) -> ImportedRun;
        admin.import_schedule(ImportScheduleRequest) -> ImportedSchedule;
    }
}
