//! A common view of workers' responses and heartbeats for activities.

use everspan_execution::ActivityRef;
use everspan_types::TaskToken;

use super::Call;

enum ReportedAttempt<'a> {
    Token(TaskToken),
    Id(&'a str),
}

/// A worker's reply or heartbeat.
pub(crate) struct ActivityReport<'a> {
    attempt: ReportedAttempt<'a>,
    pub(crate) is_heartbeat: bool,
}

impl<'a> ActivityReport<'a> {
    /// Extracts the report from a call. None if it is no activity response or heartbeat, or its token is malformed.
    pub(crate) fn of(call: &'a Call) -> Option<Self> {
        use ReportedAttempt::{Id, Token};

        let token = |raw: &bytes::Bytes| TaskToken::from_bytes(raw).ok().map(Token);
        let (attempt, is_heartbeat) = match call {
            Call::RespondActivityTaskCompleted(r) => (token(&r.task_token)?, false),
            Call::RespondActivityTaskFailed(r) => (token(&r.task_token)?, false),
            Call::RespondActivityTaskCanceled(r) => (token(&r.task_token)?, false),
            Call::RecordActivityTaskHeartbeat(r) => (token(&r.task_token)?, true),
            Call::RespondActivityTaskCompletedById(r) => (Id(&r.activity_id), false),
            Call::RespondActivityTaskFailedById(r) => (Id(&r.activity_id), false),
            Call::RespondActivityTaskCanceledById(r) => (Id(&r.activity_id), false),
            Call::RecordActivityTaskHeartbeatById(r) => (Id(&r.activity_id), true),
            _ => return None,
        };
        Some(Self { attempt, is_heartbeat })
    }

    pub(crate) fn activity(&self) -> ActivityRef<'_> {
        match &self.attempt {
            ReportedAttempt::Token(token) => ActivityRef::Token(token),
            ReportedAttempt::Id(id) => ActivityRef::Id(id),
        }
    }
}
