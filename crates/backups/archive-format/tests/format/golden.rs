//! Compatibility tests: archives of every released version stay readable, and the manual lists every column.

use std::{fs, path::Path};

use bytes::Bytes;
use everspan_archive_format::*;
use everspan_types::golden::{RecordKind, VARIABLE};
use prost::Message;

use crate::samples::{NAMESPACE, file_of, history, record};

const MANIFEST_DIR: &str = env!("CARGO_MANIFEST_DIR");

fn rows_of(table: Table, locations: &[HistoryLocation]) -> Vec<Row> {
    let of_run = |(n, location): (u64, &HistoryLocation)| {
        let mut steps = Steps::new(&record(n));
        history().events.iter().for_each(|event| steps.add(event));
        match table {
            Table::Workflows => vec![workflow_row(&record(n), None, Some(*location))],
            _ => steps.finish().take(table),
        }
    };
    (0..).zip(locations).flat_map(of_run).collect()
}

/// Since version 2, the first run is deleted.
fn sample_rows(version: u32, table: Table, locations: &[HistoryLocation]) -> Vec<Row> {
    let mut rows = rows_of(table, locations);
    if version > 1 && table == Table::Workflows {
        DeletionMark::set(&mut rows[0], Some(DeletionMark { micros: 9, root: 1 }));
    }
    rows
}

/// All objects of an archive with two runs.
fn sample_archive() -> Vec<(String, Bytes)> {
    let day = RunKey::of(&record(0)).unwrap().day();
    let mut histories = HistoriesWriter::new(1);
    (0..2).for_each(|_| histories.push(&[history().encode_to_vec()]).unwrap());
    let (object, locations) = histories.finish().unwrap();
    let (mut catalogue, bytes) = (DayCatalogue::default(), object.len() as u64);
    let mut objects = vec![(names::histories(day, 1), object)];
    for (number, table) in (2..).zip(Table::ALL) {
        let (bytes, file) = file_of(table, &sample_rows(VERSION, table, &locations), number);
        objects.push((names::table_file(table, day, number), bytes));
        catalogue.files.push(file);
    }
    let closes = catalogue.files[0].closes;
    catalogue.histories.push(HistoriesObject { number: 1, runs: 2, bytes, closes });
    let ((catalogue, entry), (index, file)) = (catalogue.encode(day, 6), sample_index());
    let settings = Some(StoredSettings::default());
    let root =
        Root { number: 1, days: vec![entry], index: vec![file], settings, ..Root::default() };
    objects.push((names::day_catalogue(day, 6), catalogue));
    objects.extend([(names::index(7), index), (names::root(1), root.encode())]);
    objects
}

fn sample_entries() -> Vec<IndexEntry> {
    let entry = |n| IndexEntry::new(&record(n).workflow_id, RunKey::of(&record(n)).unwrap());
    let mut entries = vec![entry(0), entry(1)];
    entries.sort();
    entries
}

fn sample_index() -> (Bytes, IndexFile) {
    encode_index(7, 0, sample_entries())
}

/// Compressed bytes differ between versions of libraries, so this archive is written once and then only read.
#[test]
fn golden_archives_of_all_format_versions_stay_readable() {
    let dir = |version| Path::new(MANIFEST_DIR).join(format!("tests/golden/archive.v{version}"));
    if std::env::var(VARIABLE).is_ok_and(|v| v == "write") && !dir(VERSION).exists() {
        for (name, bytes) in sample_archive() {
            fs::create_dir_all(dir(VERSION).join(&name).parent().unwrap()).unwrap();
            fs::write(dir(VERSION).join(name), bytes).unwrap();
        }
    }
    for version in 1..=VERSION {
        let get = |name: String| Bytes::from(fs::read(dir(version).join(name)).unwrap());
        let root = Root::decode(&get(names::root(1))).unwrap();
        let index = &root.index[0];
        assert_eq!(
            decode_index(index, &get(names::index(index.number))).unwrap(),
            sample_entries()
        );
        let entry = root.days[0];
        let catalogue = get(names::day_catalogue(entry.day, entry.number));
        let catalogue = DayCatalogue::decode(&entry, &catalogue).unwrap();
        let read = |table| {
            let file = catalogue.files_of(table).next().unwrap();
            decode_table(file, &get(names::table_file(table, entry.day, file.number))).unwrap()
        };
        let runs = read(Table::Workflows);
        let locations: Vec<_> = runs.iter().map(|row| history_location(row).unwrap()).collect();
        for table in Table::ALL {
            assert_eq!(read(table), sample_rows(version, table, &locations), "{table:?}");
        }
        assert_eq!(record_of(NAMESPACE, &runs[1]).unwrap(), record(1));
        let block = decode_block(&get(names::histories(entry.day, locations[1].object))).unwrap();
        assert_eq!(block[locations[1].item as usize], history().encode_to_vec());
    }
}

