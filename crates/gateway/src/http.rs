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
mod extra;
mod faults;
mod hosts;
mod metadata;
mod nexus;
mod openapi;
mod pages;
pub(crate) mod request;
mod response;
mod shedding;
mod starting;
mod transcoder;
mod unread;

use std::{
    net::{SocketAddr, TcpListener},
    os::fd::AsFd,
    sync::Arc,
    time::Duration,
};

use actix_tls::accept::rustls_0_23::TlsStream;
use actix_web::{App, HttpServer, dev::ServerHandle, rt::net::TcpStream, web};
use everspan_access::CertificateSubject;
use everspan_listen::{HANDSHAKE_MAX, Permits};
use everspan_rpcs::{Certificate, PageBackend};

use crate::{Options, Services, pages::LocalServices};
use nexus::{callback::callback, operation::operation};
use pages::Readiness;
use request::BodyLimit;

pub(crate) use api::Api;
pub(crate) use extra::JsonMethod;
pub use starting::StartingPort;
pub use transcoder::Transcoder;

/// One of every four connections may be HTTP. The others are gRPC.
const HTTP_PART: usize = 1;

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
    others: LocalServices,
    json_methods: Vec<JsonMethod>,
) -> std::io::Result<HttpListener> {
    let addr = everspan_listen::own_address(&listeners)?;
    let readiness = Readiness::default();
    let (shown, client_tls) = (readiness.clone(), options.tls.clone());
    let api = web::Data::new(api);
    let frontend = web::Data::new(services.frontend.clone());
    let services = web::Data::new(services);
    let others = web::Data::<dyn PageBackend>::from(Arc::new(others) as Arc<dyn PageBackend>);
    let pages = options.pages.clone();
    let allowed_hosts: Vec<_> =
        options.allowed_hosts.iter().map(|host| host.to_ascii_lowercase()).collect();
    let limit = web::Data::new(BodyLimit(options.body_bytes_max));
    let places = Permits::of_open_files(HTTP_PART, 4).all();
    let places = (places / options.http_threads.max(1)).max(1);
    let mut server = HttpServer::new(move || {
        let (tls, allowed) = (client_tls.clone(), allowed_hosts.clone());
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
            .wrap_fn(move |request, service| hosts::check(&allowed, request, service))
            .wrap_fn(admission::check)
            .wrap_fn(shedding::close_connections)
            .wrap_fn(unread::keep)
    })
    .on_connect(|connection, extensions| {
        let secure = connection.downcast_ref::<TlsStream<TcpStream>>();
        let socket = secure.map(|stream| stream.get_ref().0);
        if let Some(socket) = socket.or_else(|| connection.downcast_ref::<TcpStream>()) {
            extensions.insert(admission::CountedConnection::new(socket.as_fd()));
        }
        let shown = secure.and_then(|stream| stream.get_ref().1.peer_certificates()?.first());
        if let Some(certificate) = shown {
            let certificate: Certificate = CertificateSubject::of(certificate);
            extensions.insert(certificate);
        }
    })
    .workers(options.http_threads)
    .max_connections(places)
    // With a lower limit, a few hundred clients without a handshake could lock out all others.
    .max_connection_rate(places)
    // Proxies open connections in advance and keep them.
    .client_request_timeout(options.http_idle_max)
    .keep_alive(options.http_idle_max)
    .tls_handshake_timeout(HANDSHAKE_MAX)
    .disable_signals();
    let tls = options.tls.as_ref().map(|tls| tls.http_config().map_err(std::io::Error::other));
    let tls = tls.transpose()?;
    for listener in listeners {
        server = match &tls {
            Some(tls) => server.listen_rustls_0_23(listener, tls.clone())?,
            None => server.listen(listener)?,
        };
    }
    let server = server.run();
    let handle = server.handle();
    tokio::spawn(server);
    Ok(HttpListener { addr, handle, readiness })
}
