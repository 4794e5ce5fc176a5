//! The list of a namespace's task queues.

use everspan_types::{TaskKind, Time, stuck::StuckGroup};

/// A task queue of a namespace, with the tasks of all kinds and the workers of all versions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListedQueue {
    pub name: String,
    /// How many workers poll it, or are busy with its tasks.
    pub workers: usize,
    /// Why tasks of a kind have waited for long: no worker polls for them, or all are busy.
    pub verdicts: Vec<(TaskKind, StuckGroup)>,
    /// How many tasks wait.
    pub tasks: u64,
    /// When the oldest of them was scheduled.
    pub oldest: Option<Time>,
    /// Tasks added per second, over the last 30 s.
    pub added: f64,
    /// Tasks dispatched to workers per second, over the last 30 s.
    pub taken: f64,
    /// The rate limit, in tasks a second, if it delayed tasks in the last 30 s.
    pub held_to: Option<f64>,
    /// True if a concurrency limit counts its activities. Those that wait for a permit are in none of the figures.
    pub has_concurrency_limit: bool,
    /// True if a pause holds its activities.
    pub is_paused: bool,
}

/// The task queues of a namespace.
#[derive(Clone, Debug)]
pub struct QueueListing {
    /// Sorted by name.
    pub queues: Vec<ListedQueue>,
    /// How many shards did not answer. The figures lack the tasks that wait there.
    pub silent_shards: usize,
    /// True if the namespace has more queues than a list holds. Some are missing then, or lack tasks or workers.
    pub is_cut: bool,
}
