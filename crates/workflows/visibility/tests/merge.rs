//! The merge of many shards' lists, against a plain sort.

use std::cmp::Reverse;

use everspan_types::{RunId, Time, filter::ListOrder};
use everspan_visibility::{
    Cursor, ListMerge, ListPage, Query, Record, SourceRequest, list, list_part, page_until,
    source_page,
};
use proptest::{prelude::*, test_runner::RngSeed};
use uuid::Uuid;

use crate::table::{NAMESPACE, Table, search};

/// A run that started at second `n`.
fn record(n: u32, is_closed: bool, queue: &str) -> Record {
    let start_time = Time::from_millis(1_000 * u64::from(n + 1));
    Record {
        namespace: NAMESPACE,
        run_id: RunId(Uuid::from_u128(n.into())),
        task_queue: queue.into(),
        start_time,
        status: if is_closed { 2 } else { 1 },
        close_time: is_closed.then_some(start_time),
        ..Record::default()
    }
}

fn query(text: &str) -> Query {
    Query::parse(text, &|_| None).unwrap()
}

/// How a shard answers.
#[derive(Clone, Copy, Debug)]
enum ShardKind {
    Current,
    /// A node of release 0.3: its page ends at its last record.
    Released,
    /// It runs out of time after so many records.
    Slow(usize),
}

fn shard_page(table: &Table, kind: ShardKind, query: &Query, request: SourceRequest) -> ListPage {
    let SourceRequest { after, limit, .. } = request;
    let reads = match kind {
        ShardKind::Current => usize::MAX,
        ShardKind::Released => return list(search(table, query), after.as_ref(), limit).unwrap(),
        ShardKind::Slow(reads) => reads,
    };
    let mut found = Vec::new();
    match list_part(search(table, query), (after.into(), reads), limit, &mut found).unwrap() {
        Some(position) => page_until(found, limit, query.order(), &position),
        None => source_page(found, limit, query.order()),
    }
}

/// A page, and the number of rounds that it took. A node that merges for another does not continue paused searches.
fn merged_page(
    shards: &[usize],
    (after, limit): (Option<Cursor>, usize),
    is_for_client: bool,
    mut send: impl FnMut(SourceRequest) -> ListPage,
) -> (ListPage, usize) {
    let mut merge = ListMerge::new(shards.len(), limit, ListOrder::Default);
    let (mut requests, mut rounds) = (merge.first_requests(after, shards), 0);
    while !requests.is_empty() {
        rounds += 1;
        requests.into_iter().for_each(|request| merge.add(request, send(request)));
        requests = merge.next_requests();
        if requests.is_empty() && is_for_client {
            requests = merge.lagging_requests();
        }
    }
    (merge.into_page(), rounds)
}

