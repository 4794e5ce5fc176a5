//! Clients and workers that make plain gRPC calls without an SDK, so that mostly the server is measured.

use std::{
    collections::HashMap,
    net::SocketAddr,
    num::{NonZeroU16, NonZeroU32},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use everspan_history::HistoryPager;
use everspan_proto::{
    command::{
        Command, CompleteWorkflowExecutionCommandAttributes, ScheduleActivityTaskCommandAttributes,
        StartTimerCommandAttributes, command::Attributes,
    },
    common::{ActivityType, Payload, Payloads, WorkflowExecution, WorkflowType},
    enums::{CommandType, EventType, HistoryEventFilterType},
    history::{History, HistoryEvent},
    taskqueue::TaskQueue,
    workflowservice::{self as api, workflow_service_client::WorkflowServiceClient},
};
use everspan_types::rpc;
use parking_lot::Mutex;
use prost::Message;
use tokio::{sync::Semaphore, task::JoinSet, time::timeout};
use tonic::{
    Request, Status,
    transport::{Channel, Endpoint},
};

use crate::{
    Result,
    connection::{Caller, Connection},
    report::{Latencies, Report},
    server::Server,
};

pub(crate) type Client = WorkflowServiceClient<Channel>;

pub(crate) const NAMESPACE: &str = "default";
const IDENTITY: &str = "bench";
/// Timeout of a poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(70);
/// Time limit for the remaining workflows to end, after the last start.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval at which the end of the run is checked.
const END_CHECK_INTERVAL: Duration = Duration::from_millis(2);
/// Pause after an error, so that a stopped server is not flooded.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scenario {
    /// Workflows of one activity: start, task, activity, task, close.
    Echo,
    /// Workflows with a timer that does not fire: start, task.
    Timer,
    /// Signals to open workflows.
    Signal,
    /// GetSystemInfo calls, which involve no workflow.
    Bare,
}

impl Scenario {
    /// The scenario's name, and the unit that it counts.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Scenario::Echo => ("echo", "workflows"),
            Scenario::Timer => ("timer", "workflows"),
            Scenario::Signal => ("signal", "signals"),
            Scenario::Bare => ("bare", "calls"),
        }
    }
}

/// The parameters of a run.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    pub(crate) scenario: Scenario,
    pub(crate) n: u64,
    /// Number of concurrent starters. For signals, also the number of workflows.
    pub(crate) starters: usize,
    pub(crate) pollers: usize,
    /// Size of a payload, in bytes.
    pub(crate) size: usize,
    /// Most starts in a second.
    pub(crate) rate: Option<NonZeroU32>,
    /// Most workflows that have started and not reached the end of their scenario.
    pub(crate) unfinished_max: Option<NonZeroU16>,
    /// True if clients and workers use all nodes, false for only the first.
    pub(crate) is_spread: bool,
    /// The task queue; none for a new one.
    pub(crate) queue: Option<String>,
    /// Whether workers retry calls that failed on the way. Otherwise these count as errors.
    pub(crate) insists: bool,
}

/// The fields of a `PollWorkflowTaskQueueResponse` that these workers read. Only some decode the history.
#[derive(Clone, Message)]
struct WorkflowTask {
    #[prost(bytes = "bytes", tag = "1")]
    task_token: Bytes,
    #[prost(message, optional, tag = "2")]
    workflow_execution: Option<WorkflowExecution>,
    #[prost(int64, tag = "4")]
    previous_started_event_id: i64,
    #[prost(int64, tag = "5")]
    started_event_id: i64,
    #[prost(bytes = "bytes", tag = "8")]
    history: Bytes,
    #[prost(bytes = "bytes", tag = "9")]
    next_page_token: Bytes,
}

/// The field of a `PollActivityTaskQueueResponse` that these workers read.
#[derive(Clone, Message)]
struct ActivityTask {
    #[prost(bytes = "bytes", tag = "1")]
    task_token: Bytes,
}

/// State that the tasks of a run share.
pub(crate) struct Shared {
    pub(crate) load: Load,
    /// Prefix of the workflow IDs.
    pub(crate) name: String,
    queue: String,
    payload: Payloads,
    next: AtomicU64,
    done: AtomicU64,
    errors: AtomicU64,
    last_error: Mutex<Option<String>>,
    /// Start times of open workflows, by workflow ID.
    starts: Mutex<HashMap<String, Instant>>,
    /// A permit for each workflow that may start; see [`Load::unfinished_max`].
    room: Option<Semaphore>,
    calls: Mutex<Latencies>,
    ends: Mutex<Latencies>,
    is_over: AtomicBool,
}

impl Load {
    /// The smallest load of a scenario, on a new task queue.
    pub(crate) fn of(scenario: Scenario) -> Self {
        Self {
            scenario,
            n: 1,
            starters: 1,
            pollers: 1,
            size: 0,
            rate: None,
            unfinished_max: None,
            is_spread: false,
            queue: None,
            insists: false,
        }
    }

