//! Ranges of slots, and the shard that owns each slot.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::{SLOTS, ShardId, Time};

/// A range of slots.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Slots {
    pub start: u16,
    /// The first slot after the range.
    pub end: u16,
}

#[allow(clippy::cast_possible_truncation, reason = "there are 16,384")]
const ALL: u16 = SLOTS as u16;

impl Slots {
    /// All slots.
    pub const ALL: Slots = Slots { start: 0, end: ALL };

    /// A range of one slot.
    #[must_use]
    pub fn one(slot: u16) -> Self {
        Self { start: slot, end: slot + 1 }
    }

    /// True if the range has no slots.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.start >= self.end
    }

    /// The number of slots.
    #[must_use]
    pub fn len(self) -> u16 {
        self.end.saturating_sub(self.start)
    }

    /// True if the range contains a slot.
    #[must_use]
    pub fn has(self, slot: u16) -> bool {
        (self.start..self.end).contains(&slot)
    }

    /// True if the range contains another.
    #[must_use]
    pub fn has_all(self, other: Slots) -> bool {
        other.is_empty() || (self.start <= other.start && other.end <= self.end)
    }

    /// The slots that are also in another range.
    #[must_use]
    pub fn intersection(self, other: Slots) -> Slots {
        let (start, end) = (self.start.max(other.start), self.end.min(other.end));
        if start < end { Slots { start, end } } else { Slots::default() }
    }

    /// This range and another as one, if they are adjacent.
    #[must_use]
    pub fn with(self, other: Slots) -> Option<Slots> {
        match (self.is_empty(), other.is_empty()) {
            (true, _) => Some(other),
            (_, true) => Some(self),
            _ if self.end == other.start => Some(Slots { start: self.start, end: other.end }),
            _ if other.end == self.start => Some(Slots { start: other.start, end: self.end }),
            _ => None,
        }
    }

    /// This range without another, if that is at one of its ends.
    #[must_use]
    pub fn without(self, other: Slots) -> Option<Slots> {
        if other.is_empty() {
            return Some(self);
        }
        let left = match (self.start == other.start, self.end == other.end) {
            (true, true) => return Some(Slots::default()),
            (true, false) => Slots { start: other.end, end: self.end },
            (false, true) => Slots { start: self.start, end: other.start },
            (false, false) => return None,
        };
        (self.has_all(other) && !left.is_empty()).then_some(left)
    }

    /// True if these ranges contain every slot exactly once.
    #[must_use]
    pub fn are_all(slots: impl IntoIterator<Item = Slots>) -> bool {
        let mut slots: Vec<Slots> = slots.into_iter().filter(|s| !s.is_empty()).collect();
        slots.sort_unstable();
        let mut next = 0;
        slots.iter().all(|s| std::mem::replace(&mut next, s.end) == s.start) && next == ALL
    }
}

impl fmt::Display for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("none");
        }
        write!(f, "{}-{}", self.start, self.end - 1)
    }
}

/// An order to move slots from one shard to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotMove {
    /// The slots to move. The shard moves those that it still owns.
    pub slots: Slots,
    pub from: ShardId,
    pub to: ShardId,
}

/// A shard that started again empty, after all of its replicas were lost for good.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The nodes that start it.
    pub nodes: Vec<u64>,
    /// Time of the decision. The shard's log and messages count on from it, so everything from its earlier
    /// life is older.
    pub at: Time,
    /// The slots that it owns.
    pub slots: Slots,
    /// The slots of the other shards.
    pub others: Vec<(Slots, ShardId)>,
}

impl Renewal {
    /// Index and term at which its log starts.
    #[must_use]
    pub fn log(&self) -> (u64, u64) {
        (self.at.as_nanos() / 1_000, self.at.as_nanos() / 1_000_000_000)
    }
}

/// The owner of every slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotMap {
    /// Number of changes so far.
    pub version: u64,
    /// All slots, in order.
    parts: Vec<OwnedSlots>,
}

/// A range of slots with its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OwnedSlots {
    slots: Slots,
    shard: ShardId,
    /// The previous owner.
    before: Option<ShardId>,
}

/// Why a shard cannot give slots to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SlotMoveError {
    #[error("shard {from} has slots {owned}, not {slots}")]
    NotOwned { from: ShardId, owned: Slots, slots: Slots },
    #[error("hash slots {slots} are not adjacent to those of shard {to}")]
    NotAdjacent { slots: Slots, to: ShardId },
}

impl SlotMap {
    /// The map of a new cluster with this many shards: even ranges, in order.
    #[must_use]
    pub fn initial(shards: u32) -> Self {
        let shards = shards.clamp(1, SLOTS);
        let bound = |n: u32| u16::try_from((n * SLOTS).div_ceil(shards)).unwrap_or(ALL);
        let part = |n: u32| OwnedSlots {
            slots: Slots { start: bound(n), end: bound(n + 1) },
            shard: ShardId(n + 1),
            before: None,
        };
        Self { version: 0, parts: (0..shards).map(part).collect() }
    }

    fn part(&self, slot: u16) -> Option<&OwnedSlots> {
        let n = self.parts.partition_point(|part| part.slots.end <= slot);
        self.parts.get(n).filter(|part| part.slots.has(slot))
    }

