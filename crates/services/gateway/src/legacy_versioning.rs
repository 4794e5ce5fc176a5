//! Warns of workers that use legacy worker versioning. The server has no build ID rules, so they get every task.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use everspan_clock::monotonic_time;
use everspan_proto::enums::WorkerVersioningMode;
use everspan_types::Poller;
use tracing::warn;

/// How long the warning outlasts the last poll.
const WARNING_TIME: Duration = Duration::from_secs(120);

/// The latest such poll: when it arrived, and its task queue in words.
static LATEST: Mutex<Option<(Duration, String)>> = Mutex::new(None);

/// Records a poll, and logs the first one of a worker with legacy versioning.
pub(crate) fn record_poll(namespace: &str, task_queue: &str, poller: &Poller) {
    // Workers of a deployment set the legacy flag too.
    let is_legacy = poller.worker_version.as_ref().is_some_and(|version| version.use_versioning)
        && poller.deployment_options.as_ref().is_none_or(|options| {
            options.worker_versioning_mode() != WorkerVersioningMode::Versioned
        });
    if !is_legacy {
        return;
    }
    if legacy_versioning_queue().is_none() {
        warn!(
            namespace,
            task_queue,
            "a worker uses legacy worker versioning, and receives the tasks of all builds"
        );
    }
    let queue = format!("task queue {task_queue:.200} in namespace {namespace:.200}");
    *LATEST.lock().unwrap_or_else(PoisonError::into_inner) = Some((monotonic_time(), queue));
}

/// A task queue that a worker with legacy versioning has recently polled through this node, in words.
#[must_use]
pub fn legacy_versioning_queue() -> Option<String> {
    let latest = LATEST.lock().unwrap_or_else(PoisonError::into_inner).clone();
    latest.filter(|(at, _)| monotonic_time() < *at + WARNING_TIME).map(|(_, queue)| queue)
}
