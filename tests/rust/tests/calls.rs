//! gRPC calls to a node as HTTP/2 requests, for what clients' libraries hide or never send.

#![allow(clippy::unwrap_used)]

use std::{convert::Infallible, net::SocketAddr, sync::LazyLock, time::Duration};

use bytes::Bytes;
use everspan_config::Config;
use everspan_node::DataDir;
use everspan_proto::{
    google::rpc,
    workflowservice::{
        DescribeNamespaceRequest, DescribeNamespaceResponse, RegisterNamespaceRequest,
        workflow_service_client::WorkflowServiceClient,
    },
};
use everspan_tests::node::start_node;
use futures::{Stream, StreamExt, stream};
use http::{HeaderMap, Request, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::{net::TcpStream, time::timeout};
use tonic::{Code, codec::CompressionEncoding};

const DESCRIBE: &str = "/temporal.api.workflowservice.v1.WorkflowService/DescribeNamespace";
const HEALTH: &str = "/grpc.health.v1.Health/Check";
const GRPC: (&str, &str) = ("content-type", "application/grpc");
/// Longer than any call takes.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

static NODE: LazyLock<SocketAddr> = LazyLock::new(|| {
    let settings = ["GRPC_ADDRESS", "HTTP_ADDRESS"]
        .map(|name| (format!("EVERSPAN_{name}"), "127.0.0.1:0".to_owned()));
    let config = Config::load(None, settings).unwrap();
    start_node(config, DataDir::ephemeral(Some(1)).unwrap()).unwrap().0
});

struct Answer {
    http: StatusCode,
    headers: HeaderMap,
    body: Bytes,
    trailers: Option<HeaderMap>,
}

impl Answer {
    /// The call's status, which is in the headers if there is no message.
    fn code(&self) -> Code {
        let at = self.trailers.as_ref().unwrap_or(&self.headers);
        Code::from_bytes(at["grpc-status"].as_bytes())
    }

    fn text(&self) -> &str {
        self.headers["grpc-message"].to_str().unwrap()
    }
}

/// Sends a request whose body arrives in these parts.
async fn send(
    path: &str,
    headers: &[(&str, &str)],
    parts: impl Stream<Item = Bytes> + Send + Unpin + 'static,
) -> Answer {
    let stream = TokioIo::new(TcpStream::connect(*NODE).await.unwrap());
    let connected = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await;
    let (mut calls, connection) = connected.unwrap();
    tokio::spawn(connection);
    let mut request = Request::post(format!("http://{}{path}", *NODE));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let body = StreamBody::new(parts.map(|part| Ok::<_, Infallible>(Frame::data(part))));
    let answer = calls.send_request(request.body(body).unwrap());
    let (head, body) = timeout(CALL_TIMEOUT, answer).await.unwrap().unwrap().into_parts();
    let body = timeout(CALL_TIMEOUT, body.collect()).await.unwrap().unwrap();
    let trailers = body.trailers().cloned();
    Answer { http: head.status, headers: head.headers, body: body.to_bytes(), trailers }
}

fn grpc_frame(message: &impl Message) -> Bytes {
    let raw = message.encode_to_vec();
    let length = u32::try_from(raw.len()).unwrap().to_be_bytes();
    [&[0], &length[..], &raw].concat().into()
}

fn describe(namespace: &str) -> Bytes {
    grpc_frame(&DescribeNamespaceRequest { namespace: namespace.into(), ..Default::default() })
}

#[tokio::test]
async fn long_messages_are_compressed_both_ways() {
    let client = WorkflowServiceClient::connect(format!("http://{}", *NODE)).await.unwrap();
    let mut client = client
        .send_compressed(CompressionEncoding::Gzip)
        .accept_compressed(CompressionEncoding::Gzip);
    let description = "long ".repeat(14_000);
    let request = RegisterNamespaceRequest {
        namespace: "long".into(),
        description: description.clone(),
        workflow_execution_retention_period: Some(prost_types::Duration {
            seconds: 86_400,
            nanos: 0,
        }),
        ..Default::default()
    };
    client.register_namespace(request).await.unwrap();
    let request = DescribeNamespaceRequest { namespace: "long".into(), ..Default::default() };
    let known = client.describe_namespace(request).await.unwrap().into_inner();
    assert_eq!(known.namespace_info.unwrap().description, description);

    let accepts = ("grpc-accept-encoding", "identity, gzip");
    let compresses = [GRPC, accepts, ("grpc-encoding", "gzip")];
    let small = send(DESCRIBE, &compresses, stream::iter([describe("long")])).await;
    assert_eq!(
        (small.code(), &small.headers["grpc-encoding"]),
        (Code::Ok, &"gzip".parse().unwrap())
    );
    assert!(small.body.len() < 1_000 && small.body[0] == 1);
    let plain = send(DESCRIBE, &[GRPC, accepts], stream::iter([describe("long")])).await;
    assert!(!plain.headers.contains_key("grpc-encoding"));
    let known = DescribeNamespaceResponse::decode(&plain.body[5..]).unwrap();
    assert_eq!(known.namespace_info.unwrap().description, description);
}

#[tokio::test]
async fn grpc_error_carries_status_details_in_headers() {
    let answer = send(DESCRIBE, &[GRPC], stream::iter([describe("nobody's")])).await;
    assert_eq!((answer.http, answer.code()), (StatusCode::OK, Code::NotFound));
    assert!(answer.body.is_empty() && answer.trailers.is_none(), "one frame has it all");
    let status = tonic::Status::from_header_map(&answer.headers).unwrap();
    let details = rpc::Status::decode(status.details()).unwrap().details;
    assert!(details[0].type_url.ends_with("NamespaceNotFoundFailure"));
}

#[tokio::test]
async fn deadline_expires_while_request_body_is_incomplete() {
    let deadline = [GRPC, ("grpc-timeout", "50m")];
    for path in [DESCRIBE, HEALTH] {
        let begun = stream::iter([describe("late").slice(..4)]).chain(stream::pending());
        let answer = send(path, &deadline, begun).await;
        assert_eq!(answer.code(), Code::DeadlineExceeded, "{path}");
    }
}

#[tokio::test]
async fn non_grpc_content_type_is_rejected_with_415() {
    for path in [DESCRIBE, HEALTH, "/"] {
        for kind in ["application/json", "application/grpc-web"] {
            let request = stream::iter([Bytes::from_static(b"{}")]);
            let answer = send(path, &[("content-type", kind)], request).await;
            assert_eq!(answer.http, StatusCode::UNSUPPORTED_MEDIA_TYPE);
            assert_eq!(answer.code(), Code::InvalidArgument);
            assert!(answer.text().ends_with(kind), "{}", answer.text());
        }
    }
    for kind in ["application/grpc+proto", "application/grpc;charset=utf-8"] {
        let answer = send(HEALTH, &[("content-type", kind)], stream::iter([grpc_frame(&())])).await;
        assert_eq!(answer.code(), Code::Ok);
    }
}

#[tokio::test]
async fn malformed_grpc_request_bodies_are_rejected() {
    let whole = describe("default");
    let cases = [
        (vec![], "Missing request message"),
        (vec![whole.slice(..7)], "Unexpected EOF"),
        (vec![whole.clone(), whole.clone()], "this method accepts exactly one request message"),
        (vec![Bytes::from_static(&[0, 0, 0, 0, 1, 0xff])], "failed to decode"),
    ];
    for (parts, text) in cases {
        let answer = send(DESCRIBE, &[GRPC], stream::iter(parts)).await;
        assert_eq!(answer.code(), Code::Internal);
        assert!(answer.text().contains(&text.replace(' ', "%20")), "{}", answer.text());
    }
}
