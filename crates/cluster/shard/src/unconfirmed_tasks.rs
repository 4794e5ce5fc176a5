//! The started tasks that may not have left the cluster yet. Pure.
//!
//! A task's start is committed before the node with the worker's call sends it. The same commit writes a row that names
//! that node's response. The row goes away with the first sign of the worker. Without one, the leader asks the node:
//!
//! | The node's answer | Result |
//! |---|---|
//! | it has sent the task | the row is deleted |
//! | its response has ended without the task | the same attempt is offered again |
//! | none, or it has forgotten, for [`DOUBT_MAX`] | the attempt is retried; if that is not allowed, it is reported as stuck |
//!
//! Architecture invariant: an attempt is repeated only on the word of the one node that could have sent it.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use everspan_execution::{FailingPart, State, StuckReason, state::sent_task::SentTask};
use everspan_storage::{Batch, Table};
use everspan_types::{NamespaceId, ResponseId, Result, RunId};

use crate::{
    rows::{
        ReadRows,
        sent_task::{self, TaskCarrier},
    },
    task_responses::ResponseState,
};

/// How long a worker that may have got a task has to report on it. It must first connect to another node.
const DOUBT_MAX: Duration = Duration::from_secs(8);
/// Pause between two tries to recover a task. An operator may allow a retry meanwhile.
const RECOVERY_PAUSE: Duration = Duration::from_secs(5);
/// Most tasks in one question to a node, and in a report of stuck executions.
const TASKS_MAX: usize = 4_096;

pub(crate) type TaskKey = (RunId, SentTask);

#[derive(Debug)]
struct UnconfirmedTask {
    carrier: TaskCarrier,
    /// Since when its node has failed to tell what became of the response, by the boot-time clock.
    doubted_since: Option<Duration>,
    /// When to ask next.
    due: Duration,
    is_unsent: bool,
    /// Set once its run has refused a retry.
    stuck: Option<Box<(NamespaceId, StuckReason)>>,
}

impl UnconfirmedTask {
    fn new(carrier: TaskCarrier) -> Self {
        Self { carrier, doubted_since: None, due: Duration::ZERO, is_unsent: false, stuck: None }
    }
}

/// The tasks that a node has been asked about, with the numbers of their responses.
#[derive(Debug)]
struct Question {
    asked_at: Duration,
    tasks: Vec<(TaskKey, u64)>,
}

/// A shard's unconfirmed tasks, on its leader.
#[derive(Debug, Default)]
pub(crate) struct UnconfirmedTasks {
    tasks: BTreeMap<TaskKey, UnconfirmedTask>,
    /// The tasks whose rows the next commit deletes.
    confirmed: Vec<TaskKey>,
    /// The open question to each node.
    questions: BTreeMap<u64, Question>,
    /// The response that carries the tasks of the current decision. Every decision that can start a task sets it.
    pub(crate) response: Option<ResponseId>,
}

impl UnconfirmedTasks {
    /// Adds the stored tasks. One whose row is unreadable is left to its timeout.
    pub(crate) fn load(&mut self, table: &Table) -> Result<()> {
        for (key, row) in table.rows_under(sent_task::PREFIX, usize::MAX)? {
            if let (Some(key), Ok(carrier)) =
                (sent_task::parse_key(&key), TaskCarrier::from_bytes(&row))
            {
                self.tasks.entry(key).or_insert_with(|| UnconfirmedTask::new(carrier));
            }
        }
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.tasks.is_empty() && self.confirmed.is_empty()
    }

    /// True if there is something to ask or to delete now.
    pub(crate) fn has_work(&self, now: Duration) -> bool {
        !self.confirmed.is_empty() || self.tasks.values().any(|task| task.due <= now)
    }

    /// Follows a change of a run: drops the tasks that have arrived or ended, and adds those that it has started.
    pub(crate) fn record(&mut self, state: &State, started: &[SentTask], batch: &mut Batch) {
        let run = state.info.run_id;
        if !self.tasks.is_empty() {
            let first = SentTask { activity: None, stamp: 0 };
            let last = SentTask { activity: Some(i64::MAX), stamp: u32::MAX };
            let has_ended = |key: &TaskKey, _: &mut _| !state.awaits_sign_of(key.1);
            for ((_, task), _) in self.tasks.extract_if((run, first)..=(run, last), has_ended) {
                batch.set(sent_task::key(run, task), None);
            }
        }
        let Some(response) = self.response else { return };
        for task in started.iter().filter(|task| state.awaits_sign_of(**task)) {
            self.put((run, *task), TaskCarrier { response, is_repeated: false }, batch);
        }
    }

