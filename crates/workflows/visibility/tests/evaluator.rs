//! Tests generated filters against an independent evaluator, which filters and sorts all runs with SQL's three
//! truth values. Lists pages over several shards while runs start, change and close.
#![allow(clippy::unwrap_used)]

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fmt::{self, Display},
};

use everspan_types::{RunId, Time};
use everspan_visibility::{
    AttributeType, CountCursor, Counts, Cursor, ListPage, Query, Record, Search, SearchPosition,
    Value, change, count, count_part, list, list_part, merge_counts, merge_pages, page_of,
};
use proptest::{
    prelude::*,
    sample::select,
    test_runner::{Config, RngSeed},
};
use uuid::Uuid;

use crate::table::{NAMESPACE, Table};

const SHARDS: usize = 3;

/// The value of a run's field, for the evaluator.
#[derive(Clone, Debug, PartialEq, PartialOrd)]
enum FieldValue {
    Number(f64),
    Text(String),
    Truth(bool),
    Set(Vec<String>),
}

/// A constant: its text in the filter, and its value.
#[derive(Clone, Debug)]
struct Constant(String, FieldValue);

impl Display for Constant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[derive(Clone, Debug)]
enum Filter {
    Compare(&'static str, &'static str, Constant),
    Between(&'static str, bool, Constant, Constant),
    In(&'static str, bool, Vec<Constant>),
    Begins(&'static str, bool, &'static str),
    Null(&'static str, bool),
    Not(Box<Filter>),
    Both(Box<Filter>, Box<Filter>),
    Either(Box<Filter>, Box<Filter>),
}

fn or_not(is_not: bool, word: &str) -> String {
    if is_not { format!("NOT {word}") } else { word.to_owned() }
}

impl Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Filter::Compare(field, order, value) => write!(f, "{field} {order} {value}"),
            Filter::Between(field, is_not, from, to) => {
                write!(f, "{field} {} {from} AND {to}", or_not(*is_not, "BETWEEN"))
            }
            Filter::In(field, is_not, all) => {
                write!(f, "{field} {} (", or_not(*is_not, "IN"))?;
                let all: Vec<String> = all.iter().map(ToString::to_string).collect();
                write!(f, "{})", all.join(", "))
            }
            Filter::Begins(field, is_not, text) => {
                write!(f, "{field} {} '{text}'", or_not(*is_not, "STARTS_WITH"))
            }
            Filter::Null(field, true) => write!(f, "{field} IS NULL"),
            Filter::Null(field, false) => write!(f, "{field} IS NOT NULL"),
            Filter::Not(inner) => write!(f, "NOT ({inner})"),
            Filter::Both(a, b) => write!(f, "({a}) AND ({b})"),
            Filter::Either(a, b) => write!(f, "({a} OR {b})"),
        }
    }
}

const STATUSES: [&str; 4] = ["Running", "Completed", "Failed", "Terminated"];

fn micros(time: Time) -> f64 {
    (time.as_nanos() / 1_000) as f64
}

fn field(record: &Record, name: &str) -> Option<FieldValue> {
    let text = |text: &str| Some(FieldValue::Text(text.to_owned()));
    match name {
        "WorkflowId" => text(&record.workflow_id),
        "WorkflowType" => text(&record.workflow_type),
        // Sorted by number, 1 to 5.
        "ExecutionStatus" => {
            let numbers = [1, 2, 3, 5];
            text(STATUSES[numbers.iter().position(|n| *n == record.status).unwrap()])
        }
        "StartTime" => Some(FieldValue::Number(micros(record.start_time))),
        "CloseTime" => record.close_time.map(|t| FieldValue::Number(micros(t))),
        "HistoryLength" => {
            record.close_time.map(|_| FieldValue::Number(record.history_length as f64))
        }
        _ => Some(match record.search_attributes.get(name)? {
            Value::Keyword(word) => FieldValue::Text(word.clone()),
            Value::KeywordList(all) => FieldValue::Set(all.clone()),
            Value::Int(n) => FieldValue::Number(*n as f64),
            Value::Double(n) => FieldValue::Number(*n),
            Value::Bool(b) => FieldValue::Truth(*b),
            Value::Datetime(nanos) => FieldValue::Number(nanos.div_euclid(1_000) as f64),
            Value::Text(words) => FieldValue::Set(words.split(' ').map(str::to_owned).collect()),
        }),
    }
}

