//! Encodes the requests that nodes send each other about shards, and their responses.

pub(crate) mod forms;
pub(crate) mod node_requests;

use std::{borrow::Cow, sync::Arc};

use bytes::Bytes;
use everspan_types::{
    Error, Principal, Result, ShardId, Time, decode, encode,
    wire::{self, Tagged},
};
use serde::{Deserialize, Serialize};

use self::{forms::SentCall, node_requests::NodeRequest};
use crate::{
    call::{Request, attempt::CallAttempt, options::CallOptions},
    replica::message::{ShardRequest, ShardResponse},
};

/// The version byte that begins a request.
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

pub(crate) fn encode_for_shard(shard: ShardId, request: &ShardRequest, now: Time) -> Bytes {
    encode(VERSION, &SentRequest::new(shard, request, now)).into()
}

pub(crate) fn encode_for_node(request: NodeRequest) -> Bytes {
    encode(VERSION, &SentRequest::Node(request)).into()
}

pub(crate) fn encode_response(answer: Result<ShardResponse>) -> Bytes {
    answer.map_or_else(|error| wire::to_bytes(&Err::<(), _>(error)), |answer| answer.encode())
}

/// Decodes a request from another node. The outer error is for invalid bytes. The inner one is sent back as the
/// response, such as for an RPC that this release lacks.
pub(crate) fn decode_request(
    raw: &[u8],
    now: Time,
) -> Result<Result<ReceivedRequest>, everspan_types::EnvelopeError> {
    Ok(match decode(VERSION, raw)? {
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
    })
}

/// For the simulator: a request as another node receives it.
///
/// # Errors
/// If it cannot be decoded.
pub fn transmit_request(shard: ShardId, request: &ShardRequest) -> Result<(ShardId, ShardRequest)> {
    match decode_request(&encode_for_shard(shard, request, Time::ZERO), Time::ZERO) {
        Ok(Ok(ReceivedRequest::Shard(shard, request))) => Ok((shard, request)),
        other => Err(Error::internal(format!("the request arrives as {other:?}"))),
    }
}

/// For the simulator: the response to a request as another node receives it.
///
/// # Errors
/// The shard's error, or `INTERNAL` if the response cannot be decoded.
pub fn transmit_response(
    request: &ShardRequest,
    answer: Result<ShardResponse>,
) -> Result<ShardResponse> {
    request.decode_response(&encode_response(answer))
}

/// For the simulator: the encoded size of a call or a task start between nodes. None for other requests.
#[must_use]
pub fn request_len(shard: ShardId, request: &ShardRequest) -> Option<usize> {
    let is_counted = matches!(request, ShardRequest::Call(_) | ShardRequest::Start { .. });
    is_counted.then(|| encode_for_shard(shard, request, Time::ZERO).len())
}

/// For the simulator: the encoded size of the response to a call or a task start. None for other responses.
#[must_use]
pub fn response_len(answer: &ShardResponse) -> Option<usize> {
    matches!(answer, ShardResponse::Reply(_) | ShardResponse::Started(_))
        .then(|| answer.encode().len())
}
