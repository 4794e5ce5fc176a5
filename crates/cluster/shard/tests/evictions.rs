//! After a rewind (a rollback of the shard), a worker must drop a run from its cache before it gets a task of that run.

#![allow(clippy::unwrap_used)]

use std::time::{Duration, SystemTime};

use everspan_broker::EVICTION_EVENT_ID;
use everspan_proto::workflowservice::{self as api, PollWorkflowTaskQueueResponse as Task};
use everspan_shard::{FollowStep, FreezeOrder, ShardProgress, message::ShardRequest};
use everspan_types::{Error, Result, Time};

use crate::leader::{Leader, start};

/// A shard with one run. The clock that gave the run its ID is an hour ahead of the shard's.
fn shard() -> Leader {
    let mut shard = Leader::new();
    shard.now = Time::ZERO + SystemTime::UNIX_EPOCH.elapsed().unwrap() - Duration::from_secs(3_600);
    shard.call(start("a")).unwrap();
    shard
}

fn order(shard: &mut Leader, is_frozen: bool) {
    let role_number = shard.changes + 1;
    let caller = shard.submit(ShardRequest::Freeze(FreezeOrder { role_number, is_frozen }));
    shard.answer::<()>(caller).unwrap().unwrap();
}

fn promote(shard: &mut Leader) {
    order(shard, true);
    let caller = shard.submit(ShardRequest::Follow { follower: 0, step: FollowStep::Rewind });
    shard.answer::<ShardProgress>(caller).unwrap().unwrap();
    order(shard, false);
}

fn eviction(shard: &mut Leader, worker: &str) -> Task {
    let task = shard.take_as(worker, |_| true).unwrap();
    assert_eq!(task.started_event_id, EVICTION_EVENT_ID);
    task
}

fn fail(shard: &mut Leader, task: &Task) -> Result<()> {
    let task_token = task.task_token.clone();
    shard.call(api::RespondWorkflowTaskFailedRequest { task_token, ..Default::default() }).map(drop)
}

fn assert_gets_first_task(shard: &mut Leader, worker: &str) {
    let task = shard.take_as(worker, |_| true).unwrap();
    assert_eq!((task.started_event_id, task.attempt), (3, 1));
}

#[test]
fn unfreezing_shard_without_rollback_evicts_nothing_from_worker_caches() {
    let mut shard = shard();
    order(&mut shard, true);
    order(&mut shard, false);
    assert_gets_first_task(&mut shard, "a");
}

#[test]
fn cache_eviction_needs_worker_response_and_survives_failover() {
    let mut shard = shard();
    promote(&mut shard);
    eviction(&mut shard, "a");
    assert!(shard.take_as("b", |_| true).is_none(), "one worker at a time");
    shard.fail_over();
    let task = eviction(&mut shard, "a");
    shard.offers.clear();
    fail(&mut shard, &task).unwrap();
    eviction(&mut shard, "b");
    shard.fail_over();
    assert_gets_first_task(&mut shard, "a");
}

#[test]
fn completion_of_eviction_task_is_rejected_but_confirms_eviction() {
    let mut shard = shard();
    promote(&mut shard);
    let task_token = eviction(&mut shard, "a").task_token;
    let done =
        shard.call(api::RespondWorkflowTaskCompletedRequest { task_token, ..Default::default() });
    assert!(matches!(done, Err(Error::NotFound { .. })));
    assert_gets_first_task(&mut shard, "a");
}

#[test]
fn second_shard_rollback_invalidates_earlier_worker_cache_evictions() {
    let mut shard = shard();
    promote(&mut shard);
    let task = eviction(&mut shard, "a");
    fail(&mut shard, &task).unwrap();
    promote(&mut shard);
    assert!(fail(&mut shard, &task).is_err());
    eviction(&mut shard, "a");
}
