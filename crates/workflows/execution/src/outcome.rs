//! Derives the outcome of a standalone execution from the last event of its history. Clients get it directly. Callbacks
//! get it as the closing event of a workflow.

use everspan_proto::{
    activity::{ActivityExecutionOutcome, activity_execution_outcome::Value},
    common::Payload,
    enums::{EventType, RetryState, WorkflowExecutionStatus as Status},
    failure::{CanceledFailureInfo, Failure, TerminatedFailureInfo, failure::FailureInfo},
    history::{
        HistoryEvent, WorkflowExecutionCanceledEventAttributes,
        WorkflowExecutionCompletedEventAttributes, WorkflowExecutionFailedEventAttributes,
        history_event::Attributes,
    },
};

use crate::{standalone_id::StandaloneKind, state::State};

/// A standalone activity's outcome, from the last event of its history. None while the activity is open.
#[must_use]
pub fn activity_outcome(state: &State, last: &HistoryEvent) -> Option<ActivityExecutionOutcome> {
    if state.is_running() {
        return None;
    }
    let failed = |failure: Option<Failure>, retry_state| {
        // A client could not recognize an outcome without a failure.
        let unknown = || Failure {
            message: "activity task failed without failure details".into(),
            ..Failure::default()
        };
        (Value::Failure(failure.unwrap_or_else(unknown)), retry_state)
    };
    let none = RetryState::Unspecified as i32;
    let (value, retry_state) = match last.attributes.as_ref()? {
        Attributes::ActivityTaskCompletedEventAttributes(a) => {
            (Value::Result(a.result.clone().unwrap_or_default()), none)
        }
        Attributes::ActivityTaskFailedEventAttributes(a) => {
            failed(a.failure.clone(), a.retry_state)
        }
        Attributes::ActivityTaskTimedOutEventAttributes(a) => {
            failed(a.failure.clone().map(without_source), a.retry_state)
        }
        Attributes::ActivityTaskCanceledEventAttributes(a) => {
            let cancel = state.standalone_activity().and_then(|s| s.endings.cancel.as_ref());
            let info = CanceledFailureInfo {
                details: a.details.clone(),
                identity: cancel.map(|c| c.identity.clone()).unwrap_or_default(),
            };
            let failure_info = Some(FailureInfo::CanceledFailureInfo(info));
            let message = "Activity canceled".into();
            failed(Some(Failure { message, failure_info, ..Failure::default() }), none)
        }
        Attributes::WorkflowExecutionTerminatedEventAttributes(a) => {
            let info = TerminatedFailureInfo { identity: a.identity.clone() };
            let failure_info = Some(FailureInfo::TerminatedFailureInfo(info));
            let message = a.reason.clone();
            failed(Some(Failure { message, failure_info, ..Failure::default() }), none)
        }
        _ => return None,
    };
    Some(ActivityExecutionOutcome { value: Some(value), retry_state })
}

/// Clears the `source` field of a timeout failure, because the Temporal server omits it for standalone activities.
pub(crate) fn without_source(failure: Failure) -> Failure {
    match &failure.failure_info {
        Some(FailureInfo::TimeoutFailureInfo(_)) => Failure { source: String::new(), ..failure },
        _ => failure,
    }
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq)]
pub enum OperationOutcome {
    Result(Payload),
    Failure(Box<Failure>),
}

/// A standalone Nexus operation's outcome, from the last event of its history. None while the operation is open.
#[must_use]
pub fn operation_outcome(state: &State, last: &HistoryEvent) -> Option<OperationOutcome> {
    if state.is_running() {
        return None;
    }
    // The failure wraps the cause for a workflow. A client gets the cause itself.
    let cause = |failure: &Option<Failure>| {
        let cause = failure.as_ref().and_then(|failure| failure.cause.clone());
        OperationOutcome::Failure(cause.unwrap_or_default())
    };
    Some(match last.attributes.as_ref()? {
        Attributes::NexusOperationCompletedEventAttributes(a) => {
            OperationOutcome::Result(a.result.clone().unwrap_or_else(null))
        }
        Attributes::NexusOperationFailedEventAttributes(a) => cause(&a.failure),
        Attributes::NexusOperationCanceledEventAttributes(a) => cause(&a.failure),
        Attributes::NexusOperationTimedOutEventAttributes(a) => cause(&a.failure),
        Attributes::WorkflowExecutionTerminatedEventAttributes(a) => {
            let info = TerminatedFailureInfo { identity: a.identity.clone() };
            OperationOutcome::Failure(Box::new(Failure {
                message: a.reason.clone(),
                failure_info: Some(FailureInfo::TerminatedFailureInfo(info)),
                ..Failure::default()
            }))
        }
        _ => return None,
    })
}

/// The payload for an empty value. Some SDKs cannot read a missing payload.
#[must_use]
pub fn null() -> Payload {
    let metadata = [("encoding".to_owned(), "binary/null".into())].into();
    Payload { metadata, ..Payload::default() }
}

impl State {
    /// Converts the last event of a standalone execution to the equivalent closing event of a workflow.
    pub(crate) fn as_close_of_workflow(
        &self,
        kind: StandaloneKind,
        last: &HistoryEvent,
    ) -> HistoryEvent {
        let ended = match kind {
            StandaloneKind::Activity => {
                match activity_outcome(self, last).and_then(|outcome| outcome.value) {
                    Some(Value::Result(result)) => Ok(result.payloads),
                    Some(Value::Failure(failure)) => Err(failure),
                    None => Err(Failure::default()),
                }
            }
            StandaloneKind::Operation => match operation_outcome(self, last) {
                Some(OperationOutcome::Result(result)) => Ok(vec![result]),
                Some(OperationOutcome::Failure(failure)) => Err(*failure),
                None => Err(Failure::default()),
            },
        };
        let is_canceled = self.info.status == Status::Canceled as i32;
        let (event_type, attributes) = match ended {
            Ok(payloads) => (
                EventType::WorkflowExecutionCompleted,
                Attributes::WorkflowExecutionCompletedEventAttributes(
                    WorkflowExecutionCompletedEventAttributes {
                        result: Some(everspan_proto::common::Payloads { payloads }),
                        ..Default::default()
                    },
                ),
            ),
            Err(failure) if is_canceled => (
                EventType::WorkflowExecutionCanceled,
                Attributes::WorkflowExecutionCanceledEventAttributes(
                    WorkflowExecutionCanceledEventAttributes {
                        details: match failure.failure_info {
                            Some(FailureInfo::CanceledFailureInfo(info)) => info.details,
                            _ => None,
                        },
                        ..Default::default()
                    },
                ),
            ),
            Err(failure) => (
                EventType::WorkflowExecutionFailed,
                Attributes::WorkflowExecutionFailedEventAttributes(
                    WorkflowExecutionFailedEventAttributes {
                        failure: Some(failure),
                        ..Default::default()
                    },
                ),
            ),
        };
        HistoryEvent {
            event_id: last.event_id,
            event_time: last.event_time,
            event_type: event_type as i32,
            attributes: Some(attributes),
            ..HistoryEvent::default()
        }
    }
}
