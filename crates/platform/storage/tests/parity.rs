//! The parity undoes damage to any page of keys, and brings no deleted row back.
#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt, path::Path};

use bytes::Bytes;
use everspan_base::golden::RecordKind;
use everspan_storage::{Error, SqliteOptions, SqliteStore, Store};
use rusqlite::Connection;
use tempfile::TempDir;

const PAGE: usize = 8192;
const ROWS: usize = 600;
const LEAVES: &str = "name = 'rows' AND pagetype = 'leaf'";

type Model = BTreeMap<Bytes, Bytes>;

fn open(dir: &Path) -> SqliteStore {
    let store = SqliteStore::open(dir, &SqliteOptions { cache_bytes: 1 << 20 }).unwrap();
    store.keep_spares(b"o").unwrap();
    store
}

fn connect(dir: &TempDir) -> Connection {
    Connection::open(dir.path().join("rows.db")).unwrap()
}

fn dice(seed: usize) -> usize {
    farmhash::fingerprint32(&seed.to_le_bytes()) as usize
}

fn key(n: usize) -> Bytes {
    format!("\0\0\0\x01r{n:06}{}", "k".repeat(if n % 202 == 4 { 2_500 } else { n % 40 })).into()
}

/// The first half has the empty values of an index.
fn value(n: usize, version: usize) -> Bytes {
    let length =
        if n < ROWS { 0 } else { [0, 20, 150, 600, 1_800, 1_800, 9_000][dice(n + version) % 7] };
    (0..length).map(|at| (at * 31 + n + version).to_le_bytes()[0]).collect()
}

/// A write that meets damage fails, and its repetition rebuilds the database.
fn write(store: &SqliteStore, model: &mut Model, ops: &[(Bytes, Option<Bytes>)]) {
    store.write(ops).or_else(|_| store.write(ops)).unwrap();
    for (key, value) in ops {
        match value {
            Some(value) => model.insert(key.clone(), value.clone()),
            None => model.remove(key),
        };
    }
}

/// Adds, changes and deletes rows, also absent ones, in order or not.
fn change(store: &SqliteStore, model: &mut Model, seed: usize) {
    let op = |step: usize| {
        let n = dice(seed * 1_000 + step) % (2 * ROWS);
        (key(n), step.is_multiple_of(2).then(|| value(n, step)))
    };
    let mut ops: Vec<_> = (0..300).map(op).collect();
    ops[..200].sort_by_key(|(key, _)| key.clone());
    ops.chunks(50).for_each(|ops| write(store, model, ops));
}

fn filled() -> (TempDir, Model) {
    let (dir, mut model) = (tempfile::tempdir().unwrap(), Model::new());
    let store = open(dir.path());
    let ops: Vec<_> = (0..ROWS).map(|n| (key(2 * n), Some(value(2 * n, 0)))).collect();
    write(&store, &mut model, &ops);
    change(&store, &mut model, 0);
    (dir, model)
}

/// The offsets of the pages that meet a condition on `dbstat`.
fn pages(dir: &TempDir, condition: &str) -> Vec<usize> {
    let db = connect(dir);
    let mut query = db.prepare(&format!("SELECT pageno FROM dbstat WHERE {condition}")).unwrap();
    let pages = query.query_map([], |row| row.get::<_, u32>(0)).unwrap();
    pages.map(|page| (page.unwrap() as usize - 1) * PAGE).collect()
}

fn damaged_copy(dir: &TempDir, damage: impl FnOnce(&mut [u8])) -> TempDir {
    let (mut file, copy) =
        (fs::read(dir.path().join("rows.db")).unwrap(), tempfile::tempdir().unwrap());
    damage(&mut file);
    fs::write(copy.path().join("rows.db"), file).unwrap();
    copy
}

fn without_leaves(dir: &TempDir, count: usize) -> TempDir {
    let leaves = pages(dir, LEAVES);
    damaged_copy(dir, |file| leaves[..count].iter().for_each(|at| file[*at..][..PAGE].fill(0)))
}

/// Counts the keys, used or not, that read as damaged. All others must read as the model says.
fn unreadable(store: &SqliteStore, model: &Model, case: &str) -> usize {
    let is_unreadable = |key: &Bytes| match store.get(key) {
        Err(Error::Corrupt(_)) => true,
        found => {
            assert!(found == Ok(model.get(key).cloned()), "{case}: {key:?} is {found:?}");
            false
        }
    };
    (0..2 * ROWS).map(key).filter(is_unreadable).count()
}

