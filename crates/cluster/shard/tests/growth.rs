//! Tests that the cost of a run grows linearly with its work, not with the square. The measure is
//! the shard's allocations, which are the same on every machine.

#![allow(clippy::unwrap_used)]

use crate::common;

use std::{sync::Arc, time::Duration};

use allocation_counter::{AllocationInfo, measure};
use bytes::Bytes;
use common::{NAMESPACE, RUN, TestRun, command, execution, queue, seconds, sticky};
use everspan_execution::{
    message::{Body, Message},
    next_deadline,
    nexus::{Endpoint, Endpoints},
    state::Parent,
};
use everspan_proto::{
    activity::ActivityOptions,
    command::{
        Command, ScheduleActivityTaskCommandAttributes, ScheduleNexusOperationCommandAttributes,
        StartChildWorkflowExecutionCommandAttributes, StartTimerCommandAttributes,
        command::Attributes,
    },
    common::{ActivityType, Payload, Payloads, WorkflowType},
    deployment::WorkerDeploymentOptions,
    enums::{CommandType, VersioningBehavior, WorkerVersioningMode, WorkflowIdConflictPolicy},
    failure::Failure,
    history::HistoryEvent,
    nexus_api as nexus,
    workflow::OnConflictOptions,
    workflowservice::{
        self as api, reset_activity_request, unpause_activity_request,
        update_activity_options_request,
    },
};
use everspan_shard::StuckFacts;
use everspan_types::{
    Poller, QueueRoute, Routing, RunId, StartedTask, TaskRef, Version, VersionTarget,
};
use uuid::Uuid;

/// How much more work the larger run of each pair does. It is a power of two, since vectors grow by
/// doubling.
const TIMES: usize = 8;
const SMALL: usize = 100;
/// Slack for the deeper trees of larger runs. Quadratic growth would cost [`TIMES`] times too much.
const SLACK: f64 = 1.5;

fn begin() -> TestRun {
    TestRun::begin(api::StartWorkflowExecutionRequest::default(), |shard| {
        let endpoint = Endpoint::new("1", NAMESPACE, "handlers");
        shard.with_endpoints(Endpoints::new(move |_| Some(endpoint.clone())))
    })
}

fn activity(n: usize, on: &str) -> Command {
    let data = vec![0; 100].into();
    let attributes = ScheduleActivityTaskCommandAttributes {
        activity_id: n.to_string(),
        activity_type: Some(ActivityType { name: "pack".into() }),
        task_queue: queue(on),
        input: Some(Payloads { payloads: vec![Payload { data, ..Payload::default() }] }),
        schedule_to_close_timeout: seconds(3_600),
        start_to_close_timeout: seconds(60),
        ..Default::default()
    };
    command(
        CommandType::ScheduleActivityTask,
        Attributes::ScheduleActivityTaskCommandAttributes(attributes),
    )
}

fn activities(count: usize) -> Vec<Command> {
    (0..count).map(|n| activity(n, "q")).collect()
}

fn eager_activities(count: usize) -> Vec<Command> {
    let mut commands = activities(count);
    for command in &mut commands {
        if let Some(Attributes::ScheduleActivityTaskCommandAttributes(a)) = &mut command.attributes
        {
            a.request_eager_execution = true;
        }
    }
    commands
}

/// A run with `count` waiting activities.
fn with_activities(count: usize) -> TestRun {
    let mut test_run = begin();
    test_run.decide(activities(count));
    test_run
}

fn scheduled_together(count: usize) -> AllocationInfo {
    let (mut test_run, commands) = (begin(), activities(count));
    measure(|| {
        test_run.decide(commands);
    })
}

fn scheduled_eagerly(count: usize) -> AllocationInfo {
    let (mut test_run, commands) = (begin(), eager_activities(count));
    measure(|| assert_eq!(test_run.decide(commands).activity_tasks.len(), count))
}

fn changed_together(count: usize) -> AllocationInfo {
    let mut test_run = with_activities(count);
    let options =
        ActivityOptions { start_to_close_timeout: seconds(30), ..ActivityOptions::default() };
    let change = api::UpdateActivityOptionsRequest {
        execution: execution(),
        activity: Some(update_activity_options_request::Activity::MatchAll(true)),
        activity_options: Some(options),
        update_mask: Some(prost_types::FieldMask { paths: vec!["start_to_close_timeout".into()] }),
        ..Default::default()
    };
    let restore = api::UpdateActivityOptionsRequest {
        activity_options: None,
        update_mask: None,
        restore_original: true,
        ..change.clone()
    };
    measure(|| {
        test_run.call(change).unwrap();
        test_run.call(restore).unwrap();
    })
}

