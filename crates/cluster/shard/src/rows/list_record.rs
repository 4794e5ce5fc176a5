//! Builds a run's visibility record, which lists of executions read.

use bytes::Bytes;
use everspan_execution::{
    State, schedule,
    standalone::operation,
    state::{Info, failing, import, pause, permits, priority, problems, versioning},
};
use everspan_proto::enums::EventType;
use everspan_visibility::{Record, Value};
use prost::Message;

/// True if events of this type change the run's visibility record.
pub(crate) fn is_visible(kind: EventType) -> bool {
    matches!(
        kind,
        EventType::WorkflowExecutionStarted
            | EventType::UpsertWorkflowSearchAttributes
            | EventType::WorkflowPropertiesModified
    )
}

/// True if the run's visibility record is outdated although no event of an [`is_visible`] type was added. Buffered
/// events take effect at once, and pausing an activity or failing a workflow task may add no event.
pub(crate) fn is_outdated(record: &Record, state: &State) -> bool {
    let differs = |name: &str| {
        let is_known = record.search_attributes.contains_key(name);
        is_known != state.info.search_attributes.indexed_fields.contains_key(name)
            || (is_known
                && everspan_visibility::attributes(&state.info.search_attributes).get(name)
                    != record.search_attributes.get(name))
    };
    record.status != state.activity_status() as i32
        || (state.is_standalone() && is_other_activity(record, &state.info))
        || [failing::ATTRIBUTE, pause::ATTRIBUTE, problems::ATTRIBUTE].into_iter().any(differs)
        || versioning::ATTRIBUTES.into_iter().any(differs)
        || (has_other_priority(record, state) && priority::ATTRIBUTES.into_iter().any(differs))
}

/// True if the run or its activities wait for other concurrency limits than its visibility record shows.
pub(crate) fn has_other_waits(record: &Record, state: &State) -> bool {
    record.search_attributes.get(permits::ATTRIBUTE) != waits(state).as_ref()
}

fn waits(state: &State) -> Option<Value> {
    let gates = (!state.permits.is_empty()).then(|| state.awaited_gates())?;
    (!gates.is_empty()).then_some(Value::KeywordList(gates))
}

fn has_other_priority(record: &Record, state: &State) -> bool {
    let priority_key = match record.search_attributes.get(priority::PRIORITY_KEY) {
        Some(Value::Int(key)) => i32::try_from(*key).ok(),
        _ => None,
    };
    let fairness_key = match record.search_attributes.get(priority::FAIRNESS_KEY) {
        Some(Value::Keyword(key)) => Some(key.as_str()),
        _ => None,
    };
    (priority_key, fairness_key) != state.priority_keys()
}

/// True if a standalone activity's task queue or execution time differs from its visibility record.
fn is_other_activity(record: &Record, info: &Info) -> bool {
    record.task_queue != info.task_queue || record.execution_time != info.execution_time
}

/// Builds the visibility record for the run's current state.
pub(crate) fn record(state: &State) -> Record {
    let i = &state.info;
    let mut memo = (!i.memo.fields.is_empty()).then(|| Bytes::from(i.memo.encode_to_vec()));
    let mut search_attributes = everspan_visibility::attributes(&i.search_attributes);
    if let Some(schedule) = &state.schedule {
        memo = Some(schedule::list_memo(i, schedule).encode_to_vec().into());
        let id = Value::Keyword(schedule::id_of(i).to_owned());
        search_attributes.entry("ScheduleId".to_owned()).or_insert(id);
        let division = Value::Keyword(schedule::DIVISION.to_owned());
        search_attributes.insert("TemporalNamespaceDivision".to_owned(), division);
        let is_paused = Value::Bool(schedule.is_paused());
        search_attributes.insert("TemporalSchedulePaused".to_owned(), is_paused);
    }
    if let Some(kind) = state.kind() {
        let division = Value::Keyword(kind.division().to_owned());
        search_attributes.insert("TemporalNamespaceDivision".to_owned(), division);
    }
    if !state.mode().rules().is_listed {
        // Only imports look for these runs.
        let division = Value::Keyword(import::DIVISION.to_owned());
        search_attributes.insert("TemporalNamespaceDivision".to_owned(), division);
    }
    for (name, value) in operation::attributes(state) {
        search_attributes.insert(name.to_owned(), Value::Keyword(value.to_owned()));
    }
    if let Some(gates) = waits(state) {
        search_attributes.insert(permits::ATTRIBUTE.to_owned(), gates);
    }
    // Like the history length, exact once the run is closed.
    let external = &state.external_payloads;
    if external.count > 0 {
        let (count, bytes) = (Value::Int(external.count), Value::Int(external.bytes));
        search_attributes.insert("TemporalExternalPayloadCount".to_owned(), count);
        search_attributes.insert("TemporalExternalPayloadSizeBytes".to_owned(), bytes);
    }
    Record {
        namespace: i.namespace,
        workflow_id: i.workflow_id.clone(),
        run_id: i.run_id,
        first_run_id: i.first_run_id,
        workflow_type: i.workflow_type.clone(),
        task_queue: i.task_queue.clone(),
        status: state.activity_status() as i32,
        start_time: i.start_time,
        execution_time: i.execution_time,
        close_time: i.close_time,
        // Exact once the run is closed. Lists of open runs do not show it.
        history_length: if i.close_time.is_some() { i.next_event_id - 1 } else { 0 },
        history_size_bytes: if i.close_time.is_some() { i.history_bytes } else { 0 },
        state_transition_count: if i.close_time.is_some() { i.transitions } else { 0 },
        parent_workflow_id: i.parent.as_ref().map(|p| p.workflow_id.clone()),
        parent_run_id: i.parent.as_ref().map(|p| p.run_id.to_string()),
        root_workflow_id: i.root.as_ref().map(|r| r.workflow_id.clone()),
        root_run_id: i.root.as_ref().map(|r| r.run_id.clone()),
        memo,
        search_attributes,
    }
}

/// Adds the search attributes that change as a schedule runs: its number of running workflows and its next action time.
/// They have no index rows, so [`record`] may lack them.
pub(crate) fn add_schedule_progress(record: &mut Record, state: &State) {
    let Some(schedule) = &state.schedule else { return };
    let attributes = &mut record.search_attributes;
    let count = Value::Int(schedule.running_workflow_count());
    attributes.entry(schedule::RUNNING_WORKFLOW_COUNT.to_owned()).or_insert(count);
    if let Some(next) = schedule.next_action_time(&state.info) {
        attributes
            .entry(schedule::NEXT_ACTION_TIME.to_owned())
            .or_insert(Value::Datetime(next.as_nanos().into()));
    }
}
