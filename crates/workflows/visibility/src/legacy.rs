//! The older list calls, which have filter fields instead of a filter text.

use everspan_proto::{
    enums::WorkflowExecutionStatus as Status,
    filter::StartTimeFilter,
    workflowservice::{
        ListClosedWorkflowExecutionsRequest, ListOpenWorkflowExecutionsRequest,
        list_closed_workflow_executions_request::Filters as Closed,
        list_open_workflow_executions_request::Filters as Open,
    },
};
use everspan_types::{Error, Result};
use prost_types::Timestamp;

use crate::{
    Query,
    attribute::{Field, status_name},
    eval::{Comparison, Constant, Op, Test, micros},
};

/// Go's zero time, in seconds since the epoch: the start of year 1. It means that no time is set.
const ZERO_TIME: i64 = -62_135_596_800;

/// Running runs by start time, and by workflow ID or type. Ignores the run ID.
///
/// # Errors
/// `INVALID_ARGUMENT` if the time range ends before it starts.
pub fn open_query(request: &ListOpenWorkflowExecutionsRequest) -> Result<Query> {
    let mut tests = vec![status(Status::Running, false)];
    tests.extend(range(Field::StartTime, request.start_time_filter.as_ref())?);
    tests.extend(request.filters.as_ref().map(|filter| match filter {
        Open::ExecutionFilter(f) => text(Field::WorkflowId, &f.workflow_id),
        Open::TypeFilter(f) => text(Field::WorkflowType, &f.name),
    }));
    Ok(Query::all_of(tests))
}

/// Runs that are not running, by close time, and by workflow ID, type or status. Ignores the run ID. The time
/// filter applies to the close time despite its name.
///
/// # Errors
/// `INVALID_ARGUMENT` if the time range ends before it starts, or if the status is not one of closed runs.
pub fn closed_query(request: &ListClosedWorkflowExecutionsRequest) -> Result<Query> {
    let mut tests = vec![status(Status::Running, true)];
    tests.extend(range(Field::CloseTime, request.start_time_filter.as_ref())?);
    match &request.filters {
        Some(Closed::ExecutionFilter(f)) => tests.push(text(Field::WorkflowId, &f.workflow_id)),
        Some(Closed::TypeFilter(f)) => tests.push(text(Field::WorkflowType, &f.name)),
        Some(Closed::StatusFilter(f)) => match Status::try_from(f.status) {
            Ok(Status::Unspecified | Status::Running) => {
                return Err(Error::invalid(
                    "StatusFilter must be specified and must be not Running.",
                ));
            }
            Ok(requested) => tests.push(status(requested, false)),
            Err(_) => {
                return Err(Error::invalid(format!(
                    "invalid query: invalid expression: invalid ExecutionStatus value '{}'",
                    f.status
                )));
            }
        },
        None => {}
    }
    Ok(Query::all_of(tests))
}

fn status(status: Status, is_negated: bool) -> Test {
    let n = status as i32;
    let op = Op::Compare(Comparison::Equal, Constant::Status(n, status_name(n).to_owned()));
    Test { field: Field::Status, op, is_negated }
}

fn text(field: Field, text: &str) -> Test {
    Test::new(field, Op::Compare(Comparison::Equal, Constant::Text(text.to_owned())))
}

fn range(field: Field, filter: Option<&StartTimeFilter>) -> Result<Option<Test>> {
    let Some(filter) = filter else { return Ok(None) };
    let nanos = |t: &Option<Timestamp>| {
        let t = t.as_ref().filter(|t| t.seconds != ZERO_TIME || t.nanos != 0)?;
        Some(i128::from(t.seconds) * 1_000_000_000 + i128::from(t.nanos))
    };
    let time = |nanos: i128| Constant::Time(micros(nanos));
    let op = match (nanos(&filter.earliest_time), nanos(&filter.latest_time)) {
        (Some(from), Some(to)) if from > to => {
            return Err(Error::invalid(
                "EarliestTime in StartTimeFilter should not be larger than LatestTime.",
            ));
        }
        (Some(from), Some(to)) => Op::Between(time(from), time(to)),
        (Some(from), None) => Op::Compare(Comparison::AtLeast, time(from)),
        (None, Some(to)) => Op::Compare(Comparison::AtMost, time(to)),
        (None, None) => return Ok(None),
    };
    Ok(Some(Test::new(field, op)))
}
