//! Pages of the tables of runs, for SQL and for the page of a workflow type.
//!
//! Live runs come first, then the archive. A run leaves its shard only after the archive has it, so none is missed.

mod live;
mod turns;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use everspan_archive::{Cell, ColumnSet, MicrosRange, Row, RunKey, Table};
use everspan_archiver::{ArchiveReader, ScanRequest};
use everspan_meta::Namespace;
use everspan_types::{Error, Result, RunId, Time, decode, encode};
use everspan_visibility::{Cursor, Query};
use serde::{Deserialize, Serialize};
use tonic::Status;

pub(super) use turns::TableTurns;

use super::{Frontend, tenant_calls::TenantCall};
use crate::unsent::UnsentPage;

/// The method, as the audit log names it.
const PATH: &str = "/everspan.admin.v1.Admin/ReadTable";
/// Most rows of a page, unless one run has more.
const PAGE_ROWS: usize = 4_000;
/// Size at which a page ends, in bytes.
const PAGE_BYTES: usize = 2 << 20;
/// Longest call, with its wait for a turn.
const CALL_MAX: Duration = Duration::from_secs(30);
const TOKEN_VERSION: u8 = 1;

/// A request for a page of a table.
#[derive(Clone, Copy, Debug)]
pub struct TableRequest<'r> {
    pub namespace: &'r str,
    pub table: &'r str,
    pub columns: &'r [String],
    /// A list filter on the rows' runs.
    pub query: &'r str,
    pub skips_archive: bool,
    pub page_token: &'r [u8],
}

/// A page of a table.
#[derive(Debug)]
pub struct TableRows {
    pub table: Table,
    /// The positions of the requested columns in the table.
    pub columns: Vec<usize>,
    /// The requested cells of each row, with its run.
    pub rows: Vec<(RunId, Vec<Cell>)>,
    pub is_archived: bool,
    pub has_archive: bool,
    /// Empty at the end.
    pub next_page_token: Bytes,
    /// Belongs into the extensions of the response.
    pub unsent: UnsentPage,
}

/// Where a page begins.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum TablePosition {
    Live(Option<Cursor>),
    Archive(Option<RunKey>),
}

#[derive(Debug, Serialize, Deserialize)]
struct TableToken {
    table: Table,
    /// Checksum of the filter.
    query: u32,
    /// The time of `NOW()` in the filter, for all pages.
    now: Time,
    position: TablePosition,
}

/// Fills one page.
struct PageReader<'f> {
    frontend: &'f Frontend,
    namespace: &'f Namespace,
    /// `None` if the namespace has none, or the caller skips it.
    archive: Option<&'f ArchiveReader>,
    table: Table,
    columns: &'f [usize],
    query: Query,
    rows: Vec<(RunId, Vec<Cell>)>,
    bytes: usize,
}

impl PageReader<'_> {
    fn add(&mut self, run: RunId, mut row: Row) {
        let take = |at: &usize| row.get_mut(*at).map(|cell| std::mem::replace(cell, Cell::Null));
        let cells: Vec<Cell> = self.columns.iter().filter_map(take).collect();
        let text = |cell: &Cell| if let Cell::Text(text) = cell { text.len() } else { 0 };
        self.bytes += size_of::<RunId>() + cells.iter().map(|cell| 10 + text(cell)).sum::<usize>();
        self.rows.push((run, cells));
    }

    fn is_full(&self) -> bool {
        self.rows.len() >= PAGE_ROWS || self.bytes >= PAGE_BYTES
    }

    /// Returns where the next page begins.
    async fn read(&mut self, position: TablePosition) -> Result<Option<TablePosition>> {
        Ok(match position {
            TablePosition::Live(after) => match self.read_live(after).await? {
                Some(next) => Some(TablePosition::Live(Some(next))),
                None => self.archive.map(|_| TablePosition::Archive(None)),
            },
            TablePosition::Archive(before) => {
                self.read_archive(before).await?.map(|next| TablePosition::Archive(Some(next)))
            }
        })
    }

    async fn read_archive(&mut self, before: Option<RunKey>) -> Result<Option<RunKey>> {
        let (table, Some(archive)) = (self.table, self.archive) else { return Ok(None) };
        let names = self.columns.iter().map(|at| table.columns()[*at].name);
        let request = ScanRequest {
            table,
            query: self.query.clone(),
            columns: ColumnSet::of(table, names).unwrap_or(ColumnSet::ALL),
            before,
            closes: MicrosRange::ALL,
            rows_max: PAGE_ROWS,
        };
        let page = archive.scan(self.namespace, request).await?;
        let mut last = None;
        for row in page.rows {
            let key = table.key(&row).ok_or_else(|| Error::internal("an archived run is open"))?;
            if self.is_full() && last != Some(key) {
                return Ok(last);
            }
            last = Some(key);
            self.add(key.run_id, row);
        }
        Ok(page.next)
    }
}

