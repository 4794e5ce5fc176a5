//! Lists by start time. No index has this order, because closed runs are stored by their close.
//!
//! So a search works in batches. It scans the filter's index rows, whose keys contain the start time, and keeps the
//! candidates that come first. Then it checks their records in order. If too few match, a larger batch follows.
//!
//! Once a batch is full, its last candidate bounds the start times that still matter, and [`crate::starts`] turns that
//! into a short range of rows for each class of durations. Besides the batch, the scan reads the keys of runs that
//! started within a second of it, or within an eighth of their duration. Until a shard has built that index, the result
//! is the same, but the scan may read all rows that the filter selects.

use std::collections::BTreeMap;

use bytes::Bytes;
use everspan_types::{Result, filter::ListOrder};

use crate::{
    Record,
    intersection::Meeting,
    order::{next_position, position_of, previous_position, start_at},
    plan::{ALWAYS, Span, Window},
    rows::{self, FIRST_CLOSED, RUN_ID, SORT, Sort},
    scan::{Cursor, IndexScan, RecordFilter, STEPS_PER_READ, ScanPosition, Search},
};

/// Most candidates in a batch. Each takes 64 bytes.
const BATCH_MAX: usize = 16_384;
/// How many times larger the next batch is.
const GROWTH: usize = 8;
/// Records that a scan reads, beyond twice its batch, before it opens a stream for each class of durations. A selective
/// filter, or a page of the latest runs, usually ends sooner.
const PLAIN_READS: usize = 16;
/// Largest record that is kept from the scan for its check, in bytes. A larger one is read again.
const KEPT_BYTES_MAX: usize = 4 << 10;

/// The encoded records of candidates, by position. They are valid only within one part, since rows change between
/// parts.
type KeptRecords = BTreeMap<Sort, Bytes>;

/// The state of a search between its parts.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StartSearch {
    /// The last position of the list whose record was checked.
    pub(crate) after: Option<Cursor>,
    /// SORT of each candidate, by its position in the list.
    candidates: BTreeMap<Sort, Sort>,
    /// Most candidates in this batch.
    size: usize,
    scan: ScanPosition,
    phase: BatchPhase,
    /// Steps left until the scan uses the classes of durations.
    plain_steps: usize,
    /// Steps of all scans, and of all checks of records.
    scan_steps: usize,
    check_steps: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum BatchPhase {
    #[default]
    Scan,
    /// `is_last` if no run follows the candidates.
    Check { is_last: bool },
}

impl StartSearch {
    pub(crate) fn new(after: Option<Cursor>, requested: usize) -> Self {
        let mut search = Self { after, ..Self::default() };
        search.begin_batch(requested);
        search
    }

    fn begin_batch(&mut self, size: usize) {
        self.size = size.clamp(1, BATCH_MAX);
        self.plain_steps = (2 * self.size + PLAIN_READS) * STEPS_PER_READ;
        self.scan.after = None;
        self.phase = BatchPhase::Scan;
    }

    /// True if the search has advanced enough to be worth the scans that a new one would repeat.
    pub(crate) fn has_advanced(&self) -> bool {
        self.check_steps > self.scan_steps.min(BATCH_MAX * STEPS_PER_READ)
    }

    /// Visits matching records in order until `visit` returns false, or until the search has read about `reads`
    /// records. In the second case, returns its state.
    pub(crate) fn walk(
        mut self,
        search: Search<'_>,
        reads: usize,
        mut visit: impl FnMut(Record) -> bool,
    ) -> Result<Option<Self>> {
        let filter = RecordFilter::new(search);
        let mut steps = reads.max(1).saturating_mul(STEPS_PER_READ);
        let mut kept = KeptRecords::new();
        while steps > 0 {
            let BatchPhase::Check { is_last } = self.phase else {
                steps -= self.scan_part(search, steps, &mut kept)?;
                continue;
            };
            let Some((position, sort)) = self.candidates.pop_first() else {
                if is_last {
                    return Ok(None);
                }
                self.begin_batch(self.size * GROWTH);
                continue;
            };
            self.after = Some(Cursor(position));
            let mut cost = STEPS_PER_READ;
            let record = match kept.remove(&position) {
                Some(raw) => Some(Record::from_bytes(&raw)?),
                None => current_record(search, sort)?,
            };
            if let Some(mut record) = record {
                cost = filter.steps(&record);
                if filter.matches(&mut record)? && !visit(record) {
                    return Ok(None);
                }
            }
            self.check_steps += cost;
            steps = steps.saturating_sub(cost);
        }
        Ok(Some(self))
    }

