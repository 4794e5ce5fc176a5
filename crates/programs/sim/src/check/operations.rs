//! Checks Nexus operations. Each starts once and closes once, with the outcome of the workflow that its handler
//! started. It times out only at its deadline, and only if that outcome could not have arrived.

use std::collections::BTreeMap;

use everspan_execution::convert::duration;
use everspan_proto::{
    enums::{EventType, WorkflowExecutionStatus as Status},
    history::{HistoryEvent, NexusOperationScheduledEventAttributes, history_event::Attributes},
};
use everspan_types::Time;

use crate::{
    commands::nexus::handler_workflow_id,
    histories::{Histories, Run, closes_operation, time},
    record::calls::CheckResult,
};

struct OpenOperation<'a> {
    request: &'a NexusOperationScheduledEventAttributes,
    scheduled_at: Time,
    is_started: bool,
}

pub(super) fn check(run: &Run, histories: &Histories) -> CheckResult {
    let mut open = BTreeMap::new();
    for event in &run.events {
        let id = event.event_id;
        match &event.attributes {
            Some(Attributes::NexusOperationScheduledEventAttributes(request)) => {
                open.insert(
                    id,
                    OpenOperation { request, scheduled_at: time(event), is_started: false },
                );
            }
            Some(Attributes::NexusOperationStartedEventAttributes(a)) => {
                let operation = open.get_mut(&a.scheduled_event_id).filter(|o| !o.is_started);
                operation.ok_or_else(|| format!("event {id} starts no operation"))?.is_started =
                    true;
            }
            _ => {}
        }
        let Some(scheduled) = closes_operation(event) else { continue };
        let operation =
            open.remove(&scheduled).ok_or_else(|| format!("event {id} closes no operation"))?;
        let workflow_id = handler_workflow_id(&operation.request.request_id);
        let mut ends = histories.of(&workflow_id).filter(|run| run.next_run().is_none());
        if event.event_type() != EventType::NexusOperationTimedOut {
            if operation.is_started && !ends.any(|end| outcome_of(end) == event.event_type()) {
                return Err(format!("event {id} tells of {workflow_id}, which ended otherwise"));
            }
            continue;
        }
        let Some((timed_out, ..)) = run.changes().find(|(_, before, after)| {
            before.nexus.contains(&scheduled) && !after.nexus.contains(&scheduled)
        }) else {
            // The timeout is checked in the run from which a reset took it.
            continue;
        };
        if !operation.is_due(event) {
            return Err(format!("event {id} is an early timeout"));
        }
        let started = run
            .states
            .iter()
            .find(|(_, state)| state.started_operations().any(|id| id == scheduled));
        let arrival = |end: &Run| {
            if run.created < end.closed {
                return Some(histories.delivered_by(end.closed));
            }
            // A reset run asks for an earlier outcome, once it knows of the start.
            let asked = started?.0;
            Some(histories.delivered_by(asked)).filter(|arrival| *arrival < end.deleted)
        };
        if ends.filter_map(arrival).any(|arrival| arrival < timed_out) {
            return Err(format!(
                "event {id} is a timeout, because the outcome of {workflow_id} was lost"
            ));
        }
    }
    Ok(())
}

impl OpenOperation<'_> {
    fn is_due(&self, event: &HistoryEvent) -> bool {
        let to_start = self.request.schedule_to_start_timeout.as_ref().filter(|_| !self.is_started);
        let timeouts = [to_start, self.request.schedule_to_close_timeout.as_ref()].map(duration);
        timeouts.into_iter().any(|wait| !wait.is_zero() && self.scheduled_at + wait <= time(event))
    }
}

fn outcome_of(workflow: &Run) -> EventType {
    match Status::try_from(workflow.status) {
        Ok(Status::Completed) => EventType::NexusOperationCompleted,
        Ok(Status::Canceled) => EventType::NexusOperationCanceled,
        _ => EventType::NexusOperationFailed,
    }
}
