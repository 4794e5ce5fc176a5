//! Assembles the HTTP server from the library's parts. Its `HttpServer` shows a connection only after the TLS
//! handshake, and cannot end one.

use std::{io, net::TcpListener, time::Duration};

use actix_http::{HttpService, TlsAcceptorConfig};
use actix_service::{IntoServiceFactory, ServiceFactoryExt, apply_fn_factory, map_config};
use actix_tls::accept::{max_concurrent_tls_connect, rustls_0_23::TlsStream};
use actix_web::{
    App, Error,
    dev::{
        AppConfig, Extensions, Server, Service, ServiceFactory, ServiceRequest, ServiceResponse,
    },
    rt::net::TcpStream,
};
use everspan_access::CertificateSubject;
use everspan_listen::{HANDSHAKE_MAX, Permits};
use everspan_rpcs::Certificate;

use super::{connection, unread::BodyWithRequest};
use crate::Options;

/// One of every four connections may be HTTP. The others are gRPC.
const HTTP_PART: usize = 1;
/// Time for a client to take the last response of a connection.
const DISCONNECT_MAX: Duration = Duration::from_secs(1);

/// A server for these sockets. `app` runs once for each socket and thread.
pub(super) fn build<T>(
    options: &Options,
    listeners: Vec<TcpListener>,
    app: impl Fn() -> App<T> + Clone + Send + 'static,
) -> io::Result<Server>
where
    T: ServiceFactory<
            ServiceRequest,
            Config = (),
            Response = ServiceResponse<BodyWithRequest>,
            Error = Error,
            InitError = (),
        > + 'static,
{
    let permits = Permits::of_open_files(HTTP_PART, 4).all();
    let permits = (permits / options.http_threads.max(1)).max(1);
    // With a lower limit, a few hundred clients without a handshake could lock out all others.
    max_concurrent_tls_connect(permits);
    let mut server = Server::build()
        .workers(options.http_threads)
        .max_concurrent_connections(permits)
        .disable_signals();
    let tls = options.tls.as_ref().map(|tls| tls.http_config().map_err(io::Error::other));
    let tls = tls.transpose()?;
    let (idle_max, is_secure) = (options.http_idle_max, tls.is_some());
    for listener in listeners {
        let (addr, app) = (listener.local_addr()?, app.clone());
        let stopping = server.graceful_shutdown_signal();
        // A macro, since the service's type depends on that of the stream.
        macro_rules! service {
            ($on_connect:expr) => {{
                let stopping = stopping.clone();
                let app = app().into_factory().map_err(|error| error.error_response());
                // This tells the web UI whether its cookies need TLS.
                let config = move |()| AppConfig::new(addr).with_secure(is_secure);
                HttpService::build()
                    .graceful_shutdown_signal(move || {
                        let stopping = stopping.clone();
                        async move { stopping.notified().await }
                    })
                    // Proxies open connections in advance and keep them.
                    .client_request_timeout(idle_max)
                    .keep_alive(idle_max)
                    .client_disconnect_timeout(DISCONNECT_MAX)
                    .on_connect_ext($on_connect)
                    .finish(map_config(app, config))
            }};
        }
        server = match tls.clone() {
            Some(tls) => server.listen("https", listener, move || {
                let limits = TlsAcceptorConfig::default().handshake_timeout(HANDSHAKE_MAX);
                with_connection_tracking(
                    service!(on_secure_connect).rustls_0_23_with_config(tls.clone(), limits),
                )
            })?,
            None => server.listen("http", listener, move || {
                with_connection_tracking(service!(on_connect).tcp())
            })?,
        };
    }
    Ok(server.run())
}

fn with_connection_tracking<F>(factory: F) -> impl ServiceFactory<TcpStream, Config = ()>
where
    F: ServiceFactory<TcpStream, Config = (), Response = ()>,
{
    apply_fn_factory(factory, |socket: TcpStream, service: &F::Service| {
        connection::serve(Box::pin(service.call(socket)))
    })
}

fn on_connect(_: &TcpStream, extensions: &mut Extensions) {
    if let Some(connection) = connection::current() {
        extensions.insert(connection);
    }
}

fn on_secure_connect(stream: &TlsStream<TcpStream>, extensions: &mut Extensions) {
    let (socket, session) = stream.get_ref();
    on_connect(socket, extensions);
    if let Some(shown) = session.peer_certificates().and_then(<[_]>::first) {
        let certificate: Certificate = CertificateSubject::of(shown);
        extensions.insert(certificate);
    }
}
