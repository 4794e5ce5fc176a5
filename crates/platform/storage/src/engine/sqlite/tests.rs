#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, os::unix::fs::FileExt};

use proptest::{prelude::*, test_runner::RngSeed};

use super::*;

const OPTIONS: SqliteOptions = SqliteOptions { cache_bytes: 4 << 20 };

fn open(dir: &tempfile::TempDir) -> SqliteStore {
    SqliteStore::open(dir.path(), &OPTIONS).unwrap()
}

fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> (Bytes, Option<Bytes>) {
    (key.into(), Some(value.into()))
}

fn numbered(n: u32) -> Bytes {
    Bytes::copy_from_slice(&n.to_be_bytes())
}

/// A store with rows of different sizes, some larger than a page.
fn filled(dir: &tempfile::TempDir, rows: u32) -> (SqliteStore, BTreeMap<Bytes, Bytes>) {
    let store = open(dir);
    let size = |n: u32| if n.is_multiple_of(10) { 9_000 } else { 300 + n as usize % 7 * 200 };
    let rows: BTreeMap<_, _> =
        (0..rows).map(|n| (numbered(n), Bytes::from(vec![n as u8; size(n)]))).collect();
    let ops: Vec<_> = rows.iter().map(|(key, value)| put(key.clone(), value.clone())).collect();
    store.write(&ops).unwrap();
    store.flush().unwrap();
    (store, rows)
}

/// Overwrites every match of `find` in the closed database, including free pages.
fn damage(dir: &tempfile::TempDir, find: &[u8], with: &[u8]) {
    let path = dir.path().join(FILE);
    let raw = fs::read(&path).unwrap();
    let file = File::options().write(true).open(path).unwrap();
    let mut at = 0;
    while let Some(next) = raw[at..].windows(find.len()).position(|bytes| bytes == find) {
        file.write_all_at(with, (at + next) as u64).unwrap();
        at += next + find.len();
    }
    assert!(at > 0);
}

#[test]
fn sqlite_store_passes_conformance_checks_and_keeps_data_after_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir);
    crate::conformance(&store);
    drop(store);
    assert_eq!(open(&dir).get(b"a"), Ok(Some(Bytes::from_static(b"5"))));
}

#[test]
fn large_write_keeps_write_ahead_log_small() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir);
    let ops: Vec<_> = (0..30_000).map(|n| put(numbered(n), vec![n as u8; 300])).collect();
    store.write(&ops).unwrap();
    let length = |name| fs::metadata(dir.path().join(name)).unwrap().len();
    assert!(length("rows.db-wal") < 2 << 20, "{} bytes", length("rows.db-wal"));
    assert!(length(FILE) > 7 << 20, "{} bytes", length(FILE));
    let rows = store.scan(&[0], &[1], usize::MAX, false).unwrap();
    assert!(rows.into_iter().map(|(key, value)| (key, Some(value))).eq(ops));
}

#[test]
fn large_values_round_trip_and_free_space_when_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir);
    let large = |byte| Bytes::from(vec![byte; 3 << 20]);
    store.write(&[put("a", large(1)), put("b", large(2)), put("c", "small")]).unwrap();
    assert_eq!(store.get(b"a").unwrap().unwrap(), large(1));
    store.write(&[put("a", large(3)), put("c", large(4)), ("b".into(), None)]).unwrap();
    store.flush().unwrap();
    drop(store);
    let store = open(&dir);
    let rows = store.scan(b"a", b"z", 9, false).unwrap();
    assert_eq!(rows, vec![("a".into(), large(3)), ("c".into(), large(4))]);
    store.write(&[put("a", "small"), ("c".into(), None)]).unwrap();
    store.flush().unwrap();
    while store.tidy().unwrap() {}
    drop(store);
    let left = fs::metadata(dir.path().join(FILE)).unwrap().len();
    assert!(left < ((vacuum::SPARE.1 + 16) * PAGE) as u64, "{left} bytes are left");
}