/// True if conditions test what the attribute contains. A missing attribute then contains nothing.
fn is_set(name: &str) -> bool {
    matches!(name, "MyKeywordList" | "MyText")
}

fn equals(found: &FieldValue, operand: &FieldValue) -> bool {
    match (found, operand) {
        (FieldValue::Set(all), FieldValue::Text(one)) => all.contains(one),
        (found, operand) => found == operand,
    }
}

impl Filter {
    /// True, false, or neither.
    fn holds(&self, record: &Record) -> Option<bool> {
        let found = |name: &'static str| match field(record, name) {
            None if is_set(name) => Some(FieldValue::Set(Vec::new())),
            found => found,
        };
        Some(match self {
            Filter::Compare(name, order, Constant(_, operand)) => {
                let found = found(name)?;
                match *order {
                    "=" => equals(&found, operand),
                    "!=" => !equals(&found, operand),
                    "<" => found < *operand,
                    "<=" => found <= *operand,
                    ">" => found > *operand,
                    _ => found >= *operand,
                }
            }
            Filter::Between(name, is_not, from, to) => {
                let found = found(name)?;
                (found >= from.1 && found <= to.1) != *is_not
            }
            Filter::In(name, is_not, all) => {
                let found = found(name)?;
                all.iter().any(|one| equals(&found, &one.1)) != *is_not
            }
            Filter::Begins(name, is_not, begin) => match found(name)? {
                FieldValue::Text(text) => text.starts_with(begin) != *is_not,
                other => panic!("{other:?} has no beginning"),
            },
            Filter::Null(name, is_null) => field(record, name).is_none() == *is_null,
            Filter::Not(inner) => !inner.holds(record)?,
            Filter::Both(a, b) => match (a.holds(record), b.holds(record)) {
                (Some(false), _) | (_, Some(false)) => false,
                (a, b) => a? && b?,
            },
            Filter::Either(a, b) => match (a.holds(record), b.holds(record)) {
                (Some(true), _) | (_, Some(true)) => true,
                (a, b) => a? || b?,
            },
        })
    }
}

/// Open runs first, then the latest close, then the latest start.
fn list_position(r: &Record) -> (Reverse<u64>, Reverse<u64>, Uuid) {
    let micros = |t: Time| t.as_nanos() / 1_000;
    (Reverse(r.close_time.map_or(u64::MAX, micros)), Reverse(micros(r.start_time)), r.run_id.0)
}

fn expected_records(runs: &BTreeMap<u8, Record>, filter: &Filter) -> Vec<Record> {
    let found = runs.values().filter(|r| filter.holds(r) == Some(true));
    let mut found: Vec<Record> = found.cloned().collect();
    found.sort_by_key(list_position);
    found
}

const WORDS: [&str; 4] = ["a", "ab", "b", "c"];

fn time(n: u64) -> Time {
    Time::from_nanos(1_000_000_000 + n * 500)
}

