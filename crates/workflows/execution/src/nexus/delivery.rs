//! Callbacks to addresses outside the cluster.
//!
//! The server's own workers make these requests. A request waits on their task queue, like an operation's
//! request waits for the workers of its endpoint. A worker takes it, calls the address, and reports the
//! result. The server retries a failed request that is retryable, with a delay. If a worker dies, another one
//! gets its request after the timeout. All this uses the node's clock, even if the run's own clock is ahead.
//!
//! The queue is shared fairly among targets. A target is the callback's namespace, scheme, host and port. The offer
//! stores it as [`Endpoint::id`].

use everspan_types::{Error, OWN_NAMESPACE, Poller, Result, Time};
use uuid::Uuid;

pub use crate::transaction::{callback_id, callback_of, waiting_deliveries};

use super::{
    HandlerReply, REQUEST_MAX,
    failure::{is_retryable, no_answer},
    request::{RETRY_DELAY_MIN, doubled_delay},
};
use crate::{
    convert::truncate_failure,
    endpoints::Endpoint,
    state::{State, nexus::Phase},
    transaction::{TaskChange, Transaction, delivery_task, is_same_poll, start_stamp, url_of},
};

/// The task queue of callbacks, in [`OWN_NAMESPACE`].
pub const CALLBACKS_QUEUE: &str = "/_sys/callbacks";

/// The endpoint for callback requests.
#[must_use]
pub fn callbacks_endpoint() -> Endpoint {
    let queue = CALLBACKS_QUEUE.to_owned();
    Endpoint { id: String::new(), namespace: OWN_NAMESPACE, queue }
}

/// The earliest deadline of the run's external callbacks. A closed run can have one too.
#[must_use]
pub fn next_delivery(state: &State) -> Option<Time> {
    state.deliveries.first_deadline()
}

/// An ID for the target of callback `n`, derived from its namespace, scheme, host and port.
fn target_of(state: &State, n: u64) -> Option<String> {
    let url = url_of(state, n)?;
    let port = url.port_or_known_default().unwrap_or_default();
    let address = format!("{}://{}:{port}", url.scheme(), url.host_str()?);
    Some(Uuid::new_v5(&state.info.namespace.0, address.as_bytes()).to_string())
}

impl Transaction<'_> {
    /// Offers a callback request to the server's workers.
    pub(super) fn offer_delivery(&mut self, n: u64) {
        let since = self.wall_clock();
        let id = target_of(self.state, n).unwrap_or_default();
        let endpoint = Endpoint { id, ..callbacks_endpoint() };
        let Some(delivery) = self.state.deliveries.get_mut(&n) else { return };
        delivery.stamp += 1;
        delivery.request.phase = Phase::Offered { since, until: Time::MAX, endpoint };
        let delivery = self.state.deliveries.get(&n);
        let task = delivery.and_then(|delivery| delivery_task(self.state, n, delivery));
        self.tasks.extend(task.map(TaskChange::Add));
    }

    /// Hands a callback request to one of the server's workers. Returns the stamp that ties the worker's task token to
    /// this attempt.
    ///
    /// # Errors
    /// `NOT_FOUND` if the offer is stale.
    pub fn start_delivery(&mut self, n: u64, stamp: u32, poller: &Poller) -> Result<u32> {
        let stale = || Error::not_found("Nexus task not found.");
        let delivery = self.state.deliveries.get(&n).filter(|d| d.stamp == stamp);
        let delivery = delivery.ok_or_else(stale)?;
        match &delivery.request.phase {
            Phase::Taken { poll, stamp, .. } if is_same_poll(poll, poller) => return Ok(*stamp),
            Phase::Offered { .. } => {}
            _ => return Err(stale()),
        }
        let task = delivery_task(self.state, n, delivery);
        self.tasks.extend(task.map(TaskChange::Remove));
        let until = self.wall_clock() + REQUEST_MAX;
        let poll = poller.request_id.clone();
        let stamp = start_stamp(stamp, self.ctx.now, &poll);
        let delivery = self.state.deliveries.get_mut(&n).ok_or_else(stale)?;
        delivery.request.phase = Phase::Taken { until, stamp, poll, of_worker: OWN_NAMESPACE };
        Ok(stamp)
    }

    /// Handles the result of a callback request.
    ///
    /// # Errors
    /// `NOT_FOUND` if no request waits for this result.
    pub(super) fn answer_delivery(
        &mut self,
        n: u64,
        stamp: u32,
        answer: HandlerReply,
    ) -> Result<()> {
        let phase = self.state.deliveries.get(&n).map(|delivery| &delivery.request.phase);
        if !matches!(phase, Some(Phase::Taken { stamp: s, .. }) if *s == stamp) {
            return Err(super::task_not_found());
        }
        match answer {
            HandlerReply::Error(failure) => self.delivery_failed(n, &failure),
            _ => {
                let now = self.wall_clock();
                if let Some(delivery) = self.state.deliveries.get_mut(&n) {
                    delivery.request.end(now, None);
                    delivery.request.phase = Phase::Succeeded;
                }
                self.callback_answered(n, true);
            }
        }
        Ok(())
    }

    fn delivery_failed(&mut self, n: u64, failure: &everspan_proto::failure::Failure) {
        let (now, limit) = (self.wall_clock(), self.ctx.limits.activity_failure_bytes_max);
        let is_retryable = is_retryable(failure);
        let Some(delivery) = self.state.deliveries.get_mut(&n) else { return };
        let request = &mut delivery.request;
        if request.wait_if_blocked(now, failure) {
            return;
        }
        let until = now + doubled_delay(RETRY_DELAY_MIN, request.attempt);
        request.end(now, Some(truncate_failure(failure, limit)));
        request.phase = if is_retryable { Phase::BackingOff { until } } else { Phase::Failed };
        if !is_retryable {
            self.callback_answered(n, false);
        }
    }

    /// Times out and retries the external callbacks that are due. This also applies to a closed run.
    pub fn wake_deliveries(&mut self) {
        let now = self.wall_clock();
        for n in self.state.deliveries.due_keys(now) {
            let phase = self.state.deliveries.get(&n).map(|delivery| &delivery.request.phase);
            if matches!(phase, Some(Phase::Taken { .. })) {
                self.delivery_failed(n, &no_answer());
            } else {
                self.offer_delivery(n);
            }
        }
    }
}
