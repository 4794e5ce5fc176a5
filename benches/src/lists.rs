//! Measures lists, counts and the web UI over many executions, and what indexed attributes cost a start.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Instant, SystemTime, UNIX_EPOCH},
};

use clap::Args;
use everspan_proto::{
    common::{Payload, SearchAttributes, WorkflowExecution, WorkflowType},
    enums::IndexedValueType,
    operatorservice::{AddSearchAttributesRequest, operator_service_client::OperatorServiceClient},
    taskqueue::TaskQueue,
    workflowservice as api,
};
use tokio::task::JoinSet;

use crate::{
    Result,
    load::{Client, NAMESPACE, connect, long_poll_request},
    report::{Latencies, mib},
    server::{self, DataLocation, Server},
    web_ui_latency,
};

/// Executions that share a value of the indexed keyword.
const ALIKE: u64 = 100;
/// Numbers of search attributes with which starts are measured.
const ATTRIBUTES: [usize; 3] = [0, 1, 10];
/// Page size of a list.
const PAGE: i32 = 100;

/// Options of `lists`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Lists {
    /// Number of executions; every second one is closed
    #[arg(short, default_value_t = 100_000)]
    n: u64,
    /// Number of concurrent starters
    #[arg(short, default_value_t = 64)]
    c: usize,
    /// Number of calls of each list and count, one after the other
    #[arg(long, default_value_t = 50)]
    calls: u64,
    #[command(flatten)]
    server: server::Options,
}

fn name(number: usize) -> String {
    format!("BenchKeyword{number}")
}

fn nanos() -> u128 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos()
}

/// Starts an execution with this many indexed keywords. If `closes`, every second one is terminated.
async fn start(client: &mut Client, id: u64, attributes: usize, closes: bool) -> Result {
    let keyword = |number: usize| {
        let data = format!("\"k{}\"", id / ALIKE);
        let metadata = [("encoding".to_owned(), "json/plain".into())].into();
        (name(number), Payload { metadata, data: data.into(), ..Payload::default() })
    };
    let indexed_fields: HashMap<_, _> = (0..attributes).map(keyword).collect();
    let workflow_id = format!("bench-{id}");
    let request = api::StartWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        request_id: workflow_id.clone(),
        workflow_id: workflow_id.clone(),
        workflow_type: Some(WorkflowType { name: format!("type-{}", id % 10) }),
        task_queue: Some(TaskQueue { name: "bench".into(), ..TaskQueue::default() }),
        search_attributes: Some(SearchAttributes {
            indexed_fields: indexed_fields.into_iter().collect(),
        }),
        ..Default::default()
    };
    client.start_workflow_execution(request).await?;
    if closes && id % 2 == 1 {
        let execution = WorkflowExecution { workflow_id, run_id: String::new() };
        let request = api::TerminateWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            workflow_execution: Some(execution),
            ..Default::default()
        };
        client.terminate_workflow_execution(request).await?;
    }
    Ok(())
}

/// Describes a workflow again and again while a count reads all executions, and prints how long that took.
async fn beside_a_count(client: &Client) -> Result {
    let request = api::CountWorkflowExecutionsRequest {
        namespace: NAMESPACE.into(),
        query: "TaskQueue IS NULL".into(),
    };
    let (mut counter, mut client, began) = (client.clone(), client.clone(), Instant::now());
    let count =
        tokio::spawn(
            async move { counter.count_workflow_executions(long_poll_request(request)).await },
        );
    let mut times = Latencies::default();
    while !count.is_finished() {
        let execution = WorkflowExecution { workflow_id: "bench-0".into(), run_id: String::new() };
        let request = api::DescribeWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            execution: Some(execution),
        };
        let asked = Instant::now();
        client.describe_workflow_execution(request).await?;
        times.add(asked.elapsed());
    }
    count.await??;
    println!(
        "count without an index: {:.2} s; the longest other call meanwhile {:.2} ms",
        began.elapsed().as_secs_f64(),
        times.sorted().quantile_ms(1.0),
    );
    Ok(())
}

impl Lists {
    /// Starts executions with these numbers.
    async fn start(
        &self,
        client: &Client,
        ids: std::ops::Range<u64>,
        attributes: usize,
        closes: bool,
    ) -> Result {
        let next = Arc::new(AtomicU64::new(ids.start));
        let mut starters: JoinSet<Result> = JoinSet::new();
        for _ in 0..self.c {
            let (next, mut client, end) = (next.clone(), client.clone(), ids.end);
            starters.spawn(async move {
                loop {
                    let id = next.fetch_add(1, Ordering::Relaxed);
                    if id >= end {
                        return Ok(());
                    }
                    start(&mut client, id, attributes, closes).await?;
                }
            });
        }
        while let Some(ended) = starters.join_next().await {
            ended??;
        }
        Ok(())
    }

