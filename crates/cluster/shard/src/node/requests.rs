//! Asks a workflow's shard which requests it has already applied.

use everspan_types::{Result, RunId};

use crate::{node::client::Shards, replica::message::requests, store::requests::RequestQuery};

impl Shards {
    /// Finds the run that applied a request, if that run is still stored.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the shard has no leader.
    pub async fn find_request(&self, query: RequestQuery) -> Result<Option<RunId>> {
        self.request_from_owner(
            query.namespace,
            &query.workflow_id.clone(),
            requests::find_request(query),
        )
        .await
    }
}
