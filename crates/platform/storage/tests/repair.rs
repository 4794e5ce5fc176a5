//! Repairs of a damaged database, and the return of free space, on a disk that is full, fails or loses power.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used)]

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fs::{self, File},
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
};

use bytes::Bytes;
use everspan_storage::{Error, SqliteOptions, SqliteStore, Store};
use rusqlite::Connection;

const OPTIONS: SqliteOptions = SqliteOptions { cache_bytes: 1 << 20 };
const PAGE: u64 = 8192;
/// Rows in the closed database, and rows that only its write-ahead log has.
const ROWS: (u8, u8) = (20, 24);
/// Writes tried after a fault. Later repair attempts are further apart than that.
const ATTEMPTS: usize = 4;
const WRITTEN: &str = "the new row is durable";

fn rows(numbers: std::ops::Range<u8>) -> BTreeMap<Bytes, Bytes> {
    let size = |n: u8| if n.is_multiple_of(8) { 9_000 } else { 1_500 };
    numbers.map(|n| (Bytes::from(vec![n]), Bytes::from(vec![n; size(n)]))).collect()
}

fn write(store: &SqliteStore, rows: BTreeMap<Bytes, Bytes>) -> Result<(), Error> {
    let ops: Vec<_> = rows.into_iter().map(|(key, value)| (key, Some(value))).collect();
    store.write(&ops)?;
    store.flush()
}

fn read(store: &SqliteStore) -> Result<BTreeMap<Bytes, Bytes>, Error> {
    Ok(store.scan(&[], &[0xff], usize::MAX, false)?.into_iter().collect())
}

/// Creates a database as a killed process leaves it. The page of an empty table is damaged, so no row is
/// missing, but every write needs a repair first.
fn damaged(dir: &Path) {
    let original = tempfile::tempdir().unwrap();
    let file = original.path().join("rows.db");
    write(&SqliteStore::open(original.path(), &OPTIONS).unwrap(), rows(0..ROWS.0)).unwrap();
    let page: u64 = {
        let root = "SELECT rootpage FROM sqlite_master WHERE name = 'lost'";
        Connection::open(&file)
            .unwrap()
            .query_row(root, [], |row| row.get::<_, u32>(0))
            .unwrap()
            .into()
    };
    let store = SqliteStore::open(original.path(), &OPTIONS).unwrap();
    write(&store, rows(ROWS.0..ROWS.1)).unwrap();
    fs::create_dir(dir).unwrap();
    for name in ["rows.db", "rows.db-wal"] {
        fs::copy(original.path().join(name), dir.join(name)).unwrap();
    }
    let copy = File::options().write(true).open(dir.join("rows.db")).unwrap();
    copy.write_all_at(&[0xEE; 64], (page - 1) * PAGE).unwrap();
}

/// The library that simulates disk failures.
fn failing_disk() -> &'static Path {
    static LIBRARY: OnceLock<(tempfile::TempDir, PathBuf)> = OnceLock::new();
    let build = || {
        let dir = tempfile::tempdir().unwrap();
        let library = dir.path().join("failing_disk.so");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/failing_disk.c");
        let mut compiler = Command::new("cc");
        compiler
            .args(["-O1", "-U_FORTIFY_SOURCE", "-shared", "-fPIC", "-o"])
            .arg(&library)
            .arg(source);
        assert!(compiler.status().unwrap().success());
        (dir, library)
    };
    &LIBRARY.get_or_init(build).1
}

/// State of the directory after a repair on a failing disk.
struct RepairLeftovers {
    dir: tempfile::TempDir,
    /// The new row was acknowledged.
    is_written: bool,
}

impl RepairLeftovers {
    fn disk(&self) -> PathBuf {
        self.dir.path().join("disk")
    }

