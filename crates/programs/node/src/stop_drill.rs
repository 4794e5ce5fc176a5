//! Keeps a node stopped during a drill, and then restarts it in the same process.

use std::time::Duration;

use everspan_chaos::{Drill, DrillPeerRequest, DrillPeerResponse};
use everspan_peers::{Peers, Topic};
use everspan_types::wire;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::{DataDir, cluster, disk_drill, restart};
use everspan_config::Config;

/// Interval between checks whether the drill is still on.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until the drill is over: its time is up, or another node reports its end.
pub(crate) async fn wait_for_end(config: &Config, data: &DataDir, drill: &Drill) {
    if drill.kind.loses_log() {
        let Err(error) = disk_drill::run(config, data, drill.kind).await;
        return warn!(%error, "the drill is cancelled, and this node keeps its data");
    }
    info!(lasts_ms = drill.lasts_ms, "the node stays stopped until the drill is over");
    let ended = async {
        let options = cluster::options(config, data, true);
        let Ok(Ok(peers)) = options.map(Peers::start) else {
            return std::future::pending().await;
        };
        loop {
            sleep(POLL_INTERVAL).await;
            for node in peers.statuses().into_keys() {
                let request = wire::to_bytes(&DrillPeerRequest::Describe(drill.id));
                let answer = peers.request(node, Topic::Drills, request, POLL_INTERVAL).await;
                let reply =
                    answer.ok().and_then(|raw| wire::from_bytes::<DrillPeerResponse>(&raw).ok());
                if reply == Some(DrillPeerResponse::Over) {
                    return;
                }
            }
        }
    };
    let _ = timeout(drill.lasts(), ended).await;
    info!("the drill is over: the node starts again");
}

/// Starts this program again, in the place of this process. Returns only if that fails: why.
pub(crate) fn start_again() -> String {
    format!("the node cannot start again: {}", restart::in_place())
}
