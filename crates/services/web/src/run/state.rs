//! Summarizes a workflow's state in one sentence: what it is doing or waiting for, or how it closed.

use everspan_history::{RunStep, RunSteps, Standstill};
use everspan_proto::{
    enums::{PendingActivityState, PendingWorkflowTaskState, WorkflowExecutionStatus as Status},
    history::{HistoryEvent, history_event::Attributes},
    workflow::WorkflowExecutionInfo,
    workflowservice::DescribeWorkflowExecutionResponse,
};
use everspan_types::Time;

use super::{failure, step_labels::is_generated_id, trouble::Trouble};
use crate::pieces::{
    line::{Sentence, names},
    mark::{Mark, Tone},
    time,
};

/// An execution's state as an icon and a sentence, for a list row or the top of its page.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RunState {
    pub(crate) mark: Mark,
    pub(crate) tone: Tone,
    pub(crate) line: Sentence,
}

impl RunState {
    pub(crate) fn new(mark: Mark, line: Sentence) -> Self {
        let tone = match mark {
            Mark::Works | Mark::Waits | Mark::Paused => Tone::Plain,
            Mark::Stuck => Tone::Wait,
            Mark::Failed => Tone::Fail,
            Mark::Completed | Mark::Ended => Tone::Soft,
        };
        Self { mark, tone, line }
    }
}

/// True if a run has not closed.
pub(crate) fn is_open(status: Status) -> bool {
    matches!(status, Status::Running | Status::Paused | Status::Unspecified)
}

/// The state that shows only the status, for runs whose details are not known.
pub(crate) fn bare(status: Status) -> RunState {
    let (mark, text) = match status {
        Status::Running | Status::Unspecified => (Mark::Waits, "Running"),
        Status::Completed => (Mark::Completed, "Completed"),
        Status::Failed => (Mark::Failed, "Failed"),
        Status::Canceled => (Mark::Ended, "Canceled"),
        Status::Terminated => (Mark::Ended, "Terminated"),
        Status::ContinuedAsNew => (Mark::Completed, "Continued in a new run"),
        Status::TimedOut => (Mark::Failed, "Timed out"),
        Status::Paused => (Mark::Paused, "Paused"),
    };
    RunState::new(mark, Sentence::new(text))
}

/// The state of an imported run that is not running on this cluster.
pub(crate) fn inactive_state(mode: Standstill) -> RunState {
    let text = format!("{}: it does not run {}", mode.name(), mode.until());
    RunState::new(Mark::Paused, Sentence::new(text))
}

/// Describes how a run closed. `last` holds its last events, newest first.
pub(crate) fn closed_state(info: &WorkflowExecutionInfo, last: &[HistoryEvent]) -> RunState {
    let state = bare(info.status());
    let with = |why: &str| match why {
        "" => state.line.clone(),
        _ => state.line.clone().plain(format!(": {why}")),
    };
    let by = |event: Option<&HistoryEvent>, why: &str| match event
        .and_then(super::event::principal_of)
    {
        Some(caller) if why.is_empty() => state.line.clone().plain(format!(" by {caller}")),
        Some(caller) => state.line.clone().plain(format!(" by {caller}: {why}")),
        None => with(why),
    };
    let line = match last.first().and_then(|event| event.attributes.as_ref()) {
        Some(Attributes::WorkflowExecutionFailedEventAttributes(a)) => {
            a.failure.as_ref().map_or_else(
                || with(""),
                |failure| match everspan_history::failure::step(failure) {
                    Some((_, step)) if !step.is_empty() => {
                        let line = Sentence::new("Failed in ").strong(step);
                        line.plain(format!(": {}", failure::headline(failure)))
                    }
                    _ => with(&failure::headline(failure)),
                },
            )
        }
        Some(Attributes::WorkflowExecutionTerminatedEventAttributes(a))
            if a.reason == everspan_types::size_limits::MESSAGE_TOO_LARGE =>
        {
            let details = a.details.as_ref().and_then(|details| details.payloads.first());
            let advice = details.map(crate::pieces::payload::plain).unwrap_or_default();
            with(&format!("{}. {advice}", a.reason))
        }
        Some(Attributes::WorkflowExecutionTerminatedEventAttributes(a)) => {
            by(last.first(), &a.reason)
        }
        Some(Attributes::WorkflowExecutionCanceledEventAttributes(_)) => {
            let cause = last.iter().find_map(|event| match &event.attributes {
                Some(Attributes::WorkflowExecutionCancelRequestedEventAttributes(a)) => {
                    Some((event, a.cause.as_str()))
                }
                _ => None,
            });
            let (request, cause) = cause.unzip();
            by(request, cause.unwrap_or_default())
        }
        Some(Attributes::WorkflowExecutionTimedOutEventAttributes(_)) => {
            let took = time::span(info.execution_duration.as_ref());
            took.map_or(state.line.clone(), |took| {
                Sentence::new(format!("Timed out after {}", time::took(took)))
            })
        }
        _ => state.line.clone(),
    };
    RunState { line, ..state }
}

