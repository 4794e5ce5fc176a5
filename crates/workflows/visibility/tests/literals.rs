//! A filter on a value must find exactly the runs with that value, whatever characters it contains.
#![allow(clippy::unwrap_used)]

use crate::table;

use everspan_proto::worker::WorkerHeartbeat;
use everspan_types::{RunId, Time};
use everspan_visibility::{
    AttributeType, Query, Record, Value, WorkerQuery, count, system_attributes,
};
use proptest::{
    prelude::*,
    sample::select,
    test_runner::{Config, RngSeed},
};
use table::{NAMESPACE, Table, search};
use uuid::Uuid;

/// Parts of values that have a special meaning somewhere between the filter's text and the index.
const PIECES: &[&str] = &[
    "a",
    "b",
    "order",
    "'",
    "''",
    "\"",
    "`",
    "\\",
    "\\n",
    "\n",
    "\t",
    "\r",
    "\0",
    "\u{1a}",
    " ",
    "%",
    "_",
    "*",
    "?",
    ";",
    "--",
    "#",
    "/*",
    "*/",
    "(",
    ")",
    ",",
    "=",
    ":a",
    "@",
    "AND",
    "NULL",
    "0",
    "ü",
    "ß",
    "İ",
    "e\u{301}",
    "é",
    "\u{a0}",
    "\u{200b}",
    "\u{feff}",
    "\u{202e}",
    "日本",
    "😀",
    "\u{10ffff}",
];

fn value() -> impl Strategy<Value = String> {
    prop::collection::vec(select(PIECES), 0..5).prop_map(|pieces| pieces.concat())
}

/// Values, and similar ones that would match if a part were lost, added or confused.
fn values() -> impl Strategy<Value = Vec<String>> {
    prop::collection::vec(value(), 1..4).prop_map(|chosen| {
        let near = |v: &String| {
            [
                v.clone(),
                format!("{v}'"),
                format!("'{v}'"),
                format!("{v} "),
                v.trim().to_owned(),
                v.trim_matches('\'').to_owned(),
                v.replace("''", "'"),
                v.replace('\\', ""),
                v.to_lowercase(),
                v.to_uppercase(),
            ]
        };
        let mut all: Vec<String> = chosen.iter().flat_map(near).collect();
        all.sort_unstable();
        all.dedup();
        all
    })
}

/// The forms of a value in a filter.
fn literals(value: &str) -> [String; 4] {
    let escaped = value.replace('\\', "\\\\");
    [
        format!("'{}'", escaped.replace('\'', "''")),
        format!("'{}'", escaped.replace('\'', "\\'").replace('\0', "\\0").replace('\n', "\\n")),
        format!("\"{}\"", escaped.replace('"', "\"\"")),
        format!("\"{}\"", escaped.replace('"', "\\\"").replace('\t', "\\t")),
    ]
}

fn custom(name: &str) -> Option<AttributeType> {
    AttributeType::from_name(name.strip_prefix("My")?)
}

/// All attributes that are compared as a whole, except those that accept only certain texts.
fn keywords() -> impl Iterator<Item = (&'static str, AttributeType)> {
    use AttributeType::{Keyword, KeywordList};
    let own = system_attributes().filter(|(name, kind)| {
        matches!(kind, Keyword | KeywordList) && !["RunId", "ExecutionStatus"].contains(name)
    });
    own.chain([("MyKeyword", Keyword), ("MyKeywordList", KeywordList)])
}

/// A run whose field has this value.
fn record(field: &str, kind: AttributeType, value: &str, number: usize) -> Record {
    let text = || value.to_owned();
    let mut record = Record {
        namespace: NAMESPACE,
        run_id: RunId(Uuid::from_u128(number as u128)),
        status: 1,
        start_time: Time::from_millis(1),
        ..Record::default()
    };
    match field {
        "WorkflowId" => record.workflow_id = text(),
        "WorkflowType" => record.workflow_type = text(),
        "TaskQueue" => record.task_queue = text(),
        "ParentWorkflowId" => record.parent_workflow_id = Some(text()),
        "ParentRunId" => record.parent_run_id = Some(text()),
        "RootWorkflowId" => record.root_workflow_id = Some(text()),
        "RootRunId" => record.root_run_id = Some(text()),
        name => {
            let value = match kind {
                AttributeType::KeywordList => Value::KeywordList(vec![text()]),
                _ => Value::Keyword(text()),
            };
            record.search_attributes = [(name.to_owned(), value)].into();
        }
    }
    record
}

