//! The row of a started task whose sending is not confirmed yet. Its key has the run, the activity's scheduled event or
//! zero, and the task's stamp.

use everspan_execution::state::sent_task::SentTask;
use everspan_types::{EnvelopeError, ResponseId, RunId, decode, encode, wire::Tagged};

use super::keys;

pub(crate) const VERSION: u8 = 1;
pub(crate) const PREFIX: &[u8] = b"j";

/// How a task is sent to its worker. Give a new field the next tag.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct TaskCarrier {
    #[prost(message, required, tag = "1")]
    pub(crate) response: ResponseId,
    /// True if an earlier response had the task too.
    #[prost(bool, tag = "2")]
    pub(crate) is_repeated: bool,
}

impl TaskCarrier {
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        encode(VERSION, &Tagged(self))
    }

    pub(crate) fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw).map(|Tagged(carrier)| carrier)
    }
}

pub(crate) fn of_run(run: RunId) -> Vec<u8> {
    [PREFIX, run.0.as_bytes()].concat()
}

pub(crate) fn key(run: RunId, task: SentTask) -> Vec<u8> {
    let event = task.activity.unwrap_or(0);
    [PREFIX, run.0.as_bytes(), &event.to_be_bytes(), &task.stamp.to_be_bytes()].concat()
}

pub(crate) fn parse_key(key: &[u8]) -> Option<(RunId, SentTask)> {
    let (event, stamp) = key.get(17..)?.split_first_chunk()?;
    let activity = Some(i64::from_be_bytes(*event)).filter(|event| *event != 0);
    let stamp = u32::from_be_bytes(stamp.try_into().ok()?);
    Some((keys::parse_run(key)?, SentTask { activity, stamp }))
}
