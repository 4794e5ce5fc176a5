//! Quotas of each namespace on this node: requests per second, and waiting calls.
//!
//! Every call is charged here when it looks up its namespace; see [`MeteredCall`]. Limits on starting executions
//! are in [`crate::admission`].

use std::{
    cell::{OnceCell, RefCell},
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use everspan_clock::monotonic_time;
use everspan_meta::Namespace as Tenant;
use everspan_proto::enums::{ResourceExhaustedCause as Cause, ResourceExhaustedScope as Scope};
use everspan_shard::Traffic;
use everspan_types::{
    AllowedRate, Error, LimitKind, NamespaceId, RateLimiter, Result, Time,
    error_text::RATE_LIMIT,
    rpc::{Rpc, RpcClass},
};
use parking_lot::Mutex;

use crate::{metrics, namespace_metrics::NamespaceLabel};

/// Priority classes of calls, most important first, as in the Temporal server.
const CLASSES: usize = 6;
/// How much time calls may save up for a burst, as in the Temporal server.
const BURST_WINDOW: Duration = Duration::from_secs(2);
/// Burst of visibility calls, as in the Temporal server.
const VISIBILITY_BURST_WINDOW: Duration = Duration::from_secs(1);
/// Lower rates count as this one, which admits a call in eleven days.
const RATE_MIN: f64 = 1e-6;

tokio::task_local! {
    /// The call that this task serves.
    pub(crate) static CALL: MeteredCall;
}

/// A call that can be charged to a namespace. It is charged once, to the first namespace that it looks up.
pub(crate) struct MeteredCall {
    rpc: &'static Rpc,
    /// True for a long poll or another call that may wait for an event.
    waits: bool,
    now: Time,
    /// The namespace to which it was charged.
    charged: OnceCell<(NamespaceId, NamespaceLabel)>,
    /// The client's name and the size of its request, for `everspan top`. None for calls outside Temporal's API.
    sender: Option<(String, usize)>,
    /// Held until the call ends.
    slot: RefCell<Option<LongCallSlot>>,
}

impl MeteredCall {
    pub(crate) fn new(rpc: &'static Rpc, waits: bool, now: Time) -> Self {
        Self { rpc, waits, now, charged: OnceCell::new(), sender: None, slot: RefCell::default() }
    }

    pub(crate) fn sent_by(self, client: String, request_bytes: usize) -> Self {
        Self { sender: Some((client, request_bytes)), ..self }
    }

    pub(crate) fn namespace(&self) -> NamespaceLabel {
        self.charged.get().map(|(_, label)| label.clone()).unwrap_or_default()
    }

    /// The namespace to which the call was charged, and the client's name.
    pub(crate) fn into_sender(self) -> Option<(NamespaceId, String)> {
        Some((self.charged.get()?.0, self.sender?.0))
    }

    /// Priority class, 0 being the most important. Calls that add events come first, reads and waits last.
    fn class(&self) -> usize {
        match self.rpc.class {
            RpcClass::First => 0,
            RpcClass::Event => 1,
            // A history read that waits for new events.
            RpcClass::Other if self.waits => 5,
            RpcClass::Other => 2,
            RpcClass::Fetch => 3,
            RpcClass::Poll => 4,
            // List calls have a limit of their own, with one class.
            RpcClass::List => 0,
        }
    }
}

/// Token buckets for one kind of call, one for each priority class. A call needs a token from the bucket of its own
/// class. It also takes one from the bucket of each lesser class.
#[derive(Debug)]
pub(crate) struct Buckets<const N: usize> {
    /// The time in which an empty bucket fills.
    burst: Duration,
    /// The time of the latest call, and the interval between tokens then.
    latest: (Time, Duration),
    classes: [RateLimiter; N],
}

impl<const N: usize> Buckets<N> {
    pub(crate) fn new(burst: Duration) -> Self {
        Self { burst, latest: (Time::ZERO, burst), classes: [RateLimiter::default(); N] }
    }

    /// Takes a token, if there is one. `rate` is the current refill per second. A bucket holds at least one token.
    pub(crate) fn take(&mut self, now: Time, class: usize, rate: f64) -> bool {
        // Rounded down, so that a burst has all its tokens.
        let each = Duration::from_nanos((1e9 / rate.max(RATE_MIN)).max(1.0) as u64);
        let (at, before) = self.latest;
        if each != before {
            self.classes.iter_mut().for_each(|one| one.rescale(each.div_duration_f64(before), at));
        }
        let (now, limit) = (now.max(at), AllowedRate::Every(each));
        self.latest = (now, each);
        if self.classes.get(class).is_some_and(|bucket| bucket.ready(limit) + each > now) {
            return false;
        }
        for bucket in self.classes.iter_mut().skip(class) {
            bucket.take(limit, self.burst.max(each), now);
        }
        true
    }
}

#[derive(Debug)]
struct NamespaceUsage {
    calls: Buckets<CLASSES>,
    visibility: Buckets<1>,
    /// Long calls in progress, by method.
    long: HashMap<&'static str, Arc<AtomicUsize>>,
}

/// A permit for a long call, freed when dropped.
struct LongCallSlot(Arc<AtomicUsize>);

impl Drop for LongCallSlot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Usage of all namespaces on a node.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    namespaces: Mutex<HashMap<NamespaceId, NamespaceUsage>>,
}

