//! Work that outlives the request that started it.

use actix_rt::task::JoinHandle;
use everspan_types::panics::Contained;

/// Starts a task on this thread. A panic ends only that task, whose result is then the default value.
pub(crate) fn spawn<T: Default + 'static>(
    task: impl Future<Output = T> + 'static,
) -> JoinHandle<T> {
    let task = Contained(Box::pin(task));
    actix_rt::spawn(async { task.await.unwrap_or_default() })
}
