//! Exits a starting process if a running node already has its node number.

use std::time::Duration;

use everspan_peers::Peers;
use tracing::error;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Checks in a row that must find another process. They outlast the last heartbeat of this node's previous one.
const SIGHTINGS_MIN: u32 = 10;

/// Returns once the other nodes reach this process.
pub(crate) async fn watch(peers: Peers) {
    let mut sightings = 0;
    while sightings < SIGHTINGS_MIN {
        tokio::time::sleep(CHECK_INTERVAL).await;
        sightings = if peers.has_duplicate_process() { sightings + 1 } else { 0 };
        let is_reached = peers.statuses().values().any(|s| s.reaches_this_process == Some(true));
        if sightings == 0 && is_reached {
            return;
        }
    }
    let node = peers.me();
    error!(
        "another process runs as node {node}: give this one another cluster.node_id, and an empty data directory"
    );
    crate::log_writer::exit(1);
}
