//! Decides on an operator's commands for shards and nodes: what moves where, and what is refused. Pure.

use std::collections::{BTreeMap, BTreeSet};

use everspan_meta::{MemberState, Snapshot};
use everspan_types::{Error, REPLICAS, Result, ShardId, SlotMap, SlotMove, Slots};

use crate::reconcile::{Statuses, leaders};

/// The shards with slots, in the order of their slots.
pub(crate) fn holders(map: &SlotMap) -> Vec<(ShardId, Slots)> {
    let mut holders: Vec<_> = map.by_shard().into_iter().collect();
    holders.sort_by_key(|(_, slots)| slots.start);
    holders
}

fn has_no_slots(shard: ShardId) -> Error {
    Error::not_found(format!("there is no shard {shard} that owns hash slots"))
}

/// The slots that each shard, or only one, gives away: half of its slots.
pub(crate) fn halves(
    holders: &[(ShardId, Slots)],
    only: Option<ShardId>,
) -> Result<Vec<(ShardId, Slots)>> {
    if let Some(only) = only.filter(|only| holders.iter().all(|(id, _)| id != only)) {
        return Err(has_no_slots(only));
    }
    let meant = holders.iter().filter(|(id, _)| only.is_none_or(|only| only == *id));
    let half = |slots: Slots| Slots { start: slots.start + slots.len().div_ceil(2), ..slots };
    let halves = meant.map(|(id, slots)| (*id, half(*slots)));
    let halves: Vec<_> = halves.filter(|(_, half)| !half.is_empty()).collect();
    match halves.is_empty() {
        true => {
            Err(Error::FailedPrecondition("a shard with only one hash slot cannot be split".into()))
        }
        false => Ok(halves),
    }
}

/// Merges every second shard into the one before it, or a single shard into a neighbour.
pub(crate) fn merges(holders: &[(ShardId, Slots)], only: Option<ShardId>) -> Result<Vec<SlotMove>> {
    let merge = |(from, slots): (ShardId, Slots), to| SlotMove { slots, from, to };
    let merges: Vec<_> = match only {
        None => holders.as_chunks().0.iter().map(|[into, from]| merge(*from, into.0)).collect(),
        Some(only) => {
            let at = holders.iter().position(|(id, _)| *id == only);
            let at = at.ok_or_else(|| has_no_slots(only))?;
            let into = if at == 0 { holders.get(1) } else { holders.get(at - 1) };
            into.map(|(into, _)| merge(holders[at], *into)).into_iter().collect()
        }
    };
    match merges.is_empty() {
        true => Err(Error::FailedPrecondition(
            "there is nothing to merge: only one shard owns hash slots".into(),
        )),
        false => Ok(merges),
    }
}

/// A shard without slots that can take some: one that gave its own away, or a new one.
pub(crate) fn spare(snapshot: &Snapshot, map: &SlotMap, founded: u32) -> ShardId {
    let is_busy = |id: ShardId| snapshot.moves.iter().any(|m| m.from == id || m.to == id);
    let is_spare = |id: &ShardId| map.slots(*id).is_empty() && !is_busy(*id);
    let count = snapshot.added.last_key_value().map_or(founded, |(last, _)| last.0);
    (1..=count).map(ShardId).find(is_spare).unwrap_or(ShardId(count + 1))
}

/// Checks that no shard needs a node. `replicas` lists the nodes that may have a replica of each shard.
///
/// # Errors
/// `UNAVAILABLE` if a shard has no leader to ask, `FAILED_PRECONDITION` if a shard needs the node.
pub(crate) fn check_unneeded(
    node: u64,
    statuses: &Statuses,
    replicas: &BTreeMap<ShardId, Vec<u64>>,
) -> Result<()> {
    let leaders = leaders(statuses);
    let mut unled = replicas.iter().filter(|(id, _)| !leaders.contains_key(id));
    if let Some((id, _)) = unled.find(|(_, nodes)| nodes.contains(&node)) {
        return Err(Error::unavailable(format!(
            "shard {id} has no leader now, and may need the data of node {node}"
        )));
    }
    // The shard needs the node's vote until it has moved.
    match leaders.iter().find(|(_, (_, status))| status.voters.contains(&node)) {
        Some((id, _)) => Err(Error::FailedPrecondition(format!(
            "node {node} has a replica of shard {id}: drain the node first, and wait until it has no replicas"
        ))),
        None => Ok(()),
    }
}

