//! Scans index rows in list order. A scan covers one value, the union of several values, or the intersection of
//! several conditions. Only the rows of a prefix or a range need sorting.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque, binary_heap::PeekMut},
    fmt, mem,
};

use bytes::Bytes;
use everspan_types::{Error, NamespaceId, Result, RunId};
use serde::{Deserialize, Serialize};

use crate::{
    AttributeType, Query, Record, numbers,
    order::ScanOrder,
    plan::{IndexSet, NEVER, OPEN, Plan, Span, Window},
    rows::{
        self, DURATION, DerivedIndexes, FIRST_CLOSED, HIDDEN, NUMBER, PARENT_WORKFLOW_ID, SORT,
        STATUS, Sort, TASK_QUEUE,
    },
    starts,
};

/// Most rows read at a time from one stream.
pub(crate) const CHUNK: usize = 256;
/// Fewest rows read at a time from one stream.
const CHUNK_MIN: usize = 8;
/// Most streams that a short part of a search opens.
const STREAMS_CHEAP_MAX: usize = 8;
/// Records in the first read. There are few, because each may have a memo of megabytes.
const CHUNK_FIRST: usize = 32;
/// Approximate size of the rows in one read, in bytes.
const CHUNK_BYTES: usize = 1 << 20;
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

/// Ordered rows, as a shard has them.
pub trait Rows {
    /// Rows with `start <= key < end` in order, at most `limit`. Returns fewer only at the end of the range.
    ///
    /// # Errors
    /// If the rows are unreadable.
    fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>>;
    /// Like [`Self::scan`], from the last row backward.
    ///
    /// # Errors
    /// If the rows are unreadable.
    fn scan_back(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>>;
    /// The value under `key`.
    ///
    /// # Errors
    /// If the row is unreadable.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>>;
    /// The task queues in which tasks of an open run wait for a worker.
    ///
    /// # Errors
    /// If the run is unreadable.
    fn waiting_queues(&self, _: RunId) -> Result<Vec<String>> {
        Ok(Vec::new())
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
        self.after.map_or(Some([0; SORT]), |Cursor(sort)| following(sort))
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

/// The position right after another one.
pub(crate) fn following(mut sort: Sort) -> Option<Sort> {
    for byte in sort.iter_mut().rev() {
        let (next, wraps) = byte.overflowing_add(1);
        *byte = next;
        if !wraps {
            return Some(sort);
        }
    }
    None
}

/// The position right before another one.
pub(crate) fn preceding(mut sort: Sort) -> Option<Sort> {
    for byte in sort.iter_mut().rev() {
        let (next, wraps) = byte.overflowing_sub(1);
        *byte = next;
        if !wraps {
            return Some(sort);
        }
    }
    None
}

/// Rows whose keys have the same start, by their positions in a [`ScanOrder`].
pub(crate) struct Stream<'a> {
    rows: &'a dyn Rows,
    /// The start of the keys, before SORT.
    base: Vec<u8>,
    order: ScanOrder,
    /// The first and last position of each range that is left. A range has only open runs, or only closed ones.
    ranges: VecDeque<(Sort, Sort)>,
    read: VecDeque<(Sort, Bytes)>,
    /// Rows in the next read.
    chunk: usize,
    /// Most rows in any read.
    chunk_max: usize,
    /// Most rows in the next read, by their size.
    fit: usize,
    /// Rows of the last read, unless it reached the end of a range, and how often a position was sought since.
    taken: usize,
    sought: usize,
}

impl<'a> Stream<'a> {
    fn new(rows: &'a dyn Rows, base: Vec<u8>, window: Window, chunk: usize) -> Self {
        let position = |close: u64, start: u64, rest: u8| {
            let mut sort = [rest; SORT];
            sort[..8].copy_from_slice(&close.to_be_bytes());
            sort[8..16].copy_from_slice(&start.to_be_bytes());
            sort
        };
        let open =
            inverted(window.open).map(|(from, to)| (position(0, from, 0), position(0, to, 0xFF)));
        let closed = inverted(window.closed).map(|(from, to)| {
            (position(from, 0, 0).max(FIRST_CLOSED), position(to, u64::MAX, 0xFF))
        });
        let ranges = open.into_iter().chain(closed).filter(|(first, last)| first <= last).collect();
        Self { ranges, chunk, ..Self::of(rows, base, VecDeque::new()) }
    }

    /// Gives a new stream another order than the stored one.
    fn in_order(mut self, order: ScanOrder) -> Self {
        if order == self.order {
            return self;
        }
        for range in &mut self.ranges {
            *range = converted(order, *range);
        }
        for (sort, _) in &mut self.read {
            *sort = order.convert(*sort);
        }
        self.ranges.make_contiguous().sort_unstable();
        self.read.make_contiguous().sort_unstable_by_key(|(position, _)| *position);
        Self { order, ..self }
    }

    /// A stream of rows that are already in memory.
    fn of(rows: &'a dyn Rows, base: Vec<u8>, read: VecDeque<(Sort, Bytes)>) -> Self {
        let ranges = VecDeque::new();
        Self {
            rows,
            base,
            order: ScanOrder::default(),
            ranges,
            read,
            chunk: 0,
            chunk_max: usize::MAX,
            fit: usize::MAX,
            taken: 0,
            sought: 0,
        }
    }

    /// The position of the first row at `from` or later. The row stays the first.
    pub(crate) fn seek(&mut self, from: &Sort) -> Result<Option<Sort>> {
        self.sought += 1;
        loop {
            while let Some((sort, _)) = self.read.front() {
                if sort >= from {
                    return Ok(Some(*sort));
                }
                self.read.pop_front();
            }
            if !self.read_on(from)? {
                return Ok(None);
            }
        }
    }

    /// The value of the first row.
    pub(crate) fn value(&self) -> Bytes {
        self.read.front().map(|(_, value)| value.clone()).unwrap_or_default()
    }

    /// Reads the next rows from a position on. Returns false at the end.
    fn read_on(&mut self, from: &Sort) -> Result<bool> {
        if self.taken > 0 {
            // The first rows are often enough. If they are not, many more are needed, unless most are skipped.
            if self.sought * 4 >= self.taken {
                self.chunk = (self.chunk * 4).min(CHUNK.max(self.chunk));
            } else if self.sought * 16 < self.taken {
                self.chunk = (self.chunk / 4).max(CHUNK_MIN);
            }
        }
        while let Some((first, last)) = self.ranges.pop_front() {
            let first = first.max(*from);
            if first > last {
                continue;
            }
            let (low, high) = converted(self.order, (first, last));
            let start = [&self.base[..], &low[..]].concat();
            let end = [&self.base[..], &high[..], &[0][..]].concat();
            let limit = self.chunk.min(self.chunk_max).min(self.fit);
            let found = match self.order.is_reversed {
                true => self.rows.scan_back(&start, &end, limit)?,
                false => self.rows.scan(&start, &end, limit)?,
            };
            (self.taken, self.sought) = (0, 0);
            if let Some((key, _)) = found.last().filter(|_| found.len() >= limit)
                && let Some(next) = following(self.position_in(key)?)
            {
                self.ranges.push_front((next, last));
                self.taken = found.len();
            }
            if found.is_empty() {
                continue;
            }
            let bytes: usize = found.iter().map(|(_, value)| value.len()).sum();
            self.fit = (found.len() * CHUNK_BYTES / bytes.max(1)).max(1);
            for (key, value) in found {
                let position = self.position_in(&key)?;
                self.read.push_back((position, value));
            }
            return Ok(true);
        }
        Ok(false)
    }

    fn position_in(&self, key: &[u8]) -> Result<Sort> {
        Ok(self.order.convert(sort_in(key, self.base.len())?))
    }
}

/// Converts both ends of a range, and returns the lower one first.
fn converted(order: ScanOrder, (first, last): (Sort, Sort)) -> (Sort, Sort) {
    let (first, last) = (order.convert(first), order.convert(last));
    (first.min(last), first.max(last))
}

/// True if the run at a position, and all later ones in its stream of [`IndexSet::Starts`], started outside a span.
fn has_passed(order: ScanOrder, position: Sort, started: Span) -> bool {
    let sort = order.convert(position);
    let start = rows::start_in(&sort);
    let (earliest, latest) = rows::close_in(&sort).map_or((start, start), |close| {
        let class = starts::class_of(close.saturating_sub(start));
        (close - starts::longest(class), close - starts::shortest(class))
    });
    if order.is_reversed { earliest > started.1 } else { latest < started.0 }
}

fn sort_in(key: &[u8], from: usize) -> Result<Sort> {
    let sort = key.get(from..).and_then(|sort| sort.try_into().ok());
    sort.ok_or_else(|| Error::internal("visibility index: a key has the wrong length"))
}

/// The part of the order of lists for a span of times, latest first.
fn inverted(span: Span) -> Option<(u64, u64)> {
    if span.is_empty() {
        return None;
    }
    let invert = |micros: i64| !u64::try_from(micros).unwrap_or(0);
    Some((invert(span.1), invert(span.0)))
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

/// Index rows from one key prefix to another, both included, in the order of lists. None if there are more than `most`.
fn sorted<'a>(
    rows: &'a dyn Rows,
    first: &[u8],
    last: &[u8],
    most: usize,
) -> Result<Option<Stream<'a>>> {
    let end = [last, &[0xFF]].concat();
    let found = if first <= last { rows.scan(first, &end, most + 1)? } else { Vec::new() };
    if found.len() > most {
        return Ok(None);
    }
    let mut read = Vec::with_capacity(found.len());
    for (key, value) in found {
        read.push((sort_in(&key, key.len().saturating_sub(SORT))?, value));
    }
    read.sort_unstable_by_key(|(sort, _)| *sort);
    Ok(Some(Stream::of(rows, Vec::new(), read.into())))
}

/// The rows of several streams, in their order.
struct Merged<'a> {
    streams: Vec<Stream<'a>>,
    /// The first row of each stream that has one left.
    heads: BinaryHeap<Reverse<(Sort, usize)>>,
    is_begun: bool,
    /// The start times that still matter, for [`IndexSet::Starts`].
    started: Option<Span>,
}

