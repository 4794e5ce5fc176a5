//! Compares totals with counts of all records.
#![allow(clippy::unwrap_used)]

#[allow(dead_code, reason = "other tests list pages")]
use crate::table;

use std::collections::BTreeMap;

use everspan_types::{NamespaceId, RunId, Time};
use everspan_visibility::{
    Counts, Query, Record, RecordTotals, Search, Value, count, count_from_totals, record_key,
    records_after,
};
use proptest::{
    prelude::*,
    sample::select,
    test_runner::{Config, RngSeed},
};
use table::{NAMESPACE, PREFIX, Table, search};
use uuid::Uuid;

const QUERIES: &[&str] = &[
    "",
    "GROUP BY ExecutionStatus",
    "ExecutionStatus = 'Running'",
    "ExecutionStatus != 'Running' GROUP BY ExecutionStatus",
    "WorkflowType = 'a'",
    "WorkflowType STARTS_WITH 'a' AND ExecutionStatus IN ('Completed', 'Paused')",
    "WorkflowType != 'a' OR ExecutionStatus = 'Failed'",
    "TemporalNamespaceDivision = 'x' AND WorkflowType = 'b'",
    "TemporalNamespaceDivision IS NULL GROUP BY ExecutionStatus",
    "GROUP BY TemporalNamespaceDivision",
];

fn record() -> impl Strategy<Value = Record> {
    let times = (0u64..9, 0u64..9);
    (
        select(vec!["a", "ab", "b"]),
        1i32..=8,
        times,
        prop::option::weighted(0.2, select(vec!["", "x", "xa", "y"])),
    )
        .prop_map(|(kind, status, (start, more), division)| {
            let is_open = status == 1 || status == 8;
            let division = division.map(|name| Value::Keyword(name.into()));
            Record {
                namespace: NAMESPACE,
                workflow_type: kind.into(),
                status,
                start_time: Time::from_millis(start),
                close_time: (!is_open).then(|| Time::from_millis(start + more)),
                search_attributes: division
                    .map(|value| ("TemporalNamespaceDivision".to_owned(), value))
                    .into_iter()
                    .collect(),
                ..Record::default()
            }
        })
}

const TOTALS: &[u8] = b"l";

/// A table with these records and their totals.
fn table_of(records: &[Record]) -> Table {
    let mut totals: BTreeMap<Vec<u8>, RecordTotals> = BTreeMap::new();
    for record in records {
        totals.entry(RecordTotals::key(TOTALS, record)).or_default().add(record.status, 1);
    }
    let mut table = Table::of(records);
    table.rows.extend(totals.into_iter().map(|(key, total)| (key.into(), total.to_row().unwrap())));
    table
}

fn counts_from_totals(table: &Table, text: &str) -> Option<Counts> {
    let query = Query::parse(text, &|_| None).unwrap();
    count_from_totals(Search { prefix: TOTALS, ..search(table, &query) }).unwrap()
}

/// Records of different runs, some in the namespaces before and after the one that is counted.
fn records() -> impl Strategy<Value = Vec<Record>> {
    let namespaces = vec![0, NAMESPACE.0.as_u128(), NAMESPACE.0.as_u128(), u128::MAX];
    prop::collection::vec((record(), select(namespaces)), 0..40).prop_map(|records| {
        let placed = |(n, (record, namespace))| Record {
            run_id: RunId(Uuid::from_u128(n)),
            namespace: NamespaceId(Uuid::from_u128(namespace)),
            ..record
        };
        (0..).zip(records).map(placed).collect()
    })
}

proptest! {
    #![proptest_config(Config {
        cases: 1000,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(5),
        ..Config::default()
    })]

    #[test]
    fn precomputed_counts_match_counting_the_records(records in records()) {
        let table = table_of(&records);
        for text in QUERIES {
            let query = Query::parse(text, &|_| None).unwrap();
            let counted = count(search(&table, &query)).unwrap();
            prop_assert_eq!(counts_from_totals(&table, text), Some(counted), "{}", text);
        }
    }

    #[test]
    fn batched_record_scan_returns_each_record_once(mut records in records(), limit in 1usize..9) {
        let table = table_of(&records);
        let (mut found, mut after) = (Vec::new(), Vec::new());
        loop {
            let step = records_after(&table, PREFIX, &after, limit).unwrap();
            found.extend_from_slice(&step);
            match step.last() {
                Some(last) if step.len() == limit => after = record_key(PREFIX, last),
                _ => break,
            }
        }
        records.sort_by_key(|record| record_key(PREFIX, record));
        prop_assert_eq!(found, records);
    }
}

#[test]
fn precomputed_count_that_drops_to_zero_is_not_stored() {
    let mut total = RecordTotals::default();
    total.add(1, 1);
    assert!(total.to_row().is_some());
    total.add(1, -1);
    assert_eq!(total.to_row(), None);
}

#[test]
fn filters_on_workflow_id_or_start_time_cannot_use_precomputed_counts() {
    let table = Table::default();
    assert_eq!(counts_from_totals(&table, ""), Some(Counts::new()));
    for text in
        ["WorkflowId = 'a'", "ExecutionStatus = 'Running' AND StartTime > '2020-01-01T00:00:00Z'"]
    {
        assert_eq!(counts_from_totals(&table, text), None, "{text}");
    }
}

/// Totals of runs that each have a type of their own would hold up the shard for as long as all records.
#[test]
fn count_query_ignores_precomputed_counts_when_there_are_too_many() {
    let record = |n: u32| Record {
        namespace: NAMESPACE,
        run_id: RunId(Uuid::from_u128(n.into())),
        workflow_type: n.to_string(),
        status: 1,
        ..Record::default()
    };
    assert_eq!(
        counts_from_totals(&table_of(&(0..10_001).map(record).collect::<Vec<_>>()), ""),
        None
    );
}
