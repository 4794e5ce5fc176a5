//! Namespaces whose runs stand still, because they are soft-deleted.
//!
//! A shard stores nothing for that. It skips their wake-ups and refuses to start their tasks, and the rows of both
//! stay. Once a namespace of which it has skipped something goes on, it reads these rows again, as a new leader does.
//! Messages that are already on their way arrive, so that none is lost and none blocks those of other namespaces.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use everspan_types::{NamespaceId, Time};

use crate::shard::Shard;

/// Interval of the checks whether a namespace goes on. The first comes this long after the last refused task, so that
/// its broker has dropped the task before it reads the backlog again.
pub const RESUME_INTERVAL: Duration = Duration::from_secs(1);

type Lookup = dyn Fn(NamespaceId) -> bool + Send + Sync;

/// Looks up whether the runs of a namespace stand still.
#[derive(Clone)]
pub struct Suspensions(Arc<Lookup>);

impl Suspensions {
    /// Calls `lookup` each time.
    #[must_use]
    pub fn new(lookup: impl Fn(NamespaceId) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(lookup))
    }

    pub(crate) fn has(&self, namespace: NamespaceId) -> bool {
        (self.0)(namespace)
    }
}

impl Default for Suspensions {
    /// No namespace stands still.
    fn default() -> Self {
        Self::new(|_| false)
    }
}

impl fmt::Debug for Suspensions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Suspensions")
    }
}

/// The namespaces of which a leader has skipped work, each with the time of its next check.
#[derive(Debug, Default)]
pub(crate) struct SkippedWork(BTreeMap<NamespaceId, Time>);

impl SkippedWork {
    pub(super) fn next_check(&self) -> Option<Time> {
        self.0.values().min().copied()
    }
}

impl Shard {
    /// Sets the lookup of namespaces whose runs stand still. By default, there are none.
    #[must_use]
    pub fn with_suspensions(self, suspensions: Suspensions) -> Self {
        Self { suspensions, ..self }
    }

    /// True if the caller must skip a wake-up or a task of a namespace. It comes again when the namespace goes on.
    pub(crate) fn postpones(&mut self, namespace: NamespaceId, now: Time) -> bool {
        let is_suspended = self.suspensions.has(namespace);
        if is_suspended {
            self.wakes.skipped.0.insert(namespace, now + RESUME_INTERVAL);
        }
        is_suspended
    }

    /// Reads the wake-ups again if a namespace with skipped work goes on. Returns true then: its tasks must be offered
    /// again.
    pub(crate) fn resume_namespaces(&mut self, now: Time) -> bool {
        let skipped = &mut self.wakes.skipped.0;
        let before = skipped.len();
        skipped.retain(|namespace, check| {
            if *check > now {
                return true;
            }
            *check = now + RESUME_INTERVAL;
            self.suspensions.has(*namespace)
        });
        let has_resumed = skipped.len() < before;
        if has_resumed {
            self.read_wakes_again();
        }
        has_resumed
    }
}
