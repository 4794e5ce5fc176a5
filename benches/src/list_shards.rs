//! Measures the first page of a list with few shards and with many.

use std::time::{Duration, Instant};

use clap::Args;
use everspan_proto::workflowservice::ListWorkflowExecutionsRequest;

use crate::{
    Result,
    connection::{Caller, Connection},
    neighbour::fill,
    report::Latencies,
    server::{self, DataLocation, Server},
};

const NAMESPACE: &str = "listed";
const STARTERS: usize = 64;
/// Time in which checkpoints move the rows to the database.
const SETTLE_TIME: Duration = Duration::from_secs(12);

/// Options of `list-shards`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ListShards {
    /// Number of executions
    #[arg(short, default_value_t = 50_000)]
    n: u64,
    /// Number of shards to compare with `--shards`
    #[arg(long, default_value_t = 256)]
    many: u32,
    /// Size of the page
    #[arg(long, default_value_t = 100)]
    page: u16,
    /// Number of lists, one after the other
    #[arg(long, default_value_t = 200)]
    calls: u32,
    /// Number of nodes; all calls go to the first
    #[arg(long, default_value_t = 1)]
    nodes: u16,
    #[command(flatten)]
    server: server::Options,
}

impl ListShards {
    /// Prints the times of the first page on a new server, and returns their median.
    async fn measure(&self, shards: u32) -> Result<f64> {
        let server = Server::start_nodes(&self.server, DataLocation::Disk, shards, self.nodes)?;
        let connection = Connection::open(server.grpc[0]).await?;
        fill(&connection, NAMESPACE, self.n, STARTERS).await?;
        tokio::time::sleep(SETTLE_TIME).await;
        let (before, mut times) = (server.usage()?, Latencies::default());
        for _ in 0..self.calls {
            let request = ListWorkflowExecutionsRequest {
                namespace: NAMESPACE.into(),
                page_size: self.page.into(),
                ..Default::default()
            };
            let began = Instant::now();
            let listed = connection.call(request).await?.executions.len();
            times.add(began.elapsed());
            if listed as u64 != self.n.min(self.page.into()) {
                return Err(format!("the page has {listed} executions").into());
            }
        }
        let cpu_ms = (server.usage()?.cpu_s - before.cpu_s) * 1000.0 / f64::from(self.calls);
        let times = times.sorted();
        let (p50, p99) = (times.quantile_ms(0.5), times.quantile_ms(0.99));
        println!(
            "[{shards} shards] p50 {p50:.2} ms p99 {p99:.2} ms, server {cpu_ms:.2} ms CPU each"
        );
        Ok(p50)
    }

    pub(crate) async fn run(&self) -> Result {
        let (few, many) = (self.server.shards, self.many);
        let (with_few, with_many) = (self.measure(few).await?, self.measure(many).await?);
        println!(
            "{:8.2}  first page of a list, {many} shards / {few} shards",
            with_many / with_few
        );
        Ok(())
    }
}
