//! Scans the rows that a plan selects in list order, and checks their records against the filter.

use std::fmt;

use bytes::Bytes;
use everspan_types::{Error, NamespaceId, Result};
use serde::{Deserialize, Serialize};

use crate::{
    AttributeType, Query, Record,
    attribute::Field,
    intersection::{Meeting, Merged, meet},
    numbers,
    order::{ScanOrder, next_position, previous_position},
    plan::{IndexSet, NEVER, OPEN, Plan, Span, Window},
    rows::{
        self, DURATION, DerivedIndexes, HIDDEN, NUMBER, PARENT_WORKFLOW_ID, SORT, STATUS, Sort,
        TASK_QUEUE,
    },
    stream::{CHUNK, CHUNK_MIN, Rows, Stream, sorted_stream},
};

/// Most streams that a short part of a search opens.
const STREAMS_CHEAP_MAX: usize = 8;
/// Records in the first read. There are few, because each may have a memo of megabytes.
const CHUNK_FIRST: usize = 32;
/// Most index rows that are sorted in memory. If values with a prefix have more, the query does not use them.
const PREFIX_ROWS_MAX: usize = 16_384;
/// The same for a range of numbers. It is lower, since many ranges match most runs.
const RANGE_ROWS_MAX: usize = 1_024;
/// Steps in the index that take as long as reading one record.
pub(crate) const STEPS_PER_READ: usize = 8;
/// Steps in the index that take as long as reading the state of a run.
const STEPS_PER_RUN: usize = 24;
/// Conditions that are checked in the time of a step in the index.
const TESTS_PER_STEP: usize = 8;
/// Bytes of a record that a condition on a Text searches in the time of a step in the index.
const TEXT_BYTES_PER_STEP: usize = 32;
/// About how many times longer a record takes if a condition searches a Text.
const TEXT_SLOWDOWN: usize = 3;

impl Query {
    /// True if a search costs little more in many short parts than in a few long ones. Each part reads all rows of
    /// a prefix again, all tasks of a queue, and all classes of durations.
    #[must_use]
    pub fn resumes_cheaply(&self) -> bool {
        let is_cheap = |set: &IndexSet| match set {
            IndexSet::Values(values) => values.len() <= STREAMS_CHEAP_MAX,
            // It has few rows, or only the first part reads it.
            IndexSet::Range(..) => true,
            IndexSet::Prefixes(_) | IndexSet::Starts => false,
        };
        !self.names_queues()
            && !self.order.is_by_start()
            && self.plan(DerivedIndexes::ALL).sets.iter().all(is_cheap)
    }

    /// The number of conditions on a Text.
    fn texts(&self) -> usize {
        self.tests().iter().filter(|test| test.field.kind() == AttributeType::Text).count()
    }
}

/// The position of a run in the order of its list. It means the same on every shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cursor(pub(crate) Sort);

/// Where a scan continues later.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct ScanPosition {
    /// The last position that the scan has passed.
    pub(crate) after: Option<Cursor>,
    /// True if too many rows have a prefix of the query.
    has_long_prefix: bool,
    /// True if too many rows are in each range of the query.
    has_wide_ranges: bool,
}

impl From<Option<Cursor>> for ScanPosition {
    fn from(after: Option<Cursor>) -> Self {
        Self { after, ..Self::default() }
    }
}

impl ScanPosition {
    /// The first position that is left; none at the end of all lists.
    pub(crate) fn next(&self) -> Option<Sort> {
        self.after.map_or(Some([0; SORT]), |Cursor(sort)| next_position(sort))
    }
}

/// A query and the rows to search.
#[derive(Clone, Copy)]
pub struct Search<'a> {
    pub rows: &'a dyn Rows,
    /// The prefix of the rows' keys.
    pub prefix: &'a [u8],
    /// The prefix of the extra index, if it has all records: see [`crate::extra_rows`].
    pub extra_prefix: Option<&'a [u8]>,
    /// The same for the value index: see [`crate::value_rows`].
    pub value_prefix: Option<&'a [u8]>,
    pub namespace: NamespaceId,
    pub query: &'a Query,
}

