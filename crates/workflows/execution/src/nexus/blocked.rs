//! Outgoing Nexus requests that the server's own workers hold back, because their target is unresponsive or busy.
//!
//! Such a request was never sent, so it does not count as an attempt, and the retry delay does not grow. The
//! worker decides how long the request waits. Then the shard offers it again.

use std::time::Duration;

use everspan_proto::failure::{ApplicationFailureInfo, Failure, failure::FailureInfo};
use everspan_types::Time;

use super::request::RETRY_DELAY_MAX;
use crate::{
    convert::{duration, proto_duration},
    state::nexus::{HandlerRequest, Phase},
};

/// Why a request is blocked instead of sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockReason {
    /// The target did not answer the last requests.
    Unanswered,
    /// The target already has the maximum number of concurrent requests.
    Busy,
}

impl BlockReason {
    const ALL: [Self; 2] = [Self::Unanswered, Self::Busy];

    /// Failure type for this reason.
    fn kind(self) -> &'static str {
        match self {
            Self::Unanswered => crate::state::nexus::UNANSWERED,
            Self::Busy => "NexusTargetBusy",
        }
    }

    /// The reason as shown to users. The text for `Unanswered` is the Temporal server's.
    fn reason(self) -> &'static str {
        match self {
            Self::Unanswered => "The circuit breaker is open.",
            Self::Busy => "Too many requests to this address are in progress.",
        }
    }

    /// The failure with which a worker reports that it blocked a request, to be retried after `wait`. Handlers cannot
    /// send it: their failures have another form.
    #[must_use]
    pub fn failure(self, wait: Duration) -> Failure {
        let info = ApplicationFailureInfo {
            r#type: self.kind().to_owned(),
            next_retry_delay: Some(proto_duration(wait)),
            ..ApplicationFailureInfo::default()
        };
        Failure {
            message: self.reason().to_owned(),
            failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
            ..Failure::default()
        }
    }

    /// Extracts the reason and the delay from a [`Self::failure`]. None for any other failure.
    fn of(failure: &Failure) -> Option<(Self, Duration)> {
        let Some(FailureInfo::ApplicationFailureInfo(info)) = &failure.failure_info else {
            return None;
        };
        let why = Self::ALL.into_iter().find(|why| why.kind() == info.r#type)?;
        Some((why, duration(info.next_retry_delay.as_ref())))
    }
}

impl HandlerRequest {
    /// If the failure says that the request was blocked, puts the request into backoff and returns true.
    ///
    /// The reason replaces the last attempt's failure, and has that failure as its cause.
    pub(super) fn wait_if_blocked(&mut self, now: Time, failure: &Failure) -> bool {
        let Some((why, mut wait)) = BlockReason::of(failure) else { return false };
        let before = self.last_failure.as_ref().and_then(BlockReason::of);
        if let (BlockReason::Unanswered, Some((BlockReason::Unanswered, before))) = (why, before) {
            // The longer a target is down, the less often each waiting request tries it.
            wait = wait.max(before * 2);
        }
        let wait = wait.min(RETRY_DELAY_MAX);
        let cause = self.last_attempt_failure().cloned().map(Box::new);
        self.last_failure = Some(Failure { cause, ..why.failure(wait) });
        self.phase = Phase::BackingOff { until: now + wait };
        true
    }

    /// Why the request is blocked. None if it is not.
    pub(super) fn blocked_reason(&self) -> Option<&'static str> {
        let is_waiting = matches!(self.phase, Phase::BackingOff { .. });
        let why = self.last_failure.as_ref().filter(|_| is_waiting).and_then(BlockReason::of);
        why.map(|(why, _)| why.reason())
    }

    /// Why the last attempt failed.
    pub(super) fn last_attempt_failure(&self) -> Option<&Failure> {
        let last = self.last_failure.as_ref()?;
        if BlockReason::of(last).is_some() { last.cause.as_deref() } else { Some(last) }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn blocked_nexus_request_backs_off_without_counting_an_attempt() {
        let now = Time::from_millis(1_000_000);
        let failure = Failure { message: "no".into(), ..Failure::default() };
        let mut request = HandlerRequest::default();
        request.end(now, Some(failure.clone()));
        assert!(!request.wait_if_blocked(now, &failure));
        for (why, given, expected) in [
            (BlockReason::Busy, 3, 3),
            (BlockReason::Unanswered, 10, 10),
            (BlockReason::Unanswered, 10, 20),
            (BlockReason::Unanswered, 10, 40),
            (BlockReason::Unanswered, 50, 80),
            (BlockReason::Busy, 1, 1),
            (BlockReason::Unanswered, 10_000, 3_600),
            (BlockReason::Unanswered, 1, 3_600),
        ] {
            assert!(request.wait_if_blocked(now, &why.failure(SECOND * given)));
            assert_eq!(request.phase, Phase::BackingOff { until: now + SECOND * expected });
            assert_eq!(request.blocked_reason(), Some(why.reason()));
            assert_eq!(request.last_attempt_failure(), Some(&failure));
        }
        assert_eq!(request.attempt, 1);
        request.end(now, Some(failure.clone()));
        assert_eq!((request.blocked_reason(), request.attempt), (None, 2));
    }
}