    /// Runs the load to its end, and returns the results.
    pub(crate) async fn run(&self, server: &Server) -> Result<Report> {
        let mut clients = Vec::new();
        for address in server.grpc.iter().take(if self.is_spread { usize::MAX } else { 1 }) {
            clients.push(Connection::open(*address).await?);
        }
        let client = |n: usize| clients[n % clients.len()].clone();
        let shared = Arc::new(Shared::new(self.clone()));
        let mut workers = JoinSet::new();
        if self.scenario != Scenario::Bare {
            for n in 0..self.pollers {
                workers.spawn(work_on_workflows(shared.clone(), client(n)));
                if self.scenario == Scenario::Echo {
                    workers.spawn(work_on_activities(shared.clone(), client(n)));
                }
            }
        }
        let before = server.usage()?;
        let began = Instant::now();
        let mut starters = JoinSet::new();
        for number in 0..self.starters {
            starters.spawn(start_all(shared.clone(), client(number), number, began));
        }
        while starters.join_next().await.is_some() {}
        let until = Instant::now() + SETTLE_TIMEOUT;
        while !shared.is_done() && Instant::now() < until {
            tokio::time::sleep(END_CHECK_INTERVAL).await;
        }
        let took = began.elapsed();
        let after = server.usage()?;
        shared.is_over.store(true, Ordering::Relaxed);
        workers.shutdown().await;
        Ok(shared.report(took, before, after))
    }
}

pub(crate) async fn connect(address: SocketAddr) -> Result<Client> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true);
    let channel = endpoint.connect().await?;
    Ok(Client::new(channel).max_decoding_message_size(64 << 20))
}

/// Bytes that no compression shrinks.
pub(crate) fn noise(bytes: usize) -> Bytes {
    let next = |x: &u64| Some(x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    std::iter::successors(Some(1), next).map(|x| (x >> 56) as u8).take(bytes).collect()
}

impl Shared {
    pub(crate) fn new(load: Load) -> Self {
        let payload = Payload {
            metadata: [("encoding".to_owned(), "binary/plain".into())].into(),
            data: noise(load.size),
            ..Payload::default()
        };
        let name = format!("bench-{}", uuid::Uuid::now_v7().simple());
        Self {
            queue: load.queue.clone().unwrap_or_else(|| name.clone()),
            name,
            room: load.unfinished_max.map(|most| Semaphore::new(most.get().into())),
            load,
            payload: Payloads { payloads: vec![payload] },
            next: AtomicU64::new(0),
            done: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            last_error: Mutex::default(),
            starts: Mutex::default(),
            calls: Mutex::default(),
            ends: Mutex::default(),
            is_over: AtomicBool::new(false),
        }
    }

    fn queue(&self) -> Option<TaskQueue> {
        Some(TaskQueue { name: self.queue.clone(), ..TaskQueue::default() })
    }

    fn is_done(&self) -> bool {
        let errors = self.errors.load(Ordering::Relaxed);
        self.done.load(Ordering::Relaxed) + errors >= self.load.n
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    fn record_error(&self, status: &Status) {
        self.errors.fetch_add(1, Ordering::Relaxed);
        *self.last_error.lock() = Some(status.to_string());
    }

    /// Records that a workflow has reached the end of its scenario.
    fn record_end(&self, workflow_id: &str) {
        if let Some(began) = self.starts.lock().remove(workflow_id) {
            self.ends.lock().add(began.elapsed());
            self.done.fetch_add(1, Ordering::Relaxed);
            self.room.iter().for_each(|room| room.add_permits(1));
        }
    }

    /// Waits until another workflow may start. Returns false if none has ended for too long.
    async fn await_room(&self) -> bool {
        let Some(room) = &self.room else { return true };
        let Ok(Ok(permit)) = timeout(SETTLE_TIMEOUT, room.acquire()).await else { return false };
        permit.forget();
        true
    }

    fn report(
        &self,
        took: Duration,
        before: crate::server::Usage,
        after: crate::server::Usage,
    ) -> Report {
        let (scenario, unit) = self.load.scenario.names();
        let done = self.done.load(Ordering::Relaxed);
        let last_error = self.last_error.lock().take();
        let calls = std::mem::take(&mut *self.calls.lock()).sorted();
        let ends = std::mem::take(&mut *self.ends.lock()).sorted();
        Report {
            scenario,
            unit,
            done,
            lost: self.load.n.saturating_sub(done),
            errors: self.errors.load(Ordering::Relaxed),
            last_error,
            took,
            calls,
            ends,
            before,
            after,
        }
    }

    /// The commands for a workflow task, as workflow code would return them.
    fn decide(&self, task: &WorkflowTask) -> Vec<Command> {
        let is_first = task.previous_started_event_id == 0;
        match self.load.scenario {
            Scenario::Echo if is_first => vec![self.schedule_activity()],
            Scenario::Echo => vec![self.complete()],
            Scenario::Timer if is_first => vec![start_timer()],
            _ => Vec::new(),
        }
    }

    fn schedule_activity(&self) -> Command {
        let attributes = ScheduleActivityTaskCommandAttributes {
            activity_id: "1".into(),
            activity_type: Some(ActivityType { name: "echo".into() }),
            task_queue: self.queue(),
            input: Some(self.payload.clone()),
            start_to_close_timeout: Some(prost_types::Duration { seconds: 10, nanos: 0 }),
            ..Default::default()
        };
        command(
            CommandType::ScheduleActivityTask,
            Attributes::ScheduleActivityTaskCommandAttributes(attributes),
        )
    }

    /// A request that starts a workflow. It is idempotent.
    pub(crate) fn start_of(&self, workflow_id: String) -> api::StartWorkflowExecutionRequest {
        api::StartWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            request_id: uuid::Uuid::now_v7().to_string(),
            workflow_id,
            workflow_type: Some(WorkflowType { name: "bench".into() }),
            task_queue: self.queue(),
            input: Some(self.payload.clone()),
            identity: IDENTITY.into(),
            ..Default::default()
        }
    }

    pub(crate) fn complete(&self) -> Command {
        let attributes =
            CompleteWorkflowExecutionCommandAttributes { result: Some(self.payload.clone()) };
        command(
            CommandType::CompleteWorkflowExecution,
            Attributes::CompleteWorkflowExecutionCommandAttributes(attributes),
        )
    }
}

fn start_timer() -> Command {
    let attributes = StartTimerCommandAttributes {
        timer_id: "t".into(),
        start_to_fire_timeout: Some(prost_types::Duration { seconds: 86_400, nanos: 0 }),
    };
    command(CommandType::StartTimer, Attributes::StartTimerCommandAttributes(attributes))
}

fn command(kind: CommandType, attributes: Attributes) -> Command {
    Command { command_type: kind as i32, attributes: Some(attributes), ..Command::default() }
}

/// A long-poll request, with its timeout.
pub(crate) fn long_poll_request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(POLL_TIMEOUT);
    request
}

