//! Identifies the attempts of a call that a node retries because the shard's reply was lost.
//!
//! The caller must get the reply of the first attempt that took effect. So the node marks the request as a retry,
//! and the shard first searches for the effect of an earlier attempt; see [`crate::decisions::repetition`].

use std::time::Duration;

use everspan_types::{Error, Result, Time, rpc::RpcEffect};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::call::{Call, Request};

/// One attempt to send a call that changes state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallAttempt {
    /// Identifies the client's call. It is the same in all of one node's attempts.
    pub call: Uuid,
    /// Number of earlier attempts whose outcome is unknown.
    pub lost: u32,
    /// The time from the first attempt to the call's deadline. It is a duration, since clocks differ between nodes.
    pub timeout: Duration,
}

impl CallAttempt {
    /// Returns the attempt that follows this one, which ended with `answer`.
    #[must_use]
    pub fn after<T>(self, request: &Request, answer: &Result<T>) -> Self {
        let may_have_run = match answer {
            Err(Error::Unavailable(_) | Error::OutcomeUnknown) => true,
            // A call that waits is also sent elsewhere after its effect, if its run leaves the replica meanwhile.
            Err(Error::Moved { .. } | Error::Elsewhere { .. }) => request.call.waits(),
            _ => false,
        };
        Self { lost: self.lost.saturating_add(may_have_run.into()), ..self }
    }
}

impl Request {
    /// Gives a client's call a request ID and an attempt ID, so that this node can retry it.
    pub fn identify(&mut self, now: Time, fresh_id: impl FnOnce() -> Uuid) {
        let rpc = self.call.rpc();
        if rpc.effect != RpcEffect::Changes {
            return;
        }
        let call = fresh_id();
        self.call.identify(|| call.to_string());
        let is_recognized =
            self.call.is_repeatable() || matches!(self.call, Call::TerminateWorkflowExecution(_));
        if is_recognized {
            self.attempt = Some(CallAttempt { call, lost: 0, timeout: self.deadline.since(now) });
        }
    }

    /// True if a node may send the request again when its outcome is unknown.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        self.attempt.is_some() || self.call.is_repeatable()
    }

    /// True if an overloaded node may reject the request. It never rejects a retry whose first attempt may have taken
    /// effect.
    pub(crate) fn is_new_work(&self) -> bool {
        (self.call.adds_work() || self.connection().is_some()) && self.repeated_since().is_none()
    }

    /// When the first attempt of the call was sent. None unless an earlier attempt may have taken effect.
    pub(crate) fn repeated_since(&self) -> Option<Time> {
        let attempt = self.attempt.filter(|attempt| attempt.lost > 0)?;
        Some(self.deadline - attempt.timeout)
    }
}
