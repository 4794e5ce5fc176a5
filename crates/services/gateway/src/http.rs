//! The HTTP port: HTTP/JSON API, metrics, health.
//!
//! ```text
//! request ─ route ─▶ body, path, query ─▶ encoded message ─▶ the gRPC service, in this process
//!             (from the descriptors)                                │
//! response ◀─ JSON, in the form that the caller accepts ◀─ encoded ◀┘
//! ```

mod admission;
mod api;
mod certificate;
mod connection;
mod extra;
mod faults;
mod hosts;
mod metadata;
mod nexus;
mod openapi;
mod pages;
mod panics;
pub(crate) mod request;
mod response;
mod server;
mod shedding;
mod starting;
mod transcoder;
mod unread;

use std::{
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

use actix_web::{App, dev::ServerHandle, web};
use everspan_rpcs::PageBackend;

use crate::{Options, Services};
use nexus::{callback::callback, operation::operation};
use pages::Readiness;
use request::BodyLimit;

pub(crate) use api::Api;
pub(crate) use extra::JsonMethod;
pub use starting::StartingPort;
pub use transcoder::Transcoder;

/// A running HTTP server.
#[derive(Debug)]
pub(crate) struct HttpListener {
    addr: SocketAddr,
    handle: ServerHandle,
    readiness: Readiness,
}

impl HttpListener {
    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }

    pub(crate) fn set_ready(&self, ready: bool) {
        self.readiness.set(ready);
    }

    /// Accepts no new connections, and waits up to `grace` for calls in progress.
    pub(crate) async fn stop(&self, grace: Duration) {
        if tokio::time::timeout(grace, self.handle.stop(true)).await.is_err() {
            tracing::info!("HTTP calls did not end in time; they end with the process");
        }
    }
}

/// Serves HTTP on these sockets, with threads of its own.
///
/// # Errors
/// If the sockets cannot be used.
pub(crate) fn start(
    options: &Options,
    api: Api,
    services: Services,
    listeners: Vec<TcpListener>,
    others: Arc<dyn PageBackend>,
    json_methods: Vec<JsonMethod>,
) -> std::io::Result<HttpListener> {
    let addr = everspan_listen::own_address(&listeners)?;
    let readiness = Readiness::default();
    let (shown, client_tls) = (readiness.clone(), options.tls.clone());
    let api = web::Data::new(api);
    let frontend = web::Data::new(services.frontend.clone());
    let services = web::Data::new(services);
    let others = web::Data::<dyn PageBackend>::from(others);
    let pages = options.pages.clone();
    let sites = hosts::SitePolicy::new(options);
    let limit = web::Data::new(BodyLimit(options.body_bytes_max));
    let server = server::build(options, listeners, move || {
        let (tls, sites) = (client_tls.clone(), sites.clone());
        App::new()
            .app_data(api.clone())
            .app_data(frontend.clone())
            .app_data(services.clone())
            .app_data(others.clone())
            .app_data(limit.clone())
            .configure(|app| pages::add_health(app, &shown))
            .configure(pages::add_metrics)
            .configure(|app| faults::add(app, &frontend))
            .configure(|app| extra::add(app, &json_methods))
            .route("/swagger.json", web::get().to(openapi::v2))
            .route("/openapi.yaml", web::get().to(openapi::v3))
            .route("/nexus/callback", web::post().to(callback))
            .route("/namespaces/{namespace}/nexus/callback", web::post().to(callback))
            .service(
                web::resource([
                    "/nexus/endpoints/{endpoint}/services/{service}/{operation}",
                    "/nexus/endpoints/{endpoint}/services/{service}/{operation}/{cancel:cancel}",
                    "/namespaces/{namespace}/task-queues/{task_queue}/nexus-services/{service}/\
                     {operation}",
                    "/namespaces/{namespace}/task-queues/{task_queue}/nexus-services/{service}/\
                     {operation}/{cancel:cancel}",
                ])
                .route(web::post().to(operation)),
            )
            .configure(|config| pages.iter().for_each(|pages| pages.add(config)))
            .default_service(web::to(api::serve))
            .wrap_fn(move |request, service| certificate::check(tls.as_ref(), request, service))
            .wrap_fn(move |request, service| sites.check(request, service))
            .wrap_fn(admission::check)
            .wrap_fn(shedding::close_connections)
            .wrap_fn(unread::keep)
            .wrap_fn(panics::respond_with_500)
    })?;
    let handle = server.handle();
    tokio::spawn(server);
    Ok(HttpListener { addr, handle, readiness })
}
