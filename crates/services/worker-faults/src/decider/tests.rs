//! Tests of the decisions.

use super::*;

const STEP: TaskSummary =
    TaskSummary { is_retry: false, closes_run: false, sleeps: false, has_local_activities: false };
const SLEEP: TaskSummary = TaskSummary { sleeps: true, ..STEP };
const CLOSE: TaskSummary = TaskSummary { closes_run: true, ..STEP };

fn call(method: &'static str, is_change: bool) -> ClientCall {
    ClientCall { method, is_change, fingerprint: 0 }
}

fn decider(rules: &str) -> FaultDecider {
    let rules = rules.split(';').map(|rule| rule.parse().unwrap());
    FaultDecider::new(FaultPlan::new(3, rules))
}

fn workflow(id: &str) -> WorkflowKey {
    WorkflowKey { namespace: "n".into(), workflow_id: id.into() }
}

fn attempt(activity_id: &str, attempt: i32) -> ActivityAttempt<'_> {
    let (run_id, activity_type) = ("r", "charge");
    ActivityAttempt { run_id, activity_id, activity_type, attempt, has_heartbeat_timeout: true }
}

#[test]
fn injected_faults_depend_only_on_seed_and_workflow_id() {
    let faults = |seed, id: &str| {
        let mut decider = FaultDecider::new(FaultPlan::new(seed, ["all=50%".parse().unwrap()]));
        let (key, other) = (workflow(id), workflow("other"));
        let mut fired = Vec::new();
        for n in 0..20 {
            // What happens to others does not matter.
            for _ in 0..n {
                decider.task(&other, STEP);
            }
            let next =
                (decider.message(&key, "signal a", 9), decider.call(&key, call("Query", false)));
            fired.push(format!("{next:?} {:?}", decider.task(&key, STEP)));
        }
        fired
    };
    assert_eq!(faults(1, "w"), faults(1, "w"));
    assert_ne!(faults(1, "w"), faults(2, "w"));
    assert_ne!(faults(1, "w"), faults(1, "v"));
}

#[test]
fn activity_faults_do_not_depend_on_response_order() {
    let mut decider = decider("lost-answer=50%");
    let key = workflow("w");
    let ids: Vec<String> = (0..20).map(|n| n.to_string()).collect();
    for id in &ids {
        decider.schedule(&key, "r", (id, "charge"));
    }
    let forwards: Vec<_> = ids.iter().map(|id| decider.attempt(&key, &attempt(id, 1))).collect();
    let backwards = ids.iter().rev().map(|id| decider.attempt(&key, &attempt(id, 1)));
    let mut backwards: Vec<_> = backwards.collect();
    backwards.reverse();
    assert_eq!(forwards, backwards);
    assert!(forwards.contains(&None) && forwards.contains(&Some(InjectedFault::LostAnswer)));
}

#[test]
fn every_call_and_task_eventually_succeeds_at_full_fault_rate() {
    let mut decider = decider(
        "all=100%, final-replay=0%, exhausted, dead-worker, late-heartbeat, disconnect, reset",
    );
    let key = workflow("w");
    assert!((0..3).all(|n| decider.call(&key, call("Read", false)).refusal.is_some() == (n < 2)));
    let mut calls = (0..8).map(|_| decider.call(&key, call("Start", true)).refusal);
    let each = [
        Some(InjectedFault::Unavailable),
        Some(InjectedFault::Exhausted),
        Some(InjectedFault::Disconnect),
        None,
    ];
    assert!(each.into_iter().cycle().take(8).all(|fault| calls.next() == Some(fault)));
    decider.schedule(&key, "r", ("1", "charge"));
    let attempts: Vec<_> =
        (1..6).map(|n| decider.attempt(&key, &attempt("1", n)).is_some()).collect();
    assert_eq!(attempts, [true, true, true, false, false]);
    let tasks: Vec<bool> = (0..4).map(|_| decider.task(&key, STEP).discard.is_some()).collect();
    assert_eq!(tasks, [true, false, true, false]);
    assert!(decider.task(&key, STEP).discard.is_some() && decider.task(&key, STEP).resets);
    decider.record_reset(&key);
    assert!(!decider.task(&key, STEP).resets && !decider.task(&key, STEP).resets);
}

