//! Records whether this node's responses have taken their tasks to workers.

use std::time::Duration;

use everspan_clock::monotonic_time;
use everspan_types::{ResponseId, TaskRef, TaskToken, wire::CONFIRMED_TASKS};
use parking_lot::Mutex;

use crate::{node::client::Shards, replica::confirmations::CONFIRM_INTERVAL};

/// Tasks that were sent longer ago are confirmed, unless a shard has no leader.
const RECENT: Duration = Duration::from_secs(2);

/// A response that may take tasks to a worker. It ends when it is dropped. Unless [`Self::record_sent`] was called, the
/// shards then offer its tasks again, so **no task may leave the node without that call**.
#[derive(Debug)]
pub struct TaskResponse {
    shards: Shards,
    id: ResponseId,
    /// The stamps of its tasks, and whether they have left.
    tasks: Mutex<(Vec<u32>, bool)>,
}

impl Shards {
    /// Begins a response. None while some node cannot ask about it.
    #[must_use]
    pub fn begin_response(&self) -> Option<TaskResponse> {
        let peers = self.routes().peers();
        peers.may_send(CONFIRMED_TASKS).then(|| {
            let number = self.task_responses().lock().begin();
            let id = ResponseId { node: peers.me(), number };
            TaskResponse { shards: self.clone(), id, tasks: Mutex::default() }
        })
    }

    /// Gives the shards time to ask about the last tasks, before this node stops. They would be in doubt otherwise.
    pub async fn await_confirmations(&self) {
        let last_sent = self.task_responses().lock().last_sent();
        if last_sent.is_some_and(|at| monotonic_time().saturating_sub(at) < RECENT) {
            tokio::time::sleep(CONFIRM_INTERVAL * 6).await;
        }
    }
}

impl TaskResponse {
    /// The ID for the requests that start its tasks.
    #[must_use]
    pub fn id(&self) -> ResponseId {
        self.id
    }

    /// Adds the task with this token to the response.
    pub fn add_task(&self, token: &[u8]) {
        if let Ok(TaskRef::Workflow { stamp, .. } | TaskRef::Activity { stamp, .. }) =
            TaskToken::from_bytes(token).map(|token| token.task)
        {
            self.tasks.lock().0.push(stamp);
        }
    }

    /// Records that the worker may receive the response from now on.
    pub fn record_sent(&self) {
        self.tasks.lock().1 = true;
    }
}

impl Drop for TaskResponse {
    fn drop(&mut self) {
        let (stamps, is_sent) = std::mem::take(self.tasks.get_mut());
        let sent = if is_sent { stamps.into() } else { Box::default() };
        self.shards.task_responses().lock().end(monotonic_time(), self.id.number, sent);
    }
}
