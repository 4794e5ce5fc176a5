//! Measures what each caller that waits for a result costs the server, in memory and CPU time.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use clap::Args;
use everspan_proto::{common::WorkflowExecution, workflowservice as api};
use tokio::task::JoinSet;

use crate::{
    Result,
    load::{Client, Load, NAMESPACE, Scenario, Shared, await_close, connect},
    server::{self, DataLocation, Server},
};

/// Number of callers for each workflow.
const OF_ONE: u64 = 100;
/// Time limit until all callers wait, and until all have their answers.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Interval at which the number of waiting callers is checked.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Metric of the calls that wait now.
const WAITING: &str = "everspan_rpc_in_flight{method=\"GetWorkflowExecutionHistory\"}";
/// Settings that lift the limits for waiting calls and their rate.
const UNLIMITED: [(&str, &str); 2] =
    [("EVERSPAN_LIMITS_LONG_POLLS_MAX", "0"), ("EVERSPAN_LIMITS_REQUESTS_PER_SECOND_MAX", "0")];

/// Options of `waiting`.
#[derive(Debug, Args)]
pub(crate) struct Waiting {
    /// Number of waiting callers
    #[arg(short, default_value_t = 100_000)]
    n: u64,
    /// Number of connections that they share
    #[arg(short, default_value_t = 100)]
    c: u64,
    /// How long they wait, in seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    #[command(flatten)]
    server: server::Options,
}

impl Waiting {
    pub(crate) async fn run(&self) -> Result {
        let (options, shards) = (&self.server, self.server.shards);
        let server = Server::start_nodes_with(options, DataLocation::Disk, shards, 1, &UNLIMITED)?;
        let mut clients = Vec::new();
        for _ in 0..self.c.max(1) {
            clients.push(connect(server.grpc[0]).await?);
        }
        let shared = Shared::new(Load::of(Scenario::Timer));
        let workflows = self.n.div_ceil(OF_ONE).max(1);
        let id = |n: u64| format!("{}-{n}", shared.name);
        for n in 0..workflows {
            clients[0].start_workflow_execution(shared.start_of(id(n))).await?;
        }
        let before = server.usage()?;
        let (mut callers, errors) = (JoinSet::new(), Arc::new(AtomicU64::new(0)));
        for n in 0..self.n {
            let client = clients[usize::try_from(n)? % clients.len()].clone();
            callers.spawn(result_of(client, id(n % workflows), errors.clone()));
        }
        let began = Instant::now();
        // A few callers are always between two calls.
        while server.sum(WAITING) < self.n as f64 * 0.98 {
            if began.elapsed() > SETTLE_TIMEOUT {
                let (there, errors) = (server.sum(WAITING), errors.load(Ordering::Relaxed));
                return Err(format!("only {there} wait, and {errors} calls failed").into());
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
        let (waiting, all_wait) = (server.usage()?, Instant::now());
        tokio::time::sleep(Duration::from_secs(self.seconds)).await;
        let (after, time) = (server.usage()?, all_wait.elapsed().as_secs_f64());
        let each = after.rss.max(waiting.rss).saturating_sub(before.rss) as f64 / self.n as f64;
        println!(
            "{} callers wait on {} connections: {:.1} kB of memory each, {:.2} of a core",
            self.n,
            clients.len(),
            each / 1e3,
            (after.cpu_s - waiting.cpu_s) / time,
        );
        let ending = Instant::now();
        for n in 0..workflows {
            let execution = WorkflowExecution { workflow_id: id(n), run_id: String::new() };
            let request = api::TerminateWorkflowExecutionRequest {
                namespace: NAMESPACE.into(),
                workflow_execution: Some(execution),
                ..Default::default()
            };
            clients[0].terminate_workflow_execution(request).await?;
        }
        let all = async { while callers.join_next().await.is_some() {} };
        tokio::time::timeout(SETTLE_TIMEOUT, all).await.map_err(|_| "some were never answered")?;
        println!(
            "all were answered within {:.1} s of the first end; {} calls failed",
            ending.elapsed().as_secs_f64(),
            errors.load(Ordering::Relaxed),
        );
        Ok(())
    }
}

async fn result_of(client: Client, workflow_id: String, errors: Arc<AtomicU64>) {
    let execution = WorkflowExecution { workflow_id, run_id: String::new() };
    while await_close(&client, execution.clone()).await.is_err() {
        errors.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}
