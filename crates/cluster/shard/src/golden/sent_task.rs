//! The row of a task whose sending is not confirmed, and the question about it.

use everspan_execution::state::sent_task::SentTask;
use everspan_types::{
    ResponseId,
    golden::{MessageSamples, Rows},
    wire::Tagged,
};

use super::{RUN, kind};
use crate::{
    node::wire::{SentRequest, node_requests::NodeRequest},
    rows::sent_task::{TaskCarrier, VERSION, key, parse_key},
    task_responses::ResponseState,
};

#[test]
fn golden_sent_task_row_encoding_is_unchanged() {
    let task = SentTask { activity: Some(5), stamp: 1 << 31 };
    let carrier = TaskCarrier { response: ResponseId { node: 2, number: 9 }, is_repeated: true };
    let rows: Rows = vec![(key(RUN, task), carrier.to_bytes())];
    kind("sent-task", VERSION).check(&((RUN, task), carrier), &rows, |rows| {
        let parsed = parse_key(&rows[0].0).expect("a key");
        TaskCarrier::from_bytes(&rows[0].1).map(|carrier| (parsed, carrier))
    });
}

#[test]
fn golden_responses_request_encoding_is_unchanged() {
    let question = NodeRequest::Responses { numbers: vec![7, 8, 9], extensions: Tagged(()) };
    let states =
        vec![ResponseState::Open, ResponseState::Ended([1 << 31].into()), ResponseState::Unknown];
    MessageSamples::default()
        .and([SentRequest::Node(question)])
        .and([(states, Tagged(()))])
        .check(env!("CARGO_MANIFEST_DIR"), "responses-requests");
}
