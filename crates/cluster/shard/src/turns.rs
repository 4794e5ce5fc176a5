//! Fair scheduling between the namespaces on a node, so that a flood of requests in one does not delay the others.
//!
//! ```text
//! call ─▶ Turns ─▶ mailbox ─▶ log ─▶ reply      a flood queues up in front of the shards, not in them
//! scan ─▶ mailbox ─▶ ScanTurns ─▶ short step    one step at a time on each thread, between the calls
//! ```
//!
//! The same queues protect an overloaded node: they reject new work that cannot finish before its deadline, and keep
//! most of the time for work in progress.
//!
//! [`calls`], [`new_work`], [`worker_share`], [`overloaded_leaders`] and [`scans`] decide, and are pure. This module,
//! [`workers`] and [`searches`] have the clock, the locks and the channels.

mod calls;
mod new_work;
pub(crate) mod overloaded_leaders;
pub(crate) mod scans;
pub(crate) mod searches;
mod worker_share;
mod workers;

use std::{
    num::NonZeroUsize,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use everspan_clock::monotonic_time;
use everspan_proto::enums::{ResourceExhaustedCause, ResourceExhaustedScope};
use everspan_types::{Error, NamespaceId, Result};
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::timeout};

use self::calls::{CallDelay, CallLoad, CallTurns, TurnOffer};
pub(crate) use self::{new_work::NewWork, worker_share::TASK_WAIT_MAX, workers::WorkerShares};
use crate::metrics;

/// In fair scheduling, a request costs as much as one more small call for every this many bytes.
const BYTES_PER_COST: usize = 16 << 10;

/// How often [`record_slow_intake`] was called.
static SLOW_INTAKES: AtomicU64 = AtomicU64::new(0);

/// Records that clients' requests arrive faster than this process reads them. Fewer calls are then admitted at a time.
pub fn record_slow_intake() {
    SLOW_INTAKES.fetch_add(1, Ordering::Relaxed);
}

/// The message of [`overload_error`].
pub const OVERLOAD_MESSAGE: &str =
    "the server is overloaded by calls of this namespace; retry later";

/// The error of a call that was rejected because its namespace sends more than a node can do.
#[must_use]
pub fn overload_error() -> Error {
    Error::ResourceExhausted {
        cause: ResourceExhaustedCause::SystemOverloaded,
        scope: ResourceExhaustedScope::Namespace,
        message: OVERLOAD_MESSAGE.into(),
    }
}

/// True if a call was rejected because its namespace sends more than a node can do.
#[must_use]
pub fn is_overload_error(error: &Error) -> bool {
    matches!(
        error,
        Error::ResourceExhausted {
            cause: ResourceExhaustedCause::SystemOverloaded,
            scope: ResourceExhaustedScope::Namespace,
            ..
        }
    )
}

/// The fair scheduler of calls to a node's shards. A call holds a *turn* while it is in progress. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct Turns(Arc<Mutex<CallTurns<NamespaceId, oneshot::Sender<CallTurn>>>>);

impl Turns {
    /// Creates a scheduler in which each namespace may always have `floor` small calls in progress.
    pub(crate) fn new(floor: NonZeroUsize) -> Self {
        Self(Arc::new(Mutex::new(CallTurns::new(floor.get()))))
    }

    /// The default scheduler for a node with `threads` shard threads.
    pub(crate) fn for_threads(threads: usize) -> Self {
        Self(Arc::new(Mutex::new(CallTurns::new(2 * threads.max(2)).with_batching())))
    }

    /// Creates a scheduler whose namespaces share nothing. Only [`Self::set_places`] limits them.
    fn with_places() -> Self {
        Self(Arc::new(Mutex::new(CallTurns::new(1 << 20))))
    }

    /// Sets how many calls of a namespace's new work may be in progress. Call it before each [`Self::take`].
    fn set_places(&self, namespace: NamespaceId, places: usize) {
        self.0.lock().limit_new_work(namespace, places);
    }

    /// Records a request of a namespace. Returns true if it needs fair scheduling, because another namespace is active.
    pub(crate) fn record_request(&self, now: Duration, namespace: NamespaceId) -> bool {
        self.0.lock().record_request(now, namespace)
    }

    /// True if several namespaces made requests lately.
    pub(crate) fn is_shared(&self, now: Duration) -> bool {
        self.0.lock().is_shared(now)
    }

    /// The namespace whose new work keeps being rejected, if any.
    pub(crate) fn overloading(&self) -> Option<NamespaceId> {
        self.0.lock().overloading(monotonic_time())
    }

    /// Waits until a call with a request of `bytes` bytes may go to its shard.
    ///
    /// # Errors
    /// [`overload_error`] if too many calls of the namespace wait, or new work would wait too long.
    pub(crate) async fn take(
        &self,
        namespace: NamespaceId,
        bytes: usize,
        work: Option<NewWork>,
    ) -> Result<CallTurn> {
        let load = CallLoad { cost: 1 + bytes / BYTES_PER_COST, is_new_work: work.is_some() };
        let ((sender, receiver), arrived) = (oneshot::channel(), monotonic_time());
        let offer = self.0.lock().arrive(arrived, namespace, (load.cost, work), sender);
        match offer {
            TurnOffer::Now => Ok(self.turn(namespace, load)),
            TurnOffer::Later => {
                let turn = match work {
                    Some(work) => timeout(work.max, receiver).await.ok().and_then(Result::ok),
                    None => receiver.await.ok(),
                };
                metrics::record_turn_wait(monotonic_time().saturating_sub(arrived));
                turn.ok_or_else(overload_error)
            }
            TurnOffer::Refused => Err(overload_error()),
        }
    }