/// "Timer", followed by the timer's name unless it has only an ID generated by the SDK.
fn timer(step: &RunStep) -> Sentence {
    if step.is_named { Sentence::new("Timer ").strong(&*step.name) } else { Sentence::new("Timer") }
}

/// Describes what an open run is doing or waiting for. `steps` cover its whole history if `is_whole`, and otherwise
/// only the latest part.
pub(crate) fn open(
    run: &DescribeWorkflowExecutionResponse,
    (steps, is_whole): (&RunSteps, bool),
    troubles: &[Trouble],
    now: Time,
) -> RunState {
    let paused = run.workflow_extended_info.as_ref().and_then(|info| info.pause_info.as_ref());
    if let Some(paused) = paused {
        let line = Sentence::new("Paused ");
        let line = match time::read(paused.paused_time.as_ref()) {
            Some(since) => line.plain(time::relative(since, now)),
            None => line,
        };
        let by = Some(&paused.identity).filter(|by| !by.is_empty());
        let line = by.map_or(line.clone(), |by| line.plain(format!(" by {by}")));
        let why = Some(&paused.reason).filter(|why| !why.is_empty());
        let line = why.map_or(line.clone(), |why| line.plain(format!(": {why}")));
        return RunState::new(Mark::Paused, line);
    }
    if let Some(trouble) = troubles.first() {
        let mark = if trouble.is_stuck { Mark::Stuck } else { Mark::Waits };
        return RunState::new(mark, trouble.line(now));
    }
    working_state(run)
        .unwrap_or_else(|| RunState::new(Mark::Waits, waiting_sentence(run, steps, is_whole, now)))
}

/// The state of a run with a running activity or workflow task; `None` if nothing is running.
pub(crate) fn working_state(run: &DescribeWorkflowExecutionResponse) -> Option<RunState> {
    let running = run.pending_activities.iter().filter(|activity| {
        matches!(
            activity.state(),
            PendingActivityState::Started | PendingActivityState::CancelRequested
        )
    });
    let running = running.filter_map(|a| Some(a.activity_type.as_ref()?.name.clone()));
    let running: Vec<String> = running.collect();
    if !running.is_empty() {
        return Some(RunState::new(Mark::Works, Sentence::new("Running ").and(names(&running))));
    }
    let task = run.pending_workflow_task.as_ref()?;
    let is_started = task.state() == PendingWorkflowTaskState::Started;
    is_started.then(|| RunState::new(Mark::Works, Sentence::new("Running its workflow code")))
}

fn waiting_sentence(
    run: &DescribeWorkflowExecutionResponse,
    steps: &RunSteps,
    is_whole: bool,
    now: Time,
) -> Sentence {
    let info = run.workflow_execution_info.as_ref();
    if run.pending_workflow_task.is_some() {
        let queue = info.map(|info| info.task_queue.as_str()).unwrap_or_default();
        return Sentence::new("Waiting for a worker of queue ").strong(queue);
    }
    let scheduled = run.pending_activities.iter();
    let scheduled: Vec<String> =
        scheduled.filter_map(|a| Some(a.activity_type.as_ref()?.name.clone())).collect();
    if !scheduled.is_empty() {
        let waits = if scheduled.len() == 1 { " is waiting" } else { " are waiting" };
        return names(&scheduled).plain(waits).plain(" for a worker");
    }
    let operations = run.pending_nexus_operations.iter();
    let operations: Vec<String> =
        operations.map(|o| format!("{}.{}", o.service, o.operation)).collect();
    if !operations.is_empty() {
        let runs = if operations.len() == 1 { " is running" } else { " are running" };
        return Sentence::new("Nexus operation ").and(names(&operations)).plain(runs);
    }
    match &run.pending_children[..] {
        [] => {}
        [child] => {
            let line = Sentence::new("Waiting for child ").strong(&child.workflow_type_name);
            let id = &child.workflow_id;
            return if is_generated_id(id) { line } else { line.plain(format!(" ({id})")) };
        }
        all => return Sentence::new(format!("{} child workflows are running", all.len())),
    }
    // A signal-with-start, an update or a cancel request may have begun the run early.
    let begins = info.and_then(|info| time::read(info.execution_time.as_ref()));
    if let Some(begins) = begins.filter(|begins| *begins > now && steps.task_events == 0) {
        return Sentence::new(format!("Starts {}", time::relative(begins, now)));
    }
    match steps.next_timer() {
        Some(step) => {
            let left = step.fire_time().unwrap_or(now).since(now);
            timer(step).plain(format!(", {} left", time::took(left)))
        }
        None if is_whole => Sentence::new("Waiting for a signal or update"),
        None => Sentence::new("Waiting for a timer, signal or update"),
    }
}

