//! A task that waits for a worker, and the changes to such tasks.

use everspan_types::{NamespaceId, Priority, TaskKind, TaskRef};

/// A task that waits for a worker. It is one row in the run's shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PendingTask {
    /// Namespace of the task queue. Nexus requests may go to another namespace than the run's.
    pub namespace: NamespaceId,
    /// Type of the task queue.
    pub kind: TaskKind,
    /// Name of the task queue.
    pub queue: String,
    /// Position in the queue: the time of the offer in nanoseconds.
    pub sequence: u64,
    /// The task within the run.
    pub task: TaskRef,
    /// The priority, which orders the queue together with `sequence`.
    pub priority: Priority,
    /// True if this is a worker's sticky queue.
    pub sticky: bool,
}

/// A change to the tasks that wait for workers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskChange {
    Add(PendingTask),
    /// A worker took the task, or the run no longer needs it.
    Remove(PendingTask),
    /// Stores a task in the database that an earlier change offered to workers only in memory.
    Keep(PendingTask),
}
