//! What chosen lists and counts return, and how many rows they read.

use everspan_proto::{
    common::WorkflowExecution,
    filter::{StartTimeFilter, StatusFilter, WorkflowExecutionFilter},
    workflowservice::{
        ListClosedWorkflowExecutionsRequest, ListOpenWorkflowExecutionsRequest,
        list_closed_workflow_executions_request::Filters as Closed,
        list_open_workflow_executions_request::Filters as Open,
    },
};
use everspan_types::{Error, RunId, Time};
use everspan_visibility::{
    ListPage, PageToken, Record, Value, closed_query, count, count_response, list, list_part,
    merge_pages, open_query,
};
use uuid::Uuid;

use crate::{
    planner::{naive, parse},
    table::{NAMESPACE, Table, search},
};

/// A thousand runs, of which ten are open.
fn many() -> Vec<Record> {
    let record = |n: u32| Record {
        namespace: NAMESPACE,
        workflow_id: format!("w{n}"),
        run_id: RunId(Uuid::from_u128(u128::from(n))),
        workflow_type: format!("t{}", n % 10),
        status: if n.is_multiple_of(100) { 1 } else { 2 },
        start_time: Time::from_millis(u64::from(n)),
        close_time: (!n.is_multiple_of(100)).then(|| Time::from_millis(u64::from(n + 1))),
        search_attributes: [("MyKeyword".to_owned(), Value::Keyword(format!("k{}", n % 50)))]
            .into(),
        ..Record::default()
    };
    (0..1000).map(record).collect()
}

#[test]
fn indexed_filters_read_few_rows_beyond_their_results() {
    let table = Table::of(&many());
    for (filter, results, reads_max) in [
        ("WorkflowId = 'w7'", 1, 2),
        ("WorkflowId IN ('w7', 'w8', 'nope')", 2, 4),
        ("WorkflowId = 'w7' OR WorkflowId = 'w8'", 2, 4),
        ("WorkflowId STARTS_WITH 'w99'", 11, 22),
        ("WorkflowId STARTS_WITH 'w99' AND MyKeyword = 'k41'", 1, 40),
        ("RunId = '00000000-0000-0000-0000-000000000007'", 1, 2),
        ("RunId = 'nonsense'", 0, 0),
        ("MyKeyword = 'k3'", 20, 40),
        ("ExecutionStatus = 'Running'", 10, 10),
        ("ExecutionStatus = 'Running' AND WorkflowType = 't0'", 10, 20),
        ("ExecutionStatus = 'Running' AND WorkflowType = 't1'", 0, 0),
        ("ExecutionStatus = 'Failed'", 0, 0),
        ("ExecutionStatus IN ('Running', 'Failed')", 10, 20),
        ("ExecutionStatus = 'Running' OR ExecutionStatus = 'Failed'", 10, 20),
        ("ExecutionStatus = 'Running' OR WorkflowId = 'w7'", 11, 22),
        ("CloseTime IS NULL", 10, 10),
        ("CloseTime > '1970-01-01T00:00:00.995Z'", 5, 6),
        ("StartTime >= '1970-01-01T00:00:00.995Z'", 5, 12),
        ("StartTime < '1970-01-01T00:00:00.1Z' AND ExecutionStatus = 'Running'", 1, 2),
        ("StartTime < '1960-01-01T00:00:00Z'", 0, 0),
    ] {
        table.reads.set(0);
        let found = table.pages(&parse(filter), &[100]);
        assert_eq!(found.len(), results, "{filter}");
        let reads = table.reads.get();
        assert!(reads <= reads_max, "{filter}: {reads} reads");
    }
    // A page reads little more than it returns, whatever the filter matches.
    for filter in ["", "ExecutionStatus = 'Completed'", "WorkflowType = 't3'", "MyKeyword != 'x'"] {
        table.reads.set(0);
        let page = list(search(&table, &parse(filter)), None, 10).unwrap();
        assert_eq!(page.records.len(), 10);
        assert!(table.reads.get() <= 30, "{filter}: {} reads", table.reads.get());
    }
}

fn with_attribute(n: u128, name: &str, value: Value) -> Record {
    let (run_id, search_attributes) =
        (RunId(Uuid::from_u128(n)), [(name.to_owned(), value)].into());
    Record { namespace: NAMESPACE, run_id, status: 1, search_attributes, ..Record::default() }
}