fn record(number: u8) -> impl Strategy<Value = Record> {
    let word = || select(&WORDS[..]);
    let maybe = |value: BoxedStrategy<Value>| prop::option::weighted(0.6, value);
    let own = (
        maybe(word().prop_map(|w| Value::Keyword(w.into())).boxed()),
        maybe(
            prop::collection::vec(word().prop_map(str::to_owned), 1..3)
                .prop_map(Value::KeywordList)
                .boxed(),
        ),
        maybe((word(), word()).prop_map(|(a, b)| Value::Text(format!("{a} {b}"))).boxed()),
        maybe((-2i64..3).prop_map(Value::Int).boxed()),
        maybe((-3i32..4).prop_map(|n| Value::Double(f64::from(n) / 2.0)).boxed()),
        maybe(any::<bool>().prop_map(Value::Bool).boxed()),
        maybe((0u64..8).prop_map(|n| Value::Datetime(time(n).as_nanos().into())).boxed()),
    );
    (select(vec![1, 1, 2, 3, 5]), 0u64..8, 0u64..8, word(), word(), 1i64..5, own).prop_map(
        move |(status, start, lasted, id, kind, length, own)| {
            let (keyword, list, text, int, double, truth, at) = own;
            let own = [
                ("MyKeyword", keyword),
                ("MyKeywordList", list),
                ("MyText", text),
                ("MyInt", int),
                ("MyDouble", double),
                ("MyBool", truth),
                ("MyDatetime", at),
            ];
            let own = own.into_iter().filter_map(|(name, v)| Some((name.to_owned(), v?)));
            Record {
                namespace: NAMESPACE,
                workflow_id: id.into(),
                run_id: RunId(Uuid::from_u128(u128::from(number))),
                workflow_type: kind.into(),
                status,
                start_time: time(start),
                close_time: (status != 1).then(|| time(start + lasted)),
                history_length: length,
                search_attributes: own.collect(),
                ..Record::default()
            }
        },
    )
}

fn filter() -> impl Strategy<Value = Filter> {
    let order = || select(vec!["=", "!=", "<", "<=", ">", ">="]);
    let equal = || select(vec!["=", "!="]);
    let word = || {
        select(&WORDS[..]).prop_map(|w| Constant(format!("'{w}'"), FieldValue::Text(w.to_owned())))
    };
    let status = || {
        select(&STATUSES[..])
            .prop_map(|w| Constant(format!("'{w}'"), FieldValue::Text(w.to_owned())))
    };
    let number = || {
        (-3i32..5).prop_map(|n| {
            let n = f64::from(n) / 2.0;
            Constant(n.to_string(), FieldValue::Number(n))
        })
    };
    let at = || {
        (0u64..16).prop_map(|n| {
            Constant(time(n).as_nanos().to_string(), FieldValue::Number(micros(time(n))))
        })
    };
    let keywords = || select(vec!["WorkflowId", "WorkflowType", "MyKeyword"]);
    let numbers = || select(vec!["MyInt", "MyDouble", "HistoryLength"]);
    let times = || select(vec!["StartTime", "CloseTime", "MyDatetime"]);
    let any_of = |one: BoxedStrategy<Constant>| prop::collection::vec(one, 1..4);
    let no = any::<bool>;
    let compare = |(f, o, v)| Filter::Compare(f, o, v);
    let between = |(f, no, a, b)| Filter::Between(f, no, a, b);
    let within = |(f, no, all)| Filter::In(f, no, all);
    let test = prop_oneof![
        3 => (keywords(), order(), word()).prop_map(compare),
        2 => (keywords(), no(), any_of(word().boxed())).prop_map(within),
        1 => (keywords(), no(), word(), word()).prop_map(between),
        2 => (keywords(), no(), select(&WORDS[..])).prop_map(|(f, no, w)| Filter::Begins(f, no, w)),
        2 => (Just("ExecutionStatus"), equal(), status()).prop_map(compare),
        1 => (Just("ExecutionStatus"), no(), any_of(status().boxed())).prop_map(within),
        2 => (select(vec!["MyKeywordList", "MyText"]), equal(), word()).prop_map(compare),
        1 => (Just("MyKeywordList"), no(), any_of(word().boxed())).prop_map(within),
        3 => (numbers(), order(), number()).prop_map(compare),
        1 => (numbers(), no(), number(), number()).prop_map(between),
        1 => (numbers(), no(), any_of(number().boxed())).prop_map(within),
        3 => (times(), order(), at()).prop_map(compare),
        2 => (times(), no(), at(), at()).prop_map(between),
        1 => (equal(), any::<bool>())
            .prop_map(|(o, b)| Filter::Compare("MyBool", o, Constant(b.to_string(), FieldValue::Truth(b)))),
        2 => (select(vec!["CloseTime", "MyKeyword", "MyKeywordList", "MyText", "MyInt", "WorkflowId"]),
            any::<bool>()).prop_map(|(f, is)| Filter::Null(f, is)),
    ];
    test.prop_recursive(3, 10, 2, |inner| {
        prop_oneof![
            (inner.clone(), inner.clone()).prop_map(|(a, b)| Filter::Both(a.into(), b.into())),
            (inner.clone(), inner.clone()).prop_map(|(a, b)| Filter::Either(a.into(), b.into())),
            inner.prop_map(|a| Filter::Not(a.into())),
        ]
    })
}

