//! Reads runs and their activities, live and archived, as table rows for statistics, within a time limit and a row
//! limit.

use std::{ops::Range, time::Duration};

use everspan_admin_api::{PART_BYTES_MAX, ReadTableRequest, SeenRuns, TableColumn};
use everspan_types::{Time, filter::quote, statistics::Intervals};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::{pieces::time, visit::Visit};

/// Time after which a table scan stops requesting further pages of rows.
const SCAN_TIME: Duration = Duration::from_secs(4);
/// How long after [`SCAN_TIME`] a scan still waits for the page that it has requested.
const LAST_PAGE_WAIT: Duration = Duration::from_secs(6);
/// After a read that returned fewer rows than this, a table scan covers [`GROWTH`] times as many time intervals in its
/// next read.
const FEW_ROWS: usize = 4_000;
const GROWTH: usize = 4;

/// A callback for each row of a table scan. It gets the requested columns and the row's index in them.
pub(crate) type RowReader<'r, const N: usize> = &'r mut dyn FnMut(&[TableColumn; N], usize);

/// Reads a timestamp from one row of a column.
pub(crate) fn time_in(column: &TableColumn, row: usize) -> Option<Time> {
    Some(Time::from_nanos(u64::try_from(column.integer(row)?).ok()?.checked_mul(1_000)?))
}

/// Builds a list filter that matches runs whose time field `field` is in the range `times`.
pub(crate) fn within(field: &str, times: &Range<Time>) -> String {
    let [from, until] = [times.start, times.end].map(|at| quote(&time::iso(at)));
    format!("{field} >= {from} AND {field} < {until}")
}

/// Selects the runs of one workflow type in a namespace.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TypeRuns<'t> {
    pub(crate) visit: &'t Visit,
    pub(crate) namespace: &'t str,
    /// Empty for all types.
    pub(crate) workflow_type: &'t str,
    pub(crate) skips_archive: bool,
}

/// Whether a namespace has an archive, and which of its runs are no longer stored.
#[derive(Debug, Default)]
pub(crate) struct RunSources {
    pub(crate) has_archive: bool,
    /// A sentence that says which runs are no longer stored. May be empty.
    pub(crate) missing_runs: String,
}

/// A series of reads of one table that share a time limit and a row limit. No run is returned twice.
#[derive(Debug)]
pub(crate) struct TableScan<'t, const N: usize> {
    runs: TypeRuns<'t>,
    table: &'static str,
    columns: [&'static str; N],
    seen: SeenRuns,
    until: Instant,
    /// The scan requests no further page once it has this many rows.
    rows_max: usize,
    rows: usize,
    pub(crate) sources: RunSources,
}

impl<'t, const N: usize> TableScan<'t, N> {
    pub(crate) fn new(
        runs: TypeRuns<'t>,
        (table, columns): (&'static str, [&'static str; N]),
        rows_max: usize,
    ) -> Self {
        let (seen, until) = (SeenRuns::default(), Instant::now() + SCAN_TIME);
        Self {
            runs,
            table,
            columns,
            seen,
            until,
            rows_max,
            rows: 0,
            sources: RunSources::default(),
        }
    }

    /// Passes the table rows that match `filter` to `add`. Returns false if the scan's time or row limit ended the read
    /// early.
    pub(crate) async fn read(
        &mut self,
        filter: &str,
        add: RowReader<'_, N>,
    ) -> Result<bool, Status> {
        let TypeRuns { visit, namespace, workflow_type, skips_archive } = self.runs;
        let mut client = visit.admin().max_decoding_message_size(PART_BYTES_MAX);
        let mut request = ReadTableRequest {
            namespace: namespace.to_owned(),
            table: self.table.to_owned(),
            columns: self.columns.map(str::to_owned).into(),
            query: match workflow_type {
                "" => filter.to_owned(),
                _ => format!("WorkflowType = {} AND {filter}", quote(workflow_type)),
            },
            skip_archive: skips_archive,
            page_token: Vec::new(),
        };
        while self.rows < self.rows_max && Instant::now() < self.until {
            let page = timeout_at(self.until + LAST_PAGE_WAIT, client.read_table(request.clone()));
            let late = |_| Status::unavailable("the runs were not read in time");
            let page = page.await.map_err(late)??.into_inner();
            let columns = page.decode_columns().and_then(|all| <[_; N]>::try_from(all).ok());
            let columns = columns.ok_or_else(|| Status::internal("a page lacks columns"))?;
            for row in self.seen.new_rows(&page) {
                self.rows += 1;
                add(&columns, row);
            }
            self.sources =
                RunSources { has_archive: page.has_archive, missing_runs: page.missing_runs };
            if page.next_page_token.is_empty() {
                return Ok(true);
            }
            request.page_token = page.next_page_token;
        }
        Ok(false)
    }

    /// Reads the table rows of open runs like [`Self::read`], but under separate limits, so that the scan keeps its
    /// full time for closed runs.
    pub(crate) async fn read_open(
        &mut self,
        (filter, rows_max): (&str, usize),
        add: RowReader<'_, N>,
    ) -> Result<bool, Status> {
        let live = TypeRuns { skips_archive: true, ..self.runs };
        let mut open = Self::new(live, (self.table, self.columns), rows_max);
        let is_whole = open.read(&format!("CloseTime IS NULL AND {filter}"), add).await?;
        (self.seen, self.rows, self.until) = (open.seen, open.rows, Instant::now() + SCAN_TIME);
        Ok(is_whole)
    }

    /// Reads the runs that closed in these intervals, the latest first. Returns how many of the earliest intervals are
    /// incomplete because the scan reached a limit.
    pub(crate) async fn read_closed(
        &mut self,
        intervals: &Intervals,
        add: RowReader<'_, N>,
    ) -> Result<usize, Status> {
        let (mut left, mut at_once) = (intervals.count, 1);
        while left > 0 {
            let (first, before) = (left.saturating_sub(at_once), self.rows);
            if !self.read(&within("CloseTime", &intervals.times(first..left)), add).await? {
                break;
            }
            at_once = if self.rows - before < FEW_ROWS { at_once * GROWTH } else { 1 };
            left = first;
        }
        Ok(left)
    }
}