    /// Continues the scan for at most `most` steps. Returns how many it took.
    fn scan_part(
        &mut self,
        search: Search<'_>,
        most: usize,
        kept: &mut KeptRecords,
    ) -> Result<usize> {
        let is_plain = self.plain_steps > 0;
        let budget = if is_plain { most.min(self.plain_steps) } else { most };
        let uses_classes = !is_plain && search.indexes().has_extra;
        let plan = search.plan().started_in(self.span(search.query.order), uses_classes);
        // One row after a full batch usually ends the scan of open runs, and then that of closed ones.
        let requested = self.size + 1;
        let reads = budget / STEPS_PER_READ;
        let reads = if is_plain { reads.min(requested) } else { reads };
        let rows = IndexScan::open(search, &plan, requested, reads, &mut self.scan)?;
        let mut steps = budget;
        match self.collect(search.query.order, rows, &mut steps, kept)? {
            Some(next) => self.scan.after = previous_position(next).map(Cursor),
            None => self.phase = BatchPhase::Check { is_last: self.candidates.len() < self.size },
        }
        let taken = budget - steps;
        self.plain_steps = self.plain_steps.saturating_sub(taken);
        self.scan_steps += taken;
        Ok(taken)
    }

    /// Collects candidates. Returns the next position of the scan if it runs out of steps.
    fn collect(
        &mut self,
        order: ListOrder,
        mut scan: IndexScan<'_>,
        steps: &mut usize,
        kept: &mut KeptRecords,
    ) -> Result<Option<Sort>> {
        let mut next = self.scan.next();
        while let Some(from) = next.filter(|_| *steps > 0) {
            let at = match scan.seek(from, steps)? {
                Meeting::At(at) => at,
                Meeting::NotBefore(at) => return Ok(Some(at)),
                Meeting::End => return Ok(None),
            };
            *steps = steps.saturating_sub(scan.steps_per_row());
            let sort = scan.order.convert(at);
            let position = position_of(order, sort);
            if scan.may_match(&sort) && Some(Cursor(position)) > self.after {
                self.candidates.insert(position, sort);
                if let Some(raw) = scan.record().filter(|raw| raw.len() <= KEPT_BYTES_MAX) {
                    kept.insert(position, raw);
                }
                if self.candidates.len() > self.size
                    && let Some((last, _)) = self.candidates.pop_last()
                {
                    kept.remove(&last);
                }
            }
            let span = self.span(order);
            scan.limit_starts(span);
            let is_past = |time| if order.is_ascending() { time > span.1 } else { time < span.0 };
            next = match rows::close_in(&sort) {
                // Open runs are stored by their start.
                None if is_past(rows::start_in(&sort)) => Some(FIRST_CLOSED),
                // No run starts after its close.
                Some(close) if !order.is_ascending() && is_past(close) => None,
                _ => next_position(at),
            };
        }
        Ok(next)
    }

    /// The start times of the runs that can still enter the batch.
    fn span(&self, order: ListOrder) -> Span {
        let first = self.after.map(|Cursor(after)| start_at(order, &after));
        let last = self.candidates.last_key_value().filter(|_| self.candidates.len() == self.size);
        let last = last.map(|(_, sort)| rows::start_in(sort));
        let (earliest, latest) = if order.is_ascending() { (first, last) } else { (last, first) };
        Span(earliest.unwrap_or(i64::MIN), latest.unwrap_or(i64::MAX))
    }
}

/// The record of a candidate, even if the run has closed since the scan. None if it was deleted.
fn current_record(search: Search<'_>, sort: Sort) -> Result<Option<Record>> {
    let primary = rows::primary(search.prefix, search.namespace);
    let get = |sort: Sort| search.rows.get(&[&primary[..], &sort[..]].concat());
    let mut raw = get(sort)?;
    if raw.is_none() {
        let window = Window { open: ALWAYS, closed: ALWAYS };
        let moved = search.stream(RUN_ID, rows::run_in(&sort), window, 1).seek(&[0; SORT])?;
        if let Some(moved) = moved.filter(|moved| rows::start_in(moved) == rows::start_in(&sort)) {
            raw = get(moved)?;
        }
    }
    raw.map(|raw| Record::from_bytes(&raw)).transpose()
}
