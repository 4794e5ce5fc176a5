//! Standalone Nexus operations: their lifecycle, and that their rows restore them.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::common;

use everspan_execution::{
    Transaction,
    message::{Body, Completion},
    next_deadline,
    nexus::{
        CompletionResult, HandlerReply,
        callback::{SYSTEM_URL, TOKEN_HEADER},
        handler_error,
    },
    standalone::{
        SCHEDULED_EVENT_ID,
        operation::{self, OperationOutcome},
    },
};
use everspan_proto::{
    common::{Callback, Link, OnConflictOptions, Payload, Payloads, callback},
    enums::{
        CallbackState, EventType, NexusOperationCancellationState as CancelState,
        NexusOperationExecutionStatus as Status, NexusOperationWaitStage as Stage,
        PendingNexusOperationState as Pending, TimeoutType,
    },
    failure::{CanceledFailureInfo, Failure, failure::FailureInfo},
    history::{HistoryEvent, WorkflowExecutionCompletedEventAttributes, history_event::Attributes},
    nexus_api::NexusOperationExecutionInfo,
    workflowservice as api,
};
use everspan_types::{
    CallbackToken, Error, Limits, NamespaceId, NexusToken, Poller, Result, RunId,
};

use common::{
    NOW, ctx,
    test_run::{SECOND, TestRun, seconds},
};

type Start = api::StartNexusOperationExecutionRequest;

fn prepared_request(request: Start) -> Result<Start> {
    let mut request = Start {
        namespace: "default".into(),
        operation_id: "o".into(),
        endpoint: "shop".into(),
        service: "orders".into(),
        operation: "pay".into(),
        identity: "client".into(),
        request_id: "start".into(),
        ..request
    };
    operation::prepare(&mut request, &Limits::default()).map(|()| request)
}

fn start(request: Start) -> TestRun {
    let limits = Limits::default();
    let ids = (NamespaceId(uuid::Uuid::nil()), RunId(uuid::Uuid::from_u128(1)));
    let begun =
        operation::start(ctx(NOW, &limits), ids.0, ids.1, &prepared_request(request).unwrap());
    TestRun::of(limits, begun)
}

fn payload(text: &'static str) -> Payload {
    Payload { data: text.into(), ..Payload::default() }
}

fn started_reply() -> HandlerReply {
    HandlerReply::Started { token: "order-7".into(), links: vec![Link::default()] }
}

fn cancel(id: &str) -> api::RequestCancelNexusOperationExecutionRequest {
    api::RequestCancelNexusOperationExecutionRequest {
        request_id: id.into(),
        reason: "why".into(),
        ..Default::default()
    }
}

fn terminate(id: &str) -> api::TerminateNexusOperationExecutionRequest {
    api::TerminateNexusOperationExecutionRequest {
        request_id: id.into(),
        identity: "operator".into(),
        reason: "enough".into(),
        ..Default::default()
    }
}

impl TestRun {
    /// Hands the next request to a worker.
    fn take(&mut self) -> NexusToken {
        assert!(self.is_offered(), "nobody is to have it");
        let stamp = self.state.the_operation().unwrap().stamp;
        let poller = Poller::default();
        let taken = self.change(|tx| tx.start_nexus_task(SCHEDULED_EVENT_ID, stamp, &poller));
        let stamp = taken.unwrap().stamp;
        let info = &self.state.info;
        NexusToken {
            of_worker: info.namespace,
            namespace: info.namespace,
            workflow_id: info.workflow_id.clone(),
            run_id: info.run_id,
            scheduled_event_id: SCHEDULED_EVENT_ID,
            stamp,
        }
    }

    fn answer(&mut self, token: &NexusToken, answer: HandlerReply) -> Result<()> {
        self.change(|tx| tx.answer_nexus(token, answer))
    }

