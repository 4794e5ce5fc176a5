//! Requests that wait for workers: those of Nexus operations, and callbacks to addresses outside the
//! cluster.

use everspan_types::{FAIRNESS_KEY_MAX, Priority, TaskKind, TaskRef};
use url::Url;

use super::{PendingTask, TaskChange, Transaction};
use crate::state::{
    State,
    callback::Delivery,
    nexus::{Operation, Phase},
};

/// The operation's request, if it waits for a worker.
pub(crate) fn nexus_task(state: &State, operation: &Operation) -> Option<PendingTask> {
    let Phase::Offered { since, endpoint, .. } = &operation.request()?.phase else { return None };
    Some(PendingTask {
        namespace: endpoint.namespace,
        kind: TaskKind::Nexus,
        queue: endpoint.queue.clone(),
        sequence: state.wall_clock(*since).as_nanos(),
        task: TaskRef::Nexus {
            namespace: state.info.namespace,
            scheduled_event_id: operation.scheduled_event_id,
            stamp: operation.stamp,
        },
        // This is the handler's queue. Priorities of the caller's tasks do not apply.
        priority: Priority::default(),
        sticky: false,
    })
}

impl Transaction<'_> {
    /// Removes a Nexus operation's waiting request from its task queue.
    pub(crate) fn withdraw_nexus(&mut self, id: i64) {
        let task = self.state.nexus.get(&id).and_then(|o| nexus_task(self.state, o));
        self.tasks.extend(task.map(TaskChange::Remove));
    }
}

/// Returns the number of the callback that a Nexus task delivers, or None if the task belongs to an operation.
/// Callbacks are encoded as negative `scheduled_event_id`s, since real event IDs start at 1.
#[must_use]
pub fn callback_of(scheduled_event_id: i64) -> Option<u64> {
    u64::try_from(-1 - scheduled_event_id).ok()
}

/// The event ID that stands for a callback; see [`callback_of`].
#[must_use]
pub fn callback_id(callback: u64) -> i64 {
    i64::try_from(callback).map_or(i64::MIN, |n| -1 - n)
}

/// The request of one callback, if it waits for a worker.
pub(super) fn waiting_delivery(state: &State, callback: u64) -> Option<PendingTask> {
    delivery_task(state, callback, state.deliveries.get(&callback)?)
}

/// Callback requests that wait for a worker.
pub fn waiting_deliveries(state: &State) -> impl Iterator<Item = PendingTask> + '_ {
    state.deliveries.iter().filter_map(|(n, delivery)| delivery_task(state, *n, delivery))
}

pub(crate) fn delivery_task(state: &State, n: u64, delivery: &Delivery) -> Option<PendingTask> {
    let Phase::Offered { since, endpoint, .. } = &delivery.request.phase else { return None };
    // Targets take turns, so that one with many callbacks does not delay others.
    let fairness_key = match endpoint.id.as_str() {
        "" => host_of(state, n),
        target => target.to_owned(),
    };
    Some(PendingTask {
        namespace: endpoint.namespace,
        kind: TaskKind::Nexus,
        queue: endpoint.queue.clone(),
        sequence: since.as_nanos(),
        task: TaskRef::Nexus {
            namespace: state.info.namespace,
            scheduled_event_id: callback_id(n),
            stamp: delivery.stamp,
        },
        priority: Priority { fairness_key, ..Priority::default() },
        sticky: false,
    })
}

pub(crate) fn url_of(state: &State, n: u64) -> Option<Url> {
    Url::parse(state.callbacks.get(&n)?.url()).ok()
}

/// The host of callback `n`. Older releases used it as the fairness key of the callback's request, so it is needed to
/// find a request that they put in the task backlog.
fn host_of(state: &State, n: u64) -> String {
    let url = url_of(state, n);
    let host = url.as_ref().and_then(Url::host_str).unwrap_or_default();
    host.chars().take(FAIRNESS_KEY_MAX).collect()
}
