//! Workflows that go from one version of a worker to another, as in an upgrade or a rollback.
//!
//! The broker knows nothing of it. A poll that gets a task for another version leaves the task here, and polls on.
//! Polls wait at the broker in short slices, and check here in between.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use everspan_proto::{
    enums::TaskQueueKind,
    history::{HistoryEvent, history_event::Attributes},
    workflowservice as api,
};
use everspan_types::{Time, Version};
use everspan_worker_faults::{InjectedFault, QueueVersions, RunTimeouts, WorkflowKey};
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;

use super::{FaultInjector, InterceptedCall, timeout};
use crate::{
    errors,
    grpc::{
        polls::{POLL_MARGIN, poll_wait},
        serve::serve_own,
    },
};

/// How long a poll waits at the broker at a time.
const POLL_SLICE: Duration = Duration::from_millis(100);

/// A namespace, and the name of a task queue.
type QueueName = (String, String);

/// The versions that poll each task queue, with the encoded tasks that wait for them.
#[derive(Debug)]
pub(super) struct PolledVersions {
    began: Instant,
    queues: Mutex<HashMap<QueueName, QueueVersions<Bytes>>>,
}

impl PolledVersions {
    pub(super) fn new() -> Self {
        Self { began: Instant::now(), queues: Mutex::default() }
    }

    fn with<T>(
        &self,
        name: &QueueName,
        change: impl FnOnce(&mut QueueVersions<Bytes>, Duration) -> T,
    ) -> T {
        let mut queues = self.queues.lock();
        let now = self.began.elapsed();
        queues.retain(|_, queue| !queue.is_deserted(now));
        change(queues.entry(name.clone()).or_insert_with(|| QueueVersions::new(now)), now)
    }
}

/// The build ID of a worker that may get any task of its queue. Worker deployments have their own routing.
#[allow(deprecated)] // Workers state it in one of three ways.
fn build_id(r: &api::PollWorkflowTaskQueueRequest) -> Option<&str> {
    let is_sticky = r.task_queue.as_ref().is_some_and(|q| q.kind() == TaskQueueKind::Sticky);
    if is_sticky || Version::of_worker(r.deployment_options.as_ref()).is_some() {
        return None;
    }
    let stated = [
        r.deployment_options.as_ref().map(|options| options.build_id.as_str()),
        r.worker_version_capabilities.as_ref().map(|stated| stated.build_id.as_str()),
        Some(r.binary_checksum.as_str()),
    ];
    stated.into_iter().flatten().find(|build_id| !build_id.is_empty())
}

/// The timeouts of a run; `None` unless the event is its first.
fn run_timeouts(namespace: &str, event: &HistoryEvent) -> Option<RunTimeouts> {
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) = &event.attributes else {
        return None;
    };
    let backoff = timeout(a.first_workflow_task_backoff).unwrap_or_default();
    let started = Time::from_proto(event.event_time.as_ref()?) + backoff;
    let expiration = a.workflow_execution_expiration_time.as_ref().map(Time::from_proto);
    Some(RunTimeouts {
        started,
        run_deadline: timeout(a.workflow_run_timeout).map(|all| started + all),
        execution_deadline: expiration.filter(|at| *at > Time::ZERO),
        task_timeout: timeout(a.workflow_task_timeout),
        is_continued: !a.continued_execution_run_id.is_empty(),
        parent: a.parent_workflow_execution.as_ref().map(|parent| WorkflowKey {
            namespace: namespace.to_owned(),
            workflow_id: parent.workflow_id.clone(),
        }),
    })
}

impl FaultInjector {
    /// Serves a worker's poll for workflow tasks.
    pub(super) async fn poll_workflow_task(
        &self,
        call: &InterceptedCall<'_>,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let Some(r) = call.read::<api::PollWorkflowTaskQueueRequest>(&request) else {
            return call.pass(request).await;
        };
        let changes_versions = self.decider().plan().changes_versions();
        if let Some(build_id) = build_id(&r).filter(|_| changes_versions) {
            let queue = r.task_queue.as_ref().map(|queue| queue.name.clone()).unwrap_or_default();
            return self.poll_as(call, request, &(r.namespace.clone(), queue), build_id).await;
        }
        let answer = call.pass(request).await?;
        Ok(self.learn_task(&r.namespace, &answer).map_or(answer, |(_, task)| task))
    }

    /// Polls until there is a task for this version.
    async fn poll_as(
        &self,
        call: &InterceptedCall<'_>,
        request: Bytes,
        queue: &QueueName,
        build_id: &str,
    ) -> Result<Bytes, Status> {
        let wait = poll_wait(&call.cx, call.frontend.inner.poll_max);
        let until = Instant::now() + wait.map_err(|error| errors::status(&error))?;
        let mut cx = call.cx.clone();
        cx.timeout = Some(POLL_MARGIN + POLL_SLICE);
        loop {
            let (waiting, is_gathering) = self
                .versions
                .with(queue, |queue, now| (queue.poll(now, build_id), queue.is_gathering(now)));
            let began = Instant::now();
            if waiting.is_some() || began >= until {
                return Ok(waiting.unwrap_or_default());
            }
            if is_gathering {
                tokio::time::sleep(POLL_SLICE).await;
                continue;
            }
            let answer = serve_own(call.frontend, call.method, cx.clone(), request.clone()).await?;
            let answer = answer.into_message();
            let Some((key, answer)) = self.learn_task(&queue.0, &answer) else {
                // The broker ends a poll early if its worker stops.
                if began.elapsed() < POLL_SLICE / 2 {
                    return Ok(answer);
                }
                continue;
            };
            let Some(desired) = self.decider().version(&key) else { return Ok(answer) };
            let own = self.versions.with(queue, |queue, _| queue.route(build_id, desired, answer));
            if let Some(task) = own {
                return Ok(task);
            }
        }
    }

    /// Records the type, queue and timeouts of a task's workflow. Returns the workflow, and the task as its worker gets
    /// it. `None` if the answer has no task.
    fn learn_task(&self, namespace: &str, answer: &Bytes) -> Option<(WorkflowKey, Bytes)> {
        let mut task = api::PollWorkflowTaskQueueResponse::decode(answer.clone()).ok()?;
        let workflow_id = task.workflow_execution.as_ref()?.workflow_id.clone();
        let key = WorkflowKey { namespace: namespace.to_owned(), workflow_id };
        let queue = task.workflow_execution_task_queue.as_ref().map_or("", |queue| &queue.name);
        let kind = task.workflow_type.as_ref().map_or("", |kind| &kind.name);
        let first = task.history.as_ref().and_then(|history| history.events.first());
        let mut decider = self.decider();
        decider.learn(&key, queue, kind);
        decider.begin_task(&key);
        if let Some(timeouts) = first.and_then(|first| run_timeouts(namespace, first)) {
            decider.learn_timeouts(&key, &timeouts);
        }
        // SDKs report only the failure of a first attempt. If a fault took that, they would hide a failed replay.
        if task.attempt == 2 && decider.repeats_task(&key) {
            drop(decider);
            task.attempt = 1;
            return Some((key, task.encode_to_vec().into()));
        }
        Some((key, answer.clone()))
    }

    /// A worker completes a task. Returns the fault that gives the workflow's next task to another version.
    pub(super) fn change_version(&self, key: &WorkflowKey) -> Option<InjectedFault> {
        let queue = (key.namespace.clone(), self.decider().task_queue(key).to_owned());
        let has_several = self.versions.with(&queue, |queue, _| queue.has_several());
        has_several.then(|| self.decider().change_version(key)).flatten()
    }
}