    /// Completes the workflow that the handler started.
    fn complete(&mut self, result: &'static str) -> Result<()> {
        let result = Some(Payloads { payloads: vec![payload(result)] });
        let attributes = WorkflowExecutionCompletedEventAttributes { result, ..Default::default() };
        let completion = Completion {
            callback: 0,
            request_id: self.state.the_operation().unwrap().request_id.clone(),
            token: "order-7".into(),
            start_time: self.now,
            link: None,
            event: HistoryEvent {
                event_type: EventType::WorkflowExecutionCompleted as i32,
                attributes: Some(Attributes::WorkflowExecutionCompletedEventAttributes(attributes)),
                ..HistoryEvent::default()
            },
        };
        self.change(|tx| tx.nexus_completed(SCHEDULED_EVENT_ID, &completion))
    }

    fn info(&self) -> NexusOperationExecutionInfo {
        let request = api::DescribeNexusOperationExecutionRequest::default();
        operation::describe(&self.state, &self.events, self.now, &request).info.unwrap()
    }

    fn outcome(&self) -> Option<OperationOutcome> {
        operation::outcome(&self.state, self.events.last().unwrap())
    }

    fn failure(&self) -> Failure {
        match self.outcome() {
            Some(OperationOutcome::Failure(failure)) => *failure,
            other => panic!("no failure: {other:?}"),
        }
    }

    fn timeout(&self) -> TimeoutType {
        match self.failure().failure_info {
            Some(FailureInfo::TimeoutFailureInfo(info)) => info.timeout_type(),
            other => panic!("no timeout: {other:?}"),
        }
    }

    fn stage(&self) -> Stage {
        operation::poll(&self.state, self.events.last().unwrap()).wait_stage()
    }
}

#[test]
fn synchronous_result_completes_operation() {
    let mut run = start(Start::default());
    assert_eq!((run.info().status(), run.info().state()), (Status::Running, Pending::Scheduled));
    assert_eq!(run.info().attempt, 1);
    assert_eq!(run.stage(), Stage::Unspecified);
    let token = run.take();
    let result = Some(payload("paid"));
    run.answer(&token, HandlerReply::Completed { result, links: Vec::new() }).unwrap();
    assert_eq!(run.outcome(), Some(OperationOutcome::Result(payload("paid"))));
    let info = run.info();
    assert_eq!(
        (info.status(), info.state(), info.attempt),
        (Status::Completed, Pending::Unspecified, 1)
    );
    assert_eq!(info.last_attempt_complete_time, info.close_time);
    assert_eq!(run.stage(), Stage::Closed);
    let events = run.events.len();
    run.answer(&token, started_reply()).unwrap();
    assert_eq!(run.events.len(), events, "it is over");
    assert_eq!(next_deadline(&run.state), None);
}

#[test]
fn callback_completes_asynchronous_operation() {
    let mut run = start(Start::default());
    let token = run.take();
    run.answer(&token, started_reply()).unwrap();
    assert!(!run.is_offered(), "there is no workflow that would look at it");
    let info = run.info();
    assert_eq!((info.state(), info.operation_token.as_str()), (Pending::Started, "order-7"));
    assert_eq!(info.links, [Link::default()]);
    assert_eq!(run.stage(), Stage::Started);
    run.complete("paid").unwrap();
    assert_eq!(run.outcome(), Some(OperationOutcome::Result(payload("paid"))));
    assert!(run.complete("paid twice").is_err());
}

#[test]
fn callback_completes_operation_before_start_response_arrives() {
    let mut run = start(Start::default());
    let token = run.take();
    run.complete("paid").unwrap();
    let kinds: Vec<_> = run.events.iter().map(HistoryEvent::event_type).collect();
    assert_eq!(
        kinds,
        [
            EventType::NexusOperationScheduled,
            EventType::NexusOperationStarted,
            EventType::NexusOperationCompleted
        ]
    );
    run.answer(&token, started_reply()).unwrap();
    assert_eq!(run.events.len(), 3);
}

