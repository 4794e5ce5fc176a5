//! The open Nexus operations of a run, their requests to handlers, and their deadlines.

use std::time::Duration;

use everspan_proto::{enums::TimeoutType, failure::Failure};
use everspan_types::{NamespaceId, Time};
use serde::{Deserialize, Serialize};

use crate::{endpoints::Endpoint, proto_serde};

/// Failure type of a request that is blocked because its target does not respond.
pub(crate) const UNANSWERED: &str = "NexusTargetUnanswered";

/// An open operation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    /// Event that scheduled it.
    pub scheduled_event_id: i64,
    /// Name of the endpoint.
    pub endpoint: String,
    pub endpoint_id: String,
    pub service: String,
    /// Name of the operation in the service.
    pub operation: String,
    /// Request ID of all start requests, so that the operation starts only once.
    pub request_id: String,
    /// When it was scheduled.
    pub scheduled_time: Time,
    /// Schedule-to-close timeout; zero means none.
    pub schedule_to_close: Duration,
    /// Schedule-to-start timeout; zero means none.
    pub schedule_to_start: Duration,
    /// Start-to-close timeout; zero means none.
    pub start_to_close: Duration,
    /// When the handler started it asynchronously.
    pub started_time: Option<Time>,
    /// The operation token from the handler.
    pub token: String,
    /// The start request.
    pub start: HandlerRequest,
    /// The workflow's cancel request, if any.
    pub cancel: Option<Cancel>,
    /// Incremented each time a request is put on a task queue, so that stale queue entries can be recognized.
    pub stamp: u32,
}

/// The workflow's request to cancel an operation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cancel {
    /// ID of the event that requested cancellation.
    pub requested_event_id: i64,
    /// When the cancel request could first be sent to the handler, which is only after the operation has started.
    pub requested_time: Option<Time>,
    pub request: HandlerRequest,
}

/// A request to a handler.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HandlerRequest {
    pub phase: Phase,
    /// Number of finished attempts.
    pub attempt: i32,
    /// When the last attempt ended.
    pub last_attempt_complete_time: Option<Time>,
    /// Failure of the last attempt, or why the request has been blocked since: see [`crate::nexus::BlockReason`].
    #[serde(with = "proto_serde::option")]
    pub last_failure: Option<Failure>,
}

/// Status of a request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Phase {
    /// The Nexus request has not been put on a task queue yet.
    #[default]
    Resting,
    /// The request waits for a worker.
    Offered {
        /// When the request was put on the task queue. It determines the request's position there.
        since: Time,
        /// If no worker has taken the request by then, that counts as a failed attempt, and the endpoint is looked up
        /// again.
        until: Time,
        endpoint: Endpoint,
    },
    /// A worker is handling the request.
    Taken {
        /// Deadline of the answer.
        until: Time,
        /// Uniquely identifies this hand-over of the request to a worker. The worker's task token carries it.
        stamp: u32,
        /// Request ID of the poll.
        poll: String,
        /// The worker's namespace.
        of_worker: NamespaceId,
    },
    /// The request failed or was blocked, and is offered again at `until`.
    BackingOff { until: Time },
    /// The handler answered the request.
    Succeeded,
    /// The request failed, and is not retried.
    Failed,
}

impl Operation {
    /// The current request: the start request until the operation has started, then the cancel request, if any.
    #[must_use]
    pub fn request(&self) -> Option<&HandlerRequest> {
        match (self.started_time, &self.cancel) {
            (None, _) => Some(&self.start),
            (Some(_), cancel) => cancel.as_ref().map(|cancel| &cancel.request),
        }
    }

    pub(crate) fn request_mut(&mut self) -> Option<&mut HandlerRequest> {
        match (self.started_time, &mut self.cancel) {
            (None, _) => Some(&mut self.start),
            (Some(_), cancel) => cancel.as_mut().map(|cancel| &mut cancel.request),
        }
    }

    /// The deadlines of the operation and their timeout types.
    pub(crate) fn timeouts(&self) -> impl Iterator<Item = (Time, TimeoutType)> + use<> {
        let after = |from: Time, wait: Duration| (!wait.is_zero()).then(|| from + wait);
        let to_start = self.started_time.is_none();
        let to_start = to_start.then(|| after(self.scheduled_time, self.schedule_to_start));
        [
            (after(self.scheduled_time, self.schedule_to_close), TimeoutType::ScheduleToClose),
            (to_start.flatten(), TimeoutType::ScheduleToStart),
            (
                self.started_time.and_then(|at| after(at, self.start_to_close)),
                TimeoutType::StartToClose,
            ),
        ]
        .into_iter()
        .filter_map(|(at, kind)| Some((at?, kind)))
    }

    /// The deadlines of the operation and of its current request.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = Time> + use<> {
        let request = self.request().and_then(|request| match &request.phase {
            Phase::Offered { until, .. }
            | Phase::Taken { until, .. }
            | Phase::BackingOff { until } => Some(*until),
            Phase::Resting | Phase::Succeeded | Phase::Failed => None,
        });
        self.timeouts().map(|(at, _)| at).chain(request)
    }
}

impl HandlerRequest {
    /// Number of started attempts.
    pub(crate) fn started_attempts(&self) -> i32 {
        let is_under_way = matches!(self.phase, Phase::Offered { .. } | Phase::Taken { .. });
        self.attempt + i32::from(is_under_way)
    }

    /// Records the end of an attempt.
    pub(crate) fn end(&mut self, now: Time, failure: Option<Failure>) {
        self.attempt += 1;
        self.last_attempt_complete_time = Some(now);
        self.last_failure = failure;
    }
}
