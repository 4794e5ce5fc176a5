//! Namespaces whose runs are suspended, because they are soft-deleted.
//!
//! A shard stores nothing for that. It skips their wake-ups and refuses to start their tasks, and the rows of both
//! stay. Once a namespace of which it has skipped something continues, it reads these rows again, as a new leader does.
//! Messages that are already on their way arrive, so that none is lost and none blocks those of other namespaces.

use std::time::Duration;

/// Interval of the checks whether a namespace goes on. The first comes this long after the last refused task, so that
/// its broker has dropped the task before it reads the backlog again.
pub const RESUME_INTERVAL: Duration = Duration::from_secs(1);