#[test]
fn reads_proceed_during_write_transaction() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir);
    store.write(&[put("a", "1")]).unwrap();
    let _held = store.changes.lock();
    store
        .with(|db| {
            let mut writer = db.writer.lock();
            let tx = writer.transaction_with_behavior(TransactionBehavior::Immediate).unwrap();
            sql::write(&tx, &[put("a", "2")]).unwrap();
            assert_eq!(store.get(b"a").unwrap().unwrap(), "1");
            tx.commit().unwrap();
            assert_eq!(store.get(b"a").unwrap().unwrap(), "2");
            Ok(())
        })
        .unwrap();
}

#[test]
fn damaged_value_affects_only_its_own_row() {
    let dir = tempfile::tempdir().unwrap();
    let (store, rows) = filled(&dir, 100);
    drop(store);
    // One value is stored beside its key, the other is not.
    damage(&dir, &[7; 300], &[8; 2]);
    damage(&dir, &[30; 300], &[8; 2]);
    let store = open(&dir);
    for (key, value) in &rows {
        match store.get(key) {
            Ok(found) => assert_eq!(found.as_ref(), Some(value)),
            Err(error) => {
                assert!(matches!(error, Error::Corrupt(_)), "{error}");
                assert!([7, 30].contains(&value[0]), "{error}");
            }
        }
    }
    let damaged = |n: u32| store.get(&numbered(n)).err().unwrap().to_string();
    assert!(damaged(7).contains("00000007") && damaged(30).contains("0000001e"));
    assert!(store.scan(&numbered(5), &numbered(9), 9, false).is_err());
    assert!(store.scan(&numbered(8), &numbered(20), 99, false).is_ok());
    assert_eq!(store.keys(&numbered(0), &numbered(99), 99, false).unwrap().len(), 99);
    store.write(&[put(numbered(7), "new"), put(numbered(30), "new")]).unwrap();
    assert_eq!(store.get(&numbered(7)).unwrap().unwrap(), "new");
}

#[test]
fn damaged_key_reads_as_corrupt_instead_of_missing() {
    for with in [[0u8, 0, 0, 0], [0, 9, 9, 9], [0xf0, 0, 0, 0]] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir);
        let keys: Vec<_> = (0x4141_4141..0x4141_4150).map(numbered).collect();
        let ops: Vec<_> = keys.iter().map(|key| put(key.clone(), "value")).collect();
        store.write(&ops).unwrap();
        store.flush().unwrap();
        drop(store);
        damage(&dir, &keys[5], &with);
        let store = open(&dir);
        assert!(matches!(store.get(&keys[5]), Err(Error::Corrupt(_))), "{with:?}");
        for (key, reverse) in keys.iter().zip([false, true].into_iter().cycle()) {
            assert!(!matches!(store.get(key), Ok(None)), "{with:?} hides {key:?}");
            let scanned = store.scan(&keys[0], &keys[14], 99, reverse);
            assert!(matches!(scanned, Err(Error::Corrupt(_))), "{with:?}: {scanned:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 24,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(16),
        ..ProptestConfig::default()
    })]

    /// After any page is overwritten, no row is silently missing or wrong, and most remain. Writes work, also
    /// after a restart.
    #[test]
    fn damaged_page_yields_no_wrong_values_and_can_be_overwritten(page in 2i64..60, seed in any::<u64>()) {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut rows) = filled(&dir, 400);
        drop(store);
        let file = File::options().write(true).open(dir.path().join(FILE)).unwrap();
        let garbage: Vec<u8> =
            (0..PAGE as u64).map(|n| (seed ^ n).wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes()[0]).collect();
        file.write_all_at(&garbage, (page * PAGE) as u64).unwrap();
        let check = |store: &SqliteStore, rows: &BTreeMap<Bytes, Bytes>| {
            let mut damaged = 0;
            for (key, value) in rows {
                match store.get(key) {
                    Ok(found) => assert_eq!(found.as_ref(), Some(value), "page {page}, {key:?}"),
                    Err(Error::Corrupt(_)) => damaged += 1,
                    Err(error) => panic!("{error}"),
                }
            }
            damaged
        };
        let store = open(&dir);
        check(&store, &rows);
        // The next write may have to repair the database first.
        for (key, value) in &mut rows {
            *value = Bytes::from([&value[..], b"2"].concat());
            let ops = [(key.clone(), Some(value.clone()))];
            if store.write(&ops).is_err() {
                prop_assert_eq!(store.write(&ops), Ok(()));
            }
        }
        store.flush().unwrap();
        prop_assert_eq!(check(&store, &rows), 0, "what was written since is there");
        drop(store);
        prop_assert_eq!(check(&open(&dir), &rows), 0);
    }
}

