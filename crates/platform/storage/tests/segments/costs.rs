//! The work that writes and reads cause in the underlying store, with the sizes of a server.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use everspan_base::splitmix::mix;
use everspan_storage::{SegmentSizes, SegmentedStore, Store};

use crate::{Ops, SHARD, faulty_store::FaultyStore, finish_background_work, is_block, key, wrap};

/// Changes of one checkpoint.
const CHANGES: u64 = 1_000;
/// Plain rows in one of SQLite's pages.
const PAGE_ROWS: u64 = 50;

fn puts(keys: impl Iterator<Item = Bytes>) -> Ops {
    keys.map(|key| (key, Some(Bytes::new()))).collect()
}

/// A shard with `count` plain rows from an earlier release.
fn existing_shard(count: u64) -> (Arc<FaultyStore>, Arc<SegmentedStore>) {
    let disk = Arc::new(FaultyStore::default());
    disk.rows.write(&puts((0..count).map(|number| key(b'c', mix(number))))).unwrap();
    (disk.clone(), wrap(disk, SegmentSizes::DEFAULT))
}

/// Replaces the oldest keys with new ones. Returns the pages and blocks that are written for each change.
fn writes_per_change(count: u64) -> f64 {
    let (disk, store) = existing_shard(count);
    // The first round of the sweep finds fewer changes than later ones.
    let (warm_up, checkpoints) = (count / 2 / CHANGES, count / CHANGES);
    for checkpoint in 0..checkpoints {
        if checkpoint == warm_up {
            disk.writes.lock().clear();
        }
        let oldest = checkpoint * CHANGES / 2..(checkpoint + 1) * CHANGES / 2;
        let mut ops = puts(oldest.clone().map(|number| key(b'c', mix(count + number))));
        ops.extend(oldest.map(|number| (key(b'c', mix(number)), None)));
        store.write(&ops).unwrap();
        finish_background_work(&*store);
        let (segments, entries) = store.backlog(SHARD).unwrap();
        assert!(segments <= 12 && entries <= count / 2 + 8 * CHANGES, "{segments}, {entries}");
    }
    let page_of = |key: &Bytes| {
        let number = u64::from_be_bytes(key[5..].try_into().unwrap_or_default());
        number / (u64::MAX / (count / PAGE_ROWS))
    };
    let writes = disk.writes.lock();
    let written = writes.iter().map(|keys| {
        let mut pages: Vec<u64> = keys.iter().filter(|key| key[4] == b'c').map(page_of).collect();
        pages.dedup();
        pages.len() + keys.iter().filter(|key| is_block(key)).count().div_ceil(4)
    });
    written.sum::<usize>() as f64 / ((checkpoints - warm_up) * CHANGES) as f64
}

#[test]
fn writes_per_change_hardly_grow_with_ten_times_the_rows() {
    let (small, large) = (writes_per_change(30_000), writes_per_change(300_000));
    assert!(large < small * 1.3 && large < 0.1, "{small} and {large} pages for each change");
}

#[test]
fn small_shard_writes_plain_rows_until_it_is_large() {
    let (disk, store) = existing_shard(0);
    let has_blocks = || disk.writes.lock().iter().flatten().any(|key| is_block(key));
    for checkpoint in 0..30 {
        let numbers = checkpoint * CHANGES..(checkpoint + 1) * CHANGES;
        store.write(&puts(numbers.map(|number| key(b'c', mix(number))))).unwrap();
        assert!(checkpoint > 15 || !has_blocks());
    }
    assert!(has_blocks());
}

#[test]
fn parts_of_one_checkpoint_share_a_segment() {
    let (_, store) = existing_shard(20_000);
    let ops = puts((0..3 * CHANGES).map(|number| key(b'v', number)));
    ops.chunks(500).for_each(|part| store.write(part).unwrap());
    assert_eq!(store.backlog(SHARD), Ok((1, 3 * CHANGES)));
}

/// Like the index of a common keyword, whose open runs close while others start.
#[test]
fn scan_behind_many_deletions_reads_few_rows() {
    let (disk, store) = existing_shard(300_000);
    let last = (key(b'v', u64::MAX), Bytes::new());
    disk.rows.write(&puts((0..20_000).chain([u64::MAX]).map(|number| key(b'v', number)))).unwrap();
    for checkpoint in 0..400 {
        let mut ops = puts((0..50).map(|n| key(b'c', mix(1_000_000 + checkpoint * 50 + n))));
        ops.extend((0..50).map(|n| (key(b'v', checkpoint * 50 + n), None)));
        store.write(&ops).unwrap();
        finish_background_work(&*store);
    }
    assert!(store.backlog(SHARD).unwrap().1 > 15_000, "the sweep has not passed all keys");
    disk.rows_read.store(0, Relaxed);
    assert_eq!(store.scan(&key(b'v', 0), &key(b'w', 0), 10, false), Ok(vec![last]));
    assert!(disk.rows_read.load(Relaxed) < 1_000, "{} rows", disk.rows_read.load(Relaxed));
}

#[test]
fn scan_across_thousands_of_waiting_deletions_returns_every_other_row() {
    let (disk, store) = existing_shard(20_000);
    disk.rows.write(&puts((0..9_000).map(|number| key(b'v', number)))).unwrap();
    let (kept, deleted): (Vec<u64>, Vec<u64>) = (0..9_000).partition(|n| *n % 3_000 < 400);
    store.write(&deleted.iter().map(|number| (key(b'v', *number), None)).collect::<Ops>()).unwrap();
    let mut expected: Vec<Bytes> = kept.iter().map(|number| key(b'v', *number)).collect();
    for reverse in [false, true] {
        let keys = store.keys(&key(b'v', 0), &key(b'w', 0), usize::MAX, reverse);
        assert!(keys.unwrap() == expected);
        expected.reverse();
    }
}
