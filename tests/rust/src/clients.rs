//! Valid messages of clients, which fuzzers damage.

use std::sync::Arc;

use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, RootCertStore,
    crypto::ring,
    pki_types::ServerName,
    version::{TLS12, TLS13},
};

/// Frame types of HTTP/2.
mod kind {
    pub(super) const DATA: u8 = 0;
    pub(super) const HEADERS: u8 = 1;
    pub(super) const PRIORITY: u8 = 2;
    pub(super) const RESET: u8 = 3;
    pub(super) const SETTINGS: u8 = 4;
    pub(super) const PING: u8 = 6;
    pub(super) const GOAWAY: u8 = 7;
    pub(super) const WINDOW: u8 = 8;
    pub(super) const CONTINUATION: u8 = 9;
}

/// Frame flags of HTTP/2.
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

const SYSTEM_INFO: &str = "/temporal.api.workflowservice.v1.WorkflowService/GetSystemInfo";
const START: &str = "/temporal.api.workflowservice.v1.WorkflowService/StartWorkflowExecution";
const WATCH: &str = "/grpc.health.v1.Health/Watch";
const STATUS: &str = "/everspan.admin.v1.Admin/GetCluster";

/// The first message of TLS clients, for several TLS versions.
#[must_use]
pub fn hellos() -> Vec<Vec<u8>> {
    let hello = |versions: &[&'static _]| {
        #[expect(deprecated, reason = "the server uses ring too")]
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_protocol_versions(versions)
            .ok()?
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let name = ServerName::try_from("localhost").ok()?;
        let mut hello = Vec::new();
        ClientConnection::new(Arc::new(config), name).ok()?.write_tls(&mut hello).ok()?;
        Some(hello)
    };
    [&[&TLS12][..], &[&TLS13], &[&TLS12, &TLS13]].into_iter().filter_map(hello).collect()
}

fn frame(kind: u8, flags: u8, stream: u8, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).unwrap_or_default().to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, stream], body].concat()
}

/// The HTTP/2 header of a gRPC call. All fields are literals.
fn header(path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    let own = [
        (":method", "POST"),
        (":scheme", "https"),
        (":path", path),
        ("te", "trailers"),
        ("content-type", "application/grpc"),
    ];
    // Short texts have a length of one byte.
    let text = |text: &str| [&[u8::try_from(text.len()).unwrap_or(0)], text.as_bytes()].concat();
    let field = |(name, value): &(&str, &str)| [vec![0], text(name), text(value)].concat();
    own.iter().chain(more).flat_map(field).collect()
}

fn call(stream: u8, path: &str, more: &[(&str, &str)], message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).unwrap_or_default().to_be_bytes();
    let body = [&[0], &length[..], message].concat();
    let header = frame(kind::HEADERS, END_HEADERS, stream, &header(path, more));
    [header, frame(kind::DATA, END_STREAM, stream, &body)].concat()
}

/// gRPC calls, as a client sends them after the preface.
#[must_use]
pub fn frames() -> Vec<Vec<u8>> {
    let settings = frame(kind::SETTINGS, 0, 0, &[]);
    let window = frame(kind::SETTINGS, 0, 0, &[0, 4, 0, 1, 0, 0, 0, 3, 0, 0, 0, 9]);
    let divided = header(SYSTEM_INFO, &[]);
    let (begun, rest) = divided.split_at(divided.len() / 2);
    let key = [("authorization", "Bearer esk_0000000000000000_00"), ("grpc-timeout", "5S")];
    let talks = [
        vec![call(1, SYSTEM_INFO, &[], &[]), call(3, WATCH, &[], &[])],
        vec![call(1, START, &key, b"\x0a\x07default"), call(3, STATUS, &key, &[])],
        vec![
            frame(kind::HEADERS, END_STREAM, 1, begun),
            frame(kind::CONTINUATION, END_HEADERS, 1, rest),
        ],
        vec![
            window,
            frame(kind::SETTINGS, 1, 0, &[]),
            frame(kind::WINDOW, 0, 0, &[0, 1, 0, 0]),
            frame(kind::PING, 0, 0, b"are you?"),
            call(1, WATCH, &[("grpc-encoding", "gzip")], &[]),
            frame(kind::PRIORITY, 0, 3, &[0, 0, 0, 1, 16]),
            call(3, SYSTEM_INFO, &[], &[]),
            frame(kind::RESET, 0, 3, &[0, 0, 0, 8]),
            frame(kind::GOAWAY, 0, 0, &[0; 8]),
        ],
    ];
    talks.into_iter().map(|talk| [settings.clone(), talk.concat()].concat()).collect()
}

/// HTTP/1 requests.
#[must_use]
pub fn requests() -> Vec<Vec<u8>> {
    let requests = [
        "GET /readyz HTTP/1.1\r\nhost: a\r\n\r\nGET /metrics HTTP/1.1\r\nhost: a\r\n\r\n",
        "POST /api/v1/namespaces/default/workflows/w HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\n{}",
        "POST /nexus/callback HTTP/1.1\r\nhost: a\r\nauthorization: Bearer a\r\n\
         transfer-encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
        "POST /nexus/endpoints/e/services/s/o?callback=a HTTP/1.1\r\nhost: a\r\n\
         expect: 100-continue\r\nconnection: close\r\ncontent-length: 1\r\n\r\n1",
        "GET /api/v1/namespaces?a=%41 HTTP/1.1\r\nhost: a\r\nconnection: upgrade, http2-settings\r\n\
         upgrade: h2c\r\nhttp2-settings: AAMAAABkAAQAAP__\r\n\r\n",
    ];
    requests.map(|request| request.as_bytes().to_vec()).into()
}