#[test]
fn repair_keeps_readable_rows_and_marks_lost_ranges_as_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let (store, rows) = filled(&dir, 2_000);
    drop(store);
    // The header of a page in the middle of the keys. Damage there hides all rows of the page.
    let raw = fs::read(dir.path().join(FILE)).unwrap();
    let at = raw.windows(300).position(|bytes| bytes == [0xE7; 300]).unwrap() as u64 / PAGE as u64
        * PAGE as u64;
    let file = File::options().write(true).open(dir.path().join(FILE)).unwrap();
    file.write_all_at(&[0xEE; 100], at).unwrap();
    let store = open(&dir);
    store.is_torn.store(true, Ordering::SeqCst);
    store.write(&[put("new", "1")]).unwrap();
    let damaged = |store: &SqliteStore| {
        rows.iter()
            .filter(|(key, value)| match store.get(key) {
                Ok(found) => {
                    assert_eq!(found.as_ref(), Some(*value));
                    false
                }
                Err(_) => true,
            })
            .map(|(key, _)| key.clone())
            .collect::<Vec<_>>()
    };
    let lost = damaged(&store);
    assert!((1..40).contains(&lost.len()), "{} rows are lost", lost.len());
    drop(store);
    let store = open(&dir);
    assert_eq!(damaged(&store), lost, "it is remembered");
    assert!(store.scan(&lost[0], &numbered(5_000), 9, false).is_err());
    store.restored(&numbered(0), &numbered(5_000)).unwrap();
    assert_eq!(store.get(&lost[0]), Ok(None), "all that there is was written anew");
    drop(store);
    assert_eq!(open(&dir).get(&lost[0]), Ok(None));
}

#[test]
fn interrupted_repair_completes_on_open() {
    let dir = tempfile::tempdir().unwrap();
    let (store, rows) = filled(&dir, 50);
    store.with(|db| RepairBackoff::default().salvage(dir.path(), db)).unwrap();
    // The process ends here, and its write-ahead log stays.
    std::mem::forget(store);
    assert!(dir.path().join(REPAIRED).exists());
    let store = open(&dir);
    assert!(!dir.path().join(REPAIRED).exists());
    assert_eq!(store.scan(&[0], &[9], 99, false).unwrap(), rows.into_iter().collect::<Vec<_>>());
}

#[test]
fn unverified_repair_file_from_earlier_release_is_discarded() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (store, rows) = filled(&dir, 50);
    drop((store, filled(&other, 5)));
    fs::copy(other.path().join(FILE), dir.path().join(REPAIRED)).unwrap();
    let store = open(&dir);
    assert!(!dir.path().join(REPAIRED).exists());
    assert_eq!(store.scan(&[0], &[9], 99, false).unwrap(), rows.into_iter().collect::<Vec<_>>());
}

#[test]
fn database_files_are_rewritten_after_a_failed_fsync() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir);
    store.write(&[put("a", "1")]).unwrap();
    store.doubt();
    assert!(store.has_failed() && store.flush().is_err() && unsynced::is_marked(dir.path()));
    store.write(&[put("b", "2")]).unwrap();
    assert!(!store.has_failed() && !unsynced::is_marked(dir.path()));
    store.flush().unwrap();
    assert_eq!(store.get(b"a").unwrap().unwrap(), "1");
}