#[test]
fn filters_on_numbers_and_task_queues_need_no_full_scan() {
    let record = |n: u32| {
        let mut record = with_attribute(n.into(), "MyInt", Value::Int(n.into()));
        record.search_attributes.insert("MyDatetime".into(), Value::Datetime((n * 1_000).into()));
        Record { task_queue: format!("q{}", n / 2), ..record }
    };
    let table = Table::of(&(0..3_000).map(record).collect::<Vec<_>>());
    for (filter, results) in [
        ("MyInt = 7", 1),
        ("MyInt IN (7, 8, -1) OR TaskQueue = 'q9'", 4),
        ("MyInt >= 1500 AND MyInt < 1510", 10),
        ("MyInt BETWEEN 9 AND 3", 0),
        ("MyInt > 0", 2_999),
        ("MyDatetime = 7000", 1),
        ("MyDatetime < 7000", 7),
        ("TaskQueue = 'q7'", 2),
    ] {
        assert_eq!(table.pages(&parse(filter), &[3_000]).len(), results, "{filter}");
        let reads = table.reads.replace(0);
        assert!(reads <= 2 * results, "{filter}: {reads} reads");
    }
}

#[test]
fn number_index_finds_integers_that_floats_cannot_represent() {
    let near = [i64::MIN + 2, -(1 << 53), 0, 256, 1 << 53, i64::MAX - 1];
    let whole: Vec<i64> = near.into_iter().flat_map(|n| n - 1..=n + 1).collect();
    let floats = [-1e300, -0.5, -0.0, 5e-324, 1.0, 9_007_199_254_740_992.0, 1e19];
    let values = whole.iter().copied().map(Value::Int).chain(floats.map(Value::Double));
    let records: Vec<_> =
        (0..).zip(values).map(|(n, value)| with_attribute(n, "MyInt", value)).collect();
    let table = Table::of(&records);
    for constant in whole.iter().map(i64::to_string).chain(floats.map(|n| format!("{n:?}"))) {
        for comparison in ["=", "<", "<=", ">", ">="] {
            let query = parse(&format!("MyInt {comparison} {constant}"));
            assert_eq!(table.pages(&query, &[9]), naive(&records, &query), "{query:?}");
        }
    }
}

/// A run starts each minute, and lasts a millisecond, an hour, or until all end together. Every other run is a child
/// of the one before it.
#[test]
fn parent_root_and_start_time_filters_need_no_full_scan() {
    let minute = |n: u64| Time::from_millis(n * 60_000);
    let id = |n: u64| Uuid::from_u128(u128::from(n));
    let record = |n: u64| {
        let parent = (n % 2 == 1).then(|| n - 1);
        let closes = [Time::from_millis(n * 60_000 + 1), minute(n + 60), minute(6_001)];
        Record {
            namespace: NAMESPACE,
            workflow_id: format!("w{n}"),
            run_id: RunId(id(n)),
            status: 2,
            start_time: minute(n),
            close_time: Some(closes[n as usize % 3]),
            parent_workflow_id: parent.map(|n| format!("w{n}")),
            parent_run_id: parent.map(|n| id(n).to_string()),
            root_workflow_id: parent.map(|n| format!("w{n}")),
            root_run_id: parent.map(|n| id(n).to_string()),
            ..Record::default()
        }
    };
    let table = Table::of(&(0..6_000).map(record).collect::<Vec<_>>());
    let at = |n| minute(n).as_nanos();
    for (filter, results, reads_max) in [
        ("ParentWorkflowId = 'w8'".to_owned(), 1, 2),
        (format!("ParentRunId = '{}'", id(8)), 1, 2),
        ("RootWorkflowId = 'w8'".to_owned(), 2, 4),
        ("RootWorkflowId STARTS_WITH 'w599'".to_owned(), 10, 30),
        (format!("RootRunId IN ('{}', '{}')", id(8), id(9)), 2, 6),
        (format!("RootRunId = '{}' OR ParentWorkflowId = 'w2'", id(8)), 3, 6),
        // One read for each class of durations, and the other runs of a class that closed at the same time.
        (format!("StartTime < {}", at(10)), 10, 500),
        (format!("StartTime BETWEEN {} AND {}", at(3_000), at(3_009)), 10, 500),
        (format!("StartTime >= {}", at(5_990)), 10, 500),
    ] {
        let query = parse(&filter);
        assert_eq!(table.pages(&query, &[100]).len() as i64, results, "{filter}");
        let listed = table.reads.replace(0);
        assert_eq!(count(search(&table, &query)).unwrap()[&None], results, "{filter}");
        let counted = table.reads.replace(0);
        assert!(listed.max(counted) <= reads_max, "{filter}: {listed} and {counted} reads");
    }
}

