//! The rows of batches that are proposed and not committed yet.
//!
//! Most of them are committed before anybody reads them. So a read scans the newest batches linearly, and only rows
//! beyond a limit are indexed.

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    ops::{Bound, RangeBounds},
};

use bytes::Bytes;

use crate::Batch;

/// Most rows without an index.
const UNINDEXED_MAX: usize = 256;

type KeyRange<'k> = (Bound<&'k [u8]>, Bound<&'k [u8]>);

#[derive(Debug, Default)]
pub(super) struct StagedRows {
    /// Each batch with the number of its proposal, oldest first.
    batches: VecDeque<(u64, Batch)>,
    /// How many of the oldest batches are in the index.
    indexed: usize,
    /// The newest value of each key in those batches, with the number of its proposal.
    index: BTreeMap<Bytes, (u64, Option<Bytes>)>,
    /// Number of rows in the other batches.
    unindexed_rows: usize,
}

impl StagedRows {
    /// Adds the newest batch.
    pub(super) fn push(&mut self, seq: u64, batch: Batch) {
        self.unindexed_rows += batch.ops.len();
        self.batches.push_back((seq, batch));
        while self.unindexed_rows > UNINDEXED_MAX {
            let (seq, batch) = &self.batches[self.indexed];
            for (key, value) in &batch.ops {
                self.index.insert(key.clone(), (*seq, value.clone()));
            }
            self.unindexed_rows -= batch.ops.len();
            self.indexed += 1;
        }
    }

    /// Takes the oldest batch, unless its proposal is later than `last`.
    pub(super) fn pop(&mut self, last: u64) -> Option<Batch> {
        if self.batches.front()?.0 > last {
            return None;
        }
        let (seq, batch) = self.batches.pop_front()?;
        if self.indexed == 0 {
            self.unindexed_rows -= batch.ops.len();
            return Some(batch);
        }
        self.indexed -= 1;
        for (key, _) in &batch.ops {
            // A newer proposal's value stays.
            if let Entry::Occupied(newest) = self.index.entry(key.clone())
                && newest.get().0 == seq
            {
                newest.remove();
            }
        }
        Some(batch)
    }

    /// The newest value under `key`, if a batch writes or deletes that row.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        let newest = self.unindexed().rev().find(|(own, _)| own == key);
        newest.map(|(_, value)| value).or_else(|| self.index.get(key).map(|(_, value)| value))
    }

    /// The newest proposal that writes or deletes a row of a range.
    pub(super) fn newest_proposal(&self, range: KeyRange<'_>) -> Option<u64> {
        let is_in_range = |(key, _): &(Bytes, _)| RangeBounds::<[u8]>::contains(&range, &key[..]);
        let mut unindexed = self.batches.range(self.indexed..);
        let newest = unindexed.rfind(|(_, batch)| batch.ops.iter().any(is_in_range));
        let indexed = || self.index.range::<[u8], _>(range).map(|(_, (seq, _))| *seq).max();
        newest.map(|(seq, _)| *seq).or_else(indexed)
    }

    /// The rows of a range in order, in two layers. The first layer has the newer values.
    pub(super) fn layers<'s>(
        &'s self,
        range: KeyRange<'_>,
    ) -> (
        impl DoubleEndedIterator<Item = (&'s Bytes, &'s Option<Bytes>)> + use<'s>,
        impl DoubleEndedIterator<Item = (&'s Bytes, &'s Option<Bytes>)> + use<'s>,
    ) {
        let mut newer = BTreeMap::new();
        for (key, value) in self.unindexed() {
            if RangeBounds::<[u8]>::contains(&range, &key[..]) {
                newer.insert(key, value);
            }
        }
        let older = self.index.range::<[u8], _>(range).map(|(key, (_, value))| (key, value));
        (newer.into_iter(), older)
    }

    /// The rows without an index, oldest first.
    fn unindexed(&self) -> impl DoubleEndedIterator<Item = &(Bytes, Option<Bytes>)> {
        self.batches.range(self.indexed..).flat_map(|(_, batch)| &batch.ops)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn byte(number: u8) -> Bytes {
        vec![number].into()
    }

    proptest! {
        /// Each step stages some rows and then commits some batches. Rows pass the limit in both directions.
        #[test]
        fn reads_see_the_newest_row_with_and_without_the_index(
            steps in prop::collection::vec(
                (prop::collection::vec((0u8..200, any::<Option<u8>>()), 0..150), 0usize..3), 1..20)
        ) {
            let (mut staged, mut model) = (StagedRows::default(), VecDeque::new());
            for (seq, (ops, commits)) in (1..).zip(steps) {
                let ops = ops.into_iter().map(|(key, value)| (byte(key), value.map(byte))).collect();
                let batch = Batch { ops };
                staged.push(seq, batch.clone());
                model.push_back((seq, batch));
                for (seq, batch) in model.drain(..commits.min(model.len())) {
                    prop_assert_eq!(staged.pop(seq), Some(batch));
                    prop_assert_eq!(staged.pop(seq), None);
                }
                let mut newest = BTreeMap::new();
                newest.extend(model.iter().flat_map(|(_, batch)| &batch.ops).map(|(k, v)| (k, v)));
                for key in (0..200).map(byte) {
                    prop_assert_eq!(staged.get(&key), newest.get(&key).copied());
                }
                let (newer, older) = staged.layers((Bound::Included(&[50]), Bound::Excluded(&[150])));
                let mut found = BTreeMap::new();
                found.extend(older.chain(newer));
                newest.retain(|key, _| (50..150).contains(&key[0]));
                prop_assert_eq!(found, newest);
            }
        }
    }
}
