//! Requests to Nexus handlers: the server offers them to workers, and retries them until the operation times out.

use std::time::Duration;

use everspan_proto::{
    enums::{EventType, TimeoutType},
    failure::Failure,
    history::{
        NexusOperationCancelRequestFailedEventAttributes, NexusOperationTimedOutEventAttributes,
        history_event::Attributes,
    },
};
use everspan_types::{Backoff, Error, NamespaceId, Poller, Result, Time};

use super::{
    REQUEST_MAX,
    failure::{is_retryable, of_operation, timed_out},
    handler_error,
};
use crate::{
    convert::truncate_failure,
    endpoints::{Endpoint, EndpointQuery},
    state::nexus::{Operation, Phase},
    transaction::{TaskChange, Transaction, is_same_poll, nexus_task, start_stamp},
};

/// Delay before the second attempt. It doubles with each attempt.
pub(super) const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
/// Delay before a missing endpoint is looked up again. It is longer than nodes need to learn of a new endpoint.
const MISSING_ENDPOINT_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Longest retry delay. This and [`RETRY_DELAY_MIN`] are as in the Temporal server.
pub(super) const RETRY_DELAY_MAX: Duration = Duration::from_secs(3600);

/// What a worker receives in addition to the operation's scheduled event.
#[derive(Clone, Debug, PartialEq)]
pub struct NexusTask {
    /// The current state of the operation.
    pub operation: Operation,
    /// The worker's namespace.
    pub of_worker: NamespaceId,
    /// The value that ties the worker's task token to this attempt of the request.
    pub stamp: u32,
    /// How long the worker has to answer.
    pub timeout: Duration,
    /// Remaining time of the operation, if it is limited.
    pub operation_timeout: Option<Duration>,
}

/// The delay `first`, doubled for each finished attempt, up to [`RETRY_DELAY_MAX`].
pub(super) fn doubled_delay(first: Duration, attempts: i32) -> Duration {
    Backoff { first, max: RETRY_DELAY_MAX }.nth(attempts.max(0).unsigned_abs())
}