impl<'a> Merged<'a> {
    fn new(streams: Vec<Stream<'a>>, order: ScanOrder) -> Self {
        let streams = streams.into_iter().map(|stream| stream.in_order(order)).collect();
        Self { streams, heads: BinaryHeap::new(), is_begun: false, started: None }
    }

    /// The position of the first row at `from` or later.
    fn seek(&mut self, from: &Sort) -> Result<Option<Sort>> {
        if !mem::replace(&mut self.is_begun, true) {
            for (i, stream) in self.streams.iter_mut().enumerate() {
                self.heads.extend(stream.seek(from)?.map(|sort| Reverse((sort, i))));
            }
        }
        while let Some(mut head) = self.heads.peek_mut() {
            let Reverse((sort, i)) = *head;
            let order = self.streams[i].order;
            if self.started.is_some_and(|started| has_passed(order, sort, started)) {
                PeekMut::pop(head);
                continue;
            }
            if sort >= *from {
                return Ok(Some(sort));
            }
            match self.streams[i].seek(from)? {
                Some(next) => *head = Reverse((next, i)),
                None => drop(PeekMut::pop(head)),
            }
        }
        Ok(None)
    }

    /// The value of the first row.
    fn value(&self) -> Bytes {
        self.heads.peek().map(|Reverse((_, i))| self.streams[*i].value()).unwrap_or_default()
    }
}

