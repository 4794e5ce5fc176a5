//! A frozen shard: what it refuses, how it follows the log of another shard, and what it does after a thaw.

#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use everspan_proto::{enums::HistoryEventFilterType, workflowservice as api};
use everspan_shard::{
    FollowStep, FreezeOrder, ShardProgress,
    call::{Reply, ShardCall},
    is_local_row,
    message::ShardRequest,
};
use everspan_storage::Batch;
use everspan_types::{Error, Result};

use crate::{
    common::latest,
    leader::{Leader, start},
};

fn order(shard: &mut Leader, role_number: u64, is_frozen: bool) -> Result<()> {
    let caller = shard.submit(ShardRequest::Freeze(FreezeOrder { role_number, is_frozen }));
    shard.answer(caller).unwrap()
}

fn step(shard: &mut Leader, follower: u64, step: FollowStep) -> Result<ShardProgress> {
    let caller = shard.submit(ShardRequest::Follow { follower, step });
    shard.answer(caller).unwrap()
}

fn standby() -> Leader {
    let mut shard = Leader::new();
    order(&mut shard, 1, true).unwrap();
    shard
}

/// Sends the primary's entries since the last call as the parts of a manifest, and returns them.
fn ship(primary: &mut Leader, standby: &mut Leader, manifest: u64) -> Vec<FollowStep> {
    let entries = primary.entries.drain(..).zip(0..);
    let parts: Vec<_> =
        entries.map(|(rows, part)| FollowStep::Rows { manifest, part, rows }).collect();
    for part in &parts {
        step(standby, 1, part.clone()).unwrap();
    }
    parts
}

/// All rows except the shard's freeze state.
fn rows(shard: &Leader) -> Vec<(Bytes, Bytes)> {
    let all = shard.replica.shard.store.table.scan(&[1], &[u8::MAX], usize::MAX, false).unwrap();
    all.into_iter().filter(|(key, _)| key != "F").collect()
}

fn signal(shard: &mut Leader) -> Result<()> {
    let request = api::SignalWorkflowExecutionRequest {
        workflow_execution: latest(),
        signal_name: "s".into(),
        ..Default::default()
    };
    shard.call(request).map(drop)
}

fn events(shard: &mut Leader) -> Result<i64> {
    let request =
        api::DescribeWorkflowExecutionRequest { execution: latest(), ..Default::default() };
    Ok(shard.call(request)?.workflow_execution_info.unwrap().history_length)
}

fn await_result(shard: &mut Leader) -> u64 {
    let request = api::GetWorkflowExecutionHistoryRequest {
        execution: latest(),
        wait_new_event: true,
        history_event_filter_type: HistoryEventFilterType::CloseEvent as i32,
        ..Default::default()
    };
    let caller = shard.submit(ShardRequest::Call(shard.request("w", request.into_call())));
    assert!(shard.answer::<Reply>(caller).is_none(), "the run is open");
    caller
}

fn terminate(shard: &mut Leader) {
    let request = api::TerminateWorkflowExecutionRequest {
        workflow_execution: latest(),
        ..Default::default()
    };
    shard.call(request).unwrap();
}

#[test]
fn frozen_shard_serves_only_reads_until_thawed() {
    let mut shard = Leader::new();
    shard.call(start("a")).unwrap();
    let (waiting, before) = (await_result(&mut shard), rows(&shard));
    order(&mut shard, 1, true).unwrap();
    let Some(Ok(Reply::GetWorkflowExecutionHistory(ended))) = shard.answer(waiting) else {
        panic!("the long poll has not ended as at its timeout");
    };
    assert!(!ended.next_page_token.is_empty());
    for _ in 0..2 {
        assert!(matches!(signal(&mut shard), Err(Error::Unavailable(_))));
        assert!(shard.take(|_| true).is_none());
        assert_eq!(events(&mut shard), Ok(2));
        shard.fail_over();
    }
    assert_eq!(rows(&shard), before);
    let waiting = await_result(&mut shard);
    order(&mut shard, 2, false).unwrap();
    order(&mut shard, 1, true).unwrap();
    shard.take_workflow_task();
    terminate(&mut shard);
    assert!(matches!(shard.answer::<Reply>(waiting), Some(Ok(_))));
    assert!(step(&mut shard, 1, FollowStep::Position).is_err());
}