impl Transaction<'_> {
    /// The current endpoint for an operation's next request.
    pub(crate) fn nexus_endpoint(&self, id: i64) -> Option<Endpoint> {
        let operation = self.state.nexus.get(&id)?;
        let endpoints = self.ctx.endpoints;
        let (name, known) =
            (EndpointQuery::Name(&operation.endpoint), EndpointQuery::Id(&operation.endpoint_id));
        endpoints.find(known).or_else(|| endpoints.find(name))
    }

    /// Offers the start or cancel request of an operation. If the endpoint is missing, the
    /// request is retried at the next wake-up, so the workflow learns of a failure only after the current workflow
    /// task.
    pub(crate) fn request_nexus(&mut self, id: i64) {
        let now = self.ctx.now;
        if let Some(endpoint) = self.nexus_endpoint(id) {
            self.offer_nexus_to(id, endpoint);
        } else if let Some(request) = self.state.nexus.get_mut(&id).and_then(Operation::request_mut)
        {
            request.phase = Phase::BackingOff { until: now };
        }
    }

    /// Offers the operation's next request to the endpoint's workers.
    pub(crate) fn offer_nexus(&mut self, id: i64) {
        if let Some(endpoint) = self.nexus_endpoint(id) {
            return self.offer_nexus_to(id, endpoint);
        }
        let now = self.ctx.now;
        let gone = handler_error("NOT_FOUND", "endpoint not registered");
        let request = self.state.nexus.get_mut(&id).and_then(Operation::request_mut);
        match request {
            // This node may not know the endpoint yet.
            Some(request) if request.last_failure.as_ref() != Some(&gone) => {
                request.end(now, Some(gone));
                request.phase = Phase::BackingOff { until: now + MISSING_ENDPOINT_RETRY_DELAY };
            }
            _ => self.nexus_request_failed(id, gone),
        }
    }

    fn offer_nexus_to(&mut self, id: i64, endpoint: Endpoint) {
        let now = self.ctx.now;
        let Some(operation) = self.state.nexus.get_mut(&id) else { return };
        operation.stamp += 1;
        if operation.started_time.is_some()
            && let Some(cancel) = &mut operation.cancel
        {
            cancel.requested_time.get_or_insert(now);
        }
        let Some(request) = operation.request_mut() else { return };
        let until = now + doubled_delay(REQUEST_MAX, request.attempt);
        request.phase = Phase::Offered { since: now, until, endpoint };
        let task = self.state.nexus.get(&id).and_then(|o| nexus_task(self.state, o));
        self.tasks.extend(task.map(TaskChange::Add));
    }

    /// Hands a Nexus operation's start or cancel request to a polling worker.
    ///
    /// # Errors
    /// `NOT_FOUND` if the offer is stale.
    pub fn start_nexus_task(&mut self, id: i64, stamp: u32, poller: &Poller) -> Result<NexusTask> {
        let stale = || Error::not_found("Nexus task not found.");
        let now = self.ctx.now;
        let operation = self.state.nexus.get(&id).filter(|_| self.state.is_running());
        let operation = operation.filter(|o| o.stamp == stamp).ok_or_else(stale)?;
        let (until, of_worker, stamp) = match operation.request().map(|request| &request.phase) {
            Some(Phase::Taken { until, poll, of_worker, stamp }) if is_same_poll(poll, poller) => {
                (*until, *of_worker, *stamp)
            }
            Some(Phase::Offered { endpoint, .. }) => {
                let of_worker = endpoint.namespace;
                let end = operation.timeouts().map(|(at, _)| at).min().unwrap_or(Time::MAX);
                self.withdraw_nexus(id);
                (
                    (now + REQUEST_MAX).min(end),
                    of_worker,
                    start_stamp(stamp, now, &poller.request_id),
                )
            }
            _ => return Err(stale()),
        };
        let operation = self.state.nexus.get_mut(&id).ok_or_else(stale)?;
        let poll = poller.request_id.clone();
        operation.request_mut().ok_or_else(stale)?.phase =
            Phase::Taken { until, stamp, poll, of_worker };
        let operation = operation.clone();
        let of_whole = [
            (!operation.start_to_close.is_zero()).then_some(operation.start_to_close),
            (!operation.schedule_to_close.is_zero())
                .then(|| (operation.scheduled_time + operation.schedule_to_close).since(now)),
        ];
        Ok(NexusTask {
            operation,
            of_worker,
            stamp,
            timeout: until.since(now),
            operation_timeout: of_whole.into_iter().flatten().min(),
        })
    }

    /// Handles a failed attempt of a request: retries it, or fails the request.
    pub(crate) fn nexus_request_failed(&mut self, id: i64, failure: Failure) {
        let (now, limit) = (self.ctx.now, self.ctx.limits.activity_failure_bytes_max);
        let Some(operation) = self.state.nexus.get_mut(&id) else { return };
        if is_retryable(&failure) {
            let Some(request) = operation.request_mut() else { return };
            if request.wait_if_blocked(now, &failure) {
                return;
            }
            let until = now + doubled_delay(RETRY_DELAY_MIN, request.attempt);
            request.end(now, Some(truncate_failure(&failure, limit)));
            request.phase = Phase::BackingOff { until };
            return;
        }
        if operation.started_time.is_none() {
            return self.fail_nexus(id, failure);
        }
        let requested_event_id = operation.cancel.as_ref().map_or(0, |c| c.requested_event_id);
        self.hold_ignorable(
            EventType::NexusOperationCancelRequestFailed,
            Attributes::NexusOperationCancelRequestFailedEventAttributes(
                NexusOperationCancelRequestFailedEventAttributes {
                    requested_event_id,
                    workflow_task_completed_event_id: 0,
                    failure: Some(failure),
                    scheduled_event_id: id,
                },
            ),
        );
        self.ensure_workflow_task();
    }

    pub(crate) fn time_out_nexus(&mut self, id: i64, kind: TimeoutType) {
        self.withdraw_nexus(id);
        let Some(operation) = self.state.nexus.get(&id) else { return };
        let attributes = NexusOperationTimedOutEventAttributes {
            scheduled_event_id: id,
            failure: Some(of_operation(operation, timed_out(kind))),
            request_id: operation.request_id.clone(),
        };
        self.hold(
            EventType::NexusOperationTimedOut,
            Attributes::NexusOperationTimedOutEventAttributes(attributes),
        );
        self.ensure_workflow_task();
    }
}