/// The next position that all sets have.
pub(crate) enum Meeting {
    At(Sort),
    /// None before this position, and the search has scanned enough rows.
    NotBefore(Sort),
    End,
}

/// Finds the next position that all sets have, from `from` on. The set that is behind skips to the position of the
/// others, so the cost depends on the rarest condition.
fn meet(sets: &mut [Merged<'_>], mut from: Sort, steps: &mut usize) -> Result<Meeting> {
    let (count, mut agreed) = (sets.len(), 0);
    for i in (0..count).cycle() {
        let Some(sort) = sets[i].seek(&from)? else { return Ok(Meeting::End) };
        if sort > from {
            (from, agreed) = (sort, 0);
        }
        agreed += 1;
        if agreed == count {
            return Ok(Meeting::At(from));
        }
        *steps = steps.saturating_sub(1);
        if *steps == 0 {
            return Ok(Meeting::NotBefore(from));
        }
    }
    Ok(Meeting::End)
}

/// The index rows of each condition that has some. Empty if the records themselves have to be read.
fn sets_of<'a>(
    search: Search<'a>,
    plan: &Plan,
    wanted: usize,
    position: &mut ScanPosition,
) -> Result<Vec<Merged<'a>>> {
    let chunk = |streams: usize| (wanted.min(CHUNK) / streams.max(1)).max(CHUNK_MIN);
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
                    sorted(search.rows, &base, &base, PREFIX_ROWS_MAX)
                });
                match streams.collect::<Result<Option<_>>>()? {
                    Some(streams) => sets.push(Merged::new(streams, order)),
                    None => position.has_long_prefix = true,
                }
            }
            IndexSet::Range(..) if position.has_wide_ranges => {}
            IndexSet::Range(name, range) => {
                let [first, last] = [range.start(), range.end()].map(|ordinal| {
                    let value = numbers::indexed(name, *ordinal);
                    rows::index_from(search.prefix_of(NUMBER), search.namespace, NUMBER, &value)
                });
                if let Some(stream) = sorted(search.rows, &first, &last, RANGE_ROWS_MAX)? {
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
                sets.push(Merged { started: Some(plan.started), ..Merged::new(streams, order) });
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
        wanted: usize,
        reads: usize,
        position: &mut ScanPosition,
    ) -> Result<Self> {
        let Search { rows, prefix, namespace, query, .. } = search;
        let order = ScanOrder::of(query.order);
        let mut sets = sets_of(search, plan, wanted, position)?;
        let has_records = sets.is_empty();
        if has_records {
            let chunk = wanted.min(CHUNK_FIRST);
            // A short part reads no more records than it can check.
            let slowdown = if query.texts() == 0 { 1 } else { TEXT_SLOWDOWN };
            let chunk_max = (reads / slowdown).max(CHUNK_MIN);
            let records = Stream::new(rows, rows::primary(prefix, namespace), plan.window, chunk);
            sets.push(Merged::new(vec![Stream { chunk_max, ..records }], order));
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
    texts: usize,
    fixed_steps: usize,
}

impl<'a> RecordFilter<'a> {
    pub(crate) fn new(search: Search<'a>) -> Self {
        let query = search.query;
        let fixed_steps = STEPS_PER_READ + query.tests().len() / TESTS_PER_STEP;
        Self { search, names_queues: query.names_queues(), texts: query.texts(), fixed_steps }
    }

    pub(crate) fn matches(&self, record: &Record) -> Result<bool> {
        let Search { rows, query, .. } = self.search;
        Ok(match (self.names_queues, record.close_time) {
            (false, _) => query.matches(record),
            (true, None) => query.matches_waiting(record, &rows.waiting_queues(record.run_id)?),
            (true, Some(_)) => query.matches_waiting(record, &[]),
        })
    }

    /// The cost of reading and checking a record. So a part of a search takes about the same time with any filter.
    pub(crate) fn steps(&self, record: &Record) -> usize {
        let text_bytes = if self.texts == 0 { 0 } else { self.texts * record.size() };
        let run = if self.names_queues && record.close_time.is_none() { STEPS_PER_RUN } else { 0 };
        self.fixed_steps + text_bytes / TEXT_BYTES_PER_STEP + run
    }
}

/// Visits matching records in order until `visit` returns false, or until the search has scanned about `reads`
/// records. In the second case, returns where to continue.
pub(crate) fn walk(
    search: Search<'_>,
    (mut position, reads): (ScanPosition, usize),
    wanted: usize,
    mut visit: impl FnMut(Record) -> bool,
) -> Result<Option<ScanPosition>> {
    let (plan, filter) = (search.plan(), RecordFilter::new(search));
    let primary = rows::primary(search.prefix, search.namespace);
    let mut scan = IndexScan::open(search, &plan, wanted, reads, &mut position)?;
    let mut steps = reads.saturating_mul(STEPS_PER_READ);
    let Some(mut from) = position.next() else { return Ok(None) };
    loop {
        let at = match scan.seek(from, &mut steps)? {
            Meeting::At(at) => at,
            Meeting::NotBefore(at) => {
                position.after = preceding(at).map(Cursor);
                return Ok(Some(position));
            }
            Meeting::End => return Ok(None),
        };
        let sort = scan.order.convert(at);
        if scan.may_match(&sort) {
            let raw = if scan.has_records {
                scan.sets[0].value()
            } else {
                let record = search.rows.get(&[&primary, &sort[..]].concat())?;
                // Release 0.5 misreads some Doubles, and so fails to delete the rows that later releases write.
                if record.is_none() && plan.reads_numbers() {
                    let Some(next) = following(at) else { return Ok(None) };
                    from = next;
                    continue;
                }
                record.ok_or_else(|| Error::internal("visibility index: an entry has no record"))?
            };
            let record = Record::from_bytes(&raw)?;
            steps = steps.saturating_sub(filter.steps(&record));
            if filter.matches(&record)? && !visit(record) {
                return Ok(None);
            }
        } else {
            steps = steps.saturating_sub(scan.steps_per_row());
        }
        if steps == 0 {
            position.after = Some(Cursor(at));
            return Ok(Some(position));
        }
        let Some(next) = following(at) else { return Ok(None) };
        from = next;
    }
}
