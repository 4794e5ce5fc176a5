//! A deployment's routing, and a run whose workers have versions.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use everspan_execution::{
    Ctx, PendingTask, State, TaskChange, Transaction, Transition, nexus::Endpoints, waiting_tasks,
};
use everspan_proto::{
    command::{Command, ScheduleActivityTaskCommandAttributes, command::Attributes},
    common::{ActivityType, WorkflowType},
    deployment::WorkerDeploymentOptions,
    enums::{CommandType, VersioningBehavior as Behavior, WorkerVersioningMode},
    taskqueue::TaskQueue,
    workflow::{
        VersioningOverride, WorkflowExecutionOptions,
        versioning_override::{Override, PinnedOverride, PinnedOverrideBehavior},
    },
    workflowservice as api,
};
use everspan_types::{
    Limits, Poller, QueueKey, QueueRoute, Result, Routing, TaskKind, Time, Version, VersionTarget,
    retention::Retention,
};

use super::common::{NOW, first_run, token};

/// The task queues of a deployment with its current routing, and the clock.
pub(crate) struct World {
    pub(crate) route: Arc<Mutex<QueueRoute>>,
    /// True if workers with a version poll the queue "late".
    pub(crate) is_late_known: Arc<AtomicBool>,
    pub(crate) routing: Routing,
    pub(crate) limits: Limits,
    endpoints: Endpoints,
    pub(crate) now: Time,
}

pub(crate) fn version(build_id: &str) -> Version {
    Version { deployment: "orders".into(), build_id: build_id.into() }
}

pub(crate) fn target(build_id: &str, revision: i64) -> VersionTarget {
    VersionTarget { version: (!build_id.is_empty()).then(|| version(build_id)), revision }
}

pub(crate) fn queue(name: &str) -> Option<TaskQueue> {
    Some(TaskQueue { name: name.into(), ..TaskQueue::default() })
}

