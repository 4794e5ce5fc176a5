//! RPCs by which workers poll for tasks.
//!
//! The polls of a soft-deleted namespace wait like any other, since SDKs exit after refusals. Its shards start no tasks.
//!
//! `poller_pool_info` and the `temporal-resource-id` header are accepted and ignored. Temporal's internal partition
//! names are ordinary, separate queues here.

use std::{pin::pin, time::Duration};

use everspan_diagnosis::ConnectionLoss;
use everspan_meta::Namespace;
use everspan_proto::{
    common::{WorkerVersionCapabilities, WorkerVersionStamp},
    enums::TaskQueueKind,
    taskqueue::TaskQueue,
    workflowservice as api,
};
use everspan_types::{
    Error, PolledWorkflowTask, Poller, QueueKey, Result, StartedTask, TaskKind, Version,
    worker_instance::WorkerInstance,
};
use uuid::Uuid;

use super::{CallContext, Frontend};
use crate::namespace_metrics::NamespaceLabel;
use crate::{call_tracking, validate};

/// Time before the caller's deadline at which a poll returns empty.
pub(super) const POLL_MARGIN: Duration = Duration::from_secs(1);
/// Shortest deadline for a poll, as in the Temporal server.
const POLL_MIN: Duration = Duration::from_secs(1);

/// The time that a poll may wait, `longest` at most.
pub(super) fn poll_wait(cx: &CallContext, longest: Duration) -> Result<Duration> {
    let Some(timeout) = cx.timeout else {
        return Err(Error::invalid("Context timeout is not set."));
    };
    if timeout < POLL_MIN {
        return Err(Error::FailedPrecondition("Context timeout is too short.".into()));
    }
    Ok(timeout.saturating_sub(POLL_MARGIN + cx.memory_wait).min(longest))
}

/// Refuses a worker with sessions. Its tasks would go to other workers.
fn refuse_sessions<T>(options: Option<&T>) -> Result<()> {
    let what = "worker sessions are experimental, and not implemented by Everspan";
    options.map_or(Ok(()), |_| Err(Error::Unimplemented(what.into())))
}

/// The server has no build ID rules, so such a worker would get the tasks of all builds.
fn refuse_legacy_versioning(poller: &Poller) -> Result<()> {
    // Workers of a deployment set the legacy flag too.
    let is_in_deployment = poller.deployment_options.as_ref().is_some_and(|options| {
        options.worker_versioning_mode() == everspan_proto::enums::WorkerVersioningMode::Versioned
    });
    if is_in_deployment || !poller.worker_version.as_ref().is_some_and(|one| one.use_versioning) {
        return Ok(());
    }
    // SDKs stop a worker on this code, and retry most others forever.
    Err(Error::invalid(
        "Everspan does not support legacy worker versioning by build ID, and would give this worker the tasks of \
         all builds. Use a worker deployment, or turn the worker's versioning option off",
    ))
}

/// Room for the name that SDKs give a control queue: a prefix, a namespace of up to 134 bytes, and a UUID.
const CONTROL_QUEUE_LENGTH: usize = 200;

pub(super) fn stamp(c: Option<&WorkerVersionCapabilities>) -> Option<WorkerVersionStamp> {
    c.map(|c| WorkerVersionStamp { build_id: c.build_id.clone(), use_versioning: c.use_versioning })
}

impl Frontend {
    /// True if workers get commands. They do not if the limit on names leaves no room for their control queues.
    pub(super) fn sends_worker_commands(&self) -> bool {
        let limits = self.limits();
        limits.worker_commands && limits.id_length_max >= CONTROL_QUEUE_LENGTH
    }

    /// Checks the control queue that a worker names. Empty if workers get no commands.
    pub(super) fn control_queue(&self, name: String) -> Result<String> {
        if name.is_empty() || !self.sends_worker_commands() {
            return Ok(String::new());
        }
        validate::task_queue(Some(&TaskQueue { name, ..TaskQueue::default() }), true, self.limits())
    }