/// Runs one starter until all numbers are taken.
async fn start_all(shared: Arc<Shared>, client: Connection, number: usize, since: Instant) {
    let signalled = format!("{}-s{number}", shared.name);
    if shared.load.scenario == Scenario::Signal
        && start(&shared, &client, signalled.clone()).await.is_err()
    {
        return;
    }
    loop {
        let k = shared.next.fetch_add(1, Ordering::Relaxed);
        if k >= shared.load.n {
            return;
        }
        if let Some(rate) = shared.load.rate {
            let due = since + Duration::from_secs_f64(k as f64 / f64::from(rate.get()));
            tokio::time::sleep_until(due.into()).await;
        }
        let starts = matches!(shared.load.scenario, Scenario::Echo | Scenario::Timer);
        if starts && !shared.await_room().await {
            return;
        }
        let began = Instant::now();
        let answer = match shared.load.scenario {
            Scenario::Echo | Scenario::Timer => {
                let workflow_id = format!("{}-{k}", shared.name);
                shared.starts.lock().insert(workflow_id.clone(), began);
                start(&shared, &client, workflow_id).await
            }
            Scenario::Signal => signal(&shared, &client, &signalled).await,
            Scenario::Bare => {
                let answer = client.call(api::GetSystemInfoRequest::default()).await;
                answer.map(|_| {
                    shared.done.fetch_add(1, Ordering::Relaxed);
                })
            }
        };
        match answer {
            Ok(()) => shared.calls.lock().add(began.elapsed()),
            Err(status) => shared.record_error(&status),
        }
    }
}

async fn start(shared: &Shared, client: &Connection, workflow_id: String) -> Result<(), Status> {
    client.call(shared.start_of(workflow_id)).await.map(drop)
}

async fn signal(shared: &Shared, client: &Connection, workflow_id: &str) -> Result<(), Status> {
    let request = api::SignalWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_execution: Some(WorkflowExecution {
            workflow_id: workflow_id.into(),
            run_id: String::new(),
        }),
        signal_name: "s".into(),
        input: Some(shared.payload.clone()),
        request_id: uuid::Uuid::now_v7().to_string(),
        identity: IDENTITY.into(),
        ..Default::default()
    };
    client.call(request).await.map(drop)
}

