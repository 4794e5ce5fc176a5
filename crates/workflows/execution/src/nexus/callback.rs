//! Completion callbacks: the addresses that an execution notifies when it closes. They come with its start,
//! or a later start attaches them to the open execution. The next run of a chain inherits them. Callbacks
//! that the server creates name the Nexus operation for which the execution was started. An update may have
//! its own callbacks, which get its outcome.
//!
//! A callback to the cluster itself is a message to the execution with the operation. Any other is a request
//! to an outside address: see [`super::delivery`].

use std::collections::BTreeSet;

use everspan_proto::{
    common::Link,
    enums::{CallbackState, EventType},
    failure::{ApplicationFailureInfo, Failure, failure::FailureInfo},
    history::{
        HistoryEvent, WorkflowExecutionUpdateCompletedEventAttributes, history_event::Attributes,
    },
    update::{Outcome, outcome::Value},
    workflow::{CallbackInfo, callback_info},
};
use everspan_types::{CallbackToken, Time};

use super::{failure::final_failure, link};
use crate::{
    errors::{rejected_failure, workflow_closed_failure},
    fold::closing_status,
    message::{Body, Completion, Message},
    standalone_id::{StandaloneKind, id_of},
    state::{
        State,
        callback::{CompletionCallback, Delivery},
        nexus::Phase,
    },
    transaction::{Transaction, is_close},
};

/// Callback URL for operations of this cluster.
pub const SYSTEM_URL: &str = "temporal://system";
/// Maximum number of completion callbacks per execution. As in the Temporal server.
pub const CALLBACKS_MAX: usize = 32;
/// Maximum number of callbacks across all updates of an execution.
pub const UPDATE_CALLBACKS_MAX: usize = 2_000;
/// Header field of a callback with the [`CallbackToken`].
pub const TOKEN_HEADER: &str = "temporal-callback-token";
/// Header field of a callback with the operation token from the handler.
pub const OPERATION_HEADER: &str = "nexus-operation-token";

/// Where other systems post the results of a namespace's operations. `base` is the public URL of the HTTP port.
#[must_use]
pub fn callback_url(base: &url::Url, namespace: &str) -> url::Url {
    let mut url = base.clone();
    if let Ok(mut path) = url.path_segments_mut() {
        path.pop_if_empty().extend(["namespaces", namespace, "nexus", "callback"]);
    }
    url
}

impl CompletionCallback {
    /// Converts the callback for DescribeWorkflowExecution. `delivery` is its request to an external URL, if any.
    #[must_use]
    pub fn describe(&self, delivery: Option<&Delivery>) -> CallbackInfo {
        let trigger = match delivery {
            Some(Delivery { update_id, .. }) if !update_id.is_empty() => {
                callback_info::trigger::Variant::UpdateWorkflowExecutionCompleted(
                    callback_info::UpdateWorkflowExecutionCompleted {
                        update_id: update_id.clone(),
                    },
                )
            }
            _ => callback_info::trigger::Variant::WorkflowClosed(Default::default()),
        };
        let info = CallbackInfo {
            callback: Some(self.callback.clone()),
            trigger: Some(callback_info::Trigger { variant: Some(trigger) }),
            registration_time: Some(self.registration_time.to_proto()),
            state: self.state,
            ..CallbackInfo::default()
        };
        if let Some(delivery) = delivery.filter(|_| self.url() != SYSTEM_URL) {
            let request = &delivery.request;
            let next = match request.phase {
                Phase::BackingOff { until } => Some(until.to_proto()),
                _ => None,
            };
            let blocked = request.blocked_reason();
            return CallbackInfo {
                state: match next {
                    Some(_) if blocked.is_some() => CallbackState::Blocked as i32,
                    Some(_) => CallbackState::BackingOff as i32,
                    None => self.state,
                },
                blocked_reason: blocked.unwrap_or_default().to_owned(),
                attempt: request.attempt,
                last_attempt_complete_time: request.last_attempt_complete_time.map(Time::to_proto),
                last_attempt_failure: request
                    .last_attempt_failure()
                    .map(|failure| display_failure(failure, request.phase == Phase::Failed)),
                next_attempt_schedule_time: next,
                ..info
            };
        }
        // No operation waits for this callback.
        let has_failed = self.state == CallbackState::Failed as i32;
        let failure = || final_failure("", "handler error (NOT_FOUND): operation not found");
        CallbackInfo {
            attempt: i32::from(self.complete_time.is_some()),
            last_attempt_complete_time: self.complete_time.map(Time::to_proto),
            last_attempt_failure: has_failed.then(failure),
            ..info
        }
    }
}

