//! Changes and prints the settings of a task queue that Temporal's API lacks.

use clap::Args;
use everspan_admin_api::{
    ListConcurrencyLimitsRequest, ListTaskQueueSettingsRequest, TaskQueueSettings,
    UpdateTaskQueueRequest,
};
use serde_json::json;
use tonic::Code;

use crate::api_client::{
    error::{ClientError, Result},
    flags::not_blank,
    printer,
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct QueueSettingFlags {
    /// Task queue
    #[arg(long, short = 't', value_name = "NAME", value_parser = not_blank)]
    task_queue: String,
    /// Retry the activities of a worker that has missed two worker heartbeats, without waiting for their timeout.
    /// Do not use it for activities that complete asynchronously. `--retry-lost-activities=false` turns it off
    #[arg(long, value_name = "BOOL", required = true, num_args = 0..=1, default_missing_value = "true")]
    retry_lost_activities: Option<bool>,
}

pub(super) async fn update(session: &Session<'_>, flags: &QueueSettingFlags) -> Result<()> {
    let request = session.with_headers(UpdateTaskQueueRequest {
        namespace: session.namespace(),
        task_queue: flags.task_queue.clone(),
        retry_lost_activities: flags.retry_lost_activities,
    });
    let reply = session.admin().await?.update_task_queue(request).await;
    let settings = reply.map_err(ClientError::Call)?.into_inner();
    print_settings(session, &settings)?;
    let fields = json!({
        "taskQueue": settings.task_queue,
        "retryLostActivities": settings.retry_lost_activities,
        "workersWithoutHeartbeats": settings.workers_without_heartbeats,
    });
    session.out.json(&fields.to_string())
}

/// Prints the settings of a task queue that differ from the defaults. Other servers have none.
pub(super) async fn print(session: &Session<'_>, task_queue: &str) -> Result<()> {
    let (namespace, task_queue) = (session.namespace(), task_queue.to_owned());
    let request = session.with_headers(ListTaskQueueSettingsRequest { namespace, task_queue });
    match session.admin().await?.list_task_queue_settings(request).await {
        Ok(found) => {
            for settings in found.into_inner().task_queues {
                session.out.line("")?;
                print_settings(session, &settings)?;
            }
        }
        Err(status) if status.code() == Code::Unimplemented => {}
        Err(status) => {
            printer::warn(&format!("cannot read the queue's settings: {}", status.message()))
        }
    }
    Ok(())
}

/// Says if a pause holds the activities of a task queue. They are in none of its figures.
pub(super) async fn print_pause(session: &Session<'_>, task_queue: &str) -> Result<()> {
    let request = session.with_headers(ListConcurrencyLimitsRequest {
        namespace: session.namespace(),
        include_pauses: true,
        ..Default::default()
    });
    let limits = match session.admin().await?.list_concurrency_limits(request).await {
        Ok(found) => found.into_inner().limits,
        Err(status) if status.code() == Code::Unimplemented => return Ok(()),
        Err(status) => {
            printer::warn(&format!("cannot read the queue's pauses: {}", status.message()));
            return Ok(());
        }
    };
    let mut own = limits
        .into_iter()
        .filter(|limit| limit.scope.as_ref().is_some_and(|scope| scope.task_queue == task_queue));
    let pause = own.find_map(|limit| limit.pause.filter(|pause| pause.resume_rate.is_none()));
    let Some(pause) = pause else { return Ok(()) };
    let reason =
        if pause.reason.is_empty() { String::new() } else { format!(": {}", pause.reason) };
    session.out.line("")?;
    session.out.line(&format!("Its activities are paused by {}{reason}", pause.identity))
}

fn print_settings(session: &Session<'_>, settings: &TaskQueueSettings) -> Result<()> {
    let effect = match settings.retry_lost_activities {
        true => "retries the activities of lost workers",
        false => "leaves the activities of lost workers to their timeouts",
    };
    session.out.line(&format!("The task queue {} {effect}", settings.task_queue))?;
    if !settings.workers_without_heartbeats.is_empty() {
        printer::warn(&format!(
            "these workers have sent no worker heartbeat, so their activities are left to their timeouts: {}. \
             Some SDKs send the first after a minute. Otherwise upgrade the SDK, or enable its worker heartbeats",
            settings.workers_without_heartbeats.join(", ")
        ));
    }
    Ok(())
}
