//! `temporal.api.testservice.v1.TestService`, by which the SDKs' tests skip time. Only available if the process may
//! skip time; see [`everspan_clock::skipping`].

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use everspan_clock::{
    monotonic_time,
    skipping::{self, SkipDecision, Skipping, SkippingError, Sleeper},
};
use everspan_proto::testservice::{
    self as api,
    test_service_server::{TestService, TestServiceServer},
};
use everspan_rpcs::CallerIdentity;
use everspan_types::{Backoff, Error, Time};
use tokio::sync::{Notify, watch};
use tonic::{Request, Response, Status, codec::CompressionEncoding, metadata::MetadataMap};

use crate::{Frontend, call_tracking, errors, grpc::CallContext};

/// Shortest and longest delay between two checks whether time can be skipped. The delay doubles after each check.
/// So a workflow's step waits little, and a long activity costs nothing.
const POLL_INTERVALS: Backoff = Backoff::from_millis(1, 16);
/// Longest wait for a call that unlocks time. A lock may also end when its client disconnects.
const LOCKED_MAX: Duration = Duration::from_millis(500);
/// Longest sleep of a timer. A longer sleep checks the time in between.
const SLEEP_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The test service, with the state that it shares with the task that skips time.
#[derive(Clone)]
pub(crate) struct TimeSkippingService {
    frontend: Frontend,
    unlocked: Arc<Notify>,
    skipped: watch::Sender<()>,
}

fn refusal_status(refusal: SkippingError) -> Status {
    let text = refusal.to_string();
    errors::status(&match refusal {
        SkippingError::Unbalanced => Error::FailedPrecondition(text),
        SkippingError::Crowded => Error::unavailable(text),
        SkippingError::Off => Error::Unimplemented(text),
    })
}

fn change<T>(
    change: impl FnOnce(&mut Skipping, Time) -> Result<T, SkippingError>,
) -> Result<T, Status> {
    skipping::with_skipping(change).map_err(refusal_status)
}

/// A call that sleeps until a given time.
struct SleepingCall {
    sleeper: Sleeper,
    /// Time from which the sleep continues even if the call ends.
    stays: Option<Instant>,
}

impl SleepingCall {
    /// A sleep ends with its call. The exception is a sleep that unlocks time, if its call reaches the deadline. By
    /// the API, time is locked again only after the full sleep. Callers may disconnect slightly before their
    /// deadline.
    fn new(sleeper: Sleeper, deadline: Option<Duration>) -> Self {
        Self { sleeper, stays: deadline.map(|wait| Instant::now() + wait * 4 / 5) }
    }
}

impl Drop for SleepingCall {
    fn drop(&mut self) {
        if self.stays.is_none_or(|from| Instant::now() < from) {
            skipping::record(|skipping| skipping.end_sleep(self.sleeper, monotonic_time()));
        }
    }
}

/// The requested duration of a sleep. Refuses negative ones.
fn duration(given: Option<prost_types::Duration>) -> Result<Duration, Status> {
    let given = given.unwrap_or_default();
    everspan_types::duration::from_proto(given)
        .ok_or_else(|| errors::status(&Error::invalid("Duration must not be negative.")))
}

impl TimeSkippingService {
    /// Creates the service, and starts to skip time on the current runtime.
    pub(crate) fn start(frontend: Frontend) -> TestServiceServer<Self> {
        let testing = Self { frontend, unlocked: Arc::default(), skipped: watch::Sender::new(()) };
        tokio::spawn(testing.clone().skip());
        TestServiceServer::new(testing).accept_compressed(CompressionEncoding::Gzip)
    }

