//! Compares queries on the index with filtering and sorting all records.
#![allow(clippy::unwrap_used)]

use crate::table;

use std::collections::BTreeSet;

use everspan_types::{NamespaceId, RunId, Time};
use everspan_visibility::{
    AttributeType, CountCursor, CountGroup, Counts, Query, Record, Search, Value, count,
    count_part, extra_rows, lagging_pages, list, list_part, merge_counts, merge_pages, page_of,
    page_until, rows, value_rows,
};
use proptest::{
    prelude::*,
    sample::select,
    test_runner::{Config, RngSeed},
};
use table::{EXTRA, NAMESPACE, PREFIX, Table, VALUES, search};
use uuid::Uuid;

pub(crate) fn custom(name: &str) -> Option<AttributeType> {
    AttributeType::from_name(name.strip_prefix("My")?)
}

pub(crate) fn parse(text: &str) -> Query {
    Query::parse(text, &custom).unwrap_or_else(|e| panic!("{text}: {e}"))
}

/// Sorts all records in the order of lists.
pub(crate) fn naive(records: &[Record], query: &Query) -> Vec<Record> {
    let micros = |t: Time| t.as_nanos() / 1000;
    let mut all: Vec<_> =
        records.iter().filter(|r| r.namespace == NAMESPACE && query.matches(r)).cloned().collect();
    all.sort_by(|a, b| {
        let close = |r: &Record| r.close_time.map_or(u64::MAX, micros);
        close(b)
            .cmp(&close(a))
            .then(micros(b.start_time).cmp(&micros(a.start_time)))
            .then(a.run_id.to_string().cmp(&b.run_id.to_string()))
    });
    all
}

const IDS: &[&str] = &["a", "ab", "abc", "b", "a\0b", "é", ""];
const TIMES: std::ops::Range<u64> = 0..12;

fn time(n: u64) -> Time {
    // Some times differ by less than a microsecond.
    Time::from_nanos(1_000_000_000 + n * 400)
}

fn value() -> impl Strategy<Value = (String, Value)> {
    prop_oneof![
        select(IDS).prop_map(|s| ("MyKeyword".into(), Value::Keyword(s.into()))),
        select(IDS).prop_map(|s| ("BuildIds".into(), Value::KeywordList(vec![s.into()]))),
        prop::collection::vec(select(IDS), 1..4).prop_map(|all| (
            "MyKeywordList".into(),
            Value::KeywordList(all.into_iter().map(Into::into).collect())
        )),
        select(vec!["a b", "B c", "a-c"]).prop_map(|s| ("MyText".into(), Value::Text(s.into()))),
        (-2i64..3).prop_map(|n| ("MyInt".into(), Value::Int(n))),
        (-2i32..3).prop_map(|n| ("MyDouble".into(), Value::Double(f64::from(n) / 2.0))),
        any::<bool>().prop_map(|b| ("MyBool".into(), Value::Bool(b))),
        TIMES.prop_map(|n| ("MyDatetime".into(), Value::Datetime(time(n).as_nanos().into()))),
        // The value has another type than the attribute has now.
        (-2i64..3).prop_map(|n| ("MyKeyword".into(), Value::Int(n))),
        select(vec!["x", "y"])
            .prop_map(|s| ("TemporalNamespaceDivision".into(), Value::Keyword(s.into()))),
    ]
}

fn run_id(n: u8) -> String {
    Uuid::from_u128(u128::from(n)).to_string()
}

fn record() -> impl Strategy<Value = Record> {
    (
        (any::<u8>(), 0u8..20, select(IDS), select(IDS), select(IDS)),
        (1i32..=8, TIMES, TIMES, TIMES, 0i64..4),
        prop::collection::btree_map("[ab]", Just(()), 0..1),
        prop::collection::vec(value(), 0..4),
        prop::option::of((select(IDS), select(IDS), 0u8..4, 0u8..4)),
    )
        .prop_map(
            |((run, other, id, kind, queue), (status, start, delay, close, n), _, sa, up)| {
                let is_open = status == 1 || status == 8;
                Record {
                    namespace: if other == 0 { NamespaceId(Uuid::nil()) } else { NAMESPACE },
                    workflow_id: id.into(),
                    run_id: RunId(Uuid::from_u128(u128::from(run))),
                    workflow_type: kind.into(),
                    task_queue: queue.into(),
                    status,
                    start_time: time(start),
                    execution_time: time(start + delay / 3),
                    close_time: (!is_open).then(|| time(start + close)),
                    history_length: n,
                    history_size_bytes: n * 10,
                    state_transition_count: n,
                    parent_workflow_id: up.map(|(parent, ..)| parent.into()),
                    root_workflow_id: up.map(|(_, root, ..)| root.into()),
                    parent_run_id: up.map(|(_, _, parent, _)| run_id(parent)),
                    root_run_id: up.map(|(.., root)| run_id(root)),
                    search_attributes: sa.into_iter().collect(),
                    ..Record::default()
                }
            },
        )
}

