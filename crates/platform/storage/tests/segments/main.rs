//! Tests of [`SegmentedStore`], with tiny segments and a simple layout of keys.

#![allow(clippy::unwrap_used)]

mod costs;
mod damage;
mod faulty_store;
mod model;
mod sqlite;

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use bytes::Bytes;
use everspan_base::{ShardId, splitmix::mix};
use everspan_storage::{RandomKeys, SegmentSizes, SegmentedStore, Store, Table, TableCopy};

const SHARD: ShardId = ShardId(3);
/// The range of the shard's own rows.
const ROWS: (&[u8], &[u8]) = (&[0, 0, 0, 3, 1], &[0, 0, 0, 3, 0xff]);
const MANIFEST: &[u8] = &[0, 0, 0, 3, 0, 2];

type Rows = BTreeMap<Bytes, Bytes>;
type Ops = Vec<(Bytes, Option<Bytes>)>;

/// Keys that begin with `c` or `v` are random. Those with `a`, `h` or `z` are not.
const KEYS: RandomKeys =
    RandomKeys { contains: |key| matches!(key.first(), Some(b'c' | b'v')), range_from };

fn range_from(key: &[u8]) -> Option<Range<Vec<u8>>> {
    let kind = b"cv".iter().copied().find(|kind| key.first() <= Some(kind))?;
    Some(vec![kind]..vec![kind + 1])
}

fn wrap(store: Arc<dyn Store>, sizes: SegmentSizes) -> Arc<SegmentedStore> {
    let store = SegmentedStore::new(store, KEYS, sizes);
    store.allow_segments();
    Arc::new(store)
}

fn key(kind: u8, number: u64) -> Bytes {
    [&SHARD.0.to_be_bytes()[..], &[kind], &number.to_be_bytes()].concat().into()
}

fn is_block(key: &[u8]) -> bool {
    key.get(4) == Some(&0xff)
}

/// Seeded random numbers.
struct Dice(u64);

impl Dice {
    fn below(&mut self, end: u64) -> u64 {
        self.0 += 1;
        mix(self.0) % end
    }

    /// One of 5 × `numbers` keys, of which most are random ones.
    fn key(&mut self, numbers: u64) -> Bytes {
        key(b"acccchvvvvz"[self.below(11) as usize], self.below(numbers))
    }

    /// Unsorted changes, with repeated keys. Some values are empty, and some larger than a block.
    fn changes(&mut self, count: u64, numbers: u64) -> Ops {
        let deletions = [2, 3, 9][self.below(3) as usize];
        let mut change = || {
            let length = [0, 0, 9, 9, 40, 40, 40, 400][self.below(8) as usize];
            let value = Bytes::from(vec![self.below(256) as u8; length]);
            (self.key(numbers), (self.below(10) >= deletions).then_some(value))
        };
        (0..count).map(|_| change()).collect()
    }
}

fn apply(rows: &mut Rows, ops: &Ops) {
    for (key, value) in ops {
        match value {
            Some(value) => rows.insert(key.clone(), value.clone()),
            None => rows.remove(key),
        };
    }
}

fn all_rows(store: &dyn Store) -> Rows {
    store.scan(ROWS.0, ROWS.1, usize::MAX, false).unwrap().into_iter().collect()
}

fn finish_background_work(store: &dyn Store) {
    while store.tidy().unwrap() {}
}

fn empty_segments(store: &dyn Store) {
    let mut position = store.empty_segments(None).unwrap();
    while position.is_some() {
        position = store.empty_segments(position).unwrap();
    }
}

/// Writes seeded changes until the shard has plain rows and several segments. Returns its rows.
fn fill(store: &SegmentedStore, seed: u64) -> Rows {
    let (mut dice, mut rows) = (Dice(seed << 32), Rows::new());
    for round in 0.. {
        let ops = dice.changes(if round < 20 { 60 } else { 20 }, 400);
        store.write(&ops).unwrap();
        apply(&mut rows, &ops);
        if round >= 20 && store.backlog(SHARD).unwrap().0 >= 4 {
            break;
        }
        finish_background_work(store);
    }
    store.flush().unwrap();
    rows
}

/// Repairs the shard as a replica does, with a copy of `rows` from another replica.
fn repair(store: &Arc<SegmentedStore>, rows: &Rows) {
    let healthy = Arc::new(everspan_storage::MemStore::default());
    let ops: Ops = rows.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
    healthy.write(&ops).unwrap();
    let source = Table::open(SHARD, healthy).unwrap();
    let (mut table, mut copy) =
        (Table::open(SHARD, store.clone()).unwrap(), TableCopy::over_damage());
    for _ in 0..1_000 {
        // If a damaged key fails the page, the checkpoint rebuilds the database, and the page is requested again.
        let _ = copy.take(&mut table, source.page(copy.next(), 2_000).unwrap());
        let written = table.begin_checkpoint().map(|checkpoint| checkpoint.write(&**store, 50));
        table.end_checkpoint(written.is_some_and(|written| written.is_ok()));
        if copy.is_whole(&table) {
            return table.forget_damage().unwrap();
        }
        let _ = store.tidy();
    }
    panic!("the copy does not end");
}