    /// The shard that owns a slot.
    #[must_use]
    pub fn of(&self, slot: u16) -> ShardId {
        self.part(slot).map_or(ShardId(1), |part| part.shard)
    }

    /// The previous owner of a slot; `None` if the slot never moved.
    #[must_use]
    pub fn before(&self, slot: u16) -> Option<ShardId> {
        self.part(slot)?.before
    }

    /// The slots of a shard. They are always one range; if not, the result is empty.
    #[must_use]
    pub fn slots(&self, shard: ShardId) -> Slots {
        let own = self.parts.iter().filter(|part| part.shard == shard);
        let all = own.map(|part| part.slots);
        all.reduce(|all, more| all.with(more).unwrap_or_default()).unwrap_or_default()
    }

    /// The slots of every shard that owns any.
    #[must_use]
    pub fn by_shard(&self) -> BTreeMap<ShardId, Slots> {
        let mut all: BTreeMap<ShardId, Slots> = BTreeMap::new();
        for part in &self.parts {
            let slots = all.entry(part.shard).or_default();
            *slots = slots.with(part.slots).unwrap_or_default();
        }
        all
    }

    /// Moves slots from one shard to another.
    ///
    /// # Errors
    /// If the first shard does not own them all, or either shard's slots would not be one range afterwards.
    pub fn give(&mut self, order: SlotMove) -> Result<(), SlotMoveError> {
        let SlotMove { slots, from, to } = order;
        let owned = self.slots(from);
        if slots.is_empty() || from == to || !owned.has_all(slots) {
            return Err(SlotMoveError::NotOwned { from, owned, slots });
        }
        if owned.without(slots).is_none() || self.slots(to).with(slots).is_none() {
            return Err(SlotMoveError::NotAdjacent { slots, to });
        }
        let mut parts = Vec::with_capacity(self.parts.len() + 2);
        for part in &self.parts {
            let given = part.slots.intersection(slots);
            if given.is_empty() {
                parts.push(*part);
                continue;
            }
            let first = Slots { start: part.slots.start, end: given.start };
            let last = Slots { start: given.end, end: part.slots.end };
            let given = OwnedSlots { slots: given, shard: to, before: Some(from) };
            let sides =
                [OwnedSlots { slots: first, ..*part }, given, OwnedSlots { slots: last, ..*part }];
            parts.extend(sides.into_iter().filter(|part| !part.slots.is_empty()));
        }
        // Merge neighbours with the same owners.
        parts.dedup_by(|next, part| {
            let is_alike = (next.shard, next.before) == (part.shard, part.before);
            if is_alike {
                part.slots.end = next.slots.end;
            }
            is_alike
        });
        self.parts = parts;
        self.version += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(start: u16, end: u16) -> Slots {
        Slots { start, end }
    }

    #[test]
    fn initial_shards_cover_all_slots_in_order() {
        for count in [1, 3, 4, 7, 32, 500] {
            let map = SlotMap::initial(count);
            assert!(Slots::are_all((1..=count).map(|n| map.slots(ShardId(n)))), "{count}");
            for slot in (0..ALL).step_by(13) {
                // The formula of earlier releases, which data directories depend on.
                let before = u32::from(slot) * count / SLOTS + 1;
                assert_eq!(map.of(slot), ShardId(before), "{slot} of {count}");
            }
        }
    }

    fn order((start, end): (u16, u16), from: ShardId, to: ShardId) -> SlotMove {
        SlotMove { slots: slots(start, end), from, to }
    }

    #[test]
    fn slots_move_only_from_range_edge_to_adjacent_shard() {
        let mut map = SlotMap::initial(2);
        let (one, two, three) = (ShardId(1), ShardId(2), ShardId(3));
        assert!(map.give(order((0, 10), two, three)).is_err(), "not its own");
        assert!(map.give(order((10, 20), one, three)).is_err(), "from the middle");
        assert!(map.give(order((0, 10), one, two)).is_err(), "not next to it");
        assert_eq!(map.version, 0);
        map.give(order((4_096, 8_192), one, three)).unwrap();
        assert_eq!((map.slots(one), map.slots(three)), (slots(0, 4_096), slots(4_096, 8_192)));
        assert_eq!((map.of(4_095), map.of(4_096), map.before(4_096)), (one, three, Some(one)));
        map.give(order((4_096, 8_192), three, one)).unwrap();
        assert_eq!((map.slots(one), map.slots(three)), (slots(0, 8_192), Slots::default()));
        assert_eq!((map.before(0), map.before(5_000), map.version), (None, Some(three), 2));
    }

    #[test]
    fn slot_coverage_check_detects_gaps_and_overlaps() {
        assert!(Slots::are_all([slots(10, ALL), Slots::default(), slots(0, 10)]));
        assert!(!Slots::are_all([slots(0, 10), slots(11, ALL)]));
        assert!(!Slots::are_all([slots(0, 10), slots(9, ALL)]));
        assert!(!Slots::are_all([slots(0, 10)]));
        assert_eq!(slots(5, 9).to_string(), "5-8");
    }
}