impl Quotas {
    /// Charges the current task's call to a namespace, unless it was already charged. `limit` returns the
    /// namespace's limits.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED`.
    pub(crate) fn admit(
        &self,
        namespace: &Tenant,
        traffic: &Traffic,
        limit: impl Fn(LimitKind) -> Option<u64>,
    ) -> Result<()> {
        let admit = |call: &MeteredCall| {
            if call.charged.get().is_some() {
                return Ok(());
            }
            call.charged
                .get_or_init(|| (namespace.id, NamespaceLabel::count_call(&namespace.name)));
            if let Some((client, bytes)) = &call.sender {
                traffic.record_call(monotonic_time(), namespace.id, client, *bytes);
            }
            self.charge(namespace.id, &limit, call).map_err(|over| over.refusal(&namespace.name))
        };
        // The server's own work is not charged.
        CALL.try_with(admit).unwrap_or(Ok(()))
    }

    fn charge(
        &self,
        id: NamespaceId,
        limit: &impl Fn(LimitKind) -> Option<u64>,
        call: &MeteredCall,
    ) -> Result<(), ExceededLimit> {
        let mut namespaces = self.namespaces.lock();
        let namespace = namespaces.entry(id).or_insert_with(|| NamespaceUsage {
            calls: Buckets::new(BURST_WINDOW),
            visibility: Buckets::new(VISIBILITY_BURST_WINDOW),
            long: HashMap::new(),
        });
        if call.waits
            && let Some(max) = limit(LimitKind::WaitingCalls)
        {
            let count = namespace.long.entry(call.rpc.name).or_default();
            let before = count.fetch_add(1, Ordering::Relaxed);
            let slot = LongCallSlot(count.clone());
            if before as u64 >= max {
                return Err(ExceededLimit { kind: LimitKind::WaitingCalls, limit: max });
            }
            *call.slot.borrow_mut() = Some(slot);
        }
        let is_list = call.rpc.class == RpcClass::List;
        let kind = if is_list { LimitKind::Lists } else { LimitKind::Requests };
        let Some(limit) = limit(kind) else { return Ok(()) };
        let (class, rate) = (call.class(), limit as f64);
        let is_admitted = match kind {
            LimitKind::Lists => namespace.visibility.take(call.now, class, rate),
            _ => namespace.calls.take(call.now, class, rate),
        };
        if is_admitted { Ok(()) } else { Err(ExceededLimit { kind, limit }) }
    }
}

/// A limit that a namespace has exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExceededLimit {
    pub(crate) kind: LimitKind,
    pub(crate) limit: u64,
}

impl ExceededLimit {
    /// Counts the refusal in the metrics, and returns the error for the caller.
    pub(crate) fn refusal(self, namespace: &str) -> Error {
        metrics::count_limited_call(namespace, self.kind);
        let Self { kind, limit } = self;
        // The Temporal server's message, if it has such a limit, followed by the figure.
        let (cause, message) = match kind {
            LimitKind::Requests => (
                Cause::RpsLimit,
                format!(
                    "namespace {RATE_LIMIT} exceeded: {namespace} may make {limit} requests a second on a node"
                ),
            ),
            LimitKind::Lists => (
                Cause::RpsLimit,
                format!(
                    "namespace {RATE_LIMIT} exceeded: {namespace} may make {limit} lists and counts a second on a \
                     node"
                ),
            ),
            LimitKind::WaitingCalls => (
                Cause::ConcurrentLimit,
                format!(
                    "namespace concurrent poller limit exceeded: {namespace} may have {limit} waiting calls of a \
                     method on a node"
                ),
            ),
            LimitKind::Starts => (
                Cause::RpsLimit,
                format!(
                    "namespace start limit exceeded: {namespace} may start {limit} executions a second"
                ),
            ),
            LimitKind::OpenExecutions => (
                Cause::ConcurrentLimit,
                format!(
                    "namespace open execution limit exceeded: {namespace} may have {limit} open executions"
                ),
            ),
            LimitKind::StoredBytes => (
                Cause::PersistenceStorageLimit,
                format!(
                    "namespace storage limit exceeded: {namespace} may start executions while it has fewer than \
                     {limit} bytes of history"
                ),
            ),
            // These refuse no call by its namespace's usage.
            kind @ (LimitKind::PayloadBytes
            | LimitKind::HistoryBytes
            | LimitKind::HistoryEvents) => (
                Cause::Unspecified,
                format!("namespace limit exceeded: {namespace} has {} of {limit}", kind.name()),
            ),
        };
        Error::ResourceExhausted { cause, scope: Scope::Namespace, message }
    }
}

