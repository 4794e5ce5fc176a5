//! Repeats a read whose connection was closed.
//!
//! A server ends each connection at its maximum age, and a call that is sent at that moment fails. A command that
//! makes calls for many minutes is likely to meet that.

use everspan_client::connect::connection_failure;
use tonic::Status;

const ATTEMPTS: usize = 5;

/// Makes a call that is safe to repeat. The channel reconnects for each further attempt.
pub(crate) async fn retry_if_closed<T, F: Future<Output = Result<T, Status>>>(
    call: impl Fn() -> F,
) -> Result<T, Status> {
    for _ in 1..ATTEMPTS {
        match call().await {
            Err(status) if connection_failure(&status).is_some() => {}
            reply => return reply,
        }
    }
    call().await
}
