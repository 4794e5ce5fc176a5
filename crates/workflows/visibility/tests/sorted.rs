//! Compares lists with `ORDER BY` to a plain sort, and bounds the rows that a page reads.

use std::cmp::Reverse;

use everspan_types::{RunId, Time};
use everspan_visibility::{
    ListMerge, ListPage, Query, Record, Search, SearchPosition, SourceRequest, list, list_part,
    page_until, source_page,
};
use proptest::{prelude::*, sample::select};
use uuid::Uuid;

use crate::{
    planner::{config, custom, filter, micros, naive, records},
    table::{NAMESPACE, Table, search},
};

const ORDERS: &[&str] = &["StartTime", "StartTime DESC", "CloseTime ASC", "CloseTime DESC"];

fn parse(filter: &str, order: &str) -> Query {
    Query::parse_list(&format!("{filter} ORDER BY {order}"), &custom, Time::ZERO).unwrap()
}

/// A run with its start and duration in microseconds.
fn run(n: usize, start: u64, duration: Option<u64>) -> Record {
    Record {
        namespace: NAMESPACE,
        run_id: RunId(Uuid::from_u128(n as u128)),
        workflow_id: format!("id-{}", n % 4_001),
        workflow_type: format!("type-{}", n % 3),
        status: if duration.is_some() { 2 } else { 1 },
        start_time: Time::from_nanos(start * 1_000),
        close_time: duration.map(|duration| Time::from_nanos((start + duration) * 1_000)),
        ..Record::default()
    }
}

fn ids(records: &[Record]) -> Vec<RunId> {
    records.iter().map(|record| record.run_id).collect()
}

fn expected_order(records: &[Record], filter: &str, order: &str) -> Vec<RunId> {
    let rounded = |time: Time| time.as_nanos() / 1_000;
    let close = |r: &Record| r.close_time.filter(|_| order.starts_with("Close")).map(rounded);
    let mut all = naive(records, &parse(filter, order));
    all.sort_by_key(|r| (close(r), rounded(r.start_time), Reverse(r.run_id.0)));
    if order.ends_with("DESC") {
        all.reverse();
    }
    all.sort_by_key(|r| close(r).is_none());
    ids(&all)
}

/// A shard's reply. It searches in parts of `reads` records, and ends the page as soon as it may. Its derived indexes
/// are complete after `backfill` parts.
fn reply(all: Search<'_>, request: SourceRequest, (reads, backfill): (usize, usize)) -> ListPage {
    let (mut found, mut from) = (Vec::new(), SearchPosition::from(request.after));
    let (limit, order) = (request.limit, all.query.order());
    let plain = Search { extra_prefix: None, value_prefix: None, ..all };
    for part in 0..10_000 {
        let search = if part < backfill { plain } else { all };
        match list_part(search, (from, reads), limit, &mut found).unwrap() {
            Some(next) if next.may_end_page() => return page_until(found, limit, order, &next),
            Some(next) => from = next,
            None => return source_page(found, limit, order),
        }
    }
    panic!("the search does not advance");
}

/// All pages of a list. Between any two, one shard splits into three, or these merge again.
fn pages(records: &[Record], query: &Query, limit: usize, pace: (usize, usize)) -> Vec<RunId> {
    let split: Vec<Table> = records.chunks(records.len() / 3 + 1).map(Table::of).collect();
    let layouts = [vec![Table::of(records)], split];
    let (mut all, mut after) = (Vec::new(), None);
    for tables in layouts.iter().cycle() {
        let mut merge = ListMerge::new(tables.len(), limit, query.order());
        let mut requests = merge.first_requests(after, &vec![1; tables.len()]);
        while !requests.is_empty() {
            for request in requests {
                merge.add(request, reply(search(&tables[request.source], query), request, pace));
            }
            requests = merge.next_requests();
            if requests.is_empty() {
                requests = merge.lagging_requests();
            }
        }
        let page = merge.into_page();
        all.extend(ids(&page.records));
        if page.next.is_none() {
            break;
        }
        assert!(!page.records.is_empty() && page.next > after);
        after = page.next;
    }
    all
}

fn pace() -> impl Strategy<Value = (usize, usize)> {
    (select(vec![1, 5, 40, usize::MAX]), select(vec![0, 0, 2, 30, usize::MAX]))
}

