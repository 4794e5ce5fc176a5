//! Tests that an eager activity contains everything that a poll would return.

#![allow(clippy::unwrap_used, deprecated)]

use crate::common;

use std::{collections::HashMap, sync::Arc};

use common::{TestRun, command, queue, seconds};
use everspan_proto::{
    command::{ScheduleActivityTaskCommandAttributes, command::Attributes},
    common::{ActivityType, Header, Payload, Payloads, Priority, WorkerVersionStamp},
    deployment::WorkerDeploymentOptions,
    enums::{CommandType, EventType, VersioningBehavior, WorkerVersioningMode},
    history::{HistoryEvent, history_event::Attributes as Event},
    workflowservice as api,
};
use everspan_types::{
    Poller, QueueRoute, Routing, StartedTask, TaskRef, TaskToken, Version, VersionTarget,
};

/// A worker with a version, or with an old-style build ID.
struct Worker {
    build_id: &'static str,
    has_version: bool,
}

impl Worker {
    fn version(&self) -> Option<Version> {
        let version = Version { deployment: "shop".into(), build_id: self.build_id.into() };
        self.has_version.then_some(version)
    }

    fn options(&self) -> Option<WorkerDeploymentOptions> {
        self.has_version.then(|| WorkerDeploymentOptions {
            deployment_name: "shop".into(),
            build_id: self.build_id.into(),
            worker_versioning_mode: WorkerVersioningMode::Versioned as i32,
        })
    }

    fn stamp(&self) -> Option<WorkerVersionStamp> {
        let stamp = WorkerVersionStamp { build_id: self.build_id.into(), use_versioning: false };
        (!self.has_version).then_some(stamp)
    }

    fn poller(&self) -> Poller {
        Poller {
            identity: "worker".into(),
            request_id: "poll".into(),
            queue: self.version().map_or("q".into(), |version| version.queue("q")),
            worker_version: self.stamp(),
            deployment_options: self.options(),
            ..Poller::default()
        }
    }

    /// A routing that gives this worker all tasks.
    fn routing(&self) -> Routing {
        let Some(version) = self.version() else { return Routing::default() };
        let current = VersionTarget { version: Some(version.clone()), revision: 1 };
        let route = QueueRoute { versions: [version].into(), current, ..QueueRoute::default() };
        let route = Arc::new(route);
        Routing::new(move |_| Some(route.clone()))
    }
}

fn payloads(text: &'static str) -> Option<Payloads> {
    let payload = Payload { data: text.into(), ..Payload::default() };
    Some(Payloads { payloads: vec![payload] })
}

fn activity(is_eager: bool, priority: Option<Priority>) -> ScheduleActivityTaskCommandAttributes {
    let field = ("trace".to_owned(), Payload { data: "t".into(), ..Payload::default() });
    ScheduleActivityTaskCommandAttributes {
        activity_id: "a".into(),
        activity_type: Some(ActivityType { name: "pack".into() }),
        task_queue: queue("q"),
        header: Some(Header { fields: HashMap::from([field]) }),
        input: payloads("order"),
        start_to_close_timeout: seconds(9),
        schedule_to_close_timeout: seconds(99),
        heartbeat_timeout: seconds(3),
        request_eager_execution: is_eager,
        priority,
        ..Default::default()
    }
}

