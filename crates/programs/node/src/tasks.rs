//! Owns a node's background tasks. It reports a loop that returns, and ends all tasks before the storage closes.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{error, info};

/// A task ends at its next `await`. One that blocks on a hanging disk never gets there.
const STOP_WAIT_MAX: Duration = Duration::from_secs(5);

/// Starts tasks on one runtime. Clones, also those for other runtimes, stop together.
#[derive(Clone, Debug)]
pub(crate) struct BackgroundTasks {
    runtime: Handle,
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl BackgroundTasks {
    pub(crate) fn new(runtime: Handle) -> Self {
        Self { runtime, tracker: TaskTracker::new(), stop: CancellationToken::new() }
    }

    pub(crate) fn on(&self, runtime: &Handle) -> Self {
        Self { runtime: runtime.clone(), ..self.clone() }
    }

    /// Starts a task that may finish.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tracker
            .spawn_on(self.stop.clone().run_until_cancelled_owned(Box::pin(task)), &self.runtime);
    }

    /// Starts a task that should last as long as the node.
    pub(crate) fn spawn_loop(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = Box::pin(task);
        self.spawn(async move {
            task.await;
            error!(task = name, "a background task has ended unexpectedly");
        });
    }

    /// Cancels all tasks, and waits for them.
    pub(crate) async fn stop(&self) {
        self.stop.cancel();
        self.tracker.close();
        if tokio::time::timeout(STOP_WAIT_MAX, self.tracker.wait()).await.is_err() {
            info!(
                tasks = self.tracker.len(),
                "background tasks did not end in time; they end with the process"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn stopping_background_tasks_drops_the_resources_they_hold() {
        let (tasks, storage) = (BackgroundTasks::new(Handle::current()), Arc::new(()));
        let held = storage.clone();
        tasks.on(&Handle::current()).spawn_loop("holder", async move {
            std::future::pending::<()>().await;
            drop(held);
        });
        tasks.stop().await;
        assert_eq!(Arc::strong_count(&storage), 1);
    }
}
