#![allow(clippy::unwrap_used)]
use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;
use crate::MemStore;

#[derive(Clone, Debug)]
enum TableStep {
    Stage(Vec<(u8, Option<u8>)>),
    Commit,
    BeginCheckpoint,
    EndCheckpoint(bool),
    /// A checkpoint that fails after some of its writes and flushes.
    FailCheckpoint(u64),
    /// Number of unflushed writes that reached the disk.
    Crash(usize),
    LoseLeadership,
}

fn step() -> impl Strategy<Value = TableStep> {
    prop_oneof![
        6 => prop::collection::vec((0u8..12, any::<Option<u8>>()), 1..5).prop_map(TableStep::Stage),
        5 => Just(TableStep::Commit),
        2 => Just(TableStep::BeginCheckpoint),
        2 => any::<bool>().prop_map(TableStep::EndCheckpoint),
        1 => (0u64..7).prop_map(TableStep::FailCheckpoint),
        1 => (0usize..4).prop_map(TableStep::Crash),
        1 => Just(TableStep::LoseLeadership),
    ]
}

/// Keys of two bytes, so that prefixes and neighbours occur. One value in eight is large.
fn batch(ops: &[(u8, Option<u8>)]) -> Batch {
    let value = |v: u8| Bytes::from(vec![v; if v < 32 { LARGE_ROW_BYTES } else { 1 }]);
    let ops = ops.iter().map(|(k, v)| (Bytes::from(vec![1 + k / 4, k % 4]), v.map(value)));
    Batch { ops: ops.collect() }
}

fn apply(model: &mut BTreeMap<Bytes, Bytes>, batch: &Batch) {
    for (k, v) in &batch.ops {
        match v {
            Some(v) => drop(model.insert(k.clone(), v.clone())),
            None => drop(model.remove(k)),
        }
    }
}

proptest! {
    #[test]
    fn table_reads_match_reference_map(steps in prop::collection::vec(step(), 1..60)) {
        let store = Arc::new(MemStore::default());
        let open = |store: &Arc<MemStore>| {
            let mut table = Table::open(ShardId(7), store.clone()).unwrap();
            table.expect_lookups(2);
            table.expect_ascending(|key| (key.first() == Some(&3)).then_some(1));
            table
        };
        let mut table = open(&store);
        // The log: every committed batch, in order.
        let mut log: Vec<Batch> = Vec::new();
        let mut staged: VecDeque<(u64, Batch)> = VecDeque::new();
        let mut under_way: Option<Checkpoint> = None;
        let mut seq = 0;
        for step in steps {
            match step {
                TableStep::Stage(ops) => {
                    seq += 1;
                    let b = batch(&ops);
                    staged.push_back((seq, b.clone()));
                    table.stage(seq, b);
                }
                TableStep::Commit => if let Some((seq, b)) = staged.pop_front() {
                    log.push(b);
                    table.commit(seq, log.len() as u64);
                },
                TableStep::BeginCheckpoint => if under_way.is_none() {
                    under_way = table.begin_checkpoint();
                },
                TableStep::EndCheckpoint(ok) => if let Some(c) = under_way.take() {
                    if ok {
                        // One row at a time, so that several checkpoints read the stored keys.
                        c.write(&*store, 1).unwrap();
                    }
                    table.end_checkpoint(ok);
                },
                TableStep::LoseLeadership => {
                    staged.clear();
                    table.discard_staged();
                }
                TableStep::FailCheckpoint(writes) => if let Some(c) = under_way.take() {
                    store.fail_after(Some(writes));
                    let written = c.write(&*store, 3);
                    store.fail_after(None);
                    table.end_checkpoint(written.is_ok());
                },
                TableStep::Crash(kept) => {
                    // Part of a checkpoint may be on disk, flushed or not.
                    if let Some(c) = under_way.take() {
                        store.fail_after(Some(1));
                        let _ = c.write(&*store, 3);
                    }
                    store.crash_keeping(kept);
                    staged.clear();
                    table = open(&store);
                    let from = table.applied() as usize;
                    for (n, b) in log.iter().enumerate().skip(from) {
                        table.apply(n as u64 + 1, b.clone());
                    }
                }
            }
            let mut model = BTreeMap::new();
            for b in log.iter().chain(staged.iter().map(|(_, b)| b)) {
                apply(&mut model, b);
            }
            for k in 0..12u8 {
                let key = [1 + k / 4, k % 4];
                prop_assert_eq!(table.get(&key).unwrap(), model.get(&key[..]).cloned());
            }
            let bytes: usize = table.committed.iter().map(|(k, v)| cost(k, v)).sum();
            prop_assert_eq!(table.committed_size.bytes, bytes);
            let frozen = table.frozen.iter().flat_map(|frozen| frozen.rows.iter());
            let costs = table.committed.iter().chain(frozen).map(|(k, v)| cost(k, v));
            let large: usize = costs.filter(|cost| *cost >= LARGE_ROW_BYTES).sum();
            prop_assert_eq!(table.large_bytes(), large);
            let all: Vec<_> = model.into_iter().collect();
            prop_assert_eq!(&table.scan(&[1], &[9], 99, false).unwrap(), &all);
            let mut back = all.clone();
            back.reverse();
            back.truncate(3);
            prop_assert_eq!(table.scan(&[1], &[9], 3, true).unwrap(), back);
            let group: Vec<_> = all.iter().filter(|(key, _)| key[0] == 3 && key[1] > 0).cloned().collect();
            prop_assert_eq!(table.scan(&[3, 1], &[4], 99, false).unwrap(), group);
        }
    }
}

