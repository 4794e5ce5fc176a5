//! Nexus operations in the form of `DescribeWorkflowExecution`.

use everspan_proto::{
    enums::{NexusOperationCancellationState as CancelState, PendingNexusOperationState as State},
    workflow::{NexusOperationCancellationInfo, PendingNexusOperationInfo},
};
use everspan_types::Time;

use crate::{
    convert::some_duration,
    state::nexus::{Cancel, HandlerRequest, Operation, Phase},
};

impl HandlerRequest {
    fn next_attempt(&self) -> Option<prost_types::Timestamp> {
        match self.phase {
            Phase::BackingOff { until } => Some(until.to_proto()),
            _ => None,
        }
    }
}

impl Operation {
    /// Converts the operation for DescribeWorkflowExecution.
    #[must_use]
    pub fn describe(&self) -> PendingNexusOperationInfo {
        let blocked = self.start.blocked_reason().filter(|_| self.started_time.is_none());
        let state = match (self.started_time, &self.start.phase) {
            (Some(_), _) => State::Started,
            (None, Phase::BackingOff { .. }) if blocked.is_some() => State::Blocked,
            (None, Phase::BackingOff { .. }) => State::BackingOff,
            (None, _) => State::Scheduled,
        };
        #[allow(deprecated)]
        PendingNexusOperationInfo {
            endpoint: self.endpoint.clone(),
            service: self.service.clone(),
            operation: self.operation.clone(),
            operation_id: self.token.clone(),
            operation_token: self.token.clone(),
            schedule_to_close_timeout: some_duration(self.schedule_to_close),
            schedule_to_start_timeout: some_duration(self.schedule_to_start),
            start_to_close_timeout: some_duration(self.start_to_close),
            scheduled_time: Some(self.scheduled_time.to_proto()),
            state: state as i32,
            attempt: self.start.attempt,
            last_attempt_complete_time: self.start.last_attempt_complete_time.map(Time::to_proto),
            last_attempt_failure: self.start.last_attempt_failure().cloned(),
            next_attempt_schedule_time: self.start.next_attempt(),
            cancellation_info: self.cancel.as_ref().map(Cancel::describe),
            scheduled_event_id: self.scheduled_event_id,
            blocked_reason: blocked.unwrap_or_default().to_owned(),
        }
    }
}

impl Cancel {
    fn describe(&self) -> NexusOperationCancellationInfo {
        let blocked = self.request.blocked_reason();
        let state = match self.request.phase {
            Phase::Resting => CancelState::Unspecified,
            Phase::Offered { .. } | Phase::Taken { .. } => CancelState::Scheduled,
            Phase::BackingOff { .. } if blocked.is_some() => CancelState::Blocked,
            Phase::BackingOff { .. } => CancelState::BackingOff,
            Phase::Succeeded => CancelState::Succeeded,
            Phase::Failed => CancelState::Failed,
        };
        NexusOperationCancellationInfo {
            requested_time: self.requested_time.map(Time::to_proto),
            state: state as i32,
            attempt: self.request.attempt,
            last_attempt_complete_time: self.request.last_attempt_complete_time.map(Time::to_proto),
            last_attempt_failure: self.request.last_attempt_failure().cloned(),
            next_attempt_schedule_time: self.request.next_attempt(),
            blocked_reason: blocked.unwrap_or_default().to_owned(),
        }
    }
}
