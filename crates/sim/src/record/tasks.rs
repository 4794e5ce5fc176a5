//! Records polls and the tasks that they received.

use std::{sync::Arc, time::Duration};

use everspan_types::{QueueKey, QueueRoute, Time, Version};

/// Longest time that a task and a poll need to be matched, even if messages are slow.
pub(crate) const MATCHED_AFTER: Duration = Duration::from_secs(9);

/// A poll that waited longer than [`MATCHED_AFTER`].
#[derive(Debug)]
pub(crate) struct LongPoll {
    pub(crate) queue: QueueKey,
    /// By the nodes' clocks.
    pub(crate) from: Time,
    pub(crate) until: Time,
}

/// A task that a worker received.
#[derive(Debug)]
pub(crate) struct DeliveredTask {
    pub(crate) run: String,
    /// The run's version before this event counts: the task's started event, or an activity's scheduled
    /// event.
    pub(crate) event: i64,
    pub(crate) by: Option<Version>,
    /// True for the first workflow task of its run.
    pub(crate) is_first: bool,
    /// The routing that applied then, if all nodes agreed on it.
    pub(crate) route: Option<Arc<QueueRoute>>,
}