/// A store that counts its reads.
#[derive(Debug, Default)]
struct ReadCounter {
    rows: MemStore,
    reads: std::sync::atomic::AtomicUsize,
}

impl Store for ReadCounter {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.reads.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        self.rows.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.reads.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        self.rows.scan(start, end, limit, reverse)
    }

    fn write(&self, ops: crate::Ops<'_>) -> Result<()> {
        self.rows.write(ops)
    }

    fn flush(&self) -> Result<()> {
        self.rows.flush()
    }

    fn size_on_disk(&self) -> u64 {
        self.rows.size_on_disk()
    }
}

#[test]
fn reading_new_ascending_keys_skips_database() {
    let store = Arc::<ReadCounter>::default();
    let mut table = Table::open(ShardId(7), store.clone()).unwrap();
    table.expect_ascending(|key| (key.first() == Some(&b'a')).then_some(1));
    let reads = || store.reads.load(std::sync::atomic::Ordering::Relaxed);
    let row = |key: &'static [u8], value: Option<&'static [u8]>| Batch {
        ops: vec![(Bytes::from_static(key), value.map(Bytes::from_static))],
    };
    let checkpoint = |table: &mut Table| {
        let checkpoint = table.begin_checkpoint().unwrap();
        let rows = table.frozen.as_ref().unwrap().rows.len();
        checkpoint.write(&*store, 9).unwrap();
        table.end_checkpoint(true);
        rows
    };
    table.apply(1, row(b"a1", Some(b"old")));
    table.apply(2, row(b"b1", Some(b"old")));
    assert_eq!(checkpoint(&mut table), 2);
    table.apply(3, row(b"a2", Some(b"new")));
    assert_eq!(table.scan(b"a2", b"b", 9, false).unwrap().len(), 1);
    let before = reads();
    assert_eq!(table.scan(b"a2", b"b", 9, false).unwrap().len(), 1);
    assert_eq!((table.get(b"a3").unwrap(), reads()), (None, before));
    assert_eq!(table.scan(b"a1", b"b", 9, false).unwrap().len(), 2, "the old row is stored");
    assert!(reads() > before);
    table.apply(4, row(b"a2", None));
    assert_eq!(table.memory_bytes(), 0, "the store never had the row");
    table.apply(5, row(b"a1", None));
    table.apply(6, row(b"b2", None));
    assert_eq!(checkpoint(&mut table), 2, "the store has one, and may have the other");
    assert!(table.scan(b"a", b"b", 9, false).unwrap().is_empty());
}

#[test]
fn filter_memory_stays_level_while_old_keys_are_replaced_by_new_ones() {
    const STORED: u32 = 20_000;
    let (store, budget) = (Arc::new(MemStore::default()), FilterBudget::new(usize::MAX));
    let table = Table::open(ShardId(7), store.clone()).unwrap();
    let mut table = table.with_filter_budget(budget.clone());
    table.expect_lookups(2);
    let key = |number: u32| [&[2][..], &number.to_le_bytes()].concat();
    for checkpoint in 0..400 {
        let (mut batch, next) = (Batch::default(), (checkpoint + 1) * 500);
        for number in checkpoint * 500..next {
            batch.put(key(number), vec![1]);
            number.checked_sub(STORED).into_iter().for_each(|old| batch.delete(key(old)));
        }
        table.apply(u64::from(checkpoint) + 1, batch);
        table.begin_checkpoint().unwrap().write(&*store, 100).unwrap();
        table.end_checkpoint(true);
        let mut stored = (next.saturating_sub(STORED)..next).step_by(97);
        assert!(stored.all(|number| table.get(&key(number)).unwrap().is_some()));
        assert!(budget.bytes() < STORED as usize * 8, "{} bytes", budget.bytes());
    }
}
