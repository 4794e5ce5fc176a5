//! Imports schedules from another server, and returns them to it.
//!
//! ```text
//!        put                              begin            return
//! (new) ────▶ Copied ─▶ Held ─▶ Ready ───────────▶ Begun ──────────▶ Returning
//!                                                    ▲      begin        │
//!                                                    └───────────────────┘
//! ```
//!
//! In every stage except `Begun` the schedule is *suspended*: its due actions wait, and clients cannot change it.

use everspan_proto::{
    common::WorkflowExecution, history::HistoryEvent, schedule::ScheduleActionResult,
};
use everspan_types::{EnvelopeError, Error, Result, RunId, Time, decode, encode};
use serde::{Deserialize, Serialize};

use super::{
    BUFFER_MAX, SHOWN_MAX, ScheduleTransaction,
    snapshot::{ScheduleSnapshot, VERSION},
};
use crate::{
    message::Body,
    proto_serde,
    state::schedule::{
        RecentAction, RunningWorkflow, ScheduleImport, ScheduleOrigin, ScheduleProgress,
        ScheduleStage, StopMode,
    },
};

/// One request in the migration of a schedule between servers. Every step is idempotent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ScheduleStep {
    /// Only reads the schedule.
    Describe,
    /// Creates a suspended schedule from the snapshot, or replaces one.
    Put(Box<ScheduleSnapshot>),
    /// Activates the schedule. The list has the workflows that were running in the snapshot and have closed since.
    Begin(Vec<ClosedWorkflow>),
    /// Suspends the schedule, so that it can continue on another server.
    Return,
}

/// A workflow of a schedule that closed while the schedule was suspended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClosedWorkflow {
    pub workflow_id: String,
    /// The event that closed its last run.
    #[serde(with = "proto_serde")]
    pub event: HistoryEvent,
}

impl ScheduleStep {
    /// Encodes the step for the admin service.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// Decodes a step.
    ///
    /// # Errors
    /// If the bytes are damaged or of a newer version.
    pub fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }
}

impl ScheduleTransaction<'_> {
    /// Replaces the schedule's definition and state with those of a snapshot.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the snapshot is not of a suspended schedule, has a malformed run ID, or exceeds a limit.
    pub fn put(&mut self, snapshot: &ScheduleSnapshot) -> Result<()> {
        let import = snapshot.import.clone().filter(|import| import.stage != ScheduleStage::Begun);
        let import = import
            .ok_or_else(|| Error::invalid("the schedule must be suspended during its import"))?;
        let progress = progress_of(snapshot, &self.schedule.progress)?;
        self.info.memo.clone_from(&snapshot.memo);
        self.info.search_attributes.clone_from(&snapshot.search_attributes);
        let schedule = &mut *self.schedule;
        schedule.progress = progress;
        schedule.define(snapshot.schedule.clone());
        schedule.last.clone_from(&snapshot.last);
        let (seed, stopped) = (snapshot.seed.clone(), snapshot.taken);
        schedule.origin = Some(ScheduleOrigin { import, seed, stopped, begun: Time::ZERO });
        (schedule.is_last_stored, schedule.is_origin_stored) = (false, false);
        Ok(())
    }

    /// Activates a suspended schedule. For the times that passed meanwhile, the overlap policy applies to the workflows
    /// that were running then.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the schedule may still act on the other server.
    pub fn begin_import(&mut self, closed: &[ClosedWorkflow]) -> Result<()> {
        let now = self.now;
        let Some(origin) = &mut self.schedule.origin else { return Ok(()) };
        match origin.import.stage {
            ScheduleStage::Begun => return Ok(()),
            ScheduleStage::Ready | ScheduleStage::Returning => {}
            ScheduleStage::Copied | ScheduleStage::Held => {
                return Err(Error::FailedPrecondition(
                    "the imported schedule is not ready to resume".into(),
                ));
            }
        }
        (origin.import.stage, origin.begun) = (ScheduleStage::Begun, now);
        self.schedule.is_origin_stored = false;
        for running in self.schedule.progress.running.clone() {
            let RunningWorkflow { number, workflow_id, run_id, .. } = running;
            let Some(ClosedWorkflow { event, .. }) =
                closed.iter().find(|closed| closed.workflow_id == workflow_id)
            else {
                self.send(number, workflow_id, Body::WatchScheduled { first_run_id: run_id });
                continue;
            };
            self.now = event.event_time.as_ref().map_or(now, Time::from_proto).min(now);
            self.take_due();
            self.now = now;
            self.record_close(number, &workflow_id, run_id, event);
        }
        Ok(())
    }

    /// Suspends the schedule. Actions that are due run first.
    pub fn return_import(&mut self) {
        self.take_due();
        let (stage, seed) = (ScheduleStage::Returning, self.schedule.seed(self.info));
        let import = match &self.schedule.origin {
            Some(origin) if origin.import.stage == stage => return,
            Some(origin) => ScheduleImport { stage, ..origin.import.clone() },
            None => ScheduleImport { stage, source: String::new(), held_run: String::new() },
        };
        self.schedule.origin =
            Some(ScheduleOrigin { import, seed, stopped: self.now, begun: Time::ZERO });
        self.schedule.is_origin_stored = false;
    }
}