    fn names(&self) -> BTreeSet<String> {
        let names = fs::read_dir(self.disk()).unwrap();
        names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    /// The directory after a power cut. File names are the current or the last synced ones, and each file has
    /// its last synced content.
    fn after_power_cut(&self, with_synced_names: bool) -> PathBuf {
        let (synced, to) = (self.dir.path().join("synced"), self.dir.path().join("after"));
        let _ = fs::remove_dir_all(&to);
        fs::create_dir(&to).unwrap();
        let names: Vec<(String, String)> = if with_synced_names {
            let names = fs::read_to_string(synced.join("names")).unwrap();
            let line = |line: &str| {
                let (inode, name) = line.split_once(' ').unwrap();
                (inode.to_owned(), name.to_owned())
            };
            names.lines().map(line).collect()
        } else {
            let inode =
                |name: &String| fs::metadata(self.disk().join(name)).unwrap().ino().to_string();
            self.names().into_iter().map(|name| (inode(&name), name)).collect()
        };
        for (inode, name) in names {
            let content = fs::read(synced.join(inode)).unwrap_or_default();
            fs::write(to.join(name), content).unwrap();
        }
        to
    }

    /// Checks that the database has every acknowledged row and accepts writes.
    fn check(&self, dir: &Path) {
        let store = SqliteStore::open(dir, &OPTIONS).unwrap();
        let mut found = read(&store).unwrap();
        let is_written = found.remove(&[ROWS.1][..]).is_some();
        assert!(found == rows(0..ROWS.1), "rows {:?} are left", found.keys());
        assert!(is_written || !self.is_written, "the new row is missing");
        write(&store, rows(99..100)).unwrap();
        assert_eq!(read(&store).unwrap().len(), found.len() + usize::from(is_written) + 1);
    }
}

/// Writes a row to a damaged database in another process whose disk fails at call `at`. Returns `None` if
/// there are fewer calls.
fn repair(fault: &str, at: usize) -> Option<RepairLeftovers> {
    on_failing_disk(damaged, "writes_to_a_failing_disk", fault, at)
}

/// Runs the ignored `test` in such a process, on the database that `prepare` creates.
fn on_failing_disk(
    prepare: fn(&Path),
    test: &str,
    fault: &str,
    at: usize,
) -> Option<RepairLeftovers> {
    let dir = tempfile::tempdir().unwrap();
    let (disk, met, synced) =
        (dir.path().join("disk"), dir.path().join("met"), dir.path().join("synced"));
    prepare(&disk);
    fs::create_dir(&synced).unwrap();
    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", test, "--ignored", "--nocapture"])
        .env("LD_PRELOAD", failing_disk())
        .env("DISK", &disk)
        .env("FAULT", fault)
        .env("FAULT_AT", at.to_string())
        .env("FAULT_MET", &met)
        .env("SYNCED", &synced)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success(),
        "{fault} at {at}: {text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    met.exists().then(|| RepairLeftovers { is_written: text.contains(WRITTEN), dir })
}

/// Checks the state after each fault. Returns the number of faults, and the number after which the row was
/// written.
fn repair_with_each(fault: &str, check: impl Fn(&RepairLeftovers)) -> (usize, usize) {
    // The last line names the fault that a failed check is about.
    let left = (1..).map_while(|at| {
        println!("{fault} at call {at}");
        repair(fault, at)
    });
    let left = left.inspect(check);
    let written: Vec<bool> = left.map(|left| left.is_written).collect();
    (written.len(), written.into_iter().filter(|is_written| *is_written).count())
}

#[test]
#[ignore = "the other tests run it in processes of its own"]
fn writes_to_a_failing_disk() {
    let Some(disk) = env::var_os("DISK") else { return };
    let Ok(store) = SqliteStore::open(Path::new(&disk), &OPTIONS) else { return };
    for _ in 0..ATTEMPTS {
        if write(&store, rows(ROWS.1..ROWS.1 + 1)).is_ok() {
            println!("{WRITTEN}");
            break;
        }
        // Reads continue during the repair, if the disk allows it.
        match read(&store) {
            Ok(found) => assert!(found.len() >= rows(0..ROWS.1).len(), "{:?}", found.keys()),
            Err(error) => assert!(matches!(error, Error::Io(_)), "{error}"),
        }
    }
}

#[test]
fn repair_on_a_full_disk_keeps_the_old_database() {
    let (faults, written) = repair_with_each("full", |left| {
        for name in left.names() {
            assert!(name.starts_with("rows.db"), "{name} takes room");
        }
        left.check(&left.disk());
    });
    assert!(faults > 10, "only {faults} writes");
    assert!(written * 2 > faults, "only {written} of {faults} repairs ended once there was room");
}

#[test]
fn io_error_during_database_repair_loses_no_rows() {
    let (faults, written) = repair_with_each("error", |left| left.check(&left.disk()));
    assert!(faults > 40 && written * 2 > faults, "{written} of {faults}");
}

#[test]
fn power_cut_during_repair_loses_no_rows() {
    let (faults, _) = repair_with_each("cut", |left| {
        left.check(&left.after_power_cut(true));
        left.check(&left.after_power_cut(false));
        left.check(&left.disk());
    });
    assert!(faults > 20, "only {faults} calls");
}

/// Free pages that the database keeps, its rows, and what is not worth a copy of the write-ahead log, in bytes.
const TIDY_BYTES_MAX: u64 = 3_500_000;

fn length(dir: &Path) -> u64 {
    fs::metadata(dir.join("rows.db")).unwrap().len()
}

/// Creates a database whose rows lie behind the pages of `megabytes` of deleted ones.
fn emptied(dir: &Path, megabytes: u8) -> SqliteStore {
    let store = SqliteStore::open(dir, &OPTIONS).unwrap();
    let keys = (0..megabytes).map(|n| Bytes::from(vec![200, n]));
    write(&store, keys.clone().map(|key| (key, vec![7; 1 << 20].into())).collect()).unwrap();
    write(&store, rows(0..ROWS.1)).unwrap();
    store.write(&keys.map(|key| (key, None)).collect::<Vec<_>>()).unwrap();
    store.flush().unwrap();
    assert!(length(dir) > u64::from(megabytes) << 20);
    store
}

#[test]
fn idle_database_file_shrinks_after_rows_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let store = emptied(dir.path(), 30);
    while store.tidy().unwrap() {}
    assert!(length(dir.path()) < TIDY_BYTES_MAX, "{} bytes", length(dir.path()));
    assert_eq!(read(&store), Ok(rows(0..ROWS.1)));
}

