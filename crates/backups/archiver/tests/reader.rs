//! The reader, on archives that the test writes into a directory.

#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, fs, path::PathBuf};

use everspan_archive_format::*;
use everspan_archiver::{ArchiveFolders, EventRange, NamespaceReader, ScanRequest};
use everspan_objects::{ObjectStore, StoreOptions};
use everspan_proto::{
    common::{Payload, Payloads},
    history::{
        History, HistoryEvent, TimerStartedEventAttributes,
        WorkflowExecutionCompletedEventAttributes, history_event::Attributes,
    },
};
use everspan_types::{Error, NamespaceId, RunId, Time, splitmix::mix};
use everspan_visibility::{DIVISION, Query, Record, Value};
use prost::Message;
use uuid::Uuid;

const NAMESPACE: NamespaceId = NamespaceId(Uuid::from_u128(7));
const DAY_MILLIS: u64 = 86_400_000;

/// A run within the first three days of 1970. Many close in the same instant, and every other one has the same ID.
fn record(n: u64) -> Record {
    let close = mix(n + 1) % 3000 * (DAY_MILLIS / 1000);
    Record {
        namespace: NAMESPACE,
        workflow_id: if n.is_multiple_of(2) { "cron".into() } else { format!("order-{n}") },
        run_id: RunId(Uuid::from_u64_pair(mix(n + 7), n)),
        workflow_type: format!("Type{}", n % 5),
        status: 2,
        start_time: Time::from_millis(close.saturating_sub(n * 10_000)),
        close_time: Some(Time::from_millis(close)),
        history_length: (n % 4).cast_signed(),
        ..Record::default()
    }
}

/// As many timers as the record has events.
fn history(record: &Record) -> History {
    let timer = |event_id| {
        let timer = TimerStartedEventAttributes::default();
        let attributes = Some(Attributes::TimerStartedEventAttributes(timer));
        HistoryEvent { event_id, attributes, ..Default::default() }
    };
    History { events: (1..=record.history_length).map(timer).collect() }
}

fn timers(record: &Record) -> Vec<Row> {
    let mut steps = Steps::new(record);
    history(record).events.iter().for_each(|event| steps.add(event));
    steps.finish().timers
}

struct TestArchive {
    dir: tempfile::TempDir,
    commits: u64,
    reader: NamespaceReader,
}

impl TestArchive {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = ObjectStore::open(dir.path().to_str().unwrap(), &StoreOptions::default());
        let folder = store.unwrap().plain("").unwrap();
        let folders = ArchiveFolders { tables: folder.clone(), histories: folder };
        Self { dir, commits: 0, reader: NamespaceReader::new(NAMESPACE, folders) }
    }

    fn put(&self, name: String, bytes: &[u8]) {
        let path = self.dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    /// The first object in a folder of days.
    fn object(&self, folder: &str) -> PathBuf {
        let first = |dir: PathBuf| fs::read_dir(dir).unwrap().next().unwrap().unwrap().path();
        first(first(self.dir.path().join(folder)))
    }

    /// Replaces all objects. Each day gets so many files, whose times overlap.
    fn write(&mut self, runs: &[Record], files: usize, history: impl Fn(&Record) -> History) {
        for folder in fs::read_dir(self.dir.path()).unwrap() {
            fs::remove_dir_all(folder.unwrap().path()).unwrap();
        }
        self.commits += 1;
        let mut root = Root { number: self.commits, ..Root::default() };
        let mut parts = BTreeMap::<Day, BTreeMap<usize, Vec<&Record>>>::new();
        for (n, run) in runs.iter().enumerate() {
            let day = parts.entry(RunKey::of(run).unwrap().day()).or_default();
            day.entry(n % files).or_default().push(run);
        }
        let mut number = self.commits << 24;
        for (day, files) in parts {
            let mut catalogue = DayCatalogue::default();
            for mut runs in files.into_values() {
                number += 1;
                runs.sort_by_key(|run| RunKey::of(run));
                let mut histories = HistoriesWriter::new(number);
                runs.iter()
                    .for_each(|run| histories.push(&[history(run).encode_to_vec()]).unwrap());
                let (object, locations) = histories.finish().unwrap();
                self.put(names::histories(day, number), &object);
                let rows =
                    runs.iter().zip(locations).map(|(run, at)| workflow_row(run, None, Some(at)));
                let steps = runs.iter().flat_map(|run| timers(run)).collect();
                for (table, rows) in
                    [(Table::Workflows, Vec::from_iter(rows)), (Table::Timers, steps)]
                {
                    let mut writer = TableWriter::new(table).unwrap();
                    rows.into_iter().for_each(|row| writer.push(row).unwrap());
                    let (bytes, file) = writer.finish(number).unwrap();
                    self.put(names::table_file(table, day, number), &bytes);
                    catalogue.files.push(file);
                }
            }
            let (bytes, entry) = catalogue.encode(day, number);
            self.put(names::day_catalogue(day, number), &bytes);
            root.set_day(entry);
        }
        let entry = |run: &Record| IndexEntry::new(&run.workflow_id, RunKey::of(run).unwrap());
        for part in runs.chunks(runs.len() * 9 / 10 + 1) {
            number += 1;
            let (bytes, file) = encode_index(number, 0, part.iter().map(entry).collect());
            self.put(names::index(number), &bytes);
            root.index.push(file);
        }
        self.put(names::root(root.number), &root.encode());
    }

    async fn find(&self, workflow_id: &str, run: Option<RunId>) -> Option<RunId> {
        self.reader.find(workflow_id, run).await.unwrap().map(|run| run.key.run_id)
    }

    async fn scan_all(&self, mut request: ScanRequest) -> Vec<Row> {
        let mut rows = Vec::new();
        loop {
            let page = self.reader.scan(&request).await.unwrap();
            rows.extend(page.rows);
            assert!(request.before.is_none() || page.next < request.before, "no progress");
            request.before = page.next;
            if page.next.is_none() {
                return rows;
            }
        }
    }
}