fn assert_whole(store: &SqliteStore, model: &Model, case: &str) {
    assert_eq!(unreadable(store, model, case), 0, "{case}");
    let rows = store.scan(&[], &[9], usize::MAX, false).expect(case);
    assert!(rows.into_iter().eq(model.clone()), "{case}");
}

/// In every other case, writes meet the damage before any read does.
#[test]
fn a_lost_page_or_sector_loses_no_row() {
    let (dir, model) = filled();
    let inner = pages(&dir, "name IN ('rows', 'large') AND pagetype = 'internal'");
    let all = pages(&dir, "pageno > 1 AND name != 'large'");
    assert!(inner.len() > 3, "`rows` has three levels");
    for seed in 0..if std::env::var_os("EVERSPAN_LONG").is_some() { 1_000 } else { 72 } {
        let choice = if seed % 5 == 0 { &inner } else { &all };
        let length = [PAGE, 4096, 512][seed % 3];
        let at = choice[dice(seed) % choice.len()] + dice(seed + 1) % (PAGE / length) * length;
        let byte = |n| if seed % 4 < 2 { 0 } else { dice(seed * PAGE + n).to_le_bytes()[0] };
        let copy = damaged_copy(&dir, |file| (0..length).for_each(|n| file[at + n] = byte(n)));
        let (store, mut model) = (open(copy.path()), model.clone());
        if seed % 2 == 0 {
            change(&store, &mut model, seed);
        }
        assert_whole(&store, &model, &format!("seed {seed}: {length} bytes at {at}"));
    }
}

#[test]
fn a_flipped_bit_in_a_cell_loses_no_row() {
    let (dir, model) = filled();
    let leaves = pages(&dir, LEAVES);
    for seed in 0..if std::env::var_os("EVERSPAN_LONG").is_some() { 1_000 } else { 48 } {
        let page = leaves[dice(seed) % leaves.len()];
        let copy = damaged_copy(&dir, |file| {
            let pointer = page + 8 + dice(seed + 1) % usize::from(file[page + 4]) * 2;
            let cell = usize::from(u16::from_be_bytes([file[pointer], file[pointer + 1]]));
            // A short cell begins with its length. Behind it may be a free block, whose damage can hide rows.
            let length = usize::from(file[page + cell]).min(60);
            file[page + cell + dice(seed + 2) % length] ^= 1 << (dice(seed + 3) % 8);
        });
        let (store, mut model) = (open(copy.path()), model.clone());
        if seed % 2 == 0 {
            change(&store, &mut model, seed);
        }
        assert_whole(&store, &model, &format!("seed {seed}"));
    }
}

#[test]
fn parity_recovers_four_lost_pages_repeatedly() {
    let (mut dir, mut model) = filled();
    for round in 1..4 {
        dir = without_leaves(&dir, 4);
        let store = open(dir.path());
        assert_whole(&store, &model, "four pages");
        change(&store, &mut model, round);
    }
}

#[test]
fn parity_recovers_truncated_file() {
    let (dir, mut model) = (tempfile::tempdir().unwrap(), Model::new());
    let ops: Vec<_> = (5..200).map(|n| (key(n), Some(vec![7; 300].into()))).collect();
    write(&open(dir.path()), &mut model, &ops);
    let file = fs::File::options().write(true).open(dir.path().join("rows.db")).unwrap();
    file.set_len(file.metadata().unwrap().len() - 2 * PAGE as u64).unwrap();
    assert_whole(&open(dir.path()), &model, "two pages short");
}

#[test]
fn rows_that_parity_cannot_recover_read_as_damaged() {
    let (dir, model) = filled();
    let large = pages(&dir, "name = 'large' AND pagetype = 'leaf'")[1];
    let without_values = damaged_copy(&dir, |file| file[large..][..PAGE].fill(0));
    for (copy, expected) in [(without_leaves(&dir, 20), 100..2 * ROWS), (without_values, 1..10)] {
        let lost = unreadable(&open(copy.path()), &model, "first");
        assert!(expected.contains(&lost), "{lost}");
        // Another rebuild would drop this table.
        connect(&copy).execute_batch("CREATE TABLE witness (a)").unwrap();
        assert_eq!(unreadable(&open(copy.path()), &model, "again"), lost);
        connect(&copy).execute_batch("DROP TABLE witness").unwrap();
    }
}

