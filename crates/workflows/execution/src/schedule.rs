//! Schedules: built-in executions that start workflows at the times of their spec.
//!
//! A schedule has no history. Its rows are its state, so it can run forever. A [`ScheduleTransaction`] decides its
//! actions from the time and the received messages. It sends messages to the workflows that it starts and
//! ends, and sets the next wake-up. Those workflows send messages when they start, and when the last of their
//! runs closes.
//!
//! A catch-up window of zero or less becomes the minimum of 10 s, so that a client that asks for none does not get a
//! year of missed actions. More than 100 backfills may be open, because the start rate is limited.
//!
//! ```text
//! time ─ times of the spec ─┐
//! backfills, triggers ──────┴▶ buffer ─ overlap policy ─▶ start, cancel, terminate ─▶ workflows
//!                                 ▲                                                      │
//!                                 └──────────────── started, closed ◀────────────────────┘
//! ```

mod changes;
mod describe;
mod import;
mod overlap;
mod reports;
mod snapshot;
mod transaction;

use std::time::Duration;

use everspan_calendar::Spec;
use everspan_proto::{
    enums::ScheduleOverlapPolicy as Policy,
    schedule::{self as api, SchedulePolicies, schedule_action::Action},
    workflow::NewWorkflowExecutionInfo,
    workflowservice::{CreateScheduleRequest, StartWorkflowExecutionRequest},
};
use everspan_types::{Error, NamespaceId, Result, RunId, Time};

pub use self::{
    describe::{describe, list_memo, matching_times, renew_listed},
    import::{ClosedWorkflow, ScheduleStep},
    snapshot::ScheduleSnapshot,
    transaction::{ScheduleEffects, ScheduleTransaction},
};
pub use changes::only_pauses;

use crate::{
    convert::{duration, proto_duration},
    state::{
        Info, State,
        schedule::{LastOutcome, Schedule, ScheduleProgress},
    },
};

/// Prefix of the workflow ID of a schedule; the schedule's ID follows. As in the Temporal server.
pub const WORKFLOW_ID_PREFIX: &str = "temporal-sys-scheduler:";
/// The namespace division that separates schedules from workflows in lists. As in the Temporal server.
pub const DIVISION: &str = "TemporalScheduler";
/// Memo field with the list entry of a schedule. As in the Temporal server.
pub const LIST_INFO: &str = "ScheduleInfo";
/// Search attribute for filtering schedules by the time of their next action.
pub const NEXT_ACTION_TIME: &str = "ScheduleNextActionTime";
/// Search attribute for filtering schedules by their number of open workflows.
pub const RUNNING_WORKFLOW_COUNT: &str = "ScheduleRunningWorkflowCount";
/// The conflict token of a new schedule.
pub const FIRST_TOKEN: i64 = 1;

const WORKFLOW_TYPE: &str = "temporal-sys-scheduler-workflow";
const CATCHUP_DEFAULT: Duration = Duration::from_secs(365 * 24 * 3600);
const CATCHUP_MIN: Duration = Duration::from_secs(10);
/// How long a schedule with nothing left to do is kept before it is deleted.
const IDLE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// Maximum number of buffered actions, and of open backfills.
const BUFFER_MAX: usize = 1_000;
/// Number of past and of future actions in a description.
const SHOWN_MAX: usize = 10;
/// Number of recent request IDs that a schedule remembers for deduplication.
const REQUESTS_MAX: usize = 100;

/// Builds the start request of a schedule's action, for a namespace of this name.
#[must_use]
pub fn start_of(
    action: &NewWorkflowExecutionInfo,
    namespace: &str,
) -> StartWorkflowExecutionRequest {
    StartWorkflowExecutionRequest {
        namespace: namespace.to_owned(),
        workflow_id: action.workflow_id.clone(),
        workflow_type: action.workflow_type.clone(),
        task_queue: action.task_queue.clone(),
        input: action.input.clone(),
        workflow_execution_timeout: action.workflow_execution_timeout,
        workflow_run_timeout: action.workflow_run_timeout,
        workflow_task_timeout: action.workflow_task_timeout,
        retry_policy: action.retry_policy.clone(),
        memo: action.memo.clone(),
        search_attributes: action.search_attributes.clone(),
        header: action.header.clone(),
        user_metadata: action.user_metadata.clone(),
        versioning_override: action.versioning_override.clone(),
        priority: action.priority.clone(),
        ..Default::default()
    }
}

impl ScheduleProgress {
    /// The time to put in the workflow ID of a manually triggered action. A requested whole second is used as it is.
    /// Any other time gets a unique fraction of a second, so it cannot collide with the spec's times, which are whole
    /// seconds.
    fn trigger_time(&self, requested: Option<&prost_types::Timestamp>, now: Time) -> Time {
        if let Some(second) = requested.filter(|time| time.nanos == 0) {
            return Time::from_proto(second);
        }
        let is_taken = |time: Time| {
            self.buffer.iter().any(|start| start.actual == time)
                || self.starting.values().any(|starting| starting.time == time)
                || self.recent.iter().any(|taken| taken.time == time)
        };
        let mut time = requested.map_or(now, Time::from_proto);
        while time.to_proto().nanos == 0 || is_taken(time) {
            time = time + Duration::from_nanos(1);
        }
        time
    }
}