/// The worker's task, and the start event in the history.
fn task_and_start_event(
    worker: &Worker,
    priority: &Option<Priority>,
    is_eager: bool,
) -> (api::PollActivityTaskQueueResponse, HistoryEvent) {
    let of_workflow =
        Priority { priority_key: 2, fairness_key: "tenant".into(), fairness_weight: 3.0 };
    let request =
        api::StartWorkflowExecutionRequest { priority: Some(of_workflow), ..Default::default() };
    let mut test_run = TestRun::begin(request, |shard| shard.with_routing(worker.routing()));
    let task = test_run.take_workflow_task(&worker.poller());
    let attributes = activity(is_eager, priority.clone());
    let request = api::RespondWorkflowTaskCompletedRequest {
        task_token: task.task_token,
        identity: "worker".into(),
        worker_version_stamp: worker.stamp(),
        deployment_options: worker.options(),
        versioning_behavior: VersioningBehavior::Pinned as i32,
        commands: vec![command(
            CommandType::ScheduleActivityTask,
            Attributes::ScheduleActivityTaskCommandAttributes(attributes),
        )],
        ..Default::default()
    };
    let mut eager = test_run.call(request).unwrap().activity_tasks;
    assert_eq!(eager.len(), usize::from(is_eager));
    let mut task = eager.pop().unwrap_or_else(|| {
        let offer = test_run.offers.last().unwrap().clone();
        assert!(matches!(offer.task, TaskRef::Activity { .. }), "{offer:?}");
        match test_run.take(&offer.task, &worker.poller()).unwrap() {
            StartedTask::Activity(task) => *task,
            other => panic!("{other:?}"),
        }
    });
    let done = api::RespondActivityTaskCompletedRequest {
        task_token: task.task_token.clone(),
        ..Default::default()
    };
    test_run.call(done).unwrap();
    let events = test_run.shard.store.events(common::RUN, 1..i64::MAX, 100).unwrap();
    let is_start = |event: &HistoryEvent| event.event_type() == EventType::ActivityTaskStarted;
    let mut started = events.into_iter().find(is_start).unwrap();
    if let Some(Event::ActivityTaskStartedEventAttributes(a)) = &mut started.attributes {
        assert!(!std::mem::take(&mut a.request_id).is_empty(), "every start is known by one");
    }
    // Each start has a stamp of its own.
    let mut token = TaskToken::from_bytes(&task.task_token).unwrap();
    if let TaskRef::Activity { stamp, .. } = &mut token.task {
        *stamp = 0;
    }
    task.task_token = token.to_bytes();
    (task, started)
}

#[test]
fn eagerly_dispatched_activity_task_equals_polled_task() {
    let own = Priority { fairness_key: "other".into(), ..Priority::default() };
    for worker in
        [Worker { build_id: "1", has_version: true }, Worker { build_id: "1", has_version: false }]
    {
        for priority in [None, Some(own.clone())] {
            let (eager, polled) = (
                task_and_start_event(&worker, &priority, true),
                task_and_start_event(&worker, &priority, false),
            );
            assert_eq!(eager, polled);
            assert_eq!(eager.0.priority.unwrap().priority_key, 2, "as the workflow has it");
        }
    }
}

#[test]
fn eager_first_workflow_task_equals_polled_one() {
    let worker = Worker { build_id: "1", has_version: true };
    let given = |is_eager| {
        let request = api::StartWorkflowExecutionRequest {
            identity: "worker".into(),
            request_id: "poll".into(),
            request_eager_execution: is_eager,
            eager_worker_deployment_options: worker.options(),
            ..Default::default()
        };
        let mut test_run =
            TestRun::begin(request.clone(), |shard| shard.with_routing(worker.routing()));
        let mut task = if is_eager {
            assert!(test_run.offers.is_empty(), "{:?}", test_run.offers);
            let request = api::StartWorkflowExecutionRequest { workflow_id: "w".into(), ..request };
            test_run.call(request).unwrap().eager_workflow_task.unwrap()
        } else {
            test_run.take_workflow_task(&worker.poller())
        };
        for event in task.history.iter_mut().flat_map(|history| &mut history.events) {
            match &mut event.attributes {
                Some(Event::WorkflowExecutionStartedEventAttributes(a)) => {
                    assert_eq!(std::mem::take(&mut a.eager_execution_accepted), is_eager);
                }
                // One change writes all events of an eager start, so no events precede it.
                Some(Event::WorkflowTaskStartedEventAttributes(a)) => a.history_size_bytes = 0,
                _ => {}
            }
        }
        (task, test_run.run.state().versioning.clone())
    };
    assert_eq!(given(true), given(false));
}
