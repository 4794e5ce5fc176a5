//! Starts and stops the listeners.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use everspan_listen::{Address, Permits};
use everspan_proto::{DESCRIPTORS, DESCRIPTORS_OF_TESTS};
use everspan_types::{
    Error, Result,
    rpc::{Needs, SERVICES},
};
use futures::{StreamExt, future::join};
use tokio::{sync::watch, task::JoinHandle};
use tonic::{codec::CompressionEncoding, service::Routes};
use tonic_health::{ServingStatus, pb::health_server::HealthServer, server::HealthReporter};

use crate::{
    Frontend,
    audit::Audit,
    connections::{self, GrpcConnection},
    dispatch::Dispatcher,
    grpc::Services,
    guard::{Guard, GuardedRoutes},
    health,
    http::{self, StartingPort},
    http2::{ConnectionLimits, Http2},
    options::Options,
    pages::LocalServices,
    reflection,
    stop::StopSignal,
    testing::TimeSkippingService,
};

/// Idle time after which a client is pinged.
const KEEPALIVE: Duration = Duration::from_secs(30);
/// Time to answer a ping before the connection is closed.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Of every four connections, three may be gRPC. The others are HTTP.
const GRPC_PART: usize = 3;

/// Longest wait for the audit log's disk at shutdown.
const AUDIT_MAX: Duration = Duration::from_secs(5);

/// gRPC services that are served beside the API's.
#[derive(Clone, Debug)]
pub struct ExtraServices {
    /// Their routes.
    pub routes: Routes,
    /// Their descriptors, for reflection.
    pub descriptors: &'static [u8],
    /// The permission that a path needs in all namespaces. `None` for a path of another service.
    pub needs: fn(&str) -> Option<Needs>,
    /// The unary methods that the HTTP port also serves, each as `SERVICE/METHOD`.
    pub json_methods: &'static [&'static str],
}

/// The listeners of a node.
#[derive(Debug)]
pub struct Gateway {
    grpc: SocketAddr,
    http: SocketAddr,
    stop: watch::Sender<bool>,
    serving: JoinHandle<()>,
    services: Services,
    health: HealthReporter,
    /// Follows the cluster's role.
    following: JoinHandle<((), ())>,
    http_server: http::HttpListener,
}

