//! The index of the requests that earlier runs of a workflow ID have applied. Its rows have no value.

use everspan_execution::State;
use everspan_types::RunId;
use uuid::Uuid;

use crate::run_key::RunKey;

/// Identifies a request among those to one workflow ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RequestKey {
    /// The request ID of a start that began a run, or attached to it.
    Start(String),
    /// The request ID of the reset that began a run.
    Reset(String),
    /// The request ID of a signal, or the `RequestKind::key` of another change, such as a cancel request.
    Change(String),
    /// An update ID.
    Update(String),
}

impl RequestKey {
    /// The keys of all requests that a run has applied.
    pub(crate) fn all(state: &State) -> impl Iterator<Item = Self> {
        let info = &state.info;
        let attached = state.attached_requests.iter().map(|(id, _)| id);
        let starts = [&info.start_request_id].into_iter().chain(attached).cloned().map(Self::Start);
        let reset = Some(info.reset_request_id.clone()).filter(|id| !id.is_empty());
        starts
            .chain(reset.map(Self::Reset))
            .chain(state.request_keys().map(|key| Self::Change(key.to_owned())))
            .chain(state.updates.iter().map(|(id, _)| Self::Update(id.clone())))
    }

    /// The key prefix of this request's rows, which is the same for all runs of a workflow ID. It has hashes of the two
    /// IDs, since both may be long.
    pub(crate) fn prefix(&self, run: RunKey<'_>) -> Vec<u8> {
        let (kind, id) = match self {
            Self::Start(id) => (0u8, id),
            Self::Reset(id) => (1, id),
            Self::Change(id) => (2, id),
            Self::Update(id) => (3, id),
        };
        let workflow = Uuid::new_v5(&run.namespace.0, run.workflow_id.as_bytes());
        let request = Uuid::new_v5(&workflow, id.as_bytes());
        [&b"k"[..], &workflow.as_bytes()[..8], &[kind][..], &request.as_bytes()[..]].concat()
    }

    /// The key of the index row that records that this run has applied the request.
    pub(crate) fn row(&self, run: RunKey<'_>) -> Vec<u8> {
        let mut key = self.prefix(run);
        key.extend(run.run_id.0.as_bytes());
        key
    }
}

/// Parses the run ID from the key of a row in the index of applied requests.
pub(crate) fn parse_run(key: &[u8]) -> Option<RunId> {
    key.last_chunk().map(|id| RunId(Uuid::from_bytes(*id)))
}
