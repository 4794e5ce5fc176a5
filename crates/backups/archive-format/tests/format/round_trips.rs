//! Round-trip tests of writing and reading archives.

use bytes::Bytes;
use everspan_archive_format::*;
use everspan_proto::{history::History, workflowservice::DescribeWorkflowExecutionResponse};
use everspan_types::{RunId, Time};
use everspan_visibility::{Record, Value};
use proptest::{collection, option, prelude::*};
use prost::Message;

use crate::samples::{NAMESPACE, NOON_MILLIS, file_of, history, record};

fn values() -> impl Strategy<Value = Value> {
    use proptest::num::f64::{NEGATIVE, NORMAL, POSITIVE, SUBNORMAL, ZERO};
    prop_oneof![
        ".*".prop_map(Value::Keyword),
        ".*".prop_map(Value::Text),
        collection::vec(".*", 1..3).prop_map(Value::KeywordList),
        any::<i64>().prop_map(Value::Int),
        (POSITIVE | NEGATIVE | NORMAL | SUBNORMAL | ZERO).prop_map(Value::Double),
        any::<bool>().prop_map(Value::Bool),
        any::<i64>().prop_map(|nanos| Value::Datetime(nanos.into())),
    ]
}

prop_compose! {
    fn records()(
        texts in [".*", ".*", ".*"],
        status in 2..=7,
        nanos in [0..10_000_000_000_000_u64, 0..10_000_000_000_000, 0..10_000_000_000_000],
        parent in option::of(".+"),
        search_attributes in collection::btree_map(".*", values(), 0..4),
    ) -> Record {
        let [workflow_id, workflow_type, task_queue] = texts;
        // Only the column `duration` has nanoseconds, and it is null for a run that closed early.
        let unit = if nanos[2] < nanos[1] { 1000 } else { 1 };
        let [start_time, execution_time, close] =
            nanos.map(|nanos| Time::from_nanos(NOON_MILLIS * 1_000_000 + nanos / unit * unit));
        let known = record(0);
        Record {
            workflow_id, workflow_type, task_queue, status, start_time, execution_time, search_attributes,
            close_time: Some(close),
            root_workflow_id: parent.clone(),
            root_run_id: known.root_run_id.clone().filter(|_| parent.is_some()),
            parent_workflow_id: parent,
            ..known
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..Default::default() })]

    #[test]
    fn visibility_record_round_trips_through_archive_table(mut all in collection::vec(records(), 1..6)) {
        all.sort_by_key(RunKey::of);
        let rows: Vec<Row> = all.iter().map(|record| workflow_row(record, None, None)).collect();
        let (bytes, file) = file_of(Table::Workflows, &rows, 1);
        let read = decode_table(&file, &bytes).unwrap();
        prop_assert_eq!(&read, &rows);
        for (row, record) in read.iter().zip(&all) {
            let rebuilt = record_of(NAMESPACE, row).unwrap();
            prop_assert_eq!(rebuilt.to_info(), record.to_info());
            prop_assert_eq!(&rebuilt.search_attributes, &record.search_attributes);
            prop_assert_eq!(RunKey::of(&rebuilt), RunKey::of(record));
        }
    }

    #[test]
    fn histories_of_any_size_round_trip(sizes in collection::vec(prop_oneof![0..50_usize, 0..400_000_usize], 0..8)) {
        let all: Vec<Vec<u8>> = sizes.iter().map(|size| vec![*size as u8; *size]).collect();
        let mut writer = HistoriesWriter::new(9);
        for history in &all {
            let (head, tail) = history.split_at(history.len() / 2);
            writer.push(&[head, tail]).unwrap();
        }
        let (object, locations) = writer.finish().unwrap();
        prop_assert_eq!(locations.len(), all.len());
        for (location, history) in locations.iter().zip(&all) {
            let block = &object[location.offset as usize..][..location.length as usize];
            prop_assert!(decode_block(block).unwrap()[location.item as usize] == history);
        }
    }

    /// Few hashes, so that the entries of one span pages.
    #[test]
    fn index_pages_for_hash_contain_all_its_entries(counts in collection::vec(0..6000_i64, 1..5)) {
        let of_hash = |workflow_hash: u64, count: i64| {
            (0..count).rev().map(move |close_micros| IndexEntry { workflow_hash, close_micros, run_hash: 1 })
        };
        let entries = (1..).step_by(2).zip(&counts).flat_map(|(hash, count)| of_hash(hash, *count));
        let (bytes, file) = encode_index(1, 0, entries.collect());
        prop_assert_eq!(decode_index(&file, &bytes).unwrap().len() as i64, counts.iter().sum::<i64>());
        for hash in 0..10_u64 {
            let (pages, count) = (file.pages_of(hash), counts.get(hash as usize / 2).filter(|_| hash % 2 == 1));
            let range = file.range(pages.clone());
            let mut found = file.decode_pages(pages, &bytes[range.start as usize..range.end as usize]).unwrap();
            found.retain(|entry| entry.workflow_hash == hash);
            prop_assert!(found.into_iter().eq(of_hash(hash, count.copied().unwrap_or(0))));
        }
    }
}