#[test]
fn golden_index_and_catalogue_encoding_is_unchanged() {
    let range = MicrosRange { first: 1, last: 2 };
    let file = TableFile {
        table: Table::Workflows,
        number: 2,
        rows: 3,
        bytes: 4,
        closes: range,
        starts: range,
        footer_offset: 5,
        footer_bytes: 6,
        footer_checksum: 7,
        deleted: DeletedRuns::default(),
    };
    let histories = vec![HistoriesObject { number: 1, runs: 3, bytes: 8, closes: range }];
    let catalogue = DayCatalogue { files: vec![file], histories };
    let ((day, entry), (index, file)) = (catalogue.encode(Day(20_816), 6), sample_index());
    let (days, owner) = (vec![entry], "a cluster".to_owned());
    let root = Root { number: 1, owner, days, index: vec![file], ..Root::default() };
    let rows = [root.encode(), day, index].map(|bytes| (Vec::new(), bytes.to_vec())).into();
    let kind = RecordKind { manifest_dir: MANIFEST_DIR, name: "catalogue", version: 1 };
    kind.check(&(root, catalogue, sample_entries()), &rows, |rows| {
        let root = Root::decode(&rows[0].1)?;
        let catalogue = DayCatalogue::decode(&root.days[0], &rows[1].1)?;
        let entries = decode_index(&root.index[0], &rows[2].1)?;
        Ok::<_, FormatError>((root, catalogue, entries))
    });
}

#[test]
fn golden_root_with_deletions_encoding_is_unchanged() {
    let (day, runs) = (Day(20_816), vec![record(0).run_id]);
    let (ids, file) = ErasuresFile::encode(8, runs.clone());
    let deleted = DeletionMark { micros: 9, root: 1 }.into();
    let root = Root {
        days: vec![DayEntry { day, deleted, ..Default::default() }],
        settings: Some(StoredSettings {
            namespace_id: "00000000-0000-0000-0000-000000000002".into(),
            namespace: "shop".into(),
            retention_seconds: Some(86_400),
            retention_root: 2,
            delete_micros: Some(3),
        }),
        expiries: vec![DayExpiry { before: day, micros: 4 }],
        erasures: vec![file],
        take_over_micros: Some(5),
        skipped: vec![6..7, 7..1_006],
        last_histories: Some((day, 7)),
        ..Root::default()
    };
    let rows = [root.encode(), ids].map(|bytes| (Vec::new(), bytes.to_vec())).into();
    let kind = RecordKind { manifest_dir: MANIFEST_DIR, name: "deletions", version: 2 };
    kind.check(&(runs, root), &rows, |rows| {
        let root = Root::decode(&rows[0].1)?;
        Ok::<_, FormatError>((root.erasures[0].decode(&rows[1].1)?, root))
    });
}

#[test]
fn manual_documents_every_archive_column() {
    let manual =
        fs::read_to_string(Path::new(MANIFEST_DIR).join("../../../docs/reference/tables.md"))
            .unwrap();
    for table in Table::ALL {
        let line = |column: &Column| {
            let kind = match column.kind {
                ColumnKind::Text => "text",
                ColumnKind::Json => "JSON",
                ColumnKind::Int => "integer",
                ColumnKind::Double => "double",
                ColumnKind::Time => "time",
                ColumnKind::Bytes => "bytes",
            };
            format!("| `{}` | {kind} | {} |\n", column.name, column.description)
        };
        let (shown, internal): (Vec<_>, Vec<_>) =
            table.columns().iter().partition(|c| !c.is_internal);
        for columns in [shown, internal] {
            let lines: String = columns.into_iter().map(line).collect();
            assert!(
                manual.contains(&lines),
                "docs/reference/tables.md lacks, for {}:\n{lines}",
                table.name()
            );
        }
    }
}
