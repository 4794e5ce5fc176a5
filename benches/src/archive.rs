//! Lookups and lists in a large archive. It writes the archive itself, and reads it as a node does, without a server.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use bytes::Bytes;
use clap::Args;
use everspan_archive_format::{
    ColumnSet, Day, DayCatalogue, DayEntry, HistoriesObject, HistoriesWriter, IndexEntry,
    MicrosRange, Root, RunKey, Table, TableWriter, encode_description, encode_index, names,
    workflow_row,
};
use everspan_archiver::{ArchiveFolders, EventRange, NamespaceReader, ScanRequest};
use everspan_objects::{ObjectStore, StoreOptions};
use everspan_proto::{
    enums::WorkflowExecutionStatus as Status,
    history::{History, HistoryEvent},
    workflowservice::DescribeWorkflowExecutionResponse,
};
use everspan_types::{NamespaceId, RunId, Time, splitmix::mix};
use everspan_visibility::{Query, Record, Value};
use prost::Message;
use uuid::Uuid;

use crate::Result;

const NAMESPACE: NamespaceId = NamespaceId(Uuid::from_u128(1));
/// 2026-01-01.
const FIRST_DAY: u64 = 20_454;
const DAY_NANOS: u64 = 86_400_000_000_000;
/// Runs of a Parquet file, and of its object of histories.
const FILE_RUNS: u64 = 50_000;
/// Entries of a file of the index, as the server writes it.
const INDEX_ENTRIES: usize = 32 << 10;
/// Each level of the index has this many times the entries of the one above.
const LEVEL_RATIO: usize = 8;
/// The server has four levels at ten million runs, and up to three files that it has not merged yet.
const LEVELS: u8 = 6;
/// Events of each history, as in an echo.
const EVENTS: i64 = 11;
const SAMPLES: u64 = 50;

#[derive(Debug, Args)]
pub(crate) struct Archive {
    /// Archived runs
    #[arg(short = 'n', long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    runs: u64,
    /// Days over which they closed
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    days: u64,
    /// Directory in which the archive is written and removed again [default: the system's for temporary files]
    #[arg(long)]
    dir: Option<PathBuf>,
}

impl Archive {
    pub(crate) async fn run(&self) -> Result {
        let dir = tempfile::tempdir_in(self.dir.clone().unwrap_or_else(std::env::temp_dir))?;
        let began = Instant::now();
        let root = self.write(dir.path())?;
        let index = root.index.iter().map(|file| file.bytes());
        let bytes: u64 = root.days.iter().map(|day| day.bytes).chain(index).sum();
        println!(
            "wrote {} runs of {} days in {:.1?}: {} MB, a root of {} kB",
            self.runs,
            self.days,
            began.elapsed(),
            bytes / 1_000_000,
            root.encode().len() / 1000,
        );
        let store = ObjectStore::open(&dir.path().to_string_lossy(), &StoreOptions::default())?;
        let folders = ArchiveFolders { tables: store.plain("")?, histories: store.plain("")? };
        let of_day = |n: u64| {
            let day = Day(i32::try_from(FIRST_DAY + self.day_of(n)).unwrap_or(0));
            format!("CloseTime BETWEEN '{day}T00:00:00Z' AND '{day}T23:59:59.999999Z'")
        };
        self.measure("a run by its ID", &folders, async |reader, n| {
            Ok(reader.find(&workflow_id(n), None).await?.is_some())
        })
        .await?;
        self.measure("its history", &folders, async |reader, n| {
            let range = EventRange::From { id: 1, most: 256 };
            let found = reader.history(&workflow_id(n), None, range).await?;
            Ok(found.and_then(|(_, page)| page).is_some_and(|page| page.end == EVENTS + 1))
        })
        .await?;
        self.measure("an unknown ID", &folders, async |reader, n| {
            Ok(reader.find(&format!("unknown-{n}"), None).await?.is_none())
        })
        .await?;
        self.measure("first page of a day", &folders, async |reader, n| {
            has_matches(reader, &of_day(n)).await
        })
        .await?;
        self.measure("its failed runs", &folders, async |reader, n| {
            has_matches(reader, &format!("{} AND ExecutionStatus = 'Failed'", of_day(n))).await
        })
        .await
    }

    /// Prints the cost of a read, for a node that has read nothing yet and for one that has read other runs.
    async fn measure(
        &self,
        name: &str,
        folders: &ArchiveFolders,
        read: impl AsyncFn(&NamespaceReader, u64) -> Result<bool>,
    ) -> Result {
        let shared = NamespaceReader::new(NAMESPACE, folders.clone());
        for (cache, is_cold) in [("cold", true), ("warm", false)] {
            let (mut times, mut requests) = (Vec::<Duration>::new(), Vec::new());
            for sample in 0..SAMPLES {
                let fresh = NamespaceReader::new(NAMESPACE, folders.clone());
                let reader = if is_cold { &fresh } else { &shared };
                let (before, began) = (reader.requests(), Instant::now());
                if !read(reader, mix(sample + 1) % self.runs).await? {
                    return Err(format!("{name}: wrong result").into());
                }
                times.push(began.elapsed());
                requests.push(reader.requests() - before);
            }
            times.sort();
            requests.sort_unstable();
            let (middle, last) = (times.len() / 2, times.len() - 1);
            println!(
                "{name:<20} {cache}: median {:>7.1?}, longest {:>7.1?}; requests: median {}, most {}",
                times[middle], times[last], requests[middle], requests[last],
            );
        }
        Ok(())
    }

    fn runs_a_day(&self) -> u64 {
        self.runs.div_ceil(self.days)
    }

