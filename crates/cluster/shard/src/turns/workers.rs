//! Keeps the [`WorkerShare`] of each namespace with a backlog on this node, and paces new work by it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use everspan_clock::monotonic_time;
use everspan_types::{NamespaceId, Result};
use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{CallTimes, NewWork, Turns, worker_share::WorkerShare};

/// The workers' shares of a node's time. Without a backlog, a call pays for one atomic read.
pub(crate) struct WorkerShares {
    is_in_use: AtomicBool,
    namespaces: Mutex<HashMap<NamespaceId, WorkerShare>>,
    /// The queues of limited new work. Each admitted call keeps its place for [`WorkerShare::next_hold`].
    paced: Turns,
}

impl std::fmt::Debug for WorkerShares {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WorkerShares").finish_non_exhaustive()
    }
}

impl WorkerShares {
    pub(crate) fn new() -> Self {
        Self {
            is_in_use: AtomicBool::new(false),
            namespaces: Mutex::default(),
            paced: Turns::with_places(),
        }
    }

    /// Records that a task of a namespace has started after a long wait in its queue.
    pub(crate) fn record_backlog(&self, now: Duration, namespace: NamespaceId) {
        let mut all = self.namespaces.lock();
        all.entry(namespace).or_insert_with(|| WorkerShare::new(now)).record_backlog(now);
        self.is_in_use.store(true, Ordering::Relaxed);
    }

    fn with<T>(
        &self,
        namespace: NamespaceId,
        read: impl FnOnce(&mut WorkerShare, Duration) -> T,
    ) -> Option<T> {
        if !self.is_in_use.load(Ordering::Relaxed) {
            return None;
        }
        self.namespaces.lock().get_mut(&namespace).map(|share| read(share, monotonic_time()))
    }

    /// True if the calls of a namespace's workers should be timed for [`Self::record_call`].
    pub(crate) fn needs_times(&self, namespace: NamespaceId) -> bool {
        self.with(namespace, |_, _| ()).is_some()
    }

    /// Records the end of a worker's call, which was sent to its shard at `sent`.
    pub(crate) fn record_call(&self, namespace: NamespaceId, sent: Duration, times: &CallTimes) {
        self.with(namespace, |share, now| share.record_call(now, times.delay(sent, now)));
    }

    fn limit(&self, namespace: NamespaceId) -> Option<usize> {
        self.with(namespace, WorkerShare::limit).flatten()
    }

    /// Waits until the workers of a namespace leave time for a call of new work.
    ///
    /// # Errors
    /// [`super::overload_error`] if that would take too long.
    pub(crate) async fn pace(
        self: &Arc<Self>,
        namespace: NamespaceId,
        work: impl FnOnce() -> NewWork,
    ) -> Result<()> {
        let Some(limit) = self.limit(namespace) else { return Ok(()) };
        self.paced.set_places(namespace, limit);
        let turn = Box::pin(self.paced.take(namespace, 0, Some(work()))).await?;
        let (shares, hold) = (self.clone(), self.with(namespace, |share, _| share.next_hold()));
        tokio::spawn(async move {
            sleep(hold.unwrap_or_default()).await;
            shares.paced.set_places(namespace, shares.limit(namespace).unwrap_or(usize::MAX));
            drop(turn);
        });
        Ok(())
    }

    /// True if this node limits how fast a namespace's backlog drains.
    pub(crate) fn is_saturated(&self, namespace: NamespaceId) -> bool {
        self.with(namespace, |share, now| share.is_saturated(now)).unwrap_or(false)
    }

    /// A namespace whose paced new work keeps being rejected, or for which [`Self::is_saturated`] holds. Also forgets the namespaces whose backlog is over.
    pub(crate) fn overloading(&self) -> Option<NamespaceId> {
        let rejected = self.paced.overloading();
        let (mut all, now) = (self.namespaces.lock(), monotonic_time());
        all.retain(|_, share| !share.is_idle(now));
        self.is_in_use.store(!all.is_empty(), Ordering::Relaxed);
        rejected.or_else(|| {
            all.iter().filter(|(_, share)| share.is_saturated(now)).map(|(id, _)| *id).min()
        })
    }
}