/// Converts the failure of a request to the Temporal server's form, with the handler's error in the text.
fn display_failure(failure: &Failure, is_final: bool) -> Failure {
    let message = match &failure.failure_info {
        Some(FailureInfo::NexusHandlerFailureInfo(info)) => {
            format!("handler error ({}): {}", info.r#type, failure.message)
        }
        _ => failure.message.clone(),
    };
    let info = ApplicationFailureInfo { non_retryable: is_final, ..Default::default() };
    Failure {
        message,
        failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
        ..Failure::default()
    }
}

impl State {
    /// Builds the Nexus completion that callback number `n` delivers. `event` is the event with the outcome. None if
    /// there is no such callback.
    #[must_use]
    pub fn completion(&self, n: u64, event: &HistoryEvent) -> Option<Completion> {
        let callback = self.callbacks.get(&n)?;
        let (info, update_id) = (&self.info, self.update_of(n));
        let (namespace, workflow_id) = (&info.namespace_name, &info.workflow_id);
        let run_id = info.run_id.to_string();
        let (mut event, mut start_time) = (event.clone(), info.start_time);
        let attached_by = &callback.attached_by;
        let link = if let Some(kind) = self.kind() {
            event = self.as_close_of_workflow(kind, &event);
            self.link_to_standalone(kind)
        } else if !update_id.is_empty() {
            start_time = callback.registration_time;
            if event.event_type() != EventType::WorkflowExecutionUpdateCompleted {
                event = without_outcome(&event, update_id);
            }
            let accepted = EventType::WorkflowExecutionUpdateAccepted;
            link::to_request(namespace, workflow_id, &run_id, attached_by, accepted)
        } else if attached_by.is_empty() {
            let started = EventType::WorkflowExecutionStarted;
            link::to_event(namespace, workflow_id, &run_id, 1, started)
        } else {
            let updated = EventType::WorkflowExecutionOptionsUpdated;
            link::to_request(namespace, workflow_id, &run_id, attached_by, updated)
        };
        Some(Completion {
            callback: n,
            request_id: CallbackToken::from_text(callback.header(TOKEN_HEADER))
                .map(|token| token.request_id)
                .unwrap_or_default(),
            token: callback.header(OPERATION_HEADER).to_owned(),
            start_time,
            link: Some(link),
            event,
        })
    }

    /// A link to a standalone execution.
    fn link_to_standalone(&self, kind: StandaloneKind) -> Link {
        let (id, run_id) = (id_of(&self.info.workflow_id), self.info.run_id.to_string());
        match kind {
            StandaloneKind::Activity => link::to_activity(&self.info.namespace_name, id, &run_id),
            StandaloneKind::Operation => link::to_operation(&self.info.namespace_name, id, &run_id),
        }
    }
}

/// Builds a failed outcome event for an update that has none in history, because the workflow rejected it or closed
/// before completing it. `event` is the completed workflow task or the closing event.
fn without_outcome(event: &HistoryEvent, update_id: &str) -> HistoryEvent {
    let is_refused = event.event_type() == EventType::WorkflowTaskCompleted;
    let failure = if is_refused { rejected_failure() } else { workflow_closed_failure() };
    failed_update(event, update_id, failure)
}

fn failed_update(event: &HistoryEvent, update_id: &str, failure: Failure) -> HistoryEvent {
    let meta = everspan_proto::update::Meta { update_id: update_id.into(), ..Default::default() };
    let attributes = WorkflowExecutionUpdateCompletedEventAttributes {
        meta: Some(meta),
        outcome: Some(Outcome { value: Some(Value::Failure(failure)) }),
        ..Default::default()
    };
    HistoryEvent {
        event_id: event.event_id,
        event_time: event.event_time,
        event_type: EventType::WorkflowExecutionUpdateCompleted as i32,
        attributes: Some(Attributes::WorkflowExecutionUpdateCompletedEventAttributes(attributes)),
        ..HistoryEvent::default()
    }
}

impl Transaction<'_> {
    /// Fires the callbacks that wait for the execution to close.
    pub(crate) fn complete_callbacks(&mut self) {
        self.close_callbacks(|update_id| update_id.is_empty());
    }

    /// Fires the callbacks of updates that were still open when the run closed.
    pub(crate) fn complete_update_callbacks(&mut self) {
        if self.state.deliveries.is_empty() {
            return;
        }
        let open = self.state.updates.iter().filter(|(_, update)| update.completed_event_id == 0);
        let open: BTreeSet<String> = open.map(|(id, _)| id.clone()).collect();
        self.close_callbacks(|update_id| open.contains(update_id));
    }

    fn close_callbacks(&mut self, is_meant: impl Fn(&str) -> bool) {
        if self.state.callbacks.is_empty() {
            return;
        }
        let is_standalone = self.state.is_standalone();
        let closes = |event: &&HistoryEvent| {
            closing_status(event.event_type()).is_some() || (is_standalone && is_close(event))
        };
        let Some(event) = self.events.iter().rev().find(closes).cloned() else { return };
        self.end_callbacks(&event, is_meant);
    }

    /// Fires the callbacks of an update whose outcome was just written.
    pub(crate) fn update_completed(&mut self, id: &str) {
        if let Some(event) = self.events.last().cloned() {
            self.end_callbacks(&event, |update_id| update_id == id);
        }
    }

    /// Fires the callbacks of an update that the workflow rejected in its last completed task.
    pub(crate) fn update_rejected(&mut self, id: &str, failure: &Failure) {
        if self.state.deliveries.is_empty() {
            return;
        }
        let is_task =
            |event: &&HistoryEvent| event.event_type() == EventType::WorkflowTaskCompleted;
        let Some(task) = self.events.iter().rev().find(is_task) else { return };
        let event = failed_update(task, id, failure.clone());
        self.end_callbacks(&event, |update_id| update_id == id);
    }

    fn end_callbacks(&mut self, event: &HistoryEvent, is_meant: impl Fn(&str) -> bool) {
        let waiting = self.state.callbacks.iter().filter(|(_, callback)| callback.is_waiting());
        let due: Vec<u64> =
            waiting.map(|(n, _)| *n).filter(|n| is_meant(self.state.update_of(*n))).collect();
        for n in due {
            let Some(callback) = self.state.callbacks.get_mut(&n) else { continue };
            if callback.url() != SYSTEM_URL {
                callback.state = CallbackState::Scheduled as i32;
                let known = self.state.deliveries.get(&n).cloned().unwrap_or_default();
                let delivery = Delivery { event_id: event.event_id, ..known };
                self.state.deliveries.insert(n, delivery);
                self.offer_delivery(n);
                continue;
            }
            let Ok(token) = CallbackToken::from_text(callback.header(TOKEN_HEADER)) else {
                callback.state = CallbackState::Failed as i32;
                callback.complete_time = Some(self.ctx.now);
                continue;
            };
            callback.state = CallbackState::Scheduled as i32;
            let Some(completion) = self.state.completion(n, event) else { continue };
            self.messages.push(Message {
                namespace: token.namespace,
                workflow_id: token.workflow_id,
                run_id: Some(token.run_id),
                sender: self.as_sender(token.scheduled_event_id),
                body: Body::Complete(Box::new(completion)),
            });
        }
    }

    /// Marks a callback as succeeded if the receiver accepted it, and otherwise as failed.
    pub fn callback_answered(&mut self, number: u64, is_taken: bool) {
        let now = self.ctx.now;
        if let Some(callback) = self.state.callbacks.get_mut(&number) {
            let state = if is_taken { CallbackState::Succeeded } else { CallbackState::Failed };
            callback.state = state as i32;
            callback.complete_time = Some(now);
        }
    }
}
