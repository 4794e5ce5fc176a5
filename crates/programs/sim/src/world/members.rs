//! Changes the placement of replicas, and makes the nodes apply it.

use std::collections::BTreeSet;

use everspan_meta::Change;
use everspan_replication::GroupStatus;
use everspan_types::ShardId;

use super::Simulation;
use crate::sched::SimEvent;

impl Simulation {
    /// Standings of all replicas, from the nodes that answer this one.
    pub(crate) fn statuses(&self, for_node: u64) -> Vec<(u64, Vec<GroupStatus>)> {
        let nodes = self.setup.nodes().into_iter();
        let there = nodes.filter(|node| *node == for_node || self.is_reachable(*node, for_node));
        let statuses = there.filter_map(|node| {
            Some((node, self.machines[node as usize - 1].up.as_ref()?.log.statuses()))
        });
        statuses.collect()
    }

    /// Gives a node the placement, and makes it add and remove its replicas.
    pub(crate) fn reconcile_replicas(&mut self, node: u64) {
        let statuses = self.statuses(node);
        let (machine, mut cx) = self.at(node);
        let placing = machine.versions.snapshot().placements.clone();
        let Some(up) = &mut machine.up else { return };
        up.post.routes.set_placed(placing);
        if !up.reconcile_replicas(&mut cx, &statuses) && machine.dies_on_error {
            self.power_off(node);
        }
    }

    /// Reports to the meta group which shards have finished moving. Nodes then stop sending requests to the
    /// former replicas.
    pub(crate) fn settle_members(&mut self, node: u64) {
        let mut settled = Vec::new();
        for (id, placed) in &self.latest_meta().placements {
            if placed.before.is_empty() {
                continue;
            }
            let group = u64::from(id.0);
            let desired: BTreeSet<u64> = placed.desired.iter().copied().collect();
            let up = self.machines.iter().filter_map(|m| Some((m.id, m.up.as_ref()?)));
            let is_settled = up.flat_map(|(node, up)| {
                up.log.statuses().into_iter().map(move |status| (node, status))
            });
            let mut is_settled = is_settled.filter(|(node, s)| {
                s.group == group && s.leader == *node && s.is_settled && s.voters == desired
            });
            if is_settled.next().is_some() {
                settled.push((*id, placed.desired.clone()));
            }
        }
        if !settled.is_empty() {
            self.request_change(node, None, Change::RecordSettled(settled));
        }
    }

    /// Moves two replicas of a shard in a row. Then their new nodes crash, and so does one of the old ones.
    pub(crate) fn shard_moves_twice(&mut self, _: u64) {
        let (id, mut others) = (ShardId(1), self.setup.nodes());
        let placed = self.placement_of(id);
        others.retain(|node| !placed.desired.contains(node));
        let leader = self.meta_leader().filter(|_| !self.setup.drives && placed.before.is_empty());
        let (Some(leader), &[a, b, c], &[d, e]) = (leader, &placed.desired[..], &others[..]) else {
            return;
        };
        self.request_change(leader, None, Change::Place(id, vec![a, b, c], vec![a, b, d]));
        self.request_change(leader, None, Change::Place(id, vec![a, b, d], vec![a, e, d]));
        for node in [c, d, e] {
            let (at, wait) = (self.at(node).0.at(), self.sched.rng.millis(200, 600));
            self.sched.after(wait, SimEvent::PowerOff(at));
        }
    }

    /// Moves one replica of the node, or all of them, as when the node is drained.
    pub(crate) fn replicas_move(&mut self, node: u64) {
        if self.setup.drives {
            return self.drain(node);
        }
        let is_drained = self.sched.rng.chance(30);
        for id in (1..=self.setup.all_shards()).map(ShardId) {
            let placed = self.placement_of(id);
            let others: Vec<u64> =
                self.setup.nodes().into_iter().filter(|n| !placed.desired.contains(n)).collect();
            let position = placed.desired.iter().position(|n| *n == node);
            let (Some(position), Some(to)) = (position, self.sched.rng.pick(&others).copied())
            else {
                continue;
            };
            if !placed.before.is_empty() {
                // It is moving already.
                continue;
            }
            let mut desired = placed.desired.clone();
            desired[position] = to;
            self.request_change(node, None, Change::Place(id, placed.desired, desired));
            if !is_drained {
                return;
            }
        }
    }
}