#[test]
fn standby_shard_gets_primary_rows_and_answers_waiting_readers() {
    let (mut primary, mut standby) = (Leader::new(), standby());
    primary.call(start("a")).unwrap();
    ship(&mut primary, &mut standby, 1);
    step(&mut standby, 1, FollowStep::Mark { manifest: 1 }).unwrap();
    assert_eq!(events(&mut standby), Ok(2));
    let waiting = await_result(&mut standby);
    signal(&mut primary).unwrap();
    signal(&mut primary).unwrap();
    let parts = ship(&mut primary, &mut standby, 2);
    assert_eq!(events(&mut standby), Ok(4), "the loaded run is read again");
    assert!(standby.answer::<Reply>(waiting).is_none());
    step(&mut standby, 1, parts[0].clone()).unwrap();
    assert_eq!(events(&mut standby), Ok(4), "a repeated part changes nothing");
    let gap = FollowStep::Rows { manifest: 2, part: 9, rows: Batch::default().encode() };
    assert!(step(&mut standby, 1, gap).is_err());
    step(&mut standby, 1, FollowStep::Mark { manifest: 2 }).unwrap();
    terminate(&mut primary);
    let parts = ship(&mut primary, &mut standby, 3);
    assert!(matches!(standby.answer::<Reply>(waiting), Some(Ok(_))));
    // A later follower repeats the unfinished manifest.
    step(&mut standby, 2, FollowStep::Position).unwrap();
    assert!(step(&mut standby, 1, FollowStep::Position).is_err(), "it is deposed");
    assert!(matches!(events(&mut standby), Err(Error::Unavailable(_))));
    for part in parts {
        step(&mut standby, 2, part).unwrap();
    }
    step(&mut standby, 2, FollowStep::Mark { manifest: 3 }).unwrap();
    assert_eq!(events(&mut standby), events(&mut primary));
    // Totals and indices are among them, which the standby has derived itself.
    assert!(rows(&standby).iter().any(|(key, _)| is_local_row(key)));
    assert_eq!(rows(&standby), rows(&primary));
    assert_eq!(standby.replica.shard.summaries.open_runs(), 0);
}

#[test]
fn former_primary_shard_is_wiped_and_refilled_from_new_primary() {
    let (mut primary, mut former) = (Leader::new(), Leader::new());
    former.call(start("own")).unwrap();
    order(&mut former, 1, true).unwrap();
    primary.call(start("a")).unwrap();
    signal(&mut primary).unwrap();
    assert_eq!(events(&mut former), Ok(2));
    step(&mut former, 1, FollowStep::BeginWipe).unwrap();
    former.fail_over();
    let wipe = FollowStep::Wipe { first_rows: Batch::default().encode() };
    while step(&mut former, 1, wipe.clone()).unwrap().is_wiping {}
    assert_eq!(rows(&former), []);
    ship(&mut primary, &mut former, 0);
    assert!(matches!(events(&mut former), Err(Error::Unavailable(_))));
    assert!(order(&mut former, 2, false).is_err(), "its rows are not whole");
    let progress = step(&mut former, 1, FollowStep::Mark { manifest: 7 }).unwrap();
    assert_eq!(progress.manifest, Some(7));
    assert_eq!(events(&mut former), Ok(3));
    assert_eq!(rows(&former), rows(&primary));
    order(&mut former, 2, false).unwrap();
    signal(&mut former).unwrap();
    assert_eq!(former.replica.shard.store.wrong_totals(), Ok(Vec::new()));
    let (stored, real) = former.replica.shard.compare_usage().unwrap();
    assert_eq!(stored, real);
}
