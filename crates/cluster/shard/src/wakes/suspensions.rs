//! Namespaces whose runs are suspended, because they are soft-deleted.
//!
//! A shard stores nothing for a suspension. It skips the namespace's wake-ups and refuses to start its tasks, and the
//! rows of both stay. When a namespace with skipped work resumes, the shard reads these rows again, as a new leader
//! does. Messages that are already on their way are delivered, so that none is lost and none blocks those of other
//! namespaces.

use std::time::Duration;

/// Interval of the checks whether a suspended namespace has resumed. The first comes this long after the last refused
/// task, so that its broker has dropped the task before it reads the backlog again.
pub const RESUME_INTERVAL: Duration = Duration::from_secs(1);
