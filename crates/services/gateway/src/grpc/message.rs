//! Reads and writes gRPC messages: one request, one response.
//!
//! Each call of the API has one message in either direction, so tonic's streams are not needed. SDKs recognise an
//! oversized message by the error text of Go's gRPC, and then do not retry.

use std::{
    convert::Infallible,
    error::Error,
    io::{Read, Write},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use ::http::{HeaderMap, HeaderValue, Response, header::CONTENT_TYPE};
use bytes::{Buf, Bytes, BytesMut};
use everspan_shard::TaskResponse;
use flate2::{Compression, bufread::MultiGzDecoder, write::GzEncoder};
use http_body::Frame;
use http_body_util::BodyExt;
use prost::Message;
use tonic::{Status, metadata::MetadataValue};

use crate::{
    errors,
    memory::{CallMemory, LARGE},
};

/// Length of a message's header: one byte for compression, four for the length.
const HEADER: usize = 5;
/// Largest response message, in bytes.
pub(crate) const SENT_MAX: usize = 128 << 20;
/// Smallest response that is compressed, in bytes. That covers pages of long histories. Most tasks are smaller, and on a
/// local network, compressing them takes longer than sending the bytes that it saves.
const COMPRESSED_MIN: usize = 64 << 10;
/// How many times a compressed request is expected to grow. One that grows more waits for memory a second time.
const GZIP_RATIO: usize = 4;
/// Longest wait for the rest of a refused request.
const DISCARD_MAX: Duration = Duration::from_secs(5);

const ENCODING: &str = "grpc-encoding";
const ACCEPTED: &str = "grpc-accept-encoding";
const GZIP: &str = "gzip";

/// The body of a request.
pub(crate) trait RequestBody:
    http_body::Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>> + Unpin
{
}

impl<B> RequestBody for B where
    B: http_body::Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>> + Unpin
{
}

/// Reads a request to its end and returns its message, decompressed. `limit` applies to both forms, in bytes.
///
/// # Errors
/// If the message is oversized, damaged or incomplete, or compressed with anything but gzip.
pub(crate) async fn read(
    headers: &HeaderMap,
    mut body: impl RequestBody,
    limit: usize,
    memory: &CallMemory,
) -> Result<Bytes, Status> {
    let is_gzip = match headers.get(ENCODING).map(HeaderValue::as_bytes) {
        None | Some(b"identity") => false,
        Some(b"gzip") => true,
        Some(other) => return Err(unknown_encoding(other)),
    };
    let missing = || Status::internal("Missing request message.");
    let mut framed = next_data(&mut body).await?.ok_or_else(missing)?;
    if length(&framed, limit)?
        .is_none_or(|length| length >= LARGE || framed.len() < HEADER + length)
    {
        framed = Box::pin(read_rest(framed, &mut body, limit, memory)).await?;
    }
    // A client that is still sending would take an early answer for a refusal.
    let has_more = !body.is_end_stream() && next_data(&mut body).await?.is_some();
    if has_more || length(&framed, limit)? != Some(framed.len() - HEADER) {
        return Err(Status::internal("this method accepts exactly one request message"));
    }
    let message = framed.split_off(HEADER);
    match (framed[0], is_gzip) {
        (0, _) => Ok(message),
        (1, true) => {
            let expected = inflated_length(&message).min(limit);
            if expected >= LARGE && (message.len() < LARGE || expected > GZIP_RATIO * message.len())
            {
                Box::pin(reserve(memory, expected)).await?;
            }
            let message = inflate(&message, expected, limit)?;
            if message.len() >= LARGE {
                memory.record_request(message.len());
            }
            Ok(message)
        }
        (1, false) => Err(Status::internal(
            "protocol error: received message with compressed-flag but no grpc-encoding was specified",
        )),
        (flag, _) => Err(Status::internal(format!(
            "protocol error: received message with invalid compression flag: {flag} (valid flags are 0 and 1)"
        ))),
    }
}

/// Reads the rest of a message. A large one first waits for its memory, unread.
async fn read_rest(
    first: Bytes,
    body: &mut impl RequestBody,
    limit: usize,
    memory: &CallMemory,
) -> Result<Bytes, Status> {
    let half = || Status::internal("Unexpected EOF decoding stream.");
    // A copy, because the first bytes share the buffer of their connection.
    let mut parts = BytesMut::from(&first[..]);
    drop(first);
    let length = loop {
        match length(&parts, limit)? {
            Some(length) => break length,
            None => parts.extend_from_slice(&next_data(body).await?.ok_or_else(half)?),
        }
    };
    if length >= LARGE {
        let expected = if parts[0] == 0 { length } else { limit.min(length * GZIP_RATIO) };
        if let Err(refusal) = reserve(memory, expected).await {
            drop(parts);
            discard(body).await;
            return Err(refusal);
        }
    }
    let rest = async {
        parts.reserve((HEADER + length).saturating_sub(parts.len()));
        while parts.len() < HEADER + length {
            parts.extend_from_slice(&next_data(body).await?.ok_or_else(half)?);
        }
        Ok(parts.freeze())
    };
    if length < LARGE {
        return rest.await;
    }
    memory.receive(length, rest).await.map_err(|error| errors::status(&error))?
}

/// Reads the rest of a refused request. The HTTP/2 library counts data for a closed stream as the client's error, and
/// ends a connection with all its calls after a thousand of those.
pub(crate) async fn discard(body: &mut impl RequestBody) {
    let all = async { while let Ok(Some(_)) = next_data(body).await {} };
    let _ = tokio::time::timeout(DISCARD_MAX, all).await;
}

async fn reserve(memory: &CallMemory, length: usize) -> Result<(), Status> {
    memory.reserve_request(length).await.map_err(|error| errors::status(&error))
}

fn unknown_encoding(encoding: &[u8]) -> Status {
    let encoding = String::from_utf8_lossy(encoding);
    let text = format!("Content is compressed with `{encoding}` which isn't supported");
    let mut status = Status::unimplemented(text);
    status.metadata_mut().insert(ACCEPTED, MetadataValue::from_static("gzip,identity"));
    status
}

/// Reads the next bytes of a body. `None` at its end.
async fn next_data(body: &mut impl RequestBody) -> Result<Option<Bytes>, Status> {
    while let Some(frame) = body.frame().await {
        match frame.map_err(|e| Status::from_error(e.into()))?.into_data() {
            Ok(data) if !data.is_empty() => return Ok(Some(data)),
            // Trailers, which the API does not use, or an empty frame that ends the stream.
            _ => {}
        }
    }
    Ok(None)
}

/// The length of a message, or `None` while its header is incomplete.
fn length(framed: &[u8], limit: usize) -> Result<Option<usize>, Status> {
    let Some(([_, length @ ..], _)) = framed.split_first_chunk::<HEADER>() else { return Ok(None) };
    let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
    if length > limit {
        let text = format!("grpc: received message larger than max ({length} vs. {limit})");
        return Err(Status::resource_exhausted(text));
    }
    Ok(Some(length))
}

/// The length that a gzip stream claims to have when it is decompressed.
fn inflated_length(compressed: &[u8]) -> usize {
    compressed.last_chunk().map_or(0, |length| u32::from_le_bytes(*length) as usize)
}

fn inflate(compressed: &[u8], expected: usize, limit: usize) -> Result<Bytes, Status> {
    let mut message = Vec::with_capacity(expected);
    // Read one byte beyond the limit, to tell a message at the limit from a larger one.
    let most = u64::try_from(limit).unwrap_or(u64::MAX).saturating_add(1);
    MultiGzDecoder::new(compressed).take(most).read_to_end(&mut message).map_err(|e| {
        Status::internal(format!("grpc: failed to decompress the received message: {e}"))
    })?;
    if message.len() > limit {
        return Err(Status::resource_exhausted(format!(
            "grpc: received message after decompression larger than max {limit}"
        )));
    }
    Ok(message.into())
}

/// An encoded message behind its gRPC header, so that sending it takes no copy.
#[derive(Clone, Debug)]
pub(crate) struct FramedMessage(Bytes);

impl FramedMessage {
    pub(crate) fn encode(message: &impl Message) -> Self {
        let length = message.encoded_len();
        let mut framed = Vec::with_capacity(HEADER + length);
        framed.extend(header(0, length));
        // A vector has room for any message.
        let _ = message.encode(&mut framed);
        Self(framed.into())
    }

    /// Puts the header before an encoded message.
    pub(crate) fn frame(message: &[u8]) -> Self {
        Self([&header(0, message.len()), message].concat().into())
    }

    /// The message without its header.
    pub(crate) fn as_message(&self) -> &[u8] {
        &self.0[HEADER..]
    }

    /// The message without its header.
    pub(crate) fn into_message(self) -> Bytes {
        let mut message = self.0;
        message.advance(HEADER);
        message
    }

    /// Changes bytes of the message, if `change` returns true.
    pub(crate) fn edit(self, change: impl FnOnce(&mut [u8]) -> bool) -> Self {
        let mut framed = self.0.to_vec();
        if change(&mut framed[HEADER..]) { Self(framed.into()) } else { self }
    }
}

/// Builds the response to a call. Compresses a large message if the client [wants that](wants_gzip).
///
/// # Errors
/// If the message exceeds [`SENT_MAX`].
pub(crate) fn respond(
    message: FramedMessage,
    wants_gzip: bool,
    memory: &CallMemory,
) -> Result<Response<MessageBody>, Status> {
    let length = message.as_message().len();
    if length > SENT_MAX {
        return Err(Status::out_of_range(format!(
            "Error, encoded message length too large: found {length} bytes, the limit is: {SENT_MAX} bytes"
        )));
    }
    let is_gzip = wants_gzip && length >= COMPRESSED_MIN;
    let framed = if is_gzip { compress(message.as_message())? } else { message.0 };
    let framed = memory.count_response(framed);
    let mut response =
        Response::new(MessageBody { framed: Some(framed), has_trailers: true, tasks: None });
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    if is_gzip {
        headers.insert(ENCODING, HeaderValue::from_static(GZIP));
    }
    Ok(response)
}

/// True if the client compresses a call with these headers, and accepts a compressed answer.
///
/// Accepting alone is not enough, as in the Temporal server. Most gRPC libraries say that unasked, and the one for C
/// and Python can skip decompression when the trailers follow the message closely (grpc/grpc#42823).
pub(crate) fn wants_gzip(call: &HeaderMap) -> bool {
    let accepted = call.get_all(ACCEPTED).into_iter().map(HeaderValue::as_bytes);
    call.get(ENCODING).is_some_and(|encoding| encoding == GZIP)
        && accepted
            .flat_map(|value| value.split(|byte| *byte == b','))
            .any(|encoding| encoding.trim_ascii() == GZIP.as_bytes())
}

fn header(flag: u8, length: usize) -> [u8; HEADER] {
    // `SENT_MAX` is far below 4 GiB.
    let [a, b, c, d] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    [flag, a, b, c, d]
}

fn compress(message: &[u8]) -> Result<Bytes, Status> {
    let failed = |e| Status::internal(format!("cannot compress the response: {e}"));
    let mut encoder = GzEncoder::new(vec![0; HEADER], Compression::fast());
    encoder.write_all(message).map_err(failed)?;
    let mut framed = encoder.finish().map_err(failed)?;
    let length = framed.len() - HEADER;
    framed[..HEADER].copy_from_slice(&header(1, length));
    framed.shrink_to_fit();
    Ok(framed.into())
}

/// The body of a response: one message, and trailers with status OK. By default it is empty, because a failed call
/// has its status in the headers.
#[derive(Debug, Default)]
pub(crate) struct MessageBody {
    framed: Option<Bytes>,
    has_trailers: bool,
    tasks: Option<Arc<TaskResponse>>,
}

impl MessageBody {
    /// Makes the body record whether its tasks are sent.
    pub(super) fn with_tasks(self, tasks: Option<Arc<TaskResponse>>) -> Self {
        Self { tasks, ..self }
    }
}

impl http_body::Body for MessageBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(framed) = self.framed.take() {
            return Poll::Ready(Some(Ok(Frame::data(framed))));
        }
        if !std::mem::take(&mut self.has_trailers) {
            return Poll::Ready(None);
        }
        // No client accepts a message without the status that follows it.
        if let Some(tasks) = self.tasks.take() {
            tasks.record_sent();
        }
        let mut trailers = HeaderMap::with_capacity(1);
        trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.framed.is_none() && !self.has_trailers
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use http_body_util::{Full, StreamBody};
    use tonic::Code;

    use super::*;

    const LIMIT: usize = 1000;

    fn plain(message: &[u8]) -> Vec<u8> {
        [&header(0, message.len()), message].concat()
    }

    fn gzip(message: &[u8]) -> Vec<u8> {
        compress(message).unwrap().to_vec()
    }

    fn headers(name: &'static str, value: &'static str) -> HeaderMap {
        [(name.try_into().unwrap(), HeaderValue::from_static(value))].into_iter().collect()
    }

    /// Reads a body that arrives in these pieces.
    fn read_pieces(encoding: &'static str, pieces: &[&[u8]]) -> Result<Bytes, Status> {
        let frames: Vec<Result<_, Status>> =
            pieces.iter().map(|p| Ok(Frame::data(Bytes::copy_from_slice(p)))).collect();
        let body = StreamBody::new(futures::stream::iter(frames));
        let memory = CallMemory::without_connection();
        read(&headers(ENCODING, encoding), body, LIMIT, &memory).now_or_never().unwrap()
    }

    #[test]
    fn plain_and_gzip_messages_are_reassembled_from_any_chunks() {
        let long = vec![7; LIMIT];
        for (framed, message) in [(plain(b"short"), &b"short"[..]), (gzip(&long), &long)] {
            assert_eq!(read_pieces("gzip", &[&framed]).unwrap(), message);
            let bytes: Vec<&[u8]> = framed.chunks(1).collect();
            assert_eq!(read_pieces("gzip", &bytes).unwrap(), message);
        }
        assert_eq!(read_pieces("identity", &[&plain(b"")]).unwrap(), Bytes::new());
    }

    #[test]
    fn oversized_grpc_messages_are_refused() {
        let refused = |encoding, framed: &[u8]| {
            let error = read_pieces(encoding, &[framed]).unwrap_err();
            assert_eq!(error.code(), Code::ResourceExhausted);
            error.message().to_owned()
        };
        let text = "grpc: received message larger than max (1001 vs. 1000)";
        assert_eq!(refused("identity", &plain(&[7; LIMIT + 1])[..HEADER]), text);
        for size in [LIMIT + 1, 100_000] {
            let text = "grpc: received message after decompression larger than max 1000";
            assert_eq!(refused("gzip", &gzip(&vec![7; size])), text);
        }
    }

    #[test]
    fn malformed_grpc_messages_are_refused() {
        let mut damaged = gzip(&[7; 100]);
        let cut = damaged.len() - 9;
        damaged.truncate(cut);
        damaged[..HEADER].copy_from_slice(&header(1, cut - HEADER));
        let whole = plain(b"whole");
        let two = [&whole[..], &whole].concat();
        let cases: [(&str, &[&[u8]], Code, &str); 8] = [
            ("gzip", &[&damaged], Code::Internal, "grpc: failed to decompress"),
            ("identity", &[], Code::Internal, "Missing request message."),
            ("identity", &[&whole[..7]], Code::Internal, "Unexpected EOF"),
            (
                "identity",
                &[&two],
                Code::Internal,
                "this method accepts exactly one request message",
            ),
            (
                "identity",
                &[&whole, &whole],
                Code::Internal,
                "this method accepts exactly one request message",
            ),
            (
                "identity",
                &[&gzip(b"x")],
                Code::Internal,
                "protocol error: received message with com",
            ),
            (
                "gzip",
                &[&[2, 0, 0, 0, 0]],
                Code::Internal,
                "protocol error: received message with inv",
            ),
            ("zstd", &[&whole], Code::Unimplemented, "Content is compressed with `zstd`"),
        ];
        for (encoding, pieces, code, text) in cases {
            let error = read_pieces(encoding, pieces).unwrap_err();
            assert_eq!(error.code(), code, "{error}");
            assert!(error.message().starts_with(text), "{error}");
        }
    }

    #[tokio::test]
    async fn large_answers_are_compressed_for_clients_that_compress() {
        let long = vec![7; COMPRESSED_MIN];
        let cases = [
            (Some(GZIP), "identity,deflate, gzip", &long[..], Some(GZIP)),
            (None, "identity,deflate, gzip", &long, None),
            (Some("identity"), GZIP, &long, None),
            (Some(GZIP), "identity", &long, None),
            (Some(GZIP), GZIP, &long[1..], None),
        ];
        for (sent, accepted, message, encoding) in cases {
            let mut call = headers(ACCEPTED, accepted);
            call.extend(sent.map(|sent| headers(ENCODING, sent)).unwrap_or_default());
            let message_sent = FramedMessage(plain(message).into());
            let memory = CallMemory::without_connection();
            let response = respond(message_sent, wants_gzip(&call), &memory).unwrap();
            let found = response.headers().get(ENCODING).map(|value| value.to_str().unwrap());
            assert_eq!(found, encoding);
            let body = response.into_body().collect().now_or_never().unwrap().unwrap();
            assert_eq!(body.trailers().unwrap()[Status::GRPC_STATUS], "0");
            let framed = body.to_bytes();
            let answer = headers(ENCODING, encoding.unwrap_or("identity"));
            let read = read(&answer, Full::new(framed), COMPRESSED_MIN, &memory).await;
            assert_eq!(read.unwrap(), message);
        }
    }
}
