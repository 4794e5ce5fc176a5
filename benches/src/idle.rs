//! Measures the cost of idle shards on three nodes, with and without sleeping replicas. Also measures the
//! first call to an idle shard, with a live leader and with a dead one.

use std::time::{Duration, Instant};

use clap::Args;
use everspan_proto::workflowservice::workflow_service_client::WorkflowServiceClient;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

use crate::{
    Result,
    failover::start_of,
    report::Latencies,
    server::{self, DataLocation, Server},
};

/// Number of first calls. Each goes to a different shard, if there are enough.
const CALLS: u32 = 64;
/// Time limit for all shards to fall asleep, or to get leaders.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Setting that keeps replicas awake.
const NEVER: (&str, &str) = ("EVERSPAN_CLUSTER_SLEEP_AFTER_MS", "0");

/// Options of `idle`.
#[derive(Debug, Args)]
pub(crate) struct Idle {
    /// Length of the idle time, in seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    #[command(flatten)]
    server: server::Options,
}

impl Idle {
    pub(crate) async fn run(&self) -> Result {
        let awake = self.measure("awake", &[NEVER]).await?;
        let asleep = self.measure("asleep", &[]).await?;
        println!("{:8.3}  processor time asleep / awake", asleep.0 / awake.0.max(1e-9));
        println!("{:8.3}  bytes between nodes asleep / awake", asleep.1 / awake.1.max(1e-9));
        Ok(())
    }

    /// Measures CPU time, and bytes between the nodes, for each second.
    async fn measure(&self, what: &str, settings: &[(&str, &str)]) -> Result<(f64, f64)> {
        let (options, shards) = (&self.server, self.server.shards);
        let began = Instant::now();
        let server = Server::start_nodes_with(options, DataLocation::Disk, shards, 3, settings)?;
        let started = began.elapsed();
        let sleeps = settings.is_empty();
        let is_settled = || {
            let asleep = server.sum("everspan_replicas_asleep");
            server.shards_led() == u64::from(shards) && (!sleeps || asleep >= f64::from(shards * 3))
        };
        until(is_settled).await?;
        // Wait until all changes are in checkpoints.
        tokio::time::sleep(Duration::from_secs(10)).await;
        let sent = || server.sum("everspan_log_sent_bytes_total");
        let (before, bytes, began) = (server.usage()?, sent(), Instant::now());
        tokio::time::sleep(Duration::from_secs(self.seconds)).await;
        let (after, time) = (server.usage()?, began.elapsed().as_secs_f64());
        let (cpu, bytes) = ((after.cpu_s - before.cpu_s) / time, (sent() - bytes) / time);
        println!(
            "{shards} shards {what}: {:.2} s of processor time a minute, {:.1} kB a second between \
             nodes, {:.0} MB of memory; ready after {:.1} s",
            cpu * 60.0,
            bytes / 1e3,
            after.rss as f64 / 1e6,
            started.as_secs_f64(),
        );
        let victim = server.leader_of_most();
        let endpoint = format!("http://{}", server.grpc[(victim + 1) % 3]);
        let client = WorkflowServiceClient::new(Endpoint::from_shared(endpoint)?.connect().await?);
        // The first call opens connections.
        calls(&client, "warm", 1).await?;
        let first = calls(&client, "first", CALLS).await?.sorted();
        if sleeps {
            until(is_settled).await?;
        }
        server.end(options, victim, "-9")?;
        let late = calls(&client, "late", CALLS).await?.sorted();
        println!(
            "{shards} shards {what}: the first call takes {:.1} ms (p50), {:.0} ms the longest; once \
             the node that led the most was killed, {:.0} ms (p50), {:.0} ms the longest",
            first.quantile_ms(0.5),
            first.quantile_ms(1.0),
            late.quantile_ms(0.5),
            late.quantile_ms(1.0),
        );
        Ok((cpu, bytes))
    }
}

async fn until(is_so: impl Fn() -> bool) -> Result {
    let began = Instant::now();
    while !is_so() {
        if began.elapsed() > SETTLE_TIMEOUT {
            return Err("the shards do not come to rest".into());
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}

/// Starts workflows, all at once, and returns the duration of each call.
async fn calls(
    client: &WorkflowServiceClient<Channel>,
    name: &str,
    count: u32,
) -> Result<Latencies> {
    let mut starts = JoinSet::new();
    for n in 0..count {
        let (mut client, request) = (client.clone(), start_of(format!("{name}-{n}")));
        starts.spawn(async move {
            let began = Instant::now();
            client.start_workflow_execution(request).await.map(|_| began.elapsed())
        });
    }
    let mut all = Latencies::default();
    while let Some(took) = starts.join_next().await {
        all.add(took??);
    }
    Ok(all)
}