#[test]
fn rebuild_does_not_resurrect_rows_deleted_while_hidden_by_damage() {
    let (dir, mut model) = filled();
    let leaf = pages(&dir, LEAVES)[0];
    let copy = damaged_copy(&dir, |file| file[leaf + 4] -= 8);
    let store = open(copy.path());
    write(&store, &mut model, &(0..ROWS).map(|n| (key(n), None)).collect::<Vec<_>>());
    store.request_rebuild();
    store.write(&[]).unwrap();
    assert!(unreadable(&store, &model, "hidden") <= 8);
}

#[test]
fn parity_is_recomputed_after_write_by_earlier_release() {
    let (dir, mut model) = filled();
    let many: Vec<_> = (0..25_000)
        .map(|n| (format!("\0\0\0\x01r000100-{n}").into(), Some(Bytes::new())))
        .collect();
    write(&open(dir.path()), &mut model, &many);
    let (first, _) = model.pop_first().unwrap();
    connect(&dir).execute("DELETE FROM rows WHERE k = ?1", [&first[..]]).unwrap();
    let store = open(dir.path());
    for (seed, has_more) in [(1, true), (2, false)] {
        change(&store, &mut model, seed);
        assert_eq!(store.tidy(), Ok(has_more));
    }
    drop(store);
    assert_whole(&open(without_leaves(&dir, 3).path()), &model, "after the steps");
}

/// The tables `spares` and `parity`, the latter without its empty cells.
#[test]
fn golden_redundant_copy_and_parity_encoding_is_unchanged() {
    let sample = Model::from([
        ("\0\0\0\x01o1".into(), "message".into()),
        (key(1), vec![7; 70].into()),
        (key(2), vec![8; 2_000].into()),
    ]);
    let dir = tempfile::tempdir().unwrap();
    let ops: Vec<_> =
        sample.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
    open(dir.path()).write(&ops).unwrap();
    let blob = |query| connect(&dir).query_row(query, [], |row| row.get::<_, Vec<u8>>(0)).unwrap();
    let mut rows = vec![(
        blob("SELECT k FROM spares"),
        blob("SELECT CAST(sums || ' ' || v AS BLOB) FROM spares"),
    )];
    for (number, cell) in (0_u16..).zip(blob("SELECT v FROM parity").chunks(64)) {
        rows.extend((cell != [0; 64]).then(|| (number.to_be_bytes().to_vec(), cell.to_vec())));
    }
    // The check shows that this database has the file's bytes. Another version of the parity is computed again.
    let restore = |_: &_| {
        open(without_leaves(&dir, 1).path()).scan(&[], &[9], 9, false).map(Model::from_iter)
    };
    RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name: "redundancy", version: 1 }
        .check(&sample, &rows, restore);
}

/// With or without a parity, as on a single node and in a cluster.
#[test]
fn detected_lost_page_write_never_yields_outdated_rows() {
    let (dir, mut model) = filled();
    let (old, old_leaves) = (fs::read(dir.path().join("rows.db")).unwrap(), pages(&dir, LEAVES));
    change(&open(dir.path()), &mut model, 1);
    for has_parity in [true, false] {
        if !has_parity {
            connect(&dir).execute_batch("DELETE FROM parity").unwrap();
        }
        let mut noticed = 0;
        for at in pages(&dir, LEAVES).into_iter().filter(|at| old_leaves.contains(at)) {
            let copy =
                damaged_copy(&dir, |file| file[at..][..PAGE].copy_from_slice(&old[at..][..PAGE]));
            let inode = || fs::metadata(copy.path().join("rows.db")).unwrap().ino();
            let (before, options) = (inode(), SqliteOptions { cache_bytes: 1 << 20 });
            let store = SqliteStore::open(copy.path(), &options).unwrap();
            let mut position = store.check_structure(None).unwrap();
            while position.is_some() {
                position = store.check_structure(position).unwrap();
            }
            if inode() != before {
                noticed += 1;
                unreadable(&store, &model, &format!("offset {at}, parity: {has_parity}"));
            } else if has_parity {
                // A rebuild for any other reason notices it too.
                store.request_rebuild();
                store.write(&[]).unwrap();
                unreadable(&store, &model, &format!("offset {at}, found by the parity"));
            }
        }
        assert!(noticed > 2, "{noticed}");
    }
}
