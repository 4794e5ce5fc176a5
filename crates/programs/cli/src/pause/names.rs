//! Checks the name that a pause was given. A pause with a mistyped name holds nothing.

use std::time::Duration;

use everspan_admin_api::GetStatisticsRequest;
use everspan_config::nearest;
use everspan_proto::{enums::TaskQueueType, taskqueue::TaskQueue, workflowservice as api};
use everspan_types::{concurrency::ConcurrencyScope, statistics::OTHER_TYPES};

use crate::api_client::{
    error::{ClientError, Result},
    session::Session,
};

/// How far back the statistics are searched for a type.
const PERIOD: Duration = Duration::from_hours(365 * 24);

/// A warning, if the server has not seen the scope's name.
pub(super) async fn doubt(
    session: &Session<'_>,
    scope: &ConcurrencyScope,
) -> Result<Option<String>> {
    if let Some(queue) = scope.task_queue() {
        return doubt_task_queue(session, queue).await;
    }
    let request = session.with_headers(GetStatisticsRequest {
        namespace: session.namespace(),
        period_seconds: PERIOD.as_secs(),
        step_seconds: 0,
    });
    let statistics = session.admin().await?.get_statistics(request).await;
    let statistics = statistics.map_err(ClientError::Call)?.into_inner();
    let (kind, name, types) = match (scope.activity_type(), scope.workflow_type()) {
        (Some(name), _) => ("activity", name, statistics.activity_types),
        (None, Some(name)) => ("workflow", name, statistics.workflow_types),
        (None, None) => return Ok(None),
    };
    let known = || types.iter().map(|one| one.name.as_str());
    if known().any(|one| one == name || one == OTHER_TYPES) {
        return Ok(None);
    }
    Ok(Some(format!(
        "the server has seen no {kind} of the type `{name}`{}",
        nearest(name, known())
    )))
}

async fn doubt_task_queue(session: &Session<'_>, name: &str) -> Result<Option<String>> {
    let request = api::DescribeTaskQueueRequest {
        namespace: session.namespace(),
        task_queue: Some(TaskQueue { name: name.into(), ..Default::default() }),
        task_queue_type: TaskQueueType::Activity as i32,
        ..Default::default()
    };
    if !session.call(&request).await?.pollers.is_empty() {
        return Ok(None);
    }
    let request = api::ListWorkersRequest { namespace: session.namespace(), ..Default::default() };
    let workers = session.call(&request).await?.workers;
    let others = workers.iter().map(|one| one.task_queue.as_str()).filter(|other| *other != name);
    Ok(Some(format!(
        "no worker has recently polled the task queue `{name}` for activities{}",
        nearest(name, others)
    )))
}
