//! Evaluates a filter for one record, as in SQL. A comparison with a missing attribute is neither true nor
//! false, so it never matches. Text and KeywordList are different: a missing attribute counts as one that does
//! not contain the value.
//!
//! Keywords are compared by their bytes, and words of a Text regardless of case. The stores of the Temporal
//! server differ here: with SQLite, STARTS_WITH and KeywordList ignore case, and an underscore separates words.
//!
//! A Keyword may have several values, as in Elasticsearch. A comparison then holds if it holds for any of them.

use std::{borrow::Cow, cmp::Ordering, collections::BTreeSet, fmt};

use everspan_proto::enums::WorkflowExecutionStatus as Status;
use everspan_types::{failure, wire::nested};
use serde::{Deserialize, Serialize};

use crate::{Record, Value, ast::DEPTH_MAX, attribute::Field};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Expr {
    And(#[serde(deserialize_with = "nested::<DEPTH_MAX, _, _>")] Vec<Expr>),
    Or(#[serde(deserialize_with = "nested::<DEPTH_MAX, _, _>")] Vec<Expr>),
    Test(Test),
}

/// A comparison, possibly negated.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Test {
    pub(crate) field: Field,
    pub(crate) op: Op,
    pub(crate) is_negated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Comparison {
    Equal,
    Less,
    AtMost,
    More,
    AtLeast,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Op {
    IsNull,
    Compare(Comparison, Constant),
    /// Both ends included.
    Between(Constant, Constant),
    StartsWith(String),
    /// Any of these texts. Sorted.
    InTexts(Vec<String>),
    In(Vec<Constant>),
}

/// A constant of its field's type.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Constant {
    Text(String),
    Int(i64),
    Double(f64),
    Bool(bool),
    /// Microseconds since the epoch. Lists are sorted and filtered with this precision.
    Time(i64),
    /// A status, and its text in the filter.
    Status(i32, String),
    /// Exists only during parsing.
    Tuple(#[serde(deserialize_with = "nested::<DEPTH_MAX, _, _>")] Vec<Constant>),
}

impl fmt::Display for Constant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Constant::Text(text) | Constant::Status(_, text) => f.write_str(text),
            Constant::Int(n) => write!(f, "{n}"),
            Constant::Double(n) => write!(f, "{n}"),
            Constant::Bool(b) => write!(f, "{b}"),
            Constant::Time(t) => write!(f, "{t}"),
            Constant::Tuple(all) => {
                let all: Vec<_> = all.iter().map(ToString::to_string).collect();
                write!(f, "[{}]", all.join(" "))
            }
        }
    }
}