/// Creates a schedule. The first [`ScheduleTransaction`] applies the initial patch.
#[must_use]
pub fn create(
    now: Time,
    namespace: NamespaceId,
    run_id: RunId,
    request: &CreateScheduleRequest,
) -> State {
    let info = Info {
        namespace,
        namespace_name: request.namespace.clone(),
        workflow_id: format!("{WORKFLOW_ID_PREFIX}{}", request.schedule_id),
        run_id,
        first_run_id: run_id,
        workflow_type: WORKFLOW_TYPE.to_owned(),
        start_time: now,
        execution_time: now,
        start_request_id: request.request_id.clone(),
        memo: request.memo.clone().unwrap_or_default(),
        search_attributes: request.search_attributes.clone().unwrap_or_default(),
        ..Info::default()
    };
    let mut schedule = Schedule {
        definition: api::Schedule::default(),
        progress: ScheduleProgress {
            conflict_token: FIRST_TOKEN,
            created: now,
            reached: now,
            ..ScheduleProgress::default()
        },
        last: LastOutcome::default(),
        origin: None,
        spec: None,
        is_definition_stored: false,
        is_last_stored: false,
        is_origin_stored: true,
    };
    schedule.define(request.schedule.clone().unwrap_or_default());
    State { info, schedule: Some(Box::new(schedule)), ..State::default() }
}

/// Checks a spec and converts it to the stored form.
///
/// # Errors
/// `INVALID_ARGUMENT` with the reason.
pub fn canonical(spec: &api::ScheduleSpec) -> Result<api::ScheduleSpec> {
    match Spec::compile(spec) {
        Ok(compiled) => Ok(compiled.canonical().clone()),
        Err(error) => Err(Error::invalid(format!("Invalid schedule spec: {error}"))),
    }
}

/// The schedule ID that clients use.
#[must_use]
pub fn id_of(info: &Info) -> &str {
    info.workflow_id.strip_prefix(WORKFLOW_ID_PREFIX).unwrap_or(&info.workflow_id)
}

impl Schedule {
    /// True if the schedule is paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.progress.state.paused
    }

    /// The conflict token for updates.
    #[must_use]
    pub fn conflict_token(&self) -> i64 {
        self.progress.conflict_token
    }

    /// Raises the conflict token above any that the cluster issued before its data was rolled back at `rewound_at`.
    pub fn skip_lost_tokens(&mut self, rewound_at: Time) {
        let first = (rewound_at.as_nanos() / 1_000).cast_signed();
        self.progress.conflict_token = self.progress.conflict_token.max(first);
    }

    /// The sequence number of the last action that the schedule started.
    #[must_use]
    pub fn last_begun(&self) -> i64 {
        self.progress.number
    }

    /// True if an action numbered `number` or lower was sent, but its workflow has not confirmed the start yet.
    #[must_use]
    pub fn is_starting(&self, number: i64) -> bool {
        self.progress.starting.first_key_value().is_some_and(|(first, _)| *first <= number)
    }

    fn define(&mut self, mut schedule: api::Schedule) {
        self.progress.state = schedule.state.take().unwrap_or_default();
        let spec = schedule.spec.get_or_insert_default();
        self.spec = Spec::compile(spec).ok();
        if let Some(compiled) = &self.spec {
            spec.clone_from(compiled.canonical());
        }
        let policies = schedule.policies.get_or_insert_default();
        if policies.overlap_policy() == Policy::Unspecified {
            policies.set_overlap_policy(Policy::Skip);
        }
        let window =
            policies.catchup_window.as_ref().map_or(CATCHUP_DEFAULT, |w| duration(Some(w)));
        policies.catchup_window = Some(proto_duration(window.max(CATCHUP_MIN)));
        self.definition = schedule;
        self.is_definition_stored = false;
    }

    /// The seed from which the schedule's jitter is computed.
    fn seed(&self, info: &Info) -> String {
        match &self.origin {
            Some(origin) => origin.seed.clone(),
            None => transaction::seed(info.namespace, id_of(info)),
        }
    }

    /// How late an action is at `now`, not counting the time in which the schedule was suspended for a migration.
    fn lateness(&self, due: Time, now: Time) -> Duration {
        let origin = self.origin.as_ref().filter(|origin| due <= origin.begun);
        origin.map_or(now, |origin| origin.stopped).since(due)
    }

    fn policies(&self) -> SchedulePolicies {
        self.definition.policies.unwrap_or_default()
    }

    /// Resolves an action's overlap policy `own`, with the schedule's policy as default.
    fn policy(&self, own: i32) -> Policy {
        match Policy::try_from(own) {
            Ok(Policy::Unspecified) | Err(_) => self.policies().overlap_policy(),
            Ok(policy) => policy,
        }
    }

    fn action(&self) -> Option<&NewWorkflowExecutionInfo> {
        match self.definition.action.as_ref()?.action.as_ref()? {
            Action::StartWorkflow(workflow) => Some(workflow),
        }
    }
}
