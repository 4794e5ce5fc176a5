//! Counts how often each node has rejoined after losing its log. Only the metadata Raft group assigns these incarnation
//! numbers, so none is used twice.

use std::collections::BTreeMap;

use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId, Time, encode, incarnation::replica_id, wire};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Meta, Snapshot, VERSION};

/// The database key of the counts of how often each node has rejoined after losing its log.
pub(crate) const INCARNATIONS: &[u8] = b"gi";

/// A shard that was added or recreated after the cluster's creation, with the time of its recreation if any.
type LaterShard = (ShardId, Option<Time>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Incarnations {
    /// How often each node has rejoined after losing its log. Nodes that never did are not listed.
    current: BTreeMap<u64, u32>,
    /// For each shard created before a node last rejoined with an empty log: the replica IDs of its initial voters.
    /// Newer shards use the nodes' current IDs.
    first_voters: BTreeMap<LaterShard, Vec<u64>>,
}

impl Snapshot {
    /// How often a node has returned without its log.
    #[must_use]
    pub fn incarnation(&self, node: u64) -> u32 {
        self.incarnations.current.get(&node).copied().unwrap_or(0)
    }

    /// The current replica IDs of the nodes that have rejoined after losing their logs.
    #[must_use]
    pub fn returned_ids(&self) -> Vec<u64> {
        self.incarnations.current.iter().map(|(node, count)| replica_id(*node, *count)).collect()
    }

    /// For each shard that was added or recreated: the replica IDs of its initial voters, which never change.
    #[must_use]
    pub fn first_voters(&self) -> BTreeMap<ShardId, Vec<u64>> {
        self.later_shards().map(|((shard, _), voters)| (shard, voters)).collect()
    }

    fn later_shards(&self) -> impl Iterator<Item = (LaterShard, Vec<u64>)> {
        let added = self.added.iter().filter(|(shard, _)| !self.renewed.contains_key(shard));
        let added = added.map(|(shard, nodes)| ((*shard, None), nodes));
        let renewed = self.renewed.iter().map(|(shard, r)| ((*shard, Some(r.at)), &r.nodes));
        added.chain(renewed).map(|(shard, nodes)| {
            let current = || nodes.iter().map(|n| replica_id(*n, self.incarnation(*n))).collect();
            (shard, self.incarnations.first_voters.get(&shard).cloned().unwrap_or_else(current))
        })
    }
}

impl Meta {
    /// Gives a node that has lost its log its next incarnation number. `dir` is the ID of its new, empty data
    /// directory. The call is idempotent.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the node was removed. `UNAVAILABLE` until the cluster has recorded its protocol.
    pub fn reincarnate(&mut self, node: u64, dir: Uuid, address: &str) -> Result<Batch> {
        let mut next = self.clone();
        let is_repeated = next.snapshot.nodes.remove(&node) == Some(dir);
        // An operator drains a lost node to let a machine at another address replace it. That ends the drain.
        if let Some(member) = next.snapshot.members.get_mut(&node)
            && member.state == crate::MemberState::Draining
            && member.address != address
            && self.snapshot.admits(node)
        {
            member.state = crate::MemberState::Up;
        }
        let mut batch = next.join(node, dir, address, None)?;
        if self.snapshot.protocol < wire::PROTOCOL_OLDEST {
            return Err(Error::unavailable("the cluster is still starting"));
        }
        if !is_repeated {
            let incarnations = &mut next.snapshot.incarnations;
            incarnations.first_voters = self.snapshot.later_shards().collect();
            *incarnations.current.entry(node).or_default() += 1;
            batch.put(INCARNATIONS, encode(VERSION, &*incarnations));
        }
        *self = next;
        Ok(batch)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use everspan_types::golden::RecordKind;

    use super::*;
    use crate::state::members::MemberState;

    fn meta_with_incarnations() -> Meta {
        let mut meta = Meta::default();
        meta.raise_protocol(wire::PROTOCOL_OLDEST);
        meta.snapshot.added.insert(ShardId(5), vec![1, 2]);
        meta
    }

    fn returns(meta: &mut Meta, dir: u128) -> Result<Batch> {
        meta.reincarnate(2, Uuid::from_u128(dir), "two:7253")
    }

    #[test]
    fn node_that_rejoins_after_losing_its_log_never_reuses_an_incarnation_number() {
        assert!(matches!(returns(&mut Meta::default(), 7), Err(Error::Unavailable(_))));
        let mut meta = meta_with_incarnations();
        let given = [7, 7, 8, 7].map(|dir| {
            returns(&mut meta, dir).unwrap();
            meta.snapshot.incarnation(2)
        });
        assert_eq!(given, [1, 1, 2, 3]);
        meta.snapshot.members.get_mut(&2).unwrap().state = MemberState::Removed;
        assert!(matches!(returns(&mut meta, 9), Err(Error::FailedPrecondition(_))));
    }

    #[test]
    fn initial_voter_ids_of_a_shard_do_not_change_when_a_node_rejoins() {
        let mut meta = meta_with_incarnations();
        returns(&mut meta, 7).unwrap();
        meta.snapshot.added.insert(ShardId(6), vec![2]);
        let first =
            BTreeMap::from([(ShardId(5), vec![1, 2]), (ShardId(6), vec![replica_id(2, 1)])]);
        assert_eq!(meta.snapshot.first_voters(), first);
        returns(&mut meta, 8).unwrap();
        assert_eq!(meta.snapshot.first_voters(), first);
        meta.renew(Time::ZERO, 4, ShardId(5), &[1], &[2]).unwrap();
        assert_eq!(meta.snapshot.first_voters()[&ShardId(5)], [replica_id(2, 2)]);
    }

    #[test]
    fn golden_node_incarnations_encoding_is_unchanged() {
        let mut meta = meta_with_incarnations();
        let ops = returns(&mut meta, 7).unwrap().ops.into_iter();
        let rows = ops.map(|(key, value)| (key.to_vec(), value.unwrap().to_vec())).collect();
        let manifest_dir = env!("CARGO_MANIFEST_DIR");
        let kind = RecordKind { manifest_dir, name: "incarnations", version: VERSION };
        kind.check(&meta.snapshot.incarnations, &rows, |rows| {
            let rows: Vec<(Bytes, Bytes)> =
                rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
            Meta::load(&rows).map(|meta| meta.snapshot.incarnations)
        });
    }
}