fn request(table: Table, filter: &str, rows_max: usize) -> ScanRequest {
    let query = Query::parse(filter, &|_| None).unwrap();
    let (columns, closes) = (ColumnSet::ALL, MicrosRange::ALL);
    ScanRequest { table, query, columns, before: None, closes, rows_max }
}

fn latest_first(count: u64) -> Vec<Record> {
    let mut runs: Vec<_> = (0..count).map(record).collect();
    runs.sort_by_key(|run| std::cmp::Reverse(RunKey::of(run)));
    runs
}

fn keys(rows: &[Row]) -> Vec<Option<RunKey>> {
    rows.iter().map(|row| Table::Workflows.key(row)).collect()
}

#[tokio::test]
async fn scans_return_what_the_filter_matches_in_order() {
    let (mut archive, runs) = (TestArchive::new(), latest_first(13_000));
    archive.write(&runs, 2, history);
    for filter in [
        "",
        "WorkflowType = 'Type3' AND CloseTime < '1970-01-02T12:00:00Z'",
        "CloseTime = '1970-01-02T00:00:00Z'",
        "StartTime BETWEEN '1970-01-01T20:00:00Z' AND '1970-01-01T21:00:00Z'",
        "WorkflowId IN ('order-1', 'order-77', 'none')",
        "WorkflowId = 'cron' AND HistoryLength = 2",
        "WorkflowId = 'order-3' OR WorkflowId STARTS_WITH 'order-99'",
    ] {
        let query = request(Table::Workflows, filter, 0).query;
        let expected: Vec<_> = runs.iter().filter(|run| query.matches(run)).collect();
        assert!(!expected.is_empty(), "{filter}");
        let found = archive.scan_all(request(Table::Workflows, filter, 1700)).await;
        assert!(
            keys(&found).into_iter().eq(expected.iter().map(|run| RunKey::of(run))),
            "{filter}"
        );
        let found = archive.scan_all(request(Table::Timers, filter, 5000)).await;
        assert!(found.into_iter().eq(expected.into_iter().flat_map(timers)), "{filter}");
    }
}

