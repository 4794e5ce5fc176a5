//! Faults. To add one, add a row to [`FAULTS`] with a function that causes it.

use everspan_broker::PartitionKey;
use everspan_meta::GROUP;
use everspan_shard::message::SelfMessage;
use everspan_types::{QueueKey, TaskKind};

use super::{Simulation, slots};
use crate::{
    node::Machine,
    sched::{NodeEvent, SimEvent},
    setup::{NAMESPACE, QUEUE},
};

/// A row of [`FAULTS`].
#[derive(Debug)]
pub(crate) struct Fault {
    pub(crate) name: &'static str,
    pub(crate) weight: u32,
    /// Causes the fault, on this node if it concerns one.
    pub(crate) strike: fn(&mut Simulation, u64),
}

/// All kinds of faults.
pub(crate) const FAULTS: &[Fault] = &[
    Fault { name: "crash", weight: 20, strike: Simulation::power_off },
    Fault { name: "crash while the log is written", weight: 25, strike: crash_in_log },
    Fault { name: "crash before a sync", weight: 10, strike: crash_before_sync },
    Fault { name: "crash in a checkpoint", weight: 20, strike: crash_in_checkpoint },
    Fault { name: "disk full", weight: 10, strike: disk_full },
    Fault { name: "writes fail", weight: 10, strike: writes_fail },
    Fault { name: "a sync fails", weight: 5, strike: sync_fails },
    Fault { name: "checkpoints fail", weight: 10, strike: checkpoints_fail },
    Fault { name: "rows are damaged", weight: 25, strike: rows_are_damaged },
    Fault { name: "a disk is lost", weight: 6, strike: Simulation::disk_is_lost },
    Fault { name: "a log is damaged", weight: 6, strike: Simulation::log_is_damaged },
    Fault { name: "a disk goes back", weight: 25, strike: Simulation::disk_goes_back },
    Fault { name: "a proposal finds no room", weight: 15, strike: proposal_dropped },
    Fault { name: "the clock jumps", weight: 8, strike: clock_jumps },
    Fault { name: "one clock is wrong", weight: 6, strike: Simulation::clock_is_wrong },
    Fault { name: "a worker restarts", weight: 12, strike: worker_restarts },
    Fault { name: "versions change", weight: 25, strike: Simulation::versions_change },
    Fault { name: "slots move", weight: 25, strike: slots_move },
    Fault { name: "a node is cut off", weight: 12, strike: cut_off },
    Fault { name: "a way is cut", weight: 10, strike: cut_way },
    Fault { name: "a way is slow", weight: 10, strike: slow_way },
    Fault { name: "a link is down", weight: 6, strike: Simulation::link_is_down },
    Fault { name: "a node is slow", weight: 8, strike: Simulation::node_is_slow },
    Fault { name: "all nodes are slow", weight: 2, strike: Simulation::all_are_slow },
    Fault { name: "a broker dies after a start", weight: 6, strike: Simulation::broker_dies },
    Fault { name: "a node is paused", weight: 12, strike: pause },
    Fault { name: "a broker is paused", weight: 4, strike: pause_broker },
    Fault { name: "a broker dies behind a cut link", weight: 4, strike: cut_and_kill_broker },
    Fault { name: "a log hangs", weight: 8, strike: log_hangs },
    Fault { name: "a shard moves twice", weight: 4, strike: Simulation::shard_moves_twice },
    Fault { name: "leaders move", weight: 15, strike: leaders_move },
    Fault { name: "replicas move", weight: 15, strike: Simulation::replicas_move },
];

/// A random other node, if there is one.
fn other(world: &mut Simulation, node: u64) -> Option<u64> {
    let others: Vec<u64> = world.setup.nodes().into_iter().filter(|n| *n != node).collect();
    world.sched.rng.pick(&others).copied()
}

/// The log's disk stalls while the node's leaders go on, and then the node loses power.
fn crash_before_sync(world: &mut Simulation, node: u64) {
    let now = world.sched.now;
    if let Some(up) = &mut world.at(node).0.up {
        let wait = std::time::Duration::from_millis(800);
        up.syncs_stall_until = now + wait * 2;
        let (_, cx) = world.at(node);
        cx.sched.after(wait, SimEvent::PowerOff(cx.at));
    }
}

