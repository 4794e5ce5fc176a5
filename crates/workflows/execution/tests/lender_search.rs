//! Tests how a waiter's request to borrow a permit passes through its ancestors.

#![allow(clippy::unwrap_used)]

use everspan_execution::{
    State,
    gate::{GateId, LenderSearch, fingerprint},
    message::{Body, Message},
    state::Parent,
};
use everspan_types::{RunId, Time, concurrency::ConcurrencyScope, golden::RecordKind};
use uuid::Uuid;

fn id(number: u128) -> RunId {
    RunId(Uuid::from_u128(number))
}

fn gate() -> GateId {
    GateId { limit: 1, key: String::new() }
}

fn run(number: u128, parent: Option<u128>, workflow_type: &str) -> State {
    let mut state = State::default();
    (state.info.run_id, state.info.first_run_id) = (id(number), id(number));
    state.info.workflow_type = workflow_type.into();
    state.info.parent = parent.map(|parent| Parent {
        namespace: state.info.namespace,
        namespace_name: String::new(),
        workflow_id: parent.to_string(),
        run_id: id(parent),
        initiated_event_id: 5,
    });
    state
}

fn lender_request() -> Message {
    let scope = ConcurrencyScope::Workflows { workflow_type: "limited".into() };
    run(0, Some(1), "limited").ask_for_lenders(&gate(), &scope).unwrap()
}

/// The number of runs that were asked, and the answer.
fn search(ancestor: impl Fn(u128) -> State) -> (usize, Vec<u64>) {
    let mut message = lender_request();
    for hops in 0..10_000 {
        if let Body::LenderSearch(LenderSearch::Answer(chains)) = message.body {
            assert_eq!(message.run_id, Some(id(0)));
            return (hops, chains);
        }
        let asked = ancestor(message.run_id.unwrap().0.as_u128());
        message = asked.pass_lender_request(message).unwrap();
    }
    panic!("the search does not end");
}

#[test]
fn search_for_ancestor_permit_continues_past_thousands_of_open_ancestors() {
    let ancestor =
        |n| if n < 5000 { run(n, Some(n + 1), "other") } else { run(n, None, "limited") };
    assert_eq!(search(ancestor), (5000, vec![fingerprint(id(5000).0.as_bytes())]));
}

#[test]
fn search_for_ancestor_permit_terminates_on_endless_ancestor_chain() {
    let closed = |n| {
        let mut state = run(n, Some(n + 1), "other");
        state.info.close_time = Some(Time::ZERO);
        state
    };
    assert_eq!(search(closed), (8, Vec::new()));
    let (hops, lenders) = search(|n| run(n, Some(n + 1), "limited"));
    assert_eq!((hops, lenders.len()), (32, 32));
}

#[test]
fn search_for_ancestor_permit_terminates_on_parent_cycle() {
    for back in 1..=40 {
        let (hops, _) = search(|n| run(n, Some(if n < 40 { n + 1 } else { back }), "other"));
        assert!((40..120).contains(&hops), "{hops} hops");
    }
}

#[test]
fn golden_ancestor_permit_search_messages_encoding_is_unchanged() {
    let mut parent = run(1, Some(2), "limited");
    *parent.ancestry = vec![4, 3];
    let passed = parent.pass_lender_request(lender_request()).unwrap();
    let body = Body::LenderSearch(LenderSearch::Due { gate: gate(), cohort: 7 });
    let messages = vec![Message { body, ..lender_request() }, passed.not_found().unwrap(), passed];
    let rows: Vec<_> = messages.iter().map(|message| (Vec::new(), message.to_bytes())).collect();
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "lender-search");
    RecordKind { manifest_dir, name, version: 1 }.check(&messages, &rows, |rows| {
        rows.iter().map(|(_, raw)| Message::from_bytes(raw)).collect::<Result<Vec<_>, _>>()
    });
}
