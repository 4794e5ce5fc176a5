//! Damage to a page's structure yields either correct rows or an error, and never silently missing rows.
#![allow(clippy::unwrap_used)]

use std::{fs, path::Path};

use bytes::Bytes;
use everspan_storage::{Error, SqliteOptions, SqliteStore, Store};
use rusqlite::Connection;

const PAGE: usize = 8192;
const ROWS: u16 = 90;

fn open(dir: &Path) -> SqliteStore {
    SqliteStore::open(dir, &SqliteOptions { cache_bytes: 1 << 20 }).unwrap()
}

/// Some keys and some values exceed their page.
fn row(n: u16) -> (Bytes, Option<Bytes>) {
    let padding = vec![7; if n % 31 == 5 { 2_500 } else { 0 }];
    let key = [&b"\0\0\0\x01o"[..], &n.to_be_bytes(), &padding].concat();
    let value = n.to_be_bytes().repeat(if n % 29 == 3 { 2_000 } else { 600 });
    (key.into(), Some(value.into()))
}

fn check(store: &SqliteStore, mut between_steps: impl FnMut()) {
    let mut position = None;
    while let Some(next) = store.check_structure(position).unwrap() {
        position = Some(next);
        between_steps();
    }
}

fn filled(spare_kinds: &'static [u8]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.keep_spares(spare_kinds).unwrap();
    store.write(&(0..ROWS).map(row).collect::<Vec<_>>()).unwrap();
    dir
}

/// The offsets of the header, the cell pointers and the child pointers in one page of each level of `rows`.
fn structure(file: &[u8]) -> Vec<usize> {
    let short = |at: usize| usize::from(u16::from_be_bytes([file[at], file[at + 1]]));
    let (mut page, mut offsets) = (2 * PAGE, Vec::new());
    for header in [12, 12, 8] {
        assert_eq!(file[page], if header == 12 { 2 } else { 10 });
        let pointers = page + header..page + header + 2 * short(page + 3);
        offsets.extend(page..pointers.end);
        if header == 12 {
            offsets.extend(pointers.step_by(2).map(|at| page + short(at) + 3));
            page = (short(page + short(page + header) + 2) - 1) * PAGE;
        }
    }
    offsets
}

/// Checks a damaged file, and returns how many rows it has lost.
fn lost_rows(file: &[u8], case: &str) -> usize {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("rows.db"), file).unwrap();
    let (store, mut lost) = (open(dir.path()), 0);
    check(&store, || ());
    for (key, value) in (0..ROWS).map(row) {
        match store.get(&key) {
            Err(Error::Corrupt(_)) => lost += 1,
            found => assert!(found == Ok(value), "{case}: {found:?}"),
        }
    }
    match store.scan(&[], &[9], usize::MAX, false) {
        Ok(rows) => assert_eq!(rows.len(), usize::from(ROWS), "{case}"),
        Err(error) => assert!(matches!(error, Error::Corrupt(_)), "{error}"),
    }
    lost
}

/// Flips one in `stride` bits, each in a copy of its own. A long run flips all.
fn flip_bits(spare_kinds: &'static [u8], stride: usize) {
    let stride = if std::env::var_os("EVERSPAN_LONG").is_some() { 1 } else { stride };
    let sound = fs::read(filled(spare_kinds).path().join("rows.db")).unwrap();
    let bits = structure(&sound).into_iter().flat_map(|at| (0..8).map(move |bit| (at, bit)));
    let (mut cases, mut lost) = (0, 0);
    for (at, bit) in bits.step_by(stride) {
        let (case, mut file) = (format!("bit {bit} of byte {at}"), sound.clone());
        file[at] ^= 1 << bit;
        lost += lost_rows(&file, &case);
        assert!(lost == 0 || spare_kinds.is_empty(), "{case}");
        cases += 1;
    }
    println!("{cases} cases lost {lost} rows");
    assert!(lost < cases * usize::from(ROWS) / 4);
}

#[test]
fn rows_hidden_by_flipped_bits_read_as_damaged() {
    flip_bits(b"", 5);
}

#[test]
fn redundant_copies_restore_rows_hidden_by_flipped_bits() {
    flip_bits(b"o", 11);
}

#[test]
fn misplaced_pages_and_cells_lose_no_row_silently() {
    let sound = fs::read(filled(b"").path().join("rows.db")).unwrap();
    let is_leaf = |at: &usize| sound[*at] == 10 && sound[at + 4] >= 2;
    let leaves: Vec<usize> = (2 * PAGE..sound.len()).step_by(PAGE).filter(is_leaf).collect();
    assert!(leaves.len() > 10);
    for pair in leaves.windows(2) {
        for (from, to) in [(pair[0], pair[1]), (pair[1], pair[0])] {
            let mut file = sound.clone();
            file.copy_within(from..from + PAGE, to);
            let lost = lost_rows(&file, &format!("the page at {from} over that at {to}"));
            assert_eq!(lost, usize::from(sound[to + 4]));
        }
        let mut file = sound.clone();
        file[pair[0] + 8..pair[0] + 12].rotate_left(2);
        assert_eq!(lost_rows(&file, "swapped cells"), 0);
    }
}

#[test]
fn damaged_free_list_does_not_reallocate_used_pages() {
    let (dir, later) = (filled(b""), ROWS..2 * ROWS);
    let puts: Vec<_> = later.clone().map(row).collect();
    open(dir.path()).write(&puts).unwrap();
    open(dir.path()).write(&later.map(|n| (row(n).0, None)).collect::<Vec<_>>()).unwrap();
    let path = dir.path().join("rows.db");
    let sound = fs::read(&path).unwrap();
    for bit in 0..6 {
        let mut file = sound.clone();
        file[(usize::from(sound[35]) - 1) * PAGE + 11] ^= 1 << bit;
        fs::write(&path, file).unwrap();
        let store = open(dir.path());
        check(&store, || ());
        store.write(&puts).unwrap();
        assert!((0..2 * ROWS).map(row).all(|(key, value)| store.get(&key) == Ok(value)), "{bit}");
    }
}

#[test]
fn writes_during_structure_check_trigger_no_rebuild() {
    let dir = filled(b"");
    // A rebuild would drop this table.
    let sql = |text| Connection::open(dir.path().join("rows.db")).unwrap().execute_batch(text);
    sql("CREATE TABLE witness (a)").unwrap();
    let (store, mut round) = (open(dir.path()), 0_u16);
    store.write(&(0..4_000).map(row).collect::<Vec<_>>()).unwrap();
    for _ in 0..20 {
        check(&store, || {
            round += 1;
            let rows = (0..150).map(|n| row(round * 97 % 4_000 + n));
            let ops = rows.map(|(key, value)| (key, value.filter(|_| round % 3 == 1)));
            store.write(&ops.collect::<Vec<_>>()).unwrap();
            store.tidy().unwrap();
        });
    }
    assert!(round > 20);
    sql("DROP TABLE witness").unwrap();
}

#[test]
fn redundant_copy_restores_a_missing_row_unless_an_earlier_release_deleted_it() {
    let dir = filled(b"o");
    let db = Connection::open(dir.path().join("rows.db")).unwrap();
    let delete = |n| db.execute("DELETE FROM rows WHERE k = ?1", [&row(n).0[..]]).unwrap();
    delete(1);
    db.execute_batch("DROP TRIGGER row_deleted").unwrap();
    delete(2);
    let store = open(dir.path());
    store.keep_spares(b"o").unwrap();
    assert_eq!(store.get(&row(1).0), Ok(None));
    assert_eq!(store.get(&row(2).0), Ok(row(2).1));
}
