//! The tab that shows what fills the disk: namespaces, and one namespace's workflow types and largest runs.

use std::time::Duration;

use everspan_admin_api::{PART_BYTES_MAX, StoredHistory, storage::StorageScan};
use maud::{Html, html};
use tokio::time::Instant;
use tonic::Status;

use super::{ROWS, RankedRow, ranking};
use crate::{
    paths::{self, Address},
    pieces::text,
    visit::Visit,
};

/// Time after which no further page of runs is requested.
const SCAN_TIME: Duration = Duration::from_secs(4);

/// Reads a namespace's runs. The flag is true if the time was enough for all.
async fn scan(visit: &Visit, namespace: &str) -> Result<(StorageScan, bool), Status> {
    let mut client = visit.admin().max_decoding_message_size(PART_BYTES_MAX);
    let (mut scan, mut request) = (StorageScan::new(ROWS), StorageScan::request(namespace));
    let until = Instant::now() + SCAN_TIME;
    loop {
        let page = client.read_table(request.clone()).await?.into_inner();
        scan.add(namespace, &page).ok_or_else(|| Status::internal("a page lacks columns"))?;
        if page.next_page_token.is_empty() || Instant::now() >= until {
            return Ok((scan, page.next_page_token.is_empty()));
        }
        request.page_token = page.next_page_token;
    }
}

pub(super) async fn draw(
    visit: &Visit,
    namespace: &str,
    stored: &[StoredHistory],
) -> Result<Html, Status> {
    let (scan, is_whole) = scan(visit, namespace).await?;
    let namespaces = stored.iter().map(|history| RankedRow {
        name: history.namespace.clone(),
        link: Some(Address::within(&history.namespace, &["top"]).with("by", "storage").get()),
        detail: String::new(),
        weight: history.bytes,
        figures: [text::number(history.open_executions), text::size(history.bytes)],
    });
    let types = scan.types().into_iter().map(|total| RankedRow {
        link: Some(paths::workflow_type(namespace, &total.workflow_type).get()),
        name: total.workflow_type,
        detail: total.namespace,
        weight: total.bytes,
        figures: [text::number(total.runs), text::size(total.bytes)],
    });
    let runs = scan.largest_runs().iter().map(|run| RankedRow {
        name: run.workflow_id.clone(),
        link: Some(paths::run(namespace, &run.workflow_id, &run.run_id, "")),
        detail: format!("{}, {}", run.workflow_type, run.status),
        weight: run.bytes,
        figures: [String::new(), text::size(run.bytes)],
    });
    Ok(html! {
        (ranking(["Namespace", "", "Open", "Stored"], namespaces.collect()))
        @if stored.iter().any(|history| history.namespace != namespace) {
            section { p.soft { "The tables below cover the namespace " b { (namespace) } ". Select another one above." } }
        }
        @if scan.runs == 0 && is_whole {
            section.note { p { b { "This namespace stores no workflows" } } }
        } @else if !is_whole {
            section {
                p.soft {
                    "The tables below cover only " (text::many(scan.runs, "run")) ", open ones first. "
                    code { "everspan top --disk" } " reads all."
                }
            }
        }
        (ranking(["Workflow type", "Namespace", "Runs", "Stored"], types.collect()))
        (ranking(["Largest runs", "Type and status", "", "Stored"], runs.collect()))
    })
}