#[tokio::test]
async fn scan_lists_all_runs_of_workflow_spanning_several_index_pages() {
    let run =
        |n: u64| Record { close_time: Some(Time::from_millis(DAY_MILLIS - n)), ..record(2 * n) };
    let (mut archive, runs) = (TestArchive::new(), Vec::from_iter((0..5000).map(run)));
    archive.write(&runs, 1, history);
    let found = archive.scan_all(request(Table::Workflows, "WorkflowId = 'cron'", 9000)).await;
    assert!(keys(&found).into_iter().eq(runs.iter().map(RunKey::of)));
    assert_eq!(archive.find("cron", None).await, Some(runs[0].run_id));
    assert_eq!(archive.find("cron", Some(runs[4999].run_id)).await, Some(runs[4999].run_id));
}

#[tokio::test]
async fn scan_filters_on_columns_that_it_does_not_return() {
    let mut runs = latest_first(90);
    for (n, run) in runs.iter_mut().enumerate() {
        (run.status, run.task_queue) = ([2, 3][n % 2], format!("q{}", n % 7));
        let (name, value) = [(DIVISION, "hidden"), ("Note", DIVISION), ("Note", "shown")][n % 3];
        run.search_attributes.insert(name.into(), Value::Keyword(value.into()));
    }
    let mut archive = TestArchive::new();
    archive.write(&runs, 1, history);
    for filter in [
        "",
        "WorkflowId STARTS_WITH 'order' AND WorkflowType != 'Type1'",
        "TaskQueue = 'q3' OR ExecutionStatus = 'Failed'",
        "StartTime > '1970-01-03T00:00:00Z' OR CloseTime < '1970-01-02T00:00:00Z'",
        "TemporalNamespaceDivision = 'hidden' AND HistoryLength > 0",
    ] {
        let columns = ColumnSet::of(Table::Workflows, []).unwrap();
        let request = ScanRequest { columns, ..request(Table::Workflows, filter, 100) };
        let expected = runs.iter().filter(|run| request.query.matches(run)).map(RunKey::of);
        let expected: Vec<_> = expected.collect();
        assert!((1..runs.len()).contains(&expected.len()), "{filter}");
        assert_eq!(keys(&archive.scan_all(request).await), expected, "{filter}");
    }
}

#[tokio::test]
async fn scan_with_slow_filter_returns_several_rows_per_page() {
    let run =
        |n: u64| Record { close_time: Some(Time::from_millis(DAY_MILLIS - 1 - n)), ..record(n) };
    let (mut archive, runs) = (TestArchive::new(), Vec::from_iter((0..2000).map(run)));
    archive.write(&runs, 1, history);
    let any = |condition: &str| format!("({})", [condition; 25].join(" OR "));
    let filter = any(&any(&any("RunId = 'x'"))) + " OR HistoryLength >= 0";
    let page = archive.reader.scan(&request(Table::Workflows, &filter, 9000)).await.unwrap();
    assert!(page.rows.len() > 1);
    let rest = ScanRequest { before: page.next, ..request(Table::Workflows, "", 9000) };
    let rest = if page.next.is_some() { archive.scan_all(rest).await } else { Vec::new() };
    assert!(keys(&[page.rows, rest].concat()).into_iter().eq(runs.iter().map(RunKey::of)));
}

#[tokio::test]
async fn scan_keeps_timer_rows_of_one_run_together_across_row_groups() {
    let runs = [1, 3, 5].map(|n| Record { history_length: 3000, ..record(n) });
    let mut runs = runs.map(|run| Record { close_time: Some(Time::from_millis(5)), ..run });
    runs.sort_by_key(|run| std::cmp::Reverse(run.run_id));
    let mut archive = TestArchive::new();
    archive.write(&runs, 1, history);
    let page = archive.reader.scan(&request(Table::Timers, "", 1)).await.unwrap();
    assert!(page.rows == timers(&runs[0]));
    let all = archive.scan_all(request(Table::Timers, "", 1)).await;
    assert!(all.into_iter().eq(runs.iter().flat_map(timers)));
}

#[tokio::test]
async fn scan_page_token_stays_valid_after_files_are_merged() {
    let (mut archive, runs) = (TestArchive::new(), latest_first(300));
    archive.write(&runs, 7, history);
    let first = archive.reader.scan(&request(Table::Workflows, "", 130)).await.unwrap();
    archive.write(&runs, 1, history);
    let rest = ScanRequest { before: first.next, ..request(Table::Workflows, "", 50) };
    let all = [first.rows, archive.scan_all(rest).await].concat();
    assert!(keys(&all).into_iter().eq(runs.iter().map(RunKey::of)));
}

