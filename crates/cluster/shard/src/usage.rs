//! Usage of each namespace: open executions, and bytes of history. Covers the totals that each shard stores,
//! and each node's totals over all shards.

pub(crate) mod admission;
pub(crate) mod exchange;
mod floors;
pub(crate) mod load;
pub(crate) mod tally;
pub(crate) mod totals;

use everspan_execution::state::{Info, RunHead};
use everspan_proto::enums::WorkflowExecutionStatus as Status;
use everspan_types::{EnvelopeError, RunId, Usage, decode, encode};
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;

/// A run's part of its namespace's usage.
pub(crate) fn of_run(info: &Info) -> Usage {
    of(info.status, info.history_bytes)
}

/// A run's part of its namespace's usage, like [`of_run`], but from the run's main state row alone.
pub(crate) fn of_head(head: &RunHead) -> Usage {
    of(head.status, head.history_bytes)
}

fn of(status: i32, bytes: i64) -> Usage {
    let is_open = status == Status::Running as i32 || status == Status::Paused as i32;
    Usage { open: i64::from(is_open), bytes }
}

/// The runs that a shard's usage totals include.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CountedRuns {
    /// The totals include the runs up to this one, in the order of their keys.
    UpTo(RunId),
    All,
}

impl CountedRuns {
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        encode(VERSION, &self)
    }
    pub(crate) fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }
}

pub(crate) fn total_to_bytes(total: Usage) -> Vec<u8> {
    encode(VERSION, &total)
}

pub(crate) fn total_from_bytes(raw: &[u8]) -> Result<Usage, EnvelopeError> {
    decode(VERSION, raw)
}
