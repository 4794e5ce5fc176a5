//! The stored state of a schedule: its definition and its progress, each in database rows of its own.

use std::collections::BTreeMap;

use everspan_calendar::Spec;
use everspan_proto::{
    common::Payloads,
    failure::Failure,
    schedule::{self as api, ScheduleState},
};
use everspan_types::{EnvelopeError, Result, RunId, Time, decode, encode};
use serde::{Deserialize, Serialize};

use super::{Row, VERSION};
use crate::proto_serde;

/// A schedule and its progress. Its parts are separate rows, so that an action does not write the workflow's
/// input again.
#[derive(Clone, Debug, PartialEq)]
pub struct Schedule {
    /// The client's definition with defaults filled in, but without the state.
    pub(crate) definition: api::Schedule,
    pub(crate) progress: ScheduleProgress,
    pub(crate) last: LastOutcome,
    /// The migration state. None for a schedule that was never migrated.
    pub(crate) origin: Option<ScheduleOrigin>,
    /// The definition's spec; none if this release cannot read it.
    pub(crate) spec: Option<Spec>,
    pub(crate) is_definition_stored: bool,
    pub(crate) is_last_stored: bool,
    pub(crate) is_origin_stored: bool,
}

/// What a schedule stores about its migration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ScheduleOrigin {
    pub(crate) import: ScheduleImport,
    /// Seed of the jitter on the first server.
    pub(crate) seed: String,
    /// The schedule was suspended from `stopped` to `begun`. That time does not count against the catch-up window.
    pub(crate) stopped: Time,
    pub(crate) begun: Time,
}

/// The progress of a schedule's migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleImport {
    pub stage: ScheduleStage,
    /// ID of the namespace on the other server.
    pub source: String,
    /// The run ID of Temporal's scheduler workflow whose initial state was imported; may be empty.
    pub held_run: String,
}

/// A stage of a schedule's migration. The schedule starts workflows only in `Begun`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleStage {
    /// The original schedule on the old server may still be active.
    Copied,
    /// The original is paused, but may still start triggered actions and backfills.
    Held,
    /// The original starts nothing.
    Ready,
    Begun,
    /// The schedule is being returned to the old server.
    Returning,
}

/// The part of a schedule's state that changes with every action.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ScheduleProgress {
    #[serde(with = "proto_serde")]
    pub(crate) state: ScheduleState,
    pub(crate) conflict_token: i64,
    pub(crate) created: Time,
    pub(crate) updated: Option<Time>,
    /// The schedule has handled every time of its spec up to this time.
    pub(crate) reached: Time,
    /// Actions that wait for earlier ones to end.
    pub(crate) buffer: Vec<DueAction>,
    pub(crate) backfills: Vec<Backfill>,
    /// Actions whose workflow has not reported its start yet, by number.
    pub(crate) starting: BTreeMap<i64, StartingWorkflow>,
    /// The schedule's running workflows, except those that were started with a policy that allows overlap.
    pub(crate) running: Vec<RunningWorkflow>,
    pub(crate) recent: Vec<RecentAction>,
    pub(crate) actions: i64,
    /// Number of due times that missed the catch-up window.
    pub(crate) missed: i64,
    /// Number of actions skipped because another one ran, or because their workflow ID was in use.
    pub(crate) skipped: i64,
    /// Number of actions and backfills dropped because the buffer was full.
    pub(crate) dropped: i64,
    /// Number of the last started action.
    pub(crate) number: i64,
    /// The last request IDs, oldest first.
    pub(crate) requests: Vec<String>,
    pub(crate) wake_at: Option<Time>,
}

/// An action that is due.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DueAction {
    /// Time from the spec.
    pub nominal: Time,
    /// Time with jitter.
    pub actual: Time,
    /// A `ScheduleOverlapPolicy`; 0 for the schedule's policy when the action starts.
    pub policy: i32,
    /// True if a client asked for the action. It then also runs on a paused schedule.
    pub is_manual: bool,
}