    fn day_of(&self, n: u64) -> u64 {
        n / self.runs_a_day()
    }

    fn record(&self, n: u64) -> Record {
        let of_day = n % self.runs_a_day();
        let close =
            (FIRST_DAY + self.day_of(n)) * DAY_NANOS + of_day * (DAY_NANOS / self.runs_a_day());
        let start = Time::from_nanos(close - mix(n) % 60_000_000_000);
        let run_id = RunId::derive(start, RunId::FIRST, n);
        let customer = Value::Keyword(format!("customer-{}", mix(n) % 10_000));
        Record {
            namespace: NAMESPACE,
            workflow_id: workflow_id(n),
            run_id,
            first_run_id: run_id,
            workflow_type: format!("Type{}", n % 7),
            task_queue: "orders".into(),
            status: if of_day.is_multiple_of(100) { Status::Failed } else { Status::Completed }
                .into(),
            start_time: start,
            execution_time: start,
            close_time: Some(Time::from_nanos(close)),
            history_length: EVENTS,
            history_size_bytes: 1000,
            state_transition_count: 7,
            search_attributes: [("Customer".to_owned(), customer)].into(),
            ..Record::default()
        }
    }

    fn write(&self, dir: &Path) -> Result<Root> {
        let days = self.day_of(self.runs - 1) + 1;
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let (mut root, mut entries) = (Root { number: 1, ..Root::default() }, Vec::new());
        std::thread::scope(|scope| -> Result {
            let write = |first: usize| {
                let days = (first as u64..days).step_by(threads);
                scope.spawn(move || {
                    days.map(|day| self.write_day(dir, day)).collect::<Result<Vec<_>>>()
                })
            };
            for thread in (0..threads).map(write).collect::<Vec<_>>() {
                for (day, more) in thread.join().map_err(|_| "a thread panicked")?? {
                    root.set_day(day);
                    entries.extend(more);
                }
            }
            Ok(())
        })?;
        for level in (0..LEVELS).rev() {
            let newer = entries.split_off(
                entries.len() - if level == 0 { 0 } else { entries.len() / LEVEL_RATIO },
            );
            entries.sort_unstable();
            for part in entries.chunks(INDEX_ENTRIES) {
                let (bytes, file) = encode_index(root.index.len() as u64, level, part.to_vec());
                store(dir, &names::index(file.number), &bytes)?;
                root.index.push(file);
            }
            entries = newer;
        }
        store(dir, &names::root(root.number), &root.encode())?;
        Ok(root)
    }

    fn write_day(&self, dir: &Path, nth: u64) -> Result<(DayEntry, Vec<IndexEntry>)> {
        let day = Day(i32::try_from(FIRST_DAY + nth)?);
        let runs = nth * self.runs_a_day()..self.runs.min((nth + 1) * self.runs_a_day());
        let (mut catalogue, mut entries) = (DayCatalogue::default(), Vec::new());
        for number in runs.clone().step_by(usize::try_from(FILE_RUNS)?) {
            let records: Vec<_> =
                (number..runs.end.min(number + FILE_RUNS)).map(|n| self.record(n)).collect();
            let mut histories = HistoriesWriter::new(number);
            records.iter().try_for_each(|record| histories.push(&[history(record)]))?;
            let (object, locations) = histories.finish()?;
            let mut table = TableWriter::new(Table::Workflows)?;
            for (record, location) in records.iter().zip(locations) {
                let described = DescribeWorkflowExecutionResponse {
                    workflow_execution_info: Some(record.to_info()),
                    ..Default::default()
                };
                table.push(workflow_row(
                    record,
                    Some(encode_description(described)),
                    Some(location),
                ))?;
                entries.extend(
                    RunKey::of(record).map(|key| IndexEntry::new(&record.workflow_id, key)),
                );
            }
            let (bytes, file) = table.finish(number)?;
            store(dir, &names::table_file(file.table, day, number), &bytes)?;
            store(dir, &names::histories(day, number), &object)?;
            let (runs, bytes, closes) = (file.rows, object.len() as u64, file.closes);
            catalogue.histories.push(HistoriesObject { number, runs, bytes, closes });
            catalogue.files.push(file);
        }
        let (bytes, entry) = catalogue.encode(day, nth);
        store(dir, &names::day_catalogue(day, nth), &bytes)?;
        Ok((entry, entries))
    }
}

fn workflow_id(n: u64) -> String {
    format!("order-{n}")
}

fn history(record: &Record) -> Vec<u8> {
    let event_time = Some(record.start_time.to_proto());
    let event = |event_id| HistoryEvent { event_id, event_time, ..HistoryEvent::default() };
    History { events: (1..=EVENTS).map(event).collect() }.encode_to_vec()
}

fn store(dir: &Path, name: &str, bytes: &Bytes) -> Result {
    let path = dir.join(name);
    std::fs::create_dir_all(path.parent().unwrap_or(dir))?;
    Ok(std::fs::write(path, bytes)?)
}

/// Reads a page of 100 runs, as a list does.
async fn has_matches(reader: &NamespaceReader, filter: &str) -> Result<bool> {
    let mut request = ScanRequest {
        table: Table::Workflows,
        query: Query::parse(filter, &|_| None)?,
        columns: ColumnSet::RECORD,
        before: None,
        closes: MicrosRange::ALL,
        rows_max: 100,
    };
    loop {
        let page = reader.scan(&request).await?;
        if !page.rows.is_empty() || page.next.is_none() {
            return Ok(!page.rows.is_empty());
        }
        request.before = page.next;
    }
}