pub(crate) fn records(max: usize) -> impl Strategy<Value = Vec<Record>> {
    prop::collection::vec(record(), 0..max).prop_map(|mut all| {
        let mut seen = BTreeSet::new();
        all.retain(|r| seen.insert(r.run_id));
        all
    })
}

fn quoted_id() -> impl Strategy<Value = String> {
    select(IDS).prop_map(|s| format!("'{}'", s.replace('\0', "\\0")))
}

fn test() -> impl Strategy<Value = String> {
    let order = || select(vec!["=", "!=", "<", "<=", ">", ">="]);
    let is_in = || select(vec!["IN", "NOT IN"]);
    let between = || select(vec!["BETWEEN", "NOT BETWEEN"]);
    let keyword = || {
        select(vec![
            "WorkflowId",
            "WorkflowType",
            "MyKeyword",
            "TaskQueue",
            "ParentWorkflowId",
            "RootWorkflowId",
        ])
    };
    let at = || TIMES.prop_map(|n| time(n).as_nanos());
    let times = || select(vec!["StartTime", "CloseTime", "ExecutionTime", "MyDatetime"]);
    let numbers = || select(vec!["HistoryLength", "StateTransitionCount", "MyInt", "MyDouble"]);
    let number = || select(vec!["-1", "0", "1", "2", "0.5", "-1.5", "30"]);
    let status = || {
        select(vec!["Running", "Completed", "Failed", "Canceled", "Terminated", "Paused"])
            .prop_map(|s| format!("'{s}'"))
    };
    let list = |item: BoxedStrategy<String>| {
        prop::collection::vec(item, 1..4).prop_map(|all| format!("({})", all.join(", ")))
    };
    prop_oneof![
        4 => (keyword(), order(), quoted_id()).prop_map(|(f, o, v)| format!("{f} {o} {v}")),
        3 => (keyword(), is_in(), list(quoted_id().boxed())).prop_map(|(f, o, v)| format!("{f} {o} {v}")),
        3 => (keyword(), select(vec!["STARTS_WITH", "NOT STARTS_WITH"]), quoted_id())
            .prop_map(|(f, o, v)| format!("{f} {o} {v}")),
        1 => (keyword(), between(), quoted_id(), quoted_id()).prop_map(|(f, o, a, b)| format!("{f} {o} {a} AND {b}")),
        2 => (select(vec!["MyKeywordList", "BuildIds"]), is_in(), list(quoted_id().boxed()))
            .prop_map(|(f, o, v)| format!("{f} {o} {v}")),
        2 => (select(vec!["=", "!="]), quoted_id()).prop_map(|(o, v)| format!("MyKeywordList {o} {v}")),
        1 => (select(vec!["=", "!="]), select(vec!["'a'", "'c d'", "'B c'"]))
            .prop_map(|(o, v)| format!("MyText {o} {v}")),
        4 => (order(), status()).prop_map(|(o, v)| format!("ExecutionStatus {o} {v}")),
        2 => (is_in(), list(status().boxed())).prop_map(|(o, v)| format!("ExecutionStatus {o} {v}")),
        4 => (times(), order(), at()).prop_map(|(f, o, v)| format!("{f} {o} {v}")),
        2 => (times(), between(), at(), at()).prop_map(|(f, o, a, b)| format!("{f} {o} {a} AND {b}")),
        1 => (times(), is_in(), at(), at()).prop_map(|(f, o, a, b)| format!("{f} {o} ({a}, {b})")),
        2 => (numbers(), order(), number()).prop_map(|(f, o, v)| format!("{f} {o} {v}")),
        1 => (order(), 0u32..5000).prop_map(|(o, v)| format!("ExecutionDuration {o} {v}")),
        1 => (order(), any::<bool>()).prop_map(|(o, v)| format!("MyBool {o} {v}")),
        2 => (select(vec!["ParentRunId", "RootRunId"]), select(vec!["=", "!=", "STARTS_WITH"]), 0u8..9)
            .prop_map(|(f, o, v)| format!("{f} {o} '{}'", run_id(v))),
        1 => (order(), any::<u8>()).prop_map(|(o, v)| {
            format!("RunId {o} '{}'", Uuid::from_u128(u128::from(v)))
        }),
        2 => (select(vec!["CloseTime", "MyKeyword", "MyKeywordList", "MyInt", "WorkflowId", "StartTime",
            "HistoryLength", "TemporalNamespaceDivision"]), select(vec!["IS NULL", "IS NOT NULL"]))
            .prop_map(|(f, o)| format!("{f} {o}")),
    ]
}

