//! Reads the rows of a table whose runs match a filter, latest close first.
//!
//! A list uses the index for up to 64 workflow IDs. After three seconds without a match, it returns an empty page with
//! a token, which the client must follow.

use std::{
    ops::RangeInclusive,
    sync::Arc,
    time::{Duration, Instant},
};

use everspan_archive_format::{
    Cell, ColumnSet, DayEntry, DeletedRuns, DeletionMark, MicrosRange, Root, Row, RowFilter,
    RunKey, Table, row_bytes,
};
use everspan_memory::Reservation;
use everspan_types::RunId;
use everspan_visibility::Query;

use super::{
    descent::{Descent, RequestedTimes, RowTest},
    find::IndexLookup,
    source::{PartSource, ReadResult},
};

/// A page ends with the first run after this time.
const PAGE_TIME: Duration = Duration::from_millis(500);
/// A page ends with the run that brings its texts and bytes to this size.
const PAGE_BYTES: usize = 2 << 20;
/// Most rows of a page, but for those of its last run.
const PAGE_ROWS_MAX: usize = 20_000;
/// Memory with which a scan begins.
const SCAN_BYTES: usize = 8 << 20;
/// Most workflow IDs of a filter that are looked up in the index. With more, the scan reads every row.
const INDEXED_IDS_MAX: usize = 64;
/// Most close times that a page takes from the index.
const INDEXED_RUNS_MAX: usize = 4096;

/// The runs that a scan reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunScope {
    /// Those that are neither deleted nor expired.
    Visible,
    /// Those that were deleted at this time or later, in microseconds, and have not expired.
    DeletedSince(i64),
    All,
}

impl RunScope {
    /// True if so many runs, of which some are deleted, include one of the scope.
    fn has_any(self, runs: u64, deleted: DeletedRuns) -> bool {
        match self {
            Self::Visible => runs > deleted.runs,
            Self::DeletedSince(micros) => !deleted.is_empty() && deleted.times.last >= micros,
            Self::All => true,
        }
    }
}

/// A request for a page of rows.
#[derive(Clone, Debug)]
pub struct ScanRequest {
    pub table: Table,
    /// The filter for the runs that the rows belong to.
    pub query: Query,
    /// The other columns are null, but for the table's key.
    pub columns: ColumnSet,
    /// Only runs with lower keys. Keys stay valid when files are merged.
    pub before: Option<RunKey>,
    /// Only runs that closed in this range.
    pub closes: MicrosRange,
    /// The page ends with the run that reaches this number of rows.
    pub rows_max: usize,
}

/// All rows of some runs. It may be empty although more follow.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ScanPage {
    pub rows: Vec<Row>,
    /// The `before` of the next page. None at the end.
    pub next: Option<RunKey>,
}

struct PageScan<'a> {
    source: &'a PartSource,
    request: &'a ScanRequest,
    times: RequestedTimes,
    test: RowTest,
    /// The columns of `workflows` that the test needs.
    tested: ColumnSet,
    until: Instant,
    rows: Vec<Row>,
    /// The size of the texts and bytes in `rows`, and all their memory.
    value_bytes: usize,
    row_bytes: usize,
    memory: Reservation,
}

fn range_of(times: Option<RangeInclusive<i64>>) -> MicrosRange {
    times.map_or(MicrosRange::EMPTY, |r| MicrosRange { first: *r.start(), last: *r.end() })
}

/// The key below which are all runs that closed before an instant.
fn before_instant(close_micros: i64) -> RunKey {
    RunKey { close_micros, run_id: RunId::FIRST }
}