#[test]
fn fault_rules_apply_only_to_matching_workflow_or_queue() {
    let mut decider = decider("none; workflow=Order: no-cache");
    let key = workflow("w");
    assert!(!decider.task(&key, STEP).evicts);
    decider.learn(&key, "q", "Order");
    assert!(decider.task(&key, STEP).evicts);
    decider.set_plan(FaultPlan::new(1, ["queue=q: message-burst".parse().unwrap()]));
    let faults = TaskFaults { is_busy: true, ..TaskFaults::default() };
    assert_eq!(decider.task(&key, STEP), faults);
    assert!(!decider.task(&workflow("v"), STEP).is_busy);
}

#[test]
fn upgrade_and_rollback_faults_switch_workflow_version() {
    use DesiredVersion::{Newest, Oldest};
    let versions = |rules| {
        let (mut decider, key) = (decider(rules), workflow("w"));
        let tasks = (0..4).filter_map(|_| {
            let version = decider.version(&key);
            decider.change_version(&key);
            version
        });
        tasks.collect::<Vec<_>>()
    };
    assert_eq!(versions("upgrade"), [Oldest, Newest, Newest, Newest]);
    assert_eq!(versions("rollback"), [Newest, Oldest, Oldest, Oldest]);
    assert_eq!(versions("rollback, upgrade"), [Oldest, Newest, Oldest, Oldest]);
    assert_eq!(versions("all=100%"), []);
}

#[test]
fn faults_not_yet_in_history_are_returned_once() {
    let mut decider = decider("none");
    let key = workflow("w");
    decider.record_unmarked(&key, InjectedFault::SlowCall);
    decider.record_unmarked(&key, InjectedFault::SlowCall);
    assert_eq!(decider.take_unmarked(&key), [InjectedFault::SlowCall]);
    assert!(decider.take_unmarked(&key).is_empty());
}

#[test]
fn oldest_workflow_is_evicted_at_tracking_limit() {
    let mut decider = decider("none");
    for n in 0..=WORKFLOWS_MAX {
        decider.learn(&workflow(&n.to_string()), "q", "W");
    }
    assert_eq!((decider.by_workflow.len(), decider.order.len()), (WORKFLOWS_MAX, WORKFLOWS_MAX));
    assert!(!decider.by_workflow.contains_key(&workflow("0")));
}

#[test]
fn no_cache_fault_defers_eviction_of_sleeping_workflow() {
    let (mut decider, key) = (decider("no-cache"), workflow("w"));
    let evictions = [STEP, SLEEP, SLEEP, STEP].map(|task| decider.task(&key, task).evicts);
    assert_eq!(evictions, [true, false, false, true]);
    assert_eq!(decider.replay_cause(&key), Some(InjectedFault::NoCache));
    assert_eq!(decider.task(&key, CLOSE), TaskFaults::default());
    let kept = (0..).take_while(|_| !decider.task(&key, SLEEP).evicts).count();
    assert_eq!(kept, usize::from(DEFERRALS_MAX));
    // A run that only sleeps replays before it closes.
    let discards = [SLEEP, CLOSE, CLOSE].map(|task| decider.task(&key, task).discard);
    assert_eq!(discards, [None, Some(InjectedFault::NoCache), None]);
}

#[test]
fn final_replay_fault_discards_the_last_workflow_task_once() {
    let (mut decider, key) = (decider("final-replay"), workflow("w"));
    let discards = [STEP, SLEEP, CLOSE, CLOSE].map(|task| decider.task(&key, task).discard);
    assert_eq!(discards, [None, None, Some(InjectedFault::FinalReplay), None]);
}