fn paused_and_reset_together(count: usize) -> AllocationInfo {
    let mut test_run = with_activities(count);
    let pause = api::PauseActivityRequest {
        execution: execution(),
        activity: Some(api::pause_activity_request::Activity::Type("pack".into())),
        ..Default::default()
    };
    let unpause = api::UnpauseActivityRequest {
        execution: execution(),
        activity: Some(unpause_activity_request::Activity::UnpauseAll(true)),
        ..Default::default()
    };
    let reset = api::ResetActivityRequest {
        execution: execution(),
        activity: Some(reset_activity_request::Activity::MatchAll(true)),
        restore_original_options: true,
        ..Default::default()
    };
    measure(|| {
        test_run.call(pause).unwrap();
        test_run.call(unpause).unwrap();
        test_run.call(reset).unwrap();
    })
}

/// Starts the activities that were offered since the last call, and returns their tokens.
fn take_activities(test_run: &mut TestRun) -> Vec<Bytes> {
    let poller = Poller { queue: "q".into(), identity: "7@host".into(), ..Poller::default() };
    let tasks = std::mem::take(&mut test_run.offers).into_iter().map(|offer| offer.task);
    let tokens = tasks.filter(|task| matches!(task, TaskRef::Activity { .. })).map(|task| {
        match test_run.take(&task, &poller) {
            Ok(StartedTask::Activity(task)) => task.task_token,
            other => panic!("{other:?}"),
        }
    });
    tokens.collect()
}

/// Lets time pass, wakes the run, and returns the shard's facts about stuck runs. It tracks them from then on.
fn facts_after(test_run: &mut TestRun, seconds: u64) -> StuckFacts {
    test_run.now = test_run.now + Duration::from_secs(seconds);
    let out = test_run.run.wake(&mut test_run.shard, test_run.now);
    test_run.commit(out);
    let (shard, now) = (&mut test_run.shard, test_run.now);
    let find = || shard.summaries.stuck(&shard.store, &shard.limits, now, Some(NAMESPACE)).unwrap();
    std::iter::repeat_with(find).take(9).flatten().next().unwrap()
}

fn long_attempts(count: usize) -> AllocationInfo {
    let mut test_run = with_activities(count);
    let tokens = take_activities(&mut test_run);
    assert_eq!(facts_after(&mut test_run, 40).workers.len(), 1);
    let (beats_at, cost) = (
        test_run.now,
        measure(|| {
            for task_token in tokens {
                test_run
                    .call(api::RecordActivityTaskHeartbeatRequest {
                        task_token,
                        ..Default::default()
                    })
                    .unwrap();
            }
        }),
    );
    assert!(facts_after(&mut test_run, 1).workers[0].attempt.last_sign >= beats_at);
    cost
}

/// The run is reported a second after the failures at the latest.
fn failing_activities(count: usize) -> AllocationInfo {
    let mut test_run = with_activities(count);
    let mut cost = AllocationInfo::default();
    for _ in 0..2 {
        assert!(facts_after(&mut test_run, 20).report.failing.is_empty());
        let tokens = take_activities(&mut test_run);
        assert_eq!(tokens.len(), count);
        cost = measure(|| {
            for task_token in tokens {
                let failure = Some(Failure { message: "refused".into(), ..Failure::default() });
                test_run
                    .call(api::RespondActivityTaskFailedRequest {
                        task_token,
                        failure,
                        ..Default::default()
                    })
                    .unwrap();
            }
        });
    }
    let due = test_run.run.state().info.wake_at.unwrap();
    assert!(due <= test_run.now + Duration::from_secs(1));
    assert_eq!(facts_after(&mut test_run, 1).report.failing.len(), 1);
    cost
}

/// Each activity completes before the next one starts, and the workflow handles each result.
fn done_one_by_one(count: usize) -> AllocationInfo {
    let mut test_run = with_activities(count);
    let tasks: Vec<TaskRef> = test_run.offers.iter().map(|offer| offer.task.clone()).collect();
    let poller = Poller { queue: "q".into(), ..Poller::default() };
    measure(|| {
        for task in tasks.iter().filter(|task| matches!(task, TaskRef::Activity { .. })) {
            let task_token = match test_run.take(task, &poller) {
                Ok(StartedTask::Activity(task)) => task.task_token,
                other => panic!("{other:?}"),
            };
            test_run
                .call(api::RespondActivityTaskCompletedRequest { task_token, ..Default::default() })
                .unwrap();
            test_run.decide(Vec::new());
        }
    })
}