pub(crate) fn filter() -> impl Strategy<Value = String> {
    let some = test().prop_recursive(3, 12, 3, |inner| {
        prop_oneof![
            (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("{a} AND {b}")),
            (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("({a} OR {b})")),
            (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("{a} OR {b}")),
            inner.clone().prop_map(|a| format!("NOT ({a})")),
        ]
    });
    prop_oneof![1 => Just(String::new()), 15 => some]
}

/// Microseconds of any order of magnitude.
pub(crate) fn micros() -> impl Strategy<Value = u64> {
    (any::<u64>(), 12u32..64).prop_map(|(bits, shift)| bits >> shift)
}

pub(crate) fn config(cases: u32) -> Config {
    Config { cases, failure_persistence: None, rng_seed: RngSeed::Fixed(11), ..Config::default() }
}

proptest! {
    #![proptest_config(config(3000))]

    #[test]
    fn indexed_lists_and_counts_match_full_scan(
        records in records(60),
        filter in filter(),
        sizes in prop::collection::vec(1usize..9, 1..4),
    ) {
        let query = parse(&filter);
        let table = Table::of(&records);
        let expected = naive(&records, &query);
        prop_assert_eq!(&table.pages(&query, &sizes), &expected, "{}", filter);

        // A shard that has no derived indexes yet.
        let plain = Search { extra_prefix: None, value_prefix: None, ..search(&table, &query) };
        prop_assert_eq!(&list(plain, None, 99).unwrap().records, &expected, "{}", filter);

        let counts = count(search(&table, &query)).unwrap();
        prop_assert_eq!(&count(plain).unwrap(), &counts, "{}", filter);
        prop_assert_eq!(counts.values().sum::<i64>(), expected.len() as i64, "{}", filter);
        let grouped = parse(&format!("{filter} GROUP BY ExecutionStatus"));
        let mut by_status = Counts::new();
        for r in &expected {
            *by_status.entry(Some(CountGroup::Status(r.status))).or_default() += 1;
        }
        prop_assert_eq!(count(search(&table, &grouped)).unwrap(), by_status);
    }

    #[test]
    fn condition_and_its_negation_never_both_match(record in record(), test in test()) {
        // A test and its negation never both hold. Both fail only if a value is missing.
        let (yes, no) = (parse(&test), parse(&format!("NOT {test}")));
        prop_assert!(!(yes.matches(&record) && no.matches(&record)));
    }

    #[test]
    fn record_updates_leave_only_index_rows_of_final_state(states in prop::collection::vec(
        prop::option::of(record()), 1..6,
    )) {
        let mut table = Table::default();
        let mut last: Option<Record> = None;
        for state in states {
            table.change(last.as_ref(), state.as_ref());
            last = state;
        }
        let all = |r| [rows(PREFIX, r), extra_rows(EXTRA, r), value_rows(VALUES, r)].concat();
        let expected = last.iter().flat_map(all).collect();
        prop_assert_eq!(table.rows, expected);
    }

    #[test]
    fn lists_and_counts_merged_from_shards_match_full_scan(
        records in records(60),
        filter in filter(),
        limit in 1usize..9,
        shards in 1usize..4,
    ) {
        let query = parse(&filter);
        let mut parts = vec![Vec::new(); shards];
        for r in &records {
            parts[r.run_id.0.as_bytes()[15] as usize % shards].push(r.clone());
        }
        let tables: Vec<_> = parts.iter().map(|p| Table::of(p)).collect();
        let mut all = Vec::new();
        let mut after = None;
        loop {
            let page = |t: &Table| {
                list(search(t, &query), after.as_ref(), limit).unwrap()
            };
            let merged = merge_pages(tables.iter().map(page).collect(), limit, query.order());
            prop_assert!(merged.records.len() == limit || merged.next.is_none());
            all.extend(merged.records);
            let Some(next) = merged.next else { break };
            after = Some(next);
        }
        let expected = naive(&records, &query);
        prop_assert_eq!(all, expected.clone());
        let counts = tables.iter().map(|t| count(search(t, &query)).unwrap());
        let sum = merge_counts(counts.collect());
        prop_assert_eq!(sum.values().sum::<i64>(), expected.len() as i64);
    }

    /// Shards end their searches early, each after its own number of records.
    #[test]
    fn page_is_empty_only_at_end_of_list_even_if_shards_stop_early(
        records in records(60),
        filter in filter(),
        limit in 1usize..9,
        reads in prop::collection::vec(1usize..9, 1..4),
    ) {
        let query = parse(&filter);
        let tables: Vec<_> = records.chunks(60 / reads.len()).map(Table::of).collect();
        let request = |shard: usize, after: Option<_>| {
            let (search, mut found) = (search(&tables[shard], &query), Vec::new());
            match list_part(search, (after.into(), reads[shard]), limit, &mut found).unwrap() {
                Some(position) => page_until(found, limit, query.order(), &position),
                None => page_of(found, limit, query.order()),
            }
        };
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let mut pages: Vec<_> = (0..tables.len()).map(|shard| request(shard, after)).collect();
            while let Some(shard) = lagging_pages(&pages, query.order()).pop() {
                pages[shard] = request(shard, pages[shard].next);
            }
            let page = merge_pages(pages, limit, query.order());
            prop_assert!(!page.records.is_empty() || page.next.is_none(), "{}", filter);
            all.extend(page.records);
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        prop_assert_eq!(all, naive(&records, &query), "{}", filter);
    }

    /// Runs last from no time to centuries. A count may begin before the extra index is complete.
    #[test]
    fn start_time_filter_finds_runs_of_any_duration(
        runs in prop::collection::vec((micros(), prop::option::of(micros()), 2i32..5), 1..30),
        ends in any::<[prop::sample::Index; 2]>(),
        status in select(vec!["", "AND ExecutionStatus != 'Failed'", "AND TaskQueue = ''"]),
        parts_without in 0usize..3,
    ) {
        let at = |micros: u64| Time::from_nanos(micros * 1_000);
        let record = |(n, (start, duration, status)): (u128, (u64, Option<u64>, i32))| Record {
            namespace: NAMESPACE,
            run_id: RunId(Uuid::from_u128(n)),
            status: if duration.is_some() { status } else { 1 },
            start_time: at(start),
            close_time: duration.map(|duration| at(start + duration)),
            ..Record::default()
        };
        let records: Vec<_> = (0..).zip(runs).map(record).collect();
        let [from, to] = ends.map(|end| end.get(&records).start_time.as_nanos());
        let table = Table::of(&records);
        for span in [format!("BETWEEN {from} AND {to}"), format!("< {to}"), format!(">= {from}")] {
            let query = parse(&format!("StartTime {span} {status}"));
            let expected = naive(&records, &query);
            prop_assert_eq!(&table.pages(&query, &[4]), &expected);
            let (mut counts, mut from) = (Counts::new(), CountCursor::default());
            for part in 0.. {
                let extra_prefix = (part >= parts_without).then_some(EXTRA);
                let search = Search { extra_prefix, ..search(&table, &query) };
                let Some(next) = count_part(search, (from, 3), &mut counts).unwrap() else { break };
                from = next;
            }
            prop_assert_eq!(counts.values().sum::<i64>(), expected.len() as i64);
        }
    }

    /// Runs that do not change must be listed exactly once while others close between pages.
    #[test]
    fn unchanged_runs_are_listed_once_while_others_close(
        records in records(60),
        closing in prop::collection::vec((any::<prop::sample::Index>(), TIMES), 1..20),
        size in 1usize..5,
    ) {
        let query = parse("");
        let mut records = records;
        records.retain(|r| r.namespace == NAMESPACE);
        let mut table = Table::of(&records);
        let mut moved = BTreeSet::new();
        let mut seen = Vec::new();
        let mut after = None;
        let mut closing = closing.into_iter();
        loop {
            let page = list(search(&table, &query), after.as_ref(), size).unwrap();
            seen.extend(page.records.iter().map(|r| r.run_id));
            if let Some((index, at)) = closing.next()
                && !records.is_empty()
            {
                let at_index = index.index(records.len());
                let old = records[at_index].clone();
                if old.close_time.is_none() {
                    let new = Record { status: 2, close_time: Some(time(at + 12)), ..old.clone() };
                    table.change(Some(&old), Some(&new));
                    moved.insert(old.run_id);
                    records[at_index] = new;
                }
            }
            let Some(next) = page.next else { break };
            after = Some(next);
        }
        for r in naive(&records, &query).iter().filter(|r| !moved.contains(&r.run_id)) {
            prop_assert_eq!(seen.iter().filter(|id| **id == r.run_id).count(), 1);
        }
    }
}
