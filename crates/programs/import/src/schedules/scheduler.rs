//! The workflow behind a schedule of the Temporal server. Each of its runs begins with the schedule's whole state as
//! its input, and a signal makes it begin another one.

use everspan_execution::{
    schedule::{ScheduleSnapshot, WORKFLOW_ID_PREFIX},
    state::schedule::{Backfill, DueAction, LastOutcome},
};
use everspan_proto::{
    common::{Payloads, WorkflowExecution},
    enums::{ResetReapplyExcludeType, ResetReapplyType},
    failure::Failure,
    history::{HistoryEvent, history_event::Attributes},
    schedule::{BackfillRequest, Schedule, ScheduleInfo},
    workflowservice as api,
};
use everspan_types::Time;
use prost::Message;
use prost_types::Timestamp;
use uuid::Uuid;

use super::{IDENTITY, Schedules, none_if_missing, poll};
use crate::{error::Result, histories, source::Source};

const CONTINUE_SIGNAL: &str = "force-continue-as-new";
const INPUT_TYPE: &[u8] = b"temporal.server.api.schedule.v1.StartScheduleArgs";
/// ID of the event after the first `WorkflowTaskScheduled`.
const FIRST_TASK: i64 = 3;

/// The fields of [`INPUT_TYPE`] that a move needs.
#[derive(Clone, PartialEq, Message)]
struct SchedulerInput {
    #[prost(message, optional, tag = "1")]
    schedule: Option<Schedule>,
    #[prost(message, optional, tag = "2")]
    info: Option<ScheduleInfo>,
    #[prost(message, optional, tag = "4")]
    state: Option<SchedulerState>,
}

#[derive(Clone, PartialEq, Message)]
struct SchedulerState {
    #[prost(string, tag = "2")]
    namespace_id: String,
    #[prost(message, optional, tag = "3")]
    reached: Option<Timestamp>,
    #[prost(message, repeated, tag = "4")]
    buffer: Vec<BufferedStart>,
    #[prost(message, optional, tag = "5")]
    last_result: Option<Payloads>,
    #[prost(message, optional, tag = "6")]
    last_failure: Option<Failure>,
    #[prost(string, tag = "8")]
    schedule_id: String,
    /// Their start time is exclusive.
    #[prost(message, repeated, tag = "10")]
    backfills: Vec<BackfillRequest>,
}

#[derive(Clone, PartialEq, Message)]
struct BufferedStart {
    #[prost(message, optional, tag = "1")]
    nominal: Option<Timestamp>,
    #[prost(message, optional, tag = "2")]
    actual: Option<Timestamp>,
    #[prost(int32, tag = "3")]
    policy: i32,
    #[prost(bool, tag = "4")]
    is_manual: bool,
}

/// A run of a scheduler workflow.
#[derive(Debug)]
pub(super) struct SchedulerRun {
    pub(super) run_id: String,
    /// The run that a reset made this one from; otherwise its own ID.
    pub(super) original_run_id: String,
    /// The schedule when the run began, without its memo and search attributes.
    pub(super) snapshot: ScheduleSnapshot,
}

impl SchedulerRun {
    /// Reads a run's first event. None if it has another form.
    fn of(run_id: String, event: HistoryEvent) -> Option<Self> {
        let Attributes::WorkflowExecutionStartedEventAttributes(started) = event.attributes? else {
            return None;
        };
        let payload = started.input?.payloads.into_iter().next()?;
        let is = |key: &str, value: &[u8]| payload.metadata.get(key).is_some_and(|v| v == value);
        if !is("encoding", b"binary/protobuf") || !is("messageType", INPUT_TYPE) {
            return None;
        }
        let input = SchedulerInput::decode(payload.data).ok()?;
        let state = input.state?;
        let time = |time: Option<Timestamp>| time.as_ref().map_or(Time::ZERO, Time::from_proto);
        let buffer = state.buffer.into_iter().map(|start| DueAction {
            nominal: time(start.nominal),
            actual: time(start.actual),
            policy: start.policy,
            is_manual: start.is_manual,
        });
        let backfills = state.backfills.into_iter().map(|backfill| Backfill {
            after: time(backfill.start_time),
            end: time(backfill.end_time),
            policy: backfill.overlap_policy,
        });
        let snapshot = ScheduleSnapshot {
            schedule: input.schedule?,
            info: input.info.unwrap_or_default(),
            seed: format!("{}-{}", state.namespace_id, state.schedule_id),
            reached: time(state.reached.or(event.event_time)),
            buffer: buffer.collect(),
            backfills: backfills.collect(),
            last: LastOutcome { result: state.last_result, failure: state.last_failure },
            taken: time(event.event_time),
            ..ScheduleSnapshot::default()
        };
        Some(Self { run_id, original_run_id: started.original_execution_run_id, snapshot })
    }
}

