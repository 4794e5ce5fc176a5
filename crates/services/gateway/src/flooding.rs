//! Rejects the calls of a connection that floods an overloaded node, before they are decoded.
//!
//! A call that is rejected by the scheduler has already cost the gRPC thread more than half as much as one that is
//! served. So after a series of such rejections, the connection's calls of the same method and namespace are rejected
//! for a moment with the same response.
//!
//! An SDK retries a rejected call about five times, which multiplies a flood. So in a lasting one, its rejections are
//! sent late.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use everspan_shard::{OverloadPause, overload_error};
use everspan_types::{NamespaceId, rpc::Rpc};
use http::HeaderMap;
use parking_lot::{Mutex, MutexGuard};

use crate::{errors, namespace_metrics::NamespaceLabel};

/// Rejections in a row that begin a pause. If only some leaders are overloaded, successes interrupt the series.
const SERIES_MIN: u32 = 16;
/// How long a connection's rejections must continue before they are delayed, and the gap that ends that.
const DELAYED_AFTER: Duration = Duration::from_secs(5);
const REJECTION_GAP_MAX: Duration = Duration::from_secs(2);
/// The time for which the SDKs retry a call by default.
const DELAY_MAX: Duration = Duration::from_secs(10);
/// The first byte of a request whose first field, the namespace, is set.
const NAMESPACE_TAG: u8 = 0x0a;

/// Whose calls are rejected during a pause, and how.
#[derive(Debug)]
pub(crate) struct Flood {
    pub(crate) namespace_id: NamespaceId,
    pub(crate) namespace: String,
    pub(crate) label: NamespaceLabel,
    /// The sender of the last decoded call. The later ones are counted for it.
    pub(crate) client: String,
    /// The headers of the response.
    pub(crate) response: HeaderMap,
}

impl Flood {
    pub(crate) fn new(
        (namespace_id, namespace): (NamespaceId, String),
        label: NamespaceLabel,
        client: String,
    ) -> Self {
        let (response, ()) = errors::status(&overload_error()).into_http().into_parts();
        Self { namespace_id, namespace, label, client, response: response.headers }
    }

    fn has_sent(&self, request: &[u8]) -> bool {
        let name = self.namespace.as_bytes();
        matches!(request, [NAMESPACE_TAG, length @ ..0x80, rest @ ..]
            if usize::from(*length) == name.len() && rest.starts_with(name))
    }
}

#[derive(Debug, Default)]
struct RejectionSeries {
    /// The method whose calls were rejected.
    method: &'static str,
    count: u32,
    pause: Option<(OverloadPause, Arc<Flood>)>,
}

/// The latest rejections of one connection's calls because of an overload. Times are those of the boot-time clock.
#[derive(Debug, Default)]
pub(crate) struct FloodGuard {
    /// False until the first rejection, so that other connections never take the lock.
    has_rejections: AtomicBool,
    series: Mutex<RejectionSeries>,
    /// The first and the latest rejection of the latest overload.
    overload: Mutex<Option<(Duration, Duration)>>,
}