    /// Skips time whenever possible, for as long as the server lives.
    async fn skip(self) {
        let mut pause = POLL_INTERVALS.first;
        loop {
            let is_handing_out = self.frontend.brokers().are_handing_out().await;
            match self.frontend.shards().skip_time(is_handing_out).await {
                SkipDecision::Skip(to) => {
                    tracing::debug!(?to, "time was skipped");
                    self.skipped.send_replace(());
                    pause = POLL_INTERVALS.first;
                }
                SkipDecision::Locked => {
                    let _ = tokio::time::timeout(LOCKED_MAX, self.unlocked.notified()).await;
                    pause = POLL_INTERVALS.first;
                    continue;
                }
                SkipDecision::Stays => pause = POLL_INTERVALS.after(pause),
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Waits until the server's time reaches `until`. Fails at the caller's deadline, or when the server stops.
    async fn asleep(
        &self,
        metadata: &MetadataMap,
        until: impl FnOnce(Time) -> Time,
        unlocks: bool,
    ) -> Result<Response<api::SleepResponse>, Status> {
        // Subscribe before reading the time, so that no skip is missed.
        let mut skipped = self.skipped.subscribe();
        let (until, sleeper) = change(|skipping, now| {
            let until = until(now);
            Ok((until, skipping.sleep(until, monotonic_time(), unlocks)?))
        })?;
        let cx = CallContext::new(metadata.as_ref(), CallerIdentity::Anyone);
        let _asleep = SleepingCall::new(sleeper, cx.timeout.filter(|_| unlocks));
        if unlocks {
            self.unlocked.notify_one();
        }
        let rest = async {
            loop {
                let left = skipping::with_skipping(|skipping, now| {
                    Ok(skipping.sleeps(sleeper).then(|| until.since(now).min(SLEEP_MAX)))
                });
                let Ok(Some(left)) = left else { return Ok(Response::new(api::SleepResponse {})) };
                tokio::select! {
                    () = tokio::time::sleep(left) => {}
                    // The task that skips time lives as long as this service.
                    _ = skipped.changed() => {}
                }
            }
        };
        let rest = self.frontend.unless_stopping(rest);
        // Without a deadline, a caller may sleep for days.
        let wait = cx.timeout.map_or(Duration::MAX, |_| cx.wait());
        let late = |_| Err(Error::DeadlineExceeded("context deadline exceeded".into()));
        let rest = tokio::time::timeout(wait, rest).await.unwrap_or_else(late);
        rest.map_err(|e| errors::status(&e))
    }
}

#[tonic::async_trait]
impl TestService for TimeSkippingService {
    async fn lock_time_skipping(
        &self,
        _: Request<api::LockTimeSkippingRequest>,
    ) -> Result<Response<api::LockTimeSkippingResponse>, Status> {
        change(|skipping, _| {
            skipping.lock(call_tracking::connection());
            Ok(())
        })?;
        Ok(Response::new(api::LockTimeSkippingResponse {}))
    }

    async fn unlock_time_skipping(
        &self,
        _: Request<api::UnlockTimeSkippingRequest>,
    ) -> Result<Response<api::UnlockTimeSkippingResponse>, Status> {
        change(|skipping, _| skipping.unlock(monotonic_time(), call_tracking::connection()))?;
        self.unlocked.notify_one();
        Ok(Response::new(api::UnlockTimeSkippingResponse {}))
    }

    async fn sleep(
        &self,
        request: Request<api::SleepRequest>,
    ) -> Result<Response<api::SleepResponse>, Status> {
        let wait = duration(request.get_ref().duration)?;
        self.asleep(request.metadata(), |now| now + wait, false).await
    }

    async fn sleep_until(
        &self,
        request: Request<api::SleepUntilRequest>,
    ) -> Result<Response<api::SleepResponse>, Status> {
        let until = request.get_ref().timestamp;
        let until =
            until.ok_or_else(|| errors::status(&Error::invalid("Timestamp is not set.")))?;
        self.asleep(request.metadata(), |_| Time::from_proto(&until), false).await
    }

    async fn unlock_time_skipping_with_sleep(
        &self,
        request: Request<api::SleepRequest>,
    ) -> Result<Response<api::SleepResponse>, Status> {
        let wait = duration(request.get_ref().duration)?;
        self.asleep(request.metadata(), |now| now + wait, true).await
    }

    async fn get_current_time(
        &self,
        _: Request<()>,
    ) -> Result<Response<api::GetCurrentTimeResponse>, Status> {
        let time = Some(everspan_clock::now().to_proto());
        Ok(Response::new(api::GetCurrentTimeResponse { time }))
    }
}
