//! Tells workers to stop the attempts that a run no longer wants. A heartbeat would learn the same.

use everspan_types::{CancelCommand, Poller, QueueKey, TaskKind, TaskRef, TaskToken};

use crate::{
    state::{ControlQueue, State},
    transaction::Transaction,
};

impl Transaction<'_> {
    /// Records where the worker that has just started an attempt takes commands.
    pub(super) fn record_control_queue(&mut self, id: i64, poller: &Poller) {
        if !poller.control_queue.is_empty()
            && let Some(activity) = self.state.activities.get(&id)
            && let Some(started) = &activity.started
        {
            let name = poller.control_queue.clone();
            let queue = ControlQueue { name, attempt: activity.attempt, stamp: started.stamp };
            self.state.control_queues.insert(id, queue);
        }
    }

    /// The commands for the attempts that this change has canceled, timed out or closed with the run.
    pub(crate) fn take_cancel_commands(&mut self) -> Vec<CancelCommand> {
        let state = &mut *self.state;
        if state.control_queues.is_empty() {
            return Vec::new();
        }
        let unwanted: Vec<i64> = if state.is_running() {
            state.activities.touched().copied().filter(|id| !wants_attempt(state, *id)).collect()
        } else {
            state.control_queues.iter().map(|(id, _)| *id).collect()
        };
        unwanted.into_iter().filter_map(|id| take_command(state, id)).collect()
    }
}

fn wants_attempt(state: &State, id: i64) -> bool {
    state.activities.get(&id).is_some_and(|a| a.started.is_some() && !a.cancel_requested)
}

fn take_command(state: &mut State, scheduled_event_id: i64) -> Option<CancelCommand> {
    let ControlQueue { name, attempt, stamp } = state.control_queues.remove(&scheduled_event_id)?;
    let queue = QueueKey { namespace: state.info.namespace, kind: TaskKind::Nexus, name };
    let token = state.activity_token(scheduled_event_id, attempt, stamp);
    Some(CancelCommand { queue, task_token: token.to_bytes() })
}

impl State {
    /// The token of an attempt, from the stamp of its start.
    #[must_use]
    pub fn activity_token(&self, scheduled_event_id: i64, attempt: i32, stamp: u32) -> TaskToken {
        TaskToken {
            namespace: self.info.namespace,
            workflow_id: self.info.workflow_id.clone(),
            run_id: self.info.run_id,
            task: TaskRef::Activity { scheduled_event_id, stamp },
            attempt,
            started_event_id: 0,
        }
    }
}
