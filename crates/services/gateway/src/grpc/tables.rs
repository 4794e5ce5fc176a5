//! Pages of the tables of runs, for SQL and for the page of a workflow type.
//!
//! Live runs come first, then the archive. A run leaves its shard only after the archive has it, so none is missed.
//!
//! An activity or child workflow that was running at a reset point has a row in both runs.
//!
//! A page has about 4,000 rows or 2 MiB, and counts as one request of the namespace. A node reads six pages at a time,
//! and two per namespace.

mod columns;
mod live;
mod permits;
pub(super) mod token;

use std::{sync::Arc, time::Duration};

use everspan_admin_api::{ReadTableRequest, TablePage};
use everspan_archive_format::{ColumnSet, MicrosRange, RunKey, Table};
use everspan_archiver::{ArchiveReader, ScanRequest};
use everspan_meta::{Namespace, NamespaceArchive};
use everspan_types::{Error, Result};
use everspan_visibility::Query;
use futures::{FutureExt, future::BoxFuture};
use tonic::{Request, Response, Status};

pub(super) use permits::TablePermits;

use self::{
    columns::PageColumns,
    token::{TablePosition, TableToken},
};
use super::{Frontend, tenant_calls::TenantCall};

/// The method, as the audit log names it.
const PATH: &str = "/everspan.admin.v1.Admin/ReadTable";
/// Most rows of a page, unless one run has more.
const PAGE_ROWS: usize = 4_000;
/// Size at which a page ends, in bytes.
const PAGE_BYTES: usize = 2 << 20;
/// Longest call, with its wait for a permit.
const CALL_MAX: Duration = Duration::from_secs(30);
/// The columns for which a shard must read each open run.
const SIZE_COLUMNS: [&str; 3] = ["history_length", "history_size_bytes", "state_transition_count"];
const DAY_SECONDS: u64 = 86_400;

/// Fills one page.
struct PageReader<'f> {
    frontend: &'f Frontend,
    namespace: &'f Namespace,
    /// `None` if the namespace has none, or the caller skips it.
    archive: Option<&'f ArchiveReader>,
    table: Table,
    query: Query,
    columns: PageColumns,
}

impl PageReader<'_> {
    fn is_full(&self) -> bool {
        self.columns.rows() >= PAGE_ROWS || self.columns.bytes() >= PAGE_BYTES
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
        let request = ScanRequest {
            table,
            query: self.query.clone(),
            columns: ColumnSet::of(table, self.columns.names()).unwrap_or(ColumnSet::ALL),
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
            self.columns.add(key.run_id, row);
        }
        Ok(page.next)
    }
}

/// The text of [`TablePage::missing_runs`].
fn missing_runs(archive: Option<&NamespaceArchive>) -> String {
    let Some(archive) = archive else {
        return "The namespace has no archive, so runs past its retention are missing.".into();
    };
    let mut sentences = Vec::new();
    if !archive.is_on() {
        sentences.push("Archival is off, so the archive lacks the runs that closed since.".into());
    }
    if let Some(retention) = archive.retention {
        let days = retention.as_secs() / DAY_SECONDS;
        let unit = if days == 1 { "day" } else { "days" };
        sentences.push(format!("The archive drops runs {days} {unit} after their end."));
    }
    sentences.join(" ")
}

impl Frontend {
    /// Serves `Admin.ReadTable`. The future is boxed, so that this crate compiles it: its caller is not optimised.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the caller may not read the namespace; `INVALID_ARGUMENT` for an unknown table or column,
    /// or a wrong filter or token; `UNAVAILABLE` if a shard or the archive's store does not answer in time.
    pub fn read_table(
        &self,
        request: Request<ReadTableRequest>,
    ) -> BoxFuture<'_, Result<Response<TablePage>, Status>> {
        async move {
            let (extensions, r) = (request.extensions(), request.get_ref());
            let call =
                TenantCall { extensions, path: PATH, is_change: false, namespace: &r.namespace };
            let serve = |namespace| async move {
                let page =
                    tokio::time::timeout(CALL_MAX, Box::pin(self.table_page(namespace, r))).await;
                page.map_err(|_| Error::unavailable("the node timed out reading the table"))?
            };
            self.serve_tenant(call, serve).await
        }
        .boxed()
    }

    async fn table_page(
        &self,
        namespace: Arc<Namespace>,
        r: &ReadTableRequest,
    ) -> Result<Response<TablePage>> {
        let table = Table::from_name(&r.table)
            .ok_or_else(|| Error::invalid(format!("there is no table {:.100}", r.table)))?;
        let columns = PageColumns::new(table, &r.columns)?;
        let permit = self.inner.table_permits.take(namespace.id).await?;
        let token = TableToken::from_bytes(&r.page_token)?;
        let now = token.as_ref().map_or_else(everspan_clock::now, |token| token.now);
        let has_sizes = columns.names().any(|name| SIZE_COLUMNS.contains(&name));
        let query = self.parse_at(&namespace, &r.query, now)?.with_open_sizes(has_sizes);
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
            archive: archive.filter(|_| !r.skip_archive),
            table,
            query,
            columns,
        };
        let next = reader.read(position).await?;
        let next = next.map(|position| TableToken { table, query: checksum, now, position });
        let bytes = reader.columns.bytes();
        let mut response = Response::new(TablePage {
            is_archived: matches!(position, TablePosition::Archive(_)),
            has_archive: archive.is_some(),
            next_page_token: next.map(|token| token.to_bytes()).unwrap_or_default(),
            missing_runs: missing_runs(
                self.meta().snapshot().archives.get(&namespace.id).map(Arc::as_ref),
            ),
            ..reader.columns.into_page()
        });
        response.extensions_mut().insert(permit.end(bytes).await);
        Ok(response)
    }
}
