//! The tasks during which a test server skips no time.

#![allow(clippy::unwrap_used, missing_docs)]

use crate::common;

use std::{collections::BTreeMap, time::Duration};

use common::{NOW, begin, ctx, token};
use everspan_execution::{InFlightTasks, State, Transaction};
use everspan_proto::{
    command::{Command, ScheduleActivityTaskCommandAttributes, command::Attributes},
    enums::CommandType,
    taskqueue::TaskQueue,
    workflowservice as api,
};
use everspan_types::{Limits, Poller, Result, Time};

const START_DEADLINE: Time = Time::from_millis(1_700_000_005_000);

fn change<T>(state: &mut State, now: Time, f: impl FnOnce(&mut Transaction<'_>) -> Result<T>) -> T {
    let limits = Limits::default();
    let mut tx = Transaction::new(state, ctx(now, &limits));
    let value = f(&mut tx).unwrap();
    let _ = tx.finish();
    value
}

fn take(state: &mut State, now: Time) {
    let stamp = state.info.workflow_task.as_ref().unwrap().stamp;
    change(state, now, |t| t.start_workflow_task(stamp, &Poller::default()));
}

#[test]
fn tasks_block_time_skipping_until_they_finish() {
    let request = api::StartWorkflowExecutionRequest::default();
    let mut state = begin(&Limits::default(), request).0;
    let offered = InFlightTasks { until: START_DEADLINE, ..InFlightTasks::default() };
    assert_eq!(InFlightTasks::of(&state), offered, "a worker is about to take it");
    take(&mut state, NOW);
    assert_eq!(InFlightTasks::of(&state).until, Time::MAX);

    let queue = Some(TaskQueue { name: "q".into(), ..TaskQueue::default() });
    let hour = Some(prost_types::Duration { seconds: 3_600, nanos: 0 });
    let activity = ScheduleActivityTaskCommandAttributes {
        activity_id: "a".into(),
        activity_type: Some(everspan_proto::common::ActivityType { name: "A".into() }),
        task_queue: queue,
        start_to_close_timeout: hour,
        ..Default::default()
    };
    let command = Command {
        command_type: CommandType::ScheduleActivityTask as i32,
        attributes: Some(Attributes::ScheduleActivityTaskCommandAttributes(activity)),
        ..Default::default()
    };
    let token = token(&state);
    let request =
        api::RespondWorkflowTaskCompletedRequest { commands: vec![command], ..Default::default() };
    change(&mut state, NOW, |t| t.complete_workflow_task(&token, &request));
    let offered = BTreeMap::from([("q".to_owned(), NOW)]);
    assert_eq!(InFlightTasks::of(&state), InFlightTasks { offered, ..InFlightTasks::default() });
    let (id, stamp) =
        state.activities.values().map(|a| (a.scheduled_event_id, a.stamp)).next().unwrap();
    change(&mut state, NOW, |t| t.start_activity(id, stamp, &Poller::default()).map(drop));
    let stamp = state.activities.get(&id).unwrap().started.as_ref().unwrap().stamp;
    let started = BTreeMap::from([((id, stamp), "q".to_owned())]);
    assert_eq!(InFlightTasks::of(&state), InFlightTasks { started, ..InFlightTasks::default() });

    change(&mut state, NOW, |t| t.terminate(&api::TerminateWorkflowExecutionRequest::default()));
    assert_eq!(InFlightTasks::of(&state), InFlightTasks::default());
}

#[test]
fn retried_workflow_task_blocks_time_skipping_for_only_five_seconds() {
    let request = api::StartWorkflowExecutionRequest::default();
    let mut state = begin(&Limits::default(), request).0;
    take(&mut state, NOW);
    let token = token(&state);
    let failed = api::RespondWorkflowTaskFailedRequest::default();
    change(&mut state, NOW, |t| t.respond_workflow_task_failed(&token, &failed));
    let later = NOW + Duration::from_secs(60);
    take(&mut state, later);
    assert_eq!(InFlightTasks::of(&state).until, later + Duration::from_secs(5));
}