fn custom(name: &str) -> Option<AttributeType> {
    AttributeType::from_name(name.strip_prefix("My")?)
}

/// Changes between two pages, by the number of the run. None removes the run.
type Changes = Vec<(u8, Option<Record>)>;

fn changes(most: usize) -> impl Strategy<Value = Changes> {
    let one = (0u8..40).prop_flat_map(|n| (Just(n), prop::option::weighted(0.8, record(n))));
    prop::collection::vec(one, 0..most)
}

struct Cluster {
    runs: BTreeMap<u8, Record>,
    shards: [Table; SHARDS],
}

impl Cluster {
    fn apply(&mut self, changes: Changes) {
        for (number, new) in changes {
            let old = self.runs.remove(&number);
            let shard = &mut self.shards[usize::from(number) % SHARDS].rows;
            for (key, value) in change(b"v", old.as_ref(), new.as_ref()) {
                match value {
                    Some(value) => drop(shard.insert(key, value)),
                    None => drop(shard.remove(&key)),
                }
            }
            self.runs.extend(new.map(|new| (number, new)));
        }
    }
}

proptest! {
    #![proptest_config(Config {
        cases: 1000,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(23),
        ..Config::default()
    })]

    /// Each page must match the evaluator's result after the last listed run, for the runs at that time.
    #[test]
    fn list_pages_match_reference_evaluator_while_runs_change(
        filter in filter(),
        first in changes(50),
        rest in prop::collection::vec(changes(4), 12),
        size in 1usize..6,
    ) {
        let text = filter.to_string();
        let query = Query::parse(&text, &custom).unwrap_or_else(|e| panic!("{text}: {e}"));
        let mut cluster = Cluster { runs: BTreeMap::new(), shards: Default::default() };
        cluster.apply(first);
        let counts: Vec<Counts> =
            cluster.shards.iter().map(|t| count_in_parts(t, &query)).collect();
        let all = expected_records(&cluster.runs, &filter);
        prop_assert_eq!(merge_counts(counts).values().sum::<i64>(), all.len() as i64, "{}", text);

        let mut after = None;
        let mut last = None;
        for between in rest {
            let page = |t: &Table| list_in_parts(t, &query, after, size);
            let page = merge_pages(cluster.shards.iter().map(page).collect(), size, query.order());
            let mut expected_page = expected_records(&cluster.runs, &filter);
            expected_page.retain(|r| last.as_ref().is_none_or(|last| list_position(r) > *last));
            let has_more = expected_page.len() > size;
            expected_page.truncate(size);
            prop_assert_eq!(&page.records, &expected_page, "{}", text);
            prop_assert_eq!(page.next.is_some(), has_more, "{}", text);
            let Some(next) = page.next else { break };
            last = page.records.last().map(list_position);
            after = Some(next);
            cluster.apply(between);
        }
    }
}

