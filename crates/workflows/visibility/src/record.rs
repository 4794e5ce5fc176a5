//! What lists store about a run.

use std::collections::BTreeMap;

use bytes::Bytes;
use everspan_proto::{
    common::{Memo, SearchAttributes, WorkflowExecution, WorkflowType},
    workflow::WorkflowExecutionInfo,
};
use everspan_types::{Error, NamespaceId, Result, RunId, Time, decode, encode};
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::{Value, attribute};

const VERSION: u8 = 1;
/// Approximate size of a record without memo and search attributes, in bytes.
const RECORD: usize = 300;

/// The entry of a run in lists.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    pub namespace: NamespaceId,
    pub workflow_id: String,
    pub run_id: RunId,
    /// The first run of the chain.
    pub first_run_id: RunId,
    pub workflow_type: String,
    pub task_queue: String,
    /// A `WorkflowExecutionStatus`. Running and paused runs are open, all others are closed. `close_time` must
    /// match.
    pub status: i32,
    /// When the run was created.
    pub start_time: Time,
    /// When the first workflow task was due.
    pub execution_time: Time,
    /// When the run closed. None while it is open.
    pub close_time: Option<Time>,
    /// Number of events. This field and the next two are stored when the run closes. Until then they are 0, unless a
    /// search has [added them](crate::Rows::add_open_sizes).
    pub history_length: i64,
    /// Size of the history.
    pub history_size_bytes: i64,
    pub state_transition_count: i64,
    pub parent_workflow_id: Option<String>,
    pub parent_run_id: Option<String>,
    /// Workflow ID of the topmost ancestor. None if the run has no parent.
    pub root_workflow_id: Option<String>,
    /// Run ID of the topmost ancestor. None if the run has no parent.
    pub root_run_id: Option<String>,
    /// The encoded memo.
    pub memo: Option<Bytes>,
    /// Custom search attributes, and system attributes that are stored like them.
    pub search_attributes: BTreeMap<String, Value>,
}

impl Default for Record {
    fn default() -> Self {
        let nil = uuid::Uuid::nil();
        Self {
            namespace: NamespaceId(nil),
            workflow_id: String::new(),
            run_id: RunId(nil),
            first_run_id: RunId(nil),
            workflow_type: String::new(),
            task_queue: String::new(),
            status: 0,
            start_time: Time::ZERO,
            execution_time: Time::ZERO,
            close_time: None,
            history_length: 0,
            history_size_bytes: 0,
            state_transition_count: 0,
            parent_workflow_id: None,
            parent_run_id: None,
            root_workflow_id: None,
            root_run_id: None,
            memo: None,
            search_attributes: BTreeMap::new(),
        }
    }
}

impl Record {
    /// Encodes the record for storage.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// Decodes a stored record.
    ///
    /// # Errors
    /// `INTERNAL` if the record is damaged or from a newer release.
    pub fn from_bytes(raw: &[u8]) -> Result<Self> {
        decode(VERSION, raw).map_err(|e| Error::internal(format!("visibility record: {e}")))
    }

    /// The approximate size, in bytes.
    pub(crate) fn size(&self) -> usize {
        let attributes =
            self.search_attributes.iter().map(|(name, value)| name.len() + value.size());
        let memo = self.memo.as_ref().map_or(0, Bytes::len);
        RECORD + self.workflow_id.len() + memo + attributes.sum::<usize>()
    }

    /// Nanoseconds from the execution time to the close. None while the run is open. Negative if it closed
    /// during its start delay.
    pub(crate) fn execution_duration(&self) -> Option<i64> {
        let close = i128::from(self.close_time?.as_nanos());
        let nanos = close - i128::from(self.execution_time.as_nanos());
        Some(i64::try_from(nanos).unwrap_or(i64::MAX))
    }

    /// The record in the API's form. Times are rounded down to microseconds, the precision of lists. The first
    /// run is omitted, as in the Temporal server.
    #[must_use]
    pub fn to_info(&self) -> WorkflowExecutionInfo {
        let run_id = self.run_id.to_string();
        let time = |t: Time| Some(Time::from_nanos(t.as_nanos() / 1000 * 1000).to_proto());
        let memo = self.memo.clone().and_then(|raw| Memo::decode(raw).ok()).unwrap_or_default();
        let attributes =
            self.search_attributes.iter().filter(|(name, _)| !attribute::is_hidden(name));
        let indexed_fields = attributes.map(|(n, v)| (n.clone(), v.to_payload())).collect();
        let parent = self.parent_workflow_id.clone().filter(|id| !id.is_empty());
        let closed = |n: i64| if self.close_time.is_some() { n } else { 0 };
        WorkflowExecutionInfo {
            execution: Some(WorkflowExecution {
                workflow_id: self.workflow_id.clone(),
                run_id: run_id.clone(),
            }),
            r#type: Some(WorkflowType { name: self.workflow_type.clone() }),
            start_time: time(self.start_time),
            close_time: self.close_time.and_then(time),
            status: self.status,
            history_length: closed(self.history_length),
            parent_execution: parent.map(|workflow_id| WorkflowExecution {
                workflow_id,
                run_id: self.parent_run_id.clone().unwrap_or_default(),
            }),
            execution_time: time(self.execution_time),
            memo: Some(memo),
            search_attributes: Some(SearchAttributes { indexed_fields }),
            task_queue: self.task_queue.clone(),
            state_transition_count: closed(self.state_transition_count),
            history_size_bytes: closed(self.history_size_bytes),
            execution_duration: self.execution_duration().map(|nanos| prost_types::Duration {
                seconds: nanos / 1_000_000_000,
                nanos: i32::try_from(nanos % 1_000_000_000).unwrap_or_default(),
            }),
            root_execution: Some(WorkflowExecution {
                workflow_id: self.root_workflow_id.clone().unwrap_or(self.workflow_id.clone()),
                run_id: self.root_run_id.clone().unwrap_or(run_id),
            }),
            ..WorkflowExecutionInfo::default()
        }
    }
}