#[test]
fn concurrent_call_does_not_make_an_already_refused_call_fail_again() {
    let (mut decider, key) = (decider("unavailable, exhausted"), workflow("w"));
    let request = |fingerprint| ClientCall { fingerprint, ..call("Signal", true) };
    assert!(decider.call(&key, request(0)).refusal.is_some());
    // Another call uses up the method's refusals, so that they start again.
    while decider.call(&key, request(1)).refusal.is_some() {}
    assert_eq!(decider.call(&key, request(0)), CallFaults::default());
}

#[test]
fn delaying_faults_use_at_most_half_of_each_timeout() {
    let seconds = |n: u64| Time::from_millis(n * 1_000);
    let (mut decider, parent, child) =
        (decider("late-message, repeated-message, message-burst"), workflow("p"), workflow("c"));
    let first = RunTimeouts { execution_deadline: Some(seconds(20)), ..RunTimeouts::default() };
    decider.learn_timeouts(&parent, &first);
    let second = RunTimeouts { started: seconds(8), is_continued: true, ..first };
    decider.learn_timeouts(&parent, &second);
    let task_timeout = Some(Duration::from_millis(900));
    let of_child = RunTimeouts { parent: Some(parent), task_timeout, ..RunTimeouts::default() };
    decider.learn_timeouts(&child, &of_child);
    assert_eq!(decider.delay_limit(&child), Some(seconds(10)));
    assert!(!decider.task(&child, STEP).is_busy);
    decider.set_time(seconds(9));
    assert!(decider.message(&child, "signal a", 9).is_late);
    decider.set_time(seconds(10));
    let faults = MessageFaults { is_late: false, is_repeated: true };
    assert_eq!(decider.message(&child, "signal a", 9), faults);
}

#[test]
fn no_task_timeout_is_injected_after_half_of_the_run_timeout() {
    let (mut decider, key) = (decider("task-timeout"), workflow("w"));
    let run_deadline = Some(Time::from_millis(10_000));
    decider.learn_timeouts(&key, &RunTimeouts { run_deadline, ..RunTimeouts::default() });
    let discards = [STEP, STEP].map(|task| decider.task(&key, task).discard);
    assert_eq!(discards, [Some(InjectedFault::TaskTimeout), None]);
    decider.set_time(Time::from_millis(5_000));
    assert_eq!(decider.task(&key, STEP).discard, None);
}

#[test]
fn repeated_message_count_is_limited_per_workflow() {
    let (mut decider, key) = (decider("repeated-message"), workflow("w"));
    let copies = (0..2_000).filter(|_| decider.message(&key, "update a", 9).is_repeated).count();
    assert_eq!(copies, REPEATED_MESSAGES_MAX);
    assert!(decider.message(&workflow("v"), "update a", 9).is_repeated);
}

#[test]
fn repeated_message_bytes_are_limited_per_workflow() {
    let (mut decider, key) = (decider("repeated-message"), workflow("w"));
    let half = REPEATED_BYTES_MAX / 2;
    let copies = [1_000_000, half, half, 1].map(|n| decider.message(&key, "s", n).is_repeated);
    assert_eq!(copies, [false, true, true, false]);
}

#[test]
fn faults_enabled_only_by_the_all_keyword_use_brief_delays() {
    for (rule, is_brief) in [("all=100%", true), ("all, late-message, final-replay", false)] {
        let (mut decider, key) = (decider(rule), workflow("w"));
        assert_eq!(decider.delay(&key, InjectedFault::LateMessage) == BRIEF_DELAY, is_brief);
        decider.begin_task(&key);
        decider.set_time(Time::ZERO + LOST_WORK_MAX * 2);
        assert_eq!(decider.task(&key, CLOSE).discard.is_none(), is_brief);
    }
}

#[test]
fn final_replay_fault_limits_injected_timeouts_to_tasks_with_local_activities() {
    let (mut decider, key) = (decider("task-timeout, final-replay"), workflow("w"));
    let local = TaskSummary { has_local_activities: true, ..STEP };
    let discards = [STEP, local, local, CLOSE, CLOSE].map(|task| decider.task(&key, task).discard);
    let (timeout, replay) = (Some(InjectedFault::TaskTimeout), Some(InjectedFault::FinalReplay));
    assert_eq!(discards, [None, timeout, None, replay, None]);
}