impl PartSource {
    pub(super) async fn scan(
        &self,
        root: &Root,
        scope: RunScope,
        request: &ScanRequest,
    ) -> ReadResult<ScanPage> {
        let query = &request.query;
        let mut closes = request.closes.intersection(range_of(query.close_times()));
        if let Some(before) = request.before {
            let last = before.close_micros.saturating_sub((before.run_id == RunId::FIRST).into());
            closes = closes.intersection(MicrosRange { first: i64::MIN, last });
        }
        let instants = match query.workflow_ids().filter(|ids| ids.len() <= INDEXED_IDS_MAX) {
            Some(ids) => {
                let lookup = IndexLookup { run: None, closes, most: INDEXED_RUNS_MAX };
                Some(self.close_times(root, &ids, lookup).await?)
            }
            None => None,
        };
        let cut_at = instants.as_ref().and_then(|all| all.get(INDEXED_RUNS_MAX - 1)).copied();
        let filter = RowFilter::new(self.namespace, query.clone());
        let mut scan = PageScan {
            source: self,
            request,
            times: RequestedTimes { closes, starts: range_of(query.start_times()), instants },
            tested: filter.columns().union(ColumnSet::DELETION),
            test: test_of(filter, scope, request.columns),
            memory: self.reserve(SCAN_BYTES).await,
            until: Instant::now() + PAGE_TIME,
            rows: Vec::new(),
            value_bytes: 0,
            row_bytes: 0,
        };
        if let Some(earliest) = cut_at {
            scan.times.closes.first = earliest;
        }
        let next = scan.read_days(root, scope).await?.or(cut_at.map(before_instant));
        Ok(ScanPage { rows: scan.rows, next })
    }
}

/// Tests a row of `workflows`, and clears the columns that only the test needs.
fn test_of(filter: RowFilter, scope: RunScope, requested: ColumnSet) -> RowTest {
    let kept = requested.with_key(Table::Workflows);
    Arc::new(move |row: &mut Row| {
        let deleted = DeletionMark::of(row).map(DeletedRuns::from).unwrap_or_default();
        let matches = scope.has_any(1, deleted) && filter.matches(row)?;
        let unwanted = row.iter_mut().enumerate().filter(|(at, _)| !kept.has(*at));
        unwanted.for_each(|(_, cell)| *cell = Cell::Null);
        Ok(matches)
    })
}

impl PageScan<'_> {
    fn is_over(&self) -> bool {
        self.rows.len() >= self.request.rows_max.clamp(1, PAGE_ROWS_MAX)
            || self.value_bytes >= PAGE_BYTES
            || Instant::now() >= self.until
    }

    fn add(&mut self, row: Row) {
        let bytes = row_bytes(&row);
        self.row_bytes += bytes;
        self.value_bytes += bytes - size_of_val(&row[..]);
        self.rows.push(row);
    }

    /// Returns where the next page begins, if this one ends early.
    async fn read_days(&mut self, root: &Root, scope: RunScope) -> ReadResult<Option<RunKey>> {
        let mut reached = None;
        let days = if scope == RunScope::All { &root.days[..] } else { root.unexpired_days() };
        for entry in days.iter().rev() {
            if !scope.has_any(entry.runs, entry.deleted)
                || !self.times.overlaps(Table::Workflows, entry.day.range(), entry.starts)
            {
                continue;
            }
            let start = before_instant(entry.day.first_micros());
            if reached.is_some() && self.is_over() {
                return Ok(reached);
            }
            if let Some(next) = self.read_day(entry).await? {
                return Ok(Some(next));
            }
            reached = Some(start);
        }
        Ok(None)
    }

    async fn read_day(&mut self, entry: &DayEntry) -> ReadResult<Option<RunKey>> {
        let ScanRequest { table, columns, before, .. } = *self.request;
        let (source, times) = (self.source, self.times.clone());
        let catalogue = source.catalogue(entry).await?;
        let day = (entry.day, &*catalogue);
        let has_steps = table != Table::Workflows;
        let of_runs = if has_steps { self.tested } else { self.tested.union(columns) };
        let test = Some(self.test.clone());
        let mut runs = Descent::new(source, day, (Table::Workflows, of_runs), &times, test);
        let mut steps =
            has_steps.then(|| Descent::new(source, day, (table, columns), &times, None));
        let last = RunKey { close_micros: times.closes.last, run_id: RunId(uuid::Uuid::max()) };
        runs.skip_to(before.map_or(last, |before| before.min(last)));
        let floor = Some(before_instant(times.closes.first));
        while let Some((key, row)) = runs.next(floor).await? {
            if Some(key) == before {
                continue;
            }
            match (row, &mut steps) {
                (None, _) => {}
                (Some(row), None) => self.add(row),
                (Some(_), Some(steps)) => {
                    let first = self.rows.len();
                    steps.skip_to(key);
                    while let Some((_, Some(step))) = steps.next(Some(key)).await? {
                        self.add(step);
                    }
                    self.rows[first..].reverse();
                }
            }
            let memory = self.row_bytes + runs.memory() + steps.as_ref().map_or(0, Descent::memory);
            if memory > self.memory.bytes() {
                self.memory.resize(memory + PAGE_BYTES);
            }
            if self.is_over() {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}
