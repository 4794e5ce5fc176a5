//! What the archive's writer and the shards send each other.

use bytes::Bytes;
use everspan_execution::{self as execution, State};
use everspan_proto::workflowservice::DescribeWorkflowExecutionResponse;
use everspan_types::{Error, NamespaceId, Result, RunId, Time};
use everspan_visibility::Record;
use serde::{Deserialize, Serialize};

use crate::rows::{history, list_record};

/// A request of the archive's writer to a shard. Every request is idempotent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ArchiveCall {
    /// Counts the runs that wait to be archived or erased from the archive, in one namespace or in all. Answered by
    /// [`ArchiveResponse::Backlogs`].
    Report(Option<NamespaceId>),
    /// Reads a page of the runs that wait to be archived, earliest close first: [`ArchiveResponse::Runs`].
    Fetch {
        namespace: NamespaceId,
        /// The key at which this page begins: the `next` of the previous page. None for the first page.
        from: Option<Bytes>,
    },
    /// More rows of a closed run's history: [`ArchiveResponse::History`].
    History { namespace: NamespaceId, run: RunName, first_event_id: i64 },
    /// Records that this generation of the archive has stored these runs, each given with its close time.
    Acknowledge(NamespaceId, u32, Vec<(RunName, Time)>),
    /// Queues for archiving the next closed runs that this generation of the archive may lack, from the given key on.
    /// Answered by [`ArchiveResponse::Marked`].
    Mark(NamespaceId, u32, Option<Bytes>),
    /// Queues the erasure from the archive of a run that is no longer on the shard.
    Erase(NamespaceId, RunName),
    /// Reads a page of the runs that must be erased from the archive, after the given one:
    /// [`ArchiveResponse::Erasures`].
    Erasures(NamespaceId, Option<RunName>),
    /// Records that these runs are erased from the archive.
    Erased(NamespaceId, Vec<RunName>),
    /// Returns this run if it waits to be erased from the archive, and nothing otherwise:
    /// [`ArchiveResponse::Erasures`].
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
    /// The runs that wait to be archived or erased, counted by namespace. Namespaces without any are left out.
    Backlogs(Vec<(NamespaceId, ArchiveBacklog)>),
    Runs {
        runs: Vec<PendingRun>,
        /// The key at which the next page begins. None after the last page.
        next: Option<Bytes>,
    },
    /// The next rows of a history. None if the run is no longer on this shard.
    History(Option<HistoryRows>),
    /// The key at which the search for closed runs to queue for archiving continues. None after the last run.
    Marked(Option<Bytes>),
    Erasures(Vec<RunName>),
}

/// Identifies a run within its namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RunName {
    pub workflow_id: String,
    pub run_id: RunId,
}

/// The numbers of a namespace's runs that wait to be archived, and to be erased from the archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveBacklog {
    pub runs: u64,
    pub erasures: u64,
    /// True if counting stopped at a limit, so that there may be more.
    pub is_cut_off: bool,
    /// Since when the oldest counted run has waited to be archived or erased.
    pub oldest: Option<Time>,
}

impl ArchiveBacklog {
    /// Adds the backlog of another shard.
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
    /// The ID of the first event after these rows. None at the end of the history.
    pub next_event_id: Option<i64>,
}

impl HistoryRows {
    /// Appends the rows that follow these.
    pub fn extend(&mut self, more: Self) {
        self.rows.extend(more.rows);
        self.next_event_id = more.next_event_id;
    }

    /// The decompressed size of the rows, in bytes.
    #[must_use]
    pub fn plain_bytes(&self) -> usize {
        self.rows.iter().map(|row| history::plain_len(row).unwrap_or(row.len())).sum()
    }

    /// Decompresses the rows to the original batches of events, each an encoded `History`.
    ///
    /// # Errors
    /// If a row is damaged.
    pub fn into_plain(self) -> Result<Vec<Bytes>> {
        let rows = self.rows.iter().map(history::unseal).collect::<Result<Vec<_>>>()?;
        rows.iter().flatten().map(history::plain).collect()
    }
}

/// A closed run that waits to be archived. Its rows are not decoded, to keep that work off the shard's thread.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PendingRun {
    pub name: RunName,
    pub closed: Time,
    /// The stored rows of the run's state, each with the part of its key after the run ID.
    pub(crate) state: Vec<(Bytes, Bytes)>,
    pub history: HistoryRows,
}

impl PendingRun {
    /// The size of the run's state and decompressed history, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.state.iter().map(|(_, row)| row.len()).sum::<usize>() + self.history.plain_bytes()
    }

    /// Decodes the run's visibility record and its API description.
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
