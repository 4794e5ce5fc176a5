//! Damaged blocks, manifests and plain rows, and their repair from another replica.

use std::sync::Arc;

use bytes::Bytes;
use everspan_storage::{Error, SegmentSizes, Store};

use crate::{
    Dice, MANIFEST, ROWS, SHARD, all_rows, apply, empty_segments, faulty_store::FaultyStore, fill,
    finish_background_work, is_block, key, repair, wrap,
};

fn damage(disk: &FaultyStore, is_chosen: impl Fn(&[u8]) -> bool) {
    let keys = disk.rows.rows().into_iter().map(|(key, _)| key);
    disk.damaged.lock().extend(keys.filter(|key| is_chosen(key)));
}

#[test]
fn copy_from_another_replica_repairs_any_damaged_rows() {
    let choices: [fn(&[u8]) -> bool; 4] = [
        |key| is_block(key) && key.last().is_some_and(|last| last % 2 == 0),
        |key| !is_block(key) && key != MANIFEST,
        |key| is_block(key) || key == MANIFEST,
        |_| true,
    ];
    for (seed, is_chosen) in (0..16).zip(choices.into_iter().cycle()) {
        let disk = Arc::new(FaultyStore::default());
        let rows = fill(&wrap(disk.clone(), SegmentSizes::TINY), seed);
        damage(&disk, is_chosen);
        let store = wrap(disk.clone(), SegmentSizes::TINY);
        let read = store.scan(ROWS.0, ROWS.1, usize::MAX, false);
        assert!(matches!(read, Err(Error::Corrupt(_))), "seed {seed}");

        repair(&store, &rows);
        assert_eq!(all_rows(&*store), rows, "seed {seed}");
        assert_eq!(all_rows(&*wrap(disk.clone(), SegmentSizes::TINY)), rows, "seed {seed}");
        empty_segments(&*store);
        assert_eq!(all_rows(&*disk), rows, "seed {seed}");
        assert!(disk.damaged.lock().is_empty(), "seed {seed}");
    }
}

#[test]
fn damaged_or_missing_manifest_is_rebuilt_from_the_blocks() {
    for is_missing in [false, true] {
        let disk = Arc::new(FaultyStore::default());
        let mut rows = fill(&wrap(disk.clone(), SegmentSizes::TINY), 1);
        match is_missing {
            true => disk.write(&[(Bytes::from_static(MANIFEST), None)]).unwrap(),
            false => damage(&disk, |key| key == MANIFEST),
        }
        let store = wrap(disk, SegmentSizes::TINY);
        assert_eq!(all_rows(&*store), rows);
        let ops = Dice(9).changes(200, 400);
        store.write(&ops).unwrap();
        apply(&mut rows, &ops);
        finish_background_work(&*store);
        assert_eq!(all_rows(&*store), rows);
    }
}

#[test]
fn writes_continue_with_few_segments_while_a_block_stays_damaged() {
    let disk = Arc::new(FaultyStore::default());
    let store = wrap(disk.clone(), SegmentSizes::TINY);
    fill(&store, 1);
    damage(&disk, is_block);
    for number in 0..500 {
        let value = Some(Bytes::from(number.to_string()));
        store.write(&[(key(b'c', 500 - number), value.clone())]).unwrap();
        assert_eq!(store.get(&key(b'c', 500 - number)), Ok(value));
        finish_background_work(&*store);
    }
    assert!(store.backlog(SHARD).unwrap().0 < 24);
}
