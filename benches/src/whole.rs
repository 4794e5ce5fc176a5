//! Runs workflows with a timer through one node. They show how workers, polls and timers fare while other
//! nodes fail.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

use everspan_proto::{
    command::{
        Command, CompleteWorkflowExecutionCommandAttributes, StartTimerCommandAttributes,
        command::Attributes,
    },
    common::{WorkflowExecution, WorkflowType},
    enums::CommandType,
    taskqueue::TaskQueue,
    workflowservice::{self as api, workflow_service_client::WorkflowServiceClient},
};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::load::{await_close, long_poll_request};

type Client = WorkflowServiceClient<Channel>;

/// Number of concurrent workflows.
const WORKFLOWS: usize = 8;
/// Number of concurrent polls.
const POLLERS: usize = 8;
/// Duration of each workflow's timer.
pub(crate) const TIMER: Duration = Duration::from_millis(200);
const NAMESPACE: &str = "default";
/// Pause after an error, so that a stopped server is not flooded.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Results of the workflows.
#[derive(Default)]
pub(crate) struct Whole {
    pub(crate) done: u64,
    /// Longest time from a start until the caller knew of the end, without the timer.
    pub(crate) longest: Duration,
    pub(crate) errors: u64,
}

impl Whole {
    pub(crate) fn add(&mut self, other: &Self) {
        self.done += other.done;
        self.longest = self.longest.max(other.longest);
        self.errors += other.errors;
    }
}

/// Runs workflows and their workers until `stop` is set.
pub(crate) async fn run(client: Client, stop: Arc<AtomicBool>) -> Whole {
    // Each run has its own queue. A task that went to a poll of an earlier run is lost until it times out.
    let queue: Arc<str> = format!("whole-{:?}", SystemTime::now()).into();
    let mut pollers = JoinSet::new();
    for _ in 0..POLLERS {
        pollers.spawn(work(client.clone(), queue.clone()));
    }
    let mut callers = JoinSet::new();
    for caller in 0..WORKFLOWS {
        callers.spawn(call(client.clone(), caller, queue.clone(), stop.clone()));
    }
    let mut all = Whole::default();
    while let Some(Ok(whole)) = callers.join_next().await {
        all.add(&whole);
    }
    pollers.shutdown().await;
    all
}

async fn call(mut client: Client, caller: usize, queue: Arc<str>, stop: Arc<AtomicBool>) -> Whole {
    let mut whole = Whole::default();
    while !stop.load(Ordering::Relaxed) {
        let began = Instant::now();
        let id = format!("whole-{caller}-{:?}", SystemTime::now());
        let outcome = one(&mut client, id, &queue).await;
        whole.done += 1;
        whole.errors += u64::from(outcome.is_err());
        whole.longest = whole.longest.max(began.elapsed().saturating_sub(TIMER));
    }
    whole
}

/// Runs a workflow, and waits for its end.
async fn one(client: &mut Client, workflow_id: String, queue: &str) -> Result<(), tonic::Status> {
    let request = api::StartWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_id: workflow_id.clone(),
        request_id: workflow_id.clone(),
        workflow_type: Some(WorkflowType { name: "whole".into() }),
        task_queue: Some(TaskQueue { name: queue.to_string(), ..TaskQueue::default() }),
        ..api::StartWorkflowExecutionRequest::default()
    };
    let run_id = client.start_workflow_execution(request).await?.into_inner().run_id;
    await_close(client, WorkflowExecution { workflow_id, run_id }).await
}

/// Handles workflow tasks. The first task of a workflow starts its timer, the second closes it.
async fn work(mut client: Client, queue: Arc<str>) {
    loop {
        let request = api::PollWorkflowTaskQueueRequest {
            namespace: NAMESPACE.into(),
            task_queue: Some(TaskQueue { name: queue.to_string(), ..TaskQueue::default() }),
            identity: "bench".into(),
            ..api::PollWorkflowTaskQueueRequest::default()
        };
        let Ok(task) = client.poll_workflow_task_queue(long_poll_request(request)).await else {
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        };
        let task = task.into_inner();
        if task.task_token.is_empty() {
            continue;
        }
        let (kind, attributes) = if task.previous_started_event_id == 0 {
            let timer = StartTimerCommandAttributes {
                timer_id: "timer".into(),
                start_to_fire_timeout: TIMER.try_into().ok(),
            };
            (CommandType::StartTimer, Attributes::StartTimerCommandAttributes(timer))
        } else {
            let end = CompleteWorkflowExecutionCommandAttributes { result: None };
            (
                CommandType::CompleteWorkflowExecution,
                Attributes::CompleteWorkflowExecutionCommandAttributes(end),
            )
        };
        let command = Command {
            command_type: kind.into(),
            attributes: Some(attributes),
            ..Command::default()
        };
        let answer = api::RespondWorkflowTaskCompletedRequest {
            namespace: NAMESPACE.into(),
            identity: "bench".into(),
            task_token: task.task_token,
            commands: vec![command],
            ..api::RespondWorkflowTaskCompletedRequest::default()
        };
        // Like an SDK, the worker retries. If the first attempt did arrive, the server refuses the second.
        while let Err(status) = client.respond_workflow_task_completed(answer.clone()).await {
            if status.code() != tonic::Code::Unavailable {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
