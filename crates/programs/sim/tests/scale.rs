//! Messages and bytes for each workflow, and those of an idle node, do not grow with the cluster.

#![allow(clippy::unwrap_used)]

use everspan_sim::{ScaleReport, Traffic, measure_idle_workers, measure_scale};

/// On nine nodes, a ninth of all requests stay on their node. On a hundred, hardly any do.
const GROWTH_MAX: f64 = 1.15;
/// Seven entries take 28 messages of the log, and the requests 26. A message for each commit would add 28.
const WORKFLOW_MESSAGES_MAX: f64 = 70.0;
/// In a second: beats to seven nodes, which share shards with the node or lead the meta group.
const IDLE_MAX: Traffic = Traffic { messages: 24.0, bytes: 800.0 };

fn is_within(traffic: Traffic, max: Traffic) -> bool {
    traffic.bytes > 0.0 && traffic.messages <= max.messages && traffic.bytes <= max.bytes
}

#[test]
fn traffic_per_workflow_and_per_idle_node_stays_flat_from_9_to_100_nodes() {
    let reports = [9, 30, 100].map(|nodes| measure_scale(nodes).unwrap());
    let table = ScaleReport::table(&reports);
    println!("{table}");
    let nine = reports[0].workflow();
    let messages = (nine.messages * GROWTH_MAX).min(WORKFLOW_MESSAGES_MAX);
    let workflow_max = Traffic { messages, bytes: nine.bytes * GROWTH_MAX };
    for report in &reports {
        assert!(!report.workflow_by_kind.contains_key("other"), "all have a size\n{table}");
        assert!(is_within(report.workflow(), workflow_max), "{table}");
        assert!(is_within(report.idle_mean, IDLE_MAX), "{table}");
        assert!(is_within(report.idle_other_max, IDLE_MAX), "{table}");
    }
}

/// The cluster has 200 shards. A worker costs its forwarded poll, and a share of what the normal queues read.
#[test]
fn idle_worker_traffic_does_not_grow_with_shard_count() {
    let restarts = if std::env::var_os("EVERSPAN_LONG").is_some() { 100 } else { 3 };
    let messages = measure_idle_workers(100, 3_000, restarts).unwrap();
    println!("{messages:?}");
    assert!((0.9..=1.0).contains(&messages.arrival), "{messages:?}");
    assert!(messages.restart > 0.0 && messages.restart < 10.0, "{messages:?}");
}
