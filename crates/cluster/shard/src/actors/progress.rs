//! Distinguishes a busy shard thread from a stalled one.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

thread_local! {
    static PROGRESS: ThreadProgress = ThreadProgress::default();
}

/// A flag by which another thread checks that a shard thread is still handling inputs.
#[derive(Clone, Debug, Default)]
pub struct ThreadProgress(Arc<AtomicBool>);

impl ThreadProgress {
    /// The progress flag of the current thread.
    #[must_use]
    pub fn current() -> Self {
        PROGRESS.with(Self::clone)
    }

    /// Records that the current thread has handled something.
    pub fn record() {
        PROGRESS.with(|progress| progress.0.store(true, Ordering::Relaxed));
    }

    /// True if the thread has made progress since the last call.
    #[must_use]
    pub fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}
