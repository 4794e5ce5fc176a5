//! The data that only standalone executions have: activities and Nexus operations without a workflow.

use std::time::Duration;

use everspan_proto::activity::ActivityOptions;
use everspan_types::{Error, Principal, Time};
use serde::{Deserialize, Serialize};

use super::{Activity, State, nexus::Operation};
use crate::{
    proto_serde,
    standalone_id::{SCHEDULED_EVENT_ID, StandaloneKind, not_found_error},
};

/// The key of the one entry in [`State::standalone_activity`].
pub(crate) const KEY: u8 = 0;

/// Data that only a standalone activity has.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StandaloneActivity {
    /// Delay of the first attempt.
    pub start_delay: Duration,
    /// Delay of the first attempt in the start request.
    pub original_delay: Duration,
    /// When a worker first started an attempt.
    pub first_started: Option<Time>,
    /// When a worker last started an attempt.
    pub last_started: Option<Time>,
    /// Number of heartbeats in all attempts.
    pub heartbeats: i64,
    /// The cancel and terminate requests that it received.
    pub endings: EndRequests,
    /// A reset that waits until the current attempt ends.
    pub reset: Option<PendingReset>,
}

/// The workers of a standalone activity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivityWorkers {
    /// True if the first attempt was started eagerly, by the client that started the activity.
    pub is_first_eager: bool,
    /// The authenticated worker that last took an attempt, or reported on one.
    pub last: Option<Principal>,
}

/// A reset that takes effect when the current attempt ends.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PendingReset {
    /// The options to restore, from the start request.
    #[serde(with = "proto_serde::option")]
    pub original: Option<ActivityOptions>,
}

/// Data that only a standalone operation has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandaloneOperation {
    /// Identity of the client that started it.
    pub identity: String,
    /// The cancel and terminate requests that it received.
    pub endings: EndRequests,
}

/// A request to cancel or terminate an execution.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndRequest {
    pub request_id: String,
    pub identity: String,
    pub reason: String,
}

impl EndRequest {
    pub(crate) fn new(request_id: &str, identity: &str, reason: &str) -> Self {
        Self {
            request_id: request_id.to_owned(),
            identity: identity.to_owned(),
            reason: reason.to_owned(),
        }
    }
}

/// The requests that cancelled or terminated an execution.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndRequests {
    /// The cancel request.
    pub cancel: Option<EndRequest>,
    /// The terminate request.
    pub terminate: Option<EndRequest>,
}

impl State {
    /// The kind of standalone execution. None for a workflow.
    #[must_use]
    pub fn kind(&self) -> Option<StandaloneKind> {
        let activity = self.standalone_activity().map(|_| StandaloneKind::Activity);
        activity.or_else(|| self.standalone_operation.as_ref().map(|_| StandaloneKind::Operation))
    }

    /// True for a standalone activity or a standalone Nexus operation.
    #[must_use]
    pub fn is_standalone(&self) -> bool {
        self.kind().is_some()
    }

    /// The `NOT_FOUND` error for a call that does not fit the type or state of this execution.
    pub(crate) fn not_found_error(&self) -> Error {
        not_found_error(&self.info.workflow_id)
    }

    /// The data that only a standalone activity has.
    #[must_use]
    pub fn standalone_activity(&self) -> Option<&StandaloneActivity> {
        self.standalone_activity.get(&KEY)
    }

    pub(crate) fn standalone_activity_mut(&mut self) -> Option<&mut StandaloneActivity> {
        self.standalone_activity.get_mut(&KEY)
    }

    /// The activity, if the execution is a standalone activity.
    #[must_use]
    pub fn the_activity(&self) -> Option<&Activity> {
        self.standalone_activity()?;
        self.activities.get(&SCHEDULED_EVENT_ID)
    }

    /// The operation, if the execution is a standalone operation.
    #[must_use]
    pub fn the_operation(&self) -> Option<&Operation> {
        self.standalone_operation.as_ref()?;
        self.nexus.get(&SCHEDULED_EVENT_ID)
    }

    /// True if the timeouts of an activity continue while it is paused. The API defines when a standalone
    /// activity expires, and no change extends that.
    pub(crate) fn counts_pauses(&self) -> bool {
        self.is_standalone()
    }

    /// The requests to end a standalone execution.
    pub(crate) fn endings(&self) -> Option<&EndRequests> {
        let activity = self.standalone_activity().map(|activity| &activity.endings);
        activity.or_else(|| self.standalone_operation.as_ref().map(|operation| &operation.endings))
    }

    pub(crate) fn endings_mut(&mut self) -> Option<&mut EndRequests> {
        if self.standalone_activity().is_some() {
            return self.standalone_activity_mut().map(|activity| &mut activity.endings);
        }
        self.standalone_operation.as_mut().map(|operation| &mut operation.endings)
    }
}