impl<'a> Search<'a> {
    pub(crate) fn plan(&self) -> Plan {
        self.query.plan(self.indexes())
    }

    pub(crate) fn indexes(&self) -> DerivedIndexes {
        DerivedIndexes {
            has_extra: self.extra_prefix.is_some(),
            has_values: self.value_prefix.is_some(),
        }
    }

    /// The prefix of the index rows with a tag. A plan has tags of a derived index only if it is complete.
    fn prefix_of(&self, tag: u8) -> &'a [u8] {
        let derived = match tag {
            ..PARENT_WORKFLOW_ID => None,
            PARENT_WORKFLOW_ID..TASK_QUEUE => self.extra_prefix,
            TASK_QUEUE.. => self.value_prefix,
        };
        derived.unwrap_or(self.prefix)
    }

    /// The index rows of a value within a window.
    pub(crate) fn stream(&self, tag: u8, value: &[u8], window: Window, chunk: usize) -> Stream<'a> {
        let base = rows::index(self.prefix_of(tag), self.namespace, tag, value);
        Stream::new(self.rows, base, window, chunk)
    }

    /// The classes of durations that closed runs have, each with the window of those that started in the plan's span.
    pub(crate) fn durations(&self, plan: &Plan) -> Result<Vec<(u8, Window)>> {
        let classes = duration_classes(self.rows, self.prefix_of(DURATION), self.namespace)?;
        Ok(classes.into_iter().map(|n| (n, plan.window_of_class(n))).collect())
    }
}

impl fmt::Debug for Search<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} in namespace {}", self.query, self.namespace.0)
    }
}

/// The classes of durations in which a namespace has runs, ascending.
fn duration_classes(rows: &dyn Rows, prefix: &[u8], namespace: NamespaceId) -> Result<Vec<u8>> {
    let start = rows::index_from(prefix, namespace, DURATION, &[]);
    let end = rows::index_from(prefix, namespace, DURATION + 1, &[]);
    let (mut classes, mut next) = (Vec::new(), Some(0));
    while let Some(from) = next
        && let Some((key, _)) = rows.scan(&[&start[..], &[from]].concat(), &end, 1)?.pop()
        && let Some(class) = key.get(start.len())
    {
        classes.push(*class);
        next = class.checked_add(1);
    }
    Ok(classes)
}

/// The index rows of each condition that has some. Empty if the records themselves have to be read.
fn sets_of<'a>(
    search: Search<'a>,
    plan: &Plan,
    requested: usize,
    position: &mut ScanPosition,
) -> Result<Vec<Merged<'a>>> {
    let chunk = |streams: usize| (requested.min(CHUNK) / streams.max(1)).max(CHUNK_MIN);
    let order = ScanOrder::of(search.query.order);
    let mut sets = Vec::with_capacity(plan.sets.len());
    let mut has_narrow_range = false;
    for set in &plan.sets {
        match set {
            IndexSet::Values(values) => {
                let chunk = chunk(values.len());
                let streams = values
                    .iter()
                    .map(|(tag, value)| search.stream(*tag, value, plan.window, chunk));
                sets.push(Merged::new(streams.collect(), order));
            }
            IndexSet::Prefixes(_) if position.has_long_prefix => {}
            IndexSet::Prefixes(prefixes) => {
                let streams = prefixes.iter().map(|(tag, value)| {
                    let prefix = search.prefix_of(*tag);
                    let base = rows::index_from(prefix, search.namespace, *tag, value);
                    sorted_stream(search.rows, &base, &base, PREFIX_ROWS_MAX)
                });
                match streams.collect::<Result<Option<_>>>()? {
                    Some(streams) => sets.push(Merged::new(streams, order)),
                    None => position.has_long_prefix = true,
                }
            }
            IndexSet::Range(..) if position.has_wide_ranges => {}
            IndexSet::Range(name, range) => {
                let [first, last] = [range.start(), range.end()].map(|ordinal| {
                    let value = numbers::index_value(name, *ordinal);
                    rows::index_from(search.prefix_of(NUMBER), search.namespace, NUMBER, &value)
                });
                if let Some(stream) = sorted_stream(search.rows, &first, &last, RANGE_ROWS_MAX)? {
                    sets.push(Merged::new(vec![stream], order));
                    has_narrow_range = true;
                }
            }
            IndexSet::Starts => {
                let durations = search.durations(plan)?;
                // In a list by start time, most classes end at their first row.
                let chunk =
                    if search.query.order.is_by_start() { 1 } else { chunk(durations.len()) };
                let open = Window { closed: NEVER, ..plan.window };
                let open =
                    OPEN.map(|status| search.stream(STATUS, &status.to_be_bytes(), open, chunk));
                let closed = |(class, window)| search.stream(DURATION, &[class], window, chunk);
                let streams = durations.into_iter().map(closed).chain(open).collect();
                let mut merged = Merged::new(streams, order);
                merged.started = Some(plan.started);
                sets.push(merged);
            }
        }
    }
    position.has_wide_ranges = !has_narrow_range;
    Ok(sets)
}