#[test]
fn opening_invalid_database_fails_with_path() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join(FILE), [7; 20_000]).unwrap();
    let error = SqliteStore::open(dir.path(), &OPTIONS).unwrap_err();
    assert!(matches!(&error, Error::Corrupt(what) if what.contains("restore")), "{error}");
    assert!(error.to_string().contains(&dir.path().display().to_string()), "{error}");
}

#[test]
fn database_from_later_release_fails_with_format_error() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir);
    store
        .with(|db| {
            db.writer.lock().pragma_update(None, "user_version", 9).unwrap();
            Ok(())
        })
        .unwrap();
    drop(store);
    let error = SqliteStore::open(dir.path(), &OPTIONS).unwrap_err().to_string();
    assert!(error.contains("format 9"), "{error}");
}

fn scrub(store: &SqliteStore, mut between_steps: impl FnMut()) {
    let mut position = None;
    while let Some(next) = store.scrub(position).unwrap() {
        position = Some(next);
        between_steps();
    }
}

fn files_have(dir: &tempfile::TempDir, text: &str) -> bool {
    let mut files = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
    files.any(|file| String::from_utf8_lossy(&fs::read(file).unwrap()).contains(text))
}

#[test]
fn secure_deletion_erases_deleted_rows_and_keeps_all_others() {
    // Earlier releases had it off.
    for secure_delete in ["OFF", "FAST"] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir);
        let sql = |text: &str| {
            let db = store.db.read();
            let writer = db.as_ref().unwrap().writer.lock();
            writer.query_row(text, [], |row| row.get::<_, rusqlite::types::Value>(0)).unwrap()
        };
        sql(&format!("PRAGMA secure_delete = {secure_delete}"));
        let row = |n: usize| {
            let word = if n % 3 == 1 && n < 6_000 { "secret" } else { "public" };
            let key = word.repeat(if n.is_multiple_of(50) { 400 } else { 1 });
            let length = n * 7_919 % if n.is_multiple_of(4) { 4_001 } else { 101 };
            put(format!("{:05}{key}", n * 7_919 % 10_007), word.repeat(length))
        };
        store.write(&(0..6_000).map(row).collect::<Vec<_>>()).unwrap();
        store.write(&(1..6_000).step_by(3).map(|n| (row(n).0, None)).collect::<Vec<_>>()).unwrap();
        let mut end = 6_000;
        let mut work = || {
            store.write(&(end..end + 200).map(row).collect::<Vec<_>>()).unwrap();
            store.tidy().unwrap();
            end += 200;
        };
        work();
        assert!(files_have(&dir, "secret"));
        scrub(&store, &mut work);
        scrub(&store, &mut work);
        work();
        assert!(!files_have(&dir, "secret"), "{secure_delete}");
        assert_eq!(sql("PRAGMA integrity_check"), "ok".to_owned().into());
        assert!(end > 6_800, "a scrub takes several steps");
        for (key, value) in (0..end).filter(|n| n % 3 != 1 || *n >= 6_000).map(row) {
            assert_eq!(store.get(&key), Ok(value));
        }
    }
}

#[test]
fn flipped_bit_never_marks_live_row_as_unused_space() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir);
    store.write(&(0..20).map(|n| put(numbered(n), vec![b'v'; 99])).collect::<Vec<_>>()).unwrap();
    store.write(&[(numbered(7), None)]).unwrap();
    drop(store);
    let file = fs::read(dir.path().join(FILE)).unwrap();
    let sound = file.chunks(usize::try_from(PAGE).unwrap()).nth(2).unwrap();
    assert!(sound.contains(&b'v') && page::PageLayout::of(sound).is_some());
    for (at, bit) in (0..sound.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        let mut page = sound.to_vec();
        page[at] ^= 1 << bit;
        for unused in page::PageLayout::of(&page).unwrap_or_default().unused {
            assert!(!sound[unused].contains(&b'v'), "bit {bit} of byte {at}");
        }
    }
}
