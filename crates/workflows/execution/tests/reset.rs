//! Resets: the input is a history and a point in it, the output is the new run's events.

#![allow(clippy::unwrap_used, missing_docs)]

use crate::common;

use std::time::Duration;

use common::{NOW, begin, ctx};
use everspan_execution::{
    Ctx, State, Transaction,
    reset::{ResetPrefix, ResetState},
    state::{Parent, ResetTo},
    update::UpdateStatus,
};
use everspan_proto::{
    common::{Callback, callback},
    enums::{CallbackState, EventType, ResetReapplyExcludeType},
    history::{
        ExternalWorkflowExecutionSignaledEventAttributes, HistoryEvent,
        WorkflowExecutionUpdateAcceptedEventAttributes, history_event::Attributes,
    },
    update, workflowservice as api,
};
use everspan_types::{Error, Limits, Poller, RunId, Time};

const NEW: RunId = RunId(uuid::Uuid::from_u128(2));

struct Base {
    now: Time,
    limits: Limits,
    state: State,
    events: Vec<HistoryEvent>,
}

impl Base {
    /// A run with a started first workflow task, and a buffered signal.
    fn new() -> Self {
        let limits = Limits::default();
        let request =
            api::StartWorkflowExecutionRequest { request_id: "r".into(), ..Default::default() };
        let (state, last) = begin(&limits, request);
        let mut base = Self { now: NOW, limits, state, events: last.events };
        let stamp = base.state.info.workflow_task_stamp;
        base.transact(|t| t.start_workflow_task(stamp, &Poller::default()).unwrap());
        let signal = api::SignalWorkflowExecutionRequest {
            signal_name: "s".into(),
            request_id: "once".into(),
            ..Default::default()
        };
        base.transact(|t| t.signal((&signal).into()).unwrap());
        base
    }

    /// A minute later.
    fn ctx(&self) -> Ctx<'_> {
        ctx(self.now + Duration::from_secs(60), &self.limits)
    }

    fn transact(&mut self, decide: impl FnOnce(&mut Transaction<'_>)) {
        let mut tx = Transaction::new(&mut self.state, ctx(self.now, &self.limits));
        decide(&mut tx);
        self.events.extend(tx.finish().events);
    }

    /// Closes the run, and starts another one from its first `kept` events.
    fn reset(
        &mut self,
        kept: usize,
        request: &api::ResetWorkflowExecutionRequest,
    ) -> (State, Vec<HistoryEvent>) {
        let begun = ResetState::new(
            self.ctx(),
            &self.state,
            NEW,
            &ResetPrefix::of(&self.events[..kept]),
            0,
            true,
        );
        let begun = begun.unwrap();
        let to = ResetTo { run_id: NEW, from_event_id: 4 };
        self.transact(|t| t.terminate_for_reset("why", Some(to)));
        let (state, transition) = begun.begin(self.ctx(), request, &self.events[kept..], &[]);
        (state, transition.events)
    }
}

fn kinds(events: &[HistoryEvent]) -> Vec<EventType> {
    events.iter().map(HistoryEvent::event_type).collect()
}

#[test]
fn reset_reapplies_later_signals_once() {
    let mut base = Base::new();
    let (state, events) = base.reset(3, &api::ResetWorkflowExecutionRequest::default());
    assert_eq!(
        kinds(&events),
        [
            EventType::WorkflowTaskFailed,
            EventType::WorkflowExecutionSignaled,
            EventType::WorkflowTaskScheduled
        ]
    );
    assert_eq!(events[0].event_id, 4);
    assert!(state.is_running() && state.signal_requests.contains(&"once".to_owned()));
    let info = &state.info;
    assert_eq!((info.run_id, info.first_run_id.0.as_u128()), (NEW, 1));
    assert_eq!(info.original_start_time, Some(base.now));
    assert_eq!(base.state.info.reset_to.as_ref().unwrap().run_id, NEW);
    assert_eq!(base.events.last().unwrap().event_type(), EventType::WorkflowExecutionTerminated);
}

#[test]
fn reset_can_exclude_signals() {
    let request = api::ResetWorkflowExecutionRequest {
        reset_reapply_exclude_types: vec![ResetReapplyExcludeType::Signal as i32],
        ..Default::default()
    };
    let (_, events) = Base::new().reset(3, &request);
    assert_eq!(kinds(&events), [EventType::WorkflowTaskFailed, EventType::WorkflowTaskScheduled]);
}

