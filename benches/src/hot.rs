//! Measures a single busy task queue, with one partition and with several.

use std::collections::HashMap;

use crate::{
    Result, Run,
    load::{Load, Scenario},
    server::{DataLocation, Server},
};

/// Number of echoes before the measurement, so that the queue is divided.
const WARM_UP: u64 = 2_000;

/// Share of CPU time of the busiest threads, in percent each.
fn shares(before: &HashMap<String, f64>, after: &HashMap<String, f64>) -> Vec<f64> {
    let used = after.iter().map(|(thread, s)| s - before.get(thread).unwrap_or(&0.0));
    let mut used: Vec<f64> = used.filter(|s| *s > 0.0).collect();
    let all: f64 = used.iter().sum();
    used.sort_unstable_by(|a, b| b.total_cmp(a));
    used.iter().map(|s| s / all * 100.0).collect()
}

/// Runs echoes with each number of partitions, and prints the results.
pub(crate) async fn print(run: &Run) -> Result {
    let mut rates = Vec::new();
    for partitions in [1, run.server.shards] {
        let most = partitions.to_string();
        let settings = [
            ("EVERSPAN_QUEUES_PARTITIONS_MAX", most.as_str()),
            // Any load divides the queue.
            ("EVERSPAN_QUEUES_PARTITION_TASKS_PER_SECOND", "1"),
        ];
        let (shards, nodes) = (run.server.shards, run.load.nodes);
        let server =
            Server::start_nodes_with(&run.server, DataLocation::Disk, shards, nodes, &settings)?;
        let queue = format!("hot-{}", uuid::Uuid::now_v7().simple());
        let load = Load { is_spread: true, queue: Some(queue), ..run.load(Scenario::Echo) };
        Load { n: WARM_UP, ..load.clone() }.run(&server).await?;
        let before = server.threads()?;
        let report = load.run(&server).await?;
        let shares = shares(&before, &server.threads()?);
        let busiest: Vec<String> = shares.iter().take(8).map(|s| format!("{s:.0}")).collect();
        println!("[{partitions} partitions, {nodes} nodes] {report}");
        println!("        busiest threads, % of the processor time: {}", busiest.join(" "));
        rates.push(report.per_second());
    }
    println!("{:8.2}  echoes a second, divided / whole", rates[1] / rates[0]);
    Ok(())
}
