//! Measures many open workflows with random keys, and another namespace's timer latency when all their deadlines fall
//! at once.

use std::{
    num::NonZeroU32,
    time::{Duration, Instant},
};

use clap::Args;
use everspan_proto::{
    common::{Payload, SearchAttributes, WorkflowExecution, WorkflowType},
    enums::{HistoryEventFilterType, IndexedValueType},
    operatorservice::AddSearchAttributesRequest,
    taskqueue::TaskQueue,
    workflowservice as api,
};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::{sleep, sleep_until};
use tonic::Code;
use uuid::Uuid;

use crate::{
    Result,
    connection::{Caller, Connection},
    load::NAMESPACE,
    neighbour::{self, QUIET},
    report::{Latencies, mib},
    server::{self, DataLocation, Server},
};

const CUSTOMER: &str = "Customer";
const NUMBER: &str = "Number";
/// The starts are reported in this many parts, to show whether their cost rises.
const PARTS: u64 = 4;
const LISTS: usize = 20;
/// Page sizes of lists with a filter, and without one.
const FILTERED_PAGE: i32 = 10;
const FIRST_PAGE: i32 = 100;
const NEIGHBOUR_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Options of `crowd`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Crowd {
    /// Number of open workflows
    #[arg(short, default_value_t = 100_000)]
    n: u64,
    /// Number of concurrent starters
    #[arg(short, default_value_t = 256)]
    c: usize,
    /// Starts in a second [default: as many as the server takes]
    #[arg(long)]
    rate: Option<NonZeroU32>,
    /// Time from the first start until all workflows time out; the starts must end before
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    due_after: u64,
    /// Longest time for which the neighbour's timers are measured
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    #[command(flatten)]
    server: server::Options,
}

impl Crowd {
    pub(crate) async fn run(&self) -> Result {
        let server = Server::start(&self.server, DataLocation::Disk, self.server.shards)?;
        let connection = Connection::open(server.grpc[0]).await?;
        neighbour::fill(&connection, QUIET, 0, 0).await?;
        let types = [(CUSTOMER, IndexedValueType::Keyword), (NUMBER, IndexedValueType::Int)];
        let request = AddSearchAttributesRequest {
            namespace: NAMESPACE.into(),
            search_attributes: types.into_iter().map(|(n, t)| (n.into(), t as i32)).collect(),
        };
        connection.call(request).await?;
        let due = Instant::now() + Duration::from_secs(self.due_after);
        self.fill(&server, &connection, due).await?;
        let by_keyword = format!("{CUSTOMER} = '{}'", customer(0));
        for query in [by_keyword, format!("{NUMBER} = 0"), "TaskQueue = 'orders'".into()] {
            let ms = median_list_ms(&connection, &query, FILTERED_PAGE).await?;
            println!("list by {query}: {ms:.1} ms");
        }
        self.measure_first_pages(&connection).await?;
        sleep_until(due.into()).await;
        self.measure_neighbour(&connection, due).await?;
        println!("the server at most {:.0} MiB", mib(server.peak_memory()?));
        self.measure_first_pages(&connection).await
    }

    async fn measure_first_pages(&self, connection: &Connection) -> Result {
        for query in [
            "",
            "ORDER BY StartTime DESC",
            "ORDER BY StartTime ASC",
            "ORDER BY CloseTime DESC",
            "ORDER BY CloseTime ASC",
        ] {
            let open = count_open(connection).await?;
            let closed = self.n.saturating_sub(open);
            let ms = median_list_ms(connection, query, FIRST_PAGE).await?;
            let order = if query.is_empty() { "unsorted" } else { query };
            println!("first page of {open} open and {closed} closed, {order}: {ms:.1} ms");
        }
        Ok(())
    }

    async fn fill(&self, server: &Server, connection: &Connection, due: Instant) -> Result {
        for part in 0..PARTS {
            let numbers = part * self.n / PARTS..(part + 1) * self.n / PARTS;
            let (count, open) = ((numbers.end - numbers.start) as f64, numbers.end);
            let (before, written, began) =
                (server.usage()?, server.bytes_written()?, Instant::now());
            let first = numbers.start;
            let start = |number: u64| async move {
                if let Some(rate) = self.rate {
                    sleep_until((began + Duration::from_secs(number - first) / rate.get()).into())
                        .await;
                }
                start_numbered(connection, number, due).await
            };
            let starts = stream::iter(numbers).map(start).buffer_unordered(self.c);
            let retries =
                starts.try_fold(0, |sum, retries| async move { Ok(sum + retries) }).await?;
            let after = server.usage()?;
            println!(
                "{open} open: {:.0} starts/s with {retries} retries, {:.2} ms CPU and {:.1} kB written each; RSS {:.0} MiB, disk {:.0} MiB",
                count / began.elapsed().as_secs_f64(),
                (after.cpu_s - before.cpu_s) * 1000.0 / count,
                (server.bytes_written()? - written) as f64 / 1000.0 / count,
                mib(after.rss),
                mib(after.disk),
            );
        }
        Ok(())
    }

