//! A map that records which entries changed since the last write. It finds the earliest deadlines and the
//! unfinished entries, and can undo changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, Deref, DerefMut},
};

use everspan_types::{Time, encode};
use serde::Serialize;

use super::{Row, VERSION, deadlines::Deadlines, rows::row_key};

/// A value that is stored in a database row of its own, and tracks whether it has changed. The row exists only while
/// the value differs from the default.
#[derive(Clone, Debug, Default)]
pub struct TrackedValue<T> {
    value: T,
    is_touched: bool,
    has_row: bool,
}

impl<T: PartialEq> PartialEq for TrackedValue<T> {
    /// Compares only the values.
    fn eq(&self, other: &Self) -> bool {
        self.value == other.value
    }
}

impl<T> Deref for TrackedValue<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for TrackedValue<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.is_touched = true;
        &mut self.value
    }
}

impl<T: Default + PartialEq + Serialize> TrackedValue<T> {
    /// Sets the value that was read from the database.
    pub fn load(&mut self, value: T) {
        *self = Self { value, is_touched: false, has_row: true };
    }

    /// Appends the value's database row to `rows` if the value may have changed since the last write.
    pub fn take_changed(&mut self, kind: u8, rows: &mut Vec<Row>) {
        if !std::mem::take(&mut self.is_touched) {
            return;
        }
        let had_row = std::mem::replace(&mut self.has_row, self.value != T::default());
        if self.has_row || had_row {
            rows.push((vec![kind], self.has_row.then(|| encode(VERSION, &self.value))));
        }
    }
}

/// An entry of a [`Tracked`] map.
pub trait Entry: Clone + Serialize {
    /// Encodes the entry as the value of its row.
    fn to_row(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// The entry's next deadline, if it has one.
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// True if the entry is still in progress. Only maps that also keep finished entries need it.
    fn is_unfinished(&self) -> bool {
        false
    }

    /// The size that the entry adds to [`State::bytes`](super::State::bytes).
    fn bytes(&self) -> usize {
        0
    }
}

/// An ordered map that tracks which keys changed since the last write.
#[derive(Clone, Debug)]
pub struct Tracked<K, V> {
    /// The entries. The values are boxed, since a `BTreeMap` node allocates space for eleven entries at once, and most
    /// runs have one or none.
    entries: BTreeMap<K, Box<V>>,
    /// Change tracking and indexes. None while the map is empty and unchanged, as most maps of a run always are.
    index: Option<Box<EntryIndex<K, V>>>,
    has_savepoint: bool,
}

/// The change tracking and the indexes of a [`Tracked`] map.
#[derive(Clone, Debug)]
struct EntryIndex<K, V> {
    /// The keys that changed since the last write, each with whether it has a stored row. An entry that was added and
    /// removed since then has none.
    touched: BTreeMap<K, bool>,
    /// Deadlines of the entries that have not changed since the last write.
    deadlines: Deadlines<K>,
    /// Keys of the entries that were unfinished at the last write.
    unfinished: BTreeSet<K>,
    /// Sum of the sizes of the entries that have not changed since the last write.
    bytes: usize,
    /// The entries that changed since the savepoint, as they were then.
    saved: BTreeMap<K, SavedEntry<V>>,
}

#[derive(Clone, Debug)]
struct SavedEntry<V> {
    value: Option<Box<V>>,
    was_touched: bool,
}

impl<K, V> Default for Tracked<K, V> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), index: None, has_savepoint: false }
    }
}

