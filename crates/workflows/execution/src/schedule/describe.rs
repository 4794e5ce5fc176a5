//! Schedules in the form of the API.

use bytes::Bytes;
use everspan_calendar::{SEARCH_MAX, Spec, fill_defaults};
use everspan_proto::{
    common::{Memo, Payload, WorkflowExecution},
    schedule::{self as api, ScheduleActionResult, ScheduleInfo, ScheduleListInfo, ScheduleState},
    workflowservice::{DescribeScheduleResponse, ListScheduleMatchingTimesRequest},
};
use everspan_types::{Error, NamespaceId, Result, Time, encode};
use prost::Message as _;
use prost_types::Timestamp;

use super::{LIST_INFO, SHOWN_MAX, transaction::seed};
use crate::state::{
    Info, State, VERSION,
    schedule::{RecentAction, Schedule},
};

/// Number of past and of future actions in a list entry.
const LISTED_MAX: usize = 5;
/// Number of calendars and of intervals in a list entry.
const LISTED_SPECS_MAX: usize = 10;
/// Search budget for computing the future times of one list entry. It is small because a page has up to a thousand
/// entries. Beyond the budget, an entry shows fewer times.
const LISTED_SEARCH_MAX: u32 = SEARCH_MAX / 1_000;
/// Maximum number of times in one `ListScheduleMatchingTimes` response.
const TIMES_MAX: usize = 1_000;
/// The notes shown for a schedule that is suspended for a migration.
const ON_ITS_WAY: &str = "on its way between two servers: everspan import has not finished";

fn schedule_not_found() -> Error {
    Error::not_found("schedule not found")
}

/// The response to DescribeSchedule.
///
/// # Errors
/// `NOT_FOUND` if the execution is not a schedule.
pub fn describe(state: &State, now: Time) -> Result<DescribeScheduleResponse> {
    let schedule = state.schedule.as_deref().ok_or_else(schedule_not_found)?;
    let (info, p) = (&state.info, &schedule.progress);
    let mut shown =
        api::Schedule { state: Some(shown_state(schedule)), ..schedule.definition.clone() };
    fill_defaults(shown.spec.get_or_insert_default());
    Ok(DescribeScheduleResponse {
        schedule: Some(shown),
        info: Some(ScheduleInfo {
            state_size_bytes: schedule.state_bytes(),
            ..schedule_info(info, schedule, now)
        }),
        memo: Some(info.memo.clone()).filter(|memo| !memo.fields.is_empty()),
        search_attributes: Some(state.shown_attributes())
            .filter(|attributes| !attributes.indexed_fields.is_empty()),
        conflict_token: p.conflict_token.to_be_bytes().to_vec().into(),
    })
}

/// The state that clients see. A schedule that is suspended for a migration appears paused.
fn shown_state(schedule: &Schedule) -> ScheduleState {
    let state = schedule.progress.state.clone();
    if !schedule.is_moving() {
        return state;
    }
    ScheduleState { paused: true, notes: ON_ITS_WAY.to_owned(), ..state }
}

#[allow(deprecated)]
pub(super) fn schedule_info(info: &Info, schedule: &Schedule, now: Time) -> ScheduleInfo {
    let p = &schedule.progress;
    // A paused schedule takes no times. Times that pass meanwhile are not future actions.
    let from = if p.state.paused { p.reached.max(now) } else { p.reached };
    let error = match schedule.spec {
        Some(_) => String::new(),
        None => "the schedule's spec cannot be read".to_owned(),
    };
    let running = p.running.iter().map(|r| execution(&r.workflow_id, r.run_id));
    ScheduleInfo {
        action_count: p.actions,
        missed_catchup_window: p.missed,
        overlap_skipped: p.skipped,
        buffer_dropped: p.dropped,
        buffer_size: i64::try_from(p.buffer.len()).unwrap_or(i64::MAX),
        running_workflows: running.collect(),
        recent_actions: p.recent.iter().map(action_result).collect(),
        future_action_times: schedule.future(info, from, SHOWN_MAX),
        create_time: Some(p.created.to_proto()),
        update_time: p.updated.map(Time::to_proto),
        invalid_schedule_error: error,
        state_size_bytes: 0,
        time_skipping_info: None,
    }
}

/// The memo of a schedule in lists: its own fields, and the list entry under [`LIST_INFO`].
#[must_use]
pub fn list_memo(info: &Info, schedule: &Schedule) -> Memo {
    let p = &schedule.progress;
    let mut spec = schedule.definition.spec.clone().unwrap_or_default();
    spec.timezone_data = Bytes::new();
    spec.structured_calendar.truncate(LISTED_SPECS_MAX);
    spec.exclude_structured_calendar.truncate(LISTED_SPECS_MAX);
    spec.interval.truncate(LISTED_SPECS_MAX);
    fill_defaults(&mut spec);
    let recent = p.recent.iter().skip(p.recent.len().saturating_sub(LISTED_MAX));
    let ScheduleState { notes, paused, .. } = shown_state(schedule);
    let listed = ScheduleListInfo {
        spec: Some(spec),
        workflow_type: schedule.action().and_then(|action| action.workflow_type.clone()),
        notes,
        paused,
        recent_actions: recent.map(action_result).collect(),
        future_action_times: schedule.future(info, p.reached, LISTED_MAX),
        ..ScheduleListInfo::default()
    };
    let mut memo = info.memo.clone();
    let payload = Payload {
        metadata: [("encoding".to_owned(), Bytes::from_static(b"binary/plain"))].into(),
        data: listed.encode_to_vec().into(),
        ..Payload::default()
    };
    memo.fields.insert(LIST_INFO.to_owned(), payload);
    memo
}

