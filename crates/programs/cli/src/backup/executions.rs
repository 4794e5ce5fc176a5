//! Reads every execution of a frozen node through the API, and checks it.

use std::time::Duration;

use bytes::Bytes;
use everspan_client::connect::{self, Connection};
use everspan_history::HistoryPager;
use everspan_proto::{
    common::WorkflowExecution,
    enums::{EventType, NamespaceState, WorkflowExecutionStatus},
    workflow::WorkflowExecutionInfo,
    workflowservice::{self as api, workflow_service_client::WorkflowServiceClient},
};
use everspan_types::{NamespaceId, Slots, slot};
use futures::{StreamExt, stream};
use serde::Serialize;
use tonic::{Code, Request, Response, Status};

use super::progress::BackupProgress;

const PAGE_SIZE: i32 = 1_000;
/// Executions that are read at once.
const READS_MAX: usize = 16;
/// The most faults whose text is kept.
const FAULTS_MAX: usize = 100;
/// Time limit of one attempt of a call.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a call is tried while the node is busy.
const ATTEMPTS_MAX: u32 = 5;

/// What was read.
#[derive(Debug, Default, Serialize)]
pub(super) struct ExecutionCounts {
    pub(super) namespaces: u64,
    /// Those are not among `namespaces`.
    pub(super) soft_deleted_namespaces: u64,
    pub(super) workflows: u64,
    pub(super) open_workflows: u64,
    pub(super) events: u64,
    pub(super) schedules: u64,
    pub(super) activities: u64,
    pub(super) nexus_operations: u64,
    /// Listed executions that were not read, because their slots were moving.
    pub(super) in_transit: u64,
}

/// The first faults, and the number of all.
#[derive(Debug, Default, Serialize)]
pub(super) struct FaultList {
    pub(super) faults: Vec<String>,
    pub(super) fault_count: u64,
}

impl FaultList {
    pub(super) fn extend(&mut self, faults: impl IntoIterator<Item = String>) {
        for fault in faults {
            self.fault_count += 1;
            if self.faults.len() < FAULTS_MAX {
                self.faults.push(fault);
            }
        }
    }
}

type ApiClient = WorkflowServiceClient<Connection>;

fn is_passing(status: &Status) -> bool {
    use Code::{Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable};
    matches!(status.code(), Unavailable | ResourceExhausted | DeadlineExceeded | Cancelled)
}

async fn call<Q: Clone, R>(
    client: &ApiClient,
    message: Q,
    rpc: impl AsyncFn(&mut ApiClient, Request<Q>) -> Result<Response<R>, Status>,
) -> Result<R, Status> {
    let mut attempt = 1;
    loop {
        let mut request = Request::new(message.clone());
        request.set_timeout(ATTEMPT_TIMEOUT);
        match rpc(&mut client.clone(), request).await {
            Err(status) if is_passing(&status) && attempt < ATTEMPTS_MAX => {
                tokio::time::sleep(Duration::from_millis(100 << attempt)).await;
                attempt += 1;
            }
            reply => return reply.map(Response::into_inner),
        }
    }
}

/// Calls an RPC of a namespace, with the other fields of its request.
macro_rules! rpc {
    ($reader:expr, $rpc:ident, $request:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        #[allow(clippy::needless_update)]
        let request = api::$request { namespace: $reader.name.clone(), $($field $(: $value)?,)* ..Default::default() };
        call($reader.client, request, async |client, request| client.$rpc(request).await).await
    }};
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ExecutionKind {
    Workflow,
    Schedule,
    Activity,
    Operation,
}

impl ExecutionKind {
    fn name(self) -> &'static str {
        match self {
            Self::Workflow => "workflow",
            Self::Schedule => "schedule",
            Self::Activity => "activity",
            Self::Operation => "Nexus operation",
        }
    }
}

/// An entry of a list.
struct ListedExecution {
    id: String,
    run_id: String,
    /// Of a workflow.
    status: WorkflowExecutionStatus,
}

fn execution_without_status(id: String, run_id: String) -> ListedExecution {
    ListedExecution { id, run_id, status: WorkflowExecutionStatus::Unspecified }
}

fn is_open(status: WorkflowExecutionStatus) -> bool {
    matches!(status, WorkflowExecutionStatus::Running | WorkflowExecutionStatus::Paused)
}

fn is_closing(event: EventType) -> bool {
    matches!(
        event,
        EventType::WorkflowExecutionCompleted
            | EventType::WorkflowExecutionFailed
            | EventType::WorkflowExecutionTimedOut
            | EventType::WorkflowExecutionCanceled
            | EventType::WorkflowExecutionTerminated
            | EventType::WorkflowExecutionContinuedAsNew
    )
}

struct NamespaceReader<'a> {
    client: &'a ApiClient,
    name: String,
    id: NamespaceId,
    moving: &'a [Slots],
}

