//! What clients, workers and nodes send to each other, and the IDs in it.

use std::time::Duration;

use everspan_broker::{BrokerRequest, PollReply};
use everspan_replication::{Beat, Message};
use everspan_shard::{
    call::Request,
    message::{self, ShardRequest},
};
use everspan_types::{Poller, QueueKey, Result, ShardId};

/// An attempt of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Attempt {
    /// Index of the call in the record.
    pub(crate) op: usize,
    /// From 1.
    pub(crate) number: u32,
}

/// A poll of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PollId {
    pub(crate) poller: usize,
    pub(crate) number: u64,
}

/// A process on a machine: the machine's number, and how often it crashed before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeProcessId {
    /// Its number, from 1.
    pub(crate) node: u64,
    pub(crate) generation: u64,
}

/// A packet from a client or a worker to a node.
#[derive(Clone, Debug)]
pub(crate) enum Packet {
    Call { attempt: Attempt, request: Request },
    Poll { id: PollId, queue: QueueKey, poller: Poller, wait: Duration },
    CancelPoll { id: PollId },
}

/// A message from one node to another.
#[derive(Debug)]
pub(crate) enum PeerMessage {
    /// Messages of Raft groups.
    Log(Vec<(u64, Message)>),
    /// All replicas of a group have the entries up to this index.
    Compactable(u64, u64),
    /// The sender's replica of this group fetches rows.
    Fetching(u64),
    Beat(Beat),
    PeerRequest(PeerRequestId, Box<PeerRequest>),
    Answer(PeerRequestId, Box<ReplyResult>),
    /// The sender no longer waits for the answer.
    Drop(PeerRequestId),
}

/// Identifies a request and the process that sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PeerRequestId {
    pub(crate) at: NodeProcessId,
    pub(crate) number: u64,
    /// The client's call that caused the request.
    pub(crate) attempt: Option<Attempt>,
}

#[derive(Clone, Debug)]
pub(crate) enum PeerRequest {
    Shard(ShardId, ShardRequest),
    Broker(BrokerRequest),
    /// For the meta group's replica.
    Meta(everspan_meta::replica::MetaRequest),
    /// Asks what became of the node's responses to workers.
    Responses(Vec<u64>),
}

/// The answer to a [`PeerRequest`].
#[derive(Debug)]
pub(crate) enum NodeReply {
    /// Of a shard.
    Shard(Box<message::ShardResponse>),
    /// Of a broker.
    PollReply(Box<PollReply>),
    /// Of the meta group.
    Meta(everspan_meta::replica::MetaReply),
    Responses(Vec<everspan_shard::ResponseState>),
    Done,
}

pub(crate) type ReplyResult = Result<NodeReply>;

/// The caller of a replica, if there is one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShardCaller {
    pub(crate) peer_request_id: Option<PeerRequestId>,
    /// True if the caller wants to start a task.
    pub(crate) is_start: bool,
    /// The number of a cut's step, if the backup's coordinator waits for it.
    pub(crate) hold_step: Option<u64>,
    /// The proposal with the caller's change, or an earlier one of the same shard.
    pub(crate) proposal: Option<u64>,
}

impl ShardCaller {
    pub(crate) fn new(peer_request_id: PeerRequestId, request: &ShardRequest) -> Self {
        Self {
            peer_request_id: Some(peer_request_id),
            is_start: matches!(request, ShardRequest::Start { .. }),
            ..Self::NOBODY
        }
    }

    pub(crate) const NOBODY: Self =
        Self { peer_request_id: None, is_start: false, hold_step: None, proposal: None };
}
