//! Measures the peak memory of a node with a budget, under loads that each ask for much more.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use clap::{Args, ValueEnum};
use everspan_proto::{
    command::{Command, CompleteWorkflowExecutionCommandAttributes, command::Attributes},
    common::{Payload, Payloads, WorkflowExecution, WorkflowType},
    enums::CommandType,
    taskqueue::TaskQueue,
    workflowservice as api,
};
use everspan_types::rpc::Request;
use futures::{StreamExt, TryStreamExt, future::try_join_all, stream};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy},
    net::{TcpListener, TcpStream},
    time::sleep,
};
use tonic::Code;

use crate::{
    Result,
    connection::{Caller, Connection},
    load::{self, NAMESPACE},
    server::{self, DataLocation, Server},
};

/// Timeout of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a call is made before it counts as lost, and the pause in between.
const ATTEMPTS: (u32, Duration) = (600, Duration::from_millis(100));
/// Bytes a second of the slow link.
const LINK_RATE: f64 = 1e6;

/// A load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Flood {
    /// 400 callers read a history of 4 MB over a slow link
    Readers,
    /// 500 callers start 1,000 workflows with 1 MB each, and workers complete them with as much
    Payloads,
    /// 20,000 workflows, each on a task queue of its own
    Queues,
    /// 100,000 starts without a worker
    Starts,
    /// All of them at once
    All,
}

/// Options of `memory`.
#[derive(Debug, Args)]
pub(crate) struct Memory {
    /// The loads, each on a new server
    #[arg(default_values = ["readers", "payloads", "queues", "starts", "all"])]
    floods: Vec<Flood>,
    /// The node's budget, in MiB
    #[arg(long, default_value_t = 512)]
    budget: u64,
    /// Size of the loads, in percent
    #[arg(long, default_value_t = 100)]
    percent: usize,
    /// For how long the readers' link is slow, in seconds
    #[arg(long, default_value_t = 15)]
    slow_seconds: u64,
    #[command(flatten)]
    server: server::Options,
}

/// A client that repeats refused calls, as SDKs do.
#[derive(Clone)]
struct Client {
    connection: Connection,
    refusals: Arc<AtomicU64>,
}

impl Memory {
    pub(crate) async fn run(&self) -> Result {
        let budget = (self.budget << 20).to_string();
        let settings = [("EVERSPAN_NODE_MEMORY_BYTES", budget.as_str())];
        let mut is_within = true;
        for flood in &self.floods {
            let (options, shards) = (&self.server, self.server.shards);
            let server =
                Server::start_nodes_with(options, DataLocation::Disk, shards, 1, &settings)?;
            let (refusals, began) = (Arc::<AtomicU64>::default(), Instant::now());
            let parts = match flood {
                Flood::All => vec![Flood::Readers, Flood::Payloads, Flood::Queues, Flood::Starts],
                one => vec![*one],
            };
            let floods = parts.iter().map(|part| self.flood(*part, server.grpc[0], &refusals));
            try_join_all(floods).await?;
            let peak = server.peak_memory()? >> 20;
            is_within &= peak < self.budget;
            println!(
                "{:9} peak {peak} MiB, {:.2} of the budget; nothing lost, {} calls repeated, {:.0} s; \
                 metrics have {} kB",
                format!("{flood:?}").to_lowercase(),
                peak as f64 / self.budget as f64,
                refusals.load(Ordering::Relaxed),
                began.elapsed().as_secs_f64(),
                server.page("/metrics")?.len() / 1_000,
            );
        }
        if is_within { Ok(()) } else { Err("the node took more than its budget".into()) }
    }

    async fn flood(&self, flood: Flood, node: SocketAddr, refusals: &Arc<AtomicU64>) -> Result {
        let connect = async |address| {
            let connection = Connection::open(address).await?;
            Ok::<_, crate::Error>(Client { connection, refusals: refusals.clone() })
        };
        let (client, scaled) = (connect(node).await?, |count: usize| count * self.percent / 100);
        match flood {
            Flood::Readers => {
                let link = slow_link(node, Duration::from_secs(self.slow_seconds)).await?;
                client.read_slowly(&connect(link).await?, scaled(400)).await
            }
            Flood::Payloads => {
                let (count, input, worker) =
                    (scaled(1_000), noise(1_000_000), connect(node).await?);
                let start = |n| client.start(("payloads", n), "payloads".into(), &input);
                let starts = each(count, count / 2, start);
                let work = each(count, 100, |_| worker.complete("payloads".into(), &input));
                tokio::try_join!(starts, work)?;
                client.expect("payloads", "Completed", count).await
            }
            Flood::Queues => {
                let (count, input) = (scaled(20_000), noise(0));
                let one = async |n| {
                    client.start(("queues", n), format!("queue-{n}"), &input).await?;
                    client.complete(format!("queue-{n}"), &input).await
                };
                each(count, 64, one).await?;
                client.expect("queues", "Completed", count).await
            }
            Flood::Starts => {
                let (count, input) = (scaled(100_000), noise(100));
                each(count, 512, |n| client.start(("starts", n), "starts".into(), &input)).await?;
                client.expect("starts", "Running", count).await
            }
            Flood::All => Err("a load of loads".into()),
        }
    }
}

/// Does a job `count` times, `at_once` at a time.
async fn each<F: Future<Output = Result>>(
    count: usize,
    at_once: usize,
    job: impl Fn(usize) -> F,
) -> Result {
    stream::iter(0..count).map(job).buffer_unordered(at_once.max(1)).try_collect().await
}