fn kinds() -> impl Strategy<Value = Vec<ShardKind>> {
    let fast = || prop_oneof![3 => Just(ShardKind::Current), 1 => Just(ShardKind::Released)];
    let any = prop_oneof![fast(), (1..20_usize).prop_map(ShardKind::Slow)];
    prop_oneof![prop::collection::vec(fast(), 1..40), prop::collection::vec(any, 1..40)]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(12), cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn pages_merged_from_shards_equal_the_sorted_list(
        kinds in kinds(),
        runs in prop::collection::vec((0..1_000_usize, any::<bool>(), 0..8), 0..250),
        (skew, per_node, limit) in (0..4, 1..9_usize, 1..70_usize),
        is_filtered in any::<bool>(),
    ) {
        let mut tables: Vec<_> = kinds.iter().map(|_| Table::default()).collect();
        let mut expected = Vec::new();
        for (&(hash, is_closed, queue), n) in runs.iter().zip(0..) {
            let shard = match skew {
                0 => hash,
                1 => 0,
                2 => if hash % 10 == 0 { hash / 10 } else { 1 },
                _ => n as usize / 30,
            };
            let record = record(n, is_closed, if queue == 0 { "rare" } else { "common" });
            tables[shard % kinds.len()].change(None, Some(&record));
            expected.extend((!is_filtered || queue == 0).then_some(record));
        }
        expected.sort_by_key(|record| (record.close_time.is_some(), Reverse(record.start_time)));
        let query = query(if is_filtered { "TaskQueue != 'common'" } else { "" });
        let all_fast = !kinds.iter().any(|kind| matches!(kind, ShardKind::Slow(_)));
        let nodes: Vec<usize> = kinds.chunks(per_node).map(<[_]>::len).collect();
        let node_page = |request: SourceRequest| {
            let send = |inner: SourceRequest| {
                let shard = request.source * per_node + inner.source;
                shard_page(&tables[shard], kinds[shard], &query, inner)
            };
            merged_page(&vec![1; nodes[request.source]], (request.after, request.limit), false, send).0
        };
        let (mut listed, mut after) = (Vec::new(), None);
        loop {
            let (page, _) = merged_page(&nodes, (after, limit), true, node_page);
            prop_assert!(page.records.len() <= limit);
            if page.next.is_some() {
                let least = if all_fast { limit } else { 1 };
                prop_assert!(page.records.len() >= least);
            }
            listed.extend(page.records);
            prop_assert!(listed.len() <= expected.len());
            if all_fast {
                prop_assert_eq!(page.next.is_none(), listed.len() == expected.len());
            }
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        prop_assert_eq!(listed, expected);
    }
}

/// The requests, the records sent, and the rounds of a first page of 100.
fn cost(shards: usize, shard_of: impl Fn(u32) -> usize) -> (usize, usize, usize) {
    let mut tables: Vec<_> = (0..shards).map(|_| Table::default()).collect();
    (0..5_000)
        .for_each(|n| tables[shard_of(n) % shards].change(None, Some(&record(n, false, "q"))));
    let (query, mut requests, mut sent) = (query(""), 0, 0);
    let (page, rounds) = merged_page(&vec![1; shards], (None, 100), true, |request| {
        let page = shard_page(&tables[request.source], ShardKind::Current, &query, request);
        (requests, sent) = (requests + 1, sent + page.records.len());
        page
    });
    assert_eq!(page.records.len(), 100);
    println!("{shards} shards: {requests} requests, {sent} records, {rounds} rounds");
    (requests, sent, rounds)
}

#[test]
fn list_merge_fetches_few_records_beyond_page_size() {
    let hash = |n: u32| {
        let mixed = (n + 1).wrapping_mul(0x9E37_79B9);
        ((mixed ^ mixed >> 15).wrapping_mul(0x85EB_CA6B) >> 13) as usize
    };
    let (_, sent, rounds) = cost(4, hash);
    assert!(sent <= 150 && rounds <= 2);
    let (requests, sent, rounds) = cost(256, hash);
    assert!(requests <= 290 && sent <= 400 && rounds <= 3);
    let (_, sent, rounds) = cost(256, |_| 7);
    assert_eq!((sent, rounds), (100, 2), "one shard has all runs");
}

#[test]
fn run_that_closes_between_two_fetches_from_its_shard_is_listed_once() {
    let (open, closed) = (record(5, false, "q"), record(5, true, "q"));
    let mut first = Table::of(&[open.clone(), record(2, true, "q"), record(1, true, "q")]);
    let (empty, query) = (Table::default(), query(""));
    let mut is_closed = false;
    let (page, _) = merged_page(&[1; 20], (None, 10), true, |request| {
        if request.source > 0 {
            return shard_page(&empty, ShardKind::Current, &query, request);
        }
        let page = shard_page(&first, ShardKind::Released, &query, request);
        if !std::mem::replace(&mut is_closed, true) {
            first.change(Some(&open), Some(&closed));
        }
        page
    });
    assert_eq!(page.records, [closed, record(2, true, "q"), record(1, true, "q")]);
}

#[test]
fn list_merge_stops_requesting_when_page_reaches_byte_limit() {
    let large = |n| Record { memo: Some(vec![0; 400_000].into()), ..record(n, false, "q") };
    let tables: Vec<_> =
        (0..4).map(|shard| (0..10).map(|n| large(n * 4 + shard)).collect::<Vec<_>>()).collect();
    let (tables, query): (Vec<_>, _) =
        (tables.iter().map(|records| Table::of(records)).collect(), query(""));
    let (page, rounds) = merged_page(&[1; 4], (None, 12), true, |request| {
        shard_page(&tables[request.source], ShardKind::Current, &query, request)
    });
    let listed: Vec<_> = page.records.iter().map(|record| record.run_id.0.as_u128()).collect();
    assert_eq!(listed, [39, 38, 37, 36, 35, 34, 33]);
    assert!(page.next.is_some() && rounds == 1);
}
