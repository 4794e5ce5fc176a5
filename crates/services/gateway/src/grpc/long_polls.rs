//! Keeps restarts from failing the callers that wait for a result.
//!
//! SDKs on the Rust core retry an error only in the first ten seconds of a call. So a stopping node ends long polls as
//! their timeout would. A killed node cannot, so the long polls of those SDKs never get that old.

use std::time::Duration;

use everspan_clock::{now, skipping::can_skip};
use everspan_shard::call::{Reply, Request};
use everspan_types::Result;
use tokio::time::{Instant, sleep, timeout};

use super::{CallContext, Frontend, shutting_down};

/// The age at which the long polls of the Rust core end. It leaves three seconds for retries.
const CORE_AGE_MAX: Duration = Duration::from_secs(7);
/// A shard's own limit on a wait. A caller with a shorter timeout expects to reach that timeout.
const SHARD_WAIT_MAX: Duration = Duration::from_secs(20);
/// How long a stopping node waits for a shard's response.
const STOP_WAIT_MAX: Duration = Duration::from_secs(3);

/// True if a long poll of this caller ends at [`CORE_AGE_MAX`].
pub(super) fn ends_early(cx: &CallContext) -> bool {
    !can_skip()
        && cx.timeout.is_none_or(|timeout| timeout > SHARD_WAIT_MAX)
        && cx.client.uses_rust_core()
}

impl Frontend {
    pub(super) async fn long_poll(&self, mut request: Request, ends_early: bool) -> Result<Reply> {
        if self.is_stopping() {
            // This call is new, so its client retries it.
            return Err(shutting_down());
        }
        // The node's clock may jump or skip time during the wait.
        let until = Instant::now() + request.deadline.since(now());
        tokio::select! {
            biased;
            reply = self.shards().send_call(&mut request) => return reply,
            () = self.await_stop() => {}
            () = sleep(CORE_AGE_MAX), if ends_early => {}
        }
        request.deadline = now() + until.duration_since(Instant::now());
        let mut ending = Box::pin(self.shards().end_long_poll(request));
        tokio::select! {
            biased;
            reply = &mut ending => reply,
            () = self.await_stop() => timeout(STOP_WAIT_MAX, ending).await.map_err(|_| shutting_down())?,
        }
    }
}