#[test]
fn failed_start_requests_are_retried_with_exponential_backoff() {
    let mut run = start(Start::default());
    for wait in [1, 2, 4] {
        let token = run.take();
        let failure = handler_error("INTERNAL", "no");
        run.answer(&token, HandlerReply::Error(Box::new(failure.clone()))).unwrap();
        let info = run.info();
        assert_eq!((info.state(), info.last_attempt_failure), (Pending::BackingOff, Some(failure)));
        let next = run.now + SECOND * wait;
        assert_eq!(info.next_attempt_schedule_time, Some(next.to_proto()));
        run.pass(SECOND * wait);
    }
    assert_eq!(run.info().attempt, 4);
    let token = run.take();
    let failure = handler_error("BAD_REQUEST", "never");
    run.answer(&token, HandlerReply::Error(Box::new(failure.clone()))).unwrap();
    assert_eq!(run.failure(), failure);
    let info = run.info();
    assert_eq!((info.status(), info.attempt), (Status::Failed, 4));
    assert_eq!(info.last_attempt_failure, Some(failure));
}

#[test]
fn each_timeout_type_closes_operation() {
    let mut run = start(Start { schedule_to_start_timeout: seconds(5), ..Start::default() });
    run.pass(SECOND * 5);
    assert_eq!(run.timeout(), TimeoutType::ScheduleToStart);
    assert_eq!(run.info().status(), Status::TimedOut);
    assert!(!run.is_offered());

    let request = Start {
        schedule_to_start_timeout: seconds(5),
        start_to_close_timeout: seconds(7),
        ..Start::default()
    };
    let mut run = start(request);
    let token = run.take();
    run.answer(&token, started_reply()).unwrap();
    run.pass(SECOND * 6);
    assert_eq!(run.outcome(), None);
    run.pass(SECOND);
    assert_eq!(run.timeout(), TimeoutType::StartToClose);

    let mut run = start(Start {
        schedule_to_close_timeout: seconds(9),
        start_to_close_timeout: seconds(20),
        ..Start::default()
    });
    assert_eq!(run.info().start_to_close_timeout, seconds(9), "no part is longer than the whole");
    assert_eq!(run.info().expiration_time, Some((NOW + SECOND * 9).to_proto()));
    run.pass(SECOND);
    let token = run.take();
    run.answer(&token, started_reply()).unwrap();
    run.pass(SECOND * 8);
    assert_eq!(run.timeout(), TimeoutType::ScheduleToClose);
}

#[test]
fn unanswered_start_request_is_retried_after_ten_seconds() {
    let mut run = start(Start::default());
    let token = run.take();
    run.pass(SECOND * 10);
    assert_eq!(run.info().state(), Pending::BackingOff);
    assert!(run.answer(&token, started_reply()).is_err(), "another request is under way");
    run.pass(SECOND);
    assert!(run.is_offered());
}

#[test]
fn operation_keeps_running_after_cancel_request_until_handler_ends_it() {
    let mut run = start(Start::default());
    run.change(|tx| tx.request_cancel_operation(&cancel("one"))).unwrap();
    run.change(|tx| tx.request_cancel_operation(&cancel("one"))).unwrap();
    assert!(run.change(|tx| tx.request_cancel_operation(&cancel("two"))).is_err());
    let info = run.info().cancellation_info.unwrap();
    assert_eq!((info.reason.as_str(), info.attempt), ("why", 0));
    assert_eq!(info.requested_time, Some(NOW.to_proto()));
    run.pass(SECOND);
    let token = run.take();
    run.answer(&token, started_reply()).unwrap();
    assert_eq!(run.info().cancellation_info.unwrap().state(), CancelState::Scheduled);
    let token = run.take();
    run.answer(&token, HandlerReply::Error(Box::new(handler_error("UNAVAILABLE", "busy"))))
        .unwrap();
    assert_eq!(run.info().cancellation_info.unwrap().state(), CancelState::BackingOff);
    run.pass(SECOND);
    let token = run.take();
    run.answer(&token, HandlerReply::Canceling).unwrap();
    let info = run.info();
    assert_eq!(info.status(), Status::Running, "until the handler says so");
    let cancellation = info.cancellation_info.unwrap();
    assert_eq!((cancellation.state(), cancellation.attempt), (CancelState::Succeeded, 2));
    assert_eq!(cancellation.requested_time, Some(NOW.to_proto()));
    run.complete("paid").unwrap();
    assert_eq!(run.info().status(), Status::Completed);
}

