//! What a loaded run knows of its evictions from the caches of workers. `decisions::eviction` explains them.
//!
//! A worker without an instance key is identified by its identity and its sticky queue or connection. After 64
//! evictions a run ignores connections, because a proxy may open one for each poll.

use std::time::Duration;

use everspan_types::Time;

use crate::rows::rewind::CleanCaches;

/// How long the tasks of a run wait for one worker to confirm an eviction. A later response still counts.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Tracks the eviction of one run from workers' caches, which may have events that a rollback has lost.
#[derive(Debug, Default)]
pub(crate) struct Evictions {
    pub(crate) clean: CleanCaches,
    /// True from a worker's confirmation that it evicts the run from its cache until the run's next task.
    pub(crate) is_dropping: bool,
    /// No worker gets a task of the run until this time, or until the pending cache eviction is confirmed.
    held_until: Option<Time>,
    /// When to offer the run's tasks again, even if the worker has responded by then. A broker ignores an offer while
    /// it tries to start that task.
    repeat_at: Option<Time>,
}

impl Evictions {
    pub(crate) fn new(clean: CleanCaches) -> Self {
        Self { clean, ..Self::default() }
    }

    pub(crate) fn is_held(&self) -> bool {
        self.held_until.is_some()
    }

    /// Holds back the run's tasks until a worker confirms that it has evicted the run from its cache.
    pub(crate) fn hold(&mut self, now: Time) {
        self.held_until = Some(now + RESPONSE_TIMEOUT);
    }

    /// Stops holding back the run's tasks. Returns false if they were not held back.
    pub(crate) fn release(&mut self) -> bool {
        self.held_until.take().is_some()
    }

    /// Records that a broker has consumed its offer of a task that still waits, so that the task is offered again
    /// later.
    pub(crate) fn record_spent_offer(&mut self, now: Time) {
        self.repeat_at = Some(now + RESPONSE_TIMEOUT);
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.held_until.into_iter().chain(self.repeat_at).min()
    }

    /// Clears the deadlines that have passed. Returns true if the run must offer its tasks again.
    pub(crate) fn expire(&mut self, now: Time) -> bool {
        let held = self.held_until.take_if(|at| *at <= now);
        self.repeat_at.take_if(|at| *at <= now).or(held).is_some()
    }
}
