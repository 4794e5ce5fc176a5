//! Selects the rows to read for a query: a superset of the matches, in the order of lists.
//!
//! Each condition that an index serves gives a set of index rows, and the search scans the intersection of these sets.
//! Without such a condition, it scans the records themselves. Either way, the query's status and times limit the range
//! of rows.

use std::{collections::BTreeSet, ops::RangeInclusive, slice::from_ref};

use uuid::Uuid;

use crate::{
    AttributeType, Query,
    attribute::{DIVISION, Field, STATUSES},
    eval::{Comparison, Constant, Expr, Op, Test},
    numbers,
    parse::Grouping,
    rows::{
        self, DerivedIndexes, KEYWORD, NUMBER, PARENT_RUN_ID, PARENT_WORKFLOW_ID, ROOT_RUN_ID,
        ROOT_WORKFLOW_ID, RUN_ID, STATUS, TASK_QUEUE, WORKFLOW_ID, WORKFLOW_TYPE,
    },
    starts::{longest, shortest},
    waiting,
};

/// Most index values whose rows are merged. A condition with more of them is checked on the records.
const MERGED_MAX: usize = 256;
/// Most conditions whose index rows are read, the rarest first.
const SETS_MAX: usize = 4;

/// Values of an index, each with its tag.
type IndexValues = BTreeSet<(u8, Vec<u8>)>;

/// The index rows that contain the matches of a condition.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum IndexSet {
    /// Rows with any of these values.
    Values(IndexValues),
    /// Rows whose values have any of these prefixes.
    Prefixes(IndexValues),
    /// Rows of an attribute whose ordinals are in this range: see [`numbers`].
    Range(String, RangeInclusive<u64>),
    /// Rows of the runs that started in the plan's span: see [`crate::starts`].
    Starts,
}

/// Times in microseconds, both ends included.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Span(pub(crate) i64, pub(crate) i64);

pub(crate) const ALWAYS: Span = Span(i64::MIN, i64::MAX);

impl Span {
    fn and(self, other: Span) -> Span {
        Span(self.0.max(other.0), self.1.min(other.1))
    }

    fn or(self, other: Span) -> Span {
        if self.is_empty() {
            return other;
        }
        if other.is_empty() {
            return self;
        }
        Span(self.0.min(other.0), self.1.max(other.1))
    }

    fn to_range(self) -> Option<RangeInclusive<i64>> {
        (!self.is_empty()).then_some(self.0..=self.1)
    }

    pub(crate) fn contains(self, time: i64) -> bool {
        (self.0..=self.1).contains(&time)
    }

    /// True if the span is before the epoch, or ends before it starts.
    pub(crate) fn is_empty(self) -> bool {
        self.0 > self.1 || self.1 < 0
    }
}

pub(crate) const NEVER: Span = Span(i64::MAX, i64::MIN);

/// The part of the order of lists that contains the matches.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Window {
    /// Start times of open runs.
    pub(crate) open: Span,
    /// Close times of closed runs.
    pub(crate) closed: Span,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plan {
    /// The matches are in all of these sets. Without any, read the records.
    pub(crate) sets: Vec<IndexSet>,
    pub(crate) window: Window,
    /// Contains the start times of all matches.
    pub(crate) started: Span,
}

impl Plan {
    pub(crate) fn reads_numbers(&self) -> bool {
        self.sets.iter().any(|set| match set {
            IndexSet::Range(..) => true,
            IndexSet::Values(values) => values.iter().any(|(tag, _)| *tag == NUMBER),
            IndexSet::Prefixes(_) | IndexSet::Starts => false,
        })
    }

    /// Limits the plan to runs that started in a span. `uses_classes` selects the index of start times.
    pub(crate) fn started_in(mut self, span: Span, uses_classes: bool) -> Plan {
        self.started = self.started.and(span);
        self.window.open = self.window.open.and(span);
        self.window.closed = self.window.closed.and(Span(span.0, i64::MAX));
        self.sets.retain(|set| *set != IndexSet::Starts);
        if uses_classes && !self.window.closed.is_empty() {
            self.sets.push(IndexSet::Starts);
        }
        self
    }

