//! Finds the runs that debounce could replace, so that a user can confirm it first.

use everspan_types::{Error, NamespaceId, Result, concurrency::ConcurrencyScope, filter::quote};
use everspan_visibility::{Cursor, Query};
use serde::{Deserialize, Serialize};

use crate::store::ShardStore;

/// Runs read in one step. Calls wait meanwhile.
const RUNS_AT_ONCE: usize = 128;

/// A request for the next page of open runs in a concurrency limit's scope, after the cursor `after`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplaceableQuery {
    pub namespace: NamespaceId,
    pub scope: ConcurrencyScope,
    pub after: Option<Cursor>,
}

/// The response to a [`ReplaceableQuery`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReplaceablePage {
    /// The concurrency-limit key of each run in the page that has not begun to execute, so that debounce could replace
    /// it.
    pub keys: Vec<String>,
    /// The cursor for the next page. None after the last open run.
    pub next: Option<Cursor>,
}

impl ShardStore {
    pub(crate) fn replaceable_runs(&self, query: &ReplaceableQuery) -> Result<ReplaceablePage> {
        let filter =
            query.scope.workflow_type().map(|name| format!("WorkflowType = {}", quote(name)));
        let filter = Query::parse(&filter.unwrap_or_default(), &|_| None)
            .map_err(|error| Error::invalid(error.to_string()))?;
        let page = self.list(query.namespace, &filter, query.after.as_ref(), RUNS_AT_ONCE)?;
        let mut found = ReplaceablePage { keys: Vec::new(), next: page.next };
        for record in &page.records {
            // Lists have the open runs first.
            if record.close_time.is_some() {
                found.next = None;
                break;
            }
            let run = self.load_any(record.run_id)?;
            found.keys.extend(run.and_then(|run| run.state.debounce_key(&query.scope)));
        }
        Ok(found)
    }
}
