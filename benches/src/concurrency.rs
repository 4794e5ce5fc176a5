//! Measures concurrency limits: how soon a released permit is granted again, the cost of many keys with queued work,
//! and how much a change of their limit delays another namespace.

use std::{
    process::{Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use clap::Args;
use everspan_proto::{common::Priority, taskqueue::TaskQueue, workflowservice as api};
use tokio::{task::JoinSet, time::sleep};

use crate::{
    Result,
    connection::Connection,
    load::{Client, Load, NAMESPACE, Scenario, Shared, connect, long_poll_request},
    neighbour::{QUIET, fill, quiet_starts},
    report::{Latencies, mib},
    server::{self, DataLocation, Server, binary},
};

/// Number of concurrent starters.
const STARTERS: u64 = 64;
/// Time limit for each wait.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1_800);
/// Interval at which a metric is read.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a holder works, so that the next poll waits by then.
const WORK_DURATION: Duration = Duration::from_millis(2);
/// How long another namespace's starts are measured on the idle server.
const IDLE_MEASUREMENT_TIME: Duration = Duration::from_secs(5);
const WAITING: &str = "everspan_concurrency_permits{namespace=\"default\",state=\"waiting\"}";
const LOADED: &str = "everspan_execution_actors";

/// Options of `concurrency`.
#[derive(Debug, Args)]
pub(crate) struct Concurrency {
    /// Number of keys, each with one waiting workflow
    #[arg(short, default_value_t = 1_000_000)]
    n: u64,
    /// Number of workflows that take one place in turn
    #[arg(long, default_value_t = 1_000)]
    turns: u64,
    /// Number of nodes for these turns; all calls go to the first
    #[arg(long, default_value_t = 1)]
    nodes: u16,
    #[command(flatten)]
    server: server::Options,
}

impl Concurrency {
    pub(crate) async fn run(&self) -> Result {
        self.take_turns().await?;
        if self.n > 0 {
            self.keep_keys(false).await?;
            self.keep_keys(true).await?;
        }
        Ok(())
    }

    fn start(&self, nodes: u16) -> Result<Server> {
        let unlimited = [("EVERSPAN_LIMITS_REQUESTS_PER_SECOND_MAX", "0")];
        Server::start_nodes_with(
            &self.server,
            DataLocation::Disk,
            self.server.shards,
            nodes,
            &unlimited,
        )
    }

    /// Limits the workflows of each fairness key.
    fn set_permits(&self, server: &Server, permits: u32) -> Result {
        self.change_limit(server, &["set", "--places", &permits.to_string()])
    }

    fn change_limit(&self, server: &Server, words: &[&str]) -> Result {
        let mut command = Command::new(binary(&self.server)?);
        command.args(["limits", "--address", &server.grpc[0].to_string(), "concurrency"]);
        command.args(words).arg("--by-fairness-key").stdout(Stdio::null());
        command.status()?.success().then_some(()).ok_or_else(|| "the limit was not changed".into())
    }

    /// Measures from the call that completes a holder until a worker has the first task of the next.
    async fn take_turns(&self) -> Result {
        let server = self.start(self.nodes)?;
        self.set_permits(&server, 1)?;
        let mut client = connect(server.grpc[0]).await?;
        let shared = Arc::new(Shared::new(Load::of(Scenario::Timer)));
        start_all(&client, &shared, self.turns + 1, |_| "mutex".into()).await?;
        let queue = shared.start_of(String::new()).task_queue;
        let mut task = next_task(client.clone(), queue.clone()).await?.0;
        let mut gaps = Latencies::default();
        for _ in 0..self.turns {
            let next = tokio::spawn(next_task(client.clone(), queue.clone()));
            sleep(WORK_DURATION).await;
            if next.is_finished() {
                return Err("two workflows ran at a time".into());
            }
            let freed = Instant::now();
            let done = api::RespondWorkflowTaskCompletedRequest {
                namespace: NAMESPACE.into(),
                task_token: task.task_token,
                commands: vec![shared.complete()],
                ..Default::default()
            };
            client.respond_workflow_task_completed(done).await?;
            let (next, started) = next.await??;
            gaps.add(started.saturating_duration_since(freed));
            task = next;
        }
        let gaps = gaps.sorted();
        let [p50, p99, most] = [0.5, 0.99, 1.0].map(|p| gaps.quantile_ms(p));
        println!(
            "from a freed place to the next start, {} times: p50 {p50:.1} ms, p99 {p99:.1} ms, longest {most:.1} ms",
            self.turns
        );
        Ok(())
    }

    /// Starts a workflow for each key, which waits for a permit or only for a worker.
    async fn keep_keys(&self, is_limited: bool) -> Result {
        let server = self.start(1)?;
        if is_limited {
            self.set_permits(&server, 0)?;
        }
        let client = connect(server.grpc[0]).await?;
        let shared = Arc::new(Shared::new(Load::of(Scenario::Timer)));
        let began = Instant::now();
        start_all(&client, &shared, self.n, |n| format!("customer-{n}")).await?;
        reach(&server, WAITING, if is_limited { self.n } else { 0 }).await?;
        let rate = self.n as f64 / began.elapsed().as_secs_f64();
        reach(&server, LOADED, 0).await?;
        let usage = server.usage()?;
        println!(
            "{} keys wait for a {}: {rate:.0} starts/s; once idle, RSS {:.0} MiB, disk {:.0} MiB",
            self.n,
            if is_limited { "place" } else { "worker" },
            mib(usage.rss),
            mib(usage.disk),
        );
        if is_limited { self.change_beside_neighbour(&server).await } else { Ok(()) }
    }

    /// Changes the limit of all the waiting keys, while another namespace starts workflows.
    async fn change_beside_neighbour(&self, server: &Server) -> Result {
        fill(&Connection::open(server.grpc[0]).await?, QUIET, 0, 0).await?;
        let idle = async {
            sleep(IDLE_MEASUREMENT_TIME).await;
            Ok(())
        };
        measure(server, "nothing happens", idle).await?;
        let raise = async {
            self.set_permits(server, 1)?;
            reach(server, WAITING, 0).await
        };
        measure(server, "a raised limit grants all", raise).await?;
        let replace = async {
            self.change_limit(server, &["remove"])?;
            self.set_permits(server, 0)?;
            reach(server, WAITING, self.n).await
        };
        measure(server, "the limit is removed, and a new one lines all up", replace).await
    }
}

/// Prints how long `change` takes, and how long another namespace's starts take meanwhile.
async fn measure(server: &Server, name: &str, change: impl Future<Output = Result>) -> Result {
    let began = Instant::now();
    let starts = quiet_starts(server, change).await?;
    let [p50, p99, most] = [0.5, 0.99, 1.0].map(|p| starts.quantile_ms(p));
    println!(
        "{name}: {:.1} s; another namespace's starts: p50 {p50:.1} ms, p99 {p99:.1} ms, longest {most:.1} ms",
        began.elapsed().as_secs_f64()
    );
    Ok(())
}

/// Starts `count` workflows with these fairness keys.
async fn start_all(
    client: &Client,
    shared: &Arc<Shared>,
    count: u64,
    key: fn(u64) -> String,
) -> Result {
    let mut starters = JoinSet::new();
    for starter in 0..STARTERS {
        let (mut client, shared) = (client.clone(), shared.clone());
        starters.spawn(async move {
            for n in (starter..count).step_by(STARTERS as usize) {
                let priority = Some(Priority { fairness_key: key(n), ..Priority::default() });
                let start = shared.start_of(format!("{}-{n}", shared.name));
                let start = api::StartWorkflowExecutionRequest { priority, ..start };
                while let Err(status) = client.start_workflow_execution(start.clone()).await {
                    if status.code() != tonic::Code::ResourceExhausted {
                        return Err(status);
                    }
                    sleep(POLL_INTERVAL).await;
                }
            }
            Ok(())
        });
    }
    Ok(starters.join_all().await.into_iter().collect::<Result<(), _>>()?)
}

/// The next workflow task, and when it came.
async fn next_task(
    mut client: Client,
    task_queue: Option<TaskQueue>,
) -> Result<(api::PollWorkflowTaskQueueResponse, Instant)> {
    let poll = api::PollWorkflowTaskQueueRequest {
        namespace: NAMESPACE.into(),
        task_queue,
        ..Default::default()
    };
    let task = client.poll_workflow_task_queue(long_poll_request(poll)).await?.into_inner();
    if task.task_token.is_empty() {
        return Err("no workflow got the free place".into());
    }
    Ok((task, Instant::now()))
}

/// Waits until a metric has this value.
async fn reach(server: &Server, metric: &str, value: u64) -> Result {
    let began = Instant::now();
    while server.sum(metric) as u64 != value {
        if began.elapsed() > SETTLE_TIMEOUT {
            return Err(format!("{metric} is {}, not {value}", server.sum(metric)).into());
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
