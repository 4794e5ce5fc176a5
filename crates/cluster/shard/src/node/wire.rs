//! Encodes the requests that nodes send each other about shards, and their responses.
//!
//! The sender chooses the encoding by the cluster's protocol. The receiver responds in the encoding of the request.

pub(crate) mod forms;
pub(crate) mod legacy;
pub(crate) mod node_requests;

use std::{borrow::Cow, sync::Arc};

use bytes::Bytes;
use everspan_types::{
    Error, Principal, Result, ShardId, Time, decode, encode,
    wire::{self, PROTOCOL, Tagged},
};
use serde::{Deserialize, Serialize};

use self::{forms::SentCall, legacy::LegacyResponse, node_requests::NodeRequest};
use crate::{
    call::{Request, attempt::CallAttempt, options::CallOptions},
    replica::message::{ShardRequest, ShardResponse},
};

/// The version byte that begins a request in the current encoding, and distinguishes it from those of [`legacy`].
const VERSION: u8 = 3;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SentRequest<'a> {
    Call(SentCall, Option<CallAttempt>, Option<Arc<Principal>>, Option<Tagged<Box<CallOptions>>>),
    Shard(ShardId, Cow<'a, ShardRequest>),
    Node(NodeRequest),
}

impl<'a> SentRequest<'a> {
    pub(crate) fn new(shard: ShardId, request: &'a ShardRequest, now: Time) -> Self {
        let ShardRequest::Call(call) = request else {
            return Self::Shard(shard, Cow::Borrowed(request));
        };
        Self::Call(
            SentCall::new(shard, call, now),
            call.attempt,
            call.principal.clone(),
            call.options.clone().map(Tagged),
        )
    }
}

/// A request from another node.
#[derive(Debug)]
pub(crate) enum ReceivedRequest {
    Shard(ShardId, ShardRequest),
    Node(NodeRequest),
}

/// How the response to a request is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResponseEncoding(Option<LegacyResponse>);

impl ResponseEncoding {
    /// Encodes a shard's response.
    #[must_use]
    pub fn encode(self, answer: Result<ShardResponse>) -> Bytes {
        match (self.0, answer) {
            (Some(legacy), answer) => legacy.encode(answer),
            (None, Ok(answer)) => answer.encode(),
            (None, Err(error)) => wire::to_bytes(&Err::<(), _>(error)),
        }
    }

    /// Decodes the response to a request.
    ///
    /// # Errors
    /// The shard's error, or `INTERNAL` if the bytes are invalid.
    pub fn decode(self, request: &ShardRequest, raw: &[u8]) -> Result<ShardResponse> {
        self.0.map_or_else(|| request.decode_response(raw), |legacy| legacy.decode(request, raw))
    }
}

pub(crate) fn encode_for_shard(
    shard: ShardId,
    request: &ShardRequest,
    now: Time,
    protocol: u8,
) -> Result<(Bytes, ResponseEncoding)> {
    Ok(match legacy::for_shard(shard, request, now, protocol)? {
        Some(old) => (wire::to_bytes(&old), ResponseEncoding(Some(LegacyResponse::to(&old)))),
        None => {
            (encode(VERSION, &SentRequest::new(shard, request, now)).into(), ResponseEncoding(None))
        }
    })
}

pub(crate) fn encode_for_node(request: NodeRequest, protocol: u8) -> Bytes {
    match legacy::for_node(&request, protocol) {
        Some(old) => wire::to_bytes(&old),
        None => encode(VERSION, &SentRequest::Node(request)).into(),
    }
}

/// Decodes a request from another node. The outer error is for invalid bytes. The inner one is sent back as the
/// response, such as for an RPC that this release lacks.
pub(crate) fn decode_request(
    raw: &[u8],
    now: Time,
) -> Result<(Result<ReceivedRequest>, ResponseEncoding), everspan_types::EnvelopeError> {
    if raw.first() != Some(&VERSION) {
        let old = wire::from_bytes(raw)?;
        let encoding = ResponseEncoding(Some(LegacyResponse::to(&old)));
        return Ok((legacy::upgrade(old, now), encoding));
    }
    let request = match decode(VERSION, raw)? {
        SentRequest::Call(sent, attempt, principal, options) => {
            let (shard, options) = (sent.shard, options.map(|tagged| tagged.0));
            let call =
                sent.request(now).map(|call| Request { attempt, principal, options, ..call });
            call.map(|call| ReceivedRequest::Shard(shard, ShardRequest::Call(call)))
        }
        SentRequest::Shard(shard, request) => {
            Ok(ReceivedRequest::Shard(shard, request.into_owned()))
        }
        SentRequest::Node(request) => Ok(ReceivedRequest::Node(request)),
    };
    Ok((request, ResponseEncoding(None)))
}

/// For the simulator: a request as a node of this protocol receives it, and the encoding of its response.
///
/// # Errors
/// If that protocol lacks the request.
pub fn transmit_request(
    shard: ShardId,
    request: &ShardRequest,
    protocol: u8,
) -> Result<(ShardId, ShardRequest, ResponseEncoding)> {
    let (raw, _) = encode_for_shard(shard, request, Time::ZERO, protocol)?;
    match decode_request(&raw, Time::ZERO) {
        Ok((Ok(ReceivedRequest::Shard(shard, request)), encoding)) => {
            Ok((shard, request, encoding))
        }
        other => Err(Error::internal(format!("the request arrives as {other:?}"))),
    }
}

/// For the simulator: the encoded size of a call or a task start between nodes. None for other requests.
#[must_use]
pub fn request_len(shard: ShardId, request: &ShardRequest) -> Option<usize> {
    let is_counted = matches!(request, ShardRequest::Call(_) | ShardRequest::Start { .. });
    Some(is_counted.then(|| encode_for_shard(shard, request, Time::ZERO, PROTOCOL))?.ok()?.0.len())
}

/// For the simulator: the encoded size of the response to a call or a task start. None for other responses.
#[must_use]
pub fn response_len(answer: &ShardResponse) -> Option<usize> {
    matches!(answer, ShardResponse::Reply(_) | ShardResponse::Started(_))
        .then(|| answer.encode().len())
}
