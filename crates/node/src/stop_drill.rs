//! Keeps a node stopped during a drill, and then restarts it in the same process.

use std::time::Duration;

use everspan_chaos::{Drill, DrillAnswer, DrillKind, DrillQuestion};
use everspan_peers::{Peers, Topic};
use everspan_types::wire;
use tokio::time::{sleep, timeout};
use tracing::info;

use crate::{DataDir, cluster, reincarnation::reincarnate, restart};
use everspan_config::Config;

/// Interval between questions whether the drill is still on.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Limit for waiting for a new incarnation.
const INCARNATION_MAX: Duration = Duration::from_secs(10);

/// Waits until the drill is over: its time is up, or another node reports its end.
pub(crate) async fn wait_for_end(config: &Config, data: &DataDir, drill: &Drill) {
    info!(lasts_ms = drill.lasts_ms, "the node rests until the drill is over");
    let ended = async {
        let options = cluster::options(config, data, true);
        let Ok(Ok(peers)) = options.map(Peers::start) else {
            return std::future::pending().await;
        };
        if drill.kind == DrillKind::EmptyDisk {
            // Without a majority, the node keeps its data: the others then need it.
            let _ = timeout(INCARNATION_MAX, reincarnate(&peers, data, config, "a drill")).await;
            return;
        }
        loop {
            sleep(POLL_INTERVAL).await;
            for node in peers.statuses().into_keys() {
                let question = wire::to_bytes(&DrillQuestion::Describe(drill.id));
                let answer = peers.request(node, Topic::Drills, question, POLL_INTERVAL).await;
                let reply = answer.ok().and_then(|raw| wire::from_bytes::<DrillAnswer>(&raw).ok());
                if reply == Some(DrillAnswer::Over) {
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
