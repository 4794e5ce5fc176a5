//! Converts a run to its row of the table `workflows`, and back.

use std::collections::BTreeMap;

use bytes::Bytes;
use everspan_proto::{
    workflow::WorkflowExecutionInfo,
    workflowservice::DescribeWorkflowExecutionResponse as Description,
};
use everspan_types::{NamespaceId, RunId, Time};
use everspan_visibility::{AttributeType, Record, Value, status_name};
use prost::Message;
use serde_json::{Value as Json, value::RawValue};

use crate::{
    columns::workflows as at,
    error::{Result, damage_error},
    histories::HistoryLocation,
    order::micros,
    table::{Cell, Row, Table},
};

const PART: &str = "a row";
/// More than the API has statuses.
const STATUSES_MAX: i32 = 32;

/// A description as a row stores it: without the memo, which has a column of its own.
#[must_use]
pub fn encode_description(mut description: Description) -> Bytes {
    if let Some(info) = &mut description.workflow_execution_info {
        info.memo = None;
    }
    description.encode_to_vec().into()
}

/// The row of a run, open or closed. The description comes from [`encode_description`].
#[must_use]
pub fn workflow_row(
    record: &Record,
    description: Option<Bytes>,
    history: Option<HistoryLocation>,
) -> Row {
    let positions = 0..Table::Workflows.columns().len();
    let mut row: Row = positions.map(|position| workflow_cell(record, position)).collect();
    row[at::DESCRIPTION] = description.map_or(Cell::Null, Cell::Bytes);
    set_history_location(&mut row, history);
    row
}

/// One cell of [`workflow_row`], without a description and a history.
#[must_use]
pub fn workflow_cell(record: &Record, position: usize) -> Cell {
    let text = |text: &str| Cell::Text(text.to_owned());
    let optional = |value: &Option<String>| value.as_deref().map_or(Cell::Null, text);
    let run_id = || record.run_id.to_string();
    let attributes = &record.search_attributes;
    // A leader of release 0.7 or earlier reports no sizes of open runs.
    let has_sizes = record.close_time.is_some() || record.history_length > 0;
    match (position, record.close_time) {
        (at::WORKFLOW_ID, _) => text(&record.workflow_id),
        (at::RUN_ID, _) => Cell::Text(run_id()),
        (at::TYPE, _) => text(&record.workflow_type),
        (at::STATUS, _) => text(status_name(record.status)),
        (at::TASK_QUEUE, _) => text(&record.task_queue),
        (at::START_TIME, _) => Cell::Time(micros(record.start_time)),
        (at::EXECUTION_TIME, _) => Cell::Time(micros(record.execution_time)),
        (at::CLOSE_TIME, Some(close)) => Cell::Time(micros(close)),
        (at::DURATION, Some(close)) => {
            let nanos = close.as_nanos().checked_sub(record.execution_time.as_nanos());
            nanos.map_or(Cell::Null, |nanos| Cell::Double(nanos as f64 / 1e9))
        }
        (at::HISTORY_LENGTH, _) if has_sizes => Cell::Int(record.history_length),
        (at::HISTORY_SIZE, _) if has_sizes => Cell::Int(record.history_size_bytes),
        (at::TRANSITIONS, _) if has_sizes => Cell::Int(record.state_transition_count),
        (at::FIRST_RUN_ID, _) => Cell::Text(record.first_run_id.to_string()),
        (at::PARENT_WORKFLOW_ID, _) => optional(&record.parent_workflow_id),
        (at::PARENT_RUN_ID, _) => optional(&record.parent_run_id),
        (at::ROOT_WORKFLOW_ID, _) => {
            text(record.root_workflow_id.as_ref().unwrap_or(&record.workflow_id))
        }
        (at::ROOT_RUN_ID, _) => Cell::Text(record.root_run_id.clone().unwrap_or_else(run_id)),
        (at::ATTRIBUTES, _) => json_object(attributes, |value| {
            String::from_utf8_lossy(&value.to_payload().data).into_owned()
        }),
        (at::ATTRIBUTE_TYPES, _) => {
            json_object(attributes, |value| format!("\"{}\"", value.kind().name()))
        }
        (at::MEMO, _) => record.memo.clone().map_or(Cell::Null, Cell::Bytes),
        _ => Cell::Null,
    }
}

fn json_object(attributes: &BTreeMap<String, Value>, json: impl Fn(&Value) -> String) -> Cell {
    let member = |(name, value): (&String, _)| format!("{}:{}", Json::from(&**name), json(value));
    Cell::Text(format!("{{{}}}", attributes.iter().map(member).collect::<Vec<_>>().join(",")))
}

/// Where the history of a row's run is. None if it was not archived.
#[must_use]
pub fn history_location(row: &[Cell]) -> Option<HistoryLocation> {
    let number = |position: usize| Some(row.get(position)?.as_int()?.cast_unsigned());
    Some(HistoryLocation {
        object: number(at::HISTORY_OBJECT)?,
        offset: number(at::HISTORY_OFFSET)?,
        length: number(at::HISTORY_BLOCK_BYTES)?,
        item: number(at::HISTORY_ITEM)?.try_into().ok()?,
    })
}

/// Records in a row of `workflows` where the run's history is.
pub fn set_history_location(row: &mut [Cell], location: Option<HistoryLocation>) {
    let numbers = [
        (at::HISTORY_OBJECT, location.map(|location| location.object)),
        (at::HISTORY_OFFSET, location.map(|location| location.offset)),
        (at::HISTORY_BLOCK_BYTES, location.map(|location| location.length)),
        (at::HISTORY_ITEM, location.map(|location| location.item.into())),
    ];
    for (position, number) in numbers {
        if let Some(cell) = row.get_mut(position) {
            *cell = number.map_or(Cell::Null, |number| Cell::Int(number.cast_signed()));
        }
    }
}

