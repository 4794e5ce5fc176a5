//! Counts of runs, by group if the query groups them.

use std::cmp::Ordering;

use everspan_proto::workflowservice::{
    CountWorkflowExecutionsResponse, count_workflow_executions_response::AggregationGroup,
};
use everspan_types::Result;

use crate::{
    Record,
    groups::{Counts, limit_groups},
    order::next_position,
    plan::{NEVER, OPEN, Window},
    rows::{self, DURATION, DerivedIndexes, HIDDEN, STATUS},
    scan::{Cursor, ScanPosition, Search, walk},
    stream::{CHUNK, Stream},
};

/// Index rows that can be counted in the time of reading one record.
const ROWS_PER_READ: usize = 8;
/// Conditions that are checked in the time that an index row takes.
const TESTS_PER_ROW: usize = 8;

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
    /// The number of the first index that is not counted completely.
    index: usize,
    /// How far that index is counted.
    position: ScanPosition,
    /// The indexes that the count began with.
    derived: DerivedIndexes,
}

impl CountCursor {
    /// True if nothing is counted yet.
    #[must_use]
    pub fn is_at_start(&self) -> bool {
        self.index == 0 && self.position.after.is_none()
    }
}

/// Adds to a count from a position on, and reads about `reads` index rows, or fewer records. Returns where to continue
/// if the limit was reached. Runs that close between two parts may count twice.
///
/// # Errors
/// If rows are unreadable.
pub fn count_part(
    search: Search<'_>,
    (from, mut reads): (CountCursor, usize),
    counts: &mut Counts,
) -> Result<Option<CountCursor>> {
    // An index may become complete between two parts. The position would mean something else with it.
    let extra_prefix = search.extra_prefix.filter(|_| from.derived.has_extra || from.is_at_start());
    let value_prefix =
        search.value_prefix.filter(|_| from.derived.has_values || from.is_at_start());
    let search = Search { extra_prefix, value_prefix, ..search };
    let (query, derived) = (search.query, search.indexes());
    let Some(indexes) = counted_indexes(search)? else {
        let from = (from.position, (reads / ROWS_PER_READ).max(1));
        let end = walk(search, from, CHUNK, |record| {
            query.add_to_groups(&record, 1, counts);
            true
        })?;
        limit_groups(counts);
        return Ok(end.map(|position| CountCursor { index: 0, position, derived }));
    };
    // Rows of these queries contain the status and the start of their run. Those of other queries all match.
    let is_checked = query.is_about_start();
    let reads_per_row = 1 + query.tests().len() / TESTS_PER_ROW;
    let mut sample = Record::default();
    for CountedIndex { number, mut stream, status } in indexes {
        let mut next = match number.cmp(&from.index) {
            Ordering::Less => continue,
            Ordering::Equal => from.position.next(),
            Ordering::Greater => ScanPosition::default().next(),
        };
        while let Some(from) = next
            && let Some(sort) = stream.seek(&from)?
        {
            let value = stream.value();
            sample.status = status.unwrap_or_else(|| rows::status_in(&value));
            sample.start_time = rows::time_of(rows::start_in(&sort));
            if (query.names_division || value != HIDDEN) && (!is_checked || query.matches(&sample))
            {
                query.add_to_groups(&sample, 1, counts);
            }
            reads = reads.saturating_sub(reads_per_row);
            if reads == 0 {
                let position = Some(Cursor(sort)).into();
                return Ok(Some(CountCursor { index: number, position, derived }));
            }
            next = next_position(sort);
        }
    }
    Ok(None)
}

/// Index rows that a count reads instead of records.
struct CountedIndex<'a> {
    /// Ascends, and is the same in all parts of a count.
    number: usize,
    stream: Stream<'a>,
    /// The status of all of its runs, if they have one.
    status: Option<i32>,
}

/// The index rows that are enough to count a query. None if the count needs records.
fn counted_indexes(search: Search<'_>) -> Result<Option<Vec<CountedIndex<'_>>>> {
    let (query, plan, derived) = (search.query, search.plan(), search.indexes());
    if query.groups_by_keyword() {
        return Ok(None);
    }
    let by_status = |window: Window| {
        move |(number, status): (usize, i32)| {
            let stream = search.stream(STATUS, &status.to_be_bytes(), window, CHUNK);
            CountedIndex { number, stream, status: Some(status) }
        }
    };
    if let Some(statuses) = query.statuses() {
        return Ok(Some(statuses.into_iter().enumerate().map(by_status(plan.window)).collect()));
    }
    if derived.has_extra && query.is_about_start() {
        let open = by_status(Window { closed: NEVER, ..plan.window });
        let closed = search.durations(&plan)?.into_iter().map(|(class, window)| CountedIndex {
            number: OPEN.len() + usize::from(class),
            stream: search.stream(DURATION, &[class], window, CHUNK),
            status: None,
        });
        return Ok(Some(OPEN.into_iter().enumerate().map(open).chain(closed).collect()));
    }
    let by_value = |(number, (tag, value)): (usize, (u8, Vec<u8>))| CountedIndex {
        number,
        stream: search.stream(tag, &value, plan.window, CHUNK),
        status: None,
    };
    Ok(query.exact(derived).map(|values| values.into_iter().enumerate().map(by_value).collect()))
}

/// Merges the counts of several shards.
#[must_use]
pub fn merge_counts(all: Vec<Counts>) -> Counts {
    let mut sum = Counts::new();
    for counts in all {
        for (group, n) in counts {
            *sum.entry(group).or_default() += n;
        }
        limit_groups(&mut sum);
    }
    sum
}
