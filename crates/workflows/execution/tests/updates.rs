//! Updates and speculative workflow tasks: inputs and their effects.

#![allow(clippy::unwrap_used, missing_docs)]

use std::time::Duration;

use everspan_execution::{
    TaskChange, Transition, speculative_deadline,
    update::{UpdateEvent, UpdateStatus},
};
use everspan_proto::{
    enums::{EventType, SuggestContinueAsNewReason},
    history::history_event::Attributes,
    protocol::Message,
    update, workflowservice as api,
};
use everspan_types::{Error, Limits, Poller, Result};
use prost::Message as _;

use crate::common::{
    begin,
    test_run::{TestRun, kinds},
    token,
};

impl TestRun {
    /// A run with a completed first workflow task.
    fn idle(limits: Limits) -> Self {
        let begun = begin(&limits, api::StartWorkflowExecutionRequest::default());
        let mut run = Self::of(limits, begun);
        run.start_task();
        run.complete_task(&[]);
        run
    }

    fn request_update(&mut self, id: &str) -> Result<Transition> {
        let meta = Some(update::Meta { update_id: id.into(), ..Default::default() });
        let request = update::Request { meta, ..Default::default() };
        self.change(|t| t.admit_update(&request, 0))?;
        Ok(self.last.clone())
    }

    fn complete_task(&mut self, messages: &[Message]) -> Transition {
        let token = token(&self.state);
        let request = api::RespondWorkflowTaskCompletedRequest {
            messages: messages.to_vec(),
            ..Default::default()
        };
        self.change(|t| t.complete_workflow_task(&token, &request)).unwrap();
        self.last.clone()
    }

    /// One update from the call to the outcome.
    fn update(&mut self, id: &str) {
        self.request_update(id).unwrap();
        self.start_task();
        self.complete_task(&[accept(id), respond(id)]);
    }
}

fn message(id: &str, kind: &str, value: Vec<u8>) -> Message {
    let type_url = format!("type.googleapis.com/temporal.api.update.v1.{kind}");
    Message {
        id: format!("{id}/{kind}"),
        protocol_instance_id: id.into(),
        body: Some(prost_types::Any { type_url, value }),
        ..Message::default()
    }
}

fn accept(id: &str) -> Message {
    let body = update::Acceptance {
        accepted_request_message_id: format!("{id}/request"),
        accepted_request_sequencing_event_id: 1,
        ..Default::default()
    };
    message(id, "Acceptance", body.encode_to_vec())
}

fn reject(id: &str) -> Message {
    message(id, "Rejection", update::Rejection::default().encode_to_vec())
}

fn respond(id: &str) -> Message {
    let meta = Some(update::Meta { update_id: id.into(), ..Default::default() });
    let body = update::Response { meta, outcome: Some(update::Outcome::default()) };
    message(id, "Response", body.encode_to_vec())
}

#[test]
fn closing_workflow_rejects_new_updates_but_not_repeated_ones() {
    let mut run = TestRun::idle(Limits::default());
    run.update("completed");
    run.request_update("accepted").unwrap();
    run.start_task();
    run.complete_task(&[accept("accepted")]);
    run.request_update("sent").unwrap();
    run.start_task();
    run.state.info.close_attempted = true;
    for id in ["completed", "accepted", "sent"] {
        assert!(run.request_update(id).unwrap().is_soft, "{id}");
    }
    assert!(matches!(run.request_update("new"), Err(Error::ResourceExhausted { .. })));
}

#[test]
fn rejected_update_writes_nothing() {
    let mut run = TestRun::idle(Limits::default());
    let before = run.state.stored_state();
    let admitted = run.request_update("u").unwrap();
    assert!(admitted.is_soft);
    assert!(matches!(admitted.tasks.as_slice(), [TaskChange::Add(_)]));
    assert!(run.start_task().is_soft);
    assert_eq!(run.state.registry.messages(6)[0].id, "u/request");
    let done = run.complete_task(&[reject("u")]);
    assert!(done.is_soft);
    assert!(matches!(done.updates[0].what, UpdateEvent::Rejected(_)));
    assert_eq!(run.state.update_status("u"), None);
    let mut after = run.state.stored_state();
    after.info.workflow_task_stamp = before.info.workflow_task_stamp;
    assert_eq!(before, after);
}

#[test]
fn repeated_poll_for_speculative_task_writes_nothing() {
    let mut run = TestRun::idle(Limits::default());
    run.request_update("u").unwrap();
    let stamp = run.state.info.workflow_task.as_ref().unwrap().stamp;
    let poller = Poller { request_id: "poll".into(), ..Poller::default() };
    for _ in 0..2 {
        run.change(|t| t.start_workflow_task(stamp, &poller)).unwrap();
        assert!(run.last.is_soft);
        assert_eq!(kinds(&run.last.events), []);
    }
    assert!(run.complete_task(&[reject("u")]).is_soft);
}

