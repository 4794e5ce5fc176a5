//! Tracks the calls to a test server by connection, because a client's time locks end with its connection. See
//! [`everspan_clock::skipping`].

use everspan_clock::{
    monotonic_time,
    skipping::{self, AttemptId, ConnectionId},
};
use everspan_types::{
    TaskRef, TaskToken,
    rpc::{Needs, Rpc, RpcEffect, RpcSubject},
};

tokio::task_local! {
    /// The connection of the call that this task serves.
    static CONNECTION: ConnectionId;
}

/// The current call's connection. `None` on other servers, and for HTTP calls.
pub(crate) fn connection() -> Option<ConnectionId> {
    CONNECTION.try_with(|id| *id).ok()
}

/// The attempt of an activity that a token names.
fn attempt(token: &[u8]) -> Option<AttemptId> {
    let TaskToken { run_id, task, .. } = TaskToken::from_bytes(token).ok()?;
    let TaskRef::Activity { scheduled_event_id, stamp } = task else { return None };
    Some((run_id, scheduled_event_id, stamp))
}

/// Records that the caller receives the activity with this token.
pub(crate) fn record_given(token: &[u8]) {
    let Some(connection) = connection() else { return };
    if let Some(attempt) = attempt(token) {
        skipping::record(|skipping| skipping.record_given(attempt, connection));
    }
}

/// Records a call that shows who is awake: a worker that ends an activity, or a client that changes an execution.
pub(crate) fn record_call(rpc: &Rpc, token: Option<&[u8]>) {
    if !skipping::can_skip() || rpc.effect != RpcEffect::Changes {
        return;
    }
    if rpc.subject == RpcSubject::AnyActivity {
        let attempt = token.and_then(attempt);
        skipping::record(|skipping| skipping.record_report(attempt));
    } else if rpc.needs == Needs::Write {
        skipping::record(|skipping| skipping.record_change(monotonic_time()));
    }
}

/// Records that the worker of the activity with this token is gone.
pub(crate) fn record_lost(token: &[u8]) {
    let Some(attempt) = attempt(token) else { return };
    skipping::record(|skipping| {
        let ended = skipping.connect();
        skipping.record_given(attempt, ended);
        skipping.disconnect(ended, monotonic_time());
    });
}

/// A call in progress.
struct TrackedCall {
    on: ConnectionId,
    is_answered: bool,
}

impl TrackedCall {
    fn begin(on: ConnectionId) -> Self {
        skipping::record(|skipping| skipping.begin_call(on));
        Self { on, is_answered: false }
    }

    /// Marks the call as answered. If it is dropped before, the caller has disconnected.
    fn end(mut self) {
        self.is_answered = true;
    }
}

impl Drop for TrackedCall {
    fn drop(&mut self) {
        skipping::record(|skipping| skipping.end_call(self.on, monotonic_time(), self.is_answered));
    }
}

/// Assigns a call to its connection. The call has begun once this returns.
pub(crate) fn track<T>(
    on: ConnectionId,
    answer: impl Future<Output = T>,
) -> impl Future<Output = T> {
    let call = TrackedCall::begin(on);
    CONNECTION.scope(on, async move {
        let answer = answer.await;
        call.end();
        answer
    })
}