pub(crate) fn pinned(build_id: &str) -> VersioningOverride {
    let version = Some(version(build_id).to_proto());
    let behavior = PinnedOverrideBehavior::Pinned as i32;
    let given = Override::Pinned(PinnedOverride { behavior, version });
    VersioningOverride { r#override: Some(given), ..Default::default() }
}

impl World {
    /// A world whose workers of versions 1 and 2 poll the queues "q" and "other". Only workers without a
    /// version poll "alone", and also "late" until that changes.
    pub(crate) fn new() -> Self {
        let versions = ["1", "2"].map(version).into();
        let route = Arc::new(Mutex::new(QueueRoute { versions, ..QueueRoute::default() }));
        let known = route.clone();
        let is_late_known = Arc::new(AtomicBool::new(false));
        let is_late = is_late_known.clone();
        let lookup = move |queue: &QueueKey| {
            let is_known = match queue.name.as_str() {
                "q" | "other" => true,
                "late" => is_late.load(Ordering::Relaxed),
                _ => false,
            };
            is_known.then(|| Arc::new(known.lock().unwrap().clone()))
        };
        Self {
            route,
            is_late_known,
            routing: Routing::new(lookup),
            limits: Limits::default(),
            endpoints: Endpoints::default(),
            now: NOW,
        }
    }

    pub(crate) fn set_current(&self, build_id: &str) {
        let mut route = self.route.lock().unwrap();
        let revision = route.current.revision + 1;
        route.current = target(build_id, revision);
    }

    pub(crate) fn ctx(&self) -> Ctx<'_> {
        let (limits, endpoints, routing) = (&self.limits, &self.endpoints, &self.routing);
        let concurrency = &everspan_types::concurrency::KnownLimits::None;
        Ctx {
            now: self.now,
            limits,
            retention: Retention::default(),
            principal: None,
            protocol: everspan_types::wire::PROTOCOL,
            concurrency,
            endpoints,
            routing,
        }
    }

    pub(crate) fn begin(&self, workflow_id: &str, given: Option<VersioningOverride>) -> State {
        let request = api::StartWorkflowExecutionRequest {
            workflow_id: workflow_id.into(),
            workflow_type: Some(WorkflowType { name: "order".into() }),
            task_queue: queue("q"),
            versioning_override: given,
            ..Default::default()
        };
        first_run(self.ctx(), &request).0
    }

    pub(crate) fn transact<T>(
        &mut self,
        state: &mut State,
        f: impl FnOnce(&mut Transaction<'_>) -> Result<T>,
    ) -> Result<(T, Transition)> {
        self.now = self.now + Duration::from_millis(10);
        let mut rows = rows(state);
        let mut tx = Transaction::new(state, self.ctx());
        let value = f(&mut tx)?;
        let transition = tx.finish();
        for change in &transition.tasks {
            match change {
                TaskChange::Add(task) | TaskChange::Keep(task) => drop(rows.insert(row(task))),
                TaskChange::Remove(task) => drop(rows.remove(&row(task))),
            }
        }
        assert_eq!(rows, self::rows(state), "rows stay behind, or are missing");
        Ok((value, transition))
    }

    /// The broker queue for a task that waits in this queue, as the shards choose it.
    pub(crate) fn broker_queue(&self, state: &State, queue: &str) -> String {
        let key = QueueKey {
            namespace: state.info.namespace,
            kind: TaskKind::Workflow,
            name: queue.to_owned(),
        };
        let target = self.routing.target(&key, &state.info.workflow_id, false);
        target.version.map_or_else(|| queue.to_owned(), |version| version.queue(queue))
    }

    /// A worker of the version takes the workflow task.
    pub(crate) fn take(&mut self, state: &mut State, build_id: &str) -> Result<()> {
        let stamp = state.info.workflow_task.as_ref().map_or(0, |task| task.stamp);
        let poller = poller(build_id, "q");
        self.transact(state, |tx| tx.start_workflow_task(stamp, &poller)).map(drop)
    }

    pub(crate) fn complete(
        &mut self,
        state: &mut State,
        build_id: &str,
        behavior: Behavior,
        commands: Vec<Command>,
    ) -> Transition {
        let request = api::RespondWorkflowTaskCompletedRequest {
            deployment_options: options(build_id),
            versioning_behavior: behavior as i32,
            commands,
            ..Default::default()
        };
        let token = token_of(state);
        let (done, transition) =
            self.transact(state, |tx| tx.complete_workflow_task(&token, &request)).unwrap();
        done.reply.unwrap();
        transition
    }

    pub(crate) fn signal(&mut self, state: &mut State) {
        let request =
            api::SignalWorkflowExecutionRequest { signal_name: "go".into(), ..Default::default() };
        self.transact(state, |tx| tx.signal((&request).into())).unwrap();
    }

    pub(crate) fn set_override(
        &mut self,
        state: &mut State,
        given: Option<VersioningOverride>,
    ) -> Result<WorkflowExecutionOptions> {
        let request = api::UpdateWorkflowExecutionOptionsRequest {
            workflow_execution_options: Some(WorkflowExecutionOptions {
                versioning_override: given,
                ..Default::default()
            }),
            update_mask: Some(prost_types::FieldMask { paths: vec!["versioning_override".into()] }),
            ..Default::default()
        };
        let updated = self.transact(state, |tx| tx.update_options(&request))?.0;
        Ok(updated.workflow_execution_options.unwrap_or_default())
    }
}

/// The row of a waiting task, with all parts of its key.
fn row(task: &PendingTask) -> String {
    format!("{} {:?} {} {:?}", task.queue, task.kind, task.sequence, task.task)
}

/// The rows of all waiting tasks. A closed run has none.
fn rows(state: &State) -> BTreeSet<String> {
    let waiting = if state.is_running() { waiting_tasks(state) } else { Vec::new() };
    waiting.iter().map(row).collect()
}

pub(crate) fn token_of(state: &State) -> everspan_types::TaskToken {
    everspan_types::TaskToken { workflow_id: state.info.workflow_id.clone(), ..token(state) }
}

pub(crate) fn options(build_id: &str) -> Option<WorkerDeploymentOptions> {
    (!build_id.is_empty()).then(|| WorkerDeploymentOptions {
        deployment_name: "orders".into(),
        build_id: build_id.into(),
        worker_versioning_mode: WorkerVersioningMode::Versioned as i32,
    })
}

pub(crate) fn poller(build_id: &str, queue: &str) -> Poller {
    let own = if build_id.is_empty() { queue.to_owned() } else { version(build_id).queue(queue) };
    Poller { queue: own, deployment_options: options(build_id), ..Poller::default() }
}

pub(crate) fn command(kind: CommandType, attributes: Attributes) -> Command {
    Command { command_type: kind as i32, attributes: Some(attributes), ..Command::default() }
}

pub(crate) fn activity(id: &str, on: &str) -> Command {
    let attributes = ScheduleActivityTaskCommandAttributes {
        activity_id: id.into(),
        activity_type: Some(ActivityType { name: "pack".into() }),
        task_queue: queue(on),
        start_to_close_timeout: Some(prost_types::Duration { seconds: 9, nanos: 0 }),
        ..Default::default()
    };
    command(
        CommandType::ScheduleActivityTask,
        Attributes::ScheduleActivityTaskCommandAttributes(attributes),
    )
}

pub(crate) fn take_activity(
    world: &mut World,
    state: &mut State,
    build_id: &str,
    on: &str,
) -> Result<()> {
    let (id, stamp) = state.activities.iter().map(|(id, a)| (*id, a.stamp)).next().unwrap();
    let poller = poller(build_id, on);
    world.transact(state, |tx| tx.start_activity(id, stamp, &poller)).map(drop)
}