#[test]
fn expensive_filter_reads_fewer_records_per_search_step() {
    let mut records = many();
    for record in &mut records {
        record.search_attributes.insert("MyText".into(), Value::Text("word ".repeat(400)));
    }
    let table = Table::of(&records);
    let parts = |filter: &str| {
        let (query, mut from) = (parse(filter), None.into());
        let mut part = || {
            list_part(search(&table, &query), (std::mem::take(&mut from), 500), 10, &mut Vec::new())
                .unwrap()
                .map(|next| from = next)
        };
        std::iter::from_fn(&mut part).count()
    };
    assert_eq!(parts("TaskQueue != ''"), 2);
    assert!(parts(&["MyText = 'none'"; 5].join(" OR ")) > 50);
}

#[test]
fn count_response_has_total_and_groups() {
    let mut records = many();
    records[3].search_attributes =
        [("TemporalNamespaceDivision".to_owned(), Value::Keyword("x".into()))].into();
    let table = Table::of(&records);
    let response = |filter: &str| count_response(count(search(&table, &parse(filter))).unwrap());
    let all = response("");
    assert_eq!((all.count, all.groups.len()), (999, 0));
    let shown = |filter: &str| -> Vec<(String, i64)> {
        let groups = response(filter).groups.into_iter();
        let data = |p: &everspan_proto::common::Payload| String::from_utf8_lossy(&p.data).into();
        groups.map(|g| (data(&g.group_values[0]), g.count)).collect()
    };
    let statuses = [("\"Running\"".to_owned(), 10), ("\"Completed\"".to_owned(), 989)];
    assert_eq!(shown("GROUP BY ExecutionStatus"), statuses);
    assert_eq!(shown("WorkflowType != 'x' GROUP BY ExecutionStatus"), statuses);
    let divisions = [("\"\"".to_owned(), 999), ("\"x\"".to_owned(), 1)];
    assert_eq!(shown("GROUP BY TemporalNamespaceDivision"), divisions);
    let none = response("WorkflowId = 'none' GROUP BY ExecutionStatus");
    assert_eq!((none.count, none.groups.len()), (0, 0));
}

#[test]
fn namespace_divisions_are_hidden_unless_filter_names_them() {
    let mut records = many();
    records.truncate(2);
    records[1].search_attributes =
        [("TemporalNamespaceDivision".to_owned(), Value::Keyword("x".into()))].into();
    let table = Table::of(&records);
    for (filter, results) in [
        ("", 1),
        ("WorkflowId = 'w1'", 0),
        ("TemporalNamespaceDivision = 'x'", 1),
        ("NamespaceDivision = 'x'", 1),
        ("WorkflowId = 'w1' AND TemporalNamespaceDivision IS NOT NULL", 1),
        ("TemporalNamespaceDivision IS NULL OR TemporalNamespaceDivision IS NOT NULL", 2),
    ] {
        assert_eq!(table.pages(&parse(filter), &[10]).len(), results, "{filter}");
    }
}

