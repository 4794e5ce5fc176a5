//! Sums the memory of a process by pool, and derives the pressure from it.

pub(crate) mod reservation;

use std::{
    sync::{
        OnceLock,
        atomic::{
            AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
    },
    thread::{self, Thread},
    time::Duration,
};

use self::reservation::Waiters;
use crate::{Fill, Pool, Pressure};

/// The limit of a process that has set none. No sum of shares overflows with it.
const UNLIMITED: usize = usize::MAX >> 8;
/// Smallest change that an [`Account`] reports, in bytes. Threads would contend for the totals otherwise.
const STEP: usize = 16 << 10;
/// A pool that grows past a multiple of this ends [`Budget::wait_for_growth`].
const GROWTH: usize = 1 << 20;

static BUDGET: Budget = Budget::new();

/// The budget of this process.
#[must_use]
pub fn budget() -> &'static Budget {
    &BUDGET
}

/// A limit of memory, and what draws on it.
#[derive(Debug)]
pub struct Budget {
    limit: AtomicUsize,
    used: [AtomicUsize; Pool::ALL.len()],
    /// Resident bytes that were in no pool at the last measurement: code, the database's cache, free heap.
    other: AtomicUsize,
    measuring_thread: OnceLock<Thread>,
    pub(crate) waiters: Waiters,
}

impl Budget {
    pub(crate) const fn new() -> Self {
        Self {
            limit: AtomicUsize::new(UNLIMITED),
            used: [const { AtomicUsize::new(0) }; Pool::ALL.len()],
            other: AtomicUsize::new(0),
            measuring_thread: OnceLock::new(),
            waiters: Waiters::new(),
        }
    }

    /// Sets the budget. A process has no limit before that.
    pub fn set_limit(&self, bytes: usize) {
        self.limit.store(bytes.min(UNLIMITED), Relaxed);
    }

    /// The budget in bytes.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    /// Bytes in a pool.
    #[must_use]
    pub fn used_bytes(&self, pool: Pool) -> usize {
        self.used[pool as usize].load(SeqCst)
    }

    /// Resident bytes that are in no pool.
    #[must_use]
    pub fn other(&self) -> usize {
        self.other.load(Relaxed)
    }

    /// Bytes in all pools.
    #[must_use]
    pub fn pooled_bytes(&self) -> usize {
        self.used.iter().map(|used| used.load(Relaxed)).sum()
    }

    /// Records how many bytes of the process are resident.
    pub fn record_resident(&'static self, bytes: usize) {
        self.other.store(bytes.saturating_sub(self.pooled_bytes()), Relaxed);
        self.grant();
    }

    /// Blocks the one thread that measures, until a pool grows or the timeout passes.
    pub fn wait_for_growth(&self, timeout: Duration) {
        self.measuring_thread.get_or_init(thread::current);
        thread::park_timeout(timeout);
    }

    /// How close the process is to its budget now.
    #[must_use]
    pub fn pressure(&self) -> Pressure {
        Pressure::of(self.pooled_bytes() + self.other(), self.limit())
    }

    /// The used part of the budget.
    pub(crate) fn percent(&self) -> usize {
        (self.pooled_bytes() + self.other()) / (self.limit() / 100).max(1)
    }

    /// The bytes that a pool may take now.
    #[must_use]
    pub fn share(&self, pool: Pool) -> usize {
        pool.share(self.limit(), self.pressure())
    }

    /// How much of its present share a pool takes.
    #[must_use]
    pub fn fill(&self, pool: Pool) -> Fill {
        let used = self.used_bytes(pool);
        if used < self.least_share(pool) / 2 { Fill::Low } else { Fill::of(used, self.share(pool)) }
    }

    /// The bytes that a pool may take under any pressure.
    pub(crate) fn least_share(&self, pool: Pool) -> usize {
        pool.share(self.limit(), Pressure::Refuse)
    }

    pub(crate) fn add(&self, pool: Pool, bytes: usize) {
        let before = self.used[pool as usize].fetch_add(bytes, SeqCst);
        if before % GROWTH + bytes >= GROWTH
            && let Some(thread) = self.measuring_thread.get()
        {
            thread.unpark();
        }
    }

    pub(crate) fn release(&'static self, pool: Pool, bytes: usize) {
        self.used[pool as usize].fetch_sub(bytes, SeqCst);
        if pool != Pool::Calls {
            self.grant();
        }
    }

    /// Opens an empty account in a pool.
    #[must_use]
    pub fn account(&'static self, pool: Pool) -> Account {
        Account { budget: self, pool, bytes: 0 }
    }
}

/// One owner's part of a pool. Dropping it releases the bytes.
#[derive(Debug)]
pub struct Account {
    budget: &'static Budget,
    pool: Pool,
    bytes: usize,
}

impl Account {
    /// Records how many bytes the owner has now.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        if bytes.abs_diff(self.bytes) >= STEP || (bytes == 0 && self.bytes > 0) {
            self.report(bytes);
        }
    }

    fn report(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes > before {
            self.budget.add(self.pool, bytes - before);
        } else {
            self.budget.release(self.pool, before - bytes);
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const MB: usize = 1_000_000;

    /// A budget of 100 MB, so that a percent is a megabyte.
    pub(crate) fn hundred_mb() -> &'static Budget {
        let budget = Box::leak(Box::new(Budget::new()));
        budget.set_limit(100 * MB);
        budget
    }

    #[test]
    fn pool_may_exceed_its_share_until_memory_pressure_rises() {
        let budget = hundred_mb();
        let (mut runs, mut queues) = (budget.account(Pool::Runs), budget.account(Pool::Queues));
        runs.set(34 * MB);
        assert_eq!(budget.fill(Pool::Runs), Fill::Half);
        queues.set(22 * MB);
        assert_eq!((budget.pressure(), budget.fill(Pool::Runs)), (Pressure::Evict, Fill::Double));
        drop(queues);
        assert_eq!((budget.pooled_bytes(), budget.fill(Pool::Runs)), (34 * MB, Fill::Half));
    }

    #[test]
    fn allocation_burst_wakes_measuring_thread() {
        let (budget, (sender, woken)) = (hundred_mb(), std::sync::mpsc::channel());
        thread::spawn(move || {
            for timeout in [Duration::ZERO, Duration::from_secs(1_000)] {
                budget.wait_for_growth(timeout);
                sender.send(()).unwrap();
            }
        });
        woken.recv().unwrap();
        budget.account(Pool::Requests).set(2 * MB);
        assert!(woken.recv_timeout(Duration::from_secs(100)).is_ok());
    }

    #[test]
    fn untracked_resident_memory_raises_pressure() {
        let budget = hundred_mb();
        let mut runs = budget.account(Pool::Runs);
        runs.set(10 * MB);
        budget.record_resident(70 * MB);
        assert_eq!((budget.other(), budget.pressure()), (60 * MB, Pressure::Throttle));
        // No measurement has seen this yet.
        runs.set(20 * MB);
        assert_eq!(budget.pressure(), Pressure::Refuse);
    }
}
