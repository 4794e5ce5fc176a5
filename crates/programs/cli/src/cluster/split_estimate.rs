//! Estimates what a split writes, and how long that takes. Pure.

use std::time::Duration;

use everspan_admin_api::{Cluster, Shard};
use everspan_types::{SLOTS, stuck::rough};

use crate::plural::pluralize;

/// Pages that each replica reads or writes for a moved run in a large shard, and the bytes that it writes.
const RUN_DISK_OPERATIONS: f64 = 12.0;
const RUN_BYTES: f64 = 100e3;
/// History passes through two logs, the sender's messages, and the receiver's write-ahead log and database.
const HISTORY_WRITES: f64 = 5.0;
/// A common cloud disk, and the share of its time that a split takes.
const DISK_OPERATIONS_PER_SECOND: f64 = 3_000.0;
const DISK_BYTES_PER_SECOND: f64 = 125e6;
const DISK_SHARE: f64 = 0.25;

fn size(bytes: f64) -> String {
    match bytes {
        ..1e9 => format!("{:.0} MB", (bytes / 1e6).ceil()),
        ..1e12 => format!("{:.1} GB", bytes / 1e9),
        _ => format!("{:.1} TB", bytes / 1e12),
    }
}

/// Describes the split of one shard, or of all. `stored_runs` counts the whole cluster. Empty if no shard would split.
pub(super) fn describe(cluster: &Cluster, only: Option<u32>, stored_runs: Option<u64>) -> String {
    let splits = |shard: &&Shard| shard.slots > 1 && only.is_none_or(|id| id == shard.id);
    let shards: Vec<&Shard> = cluster.shards.iter().filter(splits).collect();
    if shards.is_empty() {
        return String::new();
    }
    let (Some(stored_runs), true) = (stored_runs, shards.iter().all(|s| s.history_bytes.is_some()))
    else {
        return "no estimate: the size of the shards is not known now\n".into();
    };
    // The runs and the bytes of history that leave the shards of one node, or of all nodes.
    let moved = |node: Option<u64>| {
        let own =
            shards.iter().filter(|shard| node.is_none_or(|node| shard.wanted.contains(&node)));
        own.fold((0.0, 0.0), |(runs, history), shard| {
            let share = f64::from(shard.slots / 2) / f64::from(SLOTS);
            (runs + stored_runs as f64 * share, history + shard.history_bytes() as f64 / 2.0)
        })
    };
    let busiest = cluster.nodes.iter().map(|node| moved(Some(node.id)));
    let (node_runs, node_history) = busiest.max_by(|a, b| a.0.total_cmp(&b.0)).unwrap_or_default();
    let seconds = node_runs * RUN_DISK_OPERATIONS / DISK_OPERATIONS_PER_SECOND
        + node_history * HISTORY_WRITES / DISK_BYTES_PER_SECOND;
    let (runs, history) = moved(None);
    format!(
        "estimate: the split moves about {} with {} of history. A node writes about {}, which takes about {} on a \
         disk with 3,000 IOPS\n",
        pluralize(runs.round() as u64, "run"),
        size(history),
        size(node_runs * RUN_BYTES + node_history * HISTORY_WRITES),
        rough(Duration::from_secs_f64((seconds / DISK_SHARE).ceil())),
    )
}

#[cfg(test)]
mod tests {
    use everspan_admin_api::Node;

    use super::*;

    /// Two shards with 10 GB each, on different nodes.
    fn cluster() -> Cluster {
        let shard = |id: u32| Shard {
            id,
            slots: 8_192,
            wanted: vec![id.into()],
            history_bytes: Some(10_000_000_000),
            ..Shard::default()
        };
        let nodes = [1, 2].map(|id| Node { id, ..Node::default() }).into();
        Cluster { nodes, shards: vec![shard(1), shard(2)], ..Cluster::default() }
    }

    #[test]
    fn estimate_counts_all_moved_runs_and_the_writes_of_one_node() {
        let writes = "A node writes about 125.0 GB, which takes about 4 h 40 min";
        let [one, all] = [Some(1), None].map(|only| describe(&cluster(), only, Some(4_000_000)));
        assert!(one.contains("with 5.0 GB of history") && one.contains(writes), "{one}");
        assert!(all.contains("with 10.0 GB of history") && all.contains(writes), "{all}");
    }

    #[test]
    fn missing_size_is_reported_instead_of_a_small_estimate() {
        assert!(describe(&cluster(), None, None).starts_with("no estimate"));
        let mut leaderless = cluster();
        leaderless.shards[0].history_bytes = None;
        assert!(describe(&leaderless, None, Some(9)).starts_with("no estimate"));
        assert_eq!(describe(&cluster(), Some(3), Some(9)), "");
    }
}
