//! Measures how long the web UI takes to answer.

use std::time::Instant;

use crate::{Result, report::Latencies, server::Server};

/// The pages whose cost could grow with the executions of `lists`, and their addresses within the namespace.
const PAGES: [(&str, &str); 8] = [
    ("executions", "workflows"),
    ("the open ones", "workflows?state=running"),
    ("the stuck ones", "workflows?query=EverspanWaitsInQueue%3D%27bench%27"),
    ("by type", "workflows?query=WorkflowType%3D%27type-3%27"),
    ("by ID", "workflows?query=bench-4711"),
    ("one execution", "workflows/bench-0"),
    ("task queues", "queues"),
    ("cluster", "cluster"),
];

/// Gets each page `calls` times, and prints how long that took. A server at `--address` has none that is known.
pub(crate) fn print(server: &Server, calls: u64) -> Result {
    if !server.has_page() {
        return Ok(());
    }
    for (what, address) in PAGES {
        let (mut times, mut size) = (Latencies::default(), 0);
        for _ in 0..calls {
            let began = Instant::now();
            size = server.page(&format!("/ui/default/{address}"))?.len();
            times.add(began.elapsed());
        }
        let times = times.sorted();
        println!(
            "page  {what:22} {:4} kB: p50 {:.2} ms, the longest {:.2} ms",
            size / 1000,
            times.quantile_ms(0.5),
            times.quantile_ms(1.0),
        );
    }
    Ok(())
}
