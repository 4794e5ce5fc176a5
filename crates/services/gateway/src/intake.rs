//! Throttles the reading of a connection, so that a client cannot send calls faster than the server begins them.
//!
//! A call may have 14 bytes on the wire, and takes some kilobytes in memory. The server can refuse it only once its
//! task has begun. The HTTP/2 library would read and accept tens of thousands before it lets any of them run.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::Context,
};

use futures::task::AtomicWaker;

/// Bytes that the server reads in one round.
const ROUND_BYTES: usize = 64 << 10;

/// What a connection has read, and which of its calls have yet to begin.
#[derive(Debug, Default)]
pub(crate) struct Intake {
    /// Bytes read in this round.
    read: AtomicUsize,
    /// Number of [`AcceptedCall`]s.
    accepted: AtomicUsize,
    /// The connection's task, while it waits for its next round.
    reader: AtomicWaker,
}

impl Intake {
    /// Serves the connection. A round can begin only between two polls, when the library has accepted all calls that
    /// it read.
    pub(crate) async fn in_rounds(&self, mut serving: Pin<&mut impl Future<Output = ()>>) {
        let round = |cx: &mut Context<'_>| {
            self.try_next_round();
            serving.as_mut().poll(cx)
        };
        poll_fn(round).await;
    }

    fn try_next_round(&self) {
        if self.accepted.load(Ordering::SeqCst) == 0 {
            self.read.store(0, Ordering::Relaxed);
        }
    }

    /// False if this round is over. The task is then woken for the next one.
    pub(crate) fn may_read(&self, cx: &Context<'_>) -> bool {
        if self.read.load(Ordering::Relaxed) < ROUND_BYTES {
            return true;
        }
        self.reader.register(cx.waker());
        if self.accepted.load(Ordering::SeqCst) == 0 {
            self.reader.wake();
        }
        false
    }

    pub(crate) fn record_read(&self, bytes: usize) {
        self.read.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn accept(self: &Arc<Self>) -> AcceptedCall {
        self.accepted.fetch_add(1, Ordering::SeqCst);
        AcceptedCall(self.clone())
    }
}

/// A call whose task has not run yet. It delays the next round until it is dropped.
pub(crate) struct AcceptedCall(Arc<Intake>);

impl AcceptedCall {
    pub(crate) async fn begin<F: Future>(self, answer: F) -> F::Output {
        drop(self);
        answer.await
    }
}

impl Drop for AcceptedCall {
    fn drop(&mut self) {
        if self.0.accepted.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.reader.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::write_buffer::tests::WakeCounter;

    #[test]
    fn connection_pauses_reading_at_byte_limit_until_accepted_calls_have_started() {
        let (wakes, intake) = (Arc::new(WakeCounter::default()), Arc::new(Intake::default()));
        let waker = wakes.clone().into();
        let cx = &Context::from_waker(&waker);
        intake.record_read(ROUND_BYTES - 1);
        let (first, second) = (intake.accept(), intake.accept());
        assert!(intake.may_read(cx));
        intake.record_read(1);
        drop(first);
        intake.try_next_round();
        assert!(!intake.may_read(cx));
        assert_eq!(wakes.count(), 0);
        drop(second);
        assert_eq!(wakes.count(), 1);
        intake.try_next_round();
        assert!(intake.may_read(cx));
    }

    #[test]
    fn connection_paused_at_byte_limit_resumes_promptly_if_no_calls_are_pending() {
        let (wakes, intake) = (Arc::new(WakeCounter::default()), Intake::default());
        let waker = wakes.clone().into();
        let cx = &Context::from_waker(&waker);
        intake.record_read(ROUND_BYTES);
        assert!(!intake.may_read(cx));
        assert_eq!(wakes.count(), 1);
        assert!(!intake.may_read(cx), "the library reads again after each call that it accepts");
        intake.try_next_round();
        assert!(intake.may_read(cx));
    }
}