#[test]
fn database_file_shrinks_once_a_concurrent_reader_finishes() {
    let dir = tempfile::tempdir().unwrap();
    let store = emptied(dir.path(), 30);
    let reader = Connection::open(dir.path().join("rows.db")).unwrap();
    reader.execute_batch("BEGIN").unwrap();
    reader.query_row("SELECT count(*) FROM rows", [], |_| Ok(())).unwrap();
    while store.tidy().unwrap() {}
    assert!(length(dir.path()) > 30 << 20);
    drop(reader);
    assert_eq!(store.tidy(), Ok(false));
    assert!(length(dir.path()) < TIDY_BYTES_MAX, "{} bytes", length(dir.path()));
}

/// Earlier releases freed the pages in the write-ahead log, and left the file as it was.
#[test]
fn database_file_shrinks_after_a_restart() {
    let (old, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let _open = emptied(old.path(), 30);
    let db = Connection::open(old.path().join("rows.db")).unwrap();
    // A small cache would spill the freed pages into the log, and a long log is copied when the database opens.
    db.pragma_update(None, "cache_size", 10_000).unwrap();
    db.pragma_query(None, "incremental_vacuum", |_| Ok(())).unwrap();
    for name in ["rows.db", "rows.db-wal"] {
        fs::copy(old.path().join(name), dir.path().join(name)).unwrap();
    }
    let store = SqliteStore::open(dir.path(), &OPTIONS).unwrap();
    assert!(length(dir.path()) > 30 << 20);
    assert_eq!(store.tidy(), Ok(false));
    assert!(length(dir.path()) < 1 << 20, "{} bytes", length(dir.path()));
    assert_eq!(read(&store), Ok(rows(0..ROWS.1)));
}

#[test]
#[ignore = "the other tests run it in processes of its own"]
fn tidies_on_a_failing_disk() {
    let Some(disk) = env::var_os("DISK") else { return };
    let Ok(store) = SqliteStore::open(Path::new(&disk), &OPTIONS) else { return };
    while store.tidy() == Ok(true) {}
    // Like a killed process, it does not close the database.
    std::mem::forget(store);
}

#[test]
fn power_cut_while_database_file_shrinks_loses_no_rows() {
    let prepare = |dir: &Path| drop(emptied(dir, 4));
    let check = |left: &RepairLeftovers| {
        for dir in [left.after_power_cut(true), left.disk()] {
            left.check(&dir);
            let store = SqliteStore::open(&dir, &OPTIONS).unwrap();
            while store.tidy().unwrap() {}
            assert!(length(&dir) < TIDY_BYTES_MAX, "{} bytes", length(&dir));
        }
    };
    let is_cut = |at: &usize| {
        on_failing_disk(prepare, "tidies_on_a_failing_disk", "cut", *at).inspect(check).is_some()
    };
    // Most calls write a page to the write-ahead log. The last ones shorten the file and sync it.
    let late = (1..).step_by(16).take_while(is_cut).last().unwrap();
    assert!(late > 16, "only about {late} calls");
    assert!((late - 8..).take_while(is_cut).count() > 8);
}