    pub(super) async fn poll(
        &self,
        cx: &CallContext,
        namespace: &Namespace,
        kind: TaskKind,
        queue: Option<&TaskQueue>,
        mut poller: Poller,
    ) -> Result<Option<StartedTask>> {
        let wait = poll_wait(cx, self.inner.poll_max)?;
        validate::identity(&poller.identity, self.limits())?;
        validate::worker(&poller, self.limits())?;
        refuse_legacy_versioning(&poller)?;
        let name = validate::task_queue(queue, false, self.limits())?;
        if self.is_stopping() {
            return Err(super::shutting_down());
        }
        let mut key = QueueKey { namespace: namespace.id, kind, name };
        self.record_stated_rate(&key, poller.tasks_per_second_max);
        let is_sticky = queue.is_some_and(|queue| queue.kind() == TaskQueueKind::Sticky);
        // Versioned workers have task queues of their own.
        if let Some(version) = Version::of_worker(poller.deployment_options.as_ref()) {
            validate::version(&version, self.limits())?;
            if is_sticky && queue.is_some_and(|queue| queue.normal_name.is_empty()) {
                return Err(Error::invalid(
                    "NormalName must be set on sticky queue when UseVersioning is true or DeploymentOptions \
                     are set.",
                ));
            }
            if !is_sticky {
                self.register_worker(cx.now, &key, &version).await?;
                key.name = version.queue(&key.name);
            }
        }
        let random = Uuid::new_v4();
        let instance = WorkerInstance::of_key(&poller.worker_instance_key);
        let instance = instance.filter(|_| kind != TaskKind::Nexus);
        let request_id = instance.map_or(random, |one| one.request_id(random.as_u64_pair().1));
        let request_id = request_id.to_string();
        let is_go_or_java =
            || ["temporal-go", "temporal-java"].iter().any(|sdk| cx.client.is_named(sdk));
        // The other SDKs send their first heartbeat after a whole interval, and name a control queue only if they will.
        let sends_heartbeats = !poller.control_queue.is_empty() && !is_go_or_java();
        let open = self.diagnosis().begin_poll(&key, is_sticky, &poller, sends_heartbeats);
        // Evictions must tell workers with one identity apart. Go and Java drop a cached run for each full history.
        if poller.worker_instance_key.is_empty()
            && kind == TaskKind::Workflow
            && !is_sticky
            && !is_go_or_java()
            && let Some(connection) = ConnectionLoss::current()
        {
            poller.worker_instance_key = connection.instance_key();
        }
        let principal = self.principal(cx);
        let (queue, response) = (key.name.clone(), cx.response_id());
        let poller = Poller { request_id, queue, is_sticky, principal, response, ..poller };
        let task = self.while_primary(pin!(self.inner.brokers.poll(key, poller, wait))).await;
        open.end(matches!(task, Ok(Some(_))));
        if let Ok(task) = &task {
            NamespaceLabel::of(&namespace.name).record_poll(kind, task.is_some());
        }
        task
    }

    pub(crate) async fn poll_workflow_task_queue(
        &self,
        cx: CallContext,
        r: api::PollWorkflowTaskQueueRequest,
    ) -> Result<PolledWorkflowTask> {
        let namespace = self.namespace_even_if_soft_deleted(&r.namespace)?;
        refuse_sessions(r.session_options.as_ref())?;
        #[allow(deprecated)]
        let worker_version = stamp(r.worker_version_capabilities.as_ref());
        let poller = Poller {
            identity: r.identity,
            worker_version,
            worker_instance_key: r.worker_instance_key,
            deployment_options: r.deployment_options,
            ..Poller::default()
        };
        let queue = r.task_queue.as_ref();
        match self.poll(&cx, &namespace, TaskKind::Workflow, queue, poller).await? {
            Some(StartedTask::Workflow(task)) => {
                cx.add_task(&task.response.task_token);
                Ok(*task)
            }
            _ => Ok(PolledWorkflowTask::default()),
        }
    }

    pub(crate) async fn poll_activity_task_queue(
        &self,
        cx: CallContext,
        r: api::PollActivityTaskQueueRequest,
    ) -> Result<api::PollActivityTaskQueueResponse> {
        let namespace = self.namespace_even_if_soft_deleted(&r.namespace)?;
        refuse_sessions(r.session_options.as_ref())?;
        #[allow(deprecated)]
        let worker_version = stamp(r.worker_version_capabilities.as_ref());
        let poller = Poller {
            identity: r.identity,
            worker_version,
            worker_instance_key: r.worker_instance_key,
            deployment_options: r.deployment_options,
            tasks_per_second_max: r.task_queue_metadata.and_then(|m| m.max_tasks_per_second),
            sdk: cx.client.sdk(),
            control_queue: self.control_queue(r.worker_control_task_queue)?,
            ..Poller::default()
        };
        let queue = r.task_queue.as_ref();
        match self.poll(&cx, &namespace, TaskKind::Activity, queue, poller).await? {
            Some(StartedTask::Activity(mut task)) => {
                task.workflow_namespace.clone_from(&namespace.name);
                cx.add_task(&task.task_token);
                call_tracking::record_given(&task.task_token);
                Ok(*task)
            }
            _ => Ok(api::PollActivityTaskQueueResponse::default()),
        }
    }
}
