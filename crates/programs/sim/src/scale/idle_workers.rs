//! Counts the messages that idle workers cause, when they arrive and while nodes restart one after the other.

use std::time::Duration;

use everspan_peers::View;
use everspan_types::{Poller, QueueKey, TaskKind};

use super::{
    CountedCluster, SETTLE_TIME, ScaleError,
    traffic::{BACKLOG_READS, POLLS},
};
use crate::{
    message::{Packet, PollId},
    setup::NAMESPACE,
    world::Simulation,
};

/// The echoes' pollers have lower numbers.
pub(super) const FIRST_POLLER: usize = 1_000_000;
const POLL_WAIT: Duration = Duration::from_secs(60);

/// Polls and backlog reads between nodes, with their answers, per worker.
#[derive(Clone, Copy, Debug)]
pub struct WorkerMessages {
    pub arrival: f64,
    /// For one node's stop and start.
    pub restart: f64,
}

/// Connects workers that each poll a sticky queue, and then restarts the first `restarts` nodes.
///
/// # Errors
/// If the simulation fails.
pub fn measure_idle_workers(
    nodes: u32,
    workers: usize,
    restarts: u32,
) -> Result<WorkerMessages, ScaleError> {
    let mut cluster = CountedCluster::new_running(nodes)?;
    let polls = || (0..workers).map(|n| PollId { poller: FIRST_POLLER + n, number: 0 });
    polls().for_each(|id| poll(&mut cluster.world, id));
    let arrival = settle(&mut cluster)?;
    let mut restart = 0.0;
    for node in 1..=u64::from(restarts) {
        let (machine, cx) = cluster.world.at(node);
        machine.power_off(cx.sched);
        restart += settle(&mut cluster)?;
        cluster.world.start_node(node);
        polls()
            .filter(|id| node_of(*id, nodes) == node)
            .for_each(|id| poll(&mut cluster.world, id));
        restart += settle(&mut cluster)?;
    }
    let workers = workers as f64;
    Ok(WorkerMessages {
        arrival: arrival / workers,
        restart: restart / workers / f64::from(restarts),
    })
}

/// Tells the nodes which of them are up, and counts the messages that follow.
fn settle(cluster: &mut CountedCluster) -> Result<f64, ScaleError> {
    let view = View::of(cluster.world.machines.iter().filter(|m| m.up.is_some()).map(|m| m.id));
    for node in view.nodes() {
        let (machine, mut cx) = cluster.world.at(node);
        machine.up.iter_mut().for_each(|up| up.post.see(&mut cx, view.clone()));
    }
    cluster.run_for(SETTLE_TIME / 2)?;
    let kinds =
        [POLLS, BACKLOG_READS].into_iter().filter_map(|kind| cluster.traffic.by_kind.get(kind));
    Ok(kinds.map(|traffic| traffic.messages).sum())
}

fn node_of(id: PollId, nodes: u32) -> u64 {
    id.poller as u64 % u64::from(nodes) + 1
}

pub(super) fn poll(world: &mut Simulation, id: PollId) {
    let name = format!("sticky-{}", id.poller);
    let request_id = format!("{name}.{}", id.number);
    let poller = Poller { request_id, queue: name.clone(), is_sticky: true, ..Poller::default() };
    let queue = QueueKey { namespace: NAMESPACE, kind: TaskKind::Workflow, name };
    world.transmit(
        node_of(id, world.setup.nodes),
        Packet::Poll { id, queue, poller, wait: POLL_WAIT },
    );
}
