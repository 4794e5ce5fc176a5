//! Segments in real databases: their format, concurrent reads, repairs and secure deletion.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use everspan_storage::{Engine, Error, SegmentSizes, SegmentedStore, Store, open_store, set_aside};

use crate::{
    Dice, KEYS, ROWS, Rows, SHARD, all_rows, empty_segments, fill, finish_background_work, key,
    repair, wrap,
};

const PAGE: usize = 8_192;

fn open(dir: &Path) -> Arc<SegmentedStore> {
    wrap(open_store(&dir.join("store"), None, 1 << 20).unwrap(), SegmentSizes::TINY)
}

/// Like a single node, which keeps a parity.
fn open_with_parity(dir: &Path) -> Arc<SegmentedStore> {
    let store = open(dir);
    store.keep_spares(b"\0").unwrap();
    finish_background_work(&*store);
    store
}

fn database(dir: &Path) -> rusqlite::Connection {
    rusqlite::Connection::open(dir.join("store/rows.db")).unwrap()
}

fn format(dir: &Path) -> i64 {
    database(dir).query_row("PRAGMA user_version", [], |row| row.get(0)).unwrap()
}

/// Overwrites the leaf page with the most blocks.
fn destroy_page_of_blocks(dir: &Path) {
    let file = dir.join("store/rows.db");
    let mut raw = std::fs::read(&file).unwrap();
    let blocks = |page: &[u8]| page.windows(7).filter(|at| at == b"\0\0\0\x03\xff\0\0").count();
    let leaves = raw.chunks_mut(PAGE).filter(|page| page[0] == 10);
    leaves.max_by_key(|page| blocks(page)).unwrap().fill(0xee);
    std::fs::write(file, raw).unwrap();
}

#[test]
fn database_keeps_its_format_until_segments_are_allowed() {
    let dir = tempfile::tempdir().unwrap();
    let plain = open_store(&dir.path().join("store"), None, 1 << 20).unwrap();
    let store = SegmentedStore::new(plain.clone(), KEYS, SegmentSizes::TINY);
    store.write(&Dice(1).changes(500, 400)).unwrap();
    let rows = all_rows(&*plain);
    assert_eq!(all_rows(&store), rows);
    store.close();
    assert_eq!(format(dir.path()), 1);

    let store = open(dir.path());
    assert_eq!(all_rows(&*store), rows);
    store.write(&[(key(b'c', 1), None)]).unwrap();
    // Both of these write the first page again.
    store.scrub(None).unwrap();
    store.request_rebuild();
    store.write(&[]).unwrap();
    store.close();
    assert_eq!(format(dir.path()), 2);
}

#[test]
fn sled_gets_no_segments() {
    let dir = tempfile::tempdir().unwrap();
    let plain = open_store(&dir.path().join("store"), Some(Engine::Sled), 1 << 20).unwrap();
    let (store, ops) = (wrap(plain.clone(), SegmentSizes::TINY), Dice(1).changes(500, 400));
    store.write(&ops).unwrap();
    let mut rows = Rows::new();
    crate::apply(&mut rows, &ops);
    assert_eq!((all_rows(&*plain), all_rows(&*store)), (rows.clone(), rows));
}

/// Each write repeats the rows as they are, so every read must return the same while entries move.
#[test]
fn reads_return_the_same_rows_during_merges() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let (rows, is_done) = (fill(&store, 1), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut dice = Dice(2);
            for _ in 0..300 {
                let keys: Vec<Bytes> = (0..30).map(|_| dice.key(400)).collect();
                let ops: Vec<_> = keys.iter().map(|k| (k.clone(), rows.get(k).cloned())).collect();
                store.write(&ops).unwrap();
                finish_background_work(&*store);
            }
            is_done.store(true, Relaxed);
        });
        while !is_done.load(Relaxed) {
            for reverse in [false, true] {
                let read = store.scan(ROWS.0, ROWS.1, usize::MAX, reverse).unwrap();
                assert!(read.len() == rows.len() && Rows::from_iter(read) == rows);
            }
        }
    });
}

#[test]
fn single_node_restores_damaged_blocks_from_its_parity() {
    let damage_values = |dir: &Path| {
        let flip =
            "UPDATE rows SET v = x'ee' WHERE k IN (SELECT k FROM rows ORDER BY k DESC LIMIT 3)";
        let db = database(dir);
        // The triggers would delete the parity, which a failing disk does not.
        db.set_db_config(rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)
            .unwrap();
        assert_eq!(db.execute(flip, []).unwrap(), 3);
    };
    for damage in [damage_values, destroy_page_of_blocks] {
        let dir = tempfile::tempdir().unwrap();
        let store = open_with_parity(dir.path());
        let rows = fill(&store, 1);
        store.close();
        damage(dir.path());
        let store = open_with_parity(dir.path());
        assert_eq!(all_rows(&*store), rows);
        empty_segments(&*store);
        assert_eq!((store.backlog(SHARD), all_rows(&*store)), (Ok((0, 0)), rows));
    }
}

#[test]
fn replica_reports_a_lost_page_of_blocks_until_a_copy_repairs_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let rows = fill(&store, 1);
    store.close();
    destroy_page_of_blocks(dir.path());
    let store = open(dir.path());
    for _before_and_after_a_rebuild in 0..2 {
        let read = store.scan(ROWS.0, ROWS.1, usize::MAX, false);
        assert!(matches!(read, Err(Error::Corrupt(_))));
        store.request_rebuild();
        store.write(&[]).unwrap();
    }
    repair(&store, &rows);
    empty_segments(&*store);
    assert_eq!((store.backlog(SHARD), all_rows(&*store)), (Ok((0, 0)), rows));
}

#[test]
fn replica_whose_database_was_set_aside_takes_a_copy_into_segments() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let rows = fill(&store, 1);
    store.close();
    let store = wrap(set_aside(&dir.path().join("store"), 1 << 20).unwrap(), SegmentSizes::TINY);
    repair(&store, &rows);
    store.close();
    assert_eq!((format(dir.path()), all_rows(&*open(dir.path()))), (2, rows));
}

#[test]
fn deleted_key_leaves_the_files_once_segments_are_emptied_and_scrubbed() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    fill(&store, 1);
    let secret = Bytes::from([&key(b'c', 200)[..], b"a-customer's-name"].concat());
    store.write(&[(secret.clone(), Some(Bytes::new()))]).unwrap();
    store.write(&[(secret, None)]).unwrap();
    let is_on_disk_after_scrub = || {
        let mut position = store.scrub(None).unwrap();
        while position.is_some() {
            position = store.scrub(position).unwrap();
        }
        let raw = std::fs::read(dir.path().join("store/rows.db")).unwrap();
        raw.windows(15).any(|part| part == b"customer's-name")
    };
    assert!(is_on_disk_after_scrub());
    empty_segments(&*store);
    assert!(!is_on_disk_after_scrub());
}
