//! Counts of runs, by group if the query groups them.

use std::{collections::BTreeMap, fmt};

use everspan_proto::{
    common::Payload,
    workflowservice::{
        CountWorkflowExecutionsResponse, count_workflow_executions_response::AggregationGroup,
    },
};
use everspan_types::Result;
use serde::{Deserialize, Serialize};

use crate::{
    Query, Record, Value,
    attribute::{DIVISION, status_name},
    index::{CHUNK, Cursor, Search, SearchPosition, Stream, following, walk},
    parse::Grouping,
    rows,
};

/// Index rows that are counted in the time of a look at a record.
const ROWS_PER_LOOK: usize = 8;

/// What groups the runs of a count.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CountGroup {
    /// A `WorkflowExecutionStatus`.
    Status(i32),
    /// A namespace division. None for ordinary runs.
    Division(Option<String>),
}

impl fmt::Display for CountGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CountGroup::Status(status) => f.write_str(status_name(*status)),
            CountGroup::Division(name) => f.write_str(name.as_deref().unwrap_or_default()),
        }
    }
}

impl CountGroup {
    /// The API's form.
    #[must_use]
    pub fn to_payload(&self) -> Payload {
        Value::Keyword(self.to_string()).to_payload()
    }
}

/// Counts by group. Without grouping, the only key is `None`.
pub type Counts = BTreeMap<Option<CountGroup>, i64>;

impl Query {
    /// The group of a matching record.
    pub(crate) fn group_of(&self, record: &Record) -> Option<CountGroup> {
        match self.grouping {
            Grouping::None => None,
            Grouping::Status => Some(CountGroup::Status(record.status)),
            Grouping::Division => {
                Some(CountGroup::Division(match record.search_attributes.get(DIVISION) {
                    Some(Value::Keyword(name)) => Some(name.clone()),
                    _ => None,
                }))
            }
        }
    }
}

/// A count in the API's form.
#[must_use]
pub fn count_response(counts: Counts) -> CountWorkflowExecutionsResponse {
    let count = counts.values().sum();
    let groups = counts.into_iter().filter_map(|(group, count)| {
        Some(AggregationGroup { group_values: vec![group?.to_payload()], count })
    });
    CountWorkflowExecutionsResponse { count, groups: groups.collect() }
}

/// Counts matching records, by group if the query groups them.
///
/// # Errors
/// If rows are unreadable.
pub fn count(search: Search<'_>) -> Result<Counts> {
    let mut counts = Counts::new();
    count_part(search, (CountCursor::default(), usize::MAX), &mut counts)?;
    Ok(counts)
}

/// The position of a count that continues later.
#[derive(Clone, Copy, Debug, Default)]
pub struct CountCursor {
    /// The number of indexes counted completely.
    indexes: usize,
    /// How far the next index is counted.
    position: SearchPosition,
}

impl CountCursor {
    /// True if nothing is counted yet.
    #[must_use]
    pub fn is_at_start(&self) -> bool {
        self.indexes == 0 && self.position.after.is_none()
    }
}

/// Adds to a count from a position on, and reads about `looks` index rows, or fewer records. Returns where to continue
/// if that was not enough. Runs that close between two parts may count twice.
///
/// # Errors
/// If rows are unreadable.
pub fn count_part(
    search: Search<'_>,
    (from, mut looks): (CountCursor, usize),
    counts: &mut Counts,
) -> Result<Option<CountCursor>> {
    let Search { rows, prefix, namespace, query } = search;
    let by_status = |status: i32| {
        let group = query.group_of(&Record { status, ..Record::default() });
        (rows::STATUS, status.to_be_bytes().to_vec(), group)
    };
    // For these queries, index rows are enough to count.
    let (indexes, counts_hidden): (Vec<_>, bool) = match (query.statuses(), query.exact()) {
        (Some(statuses), _) => (statuses.into_iter().map(by_status).collect(), false),
        (None, Some(values)) => {
            let values = values.into_iter().map(|(tag, value)| (tag, value, None));
            (values.collect(), query.names_division)
        }
        (None, None) => {
            let from = (from.position, (looks / ROWS_PER_LOOK).max(1));
            let end = walk(search, from, CHUNK, |record| {
                *counts.entry(query.group_of(&record)).or_default() += 1;
                true
            })?;
            return Ok(end.map(|position| CountCursor { indexes: 0, position }));
        }
    };
    let window = query.plan().window;
    let mut position = from.position;
    for (n, (tag, value, group)) in indexes.into_iter().enumerate().skip(from.indexes) {
        let base = rows::index(prefix, namespace, tag, &value);
        let mut stream = Stream::new(rows, base, window, CHUNK);
        let (mut next, mut sum) = (position.next(), 0);
        position = SearchPosition::default();
        while let Some(from) = next
            && let Some(sort) = stream.seek(&from)?
        {
            sum += i64::from(counts_hidden || stream.value().is_empty());
            looks = looks.saturating_sub(1);
            if looks == 0 {
                position = Some(Cursor(sort)).into();
                break;
            }
            next = following(sort);
        }
        if sum > 0 {
            *counts.entry(group).or_default() += sum;
        }
        if position.after.is_some() {
            return Ok(Some(CountCursor { indexes: n, position }));
        }
    }
    Ok(None)
}

/// Merges the counts of several shards.
#[must_use]
pub fn merge_counts(all: Vec<Counts>) -> Counts {
    let mut sum = Counts::new();
    for (group, n) in all.into_iter().flatten() {
        *sum.entry(group).or_default() += n;
    }
    sum
}
