//! Sets and shows the settings of task queues that Temporal's API lacks, for callers with a role in their namespace.

use std::sync::Arc;

use everspan_admin_api as admin;
use everspan_gateway::TenantCall;
use everspan_meta::{Namespace, QueueName, QueueOptions};
use everspan_types::{Error, NamespaceId, RESERVED_QUEUE};
use tonic::{Request, Status};

use super::AdminService;

/// Most workers that a response names.
const WORKERS_MAX: usize = 20;

pub(super) async fn update(
    service: &AdminService,
    request: &Request<admin::UpdateTaskQueueRequest>,
) -> Result<admin::TaskQueueSettings, Status> {
    let r = request.get_ref();
    let serve = |namespace: Arc<Namespace>| async move {
        let name = &r.task_queue;
        Ok(match store(service, namespace.id, r).await?.retries_lost_activities {
            true => with_workers(service, namespace.id, name).await,
            false => admin::TaskQueueSettings { task_queue: name.clone(), ..Default::default() },
        })
    };
    service.frontend.serve_tenant(call!(request, "UpdateTaskQueue", is_change: true), serve).await
}

/// Stores a task queue's options, and returns them.
pub(super) async fn store(
    service: &AdminService,
    namespace: NamespaceId,
    r: &admin::UpdateTaskQueueRequest,
) -> Result<QueueOptions, Error> {
    let (name, length_max) = (&r.task_queue, service.limits.id_length_max);
    if name.is_empty() || name.len() > length_max || name.starts_with(RESERVED_QUEUE) {
        return Err(Error::invalid(format!(
            "a task queue's name has 1 to {length_max} bytes, and does not begin with {RESERVED_QUEUE}"
        )));
    }
    let missing = || Error::invalid("the request does not set `retry_lost_activities`");
    let retries_lost_activities = r.retry_lost_activities.ok_or_else(missing)?;
    let queue = QueueName::of_activities(namespace, name);
    service
        .placement
        .meta
        .set_queue_options(queue, QueueOptions { retries_lost_activities })
        .await?;
    Ok(QueueOptions { retries_lost_activities })
}

pub(super) async fn list(
    service: &AdminService,
    request: &Request<admin::ListTaskQueueSettingsRequest>,
) -> Result<admin::TaskQueueSettingsList, Status> {
    let only = &request.get_ref().task_queue;
    let serve = |namespace: Arc<Namespace>| async move {
        let snapshot = service.placement.meta.snapshot_if_led().await?;
        let task_queues = if only.is_empty() {
            let own = snapshot.retrying_queues().filter(|queue| queue.namespace == namespace.id);
            own.map(|queue| retrying(&queue.name)).collect()
        } else if snapshot.retries_lost_activities(namespace.id, only) {
            vec![with_workers(service, namespace.id, only).await]
        } else {
            Vec::new()
        };
        Ok(admin::TaskQueueSettingsList { task_queues })
    };
    let call = call!(request, "ListTaskQueueSettings", is_change: false);
    service.frontend.serve_tenant(call, serve).await
}

fn retrying(task_queue: &str) -> admin::TaskQueueSettings {
    admin::TaskQueueSettings {
        task_queue: task_queue.to_owned(),
        retry_lost_activities: true,
        workers_without_heartbeats: Vec::new(),
    }
}

async fn with_workers(
    service: &AdminService,
    namespace: NamespaceId,
    task_queue: &str,
) -> admin::TaskQueueSettings {
    let workers =
        service.frontend.diagnosis().workers_without_heartbeats(namespace, task_queue).await;
    let workers_without_heartbeats = workers.into_iter().take(WORKERS_MAX).collect();
    admin::TaskQueueSettings { workers_without_heartbeats, ..retrying(task_queue) }
}