/// Retries a call while it fails on the way, like the SDKs, if the load insists.
pub(crate) async fn insist<R: rpc::Request + Clone>(
    load: &Load,
    client: &impl Caller,
    request: R,
    timeout: Option<Duration>,
) -> Result<R::Response, Status> {
    if !load.insists {
        return client.call_as(request, timeout).await;
    }
    loop {
        match client.call_as(request.clone(), timeout).await {
            Err(status) if is_unanswered(&status) => tokio::time::sleep(RETRY_DELAY).await,
            said => return said,
        }
    }
}

/// True if the call failed on the way, or the server could not handle it now.
fn is_unanswered(status: &Status) -> bool {
    use tonic::Code::{Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable, Unknown};
    matches!(
        status.code(),
        Unavailable | DeadlineExceeded | ResourceExhausted | Cancelled | Unknown
    )
}

pub(crate) async fn work_on_workflows(shared: Arc<Shared>, client: impl Caller) {
    while !shared.is_over() {
        let poll = api::PollWorkflowTaskQueueRequest {
            namespace: NAMESPACE.into(),
            task_queue: shared.queue(),
            identity: IDENTITY.into(),
            ..Default::default()
        };
        let task: WorkflowTask = match client.call_as(poll, Some(POLL_TIMEOUT)).await {
            Ok(task) => task,
            Err(status) => {
                shared.record_error(&status);
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        if task.task_token.is_empty() {
            continue;
        }
        let is_first = task.previous_started_event_id == 0;
        let answer = api::RespondWorkflowTaskCompletedRequest {
            namespace: NAMESPACE.into(),
            commands: shared.decide(&task),
            task_token: task.task_token.clone(),
            identity: IDENTITY.into(),
            ..Default::default()
        };
        if let Err(status) = insist(&shared.load, &client, answer, None).await {
            shared.record_error(&status);
            continue;
        }
        match shared.load.scenario {
            Scenario::Signal => match new_signals(&client, task).await {
                Ok(new) => drop(shared.done.fetch_add(new, Ordering::Relaxed)),
                Err(status) => shared.record_error(&status),
            },
            Scenario::Echo if is_first => {}
            _ => {
                let execution = task.workflow_execution.unwrap_or_default();
                shared.record_end(&execution.workflow_id);
            }
        }
    }
}

/// Number of signals that are new in a task. Reads the whole history, as a worker without a cache does.
async fn new_signals(client: &impl Caller, task: WorkflowTask) -> Result<u64, Status> {
    // Later pages also have the events that came after the task.
    let news = task.previous_started_event_id + 1..task.started_event_id;
    let is_new = |e: &HistoryEvent| {
        e.event_type() == EventType::WorkflowExecutionSignaled && news.contains(&e.event_id)
    };
    let first = History::decode(task.history).map_err(|e| Status::internal(e.to_string()))?;
    let mut new = first.events.iter().filter(|e| is_new(e)).count();
    if !task.next_page_token.is_empty() {
        let mut pager =
            HistoryPager::new(NAMESPACE, task.workflow_execution.unwrap_or_default(), 0);
        pager.request.next_page_token = task.next_page_token;
        while let Some(events) = pager.forward(|request| client.call(request)).await? {
            new += events.iter().filter(|e| is_new(e)).count();
        }
    }
    Ok(new as u64)
}

/// Waits for a workflow's last event, like the SDKs.
pub(crate) async fn await_close(client: &Client, run: WorkflowExecution) -> Result<(), Status> {
    let mut pager = HistoryPager::new(NAMESPACE, run, 0);
    pager.request.wait_new_event = true;
    pager.request.set_history_event_filter_type(HistoryEventFilterType::CloseEvent);
    let call = |request: api::GetWorkflowExecutionHistoryRequest| async move {
        let reply = client.clone().get_workflow_execution_history(long_poll_request(request)).await;
        reply.map(tonic::Response::into_inner)
    };
    while pager.forward(call).await?.is_some_and(|events| events.is_empty()) {}
    Ok(())
}

pub(crate) async fn work_on_activities(shared: Arc<Shared>, client: impl Caller) {
    while !shared.is_over() {
        let poll = api::PollActivityTaskQueueRequest {
            namespace: NAMESPACE.into(),
            task_queue: shared.queue(),
            identity: IDENTITY.into(),
            ..Default::default()
        };
        let task: ActivityTask = match client.call_as(poll, Some(POLL_TIMEOUT)).await {
            Ok(task) => task,
            Err(status) => {
                shared.record_error(&status);
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        if task.task_token.is_empty() {
            continue;
        }
        let answer = api::RespondActivityTaskCompletedRequest {
            namespace: NAMESPACE.into(),
            task_token: task.task_token,
            result: Some(shared.payload.clone()),
            identity: IDENTITY.into(),
            ..Default::default()
        };
        if let Err(status) = insist(&shared.load, &client, answer, None).await {
            shared.record_error(&status);
        }
    }
}