fn noise(bytes: usize) -> Payloads {
    Payloads { payloads: vec![Payload { data: load::noise(bytes), ..Payload::default() }] }
}

/// Opens a proxy for one connection, which passes responses on slowly for some time.
async fn slow_link(node: SocketAddr, time: Duration) -> Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let (address, until) = (listener.local_addr()?, Instant::now() + time);
    tokio::spawn(async move {
        let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
        let (mut from_node, mut to_node) = TcpStream::connect(node).await?.into_split();
        tokio::spawn(async move { copy(&mut from_client, &mut to_node).await });
        let mut buffer = vec![0; 64 << 10];
        while let count @ 1.. = from_node.read(&mut buffer).await? {
            to_client.write_all(&buffer[..count]).await?;
            if Instant::now() < until {
                sleep(Duration::from_secs_f64(count as f64 / LINK_RATE)).await;
            }
        }
        std::io::Result::Ok(())
    });
    Ok(address)
}

impl Client {
    async fn call<R: Request + Clone>(&self, request: R) -> Result<R::Response> {
        // A call that finishes work may wait until its deadline, but the node must never refuse it.
        let finishes_work = R::RPC.finishes_work();
        for attempt in 0..ATTEMPTS.0 {
            match self.connection.call_as(request.clone(), Some(CALL_TIMEOUT)).await {
                // The attempt before has taken effect. The load's last count would show if not.
                Err(status) if finishes_work && attempt > 0 && status.code() == Code::NotFound => {
                    return Ok(R::Response::default());
                }
                Err(status)
                    if status.code() == Code::DeadlineExceeded
                        || (status.code() == Code::ResourceExhausted && !finishes_work) =>
                {
                    self.refusals.fetch_add(1, Ordering::Relaxed);
                    sleep(ATTEMPTS.1).await;
                }
                answer => return Ok(answer?),
            }
        }
        Err(format!("{} was refused {} times", R::RPC.name, ATTEMPTS.0).into())
    }

    async fn start(&self, (kind, n): (&str, usize), queue: String, input: &Payloads) -> Result {
        let request = api::StartWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            request_id: uuid::Uuid::now_v7().to_string(),
            workflow_id: format!("{kind}-{n}"),
            workflow_type: Some(WorkflowType { name: kind.into() }),
            workflow_task_timeout: Some(prost_types::Duration { seconds: 120, nanos: 0 }),
            task_queue: Some(TaskQueue { name: queue, ..TaskQueue::default() }),
            input: Some(input.clone()),
            ..Default::default()
        };
        self.call(request).await.map(drop)
    }

    /// Takes a workflow task, and completes its workflow.
    async fn complete(&self, queue: String, result: &Payloads) -> Result {
        let poll = api::PollWorkflowTaskQueueRequest {
            namespace: NAMESPACE.into(),
            task_queue: Some(TaskQueue { name: queue, ..TaskQueue::default() }),
            ..Default::default()
        };
        let mut task_token = Bytes::new();
        for _ in 0..10 {
            task_token = self.call(poll.clone()).await?.task_token;
            if !task_token.is_empty() {
                break;
            }
        }
        let attributes =
            CompleteWorkflowExecutionCommandAttributes { result: Some(result.clone()) };
        let command = Command {
            command_type: CommandType::CompleteWorkflowExecution as i32,
            attributes: Some(Attributes::CompleteWorkflowExecutionCommandAttributes(attributes)),
            ..Command::default()
        };
        let completion = api::RespondWorkflowTaskCompletedRequest {
            namespace: NAMESPACE.into(),
            task_token,
            commands: vec![command],
            ..Default::default()
        };
        self.call(completion).await.map(drop)
    }

    /// Makes a history of 4 MB, and has callers on the connection `far` read its first page.
    async fn read_slowly(&self, far: &Client, callers: usize) -> Result {
        let input = noise(100_000);
        self.start(("readers", 0), "readers".into(), &input).await?;
        let execution =
            WorkflowExecution { workflow_id: "readers-0".into(), run_id: String::new() };
        for _ in 0..40 {
            let signal = api::SignalWorkflowExecutionRequest {
                namespace: NAMESPACE.into(),
                workflow_execution: Some(execution.clone()),
                signal_name: "grow".into(),
                input: Some(input.clone()),
                ..Default::default()
            };
            self.call(signal).await?;
        }
        let request = api::GetWorkflowExecutionHistoryRequest {
            namespace: NAMESPACE.into(),
            execution: Some(execution),
            ..Default::default()
        };
        let read = async |_| {
            let events =
                far.call(request.clone()).await?.history.map_or(0, |page| page.events.len());
            if events > 30 { Ok(()) } else { Err(format!("a page has {events} events").into()) }
        };
        each(callers, callers, read).await
    }

    /// Checks that so many workflows of a type have a status.
    async fn expect(&self, kind: &str, status: &str, count: usize) -> Result {
        let query = format!("WorkflowType = '{kind}' and ExecutionStatus = '{status}'");
        let request = api::CountWorkflowExecutionsRequest { namespace: NAMESPACE.into(), query };
        match self.call(request).await?.count {
            found if found == count as i64 => Ok(()),
            found => {
                Err(format!("{found} of {count} workflows of the load {kind} are {status}").into())
            }
        }
    }
}