#[test]
fn reset_to_unstarted_workflow_task_records_that_task_as_started_and_failed() {
    let (_, events) = Base::new().reset(2, &api::ResetWorkflowExecutionRequest::default());
    assert_eq!(
        kinds(&events)[..2],
        [EventType::WorkflowTaskStarted, EventType::WorkflowTaskFailed]
    );
    let Some(Attributes::WorkflowTaskFailedEventAttributes(a)) = &events[1].attributes else {
        panic!("{events:?}");
    };
    assert_eq!((a.scheduled_event_id, a.started_event_id), (2, 3));
    assert_eq!(a.new_run_id, NEW.to_string());
}

#[test]
fn reset_point_without_workflow_task_is_rejected() {
    let base = Base::new();
    let refused =
        ResetState::new(base.ctx(), &base.state, NEW, &ResetPrefix::of(&base.events[..1]), 0, true);
    assert!(matches!(refused, Err(Error::InvalidArgument(m)) if m.ends_with("+ 1]: 2")));
}

/// The event that accepted an update, as it may follow the reset point.
fn accepted_event(id: &str) -> HistoryEvent {
    let meta = Some(update::Meta { update_id: id.into(), ..Default::default() });
    let attributes = WorkflowExecutionUpdateAcceptedEventAttributes {
        protocol_instance_id: id.into(),
        accepted_request: Some(update::Request { meta, ..Default::default() }),
        ..Default::default()
    };
    HistoryEvent {
        event_type: EventType::WorkflowExecutionUpdateAccepted as i32,
        attributes: Some(Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(attributes)),
        ..Default::default()
    }
}

#[test]
fn reset_readmits_later_updates() {
    let mut base = Base::new();
    base.events.extend([accepted_event("u"), accepted_event("v"), accepted_event("u")]);
    let (mut state, events) = base.reset(3, &api::ResetWorkflowExecutionRequest::default());
    assert_eq!(
        kinds(&events),
        [
            EventType::WorkflowTaskFailed,
            EventType::WorkflowExecutionUpdateAdmitted,
            EventType::WorkflowExecutionUpdateAdmitted,
            EventType::WorkflowExecutionSignaled,
            EventType::WorkflowTaskScheduled
        ]
    );
    assert_eq!(state.update_status("u"), Some(UpdateStatus::Admitted));
    // They are in the rows, and do not keep a run in memory.
    let rows = state.take_changed_rows();
    let rows = rows.iter().filter_map(|(key, value)| Some((&**key, value.as_deref()?)));
    let read = State::from_rows(rows).unwrap();
    assert_eq!(read.update_status("v"), Some(UpdateStatus::Admitted));
    assert!(read.registry.is_idle() && read.registry.len() == 2);
    // Workers read them from history, not from messages.
    let stamp = read.info.workflow_task_stamp;
    base.state = read;
    base.transact(|t| t.start_workflow_task(stamp, &Poller::default()).unwrap());
    let started = base.state.started_workflow_task().unwrap().started_event_id;
    assert_eq!(base.state.registry.messages(started), []);
}

#[test]
fn reset_can_exclude_updates() {
    let request = api::ResetWorkflowExecutionRequest {
        reset_reapply_exclude_types: vec![ResetReapplyExcludeType::Update as i32],
        ..Default::default()
    };
    let mut base = Base::new();
    base.events.push(accepted_event("u"));
    let (state, events) = base.reset(3, &request);
    assert!(!kinds(&events).contains(&EventType::WorkflowExecutionUpdateAdmitted));
    assert_eq!(state.update_status("u"), None);
}

/// A completed workflow task with this response to the update `u`.
fn with_message(
    kind: &str,
    body: &impl prost::Message,
) -> api::RespondWorkflowTaskCompletedRequest {
    let type_url = format!("type.googleapis.com/temporal.api.update.v1.{kind}");
    let message = everspan_proto::protocol::Message {
        id: format!("u/{kind}"),
        protocol_instance_id: "u".into(),
        body: Some(prost_types::Any { type_url, value: body.encode_to_vec() }),
        ..Default::default()
    };
    api::RespondWorkflowTaskCompletedRequest { messages: vec![message], ..Default::default() }
}

