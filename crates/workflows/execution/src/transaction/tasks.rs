//! The tasks that wait for workers: workflow tasks and activities.

use everspan_types::{Poller, Priority, TaskKind, TaskRef};

use super::{
    PendingTask, TaskChange, Transaction, callback_of, nexus::waiting_delivery, nexus_task,
    waiting_deliveries,
};
use crate::state::{Activity, State, WorkflowTask, permits::WORKFLOW};

impl Transaction<'_> {
    /// Offers the run's workflow task to workers.
    pub(crate) fn offer_workflow_task(&mut self) {
        if let Some(task) = pending_workflow_task(self.state) {
            self.tasks.push(TaskChange::Add(task));
        }
    }

    /// The workflow task, if it waits for a worker.
    pub(crate) fn waiting_workflow_task(&self) -> Option<PendingTask> {
        pending_workflow_task(self.state)
    }

    /// Removes the run's waiting workflow task from its task queue.
    pub(crate) fn withdraw_workflow_task(&mut self) {
        if let Some(task) = pending_workflow_task(self.state) {
            self.tasks.push(TaskChange::Remove(task));
        }
    }

    /// An activity's task, if it waits for a worker.
    pub(crate) fn waiting_activity(&self, scheduled_event_id: i64) -> Option<PendingTask> {
        pending_activity(self.state, scheduled_event_id)
    }

    /// Offers an activity to workers.
    pub(crate) fn offer_activity(&mut self, scheduled_event_id: i64) {
        // A paused run offers it when it is unpaused.
        if self.state.is_paused()
            && let Some(activity) = self.state.activities.get_mut(&scheduled_event_id)
        {
            activity.withheld = activity.started.is_none();
        }
        if let Some(task) = pending_activity(self.state, scheduled_event_id) {
            self.tasks.push(TaskChange::Add(task));
        }
    }

    /// Removes an activity's waiting task from its task queue.
    pub(crate) fn withdraw_activity(&mut self, scheduled_event_id: i64) {
        if let Some(task) = pending_activity(self.state, scheduled_event_id) {
            self.tasks.push(TaskChange::Remove(task));
        }
    }
}

fn pending_activity(state: &State, scheduled_event_id: i64) -> Option<PendingTask> {
    let activity = state.activities.get(&scheduled_event_id)?;
    let waits = activity.is_offered() && state.versioning.transition.is_none();
    waits.then(|| activity_task(state, activity))?
}

fn pending_workflow_task(state: &State) -> Option<PendingTask> {
    // A closed run keeps its pending tasks so that descriptions can show them, but it offers none.
    let task =
        state.info.workflow_task.as_ref().filter(|t| !t.is_started() && state.is_running())?;
    workflow_task(state, task)
}

/// The run's speculative workflow task, if it waits for a worker. Such a task has no row in the backlog.
#[must_use]
pub fn soft_task(state: &State) -> Option<PendingTask> {
    let task = state.info.workflow_task.as_ref()?;
    (task.is_speculative && !task.is_started()).then(|| workflow_task(state, task))?
}

impl State {
    /// Returns the task if it waits for a worker.
    #[must_use]
    pub fn waiting_task(&self, task: &TaskRef) -> Option<PendingTask> {
        self.similar_waiting_task(task).filter(|waiting| waiting.task == *task)
    }

    /// Finds the waiting task that has the same scheduled event ID as `task`, even if it was queued again since and so
    /// has another stamp. A workflow task also matches if only its stamp is the same.
    #[must_use]
    pub fn similar_waiting_task(&self, task: &TaskRef) -> Option<PendingTask> {
        match task {
            TaskRef::Workflow { scheduled_event_id, stamp } => {
                let own = self.info.workflow_task.as_ref()?;
                let is_similar =
                    own.scheduled_event_id == *scheduled_event_id || own.stamp == *stamp;
                is_similar.then(|| pending_workflow_task(self))?
            }
            TaskRef::Activity { scheduled_event_id, .. } => {
                pending_activity(self, *scheduled_event_id)
            }
            TaskRef::Nexus { scheduled_event_id, .. } => match callback_of(*scheduled_event_id) {
                Some(callback) => waiting_delivery(self, callback),
                None => nexus_task(self, self.nexus.get(scheduled_event_id)?),
            },
            TaskRef::Query { .. } => None,
        }
    }
}

/// Tasks of a run that wait for workers and may have a row in the backlog.
#[must_use]
pub fn waiting_tasks(state: &State) -> Vec<PendingTask> {
    // No activity starts while the run moves to another version.
    let is_settled = state.versioning.transition.is_none();
    let activities =
        state.activities.values().filter(|activity| is_settled && activity.is_offered());
    let activities = activities.filter_map(|activity| activity_task(state, activity));
    let nexus = state.nexus.values().filter_map(|operation| nexus_task(state, operation));
    let own = pending_workflow_task(state).into_iter().chain(activities).chain(nexus);
    own.chain(waiting_deliveries(state)).collect()
}

/// Builds the backlog entry of a workflow task. None while the workflow waits for a concurrency-limit permit.
fn workflow_task(state: &State, task: &WorkflowTask) -> Option<PendingTask> {
    let since = state.admitted_time(WORKFLOW, task.scheduled_time)?;
    Some(PendingTask {
        namespace: state.info.namespace,
        kind: TaskKind::Workflow,
        queue: if task.is_sticky { task.queue.clone() } else { state.queue_of(&task.queue, false) },
        sequence: since.as_nanos(),
        task: TaskRef::Workflow { scheduled_event_id: task.scheduled_event_id, stamp: task.stamp },
        priority: Priority::of(None, state.info.priority.as_ref()),
        sticky: task.is_sticky,
    })
}

/// Builds the backlog entry of an activity. None while the activity waits for a concurrency-limit permit.
fn activity_task(state: &State, activity: &Activity) -> Option<PendingTask> {
    let since =
        state.admitted_time(activity.scheduled_event_id, activity.attempt_scheduled_time)?;
    Some(PendingTask {
        namespace: state.info.namespace,
        kind: TaskKind::Activity,
        queue: state.queue_of(&activity.task_queue, true),
        sequence: since.as_nanos(),
        task: TaskRef::Activity {
            scheduled_event_id: activity.scheduled_event_id,
            stamp: activity.stamp,
        },
        priority: Priority::of(activity.priority.as_ref(), state.info.priority.as_ref()),
        sticky: false,
    })
}

/// True if `request_id`, which is stored with a started task, is that of this poll.
pub(crate) fn is_same_poll(request_id: &str, poller: &Poller) -> bool {
    !request_id.is_empty() && request_id == poller.request_id
}