    pub(crate) async fn run(&self) -> Result {
        let server = Server::start(&self.server, DataLocation::Disk, self.server.shards)?;
        let client = connect(server.grpc[0]).await?;
        let types = (0..ATTRIBUTES.into_iter().max().unwrap_or(0))
            .map(|number| (name(number), IndexedValueType::Keyword as i32));
        let request = AddSearchAttributesRequest {
            namespace: NAMESPACE.into(),
            search_attributes: types.collect(),
        };
        let mut operator = OperatorServiceClient::connect(server.url()).await?;
        operator.add_search_attributes(request).await?;

        let mut begun = 0;
        for attributes in ATTRIBUTES {
            let ids = begun..begun + self.n / 20;
            begun = ids.end;
            let (before, count) = (server.usage()?, ids.end - ids.start);
            self.start(&client, ids, attributes, false).await?;
            let cpu_ms = (server.usage()?.cpu_s - before.cpu_s) * 1000.0 / count.max(1) as f64;
            println!("start   {attributes:2} indexed keywords: server {cpu_ms:.3} ms CPU each");
        }
        let middle = begun + (self.n - begun) / 2;
        self.start(&client, begun..middle, 1, true).await?;
        let from = nanos();
        // One percent of all executions.
        self.start(&client, middle..middle + self.n / 100, 1, true).await?;
        let to = nanos();
        self.start(&client, middle + self.n / 100..self.n, 1, true).await?;

        let keyword = format!("{} = 'k{}'", name(0), middle / ALIKE);
        let all = [
            ("all", String::new()),
            ("by keyword", keyword.clone()),
            ("by keyword and status", format!("{keyword} AND ExecutionStatus = 'Running'")),
            ("by status", "ExecutionStatus = 'Running'".into()),
            ("by type", "WorkflowType = 'type-3'".into()),
            ("by start time", format!("StartTime BETWEEN {from} AND {to}")),
            ("by close time", format!("CloseTime BETWEEN {from} AND {to}")),
        ];
        for (what, query) in all {
            self.ask(&server, &client, what, &query, &[false, true]).await?;
        }
        for order in ["StartTime DESC", "StartTime ASC", "CloseTime DESC", "CloseTime ASC"] {
            for (what, filter) in [("all", ""), ("keyword", keyword.as_str())] {
                let (what, query) =
                    (format!("{what} {order}"), format!("{filter} ORDER BY {order}"));
                self.ask(&server, &client, &what, &query, &[false]).await?;
            }
        }
        beside_a_count(&client).await?;
        web_ui_latency::print(&server, self.calls)?;
        let usage = server.usage()?;
        println!("RSS {:.0} MiB, disk {:.0} MiB", mib(usage.rss), mib(usage.disk));
        Ok(())
    }

    /// For each of `are_counts`, counts a query or lists its first page, and prints how long that took.
    async fn ask(
        &self,
        server: &Server,
        client: &Client,
        what: &str,
        query: &str,
        are_counts: &[bool],
    ) -> Result {
        for &counts in are_counts {
            let (mut client, mut times) = (client.clone(), Latencies::default());
            let (before, mut found) = (server.usage()?, 0);
            for _ in 0..self.calls {
                let began = Instant::now();
                found = if counts {
                    let request = api::CountWorkflowExecutionsRequest {
                        namespace: NAMESPACE.into(),
                        query: query.into(),
                    };
                    client.count_workflow_executions(request).await?.into_inner().count
                } else {
                    let request = api::ListWorkflowExecutionsRequest {
                        namespace: NAMESPACE.into(),
                        query: query.into(),
                        page_size: PAGE,
                        ..Default::default()
                    };
                    let page = client.list_workflow_executions(request).await?.into_inner();
                    i64::try_from(page.executions.len())?
                };
                times.add(began.elapsed());
            }
            let cpu_ms = (server.usage()?.cpu_s - before.cpu_s) * 1000.0 / self.calls as f64;
            let times = times.sorted();
            println!(
                "{} {what:22} {found:7}: p50 {:.2} ms p99 {:.2} ms, server {cpu_ms:.2} ms CPU each",
                if counts { "count" } else { "list " },
                times.quantile_ms(0.5),
                times.quantile_ms(0.99),
            );
        }
        Ok(())
    }
}
