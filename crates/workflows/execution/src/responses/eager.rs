//! Eager activities, which a worker receives in the response to its workflow task instead of by polling.

use everspan_proto::{history::HistoryEvent, workflowservice::RespondWorkflowTaskCompletedRequest};
use everspan_types::{Poller, worker_instance::WorkerInstance};

use crate::{state::State, transaction::Transaction};

impl Transaction<'_> {
    /// Starts the eager activities `ids` on the worker that completed the task. Returns their scheduled events, except
    /// for activities that were canceled since or closed with the run.
    pub(super) fn start_eagerly(
        &mut self,
        ids: Vec<i64>,
        by: &RespondWorkflowTaskCompletedRequest,
        task_request_id: &str,
    ) -> Vec<HistoryEvent> {
        let mut started = Vec::with_capacity(ids.len());
        // No worker receives them if this change closes the run, or terminates it for its size.
        let continues = !ids.is_empty()
            && self.state.is_running()
            && self.exceeded_limit(0, self.unwritten_bytes()).is_none();
        // The Go SDK sends its instance key only in polls.
        let instance = || {
            WorkerInstance::of_key(&by.worker_instance_key)
                .or_else(|| WorkerInstance::of_request_id(task_request_id))
        };
        for id in ids.into_iter().filter(|_| continues) {
            let Some(activity) = self.state.activities.get_mut(&id) else { continue };
            activity.withheld = false;
            let stamp = activity.stamp;
            let poller = Poller {
                identity: by.identity.clone(),
                control_queue: by.worker_control_task_queue.clone(),
                request_id: eager_request_id(self.state, id, instance()),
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
/// like a poll's request ID, and names the worker's instance in the same way.
fn eager_request_id(state: &State, id: i64, instance: Option<WorkerInstance>) -> String {
    let (high, low) = state.info.run_id.0.as_u64_pair();
    let id = match instance {
        Some(instance) => instance.request_id(low ^ id.unsigned_abs()),
        None => uuid::Uuid::from_u64_pair(high ^ id.unsigned_abs(), low),
    };
    id.to_string()
}