/// A shard whose replicas are all lost, according to the operator.
#[derive(Debug)]
pub(crate) struct OrphanedShard<'a> {
    pub(crate) shard: ShardId,
    /// The nodes that may have a replica.
    pub(crate) replicas: Vec<u64>,
    /// The nodes that the operator declared permanently lost.
    pub(crate) lost: BTreeSet<u64>,
    pub(crate) statuses: &'a Statuses,
    /// The state of each node.
    pub(crate) states: BTreeMap<u64, MemberState>,
}

impl OrphanedShard<'_> {
    /// The nodes that will recreate the shard, empty. `is_reachable` is true for nodes that answer, even if
    /// they are about to stop.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if a node may still have the shard's data, or if no node can take the shard.
    pub(crate) fn successors(&self, is_reachable: impl Fn(u64) -> bool) -> Result<Vec<u64>> {
        let Self { shard, replicas, lost, statuses, states } = self;
        let refuse = |what: String| Err(Error::FailedPrecondition(what));
        let committed = |node: &u64| {
            let status = statuses.get(node)?.iter().find(|s| s.shard == *shard);
            status.map(|status| status.committed)
        };
        // A new replica that never received anything holds no data.
        if let Some(node) = statuses.keys().find(|node| committed(node).is_some_and(|n| n > 0)) {
            return refuse(format!(
                "node {node} still has a replica of shard {shard}: its data is not lost"
            ));
        }
        let away = replicas.iter().copied().filter(|node| !statuses.contains_key(node));
        let away: BTreeSet<u64> = away.collect();
        let stays = |node: &u64| is_reachable(*node) || states.get(node) == Some(&MemberState::Up);
        if let Some(node) = away.iter().copied().find(stays) {
            return refuse(format!(
                "node {node} may have a replica of shard {shard}: start it again. If it can never return, \
                 drain it first"
            ));
        }
        if away.is_empty() {
            return refuse(format!("shard {shard} was recreated already, or will be in a moment"));
        }
        if away != *lost {
            return refuse(format!(
                "nodes {away:?} may have a replica of shard {shard}, but --lost names {lost:?}. If one of \
                 them can return, the data is not lost"
            ));
        }
        let fit = statuses.iter().filter(|(node, all)| {
            let can_write = all.iter().all(|s| s.can_write);
            states.get(node) == Some(&MemberState::Up) && can_write && committed(node).is_none()
        });
        let mut fit: Vec<(usize, u64)> = fit.map(|(node, all)| (all.len(), *node)).collect();
        fit.sort_unstable();
        // An even number of replicas tolerates no more failures than one fewer.
        let count = if fit.len() < REPLICAS { 1 } else { REPLICAS };
        let nodes: Vec<u64> = fit.into_iter().take(count).map(|(_, node)| node).collect();
        match nodes.is_empty() {
            true => refuse("no node can take the shard: add a node".into()),
            false => Ok(nodes),
        }
    }
}

#[cfg(test)]
mod tests {
    use everspan_shard::ReplicaStatus;

    use super::*;

    fn slots(start: u16, end: u16) -> Slots {
        Slots { start, end }
    }

    #[test]
    fn shards_split_in_halves_and_merge_with_neighbours() {
        let [one, two, three] = [1, 2, 3].map(ShardId);
        let holders = [(two, slots(0, 5)), (one, slots(5, 6)), (three, slots(6, 10))];
        assert_eq!(halves(&holders, None), Ok(vec![(two, slots(3, 5)), (three, slots(8, 10))]));
        assert_eq!(halves(&holders, Some(three)), Ok(vec![(three, slots(8, 10))]));
        assert!(matches!(halves(&holders, Some(one)), Err(Error::FailedPrecondition(_))));
        assert!(matches!(halves(&holders, Some(ShardId(4))), Err(Error::NotFound(_))));
        let merge = |from: usize, to| {
            let (from, slots) = holders[from];
            Ok(vec![SlotMove { slots, from, to }])
        };
        assert_eq!(merges(&holders, None), merge(1, two));
        assert_eq!(merges(&holders, Some(two)), merge(0, one));
        assert_eq!(merges(&holders, Some(three)), merge(2, one));
        assert!(matches!(merges(&holders[..1], None), Err(Error::FailedPrecondition(_))));
        assert!(matches!(merges(&holders, Some(ShardId(4))), Err(Error::NotFound(_))));
    }