/// A record's value of a field.
enum FieldValue<'a> {
    Text(Cow<'a, str>),
    List(&'a [String]),
    Words(&'a str),
    Int(i64),
    Double(f64),
    Bool(bool),
    Time(i64),
    Status(i32),
}

/// Whole microseconds, limited to 64 bits.
pub(crate) fn micros(nanos: i128) -> i64 {
    let micros = nanos.div_euclid(1000);
    i64::try_from(micros).unwrap_or(if micros < 0 { i64::MIN } else { i64::MAX })
}

/// Microseconds of an instant.
pub(crate) fn micros_of(time: everspan_types::Time) -> i64 {
    micros(i128::from(time.as_nanos()))
}

impl Expr {
    pub(crate) fn holds(&self, record: &Record) -> bool {
        match self {
            Expr::And(all) => all.iter().all(|e| e.holds(record)),
            Expr::Or(all) => all.iter().any(|e| e.holds(record)),
            Expr::Test(test) => test.holds(record),
        }
    }

    /// False if it excludes the status, or needs a field that runs with the status lack.
    pub(crate) fn may_hold(&self, status: Status) -> bool {
        let test = match self {
            Expr::And(all) => return all.iter().all(|e| e.may_hold(status)),
            Expr::Or(all) => return all.iter().any(|e| e.may_hold(status)),
            Expr::Test(test) => test,
        };
        let is_absent = match &test.field {
            Field::Status => return test.holds_for_status(status as i32),
            Field::CloseTime | Field::ExecutionDuration => status == Status::Running,
            field => {
                failure::ATTRIBUTES.contains(&field.name())
                    && !matches!(status, Status::Failed | Status::TimedOut)
            }
        };
        !is_absent || test.holds(&Record::default())
    }
}

impl Test {
    pub(crate) fn new(field: Field, op: Op) -> Test {
        Test { field, op, is_negated: false }
    }

    fn holds(&self, record: &Record) -> bool {
        let found = find(&self.field, record);
        if self.op == Op::IsNull {
            return found.is_none() != self.is_negated;
        }
        match found {
            Some(found) => self.op.holds(&found) != self.is_negated,
            None => self.is_negated && self.field.is_set(),
        }
    }

    /// True if a condition on the status holds for this status.
    pub(crate) fn holds_for_status(&self, status: i32) -> bool {
        match self.op {
            Op::IsNull => self.is_negated,
            _ => self.op.holds(&FieldValue::Status(status)) != self.is_negated,
        }
    }
}

impl Field {
    /// True if conditions test what the attribute contains. A missing attribute then contains nothing.
    fn is_set(&self) -> bool {
        use crate::AttributeType as T;
        matches!(self, Field::Attribute(_, T::Text | T::KeywordList))
    }
}

impl Op {
    pub(crate) fn in_set(all: Vec<Constant>) -> Op {
        if !all.iter().all(|c| matches!(c, Constant::Text(_))) {
            return Op::In(all);
        }
        let text = |c| if let Constant::Text(t) = c { Some(t) } else { None };
        let mut texts: Vec<_> = all.into_iter().filter_map(text).collect();
        texts.sort_unstable();
        texts.dedup();
        Op::InTexts(texts)
    }

    fn holds(&self, found: &FieldValue<'_>) -> bool {
        if let FieldValue::List(all) = found {
            return all.iter().any(|one| self.holds(&FieldValue::Text(Cow::Borrowed(one))));
        }
        match self {
            Op::IsNull => false,
            Op::Compare(order, constant) => match found {
                FieldValue::Words(text) => {
                    let Constant::Text(c) = constant else { return false };
                    *order == Comparison::Equal && has_words(text, c)
                }
                found => compare(found, constant).is_some_and(|o| order.holds(o)),
            },
            Op::Between(from, to) => {
                compare(found, from).is_some_and(Ordering::is_ge)
                    && compare(found, to).is_some_and(Ordering::is_le)
            }
            Op::StartsWith(prefix) => {
                matches!(found, FieldValue::Text(text) if text.starts_with(prefix.as_str()))
            }
            Op::InTexts(all) => {
                let has = |text: &str| all.binary_search_by(|t| t.as_str().cmp(text)).is_ok();
                matches!(found, FieldValue::Text(text) if has(text))
            }
            Op::In(all) => all.iter().any(|c| compare(found, c).is_some_and(Ordering::is_eq)),
        }
    }
}

impl Comparison {
    fn holds(self, order: Ordering) -> bool {
        match self {
            Comparison::Equal => order.is_eq(),
            Comparison::Less => order.is_lt(),
            Comparison::AtMost => order.is_le(),
            Comparison::More => order.is_gt(),
            Comparison::AtLeast => order.is_ge(),
        }
    }
}

/// A record's values of a keyword field.
pub(crate) fn keywords(field: &Field, record: &Record) -> BTreeSet<String> {
    match find(field, record) {
        Some(FieldValue::Text(one)) => BTreeSet::from([one.into_owned()]),
        Some(FieldValue::List(all)) => all.iter().cloned().collect(),
        _ => BTreeSet::new(),
    }
}

fn find<'a>(field: &Field, r: &'a Record) -> Option<FieldValue<'a>> {
    let text = |s: &'a str| Some(FieldValue::Text(Cow::Borrowed(s)));
    let closed = |n: i64| r.close_time.map(|_| FieldValue::Int(n));
    match field {
        Field::WorkflowId => text(&r.workflow_id),
        Field::RunId => Some(FieldValue::Text(Cow::Owned(r.run_id.to_string()))),
        Field::WorkflowType => text(&r.workflow_type),
        Field::TaskQueue => text(&r.task_queue),
        Field::Status => Some(FieldValue::Status(r.status)),
        Field::StartTime => Some(FieldValue::Time(micros_of(r.start_time))),
        Field::ExecutionTime => Some(FieldValue::Time(micros_of(r.execution_time))),
        Field::CloseTime => r.close_time.map(|t| FieldValue::Time(micros_of(t))),
        Field::ExecutionDuration => r.execution_duration().map(FieldValue::Int),
        Field::HistoryLength => closed(r.history_length),
        // Unlike in Temporal, a search also finds large open runs: see `Rows::add_open_sizes`.
        Field::HistorySize if r.history_size_bytes > 0 => {
            Some(FieldValue::Int(r.history_size_bytes))
        }
        Field::HistorySize => closed(r.history_size_bytes),
        Field::Transitions => closed(r.state_transition_count),
        Field::ParentWorkflowId => text(r.parent_workflow_id.as_deref()?),
        Field::ParentRunId => text(r.parent_run_id.as_deref()?),
        Field::RootWorkflowId => text(r.root_workflow_id.as_deref().unwrap_or(&r.workflow_id)),
        Field::RootRunId => match r.root_run_id.as_deref() {
            Some(id) => text(id),
            None => find(&Field::RunId, r),
        },
        Field::Attribute(name, kind) => attribute(r.search_attributes.get(name)?, *kind),
    }
}