/// A range of times to run again, whether or not their actions ran before.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Backfill {
    /// The range begins after this time.
    pub after: Time,
    pub end: Time,
    /// The overlap policy of the backfill's actions, encoded as in [`DueAction::policy`].
    pub policy: i32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StartingWorkflow {
    pub(crate) workflow_id: String,
    pub(crate) time: Time,
    /// True if other actions must wait until this workflow ends.
    pub(crate) is_alone: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RunningWorkflow {
    pub(crate) number: i64,
    pub(crate) workflow_id: String,
    pub(crate) run_id: RunId,
    /// Whether and how the schedule has asked this workflow to stop.
    pub(crate) end: StopMode,
}

/// Whether a schedule cancels or terminates a running workflow so that the next one can start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum StopMode {
    #[default]
    ByItself,
    Cancel,
    Terminate,
}

/// An action that started.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecentAction {
    pub(crate) number: i64,
    pub(crate) time: Time,
    pub(crate) started: Time,
    pub(crate) workflow_id: String,
    pub(crate) run_id: RunId,
    /// A `WorkflowExecutionStatus`.
    pub(crate) status: i32,
}

/// The last result and the last failure of a schedule's workflows, which it passes to the next workflow that it starts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LastOutcome {
    #[serde(with = "proto_serde::option")]
    pub result: Option<Payloads>,
    #[serde(with = "proto_serde::option")]
    pub failure: Option<Failure>,
}

const DEFINITION: u8 = 0;
const PROGRESS: u8 = 1;
const LAST: u8 = 2;
const ORIGIN: u8 = 3;

impl Schedule {
    /// Time of the next wake-up.
    #[must_use]
    pub fn wake_at(&self) -> Option<Time> {
        self.progress.wake_at
    }

    /// Size of the data that each workflow start copies: the action, and the last result and failure.
    #[must_use]
    pub fn action_bytes(&self) -> usize {
        self.definition.action.as_ref().map_or(0, prost::Message::encoded_len)
            + self.last.result.as_ref().map_or(0, prost::Message::encoded_len)
            + self.last.failure.as_ref().map_or(0, prost::Message::encoded_len)
    }

    /// True if the schedule is suspended for a migration between two servers.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.import.stage != ScheduleStage::Begun)
    }

    /// Appends the changed rows. Their keys begin with `kind`.
    pub(crate) fn take_changed(&mut self, kind: u8, rows: &mut Vec<Row>) {
        rows.push((vec![kind, PROGRESS], Some(encode(VERSION, &self.progress))));
        if !std::mem::replace(&mut self.is_definition_stored, true) {
            let definition = Definition(self.definition.clone());
            rows.push((vec![kind, DEFINITION], Some(encode(VERSION, &definition))));
        }
        if !std::mem::replace(&mut self.is_last_stored, true) {
            rows.push((vec![kind, LAST], Some(encode(VERSION, &self.last))));
        }
        if let Some(origin) = &self.origin
            && !std::mem::replace(&mut self.is_origin_stored, true)
        {
            rows.push((vec![kind, ORIGIN], Some(encode(VERSION, origin))));
        }
    }

    /// Decodes one row and adds it to the schedule read so far.
    pub(crate) fn load(
        schedule: &mut Option<Box<Schedule>>,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), EnvelopeError> {
        let schedule = schedule.get_or_insert_with(|| {
            Box::new(Schedule {
                definition: api::Schedule::default(),
                progress: ScheduleProgress::default(),
                last: LastOutcome::default(),
                origin: None,
                spec: None,
                is_definition_stored: true,
                is_last_stored: true,
                is_origin_stored: true,
            })
        });
        match key {
            [DEFINITION] => {
                let Definition(definition) = decode(VERSION, value)?;
                schedule.spec = definition.spec.as_ref().and_then(|s| Spec::compile(s).ok());
                schedule.definition = definition;
            }
            [PROGRESS] => schedule.progress = decode(VERSION, value)?,
            [LAST] => schedule.last = decode(VERSION, value)?,
            [ORIGIN] => schedule.origin = Some(decode(VERSION, value)?),
            _ => return Err(EnvelopeError::Body("unexpected key".into())),
        }
        Ok(())
    }
}

#[derive(Serialize, Deserialize)]
struct Definition(#[serde(with = "proto_serde")] api::Schedule);