/// Updates the future action times of a list entry to `now`. The entry is from the schedule's last change. A
/// paused schedule has no future times.
pub fn renew_listed(listed: &mut ScheduleListInfo, namespace: NamespaceId, id: &str, now: Time) {
    let shown: Vec<Time> = listed.future_action_times.iter().map(Time::from_proto).collect();
    let mut times: Vec<Time> = shown.iter().copied().filter(|at| *at > now).collect();
    if times.len() == shown.len() {
        return;
    }
    let spec = listed.spec.as_ref().filter(|spec| is_listed_whole(spec));
    if let Some(spec) = spec.and_then(|spec| Spec::compile(spec).ok()) {
        let (seed, mut left) = (seed(namespace, id), LISTED_SEARCH_MAX);
        let mut next = |after| {
            let due = spec.next_within(&seed, after, &mut left).ok().flatten();
            due.map(|due| due.next)
        };
        // List entries lack time zone data that the client supplied. Without it the known times do not match
        // the spec, and no times are added.
        let is_known = shown.windows(2).take(1).all(|pair| next(pair[0]) == Some(pair[1]));
        while is_known && times.len() < shown.len() {
            let Some(at) = next(times.last().copied().unwrap_or(now)) else { break };
            times.push(at);
        }
    }
    listed.future_action_times = times.into_iter().map(Time::to_proto).collect();
}

/// True if a list entry contains the whole spec. Long specs are truncated in lists.
fn is_listed_whole(spec: &api::ScheduleSpec) -> bool {
    let parts = [
        spec.structured_calendar.len(),
        spec.exclude_structured_calendar.len(),
        spec.interval.len(),
    ];
    parts.iter().all(|count| *count < LISTED_SPECS_MAX)
}

/// The times of a schedule within a range, with jitter, whether or not an action ran or will run at them.
///
/// # Errors
/// `NOT_FOUND` if the execution is not a schedule; `INVALID_ARGUMENT` without a range, or if the spec excludes too many
/// times.
pub fn matching_times(
    state: &State,
    request: &ListScheduleMatchingTimesRequest,
) -> Result<Vec<Timestamp>> {
    let schedule = state.schedule.as_deref().ok_or_else(schedule_not_found)?;
    let (Some(start), Some(end)) = (&request.start_time, &request.end_time) else {
        return Err(Error::invalid("missing or invalid query"));
    };
    let (mut after, end) = (Time::from_proto(start), Time::from_proto(end));
    let mut times = Vec::new();
    let mut left = SEARCH_MAX;
    while times.len() < TIMES_MAX {
        let next = schedule.next_or_error(&state.info, after, &mut left).map_err(Error::invalid)?;
        let Some(due) = next.filter(|due| due.next <= end) else { break };
        times.push(due.next.to_proto());
        after = due.next;
    }
    Ok(times)
}

impl Schedule {
    /// The time of the next action. None while the schedule is paused.
    #[must_use]
    pub fn next_action_time(&self, info: &Info) -> Option<Time> {
        let next = (!self.is_paused()).then(|| self.future(info, self.progress.reached, 1))?;
        next.first().map(Time::from_proto)
    }

    /// Number of the schedule's workflows that it knows to be open.
    #[must_use]
    pub fn running_workflow_count(&self) -> i64 {
        i64::try_from(self.progress.running.len()).unwrap_or(i64::MAX)
    }

    fn state_bytes(&self) -> i64 {
        let bytes =
            self.definition.encoded_len() + encode(VERSION, &(&self.progress, &self.last)).len();
        i64::try_from(bytes).unwrap_or(i64::MAX)
    }

    /// The times of the next actions after `from`: at most `max`, and no more than the schedule's remaining actions.
    fn future(&self, info: &Info, from: Time, max: usize) -> Vec<Timestamp> {
        let p = &self.progress;
        let left = usize::try_from(p.state.remaining_actions).unwrap_or(0);
        let max = if p.state.limited_actions { max.min(left) } else { max };
        let mut left = SEARCH_MAX;
        let mut next = |after| self.next_or_error(info, after, &mut left).ok().flatten();
        let times = std::iter::successors(next(from), |due| next(due.next));
        let updated = p.updated.unwrap_or_default();
        times
            .map(|due| due.next)
            .skip_while(|at| *at < updated)
            .take(max)
            .map(Time::to_proto)
            .collect()
    }
}

fn execution(workflow_id: &str, run_id: everspan_types::RunId) -> WorkflowExecution {
    WorkflowExecution { workflow_id: workflow_id.to_owned(), run_id: run_id.to_string() }
}

fn action_result(taken: &RecentAction) -> ScheduleActionResult {
    ScheduleActionResult {
        schedule_time: Some(taken.time.to_proto()),
        actual_time: Some(taken.started.to_proto()),
        start_workflow_result: Some(execution(&taken.workflow_id, taken.run_id)),
        start_workflow_status: taken.status,
    }
}
