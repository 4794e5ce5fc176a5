//! Measures updates to a single workflow, whose worker has it in its cache.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use clap::Args;
use everspan_proto::{
    common::WorkflowExecution,
    enums::{TaskQueueKind, UpdateWorkflowExecutionLifecycleStage as Stage},
    protocol,
    taskqueue::{StickyExecutionAttributes, TaskQueue},
    update::{self, outcome},
    workflowservice as api,
};
use prost::Name;
use prost_types::Any;
use tokio::task::JoinSet;

use crate::{
    Result,
    load::{Client, Load, NAMESPACE, Scenario, Shared, connect, long_poll_request},
    report::{Latencies, Report},
    server::{self, DataLocation, Server},
};

/// Options of `updates`.
#[derive(Debug, Args)]
pub(crate) struct Updates {
    /// Number of updates. A run accepts 2,000 by default
    #[arg(short, default_value_t = 2_000)]
    n: u64,
    /// Number of concurrent callers. A run has 10 updates at a time by default
    #[arg(short, default_value_t = 10)]
    c: usize,
    #[command(flatten)]
    server: server::Options,
}

impl Updates {
    pub(crate) async fn run(&self) -> Result {
        let (n, c) = (self.n.to_string(), self.c.to_string());
        let limits = [
            ("EVERSPAN_LIMITS_UPDATES_MAX", n.as_str()),
            ("EVERSPAN_LIMITS_UPDATES_IN_FLIGHT_MAX", c.as_str()),
        ];
        let (options, shards) = (&self.server, self.server.shards);
        let server = Server::start_nodes_with(options, DataLocation::Disk, shards, 1, &limits)?;
        let mut client = connect(server.grpc[0]).await?;
        let shared = Shared::new(Load::of(Scenario::Signal));
        let start = shared.start_of(shared.name.clone());
        let queue = start.task_queue.clone().unwrap_or_default();
        client.start_workflow_execution(start).await?;
        let sticky = TaskQueue {
            name: format!("{}-sticky", queue.name),
            kind: TaskQueueKind::Sticky as i32,
            normal_name: queue.name.clone(),
        };
        let mut pollers = JoinSet::new();
        for polled in [queue, sticky.clone()] {
            pollers.spawn(work(client.clone(), polled, sticky.clone()));
        }

        let (before, began) = (server.usage()?, Instant::now());
        let (mut callers, next) = (JoinSet::new(), Arc::new(AtomicU64::new(0)));
        for _ in 0..self.c {
            callers.spawn(call(client.clone(), shared.name.clone(), next.clone(), self.n));
        }
        let mut calls = Latencies::default();
        loop {
            tokio::select! {
                Some(ended) = pollers.join_next() => return ended?,
                ended = callers.join_next() => match ended {
                    Some(times) => calls.extend(times??),
                    None => break,
                },
            }
        }
        let report = Report {
            scenario: "update",
            unit: "updates",
            done: self.n,
            lost: 0,
            errors: 0,
            last_error: None,
            took: began.elapsed(),
            calls: calls.sorted(),
            ends: Latencies::default(),
            before,
            after: server.usage()?,
        };
        println!("{report}");
        Ok(())
    }
}

/// Sends updates one after the other, until all `n` numbers are taken. Returns how long each took to complete.
async fn call(
    mut client: Client,
    workflow_id: String,
    next: Arc<AtomicU64>,
    n: u64,
) -> Result<Latencies> {
    let mut times = Latencies::default();
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= n {
            return Ok(times);
        }
        let execution =
            WorkflowExecution { workflow_id: workflow_id.clone(), run_id: String::new() };
        let request = api::UpdateWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            workflow_execution: Some(execution),
            wait_policy: Some(update::WaitPolicy { lifecycle_stage: Stage::Completed as i32 }),
            request: Some(update::Request {
                meta: Some(update::Meta { update_id: number.to_string(), ..Default::default() }),
                input: Some(update::Input { name: "u".into(), ..Default::default() }),
                ..Default::default()
            }),
            ..Default::default()
        };
        let began = Instant::now();
        let stage = client
            .update_workflow_execution(long_poll_request(request))
            .await?
            .into_inner()
            .stage();
        if stage != Stage::Completed {
            return Err(format!("update {number} did not complete: {stage:?}").into());
        }
        times.add(began.elapsed());
    }
}

/// Accepts and completes the updates in the tasks of a queue. As SDKs do, it asks for the next task with the answer to
/// the last one, or else on the sticky queue.
async fn work(mut client: Client, queue: TaskQueue, sticky: TaskQueue) -> Result {
    loop {
        let poll = api::PollWorkflowTaskQueueRequest {
            namespace: NAMESPACE.into(),
            task_queue: Some(queue.clone()),
            ..Default::default()
        };
        let mut next =
            Some(client.poll_workflow_task_queue(long_poll_request(poll)).await?.into_inner());
        while let Some(task) = next.filter(|task| !task.task_token.is_empty()) {
            let mut messages = Vec::new();
            for request in &task.messages {
                messages.extend(answers(request)?);
            }
            let answer = api::RespondWorkflowTaskCompletedRequest {
                namespace: NAMESPACE.into(),
                task_token: task.task_token,
                messages,
                return_new_workflow_task: true,
                sticky_attributes: Some(StickyExecutionAttributes {
                    worker_task_queue: Some(sticky.clone()),
                    schedule_to_start_timeout: Some(prost_types::Duration { seconds: 5, nanos: 0 }),
                }),
                ..Default::default()
            };
            next = client.respond_workflow_task_completed(answer).await?.into_inner().workflow_task;
        }
    }
}

/// The messages that accept an update and complete it.
fn answers(message: &protocol::Message) -> Result<[protocol::Message; 2]> {
    let request: update::Request = message.body.as_ref().ok_or("an empty message")?.to_msg()?;
    let response = update::Response {
        meta: request.meta.clone(),
        outcome: Some(update::Outcome { value: Some(outcome::Value::Success(Default::default())) }),
    };
    let acceptance = update::Acceptance {
        accepted_request_message_id: message.id.clone(),
        accepted_request_sequencing_event_id: match message.sequencing_id {
            Some(protocol::message::SequencingId::EventId(id)) => id,
            _ => 0,
        },
        accepted_request: Some(request),
    };
    Ok([answer(message, &acceptance)?, answer(message, &response)?])
}

fn answer<B: Name>(request: &protocol::Message, body: &B) -> Result<protocol::Message> {
    Ok(protocol::Message {
        id: format!("{}/{}", request.protocol_instance_id, B::NAME),
        protocol_instance_id: request.protocol_instance_id.clone(),
        body: Some(Any::from_msg(body)?),
        sequencing_id: None,
    })
}
