//! Describes the cluster's nodes, shards and moving slots.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_admin_api::{Cluster, Node, NodeMemory, Shard, SlotMove as Move};
use everspan_meta::MemberState;
use everspan_placement::{Placement, leaders};
use everspan_replication::Votes;
use everspan_shard::{NodeSizes, ReplicaStatus, ShardLoad};
use everspan_types::{ShardId, SlotMove, Slots};

use super::{AdminService, deletions, splits};

impl AdminService {
    fn nodes(
        &self,
        statuses: &BTreeMap<u64, Vec<ReplicaStatus>>,
        sizes: &BTreeMap<u64, NodeSizes>,
        meta_votes: &Votes,
    ) -> Vec<Node> {
        let Placement { meta, peers, initial_members, .. } = &self.placement;
        let (snapshot, view) = (meta.snapshot(), peers.view());
        let (others, me, silences) = (peers.statuses(), peers.status(), peers.silences());
        let node = |(id, state): (u64, MemberState)| {
            let own = statuses.get(&id).map_or(&[][..], Vec::as_slice);
            let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
            let status = if id == peers.me() { Some(&me) } else { others.get(&id) };
            let usage = status.and_then(|status| status.usage);
            Node {
                id,
                address: snapshot.members.get(&id).map(|m| m.address.clone()).unwrap_or_default(),
                state: match state {
                    MemberState::Up => "up",
                    MemberState::Draining => "draining",
                    MemberState::Removed => "removed",
                }
                .to_owned(),
                is_there: view.has(id),
                replicas: count(own.len()),
                leads: count(own.iter().filter(|s| s.leader == id).count()),
                is_meta_voter: meta_votes.has(id),
                zone: snapshot.members.get(&id).map(|m| m.zone.clone()).unwrap_or_default(),
                is_open: status.is_some_and(|s| s.is_open),
                release: status.map(|s| s.release.clone()).unwrap_or_default(),
                protocol: status.map_or(0, |s| s.speaks.into()),
                is_breakable: status.is_some_and(|s| s.is_breakable),
                disk_bytes: usage.map(|usage| usage.disk_bytes),
                disk_free_bytes: usage.map(|usage| usage.disk_free_bytes),
                processor_percent: usage.map(|usage| usage.processor_percent),
                memory: usage.and_then(|usage| usage.memory).map(|memory| NodeMemory {
                    budget_bytes: memory.budget_bytes,
                    calls_bytes: memory.calls_bytes,
                    runs_bytes: memory.runs_bytes,
                    queues_bytes: memory.queues_bytes,
                    changes_bytes: memory.changes_bytes,
                    other_bytes: memory.other_bytes,
                }),
                slow: status
                    .and_then(|s| s.health?.slow())
                    .map_or("", |cause| cause.name())
                    .to_owned(),
                relayed: status.map(|s| s.relayed.clone()).unwrap_or_default(),
                silent_seconds: silences.get(&id).map(Duration::as_secs),
                cores: sizes.get(&id).map(|sizes| sizes.cores),
                copyset: snapshot.copyset_of(id).map_or(0, |at| count(at + 1)),
            }
        };
        snapshot.states(initial_members).into_iter().map(node).collect()
    }

    fn shard(
        &self,
        id: ShardId,
        leader: Option<&(u64, &ReplicaStatus)>,
        known: Option<&Slots>,
        load: Option<&ShardLoad>,
        sizes: &BTreeMap<u64, NodeSizes>,
    ) -> Shard {
        let desired = self.placement.routes.desired_nodes(id);
        let list = |nodes: &BTreeSet<u64>| nodes.iter().copied().collect();
        let Some((leader, status)) = leader else {
            let slots = known.copied().unwrap_or_default();
            let (first_slot, slots) = (slots.start.into(), slots.len().into());
            return Shard { id: id.0, wanted: desired, first_slot, slots, ..Shard::default() };
        };
        let mut voters: Vec<u64> = list(&status.voters);
        voters.retain(|voter| !everspan_types::incarnation::is_former(*voter));
        let is_settled = status.is_settled_on(&desired);
        // Shards report their slots only while slots are moving from or to them.
        let slots = status.slots.or(known.copied()).unwrap_or_default();
        Shard {
            id: id.0,
            leader: *leader,
            wanted: desired,
            voters,
            learners: list(&status.learners),
            close: list(&status.caught_up),
            is_settled,
            term: status.term,
            committed: status.committed,
            first_slot: slots.start.into(),
            slots: slots.len().into(),
            calls_per_second: load.map(|load| load.calls_per_second),
            open_executions: load.map(|load| load.open),
            history_bytes: sizes.get(leader).and_then(|sizes| sizes.shards.get(&id)).copied(),
        }
    }

    /// The cluster, as this node knows it and the others report it.
    pub(super) async fn cluster(&self) -> Cluster {
        let Placement { meta, routes, shards, peers, .. } = &self.placement;
        peers.refresh().await;
        let view = peers.view();
        let (statuses, loads, sizes, namespace_deletions) = futures::join!(
            self.placement.statuses(),
            shards.loads(view.nodes()),
            shards.sizes(view.nodes()),
            deletions::in_progress(&self.placement)
        );
        let (leaders, slots) = (leaders(&statuses), self.placement.slot_map().by_shard());
        let shard = |id: ShardId| {
            let mut shard =
                self.shard(id, leaders.get(&id), slots.get(&id), loads.get(&id), &sizes);
            // A replica that repairs its rows keeps up with the log, but cannot take over.
            shard.close.retain(|node| {
                !statuses.get(node).into_iter().flatten().any(|s| s.shard == id && s.is_damaged)
            });
            shard
        };
        let shards: Vec<Shard> = routes.shards().map(shard).collect();
        let is_settled = shards.iter().all(|shard| shard.is_settled);
        let votes = meta.votes().await;
        let next_voters = votes.now.iter().copied().filter(|_| !votes.before.is_empty());
        Cluster {
            id: meta.snapshot().cluster_id.to_string(),
            name: self.name.clone(),
            meta_leader: meta.leader(),
            nodes: self.nodes(&statuses, &sizes, &votes),
            next_meta_voters: next_voters.collect(),
            shards,
            moves: self.moves(&statuses),
            protocol: peers.protocol().into(),
            is_single_node: peers.is_alone(),
            faults: self.frontend.described_faults().unwrap_or_default(),
            answering_node: peers.me(),
            drill: self.drills.current_or_last_drill(),
            automatic_splits: splits::message(&self.placement, &sizes, is_settled),
            role: self.frontend.mode().name().to_owned(),
            role_detail: self.frontend.mode_reason().unwrap_or_default(),
            namespace_deletions,
            health: Some(self.health(statuses, votes)),
        }
    }

    fn moves(&self, statuses: &BTreeMap<u64, Vec<ReplicaStatus>>) -> Vec<Move> {
        let moves = self.placement.meta.snapshot().moves.clone();
        let leaders = leaders(statuses);
        let of = |shard| leaders.get(&shard).and_then(|(_, status)| status.slots);
        let moves = moves.into_iter().map(|SlotMove { slots, from, to }| {
            // A shard that does not answer in time may still have the slots. Then the other shard's answer
            // counts.
            let left = match (of(to), of(from)) {
                (Some(target_slots), _) => slots.len() - target_slots.intersection(slots).len(),
                (None, Some(source_slots)) => source_slots.intersection(slots).len(),
                (None, None) => slots.len(),
            };
            Move {
                from: from.0,
                to: to.0,
                first: slots.start.into(),
                count: slots.len().into(),
                left: left.into(),
            }
        });
        moves.collect()
    }
}
