//! Moves slots between shards as the metadata Raft group decides, and finds the shards' leaders.

use std::{sync::Arc, time::Duration};

use everspan_meta::{Change, Snapshot};
use everspan_types::{ShardId, SlotMap, SlotMove, Slots, initial_replicas, slot};

use super::Simulation;
use crate::{node::shard::ShardShell, sched::SimEvent};

/// Interval at which the decisions of the meta group are carried out.
const PLACEMENT_INTERVAL: Duration = Duration::from_secs(1);

impl Simulation {
    /// The latest state of the meta group that any node shows.
    pub(crate) fn latest_meta(&self) -> Arc<Snapshot> {
        let latest = self.machines.iter().max_by_key(|machine| machine.versions.applied());
        latest.map(|machine| machine.versions.snapshot()).unwrap_or_default()
    }

    /// The node that leads the meta group, if one does.
    pub(crate) fn meta_leader(&self) -> Option<u64> {
        let up =
            self.machines.iter().filter_map(|m| Some((m.up.as_ref()?.meta.replica.term()?, m.id)));
        up.max().map(|(_, node)| node)
    }

    /// The replica that leads a shard. If several claim to lead, the one with the latest term counts.
    pub(crate) fn leader(&self, shard: u32) -> Option<&ShardShell> {
        let up = self.machines.iter().filter_map(|machine| machine.up.as_ref());
        let replicas = up.filter_map(|up| up.shards.get(&shard));
        replicas
            .filter(|shell| shell.replica.term().is_some())
            .max_by_key(|shell| shell.replica.term())
    }

    /// The leaders of all shards; none while one of these has no leader.
    pub(crate) fn leaders(&self) -> Option<Vec<&ShardShell>> {
        (1..=self.setup.all_shards()).map(|id| self.leader(id)).collect()
    }

    /// The shard that owns a workflow's slot; none while the slot moves.
    pub(crate) fn owner(&self, workflow_id: &str) -> Option<u32> {
        let slot = slot(crate::setup::NAMESPACE, workflow_id);
        let has = |id: &u32| {
            self.leader(*id).is_some_and(|s| s.replica.shard.store.slot_record().slots.has(slot))
        };
        (1..=self.setup.all_shards()).find(has)
    }

    /// Carries out the decisions of the meta group, as its placement driver does. It records finished moves,
    /// gives each node its replicas, and makes shards give slots away.
    pub(crate) fn place(&mut self) {
        if let Some(node) = self.meta_leader() {
            self.report_moved_slots(node);
            if self.setup.drives {
                self.drive(node);
            } else {
                self.settle_members(node);
            }
        }
        for node in self.setup.nodes() {
            self.reincarnate(node);
            // Not all nodes learn of it at once.
            if self.setup.nodes > 1 && !self.is_winding_down && self.sched.rng.chance(30) {
                continue;
            }
            self.reconcile_replicas(node);
            let (machine, mut cx) = self.at(node);
            let shown = machine.versions.snapshot();
            let Some(up) = &mut machine.up else { continue };
            if let Some(map) = &shown.slots {
                up.post.map.set(map);
            }
            for order in &shown.moves {
                if let Some(shell) = up.shards.get_mut(&order.from.0)
                    && shell.replica.term().is_some()
                {
                    shell.give(&mut up.post, &mut cx, *order);
                }
            }
        }
        self.reconcile_role();
        self.record_versions();
        self.sched.after(PLACEMENT_INTERVAL, SimEvent::Place);
    }

    /// Reports to the meta group which slots have finished moving.
    fn report_moved_slots(&mut self, node: u64) {
        for order in self.latest_meta().moves.clone() {
            let SlotMove { slots, from, to } = order;
            let holds = |shard: ShardId| {
                let shell = self.leader(shard.0).filter(|shell| shell.replica.is_settled())?;
                Some(shell.replica.shard.store.slot_record().slots)
            };
            let is_done = holds(from).is_some_and(|own| own.intersection(slots).is_empty())
                && holds(to).is_some_and(|own| own.has_all(slots));
            if is_done {
                self.request_change(node, None, Change::SlotsMoved(self.setup.shards, order));
            }
        }
    }
}

/// Moves some slots to another shard.
pub(crate) fn slots_move(world: &mut Simulation, node: u64) {
    let decided = world.latest_meta();
    let Simulation { sched, setup, .. } = world;
    let map = decided.slots.clone().unwrap_or_else(|| SlotMap::initial(setup.shards));
    let is_free = |id: &ShardId| !decided.moves.iter().any(|m| m.from == *id || m.to == *id);
    // All existing shards, and the next one to create.
    let last = decided.added.last_key_value().map_or(setup.shards, |(last, _)| last.0);
    let last = (last + 1).min(setup.all_shards());
    let free: Vec<ShardId> = (1..=last).map(ShardId).filter(is_free).collect();
    let (Some(from), Some(to)) = (sched.rng.pick(&free).copied(), sched.rng.pick(&free).copied())
    else {
        return;
    };
    let own = map.slots(from);
    if own.is_empty() || from == to {
        return;
    }
    let count = 1 + sched.rng.below(usize::from(own.len())) as u16;
    let count = if sched.rng.chance(30) { own.len() } else { count };
    let sides = [
        Slots { start: own.start, end: own.start + count },
        Slots { start: own.end - count, end: own.end },
    ];
    let Some(slots) = sched.rng.pick(&sides).copied() else { return };
    let order = SlotMove { slots, from, to };
    let nodes = initial_replicas(&setup.nodes(), to);
    let change = Change::MoveSlots(setup.shards, order, nodes);
    let node = world.meta_leader().unwrap_or(node);
    world.request_change(node, None, change);
}
