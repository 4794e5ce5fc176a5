//! Golden files of the list index and of page tokens, in the form of every release.

#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use everspan_types::{
    NamespaceId, Result, RunId, Time,
    golden::{MessageSamples, RecordKind, Rows as GoldenRows},
};
use everspan_visibility::{
    AttributeType, CountGroup, Counts, ListPage, PageToken, Query, Record, Search, Value,
    extra_rows, list, rows, value_rows,
};
use uuid::Uuid;

use crate::table::{self, EXTRA, PREFIX, Table, VALUES};

const NAMESPACE: NamespaceId = NamespaceId(Uuid::from_u128(1));

fn record(run: u128, close_time: Option<Time>) -> Record {
    let attributes = [
        ("Bool", Value::Bool(true)),
        ("Datetime", Value::Datetime(-5)),
        ("Double", Value::Double(0.5)),
        ("Int", Value::Int(-7)),
        ("Keyword", Value::Keyword("red".into())),
        ("List", Value::KeywordList(vec!["b".into(), "a".into()])),
        ("Text", Value::Text("some words".into())),
    ];
    Record {
        namespace: NAMESPACE,
        workflow_id: "order".into(),
        run_id: RunId(Uuid::from_u128(run)),
        first_run_id: RunId(Uuid::from_u128(3)),
        workflow_type: "Order".into(),
        task_queue: "orders".into(),
        status: if close_time.is_some() { 2 } else { 1 },
        start_time: Time::from_millis(1_000),
        execution_time: Time::from_millis(2_000),
        close_time,
        history_length: 11,
        history_size_bytes: 1_234,
        state_transition_count: 7,
        parent_workflow_id: Some("parent".into()),
        parent_run_id: Some("parent-run".into()),
        root_workflow_id: Some("root".into()),
        root_run_id: Some("root-run".into()),
        memo: Some(Bytes::from_static(b"memo")),
        search_attributes: attributes.map(|(name, value)| (name.to_owned(), value)).into(),
    }
}

fn table(rows: &GoldenRows) -> Table {
    let rows = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
    Table { rows, ..Table::default() }
}

fn all(table: &Table, limit: usize) -> Result<everspan_visibility::ListPage> {
    let query = Query::parse("", &|_| None)?;
    list(search(table, &query), None, limit)
}

fn search<'a>(rows: &'a Table, query: &'a Query) -> Search<'a> {
    Search { namespace: NAMESPACE, ..table::search(rows, query) }
}

/// The rows have no version of their own. The first one is a record.
#[test]
fn golden_parent_root_and_start_time_index_encoding_is_unchanged() {
    let sample = vec![record(2, Some(Time::from_millis(3_000_000)))];
    let all = rows(PREFIX, &sample[0]).into_iter().take(1).chain(extra_rows(EXTRA, &sample[0]));
    let rows: GoldenRows = all.map(|(k, v)| (k.to_vec(), v.to_vec())).collect();
    let kind = RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "list-extra-index",
        version: rows[0].1[0],
    };
    let filter =
        "ParentRunId = 'parent-run' AND RootWorkflowId = 'root' AND StartTime < 9000000000";
    kind.check(&sample, &rows, |rows| {
        let query = Query::parse(filter, &|_| None)?;
        list(search(&table(rows), &query), None, 10).map(|page| page.records)
    });
}

#[test]
fn golden_attribute_value_index_encoding_is_unchanged() {
    let sample = vec![record(2, None)];
    let all = rows(PREFIX, &sample[0]).into_iter().take(1).chain(value_rows(VALUES, &sample[0]));
    let rows: GoldenRows = all.map(|(k, v)| (k.to_vec(), v.to_vec())).collect();
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "list-value-index");
    let filter = "TaskQueue = 'orders' AND `Int` = -7 AND `Double` > 0 AND `Datetime` < 0";
    RecordKind { manifest_dir, name, version: rows[0].1[0] }.check(&sample, &rows, |rows| {
        let query = Query::parse(filter, &AttributeType::from_name)?;
        list(search(&table(rows), &query), None, 10).map(|page| page.records)
    });
}

/// The answers of shards on other nodes.
#[test]
fn golden_list_response_encoding_is_unchanged() {
    let records = vec![record(1, None), record(2, Some(Time::from_millis(3_000)))];
    MessageSamples::default()
        .and([Ok::<_, everspan_types::Error>(ListPage { records, next: None })])
        .check(env!("CARGO_MANIFEST_DIR"), "list-answers");
}

#[test]
fn golden_visibility_record_encoding_is_unchanged() {
    let sample = vec![record(1, None), record(2, Some(Time::from_millis(3_000)))];
    let rows: GoldenRows = sample
        .iter()
        .flat_map(|r| rows(PREFIX, r))
        .map(|(k, v)| (k.to_vec(), v.to_vec()))
        .collect();
    let kind = RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "list-rows",
        version: rows[0].1[0],
    };
    kind.check(&sample, &rows, |rows| all(&table(rows), 10).map(|page| page.records));
}

#[test]
fn golden_page_token_encoding_is_unchanged() {
    let records = [record(1, None), record(2, Some(Time::from_millis(3_000)))];
    let all_rows: GoldenRows = records
        .iter()
        .flat_map(|r| rows(PREFIX, r))
        .map(|(k, v)| (k.to_vec(), v.to_vec()))
        .collect();
    let cursor = all(&table(&all_rows), 1).unwrap().next.unwrap();
    let sample = PageToken { query: 77, cursor, now: None };
    let rows = vec![(Vec::new(), sample.to_bytes().to_vec())];
    let kind = RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "page-token",
        version: rows[0].1[0],
    };
    kind.check(&sample, &rows, |rows| PageToken::from_bytes(&rows[0].1));

    let sample = PageToken { now: Some(Time::from_millis(4_000)), ..sample };
    let rows = vec![(Vec::new(), sample.to_bytes().to_vec())];
    let kind = RecordKind { name: "page-token-with-time", version: rows[0].1[0], ..kind };
    kind.check(&sample, &rows, |rows| PageToken::from_bytes(&rows[0].1));
}

/// The query and the reply of a count by keywords.
#[test]
fn golden_grouped_count_encoding_is_unchanged() {
    let groups = [
        CountGroup::Status(1),
        CountGroup::Division(None),
        CountGroup::Keyword("a".into()),
        CountGroup::Rest("b".into()),
    ];
    MessageSamples::default()
        .and([Query::parse_count("GROUP BY WorkflowType", &|_| None, Time::ZERO).unwrap()])
        .and([groups.into_iter().map(Some).zip(1..).collect::<Counts>()])
        .check(env!("CARGO_MANIFEST_DIR"), "grouped-counts");
}