/// Converts a stored value to the current type of its attribute.
fn attribute(value: &Value, kind: crate::AttributeType) -> Option<FieldValue<'_>> {
    use crate::AttributeType as T;
    match (kind, value) {
        (T::Keyword, Value::Keyword(s)) => Some(FieldValue::Text(Cow::Borrowed(s))),
        (T::Keyword | T::KeywordList, Value::KeywordList(all)) => Some(FieldValue::List(all)),
        (T::KeywordList, Value::Keyword(s)) => Some(FieldValue::List(std::slice::from_ref(s))),
        (T::Text, Value::Text(s) | Value::Keyword(s)) => Some(FieldValue::Words(s)),
        (T::Int | T::Double, Value::Int(n)) => Some(FieldValue::Int(*n)),
        (T::Int | T::Double, Value::Double(n)) => Some(FieldValue::Double(*n)),
        (T::Bool, Value::Bool(b)) => Some(FieldValue::Bool(*b)),
        (T::Datetime, Value::Datetime(nanos)) => Some(FieldValue::Time(micros(*nanos))),
        _ => None,
    }
}

fn compare(found: &FieldValue<'_>, constant: &Constant) -> Option<Ordering> {
    match (found, constant) {
        (FieldValue::Text(v), Constant::Text(c)) => Some(v.as_ref().cmp(c)),
        (FieldValue::Int(v), Constant::Int(c)) => Some(v.cmp(c)),
        (FieldValue::Int(v), Constant::Double(c)) => compare_mixed(*v, *c),
        (FieldValue::Double(v), Constant::Int(c)) => compare_mixed(*c, *v).map(Ordering::reverse),
        (FieldValue::Double(v), Constant::Double(c)) => v.partial_cmp(c),
        (FieldValue::Bool(v), Constant::Bool(c)) => Some(v.cmp(c)),
        (FieldValue::Time(v), Constant::Time(c)) => Some(v.cmp(c)),
        (FieldValue::Status(v), Constant::Status(c, _)) => Some(v.cmp(c)),
        _ => None,
    }
}

/// Compares exactly, even whole numbers that a float cannot hold.
#[allow(clippy::cast_possible_truncation, clippy::cast_precision_loss)]
fn compare_mixed(whole: i64, float: f64) -> Option<Ordering> {
    let rough = (whole as f64).partial_cmp(&float)?;
    Some(rough.then_with(|| i128::from(whole).cmp(&(float as i128))))
}

/// Splits `requested` at spaces. True if the text contains all words of one part in sequence. An underscore
/// belongs to its word, as in PostgreSQL, MySQL and Elasticsearch.
fn has_words(text: &str, requested: &str) -> bool {
    let words = |s: &str| -> Vec<String> {
        let all = s.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|w| !w.is_empty());
        all.map(str::to_lowercase).collect()
    };
    let there = words(text);
    requested.split(' ').map(words).any(|phrase| {
        !phrase.is_empty() && there.windows(phrase.len()).any(|w| w == phrase.as_slice())
    })
}

#[cfg(test)]
mod nesting_tests {
    use everspan_types::{Error, wire};

    use super::*;

    #[test]
    fn decoding_deeply_nested_peer_message_fails() {
        // Each pair reads as the variant `And` with one operand.
        let raw = wire::to_bytes(&vec![(0_u8, 1_u8); 1_000_000]);
        let refused = wire::from_bytes::<(u64, Expr)>(&raw).unwrap_err();
        assert!(refused.to_string().contains("nested too deeply"), "{refused}");
        let deepest = (1..DEPTH_MAX).fold(Expr::Or(Vec::new()), |inner, _| Expr::And(vec![inner]));
        assert!(wire::from_bytes::<Expr>(&wire::to_bytes(&deepest)).is_ok());

        let wrap = |inner, _| Error::MultiOperation(Box::new([Some(inner), None]));
        let error = |depth| wire::to_bytes(&(0..depth).fold(Error::invalid("x"), wrap));
        assert!(wire::from_bytes::<Error>(&error(1)).is_ok());
        assert!(wire::from_bytes::<Error>(&error(5)).is_err());
    }
}