#[test]
fn handler_can_close_operation_as_canceled() {
    let mut run = start(Start::default());
    let token = run.take();
    let info = FailureInfo::CanceledFailureInfo(CanceledFailureInfo::default());
    let canceled = Failure { failure_info: Some(info), ..Failure::default() };
    run.answer(&token, HandlerReply::Unsuccessful(Box::new(canceled.clone()))).unwrap();
    assert_eq!((run.info().status(), run.failure()), (Status::Canceled, canceled));
    let refused = run.change(|tx| tx.request_cancel_operation(&cancel("one")));
    assert!(matches!(refused, Err(Error::FailedPrecondition(_))));
}

#[test]
fn termination_closes_operation_without_notifying_handler() {
    for is_taken in [false, true] {
        let mut run = start(Start::default());
        let token = is_taken.then(|| run.take());
        run.change(|tx| tx.terminate_operation(&terminate("one"))).unwrap();
        assert!(!run.is_offered());
        let failure = run.failure();
        assert_eq!(failure.message, "enough");
        assert!(matches!(&failure.failure_info,
            Some(FailureInfo::TerminatedFailureInfo(info)) if info.identity == "operator"));
        let events = run.events.len();
        run.change(|tx| tx.terminate_operation(&terminate("one"))).unwrap();
        assert_eq!(run.events.len(), events);
        assert!(run.change(|tx| tx.terminate_operation(&terminate("two"))).is_err());
        if let Some(token) = token {
            run.answer(&token, started_reply()).unwrap();
            assert_eq!(run.info().status(), Status::Terminated);
        }
    }
}

#[test]
fn start_with_id_of_open_operation_attaches_its_links_once() {
    let mut run = start(Start { links: vec![Link::default()], ..Start::default() });
    let options = OnConflictOptions { attach_links: true, ..OnConflictOptions::default() };
    let links = [Link::default(), Link::default()];
    for _ in 0..2 {
        run.change(|tx| tx.attach_to_standalone("other", Some(options), &links, &[])).unwrap();
        assert_eq!(run.info().links.len(), 3);
    }
    assert!(run.state.attached_requests.contains("other"));
}