    #[test]
    fn split_reuses_an_empty_shard_before_creating_a_new_one() {
        let mut map = SlotMap::initial(2);
        let mut snapshot = Snapshot::default();
        assert_eq!(spare(&snapshot, &map, 2), ShardId(3));
        let slots = map.slots(ShardId(2));
        map.give(SlotMove { slots, from: ShardId(2), to: ShardId(1) }).expect("it has them");
        assert_eq!(spare(&snapshot, &map, 2), ShardId(2));
        snapshot.moves.push(SlotMove { slots, from: ShardId(1), to: ShardId(2) });
        snapshot.added.insert(ShardId(3), vec![1]);
        assert_eq!(spare(&snapshot, &map, 2), ShardId(3));
    }

    fn status(shard: u32, leader: u64, voters: &[u64], committed: u64) -> ReplicaStatus {
        ReplicaStatus {
            shard: ShardId(shard),
            leader,
            term: 1,
            committed,
            voters: voters.iter().copied().collect(),
            learners: BTreeSet::new(),
            is_settled: true,
            caught_up: BTreeSet::new(),
            can_write: true,
            is_damaged: false,
            slots: None,
            details: everspan_shard::ReplicaDetails::default(),
        }
    }

    #[test]
    fn node_cannot_be_removed_while_it_may_hold_a_replica() {
        let replicas = [(ShardId(1), vec![1, 2, 3]), (ShardId(2), vec![2, 3, 4])].into();
        let led = [(2, vec![status(1, 2, &[1, 2, 3], 9), status(2, 2, &[2, 3], 9)])];
        let check = |node, led: &Statuses| check_unneeded(node, led, &replicas);
        assert!(matches!(check(1, &led.clone().into()), Err(Error::FailedPrecondition(_))));
        assert_eq!(check(4, &led.into()), Ok(()), "the shard moved away from it");
        let unled = [(2, vec![status(1, 2, &[2, 3], 9), status(2, 0, &[2, 3], 9)])].into();
        assert_eq!(check(1, &unled), Ok(()));
        assert!(matches!(check(4, &unled), Err(Error::Unavailable(_))));
    }

    #[test]
    fn shard_is_recreated_only_if_no_node_can_still_have_its_data() {
        use MemberState::{Draining, Up};
        let statuses: Statuses = [(4, vec![]), (5, vec![status(2, 5, &[5], 9)])].into();
        let orphaned = |lost: &[u64], states: [MemberState; 5], statuses| OrphanedShard {
            shard: ShardId(1),
            replicas: vec![1, 2, 3],
            lost: lost.iter().copied().collect(),
            statuses,
            states: (1..).zip(states).collect(),
        };
        let drained = [Draining, Draining, Draining, Up, Up];
        let refused = |orphaned: &OrphanedShard<'_>, reachable: u64| match orphaned
            .successors(|n| n == reachable)
        {
            Err(Error::FailedPrecondition(what)) => what,
            other => panic!("{other:?}"),
        };
        let all = &[1, 2, 3][..];
        assert_eq!(
            orphaned(all, drained, &statuses).successors(|_| false),
            Ok(vec![4]),
            "two are too few"
        );
        let one_is_up = [Draining, Up, Draining, Up, Up];
        assert!(refused(&orphaned(all, one_is_up, &statuses), 0).contains("node 2 may have"));
        assert!(refused(&orphaned(all, drained, &statuses), 3).contains("node 3 may have"));
        assert!(refused(&orphaned(&[1, 2], drained, &statuses), 0).contains("--lost names {1, 2}"));
        let has_it = [(4, vec![status(1, 0, &[1, 2, 3], 7)])].into();
        assert!(refused(&orphaned(all, drained, &has_it), 0).contains("its data is not lost"));
        let full = ReplicaStatus { can_write: false, ..status(2, 4, &[4], 1) };
        let full = [(4, vec![full])].into();
        assert!(refused(&orphaned(all, drained, &full), 0).contains("add a node"));
    }
}
