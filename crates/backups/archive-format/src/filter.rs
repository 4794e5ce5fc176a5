//! Tests rows of `workflows` with a list filter. Most filters need few columns, and decoding the others would take most
//! of a scan's time.

use std::collections::BTreeMap;

use everspan_types::{NamespaceId, Time};
use everspan_visibility::{DIVISION, Query, Record, Value};
use serde::de::IgnoredAny;

use crate::{
    columns::workflows as at,
    error::{Result, damage_error},
    table::{Cell, ColumnSet, Table},
    workflows::{record_of, status_number},
};

/// The fields that [`partial_record`] has, with their columns.
const FIELDS: [(&str, &str); 6] = [
    ("WorkflowId", "workflow_id"),
    ("WorkflowType", "type"),
    ("TaskQueue", "task_queue"),
    ("ExecutionStatus", "status"),
    ("StartTime", "start_time"),
    ("CloseTime", "close_time"),
];

/// A list filter for rows.
#[derive(Debug)]
pub struct RowFilter {
    namespace: NamespaceId,
    query: Query,
    /// None if the filter needs whole records.
    columns: Option<ColumnSet>,
}

impl RowFilter {
    /// The filter for the rows of a namespace.
    #[must_use]
    pub fn new(namespace: NamespaceId, query: Query) -> Self {
        let column =
            |name| FIELDS.iter().find(|(field, _)| *field == name).map(|(_, column)| *column);
        let names: Option<Vec<_>> = query.names().into_iter().map(column).collect();
        let columns = names.and_then(|names| {
            ColumnSet::of(Table::Workflows, names.into_iter().chain(["search_attributes"]))
        });
        Self { namespace, query, columns }
    }

    /// The filter for whole records.
    #[must_use]
    pub fn query(&self) -> &Query {
        &self.query
    }

    /// The columns that [`Self::matches`] needs.
    #[must_use]
    pub fn columns(&self) -> ColumnSet {
        self.columns.unwrap_or(ColumnSet::FILTER)
    }

    /// True if the row's run matches.
    ///
    /// # Errors
    /// If the row has a value that no run has.
    pub fn matches(&self, row: &[Cell]) -> Result<bool> {
        let record = match self.columns {
            Some(_) => partial_record(row)
                .ok_or_else(|| damage_error("a row", "it does not describe a run"))?,
            None => record_of(self.namespace, row)?,
        };
        Ok(self.query.matches(&record))
    }
}

/// A record with those [`FIELDS`] whose columns were read. It has a namespace division if the run has one, since that
/// hides the run.
fn partial_record(row: &[Cell]) -> Option<Record> {
    let text = |position: usize| row.get(position)?.as_text();
    let owned = |position| text(position).unwrap_or_default().to_owned();
    let time = |position: usize| {
        let micros = u64::try_from(row.get(position)?.as_time()?).ok()?;
        Some(Time::from_nanos(micros.checked_mul(1000)?))
    };
    let mut record = Record {
        workflow_id: owned(at::WORKFLOW_ID),
        workflow_type: owned(at::TYPE),
        task_queue: owned(at::TASK_QUEUE),
        status: text(at::STATUS).map_or(Some(0), status_number)?,
        start_time: time(at::START_TIME).unwrap_or_default(),
        close_time: time(at::CLOSE_TIME),
        ..Record::default()
    };
    let attributes = text(at::ATTRIBUTES)?;
    if attributes.contains(DIVISION) {
        let names: BTreeMap<String, IgnoredAny> = serde_json::from_str(attributes).ok()?;
        if names.contains_key(DIVISION) {
            record.search_attributes.insert(DIVISION.into(), Value::Keyword(String::new()));
        }
    }
    Some(record)
}