#[tokio::test]
async fn lookup_of_adjacent_run_uses_cached_row_group() {
    let (mut archive, runs) = (TestArchive::new(), latest_first(15_000));
    archive.write(&runs, 1, |_| History::default());
    let finds = async |run: &Record| {
        assert_eq!(archive.find(&run.workflow_id, Some(run.run_id)).await, Some(run.run_id));
    };
    finds(&runs[0]).await;
    // A smaller file would be in the cache as a whole.
    assert!(fs::metadata(archive.object("workflows")).unwrap().len() > 96 << 10);
    fs::remove_dir_all(archive.dir.path().join("workflows")).unwrap();
    finds(&runs[1]).await;
}

#[tokio::test]
async fn archived_run_is_found_with_few_storage_requests_until_it_is_erased() {
    let (mut archive, runs) = (TestArchive::new(), latest_first(600));
    archive.write(&runs, 1, history);
    let run = record(77).run_id;
    assert_eq!(archive.find("order-77", None).await, Some(run));
    // The list of roots, the root, two files of the index, the day's catalogue, and a small file.
    assert_eq!(archive.reader.requests(), 6);
    assert_eq!(archive.find("order-77", Some(run)).await, Some(run));
    assert_eq!(archive.reader.requests(), 7);
    assert_eq!(archive.find("order-79", Some(run)).await, None);
    assert_eq!(archive.find("order-78", None).await, None);
    let rest: Vec<_> = runs.into_iter().filter(|known| known.run_id != run).collect();
    archive.write(&rest, 1, history);
    assert_eq!(archive.find("order-77", None).await, None);
}

#[tokio::test]
async fn a_history_larger_than_the_cache_window_reads_in_both_directions() {
    let event = |event_id: i64| {
        let payload = Payload { data: vec![event_id as u8; 900_000].into(), ..Payload::default() };
        let result = Some(Payloads { payloads: vec![payload] });
        let attributes = WorkflowExecutionCompletedEventAttributes { result, ..Default::default() };
        let attributes = Some(Attributes::WorkflowExecutionCompletedEventAttributes(attributes));
        HistoryEvent { event_id, attributes, ..Default::default() }
    };
    let mut archive = TestArchive::new();
    archive.write(&[record(1)], 1, |_| History { events: (1..=56).map(event).collect() });
    let page = async |range| {
        let found = archive.reader.history("order-1", None, range).await.unwrap();
        let page = found.unwrap().1.unwrap();
        assert!(page.end == 57 && page.events.len() <= 2);
        page.events
    };
    let (mut id, most) = (1, 100);
    while id < 57 {
        for found in page(EventRange::From { id, most }).await {
            assert!(found == event(id));
            id += 1;
        }
    }
    assert!(page(EventRange::From { id, most }).await.is_empty());
    while id > 1 {
        for found in page(EventRange::Before { id, most }).await {
            id -= 1;
            assert!(found == event(id));
        }
    }
    assert!(page(EventRange::Before { id: i64::MIN, most }).await.is_empty());
}

#[tokio::test]
async fn damaged_archive_fails_reads_until_repaired() {
    let mut archive = TestArchive::new();
    archive.write(&[record(1)], 1, history);
    let read = async || {
        let range = EventRange::From { id: 1, most: 9 };
        archive.reader.history("order-1", None, range).await.map(|found| found.is_some())
    };
    for folder in ["catalogue", "workflows", "histories"] {
        let path = archive.object(folder);
        let whole = fs::read(&path).unwrap();
        fs::write(&path, vec![7; whole.len()]).unwrap();
        let Err(Error::Internal(why)) = read().await else { panic!("{folder} was read") };
        let name = path.file_name().unwrap().to_string_lossy();
        assert!(why.contains("damaged") && why.contains(&*name), "{why}");
        fs::remove_file(&path).unwrap();
        assert!(matches!(read().await, Err(Error::Unavailable(why)) if why.contains("missing")));
        fs::write(&path, whole).unwrap();
    }
    assert_eq!(read().await, Ok(true));
    fs::remove_dir_all(archive.dir.path().join(names::ROOTS)).unwrap();
    assert!(matches!(read().await, Err(Error::Unavailable(_))));
}
