//! What the archive's writer and the shards send each other.

use bytes::Bytes;
use everspan_execution::{self as execution, State};
use everspan_proto::workflowservice::DescribeWorkflowExecutionResponse;
use everspan_types::{Error, NamespaceId, Result, RunId, Time};
use everspan_visibility::Record;
use serde::{Deserialize, Serialize};

use crate::rows::{history, list_record};

/// A request about archives. Each may be repeated without harm.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ArchiveCall {
    /// What waits in one namespace, or in all: [`ArchiveResponse::Backlogs`].
    Report(Option<NamespaceId>),
    /// The pending runs that closed first: [`ArchiveResponse::Runs`].
    Fetch {
        namespace: NamespaceId,
        /// The `next` of the last page.
        from: Option<Bytes>,
    },
    /// More rows of a closed run's history: [`ArchiveResponse::History`].
    History { namespace: NamespaceId, run: RunName, first_event_id: i64 },
    /// This generation of the archive has these runs, which closed at these times.
    Acknowledge(NamespaceId, u32, Vec<(RunName, Time)>),
    /// Marks some closed runs that this generation may lack, from a `next` on: [`ArchiveResponse::Marked`].
    Mark(NamespaceId, u32, Option<Bytes>),
    /// Records that the archive must lose a run that is no longer here.
    Erase(NamespaceId, RunName),
    /// Some runs that the archive must lose, after the last of a page: [`ArchiveResponse::Erasures`].
    Erasures(NamespaceId, Option<RunName>),
    /// The archive no longer has these runs.
    Erased(NamespaceId, Vec<RunName>),
    /// This run if its erasure waits, or none: [`ArchiveResponse::Erasures`].
    FindErasure(NamespaceId, RunName),
}

impl ArchiveCall {
    /// True if the call may change rows.
    pub(crate) fn writes(&self) -> bool {
        matches!(self, Self::Acknowledge(..) | Self::Mark(..) | Self::Erase(..) | Self::Erased(..))
    }
}

/// The reply to an [`ArchiveCall`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ArchiveResponse {
    Done,
    /// Only namespaces in which something waits.
    Backlogs(Vec<(NamespaceId, ArchiveBacklog)>),
    Runs {
        runs: Vec<PendingRun>,
        /// None after the last page.
        next: Option<Bytes>,
    },
    /// None if the run is no longer here.
    History(Option<HistoryRows>),
    /// Where to go on; none at the end.
    Marked(Option<Bytes>),
    Erasures(Vec<RunName>),
}

/// A run within its namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RunName {
    pub workflow_id: String,
    pub run_id: RunId,
}

/// What waits for the archive of a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveBacklog {
    pub runs: u64,
    pub erasures: u64,
    /// True if there are more than were counted.
    pub is_cut_off: bool,
    /// Since when the oldest of those waits.
    pub oldest: Option<Time>,
}

impl ArchiveBacklog {
    /// Adds what waits in another shard.
    pub fn add(&mut self, other: Self) {
        self.runs += other.runs;
        self.erasures += other.erasures;
        self.is_cut_off |= other.is_cut_off;
        self.oldest = self.oldest.into_iter().chain(other.oldest).min();
    }
}

/// Rows of a history, as they are stored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HistoryRows {
    pub(crate) rows: Vec<Bytes>,
    /// The first event of the next row, if there is one.
    pub next_event_id: Option<i64>,
}

impl HistoryRows {
    /// Appends the rows that follow these.
    pub fn extend(&mut self, more: Self) {
        self.rows.extend(more.rows);
        self.next_event_id = more.next_event_id;
    }

    /// Their size once they are decompressed.
    #[must_use]
    pub fn plain_bytes(&self) -> usize {
        self.rows.iter().map(|row| history::plain_len(row).unwrap_or(row.len())).sum()
    }

    /// Each row that a change wrote, as an encoded `History`.
    ///
    /// # Errors
    /// If a row is damaged.
    pub fn into_plain(self) -> Result<Vec<Bytes>> {
        let rows = self.rows.iter().map(history::unseal).collect::<Result<Vec<_>>>()?;
        rows.iter().flatten().map(history::plain).collect()
    }
}

/// A closed run that the archive may lack. Its rows are not decoded, so that the shard's thread does little.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PendingRun {
    pub name: RunName,
    pub closed: Time,
    /// The rows of its state, by their keys within the run.
    pub(crate) state: Vec<(Bytes, Bytes)>,
    pub history: HistoryRows,
}

impl PendingRun {
    /// The size of its rows.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.state.iter().map(|(_, row)| row.len()).sum::<usize>() + self.history.plain_bytes()
    }

    /// What lists and a description show of the run.
    ///
    /// # Errors
    /// If its rows are damaged.
    pub fn describe(&self) -> Result<(Record, DescribeWorkflowExecutionResponse)> {
        let rows = self.state.iter().map(|(key, value)| (key.as_ref(), value.as_ref()));
        let state = State::from_rows(rows)
            .map_err(|e| Error::internal(format!("run {}: {e}", self.name.run_id)))?;
        Ok((list_record::record(&state), execution::describe(&state, self.closed)))
    }
}