    async fn measure_neighbour(&self, connection: &Connection, due: Instant) -> Result {
        let (mut delays, mut open) = (Latencies::default(), self.n);
        while open > 0 && due.elapsed().as_secs() < self.seconds {
            delays.add(neighbour_delay(connection).await?);
            open = count_open(connection).await?;
        }
        let delays = delays.sorted();
        println!(
            "{open} still open {:.0} s after their deadline; a neighbour's timer is late by p50 {:.0} ms, at most {:.0} ms",
            due.elapsed().as_secs_f64(),
            delays.quantile_ms(0.5),
            delays.quantile_ms(1.0),
        );
        Ok(())
    }
}

fn customer(number: u64) -> Uuid {
    Uuid::new_v5(&Uuid::NAMESPACE_OID, &number.to_be_bytes())
}

fn start_request(namespace: &str, timeout: Duration) -> Result<api::StartWorkflowExecutionRequest> {
    Ok(api::StartWorkflowExecutionRequest {
        namespace: namespace.into(),
        request_id: Uuid::new_v4().to_string(),
        workflow_id: Uuid::new_v4().to_string(),
        workflow_type: Some(WorkflowType { name: "order".into() }),
        task_queue: Some(TaskQueue { name: "orders".into(), ..TaskQueue::default() }),
        workflow_execution_timeout: Some(timeout.try_into()?),
        ..Default::default()
    })
}

/// Like an SDK, retries while the server is overloaded. Returns the number of retries.
async fn start_numbered(connection: &Connection, number: u64, due: Instant) -> Result<u64> {
    let timeout = due.checked_duration_since(Instant::now());
    let timeout = timeout.ok_or("the deadline came before the last start: raise --due-after")?;
    let payload = |json: String| Payload {
        metadata: [("encoding".to_owned(), "json/plain".into())].into(),
        data: json.into(),
        ..Payload::default()
    };
    let values = [(CUSTOMER, format!("\"{}\"", customer(number))), (NUMBER, number.to_string())];
    let mut request = start_request(NAMESPACE, timeout)?;
    request.search_attributes = Some(SearchAttributes {
        indexed_fields: values.into_iter().map(|(n, json)| (n.into(), payload(json))).collect(),
    });
    let mut retries = 0;
    while let Err(status) = connection.call(request.clone()).await {
        if status.code() != Code::ResourceExhausted || Instant::now() >= due {
            return Err(status.into());
        }
        retries += 1;
        sleep(RETRY_DELAY).await;
    }
    Ok(retries)
}

async fn count_open(connection: &Connection) -> Result<u64> {
    let request = api::CountWorkflowExecutionsRequest {
        namespace: NAMESPACE.into(),
        query: "ExecutionStatus = 'Running'".into(),
    };
    Ok(connection.call(request).await?.count.try_into()?)
}

async fn median_list_ms(connection: &Connection, query: &str, page_size: i32) -> Result<f64> {
    let mut times = Latencies::default();
    for _ in 0..LISTS {
        let request = api::ListWorkflowExecutionsRequest {
            namespace: NAMESPACE.into(),
            query: query.into(),
            page_size,
            ..Default::default()
        };
        let began = Instant::now();
        if connection.call(request).await?.executions.is_empty() {
            return Err(format!("nothing matches {query}").into());
        }
        times.add(began.elapsed());
    }
    Ok(times.sorted().quantile_ms(0.5))
}

/// How late a caller of the quiet namespace hears of its workflow's timeout. That includes the start's own wait.
async fn neighbour_delay(connection: &Connection) -> Result<Duration> {
    let (start, began) = (start_request(QUIET, NEIGHBOUR_TIMEOUT)?, Instant::now());
    let workflow_id = start.workflow_id.clone();
    let run_id = connection.call(start).await?.run_id;
    let request = api::GetWorkflowExecutionHistoryRequest {
        namespace: QUIET.into(),
        execution: Some(WorkflowExecution { workflow_id, run_id }),
        wait_new_event: true,
        history_event_filter_type: HistoryEventFilterType::CloseEvent as i32,
        ..Default::default()
    };
    while connection.call(request.clone()).await?.history.is_none_or(|h| h.events.is_empty()) {}
    Ok(began.elapsed().saturating_sub(NEIGHBOUR_TIMEOUT))
}
