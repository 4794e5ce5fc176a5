//! Which shard owns which hash slots: the maps for the whole cluster, and each shard's own record.

use std::sync::Arc;

use everspan_types::{
    EnvelopeError, NamespaceId, Result, RunId, SLOTS, ShardId, SlotMap, Slots, decode, encode, slot,
};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;
/// Most shards that a cluster can have. Each owns at least one slot, unless it gave its slots away.
pub const SHARDS_MAX: u32 = SLOTS;
/// Most reports of new owners of hash slots that a node keeps until the metadata Raft group's map includes them.
const HINTS_MAX: usize = 64;

/// This node's view of which shard owns which hash slots. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct ShardMap {
    pub(crate) founded: Arc<SlotMap>,
    known: Arc<RwLock<HintedMap>>,
}

#[derive(Debug)]
struct HintedMap {
    /// The latest map of hash slots to shards from the metadata Raft group.
    map: Arc<SlotMap>,
    /// Owners of hash slots that shards have reported since `map` was received, latest last.
    hints: Vec<(Slots, ShardId)>,
}

impl ShardMap {
    /// The initial map of a cluster that was created with `shards` shards.
    #[must_use]
    pub fn initial(shards: u32) -> Self {
        let founded = Arc::new(SlotMap::initial(shards));
        let known = HintedMap { map: founded.clone(), hints: Vec::new() };
        Self { founded, known: Arc::new(RwLock::new(known)) }
    }

    /// The hash slots that a shard owned when the cluster was created.
    #[must_use]
    pub fn initial_slots(&self, shard: ShardId) -> Slots {
        self.founded.slots(shard)
    }

    /// The shard that owns a workflow ID, as far as this node knows.
    #[must_use]
    pub fn of(&self, namespace: NamespaceId, workflow_id: &str) -> ShardId {
        let slot = slot(namespace, workflow_id);
        let known = self.known.read();
        let hint = known.hints.iter().rev().find(|(slots, _)| slots.has(slot));
        hint.map_or_else(|| known.map.of(slot), |(_, shard)| *shard)
    }

    /// The latest map of hash slots to shards from the metadata Raft group.
    #[must_use]
    pub fn latest(&self) -> Arc<SlotMap> {
        self.known.read().map.clone()
    }

    /// Sets the map of hash slots to shards from the metadata Raft group. An older map is ignored.
    pub fn set(&self, map: &SlotMap) {
        let mut known = self.known.write();
        if map.version > known.map.version {
            *known = HintedMap { map: Arc::new(map.clone()), hints: Vec::new() };
        }
    }

    /// Sets the map of hash slots to shards from the metadata Raft group, even if it is older than the current one.
    pub(crate) fn replace(&self, map: &SlotMap) {
        let mut known = self.known.write();
        if *map != *known.map {
            *known = HintedMap { map: Arc::new(map.clone()), hints: Vec::new() };
        }
    }

    /// Records another shard's report that `shard` owns `slots`.
    pub fn learn(&self, slots: Slots, shard: ShardId) {
        let mut known = self.known.write();
        known.hints.retain(|(old, _)| !slots.has_all(*old));
        if known.hints.len() >= HINTS_MAX {
            known.hints.remove(0);
        }
        known.hints.push((slots, shard));
    }
}

/// The stored record of the hash slots that a shard owns. This record decides ownership; maps only help to find the
/// shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SlotRecord {
    /// The range of hash slots that the shard owns.
    pub slots: Slots,
    /// The transfer of hash slots to another shard that is in progress, if any. The shard no longer owns those slots.
    pub giving: Option<SlotTransfer>,
    /// Hash slots that the shard has transferred, each range with the shard that received it, latest last.
    pub(crate) given: Vec<(Slots, ShardId)>,
}

/// A transfer of hash slots to another shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SlotTransfer {
    pub slots: Slots,
    /// The receiving shard.
    pub to: ShardId,
    /// The runs of the moving hash slots that still have rows on this shard.
    pub(crate) runs: Vec<RunId>,
    /// Sequence of the message that completes the transfer, once sent.
    pub(crate) last: Option<u64>,
}

impl SlotRecord {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }
    pub(crate) fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }

    /// Records that hash slots were given to a shard.
    pub(crate) fn record_given(&mut self, slots: Slots, to: ShardId) {
        self.given.retain(|(old, _)| !slots.has_all(*old));
        self.given.push((slots, to));
        // Merges adjacent ranges that went to the same shard.
        while let [.., (before, first), (last, second)] = self.given.as_slice()
            && first == second
            && let Some(both) = before.with(*last)
        {
            let to = *first;
            self.given.truncate(self.given.len() - 2);
            self.given.push((both, to));
        }
    }
}

