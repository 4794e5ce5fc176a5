#![allow(clippy::unwrap_used)]

use std::time::Duration;

use everspan_base::{RunId, Time};

use super::*;

mod random;

const RUN: RunId = RunId::FIRST;
const HOUR: Duration = Duration::from_secs(3_600);

fn at(seconds: u64) -> Time {
    Time::from_millis(seconds * 1_000)
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Starts with one lock, as when an SDK starts the server.
fn locked_state() -> Skipping {
    Skipping::new(1)
}

impl Skipping {
    /// Where time goes from 1, if something is due at 9. `waits` clients wait for results.
    fn decide(&mut self, counted: Duration, waits: usize) -> SkipDecision {
        self.record_waits(waits, counted);
        self.next(at(1), counted, Some(at(9)))
    }
}

#[test]
fn time_skips_only_after_every_lock_is_released() {
    let mut skipping = locked_state();
    assert_eq!(skipping.decide(ms(0), 0), SkipDecision::Locked);
    skipping.lock(None);
    skipping.unlock(ms(0), None).unwrap();
    assert_eq!(skipping.decide(ms(0), 1), SkipDecision::Locked);
    skipping.unlock(ms(0), None).unwrap();
    assert_eq!(skipping.decide(ms(0), 2), SkipDecision::Skip(at(9)));
    assert_eq!(skipping.next(at(9), ms(0), Some(at(9))), SkipDecision::Stays, "it is due now");
    assert_eq!(skipping.next(at(9), ms(0), None), SkipDecision::Stays);
    let mut open = Skipping::new(0);
    assert_eq!(open.unlock(ms(0), None), Err(SkippingError::Unbalanced));
    assert_eq!(open.sleep(at(5), ms(0), true), Err(SkippingError::Unbalanced));
    assert_eq!(open.decide(ms(0), 0), SkipDecision::Skip(at(9)));
}

#[test]
fn time_skips_while_any_of_several_clients_awaits_result() {
    let mut skipping = locked_state();
    for waiting in 1..=3 {
        skipping.unlock(ms(0), None).unwrap();
        assert_eq!(skipping.decide(ms(0), waiting), SkipDecision::Skip(at(9)));
    }
    for waiting in [2, 1] {
        skipping.lock(None);
        assert_eq!(skipping.decide(ms(0), waiting), SkipDecision::Skip(at(9)), "others wait on");
    }
    skipping.lock(None);
    assert_eq!(skipping.decide(ms(0), 0), SkipDecision::Locked);
}

#[test]
fn unlocked_time_skips_only_while_client_awaits_result() {
    let mut skipping = locked_state();
    skipping.unlock(ms(0), None).unwrap();
    assert_eq!(skipping.decide(ms(20), 0), SkipDecision::Stays, "the client is about to wait");
    assert_eq!(skipping.decide(ms(40), 1), SkipDecision::Skip(at(9)));
    assert_eq!(skipping.decide(ms(60_000), 0), SkipDecision::Stays, "the client is about to lock");
    skipping.lock(None);
    assert_eq!(skipping.decide(ms(60_010), 0), SkipDecision::Locked);
}

#[test]
fn manual_unlock_skips_time_after_a_delay_even_if_no_client_awaits_a_result() {
    let mut skipping = locked_state();
    skipping.unlock(ms(0), None).unwrap();
    assert_eq!(skipping.decide(ms(4_900), 0), SkipDecision::Stays);
    assert_eq!(skipping.decide(ms(5_000), 0), SkipDecision::Skip(at(9)));
    // Other clients that await results make no difference.
    assert_eq!(skipping.decide(ms(5_010), 1), SkipDecision::Skip(at(9)));
    assert_eq!(skipping.decide(ms(5_020), 0), SkipDecision::Skip(at(9)));
    skipping.lock(None);
    assert_eq!(skipping.decide(ms(5_030), 0), SkipDecision::Locked);
}

#[test]
fn sleep_with_unlock_relocks_time_when_it_ends() {
    let mut skipping = locked_state();
    let long = skipping.sleep(at(50), ms(0), false).unwrap();
    assert_eq!(skipping.decide(ms(0), 0), SkipDecision::Locked, "it waits as time goes on");
    let short = skipping.sleep(at(20), ms(0), true).unwrap();
    assert_eq!(skipping.decide(ms(0), 0), SkipDecision::Skip(at(9)));
    assert_eq!(skipping.next(at(9), ms(0), Some(at(90))), SkipDecision::Skip(at(20)));
    skipping.wake(at(19), ms(0));
    assert!(skipping.sleeps(short));
    skipping.wake(at(20), ms(0));
    assert!(!skipping.sleeps(short) && skipping.sleeps(long));
    assert_eq!(skipping.next(at(20), ms(0), Some(at(90))), SkipDecision::Locked);
    let cancelled = skipping.sleep(at(40), ms(0), true).unwrap();
    skipping.end_sleep(cancelled, ms(0));
    assert!(skipping.is_locked());
}

#[test]
fn running_activity_blocks_time_skipping_unless_it_sleeps() {
    let mut skipping = locked_state();
    skipping.unlock(ms(0), None).unwrap();
    skipping.set_attempts(RUN, ms(10), &[(5, 1)]);
    assert_eq!(skipping.decide(ms(60_000), 1), SkipDecision::Stays);
    skipping.sleep(at(20), ms(60_000), true).unwrap();
    assert_eq!(
        skipping.decide(ms(60_100), 1),
        SkipDecision::Stays,
        "it may be the test that sleeps"
    );
    assert_eq!(skipping.next(at(1), ms(60_100), Some(at(30))), SkipDecision::Skip(at(20)));
    assert_eq!(skipping.decide(ms(60_500), 1), SkipDecision::Skip(at(9)), "such as its timeout");
    // The next attempt has not called, but the sleep of the last one continues.
    skipping.set_attempts(RUN, ms(60_510), &[(5, 2)]);
    assert_eq!(skipping.decide(ms(90_000), 1), SkipDecision::Stays);
    skipping.set_attempts(RUN, ms(90_010), &[]);
    assert_eq!(skipping.decide(ms(90_010), 1), SkipDecision::Skip(at(9)));
}

/// An activity that began at 10 ms, and somebody who sleeps since 20 ms.
fn with_sleeper() -> Skipping {
    let mut skipping = locked_state();
    skipping.set_attempts(RUN, ms(10), &[(5, 1)]);
    skipping.sleep(at(20), ms(20), true).unwrap();
    skipping
}

#[test]
fn sleep_of_abandoned_activity_does_not_unlock_time() {
    // The test terminates the workflow.
    let mut skipping = with_sleeper();
    skipping.record_change(ms(30));
    skipping.set_attempts(RUN, ms(40), &[]);
    assert_eq!(skipping.decide(ms(60_000), 0), SkipDecision::Locked);
    skipping.unlock(ms(60_000), None).unwrap();
    assert_eq!(skipping.decide(ms(60_000), 0), SkipDecision::Stays, "the test is about to wait");
    assert_eq!(skipping.decide(ms(60_010), 1), SkipDecision::Skip(at(9)));
    skipping.wake(at(20), ms(60_020));
    assert!(!skipping.is_locked(), "the test's own call counts");

    // The attempt times out while the test awaits the result.
    let mut skipping = with_sleeper();
    skipping.unlock(ms(30), None).unwrap();
    skipping.set_attempts(RUN, ms(40), &[]);
    skipping.lock(None);
    assert_eq!(skipping.decide(ms(50), 0), SkipDecision::Locked);
}

#[test]
fn sleep_call_from_test_code_keeps_skipping_time_after_activities_end() {
    type Steps = fn(&mut Skipping);
    let cases: [(&str, Steps, Steps); 5] = [
        ("nobody else acts", |_| {}, |_| {}),
        ("the change came before the sleep", |s| s.record_change(ms(15)), |_| {}),
        (
            "the worker answers",
            |s| {
                s.record_change(ms(30));
                s.record_report(Some((RUN, 5, 1)));
            },
            |_| {},
        ),
        (
            "somebody answers by ID",
            |s| {
                s.record_change(ms(30));
                s.record_report(None);
            },
            |_| {},
        ),
        (
            "the worker answers late",
            |s| s.record_change(ms(30)),
            |s| s.record_report(Some((RUN, 5, 1))),
        ),
    ];
    for (case, before, after) in cases {
        let mut skipping = with_sleeper();
        before(&mut skipping);
        skipping.set_attempts(RUN, ms(40), &[]);
        after(&mut skipping);
        assert_eq!(skipping.decide(ms(50), 0), SkipDecision::Skip(at(9)), "{case}");
    }
}

#[test]
fn activity_awaiting_result_does_not_block_time_skipping() {
    let mut skipping = Skipping::new(0);
    skipping.set_attempts(RUN, ms(10), &[(5, 1), (6, 1)]);
    skipping.unlock(ms(20), None).unwrap();
    assert_eq!(skipping.decide(ms(60_000), 1), SkipDecision::Stays, "the other one works");
    skipping.set_attempts(RUN, ms(60_000), &[(5, 1)]);
    assert_eq!(skipping.decide(ms(60_000), 1), SkipDecision::Skip(at(9)));
    assert_eq!(skipping.decide(ms(60_010), 0), SkipDecision::Stays, "it has its result");
    skipping.lock(None);
    assert_eq!(skipping.decide(ms(90_000), 0), SkipDecision::Stays, "it works on");
}

#[test]
fn interrupted_connection_undoes_its_locks_and_unlocks() {
    let mut skipping = locked_state();
    let (test, other) = (skipping.connect(), skipping.connect());
    skipping.unlock(ms(0), Some(test)).unwrap();
    skipping.begin_call(test);
    assert_eq!(skipping.decide(ms(0), 1), SkipDecision::Skip(at(9)));
    skipping.lock(Some(other));
    skipping.lock(Some(other));
    skipping.begin_call(other);
    skipping.end_call(other, ms(0), false);
    skipping.disconnect(other, ms(10));
    assert_eq!(skipping.decide(ms(0), 1), SkipDecision::Skip(at(9)), "its locks are gone");
    skipping.disconnect(test, ms(10));
    assert_eq!(skipping.decide(ms(10), 0), SkipDecision::Locked);
    // A client that disconnects by itself has finished its work.
    let tool = skipping.connect();
    skipping.begin_call(tool);
    skipping.unlock(ms(20), Some(tool)).unwrap();
    skipping.end_call(tool, ms(20), true);
    skipping.disconnect(tool, ms(20));
    assert_eq!(skipping.decide(ms(20), 1), SkipDecision::Skip(at(9)));
}

#[test]
fn activity_stops_blocking_time_skipping_when_worker_disconnects() {
    let mut skipping = locked_state();
    skipping.unlock(ms(0), None).unwrap();
    let worker = skipping.connect();
    skipping.set_attempts(RUN, ms(10), &[(5, 1)]);
    skipping.record_given((RUN, 5, 1), worker);
    assert_eq!(skipping.decide(ms(60_000), 1), SkipDecision::Stays);
    skipping.disconnect(worker, ms(60_000));
    assert_eq!(skipping.decide(ms(60_000), 1), SkipDecision::Skip(at(9)));
    // The worker disconnected before its task came.
    skipping.set_attempts(RUN, ms(60_010), &[(5, 2)]);
    skipping.record_given((RUN, 5, 2), worker);
    assert_eq!(skipping.decide(ms(60_010), 1), SkipDecision::Skip(at(9)));
}

#[test]
fn sleeps_and_unlocks_beyond_caller_limit_are_rejected() {
    let mut skipping = locked_state();
    for _ in 0..CALLERS_MAX {
        skipping.sleep(at(5), ms(0), false).unwrap();
        skipping.unlock(ms(0), None).unwrap();
    }
    assert_eq!(skipping.sleep(at(5), ms(0), false), Err(SkippingError::Crowded));
    assert_eq!(skipping.unlock(ms(0), None), Err(SkippingError::Crowded));
}