#[test]
fn legacy_open_and_closed_list_requests_apply_their_filters() {
    let records = many();
    let timestamp = |millis: i64| prost_types::Timestamp {
        seconds: millis.div_euclid(1000),
        nanos: i32::try_from(millis.rem_euclid(1000)).unwrap() * 1_000_000,
    };
    let range = |from: Option<i64>, to: Option<i64>| {
        Some(StartTimeFilter { earliest_time: from.map(timestamp), latest_time: to.map(timestamp) })
    };
    let execution = |id: &str| WorkflowExecutionFilter {
        workflow_id: id.into(),
        run_id: String::from("not looked at"),
    };
    let open = |start_time_filter, filters| {
        let request =
            ListOpenWorkflowExecutionsRequest { start_time_filter, filters, ..Default::default() };
        open_query(&request).map(|q| naive(&records, &q).len())
    };
    assert_eq!(open(None, None), Ok(10));
    assert_eq!(open(range(Some(100), Some(300)), None), Ok(3));
    assert_eq!(open(range(Some(100), None), None), Ok(9));
    assert_eq!(open(range(None, Some(99)), None), Ok(1));
    assert_eq!(open(range(Some(-62_135_596_800_000), None), None), Ok(10));
    assert_eq!(open(None, Some(Open::ExecutionFilter(execution("w100")))), Ok(1));
    let turned = open(range(Some(2), Some(1)), None);
    let message = "EarliestTime in StartTimeFilter should not be larger than LatestTime.";
    assert_eq!(turned, Err(Error::invalid(message)));

    let closed = |start_time_filter, filters| {
        let request = ListClosedWorkflowExecutionsRequest {
            start_time_filter,
            filters,
            ..Default::default()
        };
        closed_query(&request).map(|q| naive(&records, &q).len())
    };
    assert_eq!(closed(None, None), Ok(990));
    assert_eq!(closed(range(Some(2), Some(4)), None), Ok(3));
    assert_eq!(closed(None, Some(Closed::StatusFilter(StatusFilter { status: 2 }))), Ok(990));
    assert_eq!(closed(None, Some(Closed::StatusFilter(StatusFilter { status: 3 }))), Ok(0));
    assert!(closed(None, Some(Closed::StatusFilter(StatusFilter { status: 1 }))).is_err());
}

#[test]
fn malformed_page_tokens_are_rejected_and_merging_no_pages_gives_empty_page() {
    for raw in [&b""[..], b"x", b"{\"CloseTime\":1}", &[1; 80]] {
        let message = "unable to deserialize page token";
        assert_eq!(PageToken::from_bytes(raw), Err(Error::invalid(message)));
    }
    assert_eq!(merge_pages(vec![], 3, parse("").order()), ListPage::default());
}

#[test]
fn a_run_in_the_pages_of_two_shards_is_listed_once() {
    let (all, order) = (many(), parse("").order());
    let page = |records: &[Record]| ListPage { records: records.to_vec(), next: None };
    let merged = merge_pages(vec![page(&all[..6]), page(&all[4..10])], 20, order);
    assert_eq!(merged, merge_pages(vec![page(&all[..10])], 20, order));
    assert_eq!(merged.records.len(), 10);
}

#[test]
fn record_converts_to_execution_info_for_open_and_closed_runs() {
    let record = Record {
        workflow_id: "w".into(),
        run_id: RunId(Uuid::from_u128(5)),
        workflow_type: "t".into(),
        task_queue: "q".into(),
        status: 5,
        start_time: Time::from_nanos(1_000_001_999),
        execution_time: Time::from_nanos(3_000_000_000),
        close_time: Some(Time::from_nanos(2_500_000_000)),
        history_length: 3,
        history_size_bytes: 682,
        state_transition_count: 2,
        parent_workflow_id: Some("p".into()),
        parent_run_id: Some("pr".into()),
        root_workflow_id: Some("r".into()),
        root_run_id: Some("rr".into()),
        search_attributes: [("X".to_owned(), Value::Int(1))].into(),
        ..Record::default()
    };
    let execution = |workflow_id: &str, run_id: &str| {
        Some(WorkflowExecution { workflow_id: workflow_id.into(), run_id: run_id.into() })
    };
    let info = Record::from_bytes(&record.to_bytes()).unwrap().to_info();
    assert_eq!(info.start_time, Some(prost_types::Timestamp { seconds: 1, nanos: 1_000 }));
    let early = prost_types::Duration { seconds: 0, nanos: -500_000_000 };
    assert_eq!(info.execution_duration, Some(early));
    assert_eq!(info.parent_execution, execution("p", "pr"));
    assert_eq!(info.root_execution, execution("r", "rr"));
    assert_eq!(info.history_length, 3);
    assert_eq!(info.search_attributes.unwrap().indexed_fields["X"].data.as_ref(), b"1");

    let open = Record { close_time: None, status: 1, parent_workflow_id: None, ..record };
    let info = open.to_info();
    assert_eq!((info.close_time, info.execution_duration), (None, None));
    assert_eq!((info.history_length, info.history_size_bytes), (0, 0));
    assert_eq!(info.parent_execution, None);
    assert_eq!(info.memo, Some(Default::default()));
}
