//! The closing event of a run, for clients that wait for a result.
//!
//! Some SDKs, such as Java's, only follow the next run after `CONTINUED_AS_NEW`. They get that event instead of one
//! that names the next run of a retry policy or cron schedule. Clients that follow every such event say so in the
//! header `supported-features`, and get the original event.

use everspan_execution::convert::timeout_failure;
use everspan_proto::{
    enums::{EventType, TimeoutType},
    history::{
        History, HistoryEvent, WorkflowExecutionContinuedAsNewEventAttributes as ContinuedAsNew,
        history_event::Attributes,
    },
};

/// Replaces the closing event if another run follows.
pub(super) fn lead_on(history: Option<&mut History>) {
    let Some(last) = history.and_then(|history| history.events.last_mut()) else { return };
    let Some(attributes) = last.attributes.as_ref().and_then(continuation_of) else { return };
    *last = HistoryEvent {
        event_id: last.event_id,
        event_time: last.event_time,
        event_type: EventType::WorkflowExecutionContinuedAsNew as i32,
        version: last.version,
        task_id: last.task_id,
        principal: last.principal.take(),
        attributes: Some(Attributes::WorkflowExecutionContinuedAsNewEventAttributes(Box::new(
            attributes,
        ))),
        ..HistoryEvent::default()
    };
}

/// The next run that a closing event names, with this run's outcome.
#[allow(deprecated)] // The Temporal server fills these fields here.
fn continuation_of(close: &Attributes) -> Option<ContinuedAsNew> {
    let attributes = match close {
        Attributes::WorkflowExecutionCompletedEventAttributes(a) => ContinuedAsNew {
            new_execution_run_id: a.new_execution_run_id.clone(),
            last_completion_result: a.result.clone(),
            ..ContinuedAsNew::default()
        },
        Attributes::WorkflowExecutionFailedEventAttributes(a) => ContinuedAsNew {
            new_execution_run_id: a.new_execution_run_id.clone(),
            failure: a.failure.clone(),
            ..ContinuedAsNew::default()
        },
        Attributes::WorkflowExecutionTimedOutEventAttributes(a) => ContinuedAsNew {
            new_execution_run_id: a.new_execution_run_id.clone(),
            failure: Some(timeout_failure("workflow timeout", TimeoutType::StartToClose)),
            ..ContinuedAsNew::default()
        },
        _ => return None,
    };
    (!attributes.new_execution_run_id.is_empty()).then_some(attributes)
}

#[cfg(test)]
mod tests {
    use everspan_proto::{
        failure::Failure,
        history::{
            WorkflowExecutionCanceledEventAttributes, WorkflowExecutionCompletedEventAttributes,
            WorkflowExecutionFailedEventAttributes, WorkflowExecutionTimedOutEventAttributes,
        },
    };

    use super::*;

    fn before_and_after_conversion(attributes: Attributes) -> (HistoryEvent, HistoryEvent) {
        let event =
            HistoryEvent { event_id: 7, attributes: Some(attributes), ..HistoryEvent::default() };
        let mut history = History { events: vec![event.clone()] };
        lead_on(Some(&mut history));
        (event, history.events.remove(0))
    }

    fn closes(next: &str) -> [Attributes; 3] {
        let new_execution_run_id = next.to_owned();
        [
            Attributes::WorkflowExecutionCompletedEventAttributes(
                WorkflowExecutionCompletedEventAttributes {
                    result: Some(Default::default()),
                    new_execution_run_id: new_execution_run_id.clone(),
                    ..Default::default()
                },
            ),
            Attributes::WorkflowExecutionFailedEventAttributes(
                WorkflowExecutionFailedEventAttributes {
                    failure: Some(Failure { message: "first".into(), ..Default::default() }),
                    new_execution_run_id: new_execution_run_id.clone(),
                    ..Default::default()
                },
            ),
            Attributes::WorkflowExecutionTimedOutEventAttributes(
                WorkflowExecutionTimedOutEventAttributes {
                    new_execution_run_id,
                    ..Default::default()
                },
            ),
        ]
    }

    #[test]
    #[allow(deprecated)]
    fn close_event_with_next_run_is_converted_to_continued_as_new() {
        for (close, failure) in closes("next").into_iter().zip(["", "first", "workflow timeout"]) {
            let (before, after) = before_and_after_conversion(close);
            assert_eq!(after.event_type(), EventType::WorkflowExecutionContinuedAsNew);
            assert_eq!(after.event_id, before.event_id);
            let Some(Attributes::WorkflowExecutionContinuedAsNewEventAttributes(a)) =
                after.attributes
            else {
                panic!("{before:?}");
            };
            assert_eq!(a.new_execution_run_id, "next");
            assert_eq!(a.failure.map(|f| f.message).unwrap_or_default(), failure);
            assert_eq!(a.last_completion_result.is_some(), failure.is_empty());
        }
    }

    #[test]
    fn close_event_without_next_run_is_unchanged() {
        let canceled = Attributes::WorkflowExecutionCanceledEventAttributes(
            WorkflowExecutionCanceledEventAttributes::default(),
        );
        for close in closes("").into_iter().chain([canceled]) {
            let (before, after) = before_and_after_conversion(close);
            assert_eq!(after, before);
        }
        lead_on(None);
    }
}
