//! Checks messages between executions by their histories. Each request gets one response, each response has a request,
//! and what a response reports did happen.

use std::collections::BTreeMap;

use everspan_proto::history::history_event::Attributes;

use crate::{
    histories::{Histories, Run, TimeSpan, answer, signal_of},
    payload,
    record::{Observations, calls::CheckResult},
};

/// Each answer is for a request that waits for it.
pub(super) fn answers(run: &Run, _: &Observations, _: &Histories) -> CheckResult {
    // By initiated event: the event that reported the child's start, or 0.
    let mut open: BTreeMap<i64, i64> = BTreeMap::new();
    for event in &run.events {
        if let Some(
            Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(_)
            | Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(_)
            | Attributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(_),
        ) = &event.attributes
        {
            open.insert(event.event_id, 0);
        }
        let Some(answer) = answer(event) else { continue };
        let (id, initiated) = (event.event_id, answer.initiated_event_id);
        if open.remove(&initiated) != Some(answer.started_event_id) {
            return Err(format!("event {id} answers event {initiated} out of turn"));
        }
        if !answer.is_last {
            open.insert(initiated, id);
        }
    }
    Ok(())
}

/// A signal was in a run of its target when the sender was told so.
pub(super) fn signals(run: &Run, _: &Observations, histories: &Histories) -> CheckResult {
    for event in &run.events {
        if let Some(Attributes::ExternalWorkflowExecutionSignaledEventAttributes(a)) =
            &event.attributes
            && let Some(Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(sent)) =
                run.attributes(a.initiated_event_id)
        {
            let id = sent.workflow_execution.as_ref().map_or("", |e| e.workflow_id.as_str());
            let (name, told) = (payload::read(sent.input.as_ref()), run.commit_of(event.event_id));
            let is_it = |a: &Attributes| signal_of(a).as_ref() == Some(&name);
            if !histories.of(id).any(|target| target.has_event_by(told.at, is_it)) {
                return Err(format!("{id} did not get signal {name}"));
            }
        }
    }
    Ok(())
}

/// A cancel request had its effect between its command and its answer.
pub(super) fn cancels(run: &Run, _: &Observations, histories: &Histories) -> CheckResult {
    for event in &run.events {
        if let Some(Attributes::ExternalWorkflowExecutionCancelRequestedEventAttributes(a)) =
            &event.attributes
        {
            let id = a.workflow_execution.as_ref().map_or("", |e| e.workflow_id.as_str());
            let sent = histories.writer(run, a.initiated_event_id).commit_of(a.initiated_event_id);
            histories.must_be_canceling(
                id,
                "",
                TimeSpan::between(sent, run.commit_of(event.event_id)),
            )?;
        }
    }
    Ok(())
}
