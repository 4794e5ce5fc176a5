//! Requests that end the attempt of a lost worker, so that the next attempt starts at once.
//!
//! Such a request reports a failure by the activity's ID. The API has no field that names the attempt, so the identity
//! carries the time of its start.

use std::time::Duration;

use everspan_proto::{
    enums::PendingActivityState,
    failure::{ApplicationFailureInfo, Failure, failure::FailureInfo},
    workflow::PendingActivityInfo,
    workflowservice::RespondActivityTaskFailedByIdRequest,
};

use crate::Time;

const SEPARATOR: &str = " everspan-attempt:";
const ERROR_TYPE: &str = "WorkerGone";
const LOST_TASK_TYPE: &str = "TaskLost";

/// The request for the attempt that began at `started`. The caller adds the namespace and the IDs.
#[must_use]
pub fn request(caller: &str, started: Time) -> RespondActivityTaskFailedByIdRequest {
    let message = format!("{caller} ended the attempt, since its worker is gone");
    RespondActivityTaskFailedByIdRequest {
        identity: format!("{caller}{SEPARATOR}{}", started.as_nanos()),
        failure: Some(retried_at_once(ERROR_TYPE, message)),
        ..Default::default()
    }
}

/// The failure of an attempt that may never have reached its worker.
#[must_use]
pub fn lost_task_failure() -> Failure {
    let message =
        "A node failed while it sent the attempt, which may never have reached its worker";
    retried_at_once(LOST_TASK_TYPE, message.into())
}

/// True for [`lost_task_failure`].
#[must_use]
pub fn is_lost_task(failure: &Failure) -> bool {
    has_type(failure, LOST_TASK_TYPE)
}

fn has_type(failure: &Failure, error_type: &str) -> bool {
    matches!(&failure.failure_info, Some(FailureInfo::ApplicationFailureInfo(info)) if info.r#type == error_type)
}

fn retried_at_once(error_type: &str, message: String) -> Failure {
    let info = ApplicationFailureInfo {
        r#type: error_type.into(),
        next_retry_delay: Some(prost_types::Duration::default()),
        ..Default::default()
    };
    let failure_info = Some(FailureInfo::ApplicationFailureInfo(info));
    Failure { message, failure_info, ..Failure::default() }
}

/// True for the failure of such a request.
#[must_use]
pub fn is_loss(failure: &Failure) -> bool {
    has_type(failure, ERROR_TYPE)
}

/// The failure of such a request with another delay before the next attempt. None leaves the delay to the run.
#[must_use]
pub fn with_delay(failure: &Failure, delay: Option<Duration>) -> Failure {
    let mut failure = failure.clone();
    if let Some(FailureInfo::ApplicationFailureInfo(info)) = &mut failure.failure_info {
        info.next_retry_delay = delay.and_then(|delay| delay.try_into().ok());
    }
    failure
}

/// The start of the attempt that a request names. None for a worker's own report.
#[must_use]
pub fn attempt_start_time(request: &RespondActivityTaskFailedByIdRequest) -> Option<Time> {
    request.identity.rsplit_once(SEPARATOR)?.1.parse().ok().map(Time::from_nanos)
}

/// Why no attempt would follow the present one, as far as a description shows it.
#[must_use]
pub fn retry_blocker(activity: &PendingActivityInfo) -> Option<&'static str> {
    match activity.state() {
        PendingActivityState::CancelRequested => Some("is being canceled"),
        _ if activity.paused => Some("is paused"),
        _ if (1..=activity.attempt).contains(&activity.maximum_attempts) => {
            Some("has no attempt left in its retry policy")
        }
        _ => None,
    }
}
