//! The gRPC health service, which reports whether the node takes calls.

use std::time::Duration;

use everspan_meta::MetaHandle;
use everspan_shard::Shards;
use futures::{StreamExt, stream, stream::BoxStream};
use tonic::{Request, Response, Status};
use tonic_health::{
    pb::{
        HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus,
        health_server::Health,
    },
    server::{HealthReporter, HealthService},
};

use crate::{metrics, stop::StopSignal};

/// The name that is SERVING only while the cluster takes changes, and this node reaches its majority.
pub(crate) const PRIMARY: &str = "everspan.Primary";
/// Interval between checks without a majority. New voters may restore it, and nothing announces them.
const MAJORITY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the status of [`PRIMARY`] and the role's gauge. Never returns.
pub(crate) async fn report_role(reporter: HealthReporter, meta: MetaHandle, shards: Shards) {
    let mut reported = None;
    loop {
        // Subscribe before reading, so that no change is missed.
        let (changed, health_changed) = (meta.changed(), meta.health_changed());
        let has_majority = meta.reaches_majority().await && shards.reaches_a_leader().await;
        let mode = meta.snapshot().mode();
        let state = (mode, has_majority && meta.impairment().is_none() && meta.invites_clients());
        if reported.replace(state) != Some(state) {
            metrics::record_mode(mode);
            let status = match state.1 {
                true => tonic_health::ServingStatus::Serving,
                false => tonic_health::ServingStatus::NotServing,
            };
            reporter.set_service_status(PRIMARY, status).await;
        }
        tokio::select! {
            () = changed => {}
            () = health_changed => {}
            () = tokio::time::sleep(MAJORITY_CHECK_INTERVAL), if !has_majority => {}
        }
    }
}

/// The library's health service, which also ends `Watch` streams when the listener stops. Otherwise the listener
/// would wait for them.
#[derive(Debug)]
pub(crate) struct StoppableHealth {
    inner: HealthService,
    stop: StopSignal,
}

impl StoppableHealth {
    pub(crate) fn new(reporter: &HealthReporter, stop: StopSignal) -> Self {
        Self { inner: HealthService::from_health_reporter(reporter.clone()), stop }
    }
}

#[tonic::async_trait]
impl Health for StoppableHealth {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        self.inner.check(request).await
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let news = self.inner.watch(request).await?.into_inner();
        // Some watchers have not seen the last status yet.
        let last = HealthCheckResponse { status: ServingStatus::NotServing as i32 };
        let end = Status::unavailable("the server is shutting down");
        let end = stream::iter([Ok(last), Err(end)]);
        Ok(Response::new(news.take_until(self.stop.clone().wait_for_stop()).chain(end).boxed()))
    }
}
