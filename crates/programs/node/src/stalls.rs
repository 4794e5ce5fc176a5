//! Notices that a shard thread makes no progress, and lets other nodes take over.
//!
//! Raft runs on another thread, so a stalled shard would stay the leader. It cannot hand over either. The node therefore
//! isolates itself, which Raft handles like a network partition, and returns when the thread does.

use std::time::Duration;

use actix_rt::ArbiterHandle;
use everspan_peers::{NodeProblem, Peers};
use everspan_shard::ThreadProgress;
use tokio::{sync::oneshot, time::sleep};
use tracing::{error, info};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Checks are counted instead of seconds, so a pause of the whole machine counts as one.
const IDLE_CHECKS_MAX: u32 = 9;

/// Watches the shard threads, and never returns while they exist.
pub(crate) async fn watch(peers: Peers, arbiters: Vec<ArbiterHandle>) {
    let mut threads = Vec::new();
    for arbiter in arbiters {
        let (sender, progress) = oneshot::channel();
        arbiter.spawn_fn(|| drop(sender.send(ThreadProgress::current())));
        let Ok(progress) = progress.await else { return };
        threads.push((arbiter, progress, 0_u32));
    }
    loop {
        for (arbiter, ..) in threads.iter().filter(|(.., idle_checks)| *idle_checks == 0) {
            // An idle thread needs something to handle.
            arbiter.spawn_fn(ThreadProgress::record);
        }
        sleep(CHECK_INTERVAL).await;
        for (_, progress, idle_checks) in &mut threads {
            *idle_checks = if progress.take() { 0 } else { *idle_checks + 1 };
        }
        let is_stalled = threads.iter().any(|(.., idle_checks)| *idle_checks >= IDLE_CHECKS_MAX);
        match (peers.problems().has(NodeProblem::Stalled), is_stalled) {
            (false, true) => error!("a shard thread does not respond"),
            (true, false) => info!("all shard threads respond again"),
            _ => {}
        }
        peers.set_problem(NodeProblem::Stalled, is_stalled);
        peers.isolate(is_stalled && others_have_majority(&peers));
    }
}

/// Without that, the shards on the working threads still need this node's vote.
fn others_have_majority(peers: &Peers) -> bool {
    let working = peers.view().nodes().filter(|node| *node != peers.me()).count();
    working * 2 > peers.statuses().len() + peers.silences().len() + 1
}
