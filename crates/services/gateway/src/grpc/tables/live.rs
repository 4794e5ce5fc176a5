//! The rows of runs that the shards have.

use std::{collections::HashSet, sync::Arc, time::Duration};

use everspan_archive_format::{ColumnSet, MicrosRange, Row, RunKey, Steps, Table, workflow_cell};
use everspan_archiver::ScanRequest;
use everspan_history::HistoryPager;
use everspan_proto::{
    common::WorkflowExecution, workflowservice::DescribeWorkflowExecutionRequest,
};
use everspan_rpcs::CallerIdentity;
use everspan_types::{Error, Result, RunId, filter::ListOrder};
use everspan_visibility::{Cursor, ListPage, Record, page_of};
use futures::future::try_join_all;
use tokio::time::Instant;

use super::{PAGE_ROWS, PageReader};
use crate::grpc::CallContext;

/// Longest search for matching runs. The next call continues it.
const SEARCH_MAX: Duration = Duration::from_secs(5);
/// Most runs of a page that needs the histories of all.
const HISTORIES_MAX: usize = 1_000;
/// Histories that a call reads at a time.
const HISTORIES_AT_ONCE: usize = 4;
/// Time after which a call begins no further history.
const HISTORIES_TIME: Duration = Duration::from_millis(500);
/// Events of one read of a history.
const EVENTS: i32 = 1_000;

impl PageReader<'_> {
    /// Returns where the next page of live runs begins.
    pub(super) async fn read_live(&mut self, after: Option<Cursor>) -> Result<Option<Cursor>> {
        let is_workflows = self.table == Table::Workflows;
        let limit = if is_workflows || self.archive.is_some() { PAGE_ROWS } else { HISTORIES_MAX };
        let ListPage { records, next } = self.list(after, limit).await?;
        let done = match is_workflows {
            true => self.add_workflows(&records),
            false => self.add_steps(&records).await?,
        };
        Ok(page_of(records, done, ListOrder::Default).next.or(next))
    }

    /// The page is empty if the search ran out of time.
    async fn list(&self, after: Option<Cursor>, limit: usize) -> Result<ListPage> {
        let (mut reached, query) = (after, Arc::new(self.query.clone()));
        let page = self.frontend.shards().list_from(self.namespace.id, query, &mut reached, limit);
        match tokio::time::timeout(SEARCH_MAX, page).await {
            Ok(page) => page,
            Err(_) if reached != after => Ok(ListPage { records: Vec::new(), next: reached }),
            Err(_) => Err(Error::unavailable("a shard did not list its runs in time")),
        }
    }

    /// Returns how many runs the page covers.
    fn add_workflows(&mut self, records: &[Record]) -> usize {
        for (done, record) in records.iter().enumerate() {
            if self.is_full() {
                return done;
            }
            self.columns.add_cells(record.run_id, |at| workflow_cell(record, at));
        }
        records.len()
    }

    /// Adds activities, children or timers. Returns how many runs the page covers.
    async fn add_steps(&mut self, records: &[Record]) -> Result<usize> {
        let archived = self.archived_run_ids(records).await?;
        let live = records.iter().enumerate().filter(|(_, r)| !archived.contains(&r.run_id));
        let live: Vec<(usize, &Record)> = live.collect();
        let until = Instant::now() + HISTORIES_TIME;
        for (round, runs) in live.chunks(HISTORIES_AT_ONCE).enumerate() {
            if round > 0 && Instant::now() >= until {
                return Ok(runs[0].0);
            }
            let reads: Vec<_> = runs.iter().map(|(_, record)| self.steps(record)).collect();
            for ((done, record), rows) in runs.iter().zip(try_join_all(reads).await?) {
                if self.is_full() {
                    return Ok(*done);
                }
                rows.into_iter().for_each(|row| self.columns.add(record.run_id, row));
            }
        }
        Ok(records.len())
    }

    /// Runs among these that the archive has. Its rows cost much less than their histories.
    async fn archived_run_ids(&self, records: &[Record]) -> Result<HashSet<RunId>> {
        let closes = records.iter().filter_map(RunKey::of).map(|key| key.close_micros);
        let closes = closes.map(MicrosRange::at).reduce(MicrosRange::union);
        let (Some(archive), Some(closes)) = (self.archive, closes) else {
            return Ok(HashSet::new());
        };
        let table = Table::Workflows;
        let request = ScanRequest {
            table,
            query: self.query.clone(),
            columns: ColumnSet::of(table, []).unwrap_or(ColumnSet::ALL),
            before: None,
            closes,
            rows_max: PAGE_ROWS,
        };
        // One page will do: a run that it misses is read from its history.
        let page = archive.scan(self.namespace, request).await?;
        Ok(page.rows.iter().filter_map(|row| table.key(row)).map(|key| key.run_id).collect())
    }

    /// The rows that a run's history gives. None if the run is gone: then it is deleted, or in the archive.
    async fn steps(&self, record: &Record) -> Result<Vec<Row>> {
        let mut steps = Steps::new(record);
        let run = WorkflowExecution {
            workflow_id: record.workflow_id.clone(),
            run_id: record.run_id.to_string(),
        };
        let cx = || CallContext::new(&http::HeaderMap::new(), CallerIdentity::Anyone);
        let mut pager = HistoryPager::new(&self.namespace.name, run.clone(), EVENTS);
        pager.request.skip_archival = true;
        let call = |request| self.frontend.get_workflow_execution_history(cx(), request);
        while !pager.is_done() {
            match pager.forward(call).await {
                Err(Error::NotFound(_)) => return Ok(Vec::new()),
                page => page?.iter().flatten().for_each(|event| steps.add(event)),
            }
        }
        if self.table == Table::Activities && steps.has_open_activities() {
            let namespace = self.namespace.name.clone();
            let request = DescribeWorkflowExecutionRequest { namespace, execution: Some(run) };
            let description = match self.frontend.forward(cx(), request).await {
                Err(Error::NotFound(_)) => return Ok(Vec::new()),
                description => description?,
            };
            steps.add_pending(&description.pending_activities);
        }
        Ok(steps.finish().take(self.table))
    }
}
