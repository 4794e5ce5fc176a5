//! Compares a sealed history with the same history in its original rows.

#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use everspan_proto::workflowservice as api;
use everspan_shard::{CallId, Outcome, call::ShardCall, unseal_rows};

use crate::common::{RUN, TestRun, execution};

fn open_run() -> TestRun {
    let mut test_run = TestRun::begin(Default::default(), |shard| shard);
    for _ in 0..12 {
        test_run.decide(Vec::new());
        let signal = api::SignalWorkflowExecutionRequest {
            workflow_execution: execution(),
            signal_name: "name ".repeat(30),
            ..Default::default()
        };
        test_run.call(signal).unwrap();
    }
    test_run
}

fn close(mut test_run: TestRun, call: impl ShardCall) -> TestRun {
    let out = test_run.run.handle(
        &mut test_run.shard,
        test_run.now,
        CallId(1),
        call.into_call(),
        test_run.now,
    );
    test_run.commit(out);
    test_run
}

fn terminate(test_run: TestRun) -> TestRun {
    close(test_run, api::TerminateWorkflowExecutionRequest::default())
}

/// The second has the rows that the first had before it closed, and the row of its last event.
fn sealed_and_plain() -> [TestRun; 2] {
    let (open, sealed) = (open_run(), terminate(open_run()));
    let (mut plain, mut out) = (terminate(open_run()), Outcome::default());
    out.batch.ops.extend(rows(&plain).into_iter().map(|(key, _)| (key, None)));
    let all = rows(&open).into_iter().chain(original_rows(&sealed).pop());
    out.batch.ops.extend(all.map(|(key, row)| (key, Some(row))));
    plain.commit(out);
    [sealed, plain]
}

fn rows(test_run: &TestRun) -> Vec<(Bytes, Bytes)> {
    test_run.shard.store.table.scan(b"h", b"i", usize::MAX, false).unwrap()
}

fn original_rows(test_run: &TestRun) -> Vec<(Bytes, Bytes)> {
    rows(test_run).iter().flat_map(|(key, row)| unseal_rows(key, row).unwrap()).collect()
}

#[test]
fn history_packed_into_larger_rows_gives_same_reads_and_resets_as_plain_history() {
    let mut both = sealed_and_plain();
    assert_eq!((rows(&both[0]).len(), original_rows(&both[0])), (2, rows(&both[1])));
    let (end, mut resets) = (both[0].run.state().info.next_event_id, 0);
    for from in 1..=end {
        let [sealed, plain] = both.each_mut().map(|test_run| {
            let pages = [1, 3, 999]
                .map(|limit| test_run.shard.store.events(RUN, from..end, limit).unwrap());
            let reset = api::ResetWorkflowExecutionRequest {
                workflow_execution: execution(),
                workflow_task_finish_event_id: from,
                request_id: "reset".into(),
                ..Default::default()
            };
            let mut run = test_run.shard.store.load_any(RUN).unwrap().unwrap();
            let out = run.handle(
                &mut test_run.shard,
                test_run.now,
                CallId(1),
                reset.into_call(),
                test_run.now,
            );
            let mut written = out.batch.ops;
            written.retain(|(key, _)| key[0] == b'h');
            (pages, written)
        });
        assert_eq!(sealed, plain, "event {from}");
        resets += usize::from(!sealed.1.is_empty());
    }
    assert!(resets >= 12, "{resets} resets");
}

#[test]
fn deleting_run_with_plain_or_packed_history_leaves_no_history_rows() {
    for test_run in [open_run(), terminate(open_run())] {
        assert!(rows(&close(test_run, api::DeleteWorkflowExecutionRequest::default())).is_empty());
    }
}

#[test]
fn history_rows_are_not_packed_together_if_one_is_missing_or_damaged() {
    for damage in [None, Some(Bytes::from_static(&[0x0a, 0x7f])), Some(Bytes::new())] {
        let (mut test_run, mut out) = (open_run(), Outcome::default());
        out.batch.set(rows(&test_run)[5].0.clone(), damage);
        test_run.commit(out);
        let before = rows(&test_run);
        assert!(rows(&terminate(test_run)).starts_with(&before));
    }
}

#[test]
fn damaged_row_of_packed_history_fails_to_decode() {
    let (key, row) = rows(&terminate(open_run())).remove(1);
    for at in 1..row.len() {
        let mut flipped = row.to_vec();
        flipped[at] ^= 1;
        assert!(
            unseal_rows(&key, &flipped.into()).is_err()
                && unseal_rows(&key, &row.slice(..at)).is_err()
        );
    }
}
