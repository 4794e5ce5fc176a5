//! A server that hands out prepared workflow tasks, and accepts all other calls without an effect.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    convert::Infallible,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use everspan_proto::{
    common::WorkflowType,
    enums::{NamespaceState, QueryResultType, ScheduleOverlapPolicy, TaskQueueKind},
    namespace::NamespaceInfo,
    raw::RawCodec,
    schedule::{Schedule, ScheduleAction, ScheduleInfo, SchedulePolicies, schedule_action::Action},
    taskqueue::TaskQueue,
    workflow::NewWorkflowExecutionInfo,
    workflowservice::{self as api, get_system_info_response::Capabilities},
};
use hyper::{body::Incoming, server::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use prost::Message;
use tokio::{
    net::TcpListener,
    sync::{Notify, oneshot},
    time::{Instant, sleep, timeout, timeout_at},
};
use tonic::{Request, Response, Status, codec::CompressionEncoding, server::Grpc};

use crate::{
    ReplayError,
    reply::{CodeStep, SdkError, TaskReply},
    task::SdkFamily,
};

/// How long a poll waits for a task.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// Largest reply of a worker.
const REQUEST_BYTES_MAX: usize = 128 << 20;
/// An encoded health check's reply with the status SERVING.
const SERVING: [u8; 2] = [8, 1];

/// The worker of a task queue.
#[derive(Clone, Debug)]
pub(crate) struct QueueWorker {
    pub(crate) sdk: SdkFamily,
    /// Its deployment and build ID.
    pub(crate) version: Option<(String, String)>,
    pub(crate) namespace: String,
    arrived_at: Instant,
}

#[derive(Debug, Default)]
struct TaskBoard {
    workers: BTreeMap<String, QueueWorker>,
    namespaces: BTreeSet<String>,
    backlogs: HashMap<String, VecDeque<api::PollWorkflowTaskQueueResponse>>,
    /// By task token.
    awaited: HashMap<Bytes, oneshot::Sender<TaskReply>>,
    issued: u64,
}

/// Listens on a loopback port, for as long as its runtime runs.
#[derive(Debug)]
pub struct ReplayServer {
    address: SocketAddr,
    /// The histories' namespace. A worker of another gets only the queues that no worker of this one polls.
    pub(crate) namespace: String,
    board: Mutex<TaskBoard>,
    changed: Notify,
}

impl ReplayServer {
    /// Begins to serve. Port 0 is any free one.
    ///
    /// # Errors
    /// If the port is taken.
    pub async fn start(port: u16, namespace: &str) -> Result<Arc<Self>, ReplayError> {
        let failed = |reason| ReplayError::Listen { port, reason };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let server = Arc::new(Self {
            address,
            namespace: namespace.to_owned(),
            board: Mutex::default(),
            changed: Notify::new(),
        });
        tokio::spawn(server.clone().accept(listener));
        Ok(server)
    }

    /// Where workers connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    async fn until<T>(&self, mut found: impl FnMut(&mut TaskBoard) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = found(&mut self.board.lock()) {
                return found;
            }
            changed.await;
        }
    }

    pub(crate) async fn first_poll(&self) {
        self.until(|board| (!board.workers.is_empty()).then_some(())).await;
    }

    /// The namespaces that have been polled. Waits up to `gap` for that of the histories.
    pub(crate) async fn polled_namespaces(&self, gap: Duration) -> BTreeSet<String> {
        let own = self.until(|board| board.namespaces.contains(&self.namespace).then_some(()));
        let _ = timeout(gap, own).await;
        self.board.lock().namespaces.clone()
    }

    /// The worker of a queue. A program starts its workers one by one, so this waits until none has arrived for `gap`.
    pub(crate) async fn worker_of(&self, queue: &str, gap: Duration) -> Option<QueueWorker> {
        let deadline =
            || Some(self.board.lock().workers.values().map(|w| w.arrived_at).max()? + gap);
        loop {
            let until = deadline()?;
            let own = self.until(|board| {
                (board.workers.get(queue)?.namespace == self.namespace).then_some(())
            });
            let arrival = timeout_at(until, own);
            if arrival.await.is_ok() || deadline() == Some(until) {
                return self.board.lock().workers.get(queue).cloned();
            }
        }
    }

    /// Gives a task to the worker of a queue. None if it does not reply in time.
    pub(crate) async fn run_task(
        &self,
        queue: &str,
        mut task: api::PollWorkflowTaskQueueResponse,
        time_max: Duration,
    ) -> Option<TaskReply> {
        let (sender, reply) = oneshot::channel();
        {
            let mut board = self.board.lock();
            board.issued += 1;
            task.task_token = board.issued.to_string().into();
            board.awaited.insert(task.task_token.clone(), sender);
            board.backlogs.entry(queue.to_owned()).or_default().push_back(task);
        }
        self.changed.notify_waiters();
        timeout(time_max, reply).await.ok()?.ok()
    }

    async fn accept(self: Arc<Self>, listener: TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = stream.set_nodelay(true);
            let server = self.clone();
            let service = hyper::service::service_fn(move |request| server.clone().serve(request));
            let mut protocol = http2::Builder::new(TokioExecutor::new());
            protocol.max_concurrent_streams(None);
            tokio::spawn(protocol.serve_connection(TokioIo::new(stream), service));
        }
    }

    async fn serve(
        self: Arc<Self>,
        request: http::Request<Incoming>,
    ) -> Result<http::Response<tonic::body::Body>, Infallible> {
        let rpc = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
        let answer = tower::service_fn(move |request: Request<Bytes>| {
            let (server, rpc) = (self.clone(), rpc.clone());
            async move { server.answer(&rpc, request).await.map(Response::new) }
        });
        let grpc = Grpc::new(RawCodec).accept_compressed(CompressionEncoding::Gzip);
        Ok(grpc.max_decoding_message_size(REQUEST_BYTES_MAX).unary(answer, request).await)
    }

    async fn answer(&self, rpc: &str, request: Request<Bytes>) -> Result<Vec<u8>, Status> {
        let (headers, _, body) = request.into_parts();
        match rpc {
            "Check" => return Ok(SERVING.into()),
            "GetSystemInfo" => return Ok(system_info().encode_to_vec()),
            "DescribeNamespace" => return Ok(namespace(decode(body)?).encode_to_vec()),
            "DescribeSchedule" => return Ok(schedule(decode(body)?).encode_to_vec()),
            "PollWorkflowTaskQueue" => {
                let sdk = headers.get("client-name").and_then(|name| name.to_str().ok());
                let sdk = SdkFamily::of(sdk.unwrap_or_default());
                let task = timeout(POLL_TIMEOUT, self.poll(decode(body)?, sdk)).await;
                return Ok(task.unwrap_or_default().encode_to_vec());
            }
            "RespondQueryTaskCompleted" => {
                let r: api::RespondQueryTaskCompletedRequest = decode(body)?;
                let reply = match r.completed_type() {
                    QueryResultType::Answered => {
                        let result = r.query_result.as_ref().and_then(|all| all.payloads.first());
                        TaskReply::Answered(result.map(|p| p.data.clone()).unwrap_or_default())
                    }
                    _ => TaskReply::Failed(SdkError::new(&r.error_message, r.failure.as_ref())),
                };
                self.reply(&r.task_token, reply);
            }
            "RespondWorkflowTaskFailed" => {
                let r: api::RespondWorkflowTaskFailedRequest = decode(body)?;
                self.reply(&r.task_token, TaskReply::Failed(SdkError::new("", r.failure.as_ref())));
            }
            "RespondWorkflowTaskCompleted" => {
                let r: api::RespondWorkflowTaskCompletedRequest = decode(body)?;
                let reply = if r.force_create_new_workflow_task {
                    TaskReply::Completed(CodeStep::LocalActivity, Vec::new())
                } else {
                    TaskReply::of_commands(&r.commands)
                };
                self.reply(&r.task_token, reply);
                // The worker then drops the run from its cache, and replays the next task from the start.
                return Err(Status::not_found("this server only replays, and keeps no commands"));
            }
            _ if rpc.starts_with("Poll") || rpc == "GetWorkflowExecutionHistory" => {
                sleep(POLL_TIMEOUT).await;
            }
            // Many workers create a schedule or start a workflow when they start.
            _ => {}
        }
        Ok(Vec::new())
    }

    async fn poll(
        &self,
        request: api::PollWorkflowTaskQueueRequest,
        sdk: SdkFamily,
    ) -> api::PollWorkflowTaskQueueResponse {
        let queue = request.task_queue.unwrap_or_default();
        // A worker with few slots may poll only its sticky queue. It takes whole histories there too.
        let name =
            if queue.kind() == TaskQueueKind::Sticky { queue.normal_name } else { queue.name };
        let version = request.deployment_options.map(|o| (o.deployment_name, o.build_id));
        let namespace = request.namespace;
        {
            let mut board = self.board.lock();
            board.namespaces.insert(namespace.clone());
            let gives_way =
                |known: &QueueWorker| namespace == self.namespace && known.namespace != namespace;
            if board.workers.get(&name).is_none_or(gives_way) {
                let worker = QueueWorker {
                    sdk,
                    version,
                    namespace: namespace.clone(),
                    arrived_at: Instant::now(),
                };
                board.workers.insert(name.clone(), worker);
                self.changed.notify_waiters();
            }
        }
        self.until(|board| {
            if board.workers.get(&name)?.namespace != namespace {
                return None;
            }
            board.backlogs.get_mut(&name)?.pop_front()
        })
        .await
    }

    fn reply(&self, token: &Bytes, reply: TaskReply) {
        if let Some(sender) = self.board.lock().awaited.remove(token) {
            // A late reply has no receiver.
            let _ = sender.send(reply);
        }
    }
}