/// Rebuilds the list record of a row. Lists and filters cannot distinguish it from the original.
///
/// # Errors
/// If the row lacks a column of [`crate::ColumnSet::FILTER`], or has a value that no run has.
pub fn record_of(namespace: NamespaceId, row: &[Cell]) -> Result<Record> {
    rebuild(namespace, row).ok_or_else(|| damage_error(PART, "it does not describe a run"))
}

pub(crate) fn status_number(name: &str) -> Option<i32> {
    (0..STATUSES_MAX).find(|number| status_name(*number) == name)
}

fn rebuild(namespace: NamespaceId, row: &[Cell]) -> Option<Record> {
    let text = |position: usize| row.get(position)?.as_text();
    let owned = |position| text(position).map(str::to_owned);
    let run_id = |position| Some(RunId(text(position)?.parse().ok()?));
    let count = |position: usize| row.get(position).and_then(Cell::as_int).unwrap_or(0);
    let nanos =
        |position: usize| u64::try_from(row.get(position)?.as_time()?).ok()?.checked_mul(1000);
    let (mut execution, mut close) = (nanos(at::EXECUTION_TIME)?, nanos(at::CLOSE_TIME));
    // Lists show times to the microsecond, but durations to the nanosecond.
    if let (Some(close), Some(seconds)) = (&mut close, row.get(at::DURATION)?.as_double()) {
        let whole = i128::from(*close) - i128::from(execution);
        let rest = ((seconds * 1e9).round() as i128).saturating_sub(whole).clamp(-999, 999);
        let time = if rest < 0 { &mut execution } else { close };
        *time = time.checked_add(rest.unsigned_abs().try_into().ok()?)?;
    }
    let status = text(at::STATUS)?;
    let has_root = text(at::ROOT_RUN_ID) != text(at::RUN_ID)
        || text(at::ROOT_WORKFLOW_ID) != text(at::WORKFLOW_ID);
    Some(Record {
        namespace,
        workflow_id: owned(at::WORKFLOW_ID)?,
        run_id: run_id(at::RUN_ID)?,
        first_run_id: run_id(at::FIRST_RUN_ID)?,
        workflow_type: owned(at::TYPE)?,
        task_queue: owned(at::TASK_QUEUE)?,
        status: status_number(status)?,
        start_time: Time::from_nanos(nanos(at::START_TIME)?),
        execution_time: Time::from_nanos(execution),
        close_time: close.map(Time::from_nanos),
        history_length: count(at::HISTORY_LENGTH),
        history_size_bytes: count(at::HISTORY_SIZE),
        state_transition_count: count(at::TRANSITIONS),
        parent_workflow_id: owned(at::PARENT_WORKFLOW_ID),
        parent_run_id: owned(at::PARENT_RUN_ID),
        root_workflow_id: owned(at::ROOT_WORKFLOW_ID).filter(|_| has_root),
        root_run_id: owned(at::ROOT_RUN_ID).filter(|_| has_root),
        memo: row.get(at::MEMO)?.as_bytes().cloned(),
        search_attributes: attributes(text(at::ATTRIBUTES)?, text(at::ATTRIBUTE_TYPES)?)?,
    })
}

/// Omits a value that it cannot read: a failure would end each list that reaches the row's group.
fn attributes(values: &str, types: &str) -> Option<BTreeMap<String, Value>> {
    let values: BTreeMap<String, &RawValue> = serde_json::from_str(values).ok()?;
    let types: BTreeMap<String, AttributeType> = serde_json::from_str(types).ok()?;
    let read = |(name, json): (String, &RawValue)| {
        let value = attribute(*types.get(&name)?, json.get())?;
        Some((name, value))
    };
    Some(values.into_iter().filter_map(read).collect())
}

fn attribute(kind: AttributeType, json: &str) -> Option<Value> {
    Some(match kind {
        AttributeType::Keyword => Value::Keyword(serde_json::from_str(json).ok()?),
        AttributeType::Text => Value::Text(serde_json::from_str(json).ok()?),
        AttributeType::KeywordList => Value::KeywordList(serde_json::from_str(json).ok()?),
        AttributeType::Int => Value::Int(json.parse().ok()?),
        // The JSON library may round the last digit differently.
        AttributeType::Double => Value::Double(json.parse().ok()?),
        AttributeType::Bool => Value::Bool(json.parse().ok()?),
        AttributeType::Datetime => Value::from_shown_datetime(serde_json::from_str(json).ok()?)?,
    })
}

/// The response to DescribeWorkflowExecution for a row. Without a stored description it has what lists show.
///
/// # Errors
/// As [`record_of`], or if the stored description is damaged.
pub fn description_of(namespace: NamespaceId, row: &[Cell]) -> Result<Description> {
    let record = record_of(namespace, row)?;
    let listed =
        WorkflowExecutionInfo { first_run_id: record.first_run_id.to_string(), ..record.to_info() };
    let stored = row.get(at::DESCRIPTION).and_then(Cell::as_bytes).map_or(&[][..], |raw| raw);
    let mut description = Description::decode(stored).map_err(|e| damage_error(PART, e))?;
    let memo = listed.memo.clone();
    description.workflow_execution_info.get_or_insert(listed).memo = memo;
    Ok(description)
}