/// Cuts the node off from all others, in both directions.
fn cut_off(world: &mut Simulation, node: u64) {
    let until = world.sched.now + world.sched.rng.millis(100, 15_000);
    for other in world.setup.nodes() {
        world.sched.network.cut(node, other, until);
        world.sched.network.cut(other, node, until);
    }
}

/// Cuts one direction between two nodes.
fn cut_way(world: &mut Simulation, node: u64) {
    let until = world.sched.now + world.sched.rng.millis(100, 15_000);
    if let Some(other) = other(world, node) {
        world.sched.network.cut(node, other, until);
    }
}

fn slow_way(world: &mut Simulation, node: u64) {
    let until = world.sched.now + world.sched.rng.millis(100, 15_000);
    let by = world.sched.rng.millis(10, 1_500);
    if let Some(other) = other(world, node) {
        world.sched.network.slow_down(node, other, until, by);
    }
}

/// Pauses a node, like a stopped process or a virtual machine that migrates. The pause, plus the delay of a
/// slow link, must be shorter than the silence of a replica before its removal.
fn pause(world: &mut Simulation, node: u64) {
    let until = world.sched.now + world.sched.rng.millis(100, 8_000);
    world.at(node).0.paused_until = until;
}

/// The owner of the workflow tasks, as a running node sees it.
fn broker(world: &mut Simulation, node: u64) -> Option<u64> {
    let queue = QueueKey { namespace: NAMESPACE, kind: TaskKind::Workflow, name: QUEUE.into() };
    let up = world.at(node).0.up.as_ref()?;
    Some(up.post.owners.elsewhere(&PartitionKey { queue, number: 0 }).unwrap_or(node))
}

/// One node loses its link to the broker, so a third may forward its polls until the broker dies.
fn cut_and_kill_broker(world: &mut Simulation, node: u64) {
    let Some(owner) = broker(world, node) else { return };
    // Of three nodes, this one does not inherit the queue.
    let Some(other) = world.setup.nodes().into_iter().find(|n| *n != owner) else { return };
    let (_, cx) = world.at(owner);
    let wait = cx.sched.rng.millis(700, 1_200);
    cx.sched.network.cut(other, owner, cx.sched.now + wait * 2);
    cx.sched.after(wait, SimEvent::PowerOff(cx.at));
}

/// Pauses the broker for so long that another node takes over.
fn pause_broker(world: &mut Simulation, node: u64) {
    let Some(owner) = broker(world, node) else { return };
    let until = world.sched.now + world.sched.rng.millis(4_000, 6_000);
    world.at(owner).0.paused_until = until;
}

/// The log's thread stands still, as on a disk that hangs. Its shards go on, and do not learn that they are deposed.
fn log_hangs(world: &mut Simulation, node: u64) {
    let until = world.sched.now + world.sched.rng.millis(2_000, 8_000);
    world.record.task_waits.disturb(until);
    if let Some(up) = &mut world.at(node).0.up {
        up.log_hangs_until = until;
    }
}

/// The node hands over all that it leads, as on a shutdown.
fn leaders_move(world: &mut Simulation, node: u64) {
    let Some(to) = other(world, node) else { return };
    let (machine, mut cx) = world.at(node);
    let Some(up) = &mut machine.up else { return };
    for shell in up.shards.values_mut() {
        shell.hand_over(&mut up.post, &mut cx, to);
    }
    if up.meta.replica.term().is_some() {
        up.log.transfer(GROUP, to);
    }
}

fn slots_move(world: &mut Simulation, node: u64) {
    if world.setup.moves_slots {
        slots::slots_move(world, node);
    }
}

/// Cuts the power at the first disk error, or after two seconds at most.
fn dies_soon(world: &mut Simulation, node: u64) {
    let (machine, cx) = world.at(node);
    (machine.dies_on_error, machine.is_broken) = (true, true);
    let wait = cx.sched.rng.millis(1, 2_000);
    cx.sched.after(wait, SimEvent::PowerOff(cx.at));
}

fn repair_later(world: &mut Simulation, node: u64) {
    world.at(node).0.is_broken = true;
    let wait = world.sched.rng.millis(10, 8_000);
    world.sched.after(wait, SimEvent::Repair(node));
}