fn decode<T: Message + Default>(body: Bytes) -> Result<T, Status> {
    T::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// A schedule that never fires, with each field that SDKs require.
fn schedule(request: api::DescribeScheduleRequest) -> api::DescribeScheduleResponse {
    let name = request.schedule_id;
    let start = NewWorkflowExecutionInfo {
        workflow_type: Some(WorkflowType { name: name.clone() }),
        task_queue: Some(TaskQueue { name: name.clone(), ..Default::default() }),
        workflow_id: name,
        ..Default::default()
    };
    let overlap_policy = ScheduleOverlapPolicy::Skip.into();
    let schedule = Schedule {
        spec: Some(Default::default()),
        action: Some(ScheduleAction { action: Some(Action::StartWorkflow(start)) }),
        policies: Some(SchedulePolicies { overlap_policy, ..Default::default() }),
        state: Some(Default::default()),
    };
    let info = ScheduleInfo { create_time: Some(SystemTime::now().into()), ..Default::default() };
    api::DescribeScheduleResponse {
        schedule: Some(schedule),
        info: Some(info),
        ..Default::default()
    }
}

fn system_info() -> api::GetSystemInfoResponse {
    let capabilities = Capabilities {
        signal_and_query_header: true,
        internal_error_differentiation: true,
        encoded_failure_attributes: true,
        build_id_based_versioning: true,
        supports_schedules: true,
        upsert_memo: true,
        sdk_metadata: true,
        nexus: true,
        ..Capabilities::default()
    };
    api::GetSystemInfoResponse { capabilities: Some(capabilities), ..Default::default() }
}

fn namespace(request: api::DescribeNamespaceRequest) -> api::DescribeNamespaceResponse {
    let (name, state) = (request.namespace, NamespaceState::Registered.into());
    let info = NamespaceInfo { name, state, ..NamespaceInfo::default() };
    api::DescribeNamespaceResponse { namespace_info: Some(info), ..Default::default() }
}
