//! A follower that repairs damaged rows.

use std::time::Duration;

use everspan_replication::{LogAction, LogEvent};
use everspan_shard::{
    Replica, ReplicaOptions,
    message::{Action, Input, ReplicaContext, SelfMessage, ShardRequest},
};
use everspan_types::Time;

use crate::{
    common::empty_shard,
    leader::{Numbers, OPTIONS},
};

fn follower() -> Replica<Numbers> {
    Replica::new(empty_shard(), ReplicaOptions { is_alone: false, ..OPTIONS }, Duration::ZERO)
}

fn with_route(driver: &Numbers, leader: u64) -> ReplicaContext<'_, Numbers> {
    ReplicaContext {
        now: Time::ZERO,
        counted: Duration::ZERO,
        stalled: None,
        is_congested: false,
        leader,
        driver,
    }
}

#[test]
fn repair_copies_from_log_leader_when_routes_know_none() {
    let driver = Numbers::new();
    let (mut replica, at) = (follower(), with_route(&driver, 0));
    replica.handle(&at, Input::Request(ShardRequest::Repair { reason: "a test".into() }, 1));
    assert!(!replica.is_copying());
    replica.handle(&at, Input::LogEvents(vec![LogEvent::Follows { leader: 2 }]));
    replica.handle(&at, Input::FromSelf(SelfMessage::Tick));
    assert!(replica.is_copying());
}

#[test]
fn repair_copy_sends_no_catch_up_progress_to_leader() {
    let driver = Numbers::new();
    let (mut replica, at) = (follower(), with_route(&driver, 2));
    replica.handle(&at, Input::Request(ShardRequest::Repair { reason: "a test".into() }, 1));
    let actions = replica.handle(&at, Input::FromSelf(SelfMessage::Tick));
    assert!(replica.is_copying());
    assert!(!actions.iter().any(|action| matches!(action, Action::Log(LogAction::Fetching(_)))));
}
