//! Throttles the reading of a connection, so that a client cannot send calls faster than the server begins them.
//!
//! A call may have 14 bytes on the wire, and takes some kilobytes in memory. The server can refuse it only once its
//! task has begun. The HTTP/2 library would read and accept tens of thousands before it lets any of them run.
//!
//! The rounds also show when the node falls behind in reading. That wait is invisible in a call's timeout, so it is
//! reported to the scheduler of calls.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::Context,
    time::{Duration, Instant},
};

use everspan_shard::record_slow_intake;
use futures::task::AtomicWaker;

/// Bytes that the server reads in one round.
const ROUND_BYTES: usize = 64 << 10;
/// Fewest calls of a full round that shows a backlog of calls, rather than one large upload.
const BACKLOG_CALLS: usize = 8;
/// Longest time from the acceptance of a call to its beginning on a node that keeps up. With many connections, each may
/// have too few calls for a full round.
const BEGIN_DELAY_MAX: Duration = Duration::from_millis(250);

/// What a connection has read, and which of its calls have yet to begin.
#[derive(Debug, Default)]
pub(crate) struct Intake {
    /// Bytes read in this round.
    read: AtomicUsize,
    /// Number of [`AcceptedCall`]s.
    accepted: AtomicUsize,
    /// Calls accepted in this round.
    calls: AtomicUsize,
    /// True if the previous round was full of calls.
    had_backlog: AtomicBool,
    /// The connection's task, while it waits for its next round.
    reader: AtomicWaker,
}

impl Intake {
    /// Serves the connection. A round can begin only between two polls, when the library has accepted all calls that
    /// it read.
    pub(crate) async fn in_rounds(&self, mut serving: Pin<&mut impl Future<Output = ()>>) {
        let round = |cx: &mut Context<'_>| {
            if self.try_next_round() {
                record_slow_intake();
            }
            serving.as_mut().poll(cx)
        };
        poll_fn(round).await;
    }

    /// Returns true if that ends a second round in a row that was full of calls.
    fn try_next_round(&self) -> bool {
        if self.accepted.load(Ordering::SeqCst) > 0 {
            return false;
        }
        let is_full = self.read.swap(0, Ordering::Relaxed) >= ROUND_BYTES;
        let has_backlog = self.calls.swap(0, Ordering::Relaxed) >= BACKLOG_CALLS && is_full;
        self.had_backlog.swap(has_backlog, Ordering::Relaxed) && has_backlog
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
        self.calls.fetch_add(1, Ordering::Relaxed);
        AcceptedCall(self.clone(), Instant::now())
    }
}

/// A call whose task has not run yet, with the time of its acceptance. It delays the next round until it is dropped.
pub(crate) struct AcceptedCall(Arc<Intake>, Instant);

impl AcceptedCall {
    pub(crate) async fn begin<F: Future>(self, answer: F) -> F::Output {
        if self.1.elapsed() > BEGIN_DELAY_MAX {
            record_slow_intake();
        }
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
    fn only_consecutive_rounds_that_are_full_of_calls_count_as_slow_intake() {
        let intake = Arc::new(Intake::default());
        let round = |(bytes, calls)| {
            intake.record_read(bytes);
            (0..calls).for_each(|_| drop(intake.accept()));
            intake.try_next_round()
        };
        let (full, upload, short) = ((ROUND_BYTES, 100), (ROUND_BYTES, 1), (ROUND_BYTES / 2, 100));
        let rounds = [full, short, full, upload, upload, full, full, full, short].map(round);
        assert_eq!(rounds, [false, false, false, false, false, false, true, true, false]);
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