/// Searches a table for a query.
fn search<'a>(rows: &'a Table, query: &'a Query) -> Search<'a> {
    Search { extra_prefix: None, value_prefix: None, ..crate::table::search(rows, query) }
}

/// Counts in parts of three rows. The result must equal a count in one part.
fn count_in_parts(table: &Table, query: &Query) -> Counts {
    let (mut counts, mut from) = (Counts::new(), CountCursor::default());
    while let Some(next) = count_part(search(table, query), (from, 3), &mut counts).unwrap() {
        from = next;
    }
    assert_eq!(counts, count(search(table, query)).unwrap());
    counts
}

/// Lists in parts of three records. The result must equal a list in one part.
fn list_in_parts(table: &Table, query: &Query, after: Option<Cursor>, limit: usize) -> ListPage {
    let (mut found, mut from) = (Vec::new(), SearchPosition::from(after));
    while let Some(next) = list_part(search(table, query), (from, 3), limit, &mut found).unwrap() {
        from = next;
    }
    let page = page_of(found, limit, query.order());
    assert_eq!(page, list(search(table, query), after.as_ref(), limit).unwrap());
    page
}

/// An open run. Higher numbers started later.
fn open(n: u8) -> Record {
    Record {
        namespace: NAMESPACE,
        run_id: RunId(Uuid::from_u128(n.into())),
        start_time: Time::from_nanos(u64::from(n) * 1_000),
        status: 1,
        ..Record::default()
    }
}

/// The search finds the run twice. The page must still have a next one.
#[test]
fn run_closing_during_search_does_not_end_pagination_early() {
    let mut cluster = Cluster { runs: BTreeMap::new(), shards: Default::default() };
    let closed = |n: u8, at: u64| Record {
        status: 2,
        close_time: Some(Time::from_nanos(at * 1_000)),
        ..open(n)
    };
    // All runs on the same shard.
    let number = |n: u8| n * SHARDS as u8;
    cluster.apply((1..=3).map(|n| (number(n), Some(closed(n, 50 + u64::from(n))))).collect());
    cluster.apply(vec![(number(9), Some(open(9)))]);
    let query = Query::everything();
    let mut found = Vec::new();
    let mut part = |cluster: &Cluster, from: SearchPosition, reads| {
        list_part(search(&cluster.shards[0], &query), (from, reads), 2, &mut found).unwrap()
    };
    let next = part(&cluster, SearchPosition::default(), 1).unwrap();
    cluster.apply(vec![(number(9), Some(closed(9, 99)))]);
    assert_eq!(part(&cluster, next, usize::MAX), None);
    let page = page_of(found, 2, query.order());
    let ids: Vec<_> = page.records.iter().map(|r| r.run_id.0.as_u128()).collect();
    assert_eq!(ids, [9, 3]);
    assert!(page.next.is_some(), "two are left");
}

/// With memos of a megabyte, a page has as many runs as clients accept in one message. The next page continues
/// there.
#[test]
fn large_records_are_split_over_more_pages() {
    let mut cluster = Cluster { runs: BTreeMap::new(), shards: Default::default() };
    let run = |n: u8| Record { memo: Some(vec![0; 1 << 20].into()), ..open(n) };
    cluster.apply((0..20).map(|n| (n, Some(run(n)))).collect());
    let query = Query::everything();
    let (mut after, mut found, mut pages) = (None, Vec::new(), 0);
    loop {
        let page = |t: &Table| list(search(t, &query), after.as_ref(), 1_000).unwrap();
        let page = merge_pages(cluster.shards.iter().map(page).collect(), 1_000, query.order());
        assert!((1..=3).contains(&page.records.len()), "{}", page.records.len());
        found.extend(page.records.into_iter().map(|r| r.run_id.0.as_u128()));
        pages += 1;
        let Some(next) = page.next else { break };
        after = Some(next);
    }
    assert_eq!(found, (0..20).rev().collect::<Vec<_>>());
    assert!(pages < 20, "{pages}");
}