/// Up to 200 runs. Either their times have any order of magnitude, or they share a few classes of durations.
fn varied_runs() -> impl Strategy<Value = Vec<Record>> {
    let dense = || (0..100_u64).prop_map(|n| n << 15);
    prop_oneof![
        prop::collection::vec((micros(), prop::option::weighted(0.8, micros())), 1..200),
        prop::collection::vec((dense(), prop::option::weighted(0.8, dense())), 1..200),
    ]
    .prop_map(|times| times.iter().enumerate().map(|(n, t)| run(n, t.0, t.1)).collect::<Vec<_>>())
}

proptest! {
    #![proptest_config(config(200))]

    /// Most of these times tie.
    #[test]
    fn order_by_matches_plain_sort_for_any_filter(records in records(90), filter in filter(), limit in 1..9_usize, pace in pace()) {
        for order in ORDERS {
            let listed = pages(&records, &parse(&filter, order), limit, pace);
            prop_assert_eq!(listed, expected_order(&records, &filter, order), "{}", order);
        }
    }

    #[test]
    fn order_by_matches_plain_sort_for_any_run_durations(
        records in varied_runs(),
        filter in select(vec![
            "",
            "WorkflowType IN ('type-0', 'type-1')",
            "WorkflowId STARTS_WITH 'id-1'",
            "WorkflowId > 'id-9'",
            "StartTime BETWEEN 1000000000 AND 3000000000",
            "CloseTime > 2000000000",
        ]),
        order in select(ORDERS),
        limit in 1..20_usize,
        pace in pace(),
    ) {
        let listed = pages(&records, &parse(filter, order), limit, pace);
        prop_assert_eq!(listed, expected_order(&records, filter, order));
    }

    #[test]
    fn run_closing_during_search_keeps_its_position_in_start_time_order(
        records in varied_runs(),
        order in select(&ORDERS[..2]),
        limit in 1..60_usize,
        reads in 1..20_usize,
    ) {
        let (query, mut table) = (parse("", order), Table::of(&records));
        let mut open = records.iter().filter(|record| record.close_time.is_none());
        let (mut found, mut from) = (Vec::new(), SearchPosition::default());
        while let Some(next) = list_part(search(&table, &query), (from, reads), limit, &mut found).unwrap() {
            from = next;
            if let Some(old) = open.next() {
                let new = Record { status: 2, close_time: Some(old.start_time), ..old.clone() };
                table.change(Some(old), Some(&new));
            }
        }
        let mut expected = expected_order(&records, "", order);
        expected.truncate(limit + 1);
        prop_assert_eq!(ids(&found), expected);
    }
}

#[test]
fn fetching_a_sorted_page_reads_few_database_rows() {
    // Ten runs start each second. They last from a millisecond to nine minutes, and every seventh is open.
    let nth =
        |n: usize| run(n, n as u64 * 100_000, (!n.is_multiple_of(7)).then_some(1_000 << (n % 20)));
    let table = Table::of(&(0..30_000).map(nth).collect::<Vec<_>>());
    for (filter, matches, most) in [
        ("", 100, 1_200),
        ("ExecutionStatus = 'Running'", 100, 400),
        ("WorkflowType = 'type-1'", 100, 3_500),
        ("WorkflowId = 'id-5'", 8, 20),
        ("WorkflowId = 'none'", 0, 0),
    ] {
        for order in ORDERS {
            let query = parse(filter, order);
            let later = list(search(&table, &query), None, 3_000).unwrap().next;
            for (after, most) in [(None, most), (later, 2 * most)] {
                table.reads.set(0);
                let page = list(search(&table, &query), after.as_ref(), 100).unwrap();
                assert_eq!(page.records.len(), matches, "{filter} {order}");
                assert!(table.reads.get() <= most, "{filter} {order}: {}", table.reads.get());
            }
        }
    }
}

#[test]
fn page_ordered_by_latest_start_reads_no_record_twice() {
    let nth = |n: usize| run(n, n as u64 * 1_000, n.is_multiple_of(2).then_some(100));
    let records: Vec<_> = (1..1_000).map(nth).collect();
    let (query, table) = (parse("", "StartTime DESC"), Table::of(&records));
    let page = list(search(&table, &query), None, 20).unwrap();
    assert_eq!(ids(&page.records), &expected_order(&records, "", "StartTime DESC")[..20]);
    // Of open runs and of closed ones: the page, the first of the next page, and one that ends the scan.
    assert_eq!(table.reads.get(), 2 * 22);
}
