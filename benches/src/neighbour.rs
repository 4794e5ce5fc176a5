//! Measures how much a flood of one namespace delays the starts of another.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use clap::Args;
use everspan_proto::{
    common::{Payload, SearchAttributes, WorkflowType},
    enums::IndexedValueType,
    operatorservice::AddSearchAttributesRequest,
    taskqueue::TaskQueue,
    workflowservice as api,
};
use tokio::{
    task::JoinSet,
    time::{interval, sleep},
};
use tonic::{Code, Status};

use crate::{
    Result,
    connection::{Caller, Connection},
    report::Latencies,
    server::{self, DataLocation, Server},
};

/// The namespace whose starts are measured.
pub(crate) const QUIET: &str = "quiet";
pub(crate) const NOISY: &str = "noisy";
/// A Text attribute, and a filter that no index serves and no execution matches.
const ATTRIBUTE: &str = "Note";
const FILTER: &str = "Note = 'refund'";
/// Pause between two starts of the quiet namespace.
const START_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between two scans. A namespace may begin ten a second by default.
const SCAN_INTERVAL: Duration = Duration::from_millis(111);
/// Time before a measurement, in which a flood builds up or the server comes to rest.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Time after which a server has forgotten a namespace's last call.
const CALL_EXPIRY_TIME: Duration = Duration::from_secs(11);

/// Options of `neighbour`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Neighbour {
    /// Number of executions that a scan reads
    #[arg(short, default_value_t = 30_000)]
    n: u64,
    /// Number of concurrent starters of the flood
    #[arg(short, default_value_t = 128)]
    c: usize,
    /// Duration of each measurement
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    #[command(flatten)]
    server: server::Options,
}

#[derive(Clone, Copy, Debug)]
enum Flood {
    Starts,
    Lists,
    Counts,
}

async fn start(connection: &Connection, namespace: &str) -> Result<(), Status> {
    connection.call(start_request(namespace)).await.map(drop)
}

/// The start of an execution with a Text of 260 bytes.
pub(crate) fn start_request(namespace: &str) -> api::StartWorkflowExecutionRequest {
    let id = uuid::Uuid::new_v4().to_string();
    let text = Payload {
        metadata: [("encoding".to_owned(), "json/plain".into())].into(),
        data: format!("\"{}\"", "order of a customer in the north ".repeat(8)).into(),
        ..Payload::default()
    };
    api::StartWorkflowExecutionRequest {
        namespace: namespace.into(),
        request_id: id.clone(),
        workflow_id: id,
        workflow_type: Some(WorkflowType { name: "order".into() }),
        task_queue: Some(TaskQueue { name: "orders".into(), ..TaskQueue::default() }),
        search_attributes: Some(SearchAttributes {
            indexed_fields: [(ATTRIBUTE.to_owned(), text)].into_iter().collect(),
        }),
        ..Default::default()
    }
}