#[cfg(test)]
mod tests {
    use everspan_proto::{history as h, workflow};

    use super::{
        super::{
            step_labels::tests::{at, event, steps_from_events, timer},
            trouble::tests::failing_activity,
        },
        *,
    };

    fn text(run: &DescribeWorkflowExecutionResponse, steps: &RunSteps) -> (Mark, String) {
        let state = open(run, (steps, true), &[], at(1_000));
        (state.mark, state.line.text())
    }

    #[test]
    fn open_run_status_names_activity_child_or_timer() {
        let mut run = DescribeWorkflowExecutionResponse::default();
        let none = RunSteps::default();
        let idle = "Waiting for a signal or update";
        assert_eq!(text(&run, &none), (Mark::Waits, idle.into()));
        let timers =
            steps_from_events(&[timer(5, 0, "cooling-off", 3_600), timer(6, 0, "7", 7_200)]);
        assert_eq!(text(&run, &timers), (Mark::Waits, "Timer cooling-off, 59 min left".into()));
        let child = workflow::PendingChildExecutionInfo {
            workflow_id: "import-page-412".into(),
            workflow_type_name: "Import".into(),
            ..Default::default()
        };
        run.pending_children.push(child);
        assert_eq!(
            text(&run, &timers),
            (Mark::Waits, "Waiting for child Import (import-page-412)".into())
        );
        let mut activity = failing_activity("CheckFraud", 1, 0);
        activity.set_state(PendingActivityState::Started);
        run.pending_activities.push(activity);
        assert_eq!(text(&run, &timers), (Mark::Works, "Running CheckFraud".into()));
    }

    #[test]
    fn delayed_run_that_started_early_is_not_shown_as_pending_start() {
        let execution_time = Some(at(3_600_000).to_proto());
        let info = WorkflowExecutionInfo { execution_time, ..Default::default() };
        let run = DescribeWorkflowExecutionResponse {
            workflow_execution_info: Some(info),
            ..Default::default()
        };
        assert!(text(&run, &RunSteps::default()).1.starts_with("Starts "));
        let task = Attributes::WorkflowTaskCompletedEventAttributes(Default::default());
        assert!(
            text(&run, &steps_from_events(&[event(5, 0, task)]))
                .1
                .starts_with("Waiting for a signal or update")
        );
    }

    #[test]
    fn run_status_omits_numeric_timer_id() {
        let run = DescribeWorkflowExecutionResponse::default();
        assert_eq!(text(&run, &steps_from_events(&[timer(5, 0, "7", 11)])).1, "Timer, 10 s left");
    }

    #[test]
    fn closed_run_status_includes_reason() {
        let info = |status: Status| WorkflowExecutionInfo {
            status: status as i32,
            execution_duration: Some(prost_types::Duration { seconds: 1_800, nanos: 0 }),
            ..Default::default()
        };
        let a = h::WorkflowExecutionTerminatedEventAttributes {
            reason: "superseded".into(),
            ..Default::default()
        };
        let end = event(9, 0, Attributes::WorkflowExecutionTerminatedEventAttributes(a));
        let state = closed_state(&info(Status::Terminated), &[end]);
        assert_eq!((state.mark, state.line.text()), (Mark::Ended, "Terminated: superseded".into()));

        let end = Attributes::WorkflowExecutionCanceledEventAttributes(Default::default());
        let a = h::WorkflowExecutionCancelRequestedEventAttributes {
            cause: "customer withdrew the order".into(),
            ..Default::default()
        };
        let requested = event(5, 0, Attributes::WorkflowExecutionCancelRequestedEventAttributes(a));
        let state = closed_state(&info(Status::Canceled), &[event(9, 0, end), requested]);
        assert_eq!(state.line.text(), "Canceled: customer withdrew the order");

        let end = Attributes::WorkflowExecutionTimedOutEventAttributes(Default::default());
        let state = closed_state(&info(Status::TimedOut), &[event(9, 0, end)]);
        assert_eq!(state.line.text(), "Timed out after 30 min");
        assert_eq!(closed_state(&info(Status::Completed), &[]).line.text(), "Completed");
    }
}
