//! Records polls, the tasks that wait for them, and those that they received.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use everspan_execution::{PendingTask, State, soft_task, waiting_tasks};
use everspan_types::{QueueKey, QueueRoute, RunId, Time, Version};

/// Longest time that a task and a poll need to be matched, even if messages are slow.
pub(crate) const MATCH_DELAY_MAX: Duration = Duration::from_secs(9);

/// A poll that waited longer than [`MATCH_DELAY_MAX`].
#[derive(Debug)]
pub(crate) struct LongPoll {
    pub(crate) queue: QueueKey,
    /// True time.
    pub(crate) from: Time,
    pub(crate) until: Time,
}

/// How long a task waited for a worker, by the committed entries and in true time.
#[derive(Debug)]
pub(crate) struct TaskWait {
    pub(crate) workflow_id: String,
    pub(crate) task: PendingTask,
    pub(crate) from: Time,
    /// When it started, timed out or was withdrawn.
    pub(crate) until: Option<Time>,
}

/// The tasks that wait, and those that have waited long while the cluster was healthy.
#[derive(Debug, Default)]
pub(crate) struct TaskWaits {
    open: BTreeMap<RunId, Vec<TaskWait>>,
    ended: Vec<TaskWait>,
    /// The started attempts that may be retried, by their stamps, and since when.
    pub(crate) retryable: BTreeMap<RunId, BTreeMap<u32, Time>>,
    pub(crate) healthy_since: Time,
}

impl TaskWaits {
    /// Records a run's committed state, or that the run is gone.
    pub(super) fn record(&mut self, now: Time, run: RunId, state: Option<&State>) {
        let mut before = self.open.remove(&run).unwrap_or_default();
        let started_before = self.retryable.remove(&run).unwrap_or_default();
        if let Some(state) = state.filter(|state| state.is_running()) {
            let retryable = state.activities.values().filter(|activity| {
                let is_last = (1..=activity.attempt).contains(&activity.retry.maximum_attempts);
                !is_last && !activity.cancel_requested && activity.paused.is_none()
            });
            for stamp in retryable.filter_map(|activity| Some(activity.started.as_ref()?.stamp)) {
                let since = started_before.get(&stamp).copied().unwrap_or(now);
                self.retryable.entry(run).or_default().insert(stamp, since);
            }
            let soft = soft_task(state);
            for task in waiting_tasks(state).into_iter().filter(|t| soft.as_ref() != Some(t)) {
                let known = before.iter().position(|wait| wait.task == task);
                let from = known.map_or(now, |at| before.remove(at).from);
                let workflow_id = state.info.workflow_id.clone();
                let wait = TaskWait { workflow_id, task, from, until: None };
                self.open.entry(run).or_default().push(wait);
            }
        }
        let long = before.into_iter().filter(|wait| now.since(wait.from) > MATCH_DELAY_MAX);
        self.ended.extend(long.map(|wait| TaskWait { until: Some(now), ..wait }));
    }

    /// Records that something may hold up tasks until then.
    pub(crate) fn disturb(&mut self, until: Time) {
        self.healthy_since = self.healthy_since.max(until);
        self.ended.clear();
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &TaskWait> {
        self.open.values().flatten().chain(&self.ended)
    }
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