fn crash_in_log(world: &mut Simulation, node: u64) {
    let operations = world.sched.rng.below(6) as u64;
    world.at(node).0.fs.stop_after(operations);
    dies_soon(world, node);
}

fn crash_in_checkpoint(world: &mut Simulation, node: u64) {
    let writes = world.sched.rng.below(12) as u64;
    world.at(node).0.store.fail_after(writes, false);
    dies_soon(world, node);
}

fn disk_full(world: &mut Simulation, node: u64) {
    let used: usize = world.at(node).0.fs.files().iter().map(|(_, size)| size).sum();
    let free = world.sched.rng.below(4 << 10);
    world.at(node).0.fs.set_capacity(Some((used + free) as u64));
    repair_later(world, node);
}

fn writes_fail(world: &mut Simulation, node: u64) {
    let errno = if world.sched.rng.chance(50) { 5 } else { 30 };
    world.at(node).0.fs.fail_writes(Some(errno));
    repair_later(world, node);
}

/// The log writes nothing more until the process restarts.
fn sync_fails(world: &mut Simulation, node: u64) {
    world.at(node).0.fs.fail_syncs(Some(5));
    world.at(node).0.is_broken = true;
}

fn checkpoints_fail(world: &mut Simulation, node: u64) {
    let writes = world.sched.rng.below(8) as u64;
    let fails_reads = world.sched.rng.chance(50);
    world.at(node).0.store.fail_after(writes, fails_reads);
    repair_later(world, node);
}

/// Damages rows of one replica of a shard. At least two other replicas must be whole, and none damaged: a
/// cluster only survives damage in a minority.
fn rows_are_damaged(world: &mut Simulation, node: u64) {
    if !world.are_disks_healed() {
        return;
    }
    // 0 is the meta group.
    let shard = world.sched.rng.below(world.setup.all_shards() as usize + 1) as u32;
    let is_whole = |machine: &Machine| {
        machine.up.as_ref().is_some_and(|up| up.has_whole(shard))
            && !machine.store.is_damaged(shard)
    };
    let others = world.machines.iter().filter(|machine| machine.id != node);
    let is_damaged = |machine: &Machine| machine.store.is_damaged(shard);
    if others.clone().any(is_damaged) || others.filter(|machine| is_whole(machine)).count() < 2 {
        return;
    }
    let store = world.at(node).0.store.clone();
    if world
        .at(node)
        .0
        .up
        .as_ref()
        .is_some_and(|up| up.table(shard).is_some() && !up.has_whole(shard))
    {
        return;
    }
    // Damages neighbouring rows, as a bad spot on a disk does.
    let keys = store.keys_of(shard);
    let (first, count) = (world.sched.rng.below(keys.len().max(1)), 1 + world.sched.rng.below(20));
    for key in keys.into_iter().skip(first).take(count) {
        world.sched.log(|| format!("a row of shard {shard}: {}", key.escape_ascii()));
        store.damage(key);
    }
}

/// Drops a proposal soon. The group is fenced then, and its shard restarts from the committed entries.
fn proposal_dropped(world: &mut Simulation, node: u64) {
    if let Some(up) = &mut world.at(node).0.up {
        up.drops_proposal = true;
    }
}

fn clock_jumps(world: &mut Simulation, _: u64) {
    // All clocks jump together: they follow the same time source.
    let by = world.sched.rng.millis(1, 60_000);
    for machine in &mut world.machines {
        machine.clock_ahead += by;
    }
    // Each server notices the jump, and wakes its shards.
    for node in world.setup.nodes() {
        let (machine, mut cx) = world.at(node);
        for shard in machine.up.iter().flat_map(|up| up.shards.keys()) {
            let wait = cx.sched.rng.millis(1, 1_000);
            cx.after(wait, NodeEvent::FromSelf(*shard, Box::new(SelfMessage::Wake)));
        }
    }
    world.record.jump(world.sched.now, by);
}

fn worker_restarts(world: &mut Simulation, _: u64) {
    let worker = world.sched.rng.below(world.workers.workers.len());
    world.workers.restart(worker);
}
