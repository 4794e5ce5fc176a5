//! A limit that keeps the newest run, with messages that are late or repeated.

use everspan_execution::gate::GateCall;

use super::*;

fn debounced_family() -> Family {
    let KnownLimits::Some(mut all) = one_permit(ConcurrencyState::Active) else { unreachable!() };
    for limit in Arc::make_mut(&mut all).limits.values_mut() {
        Arc::make_mut(limit).keeps_newest = true;
    }
    Family::new(KnownLimits::Some(all))
}

/// Starts a run, and returns its messages instead of delivering them.
fn start_undelivered(family: &mut Family, id: &str, is_delayed: bool) -> Vec<Message> {
    family.now = family.now + Duration::from_millis(1);
    family.begin(api::StartWorkflowExecutionRequest {
        workflow_id: id.into(),
        workflow_type: Some(WorkflowType { name: LIMITED.into() }),
        task_queue: queue("q"),
        workflow_start_delay: seconds(if is_delayed { 60 } else { 0 }),
        ..Default::default()
    });
    family.messages.drain(..).collect()
}

fn deliver(family: &mut Family, messages: &[Message]) {
    family.messages.extend(messages.iter().cloned());
    family.deliver();
}

fn open_workflows(family: &Family) -> Vec<&str> {
    family.runs.iter().filter(|run| run.state().is_running()).map(Run::workflow_id).collect()
}

fn has_gate_rows(family: &Family) -> bool {
    !family.shard.store.table.scan(b"g", b"h", usize::MAX, false).unwrap().is_empty()
}

#[test]
fn debounce_keeps_newest_run_despite_reordered_and_duplicate_messages() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut family = debounced_family();
        let sent = ["a", "b", "c"].map(|id| start_undelivered(&mut family, id, true));
        for _ in 0..2 {
            order.into_iter().for_each(|at: usize| deliver(&mut family, &sent[at]));
            assert_eq!(open_workflows(&family), ["c"], "{order:?}");
        }
        family.call("c", api::TerminateWorkflowExecutionRequest::default());
        family.deliver();
        assert!(!has_gate_rows(&family));
    }
}

#[test]
fn debounce_spares_run_that_began_before_replace_request_arrived() {
    let mut family = debounced_family();
    family.start("a");
    for message in start_undelivered(&mut family, "b", true) {
        family.receive(message);
    }
    assert!(matches!(family.messages[0].body, Body::Replace { .. }));
    family.take_task("a");
    family.deliver();
    assert_eq!(open_workflows(&family), ["a", "b"]);
}

#[test]
fn older_run_reported_late_is_debounced_only_after_newer_run_gives_up_its_permit() {
    let mut family = debounced_family();
    let late = start_undelivered(&mut family, "a", true);
    let newer = start_undelivered(&mut family, "b", false);
    deliver(&mut family, &newer);
    deliver(&mut family, &late);
    assert_eq!(open_workflows(&family), ["a", "b"]);
    // No worker comes, so the newer run yields its permit.
    assert!(family.wake_next(Duration::from_secs(5)));
    family.deliver();
    assert_eq!(open_workflows(&family), ["b"]);
}

#[test]
fn debounce_replaces_workflow_retry_with_newer_run() {
    for is_queued in [true, false] {
        let mut family = debounced_family();
        family.begin(api::StartWorkflowExecutionRequest {
            workflow_id: "a".into(),
            workflow_type: Some(WorkflowType { name: LIMITED.into() }),
            task_queue: queue("q"),
            retry_policy: Some(Default::default()),
            ..Default::default()
        });
        family.deliver();
        family.work("a", Vec::new());
        family.deliver();
        if is_queued {
            family.start("b");
        }
        let failure = Some(Default::default());
        let fail = everspan_proto::command::FailWorkflowExecutionCommandAttributes { failure };
        let fail = Attributes::FailWorkflowExecutionCommandAttributes(fail);
        family.work("a", vec![command(CommandType::FailWorkflowExecution, fail)]);
        family.deliver();
        if !is_queued {
            assert_eq!(open_workflows(&family), ["a"]);
            family.start("b");
        }
        assert_eq!(open_workflows(&family), ["b"]);
        let retry = family.runs[family.latest("a")].state();
        assert!(retry.info.attempt == 2 && retry.is_replaced());
    }
}

#[test]
fn terminated_newer_run_does_not_debounce_older_run_reported_late() {
    let mut family = debounced_family();
    let late = start_undelivered(&mut family, "a", true);
    let newer = start_undelivered(&mut family, "b", true);
    deliver(&mut family, &newer);
    family.call("b", api::TerminateWorkflowExecutionRequest::default());
    deliver(&mut family, &late);
    assert_eq!(open_workflows(&family), ["a"]);
}

#[test]
fn removed_debounce_limit_replaces_no_run_and_leaves_no_rows() {
    let mut family = debounced_family();
    let first = start_undelivered(&mut family, "a", true);
    deliver(&mut family, &first);
    let second = start_undelivered(&mut family, "b", true);
    assert!(matches!(second[0].body, Body::ToGate { call: GateCall::Announce(_), .. }));
    family.messages.extend(second);
    let none =
        ConcurrencyLimits { last_number: 1, revision: 2, ..ConcurrencyLimits::new(NAMESPACE) };
    family.set_limits(KnownLimits::Some(Arc::new(none)));
    assert_eq!(open_workflows(&family), ["a", "b"]);
    assert!(!has_gate_rows(&family));
}
