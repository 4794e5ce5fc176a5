//! Reads what blocks a single run.

use everspan_execution::{RunBlockers, RunDependency, State};
use everspan_types::{
    NamespaceId, Result, RunId,
    panics::{PanicScope, contain},
};
use serde::{Deserialize, Serialize};

use crate::{run_key::RunKey, store::ShardStore};

/// Identifies a run in a request that asks what keeps the run from making progress.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BlockersCall {
    pub namespace: NamespaceId,
    pub workflow_id: String,
    /// The run ID; none for the latest run of the workflow ID.
    pub run_id: Option<RunId>,
}

impl ShardStore {
    /// What blocks one run. None if there is no such run.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn blockers(&self, call: &BlockersCall) -> Result<Option<RunBlockers>> {
        self.read_run(call, RunBlockers::of)
    }

    /// The only thing that a run waits for: a concurrency permit or its children. Used to detect deadlocks. See
    /// [`RunDependency::of`].
    pub(crate) fn dependency(&self, call: &BlockersCall) -> Result<Option<RunDependency>> {
        self.read_run(call, RunDependency::of).map(Option::flatten)
    }

    pub(super) fn read_run<T>(
        &self,
        call: &BlockersCall,
        read: impl FnOnce(&State) -> T,
    ) -> Result<Option<T>> {
        let (namespace, workflow_id) = (call.namespace, call.workflow_id.as_str());
        let run_id = match call.run_id {
            Some(run_id) => Some(run_id),
            None => self.current(namespace, workflow_id)?.map(|current| current.run_id),
        };
        let Some(run_id) = run_id else { return Ok(None) };
        let run = self.find(RunKey { namespace, workflow_id, run_id })?;
        Ok(contain(PanicScope::Request, || run.map(|run| read(run.state())))?)
    }
}