impl NamespaceReader<'_> {
    async fn count(&self, kind: ExecutionKind) -> Result<i64, Status> {
        Ok(match kind {
            ExecutionKind::Workflow => {
                rpc!(self, count_workflow_executions, CountWorkflowExecutionsRequest {})?.count
            }
            ExecutionKind::Schedule => rpc!(self, count_schedules, CountSchedulesRequest {})?.count,
            ExecutionKind::Activity => {
                rpc!(self, count_activity_executions, CountActivityExecutionsRequest {})?.count
            }
            ExecutionKind::Operation => {
                rpc!(
                    self,
                    count_nexus_operation_executions,
                    CountNexusOperationExecutionsRequest {}
                )?
                .count
            }
        })
    }

    async fn page(
        &self,
        kind: ExecutionKind,
        next_page_token: Bytes,
    ) -> Result<(Vec<ListedExecution>, Bytes), Status> {
        let page_size = PAGE_SIZE;
        Ok(match kind {
            ExecutionKind::Workflow => {
                let page = rpc!(
                    self,
                    list_workflow_executions,
                    ListWorkflowExecutionsRequest { page_size, next_page_token }
                )?;
                let entry = |info: WorkflowExecutionInfo| {
                    let (status, run) = (info.status(), info.execution.unwrap_or_default());
                    ListedExecution { id: run.workflow_id, run_id: run.run_id, status }
                };
                (page.executions.into_iter().map(entry).collect(), page.next_page_token)
            }
            ExecutionKind::Schedule => {
                let page = rpc!(
                    self,
                    list_schedules,
                    ListSchedulesRequest { maximum_page_size: page_size, next_page_token }
                )?;
                let entries = page
                    .schedules
                    .into_iter()
                    .map(|s| execution_without_status(s.schedule_id, String::new()));
                (entries.collect(), page.next_page_token)
            }
            ExecutionKind::Activity => {
                let page = rpc!(
                    self,
                    list_activity_executions,
                    ListActivityExecutionsRequest { page_size, next_page_token }
                )?;
                let entries = page
                    .executions
                    .into_iter()
                    .map(|a| execution_without_status(a.activity_id, a.run_id));
                (entries.collect(), page.next_page_token)
            }
            ExecutionKind::Operation => {
                let page = rpc!(
                    self,
                    list_nexus_operation_executions,
                    ListNexusOperationExecutionsRequest { page_size, next_page_token }
                )?;
                let entries = page
                    .operations
                    .into_iter()
                    .map(|o| execution_without_status(o.operation_id, o.run_id));
                (entries.collect(), page.next_page_token)
            }
        })
    }

    /// Reads an execution, and returns the number of its events; None if its slot is moving.
    async fn read(
        &self,
        kind: ExecutionKind,
        entry: &ListedExecution,
    ) -> Result<Option<u64>, Status> {
        let (id, run_id) = (entry.id.clone(), entry.run_id.clone());
        let described = match kind {
            ExecutionKind::Workflow if self.moving.iter().any(|s| s.has(slot(self.id, &id))) => {
                return Ok(None);
            }
            ExecutionKind::Workflow => return self.read_workflow(entry).await.map(Some),
            ExecutionKind::Schedule => {
                rpc!(self, describe_schedule, DescribeScheduleRequest { schedule_id: id }).map(drop)
            }
            ExecutionKind::Activity => rpc!(
                self,
                describe_activity_execution,
                DescribeActivityExecutionRequest {
                    activity_id: id,
                    run_id,
                    include_input: true,
                    include_outcome: true,
                }
            )
            .map(drop),
            ExecutionKind::Operation => rpc!(
                self,
                describe_nexus_operation_execution,
                DescribeNexusOperationExecutionRequest {
                    operation_id: id,
                    run_id,
                    include_input: true,
                    include_outcome: true,
                }
            )
            .map(drop),
        };
        match described {
            // Only the server knows the slots of these kinds.
            Err(status) if is_passing(&status) && !self.moving.is_empty() => Ok(None),
            other => other.map(|()| Some(0)),
        }
    }

    async fn read_workflow(&self, entry: &ListedExecution) -> Result<u64, Status> {
        let fault = |what: String| Err(Status::data_loss(what));
        let run = WorkflowExecution { workflow_id: entry.id.clone(), run_id: entry.run_id.clone() };
        let described = rpc!(
            self,
            describe_workflow_execution,
            DescribeWorkflowExecutionRequest { execution: Some(run.clone()) }
        )?;
        let info = described.workflow_execution_info.unwrap_or_default();
        let (status, length) = (info.status(), info.history_length);
        if status != entry.status {
            return fault(format!("it is {status:?}, but listed as {:?}", entry.status));
        }
        let (mut last, mut is_closed, mut pager) =
            (0, false, HistoryPager::new(&self.name, run, 0));
        let read = |request: api::GetWorkflowExecutionHistoryRequest| {
            call(self.client, request, async |client, request| {
                client.get_workflow_execution_history(request).await
            })
        };
        while let Some(events) = pager.forward(read).await? {
            for event in events {
                if event.event_id != last + 1 {
                    return fault(format!("event {} follows event {last}", event.event_id));
                }
                (last, is_closed) = (event.event_id, is_closed || is_closing(event.event_type()));
            }
        }
        // The history of an open run may end with events of a task that are not stored yet.
        if last < length.max(1) || (last > length && !is_open(status)) {
            return fault(format!("its history has {last} of {length} events"));
        }
        if is_closed == is_open(status) {
            return fault(format!("it is {status:?}, but its history says otherwise"));
        }
        Ok(last.unsigned_abs())
    }

    async fn read_kind(
        &self,
        kind: ExecutionKind,
        progress: &mut BackupProgress,
        counts: &mut ExecutionCounts,
        faults: &mut FaultList,
    ) -> Result<(), Status> {
        let (name, what) = (&self.name, kind.name());
        let counted = self.count(kind).await?;
        let (mut entries, mut token) = (0, Bytes::new());
        loop {
            let (page, next) = self.page(kind, token).await?;
            let read = async |entry| (self.read(kind, &entry).await, entry);
            let mut reads = stream::iter(page).map(read).buffer_unordered(READS_MAX);
            while let Some((read, entry)) = reads.next().await {
                entries += 1;
                progress.print(|| format!("{name:?}: read {what} {entries} of {counted}"));
                match read {
                    Ok(None) => counts.in_transit += 1,
                    Ok(Some(events)) => {
                        counts.events += events;
                        counts.open_workflows += u64::from(is_open(entry.status));
                        *match kind {
                            ExecutionKind::Workflow => &mut counts.workflows,
                            ExecutionKind::Schedule => &mut counts.schedules,
                            ExecutionKind::Activity => &mut counts.activities,
                            ExecutionKind::Operation => &mut counts.nexus_operations,
                        } += 1;
                    }
                    // The node is gone, so all other reads would fail too.
                    Err(status) if connect::connection_failure(&status).is_some() => {
                        return Err(status);
                    }
                    Err(status) => {
                        let ListedExecution { id, run_id, .. } = entry;
                        let run =
                            if run_id.is_empty() { run_id } else { format!(", run {run_id}") };
                        faults.extend([format!(
                            "namespace {name}, {what} {id}{run}: {}",
                            status.message()
                        )]);
                    }
                }
            }
            token = next;
            if token.is_empty() {
                break;
            }
        }
        // While rows move, both shards or neither may have a run.
        if entries != counted && self.moving.is_empty() {
            faults.extend([format!(
                "namespace {name}: the {what} list has {entries} entries, but the count is {counted}"
            )]);
        }
        Ok(())
    }
}