fn completed_by_name(count: usize) -> AllocationInfo {
    let mut test_run = with_activities(count);
    measure(|| {
        for n in 0..count {
            let activity_id = n.to_string();
            let (workflow_id, run_id) = ("w".to_owned(), RUN.to_string());
            test_run
                .call(api::RespondActivityTaskCompletedByIdRequest {
                    workflow_id,
                    run_id,
                    activity_id,
                    ..Default::default()
                })
                .unwrap();
        }
    })
}

fn given_up_together(count: usize) -> AllocationInfo {
    let mut test_run = with_activities(count);
    let workflow_execution = execution();
    let request =
        api::TerminateWorkflowExecutionRequest { workflow_execution, ..Default::default() };
    measure(|| {
        test_run.call(request).unwrap();
    })
}

fn timers(count: usize) -> AllocationInfo {
    let mut test_run = begin();
    let timer = |n: usize| {
        let attributes = StartTimerCommandAttributes {
            timer_id: n.to_string(),
            start_to_fire_timeout: seconds(1 + n as i64),
        };
        command(CommandType::StartTimer, Attributes::StartTimerCommandAttributes(attributes))
    };
    let commands = (0..count).map(timer).collect();
    measure(|| {
        test_run.decide(commands);
        while let Some(at) = next_deadline(test_run.run.state()) {
            test_run.now = at;
            let out = test_run.run.wake(&mut test_run.shard, at);
            test_run.commit(out);
            test_run.decide(Vec::new());
        }
        assert!(test_run.run.state().timers.is_empty());
    })
}

fn signals(count: usize) -> AllocationInfo {
    let mut test_run = begin();
    test_run.decide(Vec::new());
    measure(|| {
        for n in 0..count {
            test_run
                .call(api::SignalWorkflowExecutionRequest {
                    workflow_execution: execution(),
                    signal_name: "s".into(),
                    request_id: n.to_string(),
                    ..Default::default()
                })
                .unwrap();
            test_run.decide(Vec::new());
        }
    })
}

/// Starts that find the run open. It remembers the request ID of each.
fn attached_starts(count: usize) -> AllocationInfo {
    let mut test_run = begin();
    let options = OnConflictOptions { attach_request_id: true, ..OnConflictOptions::default() };
    measure(|| {
        for n in 0..count {
            test_run
                .call(api::StartWorkflowExecutionRequest {
                    workflow_id: "w".into(),
                    request_id: n.to_string(),
                    workflow_id_conflict_policy: WorkflowIdConflictPolicy::UseExisting as i32,
                    on_conflict_options: Some(options),
                    ..Default::default()
                })
                .unwrap();
        }
        assert_eq!(test_run.run.state().attached_requests.len(), count);
    })
}

fn children(count: usize) -> AllocationInfo {
    let mut test_run = begin();
    let child = |n: usize| {
        let attributes = StartChildWorkflowExecutionCommandAttributes {
            workflow_id: n.to_string(),
            workflow_type: Some(WorkflowType { name: "child".into() }),
            ..Default::default()
        };
        command(
            CommandType::StartChildWorkflowExecution,
            Attributes::StartChildWorkflowExecutionCommandAttributes(attributes),
        )
    };
    let commands = (0..count).map(child).collect();
    let run_id = RunId(Uuid::from_u128(3));
    let message = |event: i64, body| Message {
        namespace: NAMESPACE,
        workflow_id: "w".into(),
        run_id: Some(RUN),
        sender: Parent {
            namespace: NAMESPACE,
            namespace_name: String::new(),
            workflow_id: String::new(),
            run_id,
            initiated_event_id: event,
        },
        body,
    };
    measure(|| {
        test_run.decide(commands);
        let events: Vec<i64> = test_run.run.state().children.iter().map(|(id, _)| *id).collect();
        for id in events {
            let closed = Body::ChildClosed {
                first_run_id: run_id,
                run_id,
                event: Box::new(HistoryEvent::default()),
            };
            for body in [Body::ChildStarted { run_id, header: None }, closed] {
                let message = message(id, body);
                let out =
                    test_run.run.receive(&mut test_run.shard, test_run.now, &message).unwrap();
                test_run.commit(out);
                test_run.decide(Vec::new());
            }
        }
        assert!(test_run.run.state().children.is_empty());
    })
}