/// The rows that a plan selects, in the scan order of the query.
pub(crate) struct IndexScan<'a> {
    sets: Vec<Merged<'a>>,
    pub(crate) order: ScanOrder,
    /// True if the rows are the records themselves.
    has_records: bool,
    names_division: bool,
    started: Span,
}

impl<'a> IndexScan<'a> {
    /// Opens the streams for a part of a search that reads about `reads` records.
    pub(crate) fn open(
        search: Search<'a>,
        plan: &Plan,
        requested: usize,
        reads: usize,
        position: &mut ScanPosition,
    ) -> Result<Self> {
        let Search { rows, prefix, namespace, query, .. } = search;
        let order = ScanOrder::of(query.order);
        let mut sets = sets_of(search, plan, requested, position)?;
        let has_records = sets.is_empty();
        if has_records {
            let chunk = requested.min(CHUNK_FIRST);
            // A short part reads no more records than it can check.
            let slowdown = if query.texts() == 0 { 1 } else { TEXT_SLOWDOWN };
            let chunk_max = (reads / slowdown).max(CHUNK_MIN);
            let records = Stream::new(rows, rows::primary(prefix, namespace), plan.window, chunk);
            sets.push(Merged::new(vec![records.with_chunk_max(chunk_max)], order));
        }
        let (names_division, started) = (query.names_division, plan.started);
        Ok(Self { sets, order, has_records, names_division, started })
    }

    /// Moves to the first row at `from` or later.
    pub(crate) fn seek(&mut self, from: Sort, steps: &mut usize) -> Result<Meeting> {
        meet(&mut self.sets, from, steps)
    }

    /// False if the current row, which has this SORT, shows that its run does not match.
    pub(crate) fn may_match(&self, sort: &Sort) -> bool {
        (self.has_records || self.names_division || self.sets[0].value() != HIDDEN)
            && self.started.contains(rows::start_in(sort))
    }

    /// The encoded record of the current row. None if it is an index row.
    pub(crate) fn record(&self) -> Option<Bytes> {
        self.has_records.then(|| self.sets[0].value())
    }

    /// The cost of a row whose record is not checked.
    pub(crate) fn steps_per_row(&self) -> usize {
        if self.has_records { STEPS_PER_READ } else { 1 }
    }

    /// Allows the scan to skip runs that started outside a span.
    pub(crate) fn limit_starts(&mut self, span: Span) {
        for started in self.sets.iter_mut().filter_map(|set| set.started.as_mut()) {
            *started = span;
        }
    }
}

