//! Pages through the runs that an erasure or an undeletion changes.

use std::collections::BTreeSet;

use everspan_admin_api::{MatchingRunsPage, MatchingRunsRequest};
use everspan_types::filter::quote;
use tonic::{Response, Status};
use uuid::Uuid;

use crate::plural::pluralize;

/// Calls an RPC for all pages. Returns the number of runs; one that is on its shard and in the archive counts once.
pub(crate) async fn all_pages(
    mut request: MatchingRunsRequest,
    mut call: impl AsyncFnMut(MatchingRunsRequest) -> Result<Response<MatchingRunsPage>, Status>,
) -> Result<u64, Status> {
    let mut runs = BTreeSet::new();
    loop {
        let page = call(request.clone()).await?.into_inner();
        runs.extend(page.run_ids.iter().filter_map(|id| Uuid::parse_str(id).ok()));
        if page.next_page_token.is_empty() {
            return Ok(u64::try_from(runs.len()).unwrap_or(u64::MAX));
        }
        request.page_token = page.next_page_token;
    }
}

/// The filter for all runs of a workflow ID, or for one.
pub(crate) fn filter_of(workflow_id: &str, run_id: Option<Uuid>) -> String {
    let run = run_id.map(|id| format!(" AND RunId = '{id}'")).unwrap_or_default();
    format!("WorkflowId = {}{run}", quote(workflow_id))
}

/// A number of runs in words.
pub(crate) fn runs(count: u64) -> String {
    pluralize(count, "run")
}