fn config(cases: u32) -> Config {
    Config { cases, failure_persistence: None, rng_seed: RngSeed::Fixed(33), ..Config::default() }
}

proptest! {
    #![proptest_config(config(40))]

    #[test]
    fn keyword_filter_matches_exactly_its_value_despite_special_characters(values in values(), at in any::<prop::sample::Index>()) {
        let target = at.get(&values);
        for (field, kind) in keywords() {
            let records: Vec<Record> =
                values.iter().enumerate().map(|(n, v)| record(field, kind, v, n)).collect();
            let table = Table::of(&records);
            // Queries that do not name the division do not find runs in a division.
            let found = |filter: &str| -> Vec<&String> {
                let query = Query::parse(filter, &custom).unwrap_or_else(|e| panic!("{filter}: {e}"));
                let page = table.pages(&query, &[3]);
                let counted = count(search(&table, &query)).unwrap();
                assert_eq!(counted.values().sum::<i64>(), page.len() as i64, "{filter}");
                let mut found: Vec<usize> =
                    page.iter().map(|r| r.run_id.0.as_u128() as usize).collect();
                found.sort_unstable();
                found.into_iter().map(|n| &values[n]).collect()
            };
            let those = |is: &dyn Fn(&str) -> bool| -> Vec<&String> {
                values.iter().filter(|v| is(v)).collect()
            };
            for literal in literals(target) {
                let one = those(&|v| v == target);
                let others = those(&|v| v != target);
                prop_assert_eq!(found(&format!("{field} = {literal}")), one.clone(), "{} {}", field, literal);
                prop_assert_eq!(found(&format!("{field} != {literal}")), others.clone());
                prop_assert_eq!(found(&format!("{field} IN ({literal}, {literal})")), one.clone());
                prop_assert_eq!(found(&format!("{field} NOT IN ({literal})")), others.clone());
                prop_assert_eq!(found(&format!("NOT ({field} != {literal})")), one.clone());
                prop_assert_eq!(found(&format!("({field} = {literal}) OR {field} = {literal}")), one.clone());
                if kind == AttributeType::Keyword {
                    let begin = those(&|v| v.starts_with(target.as_str()));
                    prop_assert_eq!(found(&format!("{field} STARTS_WITH {literal}")), begin);
                    prop_assert_eq!(found(&format!("{field} BETWEEN {literal} AND {literal}")), one);
                    let after = those(&|v| v > target.as_str());
                    prop_assert_eq!(found(&format!("{field} > {literal}")), after);
                }
            }
        }
    }

    #[test]
    fn worker_filter_matches_exactly_its_value_despite_special_characters(values in values(), at in any::<prop::sample::Index>()) {
        let target = at.get(&values);
        // The Temporal server refuses empty texts.
        prop_assume!(!target.is_empty());
        let workers: Vec<WorkerHeartbeat> = values
            .iter()
            .map(|v| WorkerHeartbeat {
                task_queue: v.clone(),
                worker_identity: v.clone(),
                ..WorkerHeartbeat::default()
            })
            .collect();
        for literal in literals(target) {
            for field in ["TaskQueue", "WorkerIdentity"] {
                let query = WorkerQuery::parse(&format!("{field} = {literal}")).unwrap();
                let found = workers.iter().filter(|worker| query.matches(worker));
                let found: Vec<&String> = found.map(|worker| &worker.task_queue).collect();
                prop_assert_eq!(found, [target], "{}", literal);
            }
        }
    }
}

#[test]
fn hex_binary_and_overflowing_number_literals_are_rejected() {
    for refused in [
        // Hexadecimal digits and bits must not be read as decimal numbers.
        "HistoryLength = x'10'",
        "HistoryLength = b'10'",
        // Truncated to 32 bits, this would be Running.
        "ExecutionStatus = 4294967297",
    ] {
        assert!(Query::parse(refused, &custom).is_err(), "{refused}");
    }
}
