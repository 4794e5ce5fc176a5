//! Measures successful starts against the offered load, with callers that do not wait for each other.

use std::{sync::Arc, time::Duration};

use clap::Args;
use everspan_proto::workflowservice::StartWorkflowExecutionResponse;
use parking_lot::Mutex;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout_at},
};
use tonic::Code;

use crate::{
    Result,
    connection::{Caller, Connection},
    neighbour::{self, NOISY, QUIET},
    report::Latencies,
    server::{self, DataLocation, Server},
};

/// Callers that wait for each response, with which the capacity is measured.
const PATIENT_CALLERS: usize = 256;
const CONNECTIONS_PER_NODE: usize = 4;
/// Time at the start of each load whose calls are not counted.
const SETTLE_TIME: Duration = Duration::from_secs(4);
/// A faster response counts as immediate. After a flood, a start that is this fast shows that the server has recovered.
const PROMPT: Duration = Duration::from_millis(250);

/// Options of `overload`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Overload {
    /// Number of nodes. Calls go to all of them in turn
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    nodes: u16,
    /// The offered loads, as multiples of the capacity
    #[arg(long, value_delimiter = ',', default_value = "0.5,1,2,5")]
    loads: Vec<f64>,
    /// Duration of each measurement
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Timeout of each start, in milliseconds
    #[arg(long, default_value_t = 2_000)]
    timeout_ms: u64,
    /// Make no calls in a second namespace
    #[arg(long)]
    alone: bool,
    /// Confine the nodes to these CPU cores, such as 0-3. Run the benchmark on the others, with `taskset`
    #[arg(long, value_name = "LIST")]
    server_cores: Option<String>,
    #[command(flatten)]
    server: server::Options,
}

/// What became of some starts.
#[derive(Clone, Copy, Debug, Default)]
struct Outcomes {
    in_time: u32,
    rejected_at_once: u32,
    rejected_later: u32,
    /// Timeouts and other errors. Such a workflow may be stored although its caller does not know that.
    failed: u32,
}

impl Outcomes {
    fn total(self) -> u32 {
        self.in_time + self.rejected_at_once + self.rejected_later + self.failed
    }
}

/// The outcomes of the starts that were sent after [`SETTLE_TIME`], and those of all.
#[derive(Clone)]
struct Tally {
    measured_from: Instant,
    outcomes: Arc<Mutex<[Outcomes; 2]>>,
}

impl Tally {
    fn new() -> Self {
        Self { measured_from: Instant::now() + SETTLE_TIME, outcomes: Arc::default() }
    }

    fn get(&self) -> [Outcomes; 2] {
        *self.outcomes.lock()
    }

    /// Starts a workflow. Returns true if that succeeded promptly.
    async fn start(&self, connection: &Connection, limit: Duration) -> bool {
        let (request, sent) = (neighbour::start_request(NOISY), Instant::now());
        let call = connection.call_as::<_, StartWorkflowExecutionResponse>(request, Some(limit));
        let response = timeout_at(sent + limit, call).await;
        let is_prompt = sent.elapsed() < PROMPT;
        let mut both = self.outcomes.lock();
        for outcomes in both.iter_mut().skip(usize::from(sent < self.measured_from)) {
            *match &response {
                Ok(Ok(_)) => &mut outcomes.in_time,
                Ok(Err(status)) if status.code() == Code::ResourceExhausted => match is_prompt {
                    true => &mut outcomes.rejected_at_once,
                    false => &mut outcomes.rejected_later,
                },
                _ => &mut outcomes.failed,
            } += 1;
        }
        is_prompt && matches!(response, Ok(Ok(_)))
    }
}

