//! A Bloom filter of keys that grows as keys are added, within a memory budget.

use std::{
    hash::{DefaultHasher, Hasher},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

/// Fewest keys that a part has room for.
pub(super) const PART_KEYS_MIN: usize = 1 << 13;
/// Bits for each key. A full part has about one false positive in 300.
const KEY_BITS: usize = 14;
/// Bits that a key sets in its block.
const PROBES: u32 = 7;

/// All bits of a key are in one block, which is a line of the processor's cache.
type FilterBlock = [u64; 8];

/// The memory that the key filters of a node share. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct FilterBudget {
    bytes_max: usize,
    bytes: Arc<AtomicUsize>,
}

impl FilterBudget {
    /// A filter that gets no more memory has more false positives, each of which costs a read.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, bytes: Arc::default() }
    }

    /// The memory that filters use now, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// True if a part for this many keys fits.
    pub(super) fn has_room_for(&self, keys: usize) -> bool {
        self.bytes().saturating_add(part_bytes(keys)) <= self.bytes_max
    }

    fn take(&self, bytes: usize) -> bool {
        let add = |used: usize| used.checked_add(bytes).filter(|sum| *sum <= self.bytes_max);
        self.bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }
}

/// A Bloom filter in parts. It has no false negatives, and few false positives.
#[derive(Debug)]
pub(super) struct KeyFilter {
    budget: FilterBudget,
    parts: Vec<FilterPart>,
    /// The keys that the first part should have room for.
    expected_keys: usize,
    /// The keys that were added, and that all parts have room for.
    len: usize,
    capacity: usize,
    /// A key was added while the budget allowed no part at all.
    is_useless: bool,
}

#[derive(Debug)]
struct FilterPart {
    blocks: Vec<FilterBlock>,
}

fn part_bytes(keys: usize) -> usize {
    (keys * KEY_BITS).div_ceil(512) * size_of::<FilterBlock>()
}

impl KeyFilter {
    pub(super) fn new(budget: FilterBudget, expected_keys: usize) -> Self {
        Self { budget, parts: Vec::new(), expected_keys, len: 0, capacity: 0, is_useless: false }
    }

    /// The number of keys that were added. A key that is added again may count twice.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// True for every key that was added, and for few others.
    pub(super) fn may_have(&self, key: &[u8]) -> bool {
        self.may_have_hash(hash(key))
    }

    fn may_have_hash(&self, hash: u64) -> bool {
        self.is_useless || self.parts.iter().any(|part| part.may_have(hash))
    }

    pub(super) fn add(&mut self, key: &[u8]) {
        let hash = hash(key);
        // In an overfull filter, most positives are false.
        if self.len < self.capacity && self.may_have_hash(hash) {
            return;
        }
        if self.len >= self.capacity {
            self.grow();
        }
        self.len += 1;
        match self.parts.last_mut() {
            Some(part) => part.add(hash),
            None => self.is_useless = true,
        }
    }

    /// Doubles the room, or adds what the budget allows. Each part slows lookups, so it adds no small one.
    fn grow(&mut self) {
        let desired = if self.parts.is_empty() { self.expected_keys } else { self.len };
        let sizes = [desired, desired / 2, desired / 4].map(|keys| keys.max(PART_KEYS_MIN));
        if let Some(keys) = sizes.into_iter().find(|keys| self.budget.take(part_bytes(*keys))) {
            let blocks = vec![[0; 8]; part_bytes(keys) / size_of::<FilterBlock>()];
            self.parts.push(FilterPart { blocks });
            self.capacity = self.len + keys;
        }
    }
}

impl Drop for KeyFilter {
    fn drop(&mut self) {
        let bytes = self.parts.iter().map(|part| size_of_val(&part.blocks[..])).sum();
        self.budget.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl FilterPart {
    /// The block of a hash: its upper half decides.
    fn block_of(&self, hash: u64) -> usize {
        (((hash >> 32) * self.blocks.len() as u64) >> 32) as usize
    }

    fn may_have(&self, hash: u64) -> bool {
        let block = &self.blocks[self.block_of(hash)];
        bits(hash).all(|(word, bit)| block[word] & bit != 0)
    }

    fn add(&mut self, hash: u64) {
        let at = self.block_of(hash);
        bits(hash).for_each(|(word, bit)| self.blocks[at][word] |= bit);
    }
}

/// The bits of a hash within its block: the word of each, and its mask.
fn bits(hash: u64) -> impl Iterator<Item = (usize, u64)> {
    let mixed = hash.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (0..PROBES).map(move |n| {
        let bit = (mixed >> (9 * n)) & 511;
        ((bit >> 6) as usize, 1 << (bit & 63))
    })
}

/// The same in every process, so that the simulator's seeds repeat.
fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: usize) -> Vec<u8> {
        format!("workflow-{n}").into_bytes()
    }

    #[test]
    fn filter_has_every_added_key_and_few_false_positives() {
        let mut filter = KeyFilter::new(FilterBudget::new(usize::MAX), 0);
        let count = PART_KEYS_MIN * 7;
        assert!(!filter.may_have(&key(0)));
        (0..count).for_each(|n| filter.add(&key(n)));
        assert!((0..count).all(|n| filter.may_have(&key(n))));
        let others = (count..2 * count).filter(|n| filter.may_have(&key(*n))).count();
        assert!(others < count / 50, "{others} of {count}");
    }

    #[test]
    fn filters_stay_within_their_budget_without_false_negatives() {
        let bytes_max = part_bytes(PART_KEYS_MIN) * 3;
        let (budget, count) = (FilterBudget::new(bytes_max), PART_KEYS_MIN * 5);
        let mut filters = [(); 2].map(|()| KeyFilter::new(budget.clone(), 0));
        for filter in &mut filters {
            (0..count).for_each(|n| filter.add(&key(n)));
            assert!((0..count).all(|n| filter.may_have(&key(n))));
            assert_eq!(budget.bytes(), bytes_max);
        }
        drop(filters);
        assert_eq!(budget.bytes(), 0);
    }
}
