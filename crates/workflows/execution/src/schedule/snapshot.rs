//! A schedule's complete state, in the form in which it moves between servers.

use everspan_calendar::{SEARCH_MAX, Spec, fill_defaults};
use everspan_proto::{
    common::{Memo, SearchAttributes},
    enums::ScheduleOverlapPolicy as Policy,
    schedule::{self as api, ScheduleInfo, ScheduleState, schedule_action::Action},
    workflow::NewWorkflowExecutionInfo,
};
use everspan_types::{EnvelopeError, Time, decode, encode};
use serde::{Deserialize, Serialize};

use super::describe::schedule_info;
use crate::{
    proto_serde,
    state::{
        State,
        schedule::{Backfill, DueAction, LastOutcome, ScheduleImport},
    },
};

/// Format version of snapshots and steps in the admin service.
pub(super) const VERSION: u8 = 1;

/// A schedule's complete state at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ScheduleSnapshot {
    /// The definition, with the state that clients gave it.
    #[serde(with = "proto_serde")]
    pub schedule: api::Schedule,
    #[serde(with = "proto_serde")]
    pub memo: Memo,
    #[serde(with = "proto_serde")]
    pub search_attributes: SearchAttributes,
    /// Counts, recent actions, and the running workflows that the overlap policy watches.
    #[serde(with = "proto_serde")]
    pub info: ScheduleInfo,
    /// Seed of the jitter.
    pub seed: String,
    /// The schedule has handled every time of its spec up to this time.
    pub reached: Time,
    pub buffer: Vec<DueAction>,
    pub backfills: Vec<Backfill>,
    pub last: LastOutcome,
    /// True if a workflow has not confirmed its start yet. No other field mentions that workflow.
    pub is_starting: bool,
    /// When the snapshot was taken, by the clock of the schedule's server. For a suspended schedule, when it was
    /// suspended.
    pub taken: Time,
    /// The migration state. None for a schedule that was never migrated.
    pub import: Option<ScheduleImport>,
}

impl ScheduleSnapshot {
    /// Takes a snapshot of a schedule. None if the execution is not a schedule.
    #[must_use]
    pub fn of(state: &State, now: Time) -> Option<Self> {
        let schedule = state.schedule.as_deref()?;
        let progress = &schedule.progress;
        let mut definition = schedule.definition.clone();
        definition.state = Some(progress.state.clone());
        fill_defaults(definition.spec.get_or_insert_default());
        let origin = schedule.origin.as_ref();
        Some(Self {
            schedule: definition,
            memo: state.info.memo.clone(),
            search_attributes: state.shown_attributes(),
            info: schedule_info(&state.info, schedule, now),
            seed: schedule.seed(&state.info),
            reached: progress.reached,
            buffer: progress.buffer.clone(),
            backfills: progress.backfills.clone(),
            last: schedule.last.clone(),
            is_starting: !progress.starting.is_empty(),
            taken: origin.filter(|_| schedule.is_moving()).map_or(now, |origin| origin.stopped),
            import: origin.map(|origin| origin.import.clone()),
        })
    }

    /// Encodes the snapshot for the admin service.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// If the bytes are damaged or of a newer version.
    pub fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }

    /// The schedule's state: whether it is paused, its notes and its remaining actions.
    #[must_use]
    pub fn state(&self) -> ScheduleState {
        self.schedule.state.clone().unwrap_or_default()
    }

    /// The workflow that the schedule starts.
    #[must_use]
    pub fn action(&self) -> Option<&NewWorkflowExecutionInfo> {
        match self.schedule.action.as_ref()?.action.as_ref()? {
            Action::StartWorkflow(workflow) => Some(workflow),
        }
    }

    /// The overlap policy of actions that have none of their own.
    #[must_use]
    pub fn policy(&self) -> Policy {
        match self.schedule.policies.unwrap_or_default().overlap_policy() {
            Policy::Unspecified => Policy::Skip,
            policy => policy,
        }
    }

    /// The spec's actions after a time, with jitter. Empty if the spec is invalid.
    pub fn actions_after(&self, mut after: Time) -> impl Iterator<Item = DueAction> + '_ {
        let spec = self.schedule.spec.as_ref().and_then(|spec| Spec::compile(spec).ok());
        std::iter::from_fn(move || {
            let mut left = SEARCH_MAX;
            let due = spec.as_ref()?.next_within(&self.seed, after, &mut left).ok()??;
            after = due.next;
            Some(DueAction { nominal: due.nominal, actual: due.next, policy: 0, is_manual: false })
        })
    }
}