/// Checks records against the filter of a search.
pub(crate) struct RecordFilter<'a> {
    search: Search<'a>,
    names_queues: bool,
    names_size: bool,
    texts: usize,
    fixed_steps: usize,
}

impl<'a> RecordFilter<'a> {
    pub(crate) fn new(search: Search<'a>) -> Self {
        let query = search.query;
        let fixed_steps = STEPS_PER_READ + query.tests().len() / TESTS_PER_STEP;
        let names_size = query.tests().iter().any(|test| test.field == Field::HistorySize);
        Self {
            search,
            names_queues: query.names_queues(),
            names_size,
            texts: query.texts(),
            fixed_steps,
        }
    }

    /// Also adds the sizes of an open run to its record, if the query needs them.
    pub(crate) fn matches(&self, record: &mut Record) -> Result<bool> {
        let (Search { rows, query, .. }, is_open) = (self.search, record.close_time.is_none());
        if is_open && self.names_size {
            rows.add_open_sizes(record)?;
        }
        let is_match = match (self.names_queues, is_open) {
            (false, _) => query.matches(record),
            (true, true) => query.matches_waiting(record, &rows.waiting_queues(record.run_id)?),
            (true, false) => query.matches_waiting(record, &[]),
        };
        if is_match && is_open && query.wants_open_sizes && !self.names_size {
            rows.add_open_sizes(record)?;
        }
        Ok(is_match)
    }

    /// The cost of reading and checking a record. So a part of a search takes about the same time with any filter.
    pub(crate) fn steps(&self, record: &Record) -> usize {
        let text_bytes = if self.texts == 0 { 0 } else { self.texts * record.size() };
        let reads_run = self.names_queues || self.names_size || self.search.query.wants_open_sizes;
        let run = if reads_run && record.close_time.is_none() { STEPS_PER_RUN } else { 0 };
        self.fixed_steps + text_bytes / TEXT_BYTES_PER_STEP + run
    }
}

/// Visits matching records in order until `visit` returns false, or until the search has scanned about `reads`
/// records. In the second case, returns where to continue.
pub(crate) fn walk(
    search: Search<'_>,
    (mut position, reads): (ScanPosition, usize),
    requested: usize,
    mut visit: impl FnMut(Record) -> bool,
) -> Result<Option<ScanPosition>> {
    let (plan, filter) = (search.plan(), RecordFilter::new(search));
    let primary = rows::primary(search.prefix, search.namespace);
    let mut scan = IndexScan::open(search, &plan, requested, reads, &mut position)?;
    let mut steps = reads.saturating_mul(STEPS_PER_READ);
    let Some(mut from) = position.next() else { return Ok(None) };
    loop {
        let at = match scan.seek(from, &mut steps)? {
            Meeting::At(at) => at,
            Meeting::NotBefore(at) => {
                position.after = previous_position(at).map(Cursor);
                return Ok(Some(position));
            }
            Meeting::End => return Ok(None),
        };
        let sort = scan.order.convert(at);
        if scan.may_match(&sort) {
            let raw = if let Some(raw) = scan.record() {
                raw
            } else {
                let record = search.rows.get(&[&primary, &sort[..]].concat())?;
                // Release 0.5 misreads some Doubles, and so fails to delete the rows that later releases write.
                if record.is_none() && plan.reads_numbers() {
                    let Some(next) = next_position(at) else { return Ok(None) };
                    from = next;
                    continue;
                }
                record.ok_or_else(|| Error::internal("visibility index: an entry has no record"))?
            };
            let mut record = Record::from_bytes(&raw)?;
            steps = steps.saturating_sub(filter.steps(&record));
            if filter.matches(&mut record)? && !visit(record) {
                return Ok(None);
            }
        } else {
            steps = steps.saturating_sub(scan.steps_per_row());
        }
        if steps == 0 {
            position.after = Some(Cursor(at));
            return Ok(Some(position));
        }
        let Some(next) = next_position(at) else { return Ok(None) };
        from = next;
    }
}
