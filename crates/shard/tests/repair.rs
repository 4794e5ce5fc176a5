//! A follower that repairs damaged rows.

use std::time::Duration;

use everspan_replication::LogAction;
use everspan_shard::message::{Action, Input, ReplicaContext, SelfMessage, ShardRequest};
use everspan_types::Time;

use crate::leader::{Numbers, empty_replica};

#[test]
fn a_repair_does_not_pass_for_a_copy_that_the_leader_offered() {
    let mut replica = empty_replica(false);
    let at = ReplicaContext {
        now: Time::ZERO,
        counted: Duration::ZERO,
        stalled: None,
        is_congested: false,
        leader: 2,
        driver: &Numbers,
    };
    replica.handle(&at, Input::Request(ShardRequest::Repair { reason: "a test" }, 1));
    let actions = replica.handle(&at, Input::FromSelf(SelfMessage::Tick));
    assert!(replica.is_copying());
    assert!(!actions.iter().any(|action| matches!(action, Action::Log(LogAction::Fetching(_)))));
}