fn execution(id: &str, run_id: &str) -> WorkflowExecution {
    WorkflowExecution { workflow_id: format!("{WORKFLOW_ID_PREFIX}{id}"), run_id: run_id.into() }
}

/// A result, or none if the server has no such workflow, or hides it from its users.
fn none_if_missing_or_hidden<T>(answer: Result<T>) -> Result<Option<T>> {
    match answer {
        Err(error) if error.is_unsupported() => Ok(None),
        answer => none_if_missing(answer),
    }
}

impl Schedules<'_> {
    /// A run of the schedule's workflow; the latest without `run_id`. None if the server shows none.
    pub(super) async fn scheduler(&self, id: &str, run_id: &str) -> Result<Option<SchedulerRun>> {
        let source = Source { remote: self.remote, namespace: self.namespace };
        let described = none_if_missing_or_hidden(
            source.describe(&execution(id, run_id).workflow_id, run_id).await,
        )?;
        let Some(run) = described.and_then(|run| run.workflow_execution_info?.execution) else {
            return Ok(None);
        };
        let events = none_if_missing_or_hidden(
            histories::first_events(self.remote, self.namespace, &run).await,
        )?;
        let first = events.and_then(|events| events.into_iter().next());
        Ok(first.and_then(|event| SchedulerRun::of(run.run_id, event)))
    }

    /// Makes the schedule's workflow begin another run, which changes nothing else. None if that is refused.
    pub(super) async fn renew_scheduler(&self, id: &str) -> Result<Option<SchedulerRun>> {
        let Some(before) = self.scheduler(id, "").await? else { return Ok(None) };
        let request = api::SignalWorkflowExecutionRequest {
            namespace: self.namespace.to_owned(),
            workflow_execution: Some(execution(id, "")),
            signal_name: CONTINUE_SIGNAL.into(),
            identity: IDENTITY.into(),
            request_id: Uuid::new_v4().to_string(),
            ..Default::default()
        };
        if none_if_missing_or_hidden(self.remote.signal_workflow_execution(request).await)?
            .is_none()
        {
            return Ok(None);
        }
        poll(async || Ok(self.scheduler(id, "").await?.filter(|run| run.run_id != before.run_id)))
            .await
    }

    /// Takes the schedule back to the state with which a run of its workflow began.
    pub(super) async fn rewind_scheduler(&self, id: &str, run_id: &str) -> Result<()> {
        #[allow(deprecated, reason = "older servers know no other field")]
        let request = api::ResetWorkflowExecutionRequest {
            namespace: self.namespace.to_owned(),
            workflow_execution: Some(execution(id, run_id)),
            reason: "the schedule returns".into(),
            workflow_task_finish_event_id: FIRST_TASK,
            request_id: Uuid::new_v5(&run_id.parse().unwrap_or_default(), b"undo").to_string(),
            reset_reapply_type: ResetReapplyType::None as i32,
            reset_reapply_exclude_types: vec![ResetReapplyExcludeType::Signal as i32],
            identity: IDENTITY.into(),
            ..Default::default()
        };
        self.remote.reset_workflow_execution(request).await.map(drop)
    }
}
