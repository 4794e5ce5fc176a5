//! Lets one undo at a time work on a namespace. A Temporal server may carry out both of two equal resets.
//!
//! The lease is a standalone activity on this server. Its ID is unique, and it ends without heartbeats.

use std::time::Duration;

use everspan_proto::{
    common::{ActivityType, RetryPolicy},
    taskqueue::TaskQueue,
    workflowservice as api,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;
use uuid::Uuid;

use crate::{
    error::{Error, Result, none_if_missing},
    source::IDENTITY,
    target::Target,
};

/// The activity's ID, type and task queue.
const NAME: &str = everspan_execution::UNDO_LEASE_ID;
const LEASE_DURATION: Duration = Duration::from_secs(10);
/// Pause between two heartbeats, and between two attempts to get the lease.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const UNDO_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

impl Target<'_> {
    /// Runs an undo while it has the lease.
    pub(crate) async fn with_undo_lease<T>(
        &self,
        undo: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let started = match self.start_lease().await {
            // The server has no activities without a workflow.
            Err(Error::Call { code: Code::FailedPrecondition | Code::Unimplemented, .. }) => None,
            // A namespace that is not here has nothing to give back.
            started => none_if_missing(started)?,
        };
        let Some(run_id) = started else { return undo.await };
        let poll = api::PollActivityTaskQueueRequest {
            namespace: self.namespace.into(),
            task_queue: Some(queue()),
            identity: IDENTITY.into(),
            ..Default::default()
        };
        let heartbeat = api::RecordActivityTaskHeartbeatRequest {
            namespace: self.namespace.into(),
            task_token: self.remote.poll_activity_task_queue(poll).await?.task_token,
            ..Default::default()
        };
        if heartbeat.task_token.is_empty() {
            return Err(Error::Invalid(
                "--undo could not acquire its lease on the new server: try again".into(),
            ));
        }
        let renew = async || {
            sleep(HEARTBEAT_INTERVAL).await;
            self.remote.record_activity_task_heartbeat(heartbeat.clone()).await
        };
        let expiry = async {
            while let Ok(Ok(_)) = timeout(LEASE_DURATION - HEARTBEAT_INTERVAL, renew()).await {}
        };
        let outcome = tokio::select! {
            biased;
            () = expiry => return Err(Error::Invalid("the undo has lost its lease on the new server".into())),
            outcome = undo => outcome,
        };
        let (namespace, activity_id) = (self.namespace.into(), NAME.into());
        let delete = api::DeleteActivityExecutionRequest { namespace, activity_id, run_id };
        // Otherwise it expires.
        let _ = timeout(LEASE_DURATION, self.remote.delete_activity_execution(delete)).await;
        outcome
    }

    /// Returns the activity's run ID. It waits for the lease of a killed command to expire.
    async fn start_lease(&self) -> Result<String> {
        let start = api::StartActivityExecutionRequest {
            namespace: self.namespace.into(),
            identity: IDENTITY.into(),
            request_id: Uuid::new_v4().to_string(),
            activity_id: NAME.into(),
            activity_type: Some(ActivityType { name: NAME.into() }),
            task_queue: Some(queue()),
            schedule_to_start_timeout: LEASE_DURATION.try_into().ok(),
            start_to_close_timeout: UNDO_TIMEOUT.try_into().ok(),
            heartbeat_timeout: LEASE_DURATION.try_into().ok(),
            retry_policy: Some(RetryPolicy { maximum_attempts: 1, ..Default::default() }),
            ..Default::default()
        };
        let until = Instant::now() + 3 * LEASE_DURATION;
        while Instant::now() < until {
            match self.remote.start_activity_execution(start.clone()).await {
                Err(Error::Call { code: Code::AlreadyExists, .. }) => {
                    sleep(HEARTBEAT_INTERVAL).await
                }
                started => return Ok(started?.run_id),
            }
        }
        Err(Error::Invalid(
            "another undo of this namespace is running: wait for it to finish".into(),
        ))
    }
}

fn queue() -> TaskQueue {
    TaskQueue { name: NAME.into(), ..Default::default() }
}
