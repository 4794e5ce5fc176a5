//! Retries at a fixed interval, up to a deadline.

use std::time::Duration;

use everspan_types::{Error, Result};
use tokio::time::{Instant, sleep};

/// Repeats `attempt` until `is_transient` is false or the deadline has passed, and returns the last outcome. A running
/// attempt is never canceled.
pub(crate) async fn retry_until<F: Future>(
    deadline: Instant,
    pause: Duration,
    is_transient: fn(&F::Output) -> bool,
    attempt: impl Fn() -> F,
) -> F::Output {
    loop {
        match attempt().await {
            outcome if is_transient(&outcome) && Instant::now() < deadline => {}
            outcome => return outcome,
        }
        sleep(pause).await;
    }
}

pub(crate) fn is_unavailable<T>(outcome: &Result<T>) -> bool {
    matches!(outcome, Err(Error::Unavailable(_)))
}
