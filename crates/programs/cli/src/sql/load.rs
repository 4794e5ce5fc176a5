//! Requests the pages that a statement needs, and fills the database.

use std::{
    sync::mpsc::{self, RecvTimeoutError, SyncSender},
    thread,
    time::{Duration, Instant},
};

use everspan_admin_api::{AdminClient, PART_BYTES_MAX, ReadTableRequest, TablePage};
use everspan_client::connect::{Client, user_message};
use everspan_sql::{Database, ReceivedRows, StatementPlan, TableRead};
use tonic::{Code, Status};

use super::{SqlArgs, SqlCommandError, progress::LoadProgress};
use crate::reconnect::retry_if_closed;

/// How long a page is requested again while the node refuses for now, and the pause between two requests.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Longest wait for a page. A node gives up sooner.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest time without news for the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// What the pages said about the namespace.
#[derive(Debug, Default)]
pub(super) struct LoadedTables {
    /// Which runs it no longer has, in words. May be empty.
    pub(super) missing_runs: String,
}

/// A page, with the numbers of its new rows.
struct ReceivedPage<'p> {
    read: &'p TableRead,
    page: TablePage,
    rows: Vec<usize>,
}

/// Loads all tables of a plan. A second thread requests the next page while this one inserts the last.
pub(super) fn tables(
    args: &SqlArgs,
    plan: &StatementPlan,
    database: &mut Database,
) -> Result<LoadedTables, SqlCommandError> {
    let Some(first) = plan.reads.first() else { return Ok(LoadedTables::default()) };
    thread::scope(|scope| {
        let (sender, pages) = mpsc::sync_channel(2);
        let requests = scope.spawn(|| args.node.run(request_all(args, plan, sender)));
        let (mut loaded, mut progress) = (LoadedTables::default(), LoadProgress::new());
        let (mut table, mut count, mut is_archived) = (first.table, 0, false);
        loop {
            match pages.recv_timeout(PROGRESS_INTERVAL) {
                Ok(ReceivedPage { read, page, rows }) => {
                    database.insert(read, &page, &rows)?;
                    loaded.missing_runs = page.missing_runs;
                    count = rows.len() + if read.table == table { count } else { 0 };
                    (table, is_archived) = (read.table, page.is_archived);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            progress.show(table.name(), count, is_archived);
        }
        requests.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        Ok(loaded)
    })
}

async fn request_all<'p>(
    args: &SqlArgs,
    plan: &'p StatementPlan,
    pages: SyncSender<ReceivedPage<'p>>,
) -> Result<(), SqlCommandError> {
    let connection = args.node.connection(true).await?;
    let mut client = AdminClient::new(connection).max_decoding_message_size(PART_BYTES_MAX);
    for read in &plan.reads {
        let mut request = ReadTableRequest {
            namespace: args.namespace.name(),
            table: read.table.name().to_owned(),
            columns: read.columns.iter().map(|column| column.name.to_owned()).collect(),
            query: args.filter(read),
            skip_archive: args.skip_archive,
            page_token: Vec::new(),
        };
        let mut received = ReceivedRows::new(read);
        loop {
            let mut page = request_page(&mut client, &request).await?;
            let rows = received.add(&page);
            request.page_token = std::mem::take(&mut page.next_page_token);
            // The receiver leaves only with an error of its own.
            if pages.send(ReceivedPage { read, page, rows }).is_err() {
                return Ok(());
            }
            if request.page_token.is_empty() || received.are_enough() {
                break;
            }
        }
    }
    Ok(())
}

/// Reads a page of a table, and retries for a while if the node is busy or unavailable.
pub(crate) async fn request_page(
    client: &mut Client,
    request: &ReadTableRequest,
) -> Result<TablePage, SqlCommandError> {
    let began = Instant::now();
    loop {
        let read = || async { client.clone().read_table(request.clone()).await };
        let reply = tokio::time::timeout(ANSWER_TIMEOUT, retry_if_closed(read)).await;
        let late = |_| Err(Status::deadline_exceeded("the node does not respond"));
        let status = match reply.unwrap_or_else(late) {
            Ok(page) => return Ok(page.into_inner()),
            Err(status) => status,
        };
        let passes = matches!(status.code(), Code::Unavailable | Code::ResourceExhausted);
        if !passes || began.elapsed() >= RETRY_TIMEOUT {
            return Err(user_message(status).into());
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
