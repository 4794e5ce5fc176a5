//! Eager activities, which a worker receives in the response to its workflow task instead of by polling.

use everspan_proto::{history::HistoryEvent, workflowservice::RespondWorkflowTaskCompletedRequest};
use everspan_types::Poller;

use crate::{state::State, transaction::Transaction};

impl Transaction<'_> {
    /// Starts the eager activities `ids` on the worker that completed the task. Returns their scheduled events, except
    /// for activities that were canceled since or closed with the run.
    pub(super) fn start_eagerly(
        &mut self,
        ids: Vec<i64>,
        by: &RespondWorkflowTaskCompletedRequest,
    ) -> Vec<HistoryEvent> {
        let mut started = Vec::with_capacity(ids.len());
        // No worker receives them if this change closes the run, or terminates it for its size.
        let continues = !ids.is_empty()
            && self.state.is_running()
            && self.exceeded_limit(0, self.unwritten_bytes()).is_none();
        for id in ids.into_iter().filter(|_| continues) {
            let Some(activity) = self.state.activities.get_mut(&id) else { continue };
            activity.withheld = false;
            let stamp = activity.stamp;
            let poller = Poller {
                identity: by.identity.clone(),
                control_queue: by.worker_control_task_queue.clone(),
                request_id: eager_request_id(self.state, id),
                queue: self.state.version().map(|version| version.queue("")).unwrap_or_default(),
                #[allow(deprecated)]
                worker_version: by.worker_version_stamp.clone(),
                ..Poller::default()
            };
            self.take_activity(id, stamp, &poller);
            started.extend(self.written_event(id).cloned());
        }
        started
    }
}

/// Builds the request ID for the started event of an eager activity, which has no poll to supply one. It is a UUID,
/// like a poll's request ID.
fn eager_request_id(state: &State, id: i64) -> String {
    let run = state.info.run_id.0.as_u128();
    uuid::Uuid::from_u128(run ^ u128::from(id.unsigned_abs()) << 64).to_string()
}