impl FloodGuard {
    fn series_of(&self, rpc: &Rpc) -> Option<MutexGuard<'_, RejectionSeries>> {
        let lock = || self.series.lock();
        let series = self.has_rejections.load(Ordering::Relaxed).then(lock);
        series.filter(|series| series.method == rpc.name)
    }

    pub(crate) fn record_success(&self, rpc: &Rpc) {
        if let Some(mut series) = self.series_of(rpc) {
            series.count = 0;
        }
    }

    /// Records the rejection of a call that had this timeout.
    pub(crate) fn record_rejection(
        &self,
        now: Duration,
        (rpc, timeout): (&'static Rpc, Duration),
        flood: impl FnOnce() -> Option<Flood>,
    ) {
        self.has_rejections.store(true, Ordering::Relaxed);
        let mut series = self.series.lock();
        if series.pause.as_ref().is_some_and(|(pause, _)| !pause.is_over(now)) {
            return;
        }
        let count = if series.method == rpc.name { series.count + 1 } else { 1 };
        let flood = (count >= SERIES_MIN).then(flood).flatten();
        let pause = flood.map(|flood| (OverloadPause::after(now, timeout), Arc::new(flood)));
        *series = RejectionSeries { method: rpc.name, count: count % SERIES_MIN, pause };
    }

    /// Records the rejection of an SDK's call that has `time_left`, and returns for how long to hold it back.
    pub(crate) fn delay_of_rejection(&self, now: Duration, time_left: Duration) -> Duration {
        let mut overload = self.overload.lock();
        let lasting = overload.filter(|(_, latest)| now < *latest + REJECTION_GAP_MAX);
        let (first, _) = *overload.insert((lasting.map_or(now, |(first, _)| first), now));
        if now < first + DELAYED_AFTER { Duration::ZERO } else { DELAY_MAX.min(time_left / 10 * 9) }
    }

    /// The flood to which an encoded request belongs, if it must be rejected.
    pub(crate) fn flood_of(
        &self,
        now: impl FnOnce() -> Duration,
        (rpc, timeout): (&Rpc, Duration),
        request: &[u8],
    ) -> Option<Arc<Flood>> {
        let series = self.series_of(rpc)?;
        let (pause, flood) = series.pause.as_ref()?;
        (pause.rejects(now(), timeout) && flood.has_sent(request)).then(|| flood.clone())
    }
}

#[cfg(test)]
mod tests {
    use everspan_proto::workflowservice::{
        SignalWorkflowExecutionRequest as Signal, StartWorkflowExecutionRequest as Start,
    };
    use everspan_types::rpc::Request;
    use prost::Message;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(2);

    fn reject(guard: &FloodGuard, times: u32) {
        let namespace = (NamespaceId(uuid::Uuid::nil()), "shop".to_owned());
        let flood =
            || Some(Flood::new(namespace.clone(), NamespaceLabel::default(), String::new()));
        (0..times)
            .for_each(|_| guard.record_rejection(Duration::ZERO, (Start::RPC, TIMEOUT), flood));
    }

    fn is_rejected(
        guard: &FloodGuard,
        millis: u64,
        call: (&Rpc, Duration),
        namespace: &str,
    ) -> bool {
        let request = Start { namespace: namespace.into(), ..Start::default() }.encode_to_vec();
        guard.flood_of(|| Duration::from_millis(millis), call, &request).is_some()
    }

    #[test]
    fn series_of_rejections_briefly_stops_only_calls_of_the_same_kind() {
        let (guard, start) = (FloodGuard::default(), (Start::RPC, TIMEOUT));
        reject(&guard, SERIES_MIN);
        assert!(is_rejected(&guard, 10, start, "shop"));
        assert!(
            !is_rejected(&guard, 10, start, "shops") && !is_rejected(&guard, 10, start, "bank")
        );
        assert!(!is_rejected(&guard, 10, (Signal::RPC, TIMEOUT), "shop"));
        assert!(!is_rejected(&guard, 10, (Start::RPC, TIMEOUT * 2), "shop"));
        assert!(!is_rejected(&guard, 100, start, "shop"));
    }

    #[test]
    fn rejections_are_delayed_only_while_they_have_continued_for_five_seconds() {
        let (guard, seconds) = (FloodGuard::default(), Duration::from_secs);
        let delay =
            |now, time_left| guard.delay_of_rejection(seconds(now), seconds(time_left)).as_secs();
        assert_eq!([0, 1, 2, 3, 4, 5, 6, 8].map(|now| delay(now, 10)), [0, 0, 0, 0, 0, 9, 9, 0]);
        assert_eq!([9, 10, 11, 12, 13].map(|now| delay(now, 60)), [0, 0, 0, 0, 10]);
    }

    #[test]
    fn rejections_between_successes_begin_no_pause() {
        let guard = FloodGuard::default();
        for _ in 0..10 {
            reject(&guard, SERIES_MIN - 1);
            guard.record_success(Start::RPC);
        }
        assert!(!is_rejected(&guard, 10, (Start::RPC, TIMEOUT), "shop"));
    }
}