#[test]
fn update_callback_reports_rejection_by_reset_run() {
    let mut base = Base::new();
    let mut event = accepted_event("u");
    let Some(Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a)) = &mut event.attributes
    else {
        panic!()
    };
    let nexus = callback::Nexus { url: "https://outside".into(), ..Default::default() };
    let callback = Callback { variant: Some(callback::Variant::Nexus(nexus)), links: Vec::new() };
    a.accepted_request.as_mut().unwrap().completion_callbacks.push(callback);
    base.events.push(event);
    let (state, _) = base.reset(3, &api::ResetWorkflowExecutionRequest::default());
    base.state = state;
    let stamp = base.state.info.workflow_task_stamp;
    base.transact(|t| t.start_workflow_task(stamp, &Poller::default()).unwrap());
    let token = common::token(&base.state);
    base.transact(|t| {
        t.complete_workflow_task(&token, &with_message("Rejection", &update::Rejection::default()))
            .unwrap();
    });
    let (n, callback) = base.state.callbacks.iter().next().unwrap();
    assert_eq!(callback.state, CallbackState::Scheduled as i32);
    // The callback's content comes from the event that the request names.
    let event_id = base.state.deliveries.get(n).unwrap().event_id;
    let event = base.events.iter().rev().find(|event| event.event_id == event_id).unwrap();
    let reported = base.state.completion(*n, event).unwrap().event;
    let Some(Attributes::WorkflowExecutionUpdateCompletedEventAttributes(a)) = reported.attributes
    else {
        panic!()
    };
    let Some(update::outcome::Value::Failure(failure)) = a.outcome.unwrap().value else { panic!() };
    assert!(failure.message.contains("rejected"), "{failure:?}");
}

#[test]
fn readmitted_update_can_be_accepted_after_failed_workflow_task() {
    let mut base = Base::new();
    base.events.push(accepted_event("u"));
    let (state, _) = base.reset(3, &api::ResetWorkflowExecutionRequest::default());
    base.state = state;
    let started = |base: &mut Base| {
        let stamp = base.state.info.workflow_task_stamp;
        base.transact(|t| t.start_workflow_task(stamp, &Poller::default()).unwrap());
        common::token(&base.state)
    };
    let token = started(&mut base);
    base.transact(|t| {
        t.respond_workflow_task_failed(&token, &api::RespondWorkflowTaskFailedRequest::default())
            .unwrap();
    });
    assert_eq!(base.state.update_status("u"), Some(UpdateStatus::Admitted));
    let token = started(&mut base);
    let acceptance = update::Acceptance {
        accepted_request_message_id: "u/request".into(),
        accepted_request_sequencing_event_id: 5,
        ..Default::default()
    };
    let request = with_message("Acceptance", &acceptance);
    base.transact(|t| {
        t.complete_workflow_task(&token, &request).unwrap();
    });
    assert_eq!(base.state.update_status("u"), Some(UpdateStatus::Accepted));
}

#[test]
fn reset_ignores_signal_responses_recorded_after_continue_as_new() {
    let event = |kind: EventType, attributes| HistoryEvent {
        event_id: 4,
        event_type: kind as i32,
        attributes: Some(attributes),
        ..HistoryEvent::default()
    };
    let mut base = Base::new();
    base.events.push(event(
        EventType::SignalExternalWorkflowExecutionInitiated,
        Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(Default::default()),
    ));
    let continued = event(
        EventType::WorkflowExecutionContinuedAsNew,
        Attributes::WorkflowExecutionContinuedAsNewEventAttributes(Default::default()),
    );
    let answer = ExternalWorkflowExecutionSignaledEventAttributes {
        initiated_event_id: 4,
        ..Default::default()
    };
    let answer = event(
        EventType::ExternalWorkflowExecutionSignaled,
        Attributes::ExternalWorkflowExecutionSignaledEventAttributes(answer),
    );
    for (after, waits) in [([&answer, &continued], false), ([&continued, &answer], true)] {
        let begun =
            ResetState::new(base.ctx(), &base.state, NEW, &ResetPrefix::of(&base.events), 0, true)
                .unwrap();
        let (state, _) = begun.begin(base.ctx(), &Default::default(), after, &[]);
        assert_eq!(state.external_signals.contains(&4), waits);
    }
}

#[test]
fn close_policy_of_reset_parent_applies_to_child_of_original_run() {
    let mut child = Base::new();
    let parent = Parent {
        namespace: child.state.info.namespace,
        namespace_name: String::new(),
        workflow_id: "parent".into(),
        run_id: NEW,
        initiated_event_id: 5,
    };
    child.state.info.parent =
        Some(Parent { run_id: RunId(uuid::Uuid::from_u128(3)), ..parent.clone() });
    let first = child.state.info.first_run_id.to_string();
    let cancel = api::RequestCancelWorkflowExecutionRequest {
        first_execution_run_id: first.clone(),
        ..Default::default()
    };
    child.transact(|t| t.cancel_from(&parent, &cancel, true, false).unwrap());
    child.transact(|t| assert!(t.terminate_from(&parent, "").is_err()));
    child.transact(|t| t.terminate_from(&parent, &first).unwrap());
    assert!(child.state.info.cancel_requested && !child.state.is_running());
}