#[test]
fn single_row_group_decodes_with_selected_columns_only() {
    let rows: Vec<Row> = (0..5000).map(|n| workflow_row(&record(n), None, None)).collect();
    let (bytes, file) = file_of(Table::Workflows, &rows, 1);
    let part = |range: std::ops::Range<u64>| bytes.slice(range.start as usize..range.end as usize);
    let footer = Footer::decode(&file, part(file.footer_range())).unwrap();
    assert_eq!(footer.groups().iter().map(|g| g.rows).collect::<Vec<_>>(), [2048, 2048, 904]);
    assert_eq!(Some(footer.groups()[1].first), RunKey::of(&record(2048)));
    let columns = ColumnSet::of(Table::Workflows, ["type"]).unwrap();
    let read = footer.decode_group(1, columns, part(footer.range(1, columns))).unwrap();
    let kept = |(at, cell): (usize, &Cell)| if columns.has(at) { cell.clone() } else { Cell::Null };
    assert_eq!(read[5], rows[2053].iter().enumerate().map(kept).collect::<Row>());
    assert_eq!(read[5].iter().filter(|cell| **cell != Cell::Null).count(), 3);
}

#[test]
fn table_writer_rejects_unordered_or_malformed_rows() {
    let row = |record: &Record| workflow_row(record, None, None);
    let mut writer = TableWriter::new(Table::Workflows).unwrap();
    writer.push(row(&record(2))).unwrap();
    let mut wrong_type = row(&record(3));
    wrong_type[0] = Cell::Int(1);
    let open = row(&Record { close_time: None, ..record(3) });
    for bad in [row(&record(1)), open, wrong_type, Vec::new()] {
        assert!(matches!(writer.push(bad), Err(FormatError::Unwritable(_))));
    }
    assert_eq!(writer.rows(), 1);
}

#[test]
fn run_description_round_trips_with_memo_and_history_location() {
    let record = record(1);
    let mut info = record.to_info();
    info.worker_deployment_name = "only in the description".into();
    let described = DescribeWorkflowExecutionResponse {
        workflow_execution_info: Some(info),
        ..Default::default()
    };
    let location = HistoryLocation { object: u64::MAX, offset: 1, length: 2, item: 3 };
    let row = workflow_row(&record, Some(encode_description(described.clone())), Some(location));
    assert_eq!(description_of(NAMESPACE, &row).unwrap(), described);
    assert_eq!(history_location(&row), Some(location));
}

#[test]
fn a_history_splits_into_its_events() {
    let events = split_events(&Bytes::from(history().encode_to_vec())).unwrap();
    let events = events.into_iter().map(|event| Message::decode(event).unwrap()).collect();
    assert_eq!(History { events }, history());
}

#[test]
fn day_numbers_map_to_dates_and_time_ranges() {
    let dates = [0, 59, 11_016, 20_816, -1].map(|day| Day(day).to_string());
    assert_eq!(dates, ["1970-01-01", "1970-03-01", "2000-02-29", "2026-12-29", "1969-12-31"]);
    let key = |close_micros| RunKey { close_micros, run_id: RunId::FIRST };
    let MicrosRange { first, last } = Day(3).range();
    assert_eq!([first - 1, first, last, last + 1].map(|at| key(at).day().0), [2, 3, 3, 4]);
}