#[cfg(test)]
mod tests {
    use everspan_proto::{enums::HistoryEventFilterType, workflowservice as api};
    use everspan_types::rpc::Request;
    use uuid::Uuid;

    use super::*;

    const T0: Time = Time::from_millis(1_700_000_000_000);
    const NAMESPACE: NamespaceId = NamespaceId(Uuid::nil());

    fn limits(kind: LimitKind) -> Option<u64> {
        match kind {
            LimitKind::Requests => Some(10),
            LimitKind::Lists => Some(2),
            LimitKind::WaitingCalls => Some(3),
            _ => None,
        }
    }

    fn call<R: Request>(request: &R) -> MeteredCall {
        MeteredCall::new(R::RPC, request.waits(), T0)
    }

    fn count_admitted<R: Request>(quotas: &Quotas, now: Time, count: usize) -> usize {
        let call = || MeteredCall::new(R::RPC, R::default().waits(), now);
        (0..count).filter(|_| quotas.charge(NAMESPACE, &limits, &call()).is_ok()).count()
    }

    #[test]
    fn requests_and_lists_are_rate_limited_per_second() {
        let quotas = Quotas::default();
        assert_eq!(count_admitted::<api::DescribeTaskQueueRequest>(&quotas, T0, 100), 20);
        assert_eq!(
            count_admitted::<api::DescribeTaskQueueRequest>(
                &quotas,
                T0 + Duration::from_secs(1),
                100
            ),
            10
        );
        assert_eq!(count_admitted::<api::ListWorkflowExecutionsRequest>(&quotas, T0, 100), 2);
    }

    #[test]
    fn changed_rate_limit_applies_immediately() {
        let quotas = Quotas::default();
        let at = |limit: Option<u64>, after: u64| {
            let now = T0 + Duration::from_secs(after);
            let call = || MeteredCall::new(api::DescribeTaskQueueRequest::RPC, false, now);
            (0..1_000).filter(|_| quotas.charge(NAMESPACE, &|_| limit, &call()).is_ok()).count()
        };
        assert_eq!(at(None, 0), 1_000);
        assert_eq!(at(Some(5), 0), 10);
        assert_eq!((at(Some(50), 1), at(Some(5), 1)), (50, 0));
        assert_eq!((at(Some(1), 100), at(None, 100)), (2, 1_000));
    }

    #[test]
    fn high_priority_calls_use_up_low_priority_quota() {
        let quotas = Quotas::default();
        assert_eq!(count_admitted::<api::RespondWorkflowTaskFailedRequest>(&quotas, T0, 20), 20);
        assert_eq!(count_admitted::<api::ShutdownWorkerRequest>(&quotas, T0, 1), 0);
        assert_eq!(count_admitted::<api::StartWorkflowExecutionRequest>(&quotas, T0, 100), 20);
    }

    #[test]
    fn concurrent_long_polls_are_limited_per_method() {
        let quotas = Quotas::default();
        let poll = || call(&api::PollWorkflowTaskQueueRequest::default());
        let mut waiting: Vec<MeteredCall> = (0..3).map(|_| poll()).collect();
        for call in &waiting {
            assert!(quotas.charge(NAMESPACE, &limits, call).is_ok());
        }
        let refused = quotas.charge(NAMESPACE, &limits, &poll());
        assert_eq!(refused, Err(ExceededLimit { kind: LimitKind::WaitingCalls, limit: 3 }));
        // Each method has a limit of its own.
        let activity = call(&api::PollActivityTaskQueueRequest::default());
        assert!(quotas.charge(NAMESPACE, &limits, &activity).is_ok());
        waiting.pop();
        assert!(quotas.charge(NAMESPACE, &limits, &poll()).is_ok());
    }

    #[test]
    fn history_request_has_lowest_priority_only_as_long_poll() {
        let request = |wait_new_event| api::GetWorkflowExecutionHistoryRequest {
            wait_new_event,
            ..Default::default()
        };
        let class = |r: &_| call(r).class();
        assert_eq!((class(&request(true)), class(&request(false))), (5, 2));
        let mut close_only = request(false);
        close_only.set_history_event_filter_type(HistoryEventFilterType::CloseEvent);
        assert_eq!(class(&close_only), 5);
    }
}
