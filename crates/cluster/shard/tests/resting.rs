//! A run without tasks does not wake for the timeout of its last one.

use std::time::Duration;

use everspan_proto::{
    command::{StartTimerCommandAttributes, command::Attributes},
    enums::CommandType,
};

use crate::common::{TestRun, command, seconds};

#[test]
fn a_sleeping_run_wakes_only_for_its_timer() {
    let mut test_run = TestRun::begin(Default::default(), |shard| shard);
    let timer =
        StartTimerCommandAttributes { timer_id: "1".into(), start_to_fire_timeout: seconds(30) };
    test_run.decide(vec![command(
        CommandType::StartTimer,
        Attributes::StartTimerCommandAttributes(timer),
    )]);
    assert_eq!(test_run.run.state().info.wake_at, Some(test_run.now + Duration::from_secs(30)));
}

#[test]
fn a_run_that_waits_for_a_signal_never_wakes() {
    let mut test_run = TestRun::begin(Default::default(), |shard| shard);
    test_run.decide(Vec::new());
    assert_eq!(test_run.run.state().info.wake_at, None);
}