    /// The part of the window that has the matches among the runs of a class of durations.
    pub(crate) fn window_of_class(&self, class: u8) -> Window {
        let latest = self.started.1.saturating_add(longest(class));
        let closed = Span(self.started.0.saturating_add(shortest(class)), latest);
        Window { open: NEVER, closed: closed.and(self.window.closed) }
    }
}

impl Query {
    pub(crate) fn plan(&self, indexes: DerivedIndexes) -> Plan {
        let all = Window { open: ALWAYS, closed: ALWAYS };
        let window = self.filter.as_ref().map_or(all, window);
        let started = self.filter.as_ref().map_or(ALWAYS, start_span);
        let mut ranked = self.filter.as_ref().map(|f| sets(f, indexes)).unwrap_or_default();
        ranked.retain(|(_, set)| !is_whole(set, window));
        intersect_ranges(&mut ranked);
        // The window alone limits the starts of open runs.
        if indexes.has_extra && started != ALWAYS && !window.closed.is_empty() {
            ranked.push((BY_START, IndexSet::Starts));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        let has_one = ranked.first().is_some_and(|(rank, _)| *rank == BY_RUN_ID);
        ranked.truncate(if has_one { 1 } else { SETS_MAX });
        Plan { sets: ranked.into_iter().map(|(_, set)| set).collect(), window, started }
    }

    /// The index values whose rows match the query exactly, if there are any. Counts then need no records.
    pub(crate) fn exact(&self, indexes: DerivedIndexes) -> Option<IndexValues> {
        let Some(Expr::Test(test)) = &self.filter else { return None };
        // A run has one value of each, and its index row has the same text that a filter compares.
        let is_one = matches!(
            test.field,
            Field::WorkflowId
                | Field::WorkflowType
                | Field::TaskQueue
                | Field::ParentWorkflowId
                | Field::ParentRunId
        );
        match test_set(test, indexes) {
            Some((_, IndexSet::Values(values))) if is_one && self.grouping == Grouping::None => {
                Some(values)
            }
            _ => None,
        }
    }

    /// The statuses that the query selects, if it has no other condition. Counts then need no records.
    pub(crate) fn statuses(&self) -> Option<Vec<i32>> {
        if self.names_division {
            return None;
        }
        match &self.filter {
            None => Some(STATUSES.collect()),
            Some(filter) => is_about_status(filter)
                .then(|| STATUSES.filter(|status| holds_for_status(filter, *status)).collect()),
        }
    }

    /// True if the query has conditions on the start time, and no others but on the status. The index of start times
    /// then determines which runs match.
    pub(crate) fn is_about_start(&self) -> bool {
        let tests = self.tests();
        !self.names_division
            && tests.iter().any(|test| test.field == Field::StartTime)
            && tests.iter().all(|test| matches!(test.field, Field::StartTime | Field::Status))
    }

    /// True if the query only has conditions on, and groups by, what [`crate::RecordTotals`] distinguish.
    #[must_use]
    pub fn has_totals(&self) -> bool {
        let is_summed = |test: &Test| match &test.field {
            Field::Status | Field::WorkflowType => true,
            Field::Attribute(name, _) => name == DIVISION,
            _ => false,
        };
        let has_summed_groups = match &self.grouping {
            Grouping::Keyword { field, .. } => *field == Field::WorkflowType,
            Grouping::None | Grouping::Status | Grouping::Division => true,
        };
        has_summed_groups && self.tests().into_iter().all(is_summed)
    }

    /// Contains the close times of all closed matches, in microseconds. A run counts as closed no earlier than it
    /// started. None if no closed run matches.
    #[must_use]
    pub fn close_times(&self) -> Option<RangeInclusive<i64>> {
        self.filter.as_ref().map_or(ALWAYS, |filter| window(filter).closed).to_range()
    }

    /// Contains the start times of all matches, in microseconds. None if no run matches.
    #[must_use]
    pub fn start_times(&self) -> Option<RangeInclusive<i64>> {
        self.filter.as_ref().map_or(ALWAYS, start_span).to_range()
    }

    /// Contains the workflow IDs of all matches. None if the filter does not limit them to a few.
    #[must_use]
    pub fn workflow_ids(&self) -> Option<Vec<String>> {
        let id = |(tag, value)| String::from_utf8(value).ok().filter(|_| tag == WORKFLOW_ID);
        sets(self.filter.as_ref()?, DerivedIndexes::default()).into_iter().find_map(|(_, set)| {
            match set {
                IndexSet::Values(values) => values.into_iter().map(id).collect(),
                IndexSet::Prefixes(_) | IndexSet::Range(..) | IndexSet::Starts => None,
            }
        })
    }
}

/// True if a condition on the status holds for most runs in the window. Their records are adjacent, so reading them is
/// faster.
fn is_whole(set: &IndexSet, window: Window) -> bool {
    let IndexSet::Values(values) = set else { return false };
    let has = |status: i32| values.contains(&by_status(status));
    match (window.open.is_empty(), window.closed.is_empty()) {
        (false, true) => has(RUNNING),
        (true, false) => CLOSED.into_iter().all(has),
        _ => has(RUNNING) && CLOSED.into_iter().all(has),
    }
}

fn by_status(status: i32) -> (u8, Vec<u8>) {
    (STATUS, status.to_be_bytes().to_vec())
}

fn is_about_status(expr: &Expr) -> bool {
    match expr {
        Expr::And(all) | Expr::Or(all) => all.iter().all(is_about_status),
        Expr::Test(test) => test.field == Field::Status,
    }
}

fn holds_for_status(expr: &Expr, status: i32) -> bool {
    match expr {
        Expr::And(all) => all.iter().all(|e| holds_for_status(e, status)),
        Expr::Or(all) => all.iter().any(|e| holds_for_status(e, status)),
        Expr::Test(test) => test.holds_for_status(status),
    }
}

/// The expected number of rows in a set. Lower is better.
type Rank = u8;
const BY_RUN_ID: Rank = 0;
const BY_START: Rank = 6;
const BY_STATUS: Rank = 7;

/// The sets that each contain all matches of a condition.
fn sets(expr: &Expr, indexes: DerivedIndexes) -> Vec<(Rank, IndexSet)> {
    match expr {
        expr if is_about_status(expr) => vec![status_set(&[expr])],
        Expr::And(all) => {
            let (statuses, others): (Vec<_>, Vec<_>) =
                all.iter().partition(|part| is_about_status(part));
            let status = (!statuses.is_empty()).then(|| status_set(&statuses));
            others.into_iter().flat_map(|part| sets(part, indexes)).chain(status).collect()
        }
        Expr::Or(all) => either(all, indexes).into_iter().collect(),
        Expr::Test(test) => test_set(test, indexes).into_iter().collect(),
    }
}

/// The runs with a status for which all conditions hold.
fn status_set(conditions: &[&Expr]) -> (Rank, IndexSet) {
    let holds = |status: &i32| conditions.iter().all(|expr| holds_for_status(expr, *status));
    (BY_STATUS, IndexSet::Values(STATUSES.filter(holds).map(by_status).collect()))
}

/// The runs for which any condition holds, if an index serves each of them.
fn either(all: &[Expr], indexes: DerivedIndexes) -> Option<(Rank, IndexSet)> {
    let (mut highest, mut merged) = (0, IndexValues::new());
    for part in all {
        let values = sets(part, indexes).into_iter().filter_map(|(rank, set)| match set {
            IndexSet::Values(values) => Some((rank, values)),
            IndexSet::Prefixes(_) | IndexSet::Range(..) | IndexSet::Starts => None,
        });
        let (rank, values) = values.min_by_key(|(rank, _)| *rank)?;
        highest = highest.max(rank);
        merged.extend(values);
        if merged.len() > MERGED_MAX {
            return None;
        }
    }
    Some((highest, IndexSet::Values(merged)))
}

fn test_set(test: &Test, indexes: DerivedIndexes) -> Option<(Rank, IndexSet)> {
    if test.is_negated || waiting::named_queues(test).is_some() {
        return None;
    }
    let (tags, rank): (&[u8], Rank) = match &test.field {
        Field::RunId => (&[RUN_ID], BY_RUN_ID),
        Field::WorkflowId => (&[WORKFLOW_ID], 1),
        Field::Attribute(_, AttributeType::Keyword | AttributeType::KeywordList) => (&[KEYWORD], 2),
        Field::ParentWorkflowId => (&[PARENT_WORKFLOW_ID], 2),
        Field::ParentRunId => (&[PARENT_RUN_ID], 2),
        // A run without a parent is its own root.
        Field::RootWorkflowId => (&[ROOT_WORKFLOW_ID, WORKFLOW_ID], 2),
        Field::RootRunId => (&[ROOT_RUN_ID, RUN_ID], 2),
        Field::WorkflowType => (&[WORKFLOW_TYPE], 5),
        Field::TaskQueue => (&[TASK_QUEUE], 5),
        Field::Attribute(
            name,
            AttributeType::Int | AttributeType::Double | AttributeType::Datetime,
        ) if indexes.has(NUMBER) && numbers::is_indexed(name) => return number_set(name, &test.op),
        _ => return None,
    };
    if !tags.iter().all(|tag| indexes.has(*tag)) {
        return None;
    }
    let value = |tag: u8, text: &str| match &test.field {
        // A text that is not a run ID matches nothing.
        _ if tag == RUN_ID => Some((tag, Uuid::parse_str(text).ok()?.into_bytes().to_vec())),
        Field::Attribute(name, _) => Some((tag, rows::keyword(name, text))),
        _ => Some((tag, text.as_bytes().to_vec())),
    };
    let values = |texts: &[String]| {
        let of_text = |text| tags.iter().filter_map(move |tag| value(*tag, text));
        let values: IndexValues = texts.iter().map(String::as_str).flat_map(of_text).collect();
        (values.len() <= MERGED_MAX).then_some(values)
    };
    match &test.op {
        Op::Compare(Comparison::Equal, Constant::Text(text)) => {
            Some((rank, IndexSet::Values(values(from_ref(text))?)))
        }
        Op::InTexts(all) => Some((rank, IndexSet::Values(values(all)?))),
        // A shorter prefix matches more rows. Run IDs have no text in their keys, so a prefix does not work for
        // them.
        Op::StartsWith(prefix) if !tags.contains(&RUN_ID) && !prefix.is_empty() => {
            Some((rank + 1, IndexSet::Prefixes(values(from_ref(prefix))?)))
        }
        _ => None,
    }
}

fn number_set(name: &str, op: &Op) -> Option<(Rank, IndexSet)> {
    let constants = match op {
        Op::Compare(Comparison::Equal, constant) => from_ref(constant),
        Op::In(all) if all.len() <= MERGED_MAX => all.as_slice(),
        _ => return Some((4, IndexSet::Range(name.to_owned(), numbers::range(op)?))),
    };
    let value =
        |constant| Some((NUMBER, numbers::index_value(name, numbers::of_constant(constant)?)));
    Some((2, IndexSet::Values(constants.iter().map(value).collect::<Option<_>>()?)))
}

/// Leaves one range for each attribute. A lower and an upper bound may each match most runs.
fn intersect_ranges(ranked: &mut Vec<(Rank, IndexSet)>) {
    ranked.sort_by_cached_key(|(_, set)| match set {
        IndexSet::Range(name, _) => Some(name.clone()),
        _ => None,
    });
    ranked.dedup_by(|(_, next), (_, kept)| match (next, kept) {
        (IndexSet::Range(other, next), IndexSet::Range(name, kept)) if other == name => {
            *kept = *kept.start().max(next.start())..=*kept.end().min(next.end());
            true
        }
        _ => false,
    });
}

const RUNNING: i32 = 1;
const PAUSED: i32 = 8;
/// The statuses that open runs may have.
pub(crate) const OPEN: [i32; 3] = [0, RUNNING, PAUSED];
/// The statuses of closed runs.
const CLOSED: RangeInclusive<i32> = 2..=7;

/// True if runs with this status are open. None for the unspecified status, which may be either.
fn is_open(status: i32) -> Option<bool> {
    match status {
        0 => None,
        s => Some(s == RUNNING || s == PAUSED),
    }
}

/// A span that includes the start times of all runs for which a condition holds.
fn start_span(expr: &Expr) -> Span {
    match expr {
        Expr::And(parts) => parts.iter().map(start_span).fold(ALWAYS, Span::and),
        Expr::Or(parts) => parts.iter().map(start_span).fold(NEVER, Span::or),
        Expr::Test(test) if test.field == Field::StartTime => span(test),
        Expr::Test(_) => ALWAYS,
    }
}

fn window(expr: &Expr) -> Window {
    let all = Window { open: ALWAYS, closed: ALWAYS };
    let none = Window { open: NEVER, closed: NEVER };
    match expr {
        Expr::And(parts) => parts
            .iter()
            .map(window)
            .fold(all, |a, b| Window { open: a.open.and(b.open), closed: a.closed.and(b.closed) }),
        Expr::Or(parts) => parts
            .iter()
            .map(window)
            .fold(none, |a, b| Window { open: a.open.or(b.open), closed: a.closed.or(b.closed) }),
        Expr::Test(test) => test_window(test),
    }
}

fn test_window(test: &Test) -> Window {
    let when = |is: bool, span: Span| if is { span } else { NEVER };
    match test.field {
        Field::Status => {
            let may = |open: bool| {
                STATUSES.filter(|s| is_open(*s) != Some(!open)).any(|s| test.holds_for_status(s))
            };
            Window { open: when(may(true), ALWAYS), closed: when(may(false), ALWAYS) }
        }
        Field::StartTime => {
            let span = span(test);
            // No run closes before it starts.
            Window {
                open: span,
                closed: if span.is_empty() { NEVER } else { Span(span.0, i64::MAX) },
            }
        }
        Field::HistorySize => Window { open: ALWAYS, closed: ALWAYS },
        Field::CloseTime | Field::ExecutionDuration | Field::HistoryLength | Field::Transitions => {
            if test.op == Op::IsNull {
                let is_null = !test.is_negated;
                return Window { open: when(is_null, ALWAYS), closed: when(!is_null, ALWAYS) };
            }
            let is_close = test.field == Field::CloseTime;
            Window { open: NEVER, closed: if is_close { span(test) } else { ALWAYS } }
        }
        _ => Window { open: ALWAYS, closed: ALWAYS },
    }
}

/// A span that includes all times for which the comparison is true.
fn span(test: &Test) -> Span {
    let Test { op, is_negated, .. } = test;
    match op {
        Op::IsNull if !is_negated => NEVER,
        Op::Compare(order, Constant::Time(t)) => match (order, is_negated) {
            (Comparison::Equal, false) => Span(*t, *t),
            (Comparison::Less | Comparison::AtMost, false)
            | (Comparison::More | Comparison::AtLeast, true) => Span(i64::MIN, *t),
            (Comparison::More | Comparison::AtLeast, false)
            | (Comparison::Less | Comparison::AtMost, true) => Span(*t, i64::MAX),
            (Comparison::Equal, true) => ALWAYS,
        },
        Op::Between(Constant::Time(from), Constant::Time(to)) if !is_negated => Span(*from, *to),
        Op::In(all) if !is_negated => all
            .iter()
            .filter_map(|c| if let Constant::Time(t) = c { Some(Span(*t, *t)) } else { None })
            .fold(NEVER, Span::or),
        _ => ALWAYS,
    }
}
