//! A run writes its details only when they change, and always reads back as it is in memory.

#![allow(clippy::unwrap_used)]

use everspan_execution::State;
use everspan_proto::{
    common::{Memo, Payload},
    workflowservice as api,
};
use everspan_shard::{CallId, call::ShardCall};

use crate::common::{RUN, TestRun, execution};

fn begin(memo_bytes: usize) -> TestRun {
    let note = Payload { data: vec![7; memo_bytes].into(), ..Payload::default() };
    let memo = Some(Memo { fields: [("note".into(), note)].into() });
    let request = api::StartWorkflowExecutionRequest { memo, ..Default::default() };
    TestRun::begin(request, |shard| shard)
}

/// Returns the bytes that the call logs.
fn change(test_run: &mut TestRun, call: impl ShardCall) -> usize {
    let out = test_run.run.handle(
        &mut test_run.shard,
        test_run.now,
        CallId(1),
        call.into_call(),
        test_run.now,
    );
    let bytes = out.batch.encode().len();
    test_run.commit(out);
    assert_eq!(
        test_run.shard.store.load_any(RUN).unwrap().unwrap().state().info,
        test_run.run.state().info
    );
    bytes
}

fn signal(test_run: &mut TestRun) -> usize {
    let request = api::SignalWorkflowExecutionRequest {
        workflow_execution: execution(),
        signal_name: "s".into(),
        ..Default::default()
    };
    change(test_run, request)
}

fn is_split(test_run: &TestRun) -> bool {
    let key = [&b"r"[..], RUN.0.as_bytes(), &State::details_row()].concat();
    test_run.shard.store.table.get(&key).unwrap().is_some()
}

#[test]
fn signal_does_not_rewrite_the_memo_to_the_log() {
    let [mut small, mut large] = [0, 30_000].map(begin);
    assert!(signal(&mut large) <= signal(&mut small));
    large.run = large.shard.store.load_any(RUN).unwrap().unwrap();
    assert!(signal(&mut large) <= signal(&mut small));
    assert!(change(&mut large, api::RequestCancelWorkflowExecutionRequest::default()) > 30_000);
    assert!(signal(&mut large) <= signal(&mut small));
}

#[test]
fn small_run_record_is_split_after_many_changes_and_merged_at_close() {
    let mut test_run = begin(0);
    assert!(!is_split(&test_run));
    let bytes: Vec<_> = (0..10).map(|_| signal(&mut test_run)).collect();
    assert!(is_split(&test_run) && bytes[9] < bytes[0]);
    test_run.run = test_run.shard.store.load_any(RUN).unwrap().unwrap();
    change(&mut test_run, api::TerminateWorkflowExecutionRequest::default());
    assert!(!is_split(&test_run));
}