    /// Takes one of a namespace's places in a scheduler from [`Self::with_places`], if it is free and nobody waits.
    fn try_take(&self, namespace: NamespaceId, places: usize) -> Option<CallTurn> {
        let mut calls = self.0.lock();
        calls.limit_new_work(namespace, places);
        let call = (1, Some(NewWork::of(0, Duration::ZERO)));
        let is_admitted = calls.admits_new_work(namespace)
            && calls.arrive(monotonic_time(), namespace, call, oneshot::channel().0)
                == TurnOffer::Now;
        is_admitted.then(|| self.turn(namespace, CallLoad { cost: 1, is_new_work: true }))
    }

    fn turn(&self, namespace: NamespaceId, load: CallLoad) -> CallTurn {
        let slow_intakes = SLOW_INTAKES.load(Ordering::Relaxed);
        CallTurn { turns: Some(self.clone()), namespace, load, slow_intakes, delay: None }
    }

    /// Records that a call is no longer in progress, and admits the waiting calls that may go now.
    fn end(&self, namespace: NamespaceId, load: CallLoad, delay: Option<CallDelay>) {
        let now = monotonic_time();
        let mut ended = Some((namespace, load, delay));
        loop {
            let next = {
                let mut calls = self.0.lock();
                if let Some((namespace, load, delay)) = ended.take() {
                    calls.finish(now, namespace, load, delay);
                }
                calls.next(now)
            };
            let Some((namespace, load, waiter)) = next else { return };
            if let Err(mut unused) = waiter.send(self.turn(namespace, load)) {
                // Its `drop` would recurse once for each caller that has gone.
                unused.turns = None;
                ended = Some((namespace, load, None));
            }
        }
    }
}

/// A call's permission from the fair scheduler to go to its shard. Dropping it lets the next call go.
pub(crate) struct CallTurn {
    turns: Option<Turns>,
    namespace: NamespaceId,
    load: CallLoad,
    /// [`SLOW_INTAKES`] when the call was admitted.
    slow_intakes: u64,
    delay: Option<CallDelay>,
}

impl CallTurn {
    /// Tells the fair scheduler that a call, sent to its shard at `sent`, has ended, and how long it waited for
    /// threads.
    pub(crate) fn end(self, sent: Duration, times: &CallTimes) {
        let CallDelay { queued, total, .. } = times.delay(sent, monotonic_time());
        self.end_after(queued, total);
    }

    /// Tells the fair scheduler that a call has ended after `total`, of which it waited `queued` for threads.
    pub(crate) fn end_after(mut self, queued: Duration, total: Duration) {
        let was_intake_slow = SLOW_INTAKES.load(Ordering::Relaxed) != self.slow_intakes;
        self.delay = Some(CallDelay { queued, total, was_intake_slow });
    }
}

impl Drop for CallTurn {
    fn drop(&mut self) {
        if let Some(turns) = self.turns.take() {
            turns.end(self.namespace, self.load, self.delay);
        }
    }
}

/// When a shard received and answered a call, in nanoseconds of the boot-time clock; 0 until then.
#[derive(Debug, Default)]
pub(crate) struct CallTimes {
    received: AtomicU64,
    answered: AtomicU64,
}

impl CallTimes {
    /// The delay until `now` of a call that was sent to its shard at `sent`.
    fn delay(&self, sent: Duration, now: Duration) -> CallDelay {
        let read = |time: &AtomicU64| match time.load(Ordering::Relaxed) {
            0 => now,
            nanos => Duration::from_nanos(nanos),
        };
        let queued =
            read(&self.received).saturating_sub(sent) + now.saturating_sub(read(&self.answered));
        CallDelay { queued, total: now.saturating_sub(sent), was_intake_slow: false }
    }

    pub(crate) fn is_received(&self) -> bool {
        self.received.load(Ordering::Relaxed) != 0
    }
}

/// What a call carries to its shard for the fair scheduler: a record for its timing, or its admission to release.
pub(crate) enum TurnTicket {
    /// The caller keeps its admission until the reply, and the shard records here when it received and answered the
    /// call.
    Timed(Arc<CallTimes>),
    /// The call may wait for another call, so it releases its admission as soon as the shard has received it.
    UntilReceived(Option<Box<CallTurn>>),
}

impl TurnTicket {
    pub(crate) fn on_received(&mut self, now: Duration) {
        match self {
            Self::Timed(times) => times.received.store(nanos(now), Ordering::Relaxed),
            Self::UntilReceived(turn) => drop(turn.take()),
        }
    }

    pub(crate) fn on_answered(&self) {
        if let Self::Timed(times) = self {
            times.answered.store(nanos(monotonic_time()), Ordering::Relaxed);
        }
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn canceled_queued_calls_do_not_block_later_calls() {
        let turns = Turns::new(NonZeroUsize::MIN);
        let [quiet, noisy] = [1, 2].map(|n| NamespaceId(Uuid::from_u128(n)));
        turns.record_request(monotonic_time(), quiet);
        assert!(turns.record_request(monotonic_time(), noisy));
        // So large that it fills any window.
        let first = turns.take(noisy, usize::MAX >> 8, None).now_or_never().unwrap().unwrap();
        for _ in 0..50_000 {
            assert!(turns.take(noisy, 0, None).now_or_never().is_none());
        }
        let mut last = Box::pin(turns.take(noisy, 0, None));
        assert!(last.as_mut().now_or_never().is_none());
        drop(first);
        assert!(last.now_or_never().is_some_and(|turn| turn.is_ok()));
    }
}
