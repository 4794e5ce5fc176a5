//! Measures how long calls wait when a leader is killed or restarted. Three nodes run, and one of them
//! takes starts. The node that leads the most shards stops and returns, again and again.

use std::{
    process::Child,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use clap::Args;
use everspan_proto::{
    common::WorkflowType,
    taskqueue::TaskQueue,
    workflowservice::{
        StartWorkflowExecutionRequest, workflow_service_client::WorkflowServiceClient,
    },
};
use tokio::task::JoinSet;
use tonic::transport::Endpoint;

use crate::{
    Result,
    report::Latencies,
    server::{self, DataLocation, Server},
    whole::{self, Whole},
};

/// Number of concurrent callers. Each makes one call at a time.
const CALLERS: usize = 16;
/// How long calls are measured after a kill, and before it.
const MEASUREMENT_TIME: Duration = Duration::from_secs(5);
/// Time limit for a node's restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);

/// Options of `failover`.
#[derive(Debug, Args)]
pub(crate) struct Failover {
    /// Number of kills
    #[arg(short, default_value_t = 20)]
    n: u32,
    /// Stop the node with SIGTERM instead of a kill, and also watch calls while it returns
    #[arg(long)]
    restart: bool,
    #[command(flatten)]
    server: server::Options,
}

/// Calls during one measurement.
#[derive(Default)]
pub(crate) struct Seen {
    pub(crate) calls: Latencies,
    pub(crate) longest: Duration,
    pub(crate) errors: u64,
    /// Workflows with workers and timers that ran at the same time.
    pub(crate) whole: Whole,
}

impl Seen {
    /// Adds the calls of a later measurement.
    pub(crate) fn add(&mut self, other: Self) {
        self.calls.extend(other.calls);
        self.longest = self.longest.max(other.longest);
        self.errors += other.errors;
        self.whole.add(&other.whole);
    }
}

impl Failover {
    fn what(&self) -> &'static str {
        if self.restart { "restart" } else { "kill" }
    }

    pub(crate) async fn run(&self) -> Result {
        let mut server =
            Server::start_nodes(&self.server, DataLocation::Disk, self.server.shards, 3)?;
        let (mut waits, mut quiet, mut errors) = (Latencies::default(), Latencies::default(), 0);
        let (mut whole_waits, mut whole) = (Latencies::default(), Whole::default());
        let mut restarted: Vec<Child> = Vec::new();
        for kill in 1..=self.n {
            let victim = server.leader_of_most();
            let through = (victim + 1) % 3;
            let before = watch(&server, through, MEASUREMENT_TIME, || Ok(())).await?;
            let signal = if self.restart { "-TERM" } else { "-9" };
            let mut again = None;
            let mut after = watch(&server, through, MEASUREMENT_TIME, || {
                again = Some(server.end(&self.server, victim, signal)?);
                Ok(())
            })
            .await?;
            if self.restart
                && let Some(mut command) = again.take()
            {
                let back = watch(&server, through, MEASUREMENT_TIME, || {
                    restarted.push(command.spawn()?);
                    Ok(())
                });
                after.add(back.await?);
                restarted.last().iter().for_each(|child| server.adopt(child.id()));
            }
            println!(
                "{} {kill} of {}: the longest call took {:.0} ms ({:.0} ms before), the longest \
                 workflow {:.0} ms beside its timer ({:.0} ms before), {} errors",
                self.what(),
                self.n,
                after.longest.as_secs_f64() * 1000.0,
                before.longest.as_secs_f64() * 1000.0,
                after.whole.longest.as_secs_f64() * 1000.0,
                before.whole.longest.as_secs_f64() * 1000.0,
                after.errors + after.whole.errors,
            );
            whole_waits.add(after.whole.longest);
            whole.add(&before.whole);
            whole.add(&after.whole);
            quiet.extend(before.calls);
            waits.add(after.longest);
            errors += before.errors + after.errors;
            if let Some(mut again) = again {
                let child = again.spawn()?;
                server.adopt(child.id());
                restarted.push(child);
            }
            let began = Instant::now();
            while !(0..3).all(|node| server.is_ready(node))
                || server.shards_led() != u64::from(self.server.shards)
            {
                if began.elapsed() > RESTART_TIMEOUT {
                    return Err("a node does not come back".into());
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        for mut child in restarted {
            let _ = child.kill();
            let _ = child.wait();
        }
        let (waits, quiet) = (waits.sorted(), quiet.sorted());
        println!(
            "the longest call after a {}: p50 {:.0} ms, p99 {:.0} ms; errors {errors}",
            self.what(),
            waits.quantile_ms(0.5),
            waits.quantile_ms(0.99),
        );
        let whole_waits = whole_waits.sorted();
        println!(
            "the longest workflow after a {}, beside its timer: p50 {:.0} ms, p99 {:.0} ms; \
             {} workflows, errors {}",
            self.what(),
            whole_waits.quantile_ms(0.5),
            whole_waits.quantile_ms(0.99),
            whole.done,
            whole.errors,
        );
        println!("{:8.2}  p99 of those calls / p99 of a call before", {
            waits.quantile_ms(0.99) / quiet.quantile_ms(0.99).max(1e-9)
        });
        Ok(())
    }
}

/// A request that starts a workflow without workers.
pub(crate) fn start_of(workflow_id: String) -> StartWorkflowExecutionRequest {
    StartWorkflowExecutionRequest {
        namespace: "default".into(),
        request_id: workflow_id.clone(),
        workflow_id,
        workflow_type: Some(WorkflowType { name: "probe".into() }),
        task_queue: Some(TaskQueue { name: "nobody".into(), ..TaskQueue::default() }),
        ..StartWorkflowExecutionRequest::default()
    }
}

/// Makes calls through a node, runs `act`, and measures the calls for some time after it.
pub(crate) async fn watch(
    server: &Server,
    through: usize,
    time: Duration,
    act: impl FnOnce() -> Result,
) -> Result<Seen> {
    let endpoint = Endpoint::from_shared(format!("http://{}", server.grpc[through]))?;
    let client = WorkflowServiceClient::new(endpoint.connect().await?);
    let stop = Arc::new(AtomicBool::new(false));
    let whole = tokio::spawn(whole::run(client.clone(), stop.clone()));
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS {
        let (mut client, stop) = (client.clone(), stop.clone());
        callers.spawn(async move {
            let mut seen = Seen::default();
            while !stop.load(Ordering::Relaxed) {
                let began = Instant::now();
                // The nanoseconds make the IDs of a caller unique.
                let id = format!("{caller}-{:?}", std::time::SystemTime::now());
                let outcome = client.start_workflow_execution(start_of(id)).await;
                seen.errors += u64::from(outcome.is_err());
                seen.longest = seen.longest.max(began.elapsed());
                seen.calls.add(began.elapsed());
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            seen
        });
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    act()?;
    tokio::time::sleep(time).await;
    stop.store(true, Ordering::Relaxed);
    let mut all = Seen::default();
    while let Some(seen) = callers.join_next().await {
        let seen = seen?;
        all.longest = all.longest.max(seen.longest);
        all.errors += seen.errors;
        all.calls.extend(seen.calls);
    }
    all.whole = whole.await?;
    Ok(all)
}
