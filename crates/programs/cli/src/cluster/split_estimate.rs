//! Estimates what a split writes, and how long that takes. Pure.

use std::time::Duration;

use everspan_admin_api::{Cluster, Shard};
use everspan_types::{SLOTS, amount::rough_size, duration::rough};
use serde::Serialize;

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

/// The cost of a split. `--dry-run --json` prints these fields.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct SplitEstimate {
    moved_runs: u64,
    moved_history_bytes: u64,
    /// The writes of the node that has the most.
    node_written_bytes: u64,
    /// On the common disk above.
    seconds: u64,
}

impl SplitEstimate {
    pub(super) fn describe(&self) -> String {
        format!(
            "estimate: the split moves about {} with {} of history. A node writes about {}, which takes about {} on \
             a disk with 3,000 IOPS\n",
            pluralize(self.moved_runs, "run"),
            rough_size(self.moved_history_bytes),
            rough_size(self.node_written_bytes),
            rough(Duration::from_secs(self.seconds)),
        )
    }
}

/// Estimates the split of one shard, or of all. `stored_runs` counts the whole cluster.
///
/// # Errors
/// Why there is no estimate.
pub(super) fn estimate(
    cluster: &Cluster,
    only: Option<u32>,
    stored_runs: Option<u64>,
) -> Result<SplitEstimate, String> {
    let is_chosen = |shard: &&Shard| shard.slots > 0 && only.is_none_or(|id| id == shard.id);
    let shards: Vec<&Shard> = cluster.shards.iter().filter(is_chosen).collect();
    if let Some(id) = only.filter(|_| shards.is_empty()) {
        return Err(format!("there is no shard {id} that owns hash slots"));
    }
    let has_sizes = !shards.is_empty() && shards.iter().all(|s| s.history_bytes.is_some());
    let stored_runs = stored_runs.filter(|_| has_sizes).ok_or(
        "the shards did not report their sizes in time; check `everspan cluster status`, and try again",
    )?;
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
    Ok(SplitEstimate {
        moved_runs: runs as u64,
        moved_history_bytes: history as u64,
        node_written_bytes: (node_runs * RUN_BYTES + node_history * HISTORY_WRITES) as u64,
        seconds: (seconds / DISK_SHARE).ceil() as u64,
    })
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
        let writes = "A node writes about 125 GB, which takes about 4 h 40 min";
        let [one, all] = [Some(1), None]
            .map(|only| estimate(&cluster(), only, Some(4_000_000)).unwrap().describe());
        assert!(one.contains("with 5.0 GB of history") && one.contains(writes), "{one}");
        assert!(all.contains("with 10 GB of history") && all.contains(writes), "{all}");
    }

    #[test]
    fn unknown_size_or_shard_is_an_error_instead_of_a_small_estimate() {
        let mut leaderless = cluster();
        leaderless.shards[0].history_bytes = None;
        for failed in [estimate(&cluster(), None, None), estimate(&leaderless, None, Some(9))] {
            assert!(failed.unwrap_err().starts_with("the shards did not report their sizes"));
        }
        assert!(estimate(&cluster(), Some(3), Some(9)).unwrap_err().contains("no shard 3"));
    }
}