/// The owner of a workflow ID, from this shard's view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    Owned,
    /// The workflow ID's hash slot is moving to another shard. Callers wait.
    Leaving,
    /// Another shard owns the workflow ID's hash slot.
    Elsewhere(Slots, ShardId),
}

/// The map of hash slots to shards by which a shard routes its outgoing messages. All leaders of the shard use the same
/// one. So messages between two executions take one path at a time, and none overtakes another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct PostingMap {
    pub(crate) map: SlotMap,
    /// Hash slots whose messages still go to an old shard: the slots, that shard, and the last sequence sent before the
    /// map changed.
    pub(crate) draining: Vec<(Slots, ShardId, u64)>,
}

impl PostingMap {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }
    pub(crate) fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }

    pub(crate) fn new(map: SlotMap) -> Self {
        Self { map, draining: Vec::new() }
    }

    pub(crate) fn receiver(&self, slot: u16) -> ShardId {
        let draining = self.draining.iter().find(|(slots, ..)| slots.has(slot));
        draining.map_or_else(|| self.map.of(slot), |(_, receiver, _)| *receiver)
    }

    /// True if some messages are still routed through `receiver`, which no longer owns the hash slots of their targets.
    pub(crate) fn routes_through(&self, receiver: ShardId) -> bool {
        self.draining.iter().any(|(_, old, _)| *old == receiver)
    }

    /// Switches to a newer map of hash slots. Messages for slots whose owner changes keep going to the old shard until
    /// all messages up to sequence number `sent` have arrived.
    pub(crate) fn follow(&mut self, map: &SlotMap, sent: u64) {
        let mut draining: Vec<(Slots, ShardId, u64)> = Vec::new();
        for slot in Slots::ALL.start..Slots::ALL.end {
            let receiver = self.receiver(slot);
            if receiver == map.of(slot) {
                continue;
            }
            match draining.last_mut() {
                Some((slots, last, _)) if *last == receiver && slots.end == slot => slots.end += 1,
                _ => draining.push((Slots::one(slot), receiver, sent)),
            }
        }
        *self = Self { map: map.clone(), draining };
    }
}

#[cfg(test)]
mod tests {
    use everspan_types::SlotMove;

    use super::*;

    fn slots(start: u16, end: u16) -> Slots {
        Slots { start, end }
    }

    #[test]
    fn adjacent_slot_ranges_given_to_one_shard_are_merged() {
        let mut slot_record = SlotRecord { slots: slots(0, 50), ..SlotRecord::default() };
        for (start, end) in [(90, 100), (70, 90), (50, 70)] {
            slot_record.record_given(slots(start, end), ShardId(2));
        }
        assert_eq!(slot_record.given, [(slots(50, 100), ShardId(2))]);
        // The slots came back, then went to another shard.
        slot_record.record_given(slots(40, 100), ShardId(3));
        assert_eq!(slot_record.given, [(slots(40, 100), ShardId(3))]);
    }

    #[test]
    fn messages_keep_old_route_until_earlier_ones_are_delivered() {
        let order = |start, end, from, to| SlotMove { slots: slots(start, end), from, to };
        let (one, two, three) = (ShardId(1), ShardId(2), ShardId(3));
        let mut map = SlotMap::initial(2);
        let mut posting = PostingMap::new(map.clone());
        map.give(order(4_096, 8_192, one, three)).unwrap();
        posting.follow(&map, 9);
        assert_eq!(posting.draining, [(slots(4_096, 8_192), one, 9)]);
        assert_eq!((posting.receiver(5_000), posting.receiver(4_000)), (one, one));
        // The map changes again before the old path is empty, so the old path stays.
        map.give(order(4_096, 8_192, three, two)).unwrap();
        posting.follow(&map, 12);
        assert_eq!(posting.draining, [(slots(4_096, 8_192), one, 12)]);
        posting.draining.clear();
        assert_eq!(posting.receiver(5_000), two);
        posting.follow(&map, 13);
        assert_eq!(posting.draining, []);
    }

    #[test]
    fn reported_slot_owner_overrides_the_map_until_a_newer_map_arrives() {
        let map = ShardMap::initial(1);
        let namespace = NamespaceId(uuid::Uuid::nil());
        assert_eq!(map.of(namespace, "a"), ShardId(1));
        map.learn(Slots::ALL, ShardId(5));
        assert_eq!(map.of(namespace, "a"), ShardId(5));
        let mut newer = SlotMap::initial(1);
        newer.give(SlotMove { slots: Slots::ALL, from: ShardId(1), to: ShardId(2) }).unwrap();
        map.set(&newer);
        assert_eq!(map.of(namespace, "a"), ShardId(2));
    }
}