    /// Records that the current decision returns a task that an earlier one has started.
    pub(crate) fn record_repeat(&mut self, key: TaskKey, batch: &mut Batch) {
        let Some(first) = self.tasks.get(&key).map(|task| task.carrier.response) else { return };
        if self.response != Some(first) {
            let response = self.response.unwrap_or(first);
            self.put(key, TaskCarrier { response, is_repeated: true }, batch);
        }
    }

    fn put(&mut self, key: TaskKey, carrier: TaskCarrier, batch: &mut Batch) {
        batch.put(sent_task::key(key.0, key.1), carrier.to_bytes());
        self.tasks.insert(key, UnconfirmedTask::new(carrier));
    }

    /// Stops tracking a task. The next commit deletes its row.
    pub(crate) fn confirm(&mut self, key: TaskKey) {
        self.confirmed.extend(self.tasks.remove(&key).map(|_| key));
    }

    /// Adds the deletions of confirmed tasks to a commit.
    pub(crate) fn take_deletions(&mut self, batch: &mut Batch) {
        for (run, task) in self.confirmed.drain(..) {
            batch.set(sent_task::key(run, task), None);
        }
    }

    /// The nodes to ask now, each with the numbers of its responses. Each must get an [`Self::on_answer`].
    pub(crate) fn ask(&mut self, now: Duration) -> Vec<(u64, Vec<u64>)> {
        let mut new: BTreeMap<u64, Vec<(TaskKey, u64)>> = BTreeMap::new();
        for (key, task) in self.tasks.iter().filter(|(_, task)| task.due <= now) {
            let ResponseId { node, number } = task.carrier.response;
            if !self.questions.contains_key(&node) {
                let tasks = new.entry(node).or_default();
                tasks.extend((tasks.len() < TASKS_MAX).then_some((*key, number)));
            }
        }
        let open = |(node, tasks): (u64, Vec<(TaskKey, u64)>)| {
            let numbers = tasks.iter().map(|(_, number)| *number).collect();
            self.questions.insert(node, Question { asked_at: now, tasks });
            (node, numbers)
        };
        new.into_iter().map(open).collect()
    }

    /// Takes a node's answer, which is empty if there was none. Returns the tasks that their runs must recover.
    pub(crate) fn on_answer(
        &mut self,
        now: Duration,
        node: u64,
        states: &[ResponseState],
    ) -> Vec<TaskKey> {
        let Some(Question { asked_at, tasks }) = self.questions.remove(&node) else {
            return Vec::new();
        };
        let mut lost = Vec::new();
        for (position, (key, number)) in tasks.into_iter().enumerate() {
            let asked = ResponseId { node, number };
            let task = self.tasks.get_mut(&key).filter(|task| task.carrier.response == asked);
            let Some(task) = task else { continue };
            match states.get(position) {
                Some(ResponseState::Open) => task.doubted_since = None,
                Some(ResponseState::Ended(sent)) if sent.contains(&key.1.stamp) => {
                    self.confirm(key);
                }
                state => {
                    task.is_unsent |=
                        matches!(state, Some(ResponseState::Ended(_))) && !task.carrier.is_repeated;
                    let since = *task.doubted_since.get_or_insert(asked_at);
                    if task.is_unsent || now >= since + DOUBT_MAX {
                        task.due = now + RECOVERY_PAUSE;
                        lost.push(key);
                    }
                }
            }
        }
        lost
    }

    /// Whether a task that [`Self::on_answer`] has returned is certainly unsent. None if it is no longer lost.
    pub(crate) fn is_unsent(&self, key: TaskKey) -> Option<bool> {
        self.tasks.get(&key).filter(|task| task.doubted_since.is_some()).map(|task| task.is_unsent)
    }

    /// Records that an activity may be lost, and that its run allows no retry.
    pub(crate) fn record_stuck(&mut self, state: &State, sent: SentTask) {
        let activity = sent.activity.and_then(|id| state.activities.get(&id));
        let task = self.tasks.get_mut(&(state.info.run_id, sent));
        let (Some(activity), Some(task)) = (activity, task) else { return };
        let started = activity.started.as_ref().map(|started| started.time).unwrap_or_default();
        let reason = StuckReason {
            part: FailingPart::Task,
            name: state.info.workflow_id.clone(),
            detail: activity.activity_type.clone(),
            since: state.wall_clock(started),
            activity_id: activity.activity_id.clone(),
        };
        task.stuck = Some(Box::new((state.info.namespace, reason)));
    }

    /// One reason for each run with such an activity.
    pub(crate) fn stuck_runs(&self) -> BTreeMap<RunId, (NamespaceId, StuckReason)> {
        let stuck = self.tasks.iter().filter_map(|(key, task)| Some((key.0, task.stuck.clone()?)));
        stuck.take(TASKS_MAX).map(|(run, stuck)| (run, *stuck)).collect()
    }
}