/// Reads all namespaces of a frozen node. `moving` are slots that no shard serves.
///
/// # Errors
/// If the namespaces cannot be listed.
pub(super) async fn read_all(
    connection: Connection,
    moving: &[Slots],
    is_json: bool,
    counts: &mut ExecutionCounts,
    faults: &mut FaultList,
) -> Result<(), String> {
    use ExecutionKind::{Activity, Operation, Schedule, Workflow};
    let client = WorkflowServiceClient::new(connection).max_decoding_message_size(usize::MAX);
    let mut progress = BackupProgress::new(is_json);
    let mut request = api::ListNamespacesRequest::default();
    loop {
        let page = call(&client, request.clone(), async |c, r| c.list_namespaces(r).await).await;
        let page =
            page.map_err(|e| format!("cannot list the namespaces: {}", connect::message_of(&e)))?;
        for info in page.namespaces.into_iter().filter_map(|namespace| namespace.namespace_info) {
            if info.state() == NamespaceState::Deleted {
                continue;
            }
            if info.state() == NamespaceState::SoftDeleted {
                counts.soft_deleted_namespaces += 1;
            } else {
                counts.namespaces += 1;
            }
            let id = NamespaceId(info.id.parse().unwrap_or_default());
            let reader = NamespaceReader { client: &client, name: info.name, id, moving };
            for kind in [Workflow, Schedule, Activity, Operation] {
                if let Err(status) = reader.read_kind(kind, &mut progress, counts, faults).await {
                    let (name, what, why) =
                        (&reader.name, kind.name(), connect::message_of(&status));
                    faults
                        .extend([format!("namespace {name}: cannot read the {what} list: {why}")]);
                }
            }
        }
        request.next_page_token = page.next_page_token;
        if request.next_page_token.is_empty() {
            return Ok(());
        }
    }
}