/// Builds the schedule's progress from a snapshot. Action numbers continue after those in `before`, the previous
/// progress, so that a late report about an earlier action cannot be mistaken for a report about a new one.
fn progress_of(snapshot: &ScheduleSnapshot, before: &ScheduleProgress) -> Result<ScheduleProgress> {
    let info = &snapshot.info;
    let lengths = [snapshot.buffer.len(), snapshot.backfills.len(), info.running_workflows.len()];
    if lengths.iter().any(|length| *length > BUFFER_MAX) {
        return Err(Error::invalid(format!(
            "a schedule has at most {BUFFER_MAX} buffered actions, backfills and running workflows"
        )));
    }
    let mut progress = ScheduleProgress {
        conflict_token: before.conflict_token + 1,
        created: info.create_time.as_ref().map_or(before.created, Time::from_proto),
        updated: info.update_time.as_ref().map(Time::from_proto),
        reached: snapshot.reached,
        buffer: snapshot.buffer.clone(),
        backfills: snapshot.backfills.clone(),
        actions: info.action_count,
        missed: info.missed_catchup_window,
        skipped: info.overlap_skipped,
        dropped: info.buffer_dropped,
        number: before.number,
        ..ScheduleProgress::default()
    };
    for action in &info.recent_actions[info.recent_actions.len().saturating_sub(SHOWN_MAX)..] {
        progress.number += 1;
        progress.recent.push(recent_action(progress.number, action)?);
    }
    for execution in &info.running_workflows {
        let run_id = run_id_of(execution)?;
        let known = progress.recent.iter().find(|action| action.run_id == run_id);
        let number = known.map_or(progress.number + 1, |action| action.number);
        progress.number = progress.number.max(number);
        let workflow_id = execution.workflow_id.clone();
        progress.running.push(RunningWorkflow {
            number,
            workflow_id,
            run_id,
            end: StopMode::ByItself,
        });
    }
    Ok(progress)
}

fn recent_action(number: i64, action: &ScheduleActionResult) -> Result<RecentAction> {
    let execution = action.start_workflow_result.clone().unwrap_or_default();
    Ok(RecentAction {
        number,
        time: action.schedule_time.as_ref().map_or(Time::ZERO, Time::from_proto),
        started: action.actual_time.as_ref().map_or(Time::ZERO, Time::from_proto),
        run_id: run_id_of(&execution)?,
        workflow_id: execution.workflow_id,
        status: action.start_workflow_status,
    })
}

fn run_id_of(execution: &WorkflowExecution) -> Result<RunId> {
    let text = &execution.run_id;
    text.parse().map(RunId).map_err(|_| Error::invalid(format!("{text:?} is not a run ID")))
}