impl<K, V> Default for EntryIndex<K, V> {
    fn default() -> Self {
        Self {
            touched: BTreeMap::new(),
            deadlines: Deadlines::default(),
            unfinished: BTreeSet::new(),
            bytes: 0,
            saved: BTreeMap::new(),
        }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for Tracked<K, V> {
    /// Compares only the contents.
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

impl<K: Ord + Clone, V: Entry> Tracked<K, V> {
    /// The entry under `key`.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: std::borrow::Borrow<Q>,
    {
        self.entries.get(key).map(Box::as_ref)
    }

    /// Marks an entry as changed. Call it before the change.
    fn touch(&mut self, key: &K) {
        let index = self.index.get_or_insert_default();
        let was_touched = index.touched.contains_key(key);
        if self.has_savepoint && !index.saved.contains_key(key) {
            let value = self.entries.get(key).cloned();
            index.saved.insert(key.clone(), SavedEntry { value, was_touched });
        }
        if !was_touched {
            // All untouched entries have rows.
            let entry = self.entries.get(key).map(Box::as_ref);
            index.touched.insert(key.clone(), entry.is_some());
            index.bytes -= entry.map_or(0, Entry::bytes);
        }
    }

    /// Returns a mutable reference to the entry under `key`, and marks it as changed.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        if self.entries.contains_key(key) {
            self.touch(key);
        }
        self.entries.get_mut(key).map(Box::as_mut)
    }

    /// Adds or replaces an entry.
    pub fn insert(&mut self, key: K, value: V) {
        self.touch(&key);
        self.entries.insert(key, Box::new(value));
    }

    /// Inserts all entries of another map.
    pub(crate) fn insert_all(&mut self, other: &Self) {
        other.iter().for_each(|(key, value)| self.insert(key.clone(), value.clone()));
    }

    /// Removes an entry.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        if self.entries.contains_key(key) {
            self.touch(key);
        }
        let value = self.entries.remove(key)?;
        if self.entries.is_empty() {
            // An empty map keeps its memory, and this one may stay empty.
            self.entries = BTreeMap::new();
        }
        Some(*value)
    }

    /// Adds an entry that was read from the database.
    pub fn load(&mut self, key: K, value: V) {
        let index = self.index.get_or_insert_default();
        index.deadlines.set(&key, value.deadline());
        index.bytes += value.bytes();
        if value.is_unfinished() {
            index.unfinished.insert(key.clone());
        }
        self.entries.insert(key, Box::new(value));
    }

    /// Entries in the order of their keys.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.entries.iter().map(|(key, value)| (key, value.as_ref()))
    }

    /// Entries in the order of their keys, starting at `first`.
    pub fn iter_from<Q: Ord + ?Sized>(&self, first: &Q) -> impl Iterator<Item = (&K, &V)>
    where
        K: std::borrow::Borrow<Q>,
    {
        let entries = self.entries.range::<Q, _>((Bound::Included(first), Bound::Unbounded));
        entries.map(|(key, value)| (key, value.as_ref()))
    }

    /// Values in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.entries.values().map(Box::as_ref)
    }

    /// True if `key` has an entry.
    pub fn contains<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: std::borrow::Borrow<Q>,
    {
        self.entries.contains_key(key)
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// True if there are no entries.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The greatest key.
    pub fn last_key(&self) -> Option<&K> {
        self.entries.last_key_value().map(|(k, _)| k)
    }

    /// Removes every entry.
    pub fn clear(&mut self) {
        while let Some(key) = self.entries.first_key_value().map(|(key, _)| key.clone()) {
            self.remove(&key);
        }
    }

    /// The entries that changed since the last write, and still exist.
    pub fn changed_values(&self) -> impl Iterator<Item = &V> {
        self.index.iter().flat_map(|index| index.touched.keys()).filter_map(|key| self.get(key))
    }

    /// The keys of the entries that changed or were removed since the last write.
    pub fn touched_keys(&self) -> impl Iterator<Item = &K> {
        self.index.iter().flat_map(|index| index.touched.keys())
    }

    /// The unfinished entries, in no particular order. It does not visit the others.
    pub fn unfinished_values(&self) -> impl Iterator<Item = &V> {
        let candidates = self.index.iter().flat_map(|index| {
            let others = index.unfinished.iter().filter(|key| !index.touched.contains_key(key));
            index.touched.keys().chain(others)
        });
        candidates.filter_map(|key| self.get(key)).filter(|entry| entry.is_unfinished())
    }

    /// Sum of the sizes of all entries. It visits only the changed ones.
    pub fn bytes(&self) -> usize {
        let Some(index) = &self.index else { return 0 };
        index.bytes + self.changed_values().map(Entry::bytes).sum::<usize>()
    }

    /// The earliest deadline of all entries.
    pub fn first_deadline(&self) -> Option<Time> {
        let index = self.index.as_ref()?;
        let touched = index.touched.keys().filter_map(|key| self.entries.get(key)?.deadline());
        let mut others = index.deadlines.iter().filter(|(_, key)| !index.touched.contains_key(key));
        touched.chain(others.next().map(|(at, _)| *at)).min()
    }

    /// Keys of the entries whose deadline has passed at `now`, in order.
    pub fn due_keys(&self, now: Time) -> Vec<K> {
        let Some(index) = &self.index else { return Vec::new() };
        let is_due = |key: &&K| {
            let deadline = self.get(*key).and_then(Entry::deadline);
            deadline.is_some_and(|at| at <= now)
        };
        let touched = index.touched.keys().filter(is_due);
        let others = index.deadlines.iter().take_while(|(at, _)| *at <= now).map(|(_, key)| key);
        let others = others.filter(|key| !index.touched.contains_key(key));
        let mut due: Vec<K> = touched.chain(others).cloned().collect();
        due.sort_unstable();
        due
    }

    /// Appends a database row to `rows` for each entry that changed since the last write, and then counts all entries
    /// as unchanged.
    pub fn take_changed<B: AsRef<[u8]>>(
        &mut self,
        kind: u8,
        key: impl Fn(&K) -> B,
        rows: &mut Vec<Row>,
    ) {
        let Some(index) = &mut self.index else { return };
        for (k, has_row) in std::mem::take(&mut index.touched) {
            let entry = self.entries.get(&k).map(Box::as_ref);
            index.deadlines.set(&k, entry.and_then(Entry::deadline));
            index.bytes += entry.map_or(0, Entry::bytes);
            if entry.is_some_and(Entry::is_unfinished) {
                index.unfinished.insert(k.clone());
            } else {
                index.unfinished.remove(&k);
            }
            if entry.is_none() && !has_row {
                continue;
            }
            rows.push((row_key(kind, key(&k).as_ref()), entry.map(Entry::to_row)));
        }
        if self.entries.is_empty() {
            self.index = None;
        }
    }

    /// Sets a savepoint: from now on, the old values of changed entries are kept for a rollback.
    pub(crate) fn set_savepoint(&mut self) {
        self.release_savepoint();
        self.has_savepoint = true;
    }

    /// Keeps the changes since the savepoint.
    pub(crate) fn release_savepoint(&mut self) {
        self.has_savepoint = false;
        if let Some(index) = &mut self.index {
            index.saved.clear();
        }
    }

    /// Undoes the changes since the savepoint.
    pub(crate) fn roll_back(&mut self) {
        self.has_savepoint = false;
        let Some(index) = &mut self.index else { return };
        for (key, SavedEntry { value, was_touched }) in std::mem::take(&mut index.saved) {
            if !was_touched {
                index.touched.remove(&key);
                index.bytes += value.as_deref().map_or(0, Entry::bytes);
            }
            match value {
                Some(value) => drop(self.entries.insert(key, value)),
                None => drop(self.entries.remove(&key)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{cell::Cell, cmp::Ordering};

    use proptest::prelude::*;

    use super::*;

    thread_local! {
        static COMPARISONS: Cell<usize> = const { Cell::new(0) };
    }

    /// A key that counts how often keys are compared.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    struct Key(u64);

    impl PartialOrd for Key {
        fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
            Some(self.cmp(other))
        }
    }

    impl Ord for Key {
        fn cmp(&self, other: &Self) -> Ordering {
            COMPARISONS.set(COMPARISONS.get() + 1);
            self.0.cmp(&other.0)
        }
    }

    /// An entry with a deadline in milliseconds; 0 means none. Those below 4 are unfinished.
    #[derive(Clone, Copy, Debug, PartialEq, Serialize)]
    struct Due(u64);

    impl Entry for Due {
        fn deadline(&self) -> Option<Time> {
            (self.0 > 0).then(|| Time::from_millis(self.0))
        }

        fn is_unfinished(&self) -> bool {
            self.0 < 4
        }
    }

    type Map = Tracked<Key, Due>;

    fn touched_keys(map: &Map) -> BTreeMap<Key, bool> {
        map.index.as_ref().map(|index| index.touched.clone()).unwrap_or_default()
    }

    fn take_rows(map: &mut Map) -> Vec<Row> {
        let mut rows = Vec::new();
        map.take_changed(0, |key| key.0.to_be_bytes().to_vec(), &mut rows);
        rows
    }

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Insert(u64, u64),
        Change(u64, u64),
        Remove(u64),
        Clear,
        Write,
        SetSavepoint,
        Release,
        RollBack,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            6 => (0..9_u64, 0..9_u64).prop_map(|(key, due)| Step::Insert(key, due)),
            4 => (0..9_u64, 0..9_u64).prop_map(|(key, due)| Step::Change(key, due)),
            4 => (0..9_u64).prop_map(Step::Remove),
            1 => Just(Step::Clear),
            4 => Just(Step::Write),
            2 => Just(Step::SetSavepoint),
            1 => Just(Step::Release),
            2 => Just(Step::RollBack),
        ]
    }

    proptest! {
        /// After random changes, the map's deadlines and unfinished entries match a full scan, a rollback restores the
        /// savepoint, and the written rows match the entries. No deletion is written for a row that does not exist.
        #[test]
        fn tracked_map_deadlines_rollbacks_and_rows_match_its_entries(steps in prop::collection::vec(step(), 1..60)) {
            let (mut map, mut saved) = (Map::default(), None);
            let mut stored = BTreeMap::new();
            for step in steps {
                match step {
                    Step::Insert(key, due) => map.insert(Key(key), Due(due)),
                    Step::Change(key, due) => {
                        if let Some(entry) = map.get_mut(&Key(key)) {
                            *entry = Due(due);
                        }
                    }
                    Step::Remove(key) => {
                        map.remove(&Key(key));
                    }
                    Step::Clear => map.clear(),
                    // A change is only written after its savepoint is released.
                    Step::Write if saved.is_none() => {
                        for (key, value) in take_rows(&mut map) {
                            match value {
                                Some(value) => drop(stored.insert(key, value)),
                                None => prop_assert!(stored.remove(&key).is_some()),
                            }
                        }
                        let rows = map.iter().map(|(key, due)| {
                            ([&[0][..], &key.0.to_be_bytes()].concat(), encode(VERSION, due))
                        });
                        prop_assert_eq!(&stored, &rows.collect());
                        prop_assert_eq!(map.index.is_none(), map.is_empty());
                    }
                    Step::Write => {}
                    Step::SetSavepoint => {
                        map.set_savepoint();
                        saved = Some((map.entries.clone(), touched_keys(&map)));
                    }
                    Step::Release => {
                        map.release_savepoint();
                        saved = None;
                    }
                    Step::RollBack => {
                        map.roll_back();
                        if let Some((entries, touched)) = saved.take() {
                            prop_assert_eq!(&map.entries, &entries);
                            prop_assert_eq!(touched_keys(&map), touched);
                        }
                    }
                }
                let all = || map.iter().filter_map(|(key, due)| Some((*key, due.deadline()?)));
                prop_assert_eq!(map.first_deadline(), all().map(|(_, at)| at).min());
                let mut unfinished: Vec<u64> = map.unfinished_values().map(|due| due.0).collect();
                let mut scanned: Vec<u64> = map.values().map(|due| due.0).filter(|n| *n < 4).collect();
                unfinished.sort_unstable();
                scanned.sort_unstable();
                prop_assert_eq!(unfinished, scanned);
                for now in (0..9).map(Time::from_millis) {
                    let due: Vec<Key> = all().filter(|(_, at)| *at <= now).map(|(k, _)| k).collect();
                    prop_assert_eq!(map.due_keys(now), due);
                }
            }
        }
    }

    #[test]
    fn tracked_map_change_cost_barely_grows_with_map_size() {
        let cost = |count: u64| {
            let mut map = Map::default();
            (1..=count).for_each(|n| map.insert(Key(n), Due(n)));
            drop(take_rows(&mut map));
            COMPARISONS.set(0);
            map.set_savepoint();
            map.get_mut(&Key(count / 2)).unwrap().0 = 5;
            map.remove(&Key(1)).unwrap();
            assert_eq!(map.first_deadline(), Some(Time::from_millis(2)));
            assert_eq!(map.due_keys(Time::from_millis(2)), [Key(2)]);
            assert_eq!(map.unfinished_values().count(), 2);
            map.release_savepoint();
            assert_eq!(take_rows(&mut map).len(), 2);
            COMPARISONS.get()
        };
        let (small, large) = (cost(1_000), cost(100_000));
        assert!(large < small * 3, "{small} comparisons of keys, and {large}");
    }
}