#[test]
fn accepted_update_writes_all_events_of_its_speculative_task() {
    let mut run = TestRun::idle(Limits::default());
    run.request_update("u").unwrap();
    run.start_task();
    let done = run.complete_task(&[accept("u")]);
    assert_eq!(
        kinds(&done.events),
        [
            EventType::WorkflowTaskScheduled,
            EventType::WorkflowTaskStarted,
            EventType::WorkflowTaskCompleted,
            EventType::WorkflowExecutionUpdateAccepted,
        ]
    );
    assert_eq!(run.state.update_status("u"), Some(UpdateStatus::Accepted));
}

#[test]
fn a_lost_speculative_task_cannot_be_completed() {
    let mut run = TestRun::idle(Limits::default());
    run.request_update("u").unwrap();
    run.start_task();
    let old = token(&run.state);
    run.crash();
    assert_eq!(run.state.update_status("u"), None);
    run.now = run.now + Duration::from_secs(1);
    run.request_update("u").unwrap();
    run.start_task();
    let request = api::RespondWorkflowTaskCompletedRequest::default();
    let refused = run.change(|t| t.complete_workflow_task(&old, &request));
    assert!(matches!(refused, Err(Error::NotFound(_))));
    run.complete_task(&[accept("u"), respond("u")]);
}

#[test]
fn unstarted_speculative_task_times_out_after_five_seconds() {
    let mut run = TestRun::idle(Limits::default());
    run.request_update("u").unwrap();
    assert_eq!(speculative_deadline(&run.state), Some(run.now + Duration::from_secs(5)));
    assert_eq!(everspan_execution::next_deadline(&run.state), None, "no row for it");
    run.now = run.now + Duration::from_secs(5);
    let woken = run.apply(|t| t.wake());
    assert_eq!(
        kinds(&woken.events),
        [
            EventType::WorkflowTaskScheduled,
            EventType::WorkflowTaskTimedOut,
            EventType::WorkflowTaskScheduled,
        ]
    );
    assert_eq!(run.state.update_status("u"), Some(UpdateStatus::Admitted));
}

#[test]
fn update_limit_is_enforced_after_suggesting_continue_as_new() {
    let limits = Limits { updates_max: 4, suggest_continue_as_new_updates: 3, ..Limits::default() };
    let mut run = TestRun::idle(limits);
    for id in ["a", "b"] {
        run.update(id);
    }
    run.request_update("c").unwrap();
    run.start_task();
    let done = run.complete_task(&[accept("c"), respond("c")]);
    let Some(Attributes::WorkflowTaskStartedEventAttributes(started)) = &done.events[1].attributes
    else {
        panic!("not started")
    };
    let too_many = SuggestContinueAsNewReason::TooManyUpdates as i32;
    assert_eq!(started.suggest_continue_as_new_reasons, [too_many]);
    run.update("d");
    assert!(run.request_update("d").is_ok(), "a known one is not another");
    let refused = run.request_update("e").unwrap_err();
    assert!(matches!(&refused, Error::FailedPrecondition(m) if m.starts_with(
        "The limit on the total number of distinct updates in this workflow has been reached (4)."
    )));
}

#[test]
fn rejected_updates_do_not_count_toward_update_limit() {
    let mut run = TestRun::idle(Limits { updates_max: 1, ..Limits::default() });
    for id in ["a", "b", "c"] {
        run.request_update(id).unwrap();
        run.start_task();
        run.complete_task(&[reject(id)]);
    }
    run.update("d");
}

#[test]
fn update_over_in_flight_byte_limit_is_rejected() {
    let mut run = TestRun::idle(Limits { updates_in_flight_bytes_max: 12, ..Limits::default() });
    run.request_update("u").unwrap();
    let refused = run.request_update("v").unwrap_err();
    assert!(refused.to_string().contains("total payload size of in-flight updates"), "{refused}");
}

#[test]
fn admitted_update_without_waiting_caller_is_dropped() {
    let mut run = TestRun::idle(Limits::default());
    run.request_update("wanted").unwrap();
    run.request_update("unwanted").unwrap();
    let later = run.now + Duration::from_secs(1);
    let t = run.apply(|t| t.forget_updates(later, |id| id == "wanted"));
    assert!(t.is_soft);
    assert!(run.state.registry.get("wanted").is_some());
    assert!(run.state.registry.get("unwanted").is_none());
}

#[test]
fn failing_workflow_rejects_new_updates_but_not_repeated_ones() {
    let mut run = TestRun::idle(Limits::default());
    run.update("done");
    run.request_update("waits").unwrap();
    run.state.info.workflow_task_attempt = 3;
    assert!(run.request_update("done").is_ok());
    assert!(run.request_update("waits").is_ok());
    assert!(run.request_update("new").is_err());
}