#[test]
fn callbacks_receive_operation_outcome_as_workflow_close_event() {
    let callback = |workflow_id: &str| {
        let token = CallbackToken {
            namespace: NamespaceId(uuid::Uuid::nil()),
            workflow_id: workflow_id.into(),
            run_id: RunId(uuid::Uuid::from_u128(7)),
            scheduled_event_id: 5,
            request_id: "of the caller".into(),
        };
        let header = [(TOKEN_HEADER.to_owned(), token.to_text())].into();
        let nexus = callback::Nexus { url: SYSTEM_URL.into(), header };
        Callback { variant: Some(callback::Variant::Nexus(nexus)), ..Callback::default() }
    };
    let first = vec![callback("first")];
    let mut run = start(Start { completion_callbacks: first, ..Start::default() });
    let options = OnConflictOptions { attach_completion_callbacks: true, ..Default::default() };
    for _ in 0..2 {
        let later = [callback("later")];
        run.change(|tx| tx.attach_to_standalone("other", Some(options), &[], &later)).unwrap();
    }
    let states = |run: &TestRun| -> Vec<CallbackState> {
        let request = api::DescribeNexusOperationExecutionRequest::default();
        let shown = operation::describe(&run.state, &run.events, run.now, &request);
        shown.completion_callbacks.iter().map(|c| c.info.as_ref().unwrap().state()).collect()
    };
    assert_eq!(states(&run), [CallbackState::Standby; 2]);
    let many = vec![callback("many"); 31];
    let too_many = run.change(|tx| tx.attach_to_standalone("many", Some(options), &[], &many));
    assert!(matches!(too_many, Err(Error::FailedPrecondition(_))));

    run.change(|tx| tx.terminate_operation(&terminate("one"))).unwrap();
    assert_eq!(states(&run), [CallbackState::Scheduled; 2]);
    let reported: Vec<&str> = run.messages.iter().map(|m| m.workflow_id.as_str()).collect();
    assert_eq!(reported, ["first", "later"]);
    for message in &run.messages {
        let Body::Complete(completion) = &message.body else { panic!("{}", message.name()) };
        assert_eq!(completion.request_id, "of the caller");
        assert_eq!(completion.event.event_type(), EventType::WorkflowExecutionFailed);
        let CompletionResult::Unsuccessful { failure, is_canceled } = completion.result() else {
            panic!()
        };
        assert_eq!((failure.message.as_str(), is_canceled), ("enough", false));
    }
    let answer = |tx: &mut Transaction<'_>, n: u64, is_taken| {
        tx.callback_answered(n, is_taken);
        Ok(())
    };
    run.change(|tx| answer(tx, 0, true)).unwrap();
    run.change(|tx| answer(tx, 1, false)).unwrap();
    assert_eq!(states(&run), [CallbackState::Succeeded, CallbackState::Failed]);
}

#[test]
fn missing_endpoint_is_retried_once_before_operation_fails() {
    let limits = Limits::default();
    let request = Start { endpoint: "gone".into(), ..prepared_request(Start::default()).unwrap() };
    let ids = (NamespaceId(uuid::Uuid::nil()), RunId(uuid::Uuid::from_u128(1)));
    let mut run =
        TestRun::of(limits.clone(), operation::start(ctx(NOW, &limits), ids.0, ids.1, &request));
    run.pass(SECOND);
    assert_eq!(run.info().state(), Pending::BackingOff);
    run.pass(SECOND * 5);
    assert_eq!(run.failure(), handler_error("NOT_FOUND", "endpoint not registered"));
}

#[test]
fn invalid_start_requests_are_rejected() {
    let long = "x".repeat(1_001);
    let header = |name: &str, value: String| [(name.to_owned(), value)].into();
    let with = |change: &dyn Fn(&mut Start)| {
        let mut request = prepared_request(Start::default()).unwrap();
        change(&mut request);
        operation::prepare(&mut request, &Limits::default()).map(|()| request)
    };
    let refused = |change: &dyn Fn(&mut Start)| match with(change) {
        Err(Error::InvalidArgument(why)) => why,
        other => panic!("{other:?}"),
    };
    assert_eq!(refused(&|r| r.endpoint.clear()), "endpoint is required");
    assert_eq!(refused(&|r| r.service.clear()), "service is required");
    assert_eq!(refused(&|r| r.operation.clear()), "operation is required");
    let too_long = "service exceeds length limit. Length=1001 Limit=1000";
    assert_eq!(refused(&|r| r.service.clone_from(&long)), too_long);
    let negative = "start_to_close_timeout is invalid: negative duration";
    assert_eq!(refused(&|r| r.start_to_close_timeout = seconds(-1)), negative);
    let own = "nexus_header contains a disallowed key: \"Request-Timeout\"";
    assert_eq!(refused(&|r| r.nexus_header = header("Request-Timeout", "1s".into())), own);
    let large = "nexus_header exceeds size limit";
    assert_eq!(refused(&|r| r.nexus_header = header("trace", "x".repeat(9_000))), large);
    let request = with(&|r| r.nexus_header = header("Trace-ID", "7".into())).unwrap();
    assert_eq!(request.nexus_header, header("trace-id", "7".into()));
}