/// Creates a namespace with the attribute, and fills it with executions.
pub(crate) async fn fill(
    connection: &Connection,
    namespace: &'static str,
    executions: u64,
    starters: usize,
) -> Result {
    let request = api::RegisterNamespaceRequest {
        namespace: namespace.into(),
        workflow_execution_retention_period: Some(Duration::from_secs(86_400).try_into()?),
        ..Default::default()
    };
    connection.call(request).await?;
    let search_attributes = [(ATTRIBUTE.to_owned(), IndexedValueType::Text as i32)];
    let request = AddSearchAttributesRequest {
        namespace: namespace.into(),
        search_attributes: search_attributes.into_iter().collect(),
    };
    connection.call(request).await?;
    let (next, mut tasks) = (Arc::new(AtomicU64::new(0)), JoinSet::<Result>::new());
    for _ in 0..starters {
        let (next, connection) = (next.clone(), connection.clone());
        tasks.spawn(async move {
            while next.fetch_add(1, Ordering::Relaxed) < executions {
                start(&connection, namespace).await?;
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

/// Starts executions of the namespace [`QUIET`] during `meanwhile`, one at a time, and returns their durations. The
/// client has its own thread and connection, so that it waits for the server only.
pub(crate) async fn quiet_starts(
    server: &Server,
    meanwhile: impl Future<Output = Result>,
) -> Result<Latencies> {
    let (address, is_over) = (server.grpc[0], Arc::new(AtomicBool::new(false)));
    let has_ended = is_over.clone();
    let probe = async move {
        let (connection, mut times) = (Connection::open(address).await?, Latencies::default());
        while !has_ended.load(Ordering::Relaxed) {
            let began = Instant::now();
            start(&connection, QUIET).await?;
            times.add(began.elapsed());
            sleep(START_INTERVAL).await;
        }
        Ok(times.sorted())
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let times = tokio::task::spawn_blocking(move || runtime.enable_all().build()?.block_on(probe));
    let result = meanwhile.await;
    is_over.store(true, Ordering::Relaxed);
    result.and(times.await?)
}

impl Flood {
    async fn call(self, connection: &Connection) -> Result<(), Status> {
        let (namespace, query) = (NOISY.to_owned(), FILTER.to_owned());
        match self {
            Flood::Starts => start(connection, NOISY).await,
            Flood::Lists => {
                let request =
                    api::ListWorkflowExecutionsRequest { namespace, query, ..Default::default() };
                connection.call(request).await.map(drop)
            }
            Flood::Counts => {
                let request = api::CountWorkflowExecutionsRequest { namespace, query };
                connection.call(request).await.map(drop)
            }
        }
    }

    /// Calls until `is_over`, from this many callers or at the rate of scans. Returns when each call began and ended.
    async fn run(
        self,
        connection: Connection,
        starters: usize,
        is_over: Arc<AtomicBool>,
    ) -> Result<Vec<Range<Instant>>> {
        let (mut tasks, mut ticks) = (JoinSet::<Result<_>>::new(), interval(SCAN_INTERVAL));
        let repeats = matches!(self, Flood::Starts);
        while !is_over.load(Ordering::Relaxed) && (!repeats || tasks.len() < starters) {
            if !repeats {
                ticks.tick().await;
            }
            let (connection, is_over) = (connection.clone(), is_over.clone());
            tasks.spawn(async move {
                let mut calls = Vec::new();
                loop {
                    let began = Instant::now();
                    match self.call(&connection).await {
                        Ok(()) => calls.push(began..Instant::now()),
                        // The flood has reached its namespace's limit.
                        Err(status) if status.code() == Code::ResourceExhausted => {
                            sleep(START_INTERVAL).await;
                        }
                        Err(status) => return Err(status.into()),
                    }
                    if !repeats || is_over.load(Ordering::Relaxed) {
                        return Ok(calls);
                    }
                }
            });
        }
        Ok(tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat())
    }
}

impl Neighbour {
    /// The quiet namespace's starts during one measurement.
    async fn probe(&self, server: &Server) -> Result<Latencies> {
        sleep(SETTLE_TIME).await;
        let wait = async {
            sleep(Duration::from_secs(self.seconds)).await;
            Ok(())
        };
        quiet_starts(server, wait).await
    }

    /// Runs a flood during `meanwhile`. Returns the result of that, and a description of the flood's calls.
    async fn with_flood<T>(
        &self,
        (flood, connection): (Flood, &Connection),
        meanwhile: impl Future<Output = Result<T>>,
    ) -> Result<(T, String)> {
        let (from, is_over) = (Instant::now() + SETTLE_TIME, Arc::new(AtomicBool::new(false)));
        let calls = tokio::spawn(flood.run(connection.clone(), self.c, is_over.clone()));
        let result = meanwhile.await;
        is_over.store(true, Ordering::Relaxed);
        let (measured, mut times, mut done) = (from..Instant::now(), Latencies::default(), 0);
        for call in calls.await?? {
            times.add(call.end - call.start);
            done += u32::from(measured.contains(&call.end));
        }
        let rate = f64::from(done) / (measured.end - from).as_secs_f64();
        Ok((result?, format!("{rate:.0}/s, p50 {:.1} ms", times.sorted().quantile_ms(0.5))))
    }

    pub(crate) async fn run(&self) -> Result {
        let server = Server::start(&self.server, DataLocation::Disk, self.server.shards)?;
        let connection = Connection::open(server.grpc[0]).await?;
        fill(&connection, QUIET, 0, 0).await?;
        fill(&connection, NOISY, self.n, self.c).await?;
        sleep(SETTLE_TIME).await;
        let quantiles = |times: &Latencies| {
            format!("p50 {:.2} ms p99 {:.2} ms", times.quantile_ms(0.5), times.quantile_ms(0.99))
        };
        let idle = self.probe(&server).await?;
        println!("quiet starts on an idle server: {}", quantiles(&idle));
        let mut ratios = Vec::new();
        // Starts come last, since they add to what a scan reads.
        for (flood, name) in [
            (Flood::Lists, "unindexed lists"),
            (Flood::Counts, "unindexed counts"),
            (Flood::Starts, "starts"),
        ] {
            let (times, calls) = self.with_flood((flood, &connection), self.probe(&server)).await?;
            println!("quiet starts beside {name}: {}; the flood: {calls}", quantiles(&times));
            ratios.push((times.quantile_ms(0.5) / idle.quantile_ms(0.5), name));
        }
        sleep(CALL_EXPIRY_TIME).await;
        let wait = async {
            sleep(SETTLE_TIME + Duration::from_secs(self.seconds)).await;
            Ok(())
        };
        let ((), calls) = self.with_flood((Flood::Starts, &connection), wait).await?;
        println!("the flood of starts alone: {calls}\n");
        for (ratio, name) in ratios {
            println!("{ratio:8.2}  median quiet start, beside {name} / on an idle server");
        }
        Ok(())
    }
}