impl Overload {
    /// Sends starts until `end`: at a rate, or else from callers that wait for each response.
    async fn offer(&self, to: &[Connection], rate: Option<f64>, tally: &Tally, end: Instant) {
        let (limit, began) = (Duration::from_millis(self.timeout_ms), Instant::now());
        let (mut calls, mut sent) = (JoinSet::new(), 0);
        while Instant::now() < end {
            let due =
                rate.map_or(PATIENT_CALLERS, |r| (began.elapsed().as_secs_f64() * r) as usize);
            for number in sent..due {
                let (tally, connection) = (tally.clone(), to[number % to.len()].clone());
                calls.spawn(async move {
                    tally.start(&connection, limit).await;
                    while rate.is_none() && Instant::now() < end {
                        tally.start(&connection, limit).await;
                    }
                });
            }
            sent = due;
            while calls.try_join_next().is_some() {}
            sleep(Duration::from_millis(2)).await;
        }
        calls.join_all().await;
    }

    /// Measures one load on a new server, and prints its row. Returns the successful starts per second.
    async fn measure(&self, name: &str, rate: Option<f64>, capacity: Option<f64>) -> Result<f64> {
        let (options, nodes) = (&self.server, self.nodes);
        let server = match &self.server_cores {
            Some(cores) => Server::start_on_cores(options, nodes, cores)?,
            None => Server::start_nodes(options, DataLocation::Disk, options.shards, nodes)?,
        };
        let mut connections = Vec::new();
        for address in server.grpc.repeat(CONNECTIONS_PER_NODE) {
            connections.push(Connection::open(address).await?);
        }
        for namespace in [NOISY, QUIET].into_iter().take(if self.alone { 1 } else { 2 }) {
            neighbour::fill(&connections[0], namespace, 0, 0).await?;
        }
        // The other nodes learn of the namespaces.
        sleep(Duration::from_secs(1)).await;
        let tally = Tally::new();
        let end = tally.measured_from + Duration::from_secs(self.seconds);
        let quiet = async {
            sleep_until(tally.measured_from).await;
            let wait = async {
                sleep_until(end).await;
                Ok(())
            };
            match self.alone {
                true => Ok(Latencies::default()),
                false => neighbour::quiet_starts(&server, wait).await,
            }
        };
        let recovery = async {
            sleep_until(end).await;
            let probes = Tally::new();
            while !probes.start(&connections[0], Duration::from_secs(60)).await {
                sleep(Duration::from_millis(20)).await;
            }
            (end.elapsed(), probes.get()[1].in_time)
        };
        let ((), quiet, (recovery, probes)) =
            tokio::join!(self.offer(&connections, rate, &tally, end), quiet, recovery);
        let (quiet, [measured, all]) = (quiet?, tally.get());
        let acknowledged = f64::from(all.in_time + probes) + quiet.count() as f64;
        let unacknowledged = server.sum("everspan_open_executions") - acknowledged;
        let per_second = |count: u32| f64::from(count) / self.seconds as f64;
        let served = per_second(measured.in_time);
        println!(
            "| {name} | {:.0} | {served:.0} ({:.0}%) | {:.0} | {:.0} | {:.0} | {unacknowledged:.0} | {:.1} / {:.1} | {:.1} |",
            per_second(measured.total()),
            100.0 * served / capacity.unwrap_or(served),
            per_second(measured.rejected_at_once),
            per_second(measured.rejected_later),
            per_second(measured.failed),
            quiet.quantile_ms(0.5),
            quiet.quantile_ms(0.99),
            recovery.as_secs_f64(),
        );
        Ok(served)
    }

    pub(crate) async fn run(&self) -> Result {
        println!(
            "| Load | Offered, /s | In time, /s | Rejected at once, /s | Rejected later, /s | Timed out, /s \
             | Stored without acknowledgement | Quiet p50 / p99, ms | Recovery, s |\n|{}",
            "---|".repeat(9)
        );
        let capacity = self.measure("capacity", None, None).await?;
        for load in &self.loads {
            self.measure(&format!("{load} times"), Some(load * capacity), Some(capacity)).await?;
        }
        Ok(())
    }
}