/// The positions of columns in their table.
fn positions(table: Table, names: &[String]) -> Result<Vec<usize>> {
    let mut positions = Vec::new();
    for name in names {
        let found = table.position(name).filter(|at| !table.columns()[*at].is_internal);
        let missing = || Error::invalid(format!("{} has no column {name:.100}", table.name()));
        let at = found.ok_or_else(missing)?;
        if positions.contains(&at) {
            return Err(Error::invalid(format!("the request has the column {name} twice")));
        }
        positions.push(at);
    }
    Ok(positions)
}

/// `None` for the first page.
fn read_token(token: &[u8]) -> Result<Option<TableToken>> {
    let token = (!token.is_empty()).then(|| decode(TOKEN_VERSION, token)).transpose();
    token.map_err(|_| Error::invalid("unable to deserialize page token"))
}

impl Frontend {
    /// Reads a page of a table. `extensions` are those of a request to a service beside the API's, and identify the
    /// caller.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the caller may not read the namespace; `INVALID_ARGUMENT` for an unknown table or column,
    /// or a wrong filter or token; `UNAVAILABLE` if a shard or the archive's store does not answer in time.
    pub async fn read_table(
        &self,
        extensions: &tonic::Extensions,
        request: TableRequest<'_>,
    ) -> Result<TableRows, Status> {
        let call =
            TenantCall { extensions, path: PATH, is_change: false, namespace: request.namespace };
        let serve = |namespace| async move {
            let page =
                tokio::time::timeout(CALL_MAX, Box::pin(self.table_page(namespace, request)));
            page.await
                .map_err(|_| Error::unavailable("the node found no time to read the table"))?
        };
        self.serve_tenant(call, serve).await
    }

    async fn table_page(
        &self,
        namespace: Arc<Namespace>,
        r: TableRequest<'_>,
    ) -> Result<TableRows> {
        let table = Table::from_name(r.table)
            .ok_or_else(|| Error::invalid(format!("there is no table {:.100}", r.table)))?;
        let columns = positions(table, r.columns)?;
        let turn = self.inner.table_turns.take(namespace.id).await?;
        let token = read_token(r.page_token)?;
        let now = token.as_ref().map_or_else(everspan_clock::now, |token| token.now);
        let query = self.parse_at(&namespace, r.query, now)?;
        let checksum = query.checksum();
        let position = match token {
            None => TablePosition::Live(None),
            Some(token) if (token.table, token.query) == (table, checksum) => token.position,
            Some(_) => return Err(Error::invalid("the page token belongs to another query")),
        };
        let archive = self.archive_reader().filter(|archive| archive.has_archive(&namespace));
        let mut reader = PageReader {
            frontend: self,
            namespace: &namespace,
            archive: archive.filter(|_| !r.skips_archive),
            table,
            columns: &columns,
            query,
            rows: Vec::new(),
            bytes: 0,
        };
        let next = reader.read(position).await?;
        let next = next.map(|position| TableToken { table, query: checksum, now, position });
        let PageReader { rows, bytes, .. } = reader;
        Ok(TableRows {
            table,
            columns,
            rows,
            is_archived: matches!(position, TablePosition::Archive(_)),
            has_archive: archive.is_some(),
            next_page_token: next.map(|t| encode(TOKEN_VERSION, &t).into()).unwrap_or_default(),
            unsent: turn.end(bytes).await,
        })
    }
}