impl Gateway {
    /// Serves the API on both ports, and `others` over gRPC. Takes the HTTP port from
    /// `http_port`. Health reports SERVING from then on.
    ///
    /// # Errors
    /// If the gRPC port cannot be bound, or the keys of tokens cannot be read.
    pub async fn start(
        frontend: Frontend,
        options: &Options,
        others: ExtraServices,
        http_port: StartingPort,
    ) -> Result<Self> {
        let cannot = |what: &str, address: &Address, e: &dyn std::fmt::Display| {
            Error::unavailable(format!("cannot listen for {what} on {address}: {e}"))
        };
        let listen = || {
            let listeners = everspan_listen::bind(&options.grpc)?;
            let own = everspan_listen::own_address(&listeners)?;
            std::io::Result::Ok((own, everspan_listen::incoming_connections(listeners)?))
        };
        let (grpc, accepted) = listen().map_err(|e| cannot("gRPC", &options.grpc, &e))?;
        frontend.set_address(grpc);
        let guard = match options.access.clone() {
            Some(access) => Guard::start(access, frontend.meta().clone()).await,
            None => Ok(Guard::off()),
        };
        let guard = guard.map_err(|e| Error::unavailable(format!("auth.jwt_keys: {e}")))?;
        let audit = options.audit.as_ref().map(Audit::start).transpose();
        let audit = audit.map_err(|e| Error::unavailable(format!("audit.file: {e}")))?;
        let audit = audit.unwrap_or_default();
        frontend.set_guard(guard.clone(), audit.clone());

        let (stop, stopping) = StopSignal::new();
        let health = HealthReporter::new();
        let health_service =
            HealthServer::new(health::StoppableHealth::new(&health, stopping.clone()))
                .accept_compressed(CompressionEncoding::Gzip);
        let message_bytes_max = options.message_bytes_max;
        let services = Services { frontend: frontend.clone(), message_bytes_max };
        let is_for_tests = everspan_clock::skipping::can_skip();
        let of_tests = if is_for_tests { DESCRIPTORS_OF_TESTS } else { &[] };
        let descriptors =
            [DESCRIPTORS, of_tests, others.descriptors, tonic_health::pb::FILE_DESCRIPTOR_SET];

        let guarded = |routes: Routes| GuardedRoutes {
            guard: guard.clone(),
            audit: audit.clone(),
            others: others.needs,
            routes: routes.prepare(),
        };
        let local = LocalServices { api: services.clone(), others: guarded(others.routes.clone()) };
        let json = http::JsonMethod::all(others.descriptors, others.json_methods, &local.others);
        let json = json.ok_or_else(|| Error::internal("a method for JSON has no descriptor"))?;
        let routes = if is_for_tests {
            others.routes.add_service(TimeSkippingService::start(frontend.clone()))
        } else {
            others.routes
        };
        let routes = reflection::add(routes.add_service(health_service), descriptors);
        let calls = Arc::new(Dispatcher {
            services: services.clone(),
            others: guarded(routes),
            stop: stopping.clone(),
        });
        let limits = ConnectionLimits {
            age_max: options.connection_age_max,
            grace: options.connection_grace,
            keepalive: KEEPALIVE,
            keepalive_timeout: KEEPALIVE_TIMEOUT,
        };
        let http2 = Arc::new(Http2::new(limits, stopping.clone()));
        let serve = move |connection: GrpcConnection| {
            let (calls, http2) = (calls.clone(), http2.clone());
            async move {
                let info = connection.info();
                let answer = |call| calls.clone().answer(info.clone(), call);
                // A task of its own, since the connection's is polled for each frame.
                let (frontend, shed) = (calls.services.frontend.clone(), info.clone());
                let mut shedding = tokio::task::JoinSet::new();
                shedding.spawn(async move {
                    frontend.await_shedding().await;
                    // An operator's command means this very cluster.
                    if !shed.stays() {
                        shed.retire();
                    }
                });
                http2.serve(connection, &info, answer).await;
            }
        };
        let taking = (Permits::of_open_files(GRPC_PART, 4), options.tls.clone());
        let accepting = connections::accept(accepted.boxed(), taking, stopping, serve);
        let api = http::Api::new(services.clone(), options.body_bytes_max)
            .map_err(|e| Error::internal(format!("HTTP routes: {e}")))?;
        let cannot = |e: std::io::Error| cannot("HTTP", &options.http, &e);
        let listeners = http_port.close().await.map_err(cannot)?;
        let http_server =
            http::start(options, api, services.clone(), listeners, Arc::new(local), json)
                .map_err(cannot)?;
        for service in SERVICES {
            health.set_service_status(service, ServingStatus::Serving).await;
        }
        let reporting =
            health::report_role(health.clone(), frontend.meta().clone(), frontend.shards().clone());
        let following = tokio::spawn(join(reporting, frontend.follow_mode()));
        let serving = tokio::spawn(accepting);
        let http = http_server.addr();
        http_server.set_ready(options.is_ready);
        Ok(Self { grpc, http, stop, serving, services, health, following, http_server })
    }

    /// Address of the gRPC port.
    #[must_use]
    pub fn grpc(&self) -> SocketAddr {
        self.grpc
    }

    /// Address of the HTTP port.
    #[must_use]
    pub fn http(&self) -> SocketAddr {
        self.http
    }

    /// The API's services, for calls within the process.
    #[must_use]
    pub fn services(&self) -> &Services {
        &self.services
    }

    /// The records of injected faults; `None` unless this server injects any.
    #[must_use]
    pub fn fault_records(&self) -> Option<crate::FaultRecords> {
        self.services.frontend.faults().map(|faults| faults.records().clone())
    }

    /// Sets the result of `/readyz`. Calls are served either way.
    pub fn set_ready(&self, is_ready: bool) {
        self.http_server.set_ready(is_ready);
    }

    /// Reports NOT_SERVING, so that no new work arrives, and ends long polls.
    pub async fn unready(&self) {
        self.http_server.set_ready(false);
        self.services.frontend.stop_waits();
        self.following.abort();
        // The empty name stands for the whole server.
        for service in ["", health::PRIMARY].into_iter().chain(SERVICES) {
            self.health.set_service_status(service, ServingStatus::NotServing).await;
        }
    }

    /// Accepts no new connections, and waits up to `grace` for calls in progress.
    pub async fn stop(self, grace: Duration) {
        let Self { stop, mut serving, services, http_server, .. } = self;
        // The receiver is gone if the listener ended on its own.
        let _ = stop.send(true);
        let grpc = async {
            if tokio::time::timeout(grace, &mut serving).await.is_err() {
                serving.abort();
            }
        };
        tokio::join!(grpc, http_server.stop(grace));
        services.frontend.audit().settle(AUDIT_MAX).await;
    }
}
