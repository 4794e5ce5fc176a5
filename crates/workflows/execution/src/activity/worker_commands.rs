//! Sends workers commands to stop activity attempts that the run no longer needs. Without a command, the worker learns
//! this from its next heartbeat.

use std::time::Duration;

use everspan_types::{CancelCommand, Poller, QueueKey, TaskKind, TaskRef, TaskToken, Time};

use crate::{
    state::{ControlQueue, State},
    transaction::Transaction,
};

/// Interval at which a cancel command is repeated. A node tries to deliver each one for this long.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);

impl Transaction<'_> {
    /// Records the task queue on which the worker of a newly started attempt receives server commands, such as
    /// cancellation.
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

    /// Returns cancel commands for the attempts that this change canceled, timed out or ended by closing the run.
    ///
    /// Commands can be lost, so each wake-up repeats them for attempts that the run still waits for. Also returns the
    /// time of the next such wake-up, by the node's clock.
    pub(crate) fn take_cancel_commands(&mut self) -> (Vec<CancelCommand>, Option<Time>) {
        let now = self.wall_clock();
        let state = &mut *self.state;
        let (mut commands, mut repeat_at) = (Vec::new(), None);
        if state.control_queues.is_empty() {
            return (commands, repeat_at);
        }
        let ids: Vec<i64> = if state.is_running() {
            self.woken_attempts
                .take()
                .unwrap_or_else(|| state.activities.touched_keys().copied().collect())
        } else {
            state.control_queues.iter().map(|(id, _)| *id).collect()
        };
        for id in ids {
            let awaited =
                state.activities.get(&id).filter(|a| state.is_running() && a.started.is_some());
            if awaited.is_some_and(|activity| !activity.cancel_requested) {
                continue;
            }
            let Some(command) = cancel_command(state, id) else { continue };
            commands.push(command);
            if awaited.is_some() {
                repeat_at = Some(now + REPEAT_INTERVAL);
            } else {
                state.control_queues.remove(&id);
            }
        }
        (commands, repeat_at)
    }
}

fn cancel_command(state: &State, scheduled_event_id: i64) -> Option<CancelCommand> {
    let ControlQueue { name, attempt, stamp } =
        state.control_queues.get(&scheduled_event_id)?.clone();
    let queue = QueueKey { namespace: state.info.namespace, kind: TaskKind::Nexus, name };
    let token = state.activity_token(scheduled_event_id, attempt, stamp);
    Some(CancelCommand { queue, task_token: token.to_bytes() })
}

impl State {
    /// Builds the task token of an activity attempt. `stamp` is the one assigned when the attempt started.
    #[must_use]
    pub fn activity_token(&self, scheduled_event_id: i64, attempt: i32, stamp: u32) -> TaskToken {
        // A poll that is repeated after a reset must get the token that commands name.
        let queue = self.control_queues.get(&scheduled_event_id).filter(|q| q.stamp == stamp);
        let attempt = queue.map_or(attempt, |queue| queue.attempt);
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