fn operations(count: usize) -> AllocationInfo {
    let mut test_run = begin();
    let attributes = ScheduleNexusOperationCommandAttributes {
        endpoint: "shop".into(),
        service: "s".into(),
        operation: "o".into(),
        ..Default::default()
    };
    let operation = command(
        CommandType::ScheduleNexusOperation,
        Attributes::ScheduleNexusOperationCommandAttributes(attributes),
    );
    let done = nexus::start_operation_response::Variant::SyncSuccess(Default::default());
    let done = nexus::StartOperationResponse { variant: Some(done) };
    let done = nexus::response::Variant::StartOperation(done);
    let poller = Poller { queue: "handlers".into(), ..Poller::default() };
    measure(|| {
        test_run.decide(vec![operation; count]);
        let tasks: Vec<TaskRef> = test_run.offers.iter().map(|offer| offer.task.clone()).collect();
        for task in tasks.iter().filter(|task| matches!(task, TaskRef::Nexus { .. })) {
            let task_token = match test_run.take(task, &poller) {
                Ok(StartedTask::Nexus(task)) => task.task_token,
                other => panic!("{other:?}"),
            };
            test_run
                .call(api::RespondNexusTaskCompletedRequest {
                    task_token,
                    response: Some(nexus::Response { variant: Some(done.clone()) }),
                    ..Default::default()
                })
                .unwrap();
            test_run.decide(Vec::new());
        }
        assert!(test_run.run.state().nexus.is_empty());
    })
}

/// A run pinned to the version of its workers, which poll only one of its two task queues.
fn of_a_version(count: usize) -> AllocationInfo {
    let version = Version { deployment: "shop".into(), build_id: "1".into() };
    let current = VersionTarget { version: Some(version.clone()), revision: 1 };
    let route = QueueRoute { versions: [version.clone()].into(), current, ..QueueRoute::default() };
    let route = Arc::new(route);
    let routing = Routing::new(move |queue| (queue.name == "q").then(|| route.clone()));
    let request = api::StartWorkflowExecutionRequest::default();
    let mut test_run = TestRun::begin(request, |shard| shard.with_routing(routing));
    let options = Some(WorkerDeploymentOptions {
        deployment_name: version.deployment.clone(),
        build_id: version.build_id.clone(),
        worker_versioning_mode: WorkerVersioningMode::Versioned as i32,
    });
    let poller = Poller {
        queue: version.queue("q"),
        deployment_options: options.clone(),
        ..Poller::default()
    };
    let mut commands: Vec<Command> =
        (0..count).map(|n| activity(n, ["q", "elsewhere"][n % 2])).collect();
    measure(|| {
        for n in 0..count {
            test_run.now = test_run.now + Duration::from_millis(1);
            let task_token = test_run.take_workflow_task(&poller).task_token;
            test_run
                .call(api::RespondWorkflowTaskCompletedRequest {
                    task_token,
                    deployment_options: options.clone(),
                    versioning_behavior: VersioningBehavior::Pinned as i32,
                    sticky_attributes: sticky(),
                    commands: std::mem::take(&mut commands),
                    ..Default::default()
                })
                .unwrap();
            test_run
                .call(api::SignalWorkflowExecutionRequest {
                    workflow_execution: execution(),
                    signal_name: n.to_string(),
                    ..Default::default()
                })
                .unwrap();
        }
    })
}

#[test]
fn allocations_grow_linearly_with_the_work_of_a_run() {
    let cases: [(&str, fn(usize) -> AllocationInfo); 15] = [
        ("activities that are scheduled together", scheduled_together),
        ("activities that their worker gets at once", scheduled_eagerly),
        ("activities whose options change together", changed_together),
        ("activities that are paused and reset together", paused_and_reset_together),
        ("activities that are done one by one", done_one_by_one),
        ("activities that are completed by their IDs", completed_by_name),
        ("activities that end with their run", given_up_together),
        ("heartbeats of long attempts", long_attempts),
        ("activities that keep failing", failing_activities),
        ("timers", timers),
        ("signals", signals),
        ("starts that attach to an open run", attached_starts),
        ("children", children),
        ("Nexus operations", operations),
        ("workflow tasks of a run with a version", of_a_version),
    ];
    let mut grown = Vec::new();
    for (what, measure_case) in cases {
        let (small, large) = (measure_case(SMALL), measure_case(SMALL * TIMES));
        let times = |small: u64, large: u64| large as f64 / small as f64;
        let count = times(small.count_total, large.count_total);
        let bytes = times(small.bytes_total, large.bytes_total);
        println!("{what}: {count:.1} times the allocations, {bytes:.1} times the bytes");
        if count.max(bytes) > TIMES as f64 * SLACK {
            grown.push(what);
        }
    }
    assert!(grown.is_empty(), "they cost more than {TIMES} times as much: {grown:?}");
}
