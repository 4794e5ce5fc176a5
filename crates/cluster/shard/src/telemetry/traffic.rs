//! The heaviest namespaces, workflow types, workflows and clients of the last minute, for `everspan top`.
//!
//! The node that receives a call counts it for its namespace and its client, even if it is then rejected. The leader of
//! a run counts the calls that reach the run, and the bytes of its changes. Nothing is stored.

use std::{cmp::Reverse, time::Duration};

use everspan_execution::state::Info;
use everspan_storage::Batch;
use everspan_types::NamespaceId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub use super::heavy_hitters::TrafficRow;
use super::heavy_hitters::{HeavyHitters, sum_by_name};

/// A report has this many rows with the most calls, and as many with the most bytes, in each of its lists.
const ROWS_MAX: usize = 50;
/// Longest name of a client, in bytes. Requests are counted before they are validated.
const CLIENT_BYTES_MAX: usize = 200;

/// The heaviest users of one or more nodes. Each list begins with the most calls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficReport {
    pub namespaces: Vec<TrafficRow>,
    pub workflow_types: Vec<TrafficRow>,
    pub workflows: Vec<TrafficRow>,
    pub clients: Vec<TrafficRow>,
}

impl TrafficReport {
    /// Adds up the reports of several nodes.
    pub(crate) fn sum(reports: &[Self]) -> Self {
        let sum = |list: fn(&Self) -> &Vec<TrafficRow>| {
            heaviest(sum_by_name(reports.iter().flat_map(list)))
        };
        Self {
            namespaces: sum(|report| &report.namespaces),
            workflow_types: sum(|report| &report.workflow_types),
            workflows: sum(|report| &report.workflows),
            clients: sum(|report| &report.clients),
        }
    }
}

/// The heaviest users of a cluster.
#[derive(Debug)]
pub struct ClusterTraffic {
    pub report: TrafficReport,
    /// The nodes that `report` covers.
    pub nodes: Vec<u64>,
}

/// The rows with the most calls or the most bytes, by descending calls.
fn heaviest(mut rows: Vec<TrafficRow>) -> Vec<TrafficRow> {
    rows.sort_unstable_by(|a, b| (b.calls, b.bytes, &a.name).cmp(&(a.calls, a.bytes, &b.name)));
    let mut rest = rows.split_off(rows.len().min(ROWS_MAX));
    rest.sort_by_key(|row| Reverse(row.bytes));
    rest.truncate(ROWS_MAX);
    rest.sort_by_key(|row| Reverse(row.calls));
    rows.extend(rest);
    rows
}

/// Counts the traffic of a node. Times are those of the boot-time clock.
#[derive(Debug, Default)]
pub struct Traffic {
    namespaces: Mutex<HeavyHitters>,
    workflow_types: Mutex<HeavyHitters>,
    workflows: Mutex<HeavyHitters>,
    clients: Mutex<HeavyHitters>,
}

impl Traffic {
    /// Counts a call that this node has received from a client.
    pub fn record_call(&self, now: Duration, namespace: NamespaceId, client: &str, bytes: usize) {
        let mut ends = (0..=client.len().min(CLIENT_BYTES_MAX)).rev();
        let client = ends.find_map(|end| client.get(..end)).unwrap_or_default();
        self.namespaces.lock().record(now, (namespace, ""), 1, 0);
        self.clients.lock().record(now, (namespace, client), 1, bytes as u64);
    }

    /// Counts a decision of a run, which writes `batch`.
    pub(crate) fn record_decision(&self, now: Duration, run: &Info, is_call: bool, batch: &Batch) {
        let sizes =
            batch.ops.iter().map(|(key, row)| key.len() + row.as_ref().map_or(0, |r| r.len()));
        let (calls, bytes, of) = (u64::from(is_call), sizes.sum::<usize>() as u64, run.namespace);
        if bytes > 0 {
            self.namespaces.lock().record(now, (of, ""), 0, bytes);
        } else if !is_call {
            return;
        }
        self.workflow_types.lock().record(now, (of, &run.workflow_type), calls, bytes);
        self.workflows.lock().record(now, (of, &run.workflow_id), calls, bytes);
    }

    /// The heaviest users of one namespace, or of all.
    pub(crate) fn report(&self, now: Duration, of: Option<NamespaceId>) -> TrafficReport {
        let list = |hitters: &Mutex<HeavyHitters>| {
            let rows = hitters.lock().rows(now, of);
            heaviest(rows)
        };
        TrafficReport {
            namespaces: list(&self.namespaces),
            workflow_types: list(&self.workflow_types),
            workflows: list(&self.workflows),
            clients: list(&self.clients),
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const SHOP: NamespaceId = NamespaceId(Uuid::nil());

    #[test]
    fn sum_of_nodes_keeps_the_clients_with_most_calls_and_those_with_most_bytes() {
        let traffic = Traffic::default();
        for n in 0..120 {
            (0..2).for_each(|_| traffic.record_call(Duration::ZERO, SHOP, &n.to_string(), 10));
        }
        (0..9).for_each(|_| traffic.record_call(Duration::ZERO, SHOP, "chatty", 10));
        traffic.record_call(Duration::ZERO, SHOP, &"é".repeat(500), 90_000);
        let report = traffic.report(Duration::ZERO, None);
        let TrafficReport { clients, namespaces, .. } =
            TrafficReport::sum(&[report.clone(), report]);
        assert_eq!(
            (clients[0].name.as_str(), clients[0].calls, clients.len()),
            ("chatty", 18, 100)
        );
        assert!(clients.iter().any(|row| row.name == "é".repeat(100) && row.bytes == 180_000));
        assert_eq!(namespaces[0].calls, 500);
    }
}
