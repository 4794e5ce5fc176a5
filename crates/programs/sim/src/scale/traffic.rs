//! Counts the messages between nodes by kind, with the sizes that the server's encoding gives them.

use std::collections::BTreeMap;

use everspan_broker::BrokerRequest;
use everspan_replication::{beat_len, message_len};
use everspan_shard::{message::ShardRequest, request_len, response_len};
use everspan_types::wire::to_bytes;

use crate::message::{NodeReply, PeerMessage, PeerRequest, PeerRequestId};

/// The size of the log's messages that have only a group and a number.
const NOTICE_BYTES: usize = 17;
/// The kind of messages whose size is not known. Workflows and idle nodes cause none.
const OTHER: &str = "other";
pub(super) const POLLS: &str = "polls";
pub(super) const BACKLOG_READS: &str = "backlog reads";

/// Messages between nodes, without the frames around them.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Traffic {
    pub messages: f64,
    pub bytes: f64,
}

impl Traffic {
    pub(super) fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
    }

    pub(super) fn divided_by(self, count: f64) -> Self {
        Self { messages: self.messages / count, bytes: self.bytes / count }
    }
}

/// The traffic of a period.
#[derive(Debug, Default)]
pub(super) struct TrafficCounter {
    pub(super) by_kind: BTreeMap<&'static str, Traffic>,
    pub(super) by_sender: BTreeMap<u64, Traffic>,
    /// An answer counts with the kind of its request.
    open: BTreeMap<PeerRequestId, &'static str>,
}

impl TrafficCounter {
    /// Begins a new period.
    pub(super) fn clear(&mut self) {
        self.by_kind.clear();
        self.by_sender.clear();
    }

    pub(super) fn count(&mut self, from: u64, message: &PeerMessage) {
        match message {
            PeerMessage::Log(messages) => {
                for (_, message) in messages {
                    let kind = match message.entries.is_empty() {
                        true => "log: without entries",
                        false => "log: with entries",
                    };
                    self.add(from, kind, Some(message_len(message)));
                }
            }
            PeerMessage::Compactable(..) | PeerMessage::Fetching(_) => {
                self.add(from, "log: without entries", Some(NOTICE_BYTES));
            }
            PeerMessage::PeerRequest(id, peer_request) => {
                let (kind, bytes) = describe(peer_request);
                self.open.insert(*id, kind);
                self.add(from, kind, bytes);
            }
            PeerMessage::Answer(id, outcome) => {
                let bytes = match &**outcome {
                    Ok(NodeReply::Shard(answer)) => response_len(answer),
                    Ok(NodeReply::PollReply(reply)) => Some(to_bytes(reply).len()),
                    Ok(NodeReply::Responses(states)) => Some(to_bytes(states).len()),
                    Ok(NodeReply::Done) => Some(to_bytes(&()).len()),
                    Ok(NodeReply::Meta(_)) | Err(_) => None,
                };
                let kind = self.open.remove(id).unwrap_or(OTHER);
                self.add(from, kind, bytes);
            }
            PeerMessage::Beat(beat) => self.add(from, "log: sleeping shards", Some(beat_len(beat))),
            PeerMessage::Drop(_) => self.add(from, OTHER, None),
        }
    }

    fn add(&mut self, from: u64, kind: &'static str, bytes: Option<usize>) {
        let traffic = Traffic { messages: 1.0, bytes: bytes.unwrap_or(0) as f64 };
        self.by_kind.entry(bytes.map_or(OTHER, |_| kind)).or_default().add(traffic);
        self.by_sender.entry(from).or_default().add(traffic);
    }
}

/// The kind of a request, and its size.
fn describe(peer_request: &PeerRequest) -> (&'static str, Option<usize>) {
    match peer_request {
        PeerRequest::Shard(shard, request @ ShardRequest::Start { .. }) => {
            ("starts of tasks", request_len(*shard, request))
        }
        PeerRequest::Shard(shard, request @ ShardRequest::Backlog(_)) => {
            (BACKLOG_READS, request_len(*shard, request))
        }
        PeerRequest::Shard(shard, request) => ("forwarded calls", request_len(*shard, request)),
        PeerRequest::Broker(request) => {
            let kind = match request {
                BrokerRequest::Poll(_) => POLLS,
                BrokerRequest::Offers { .. } => "offers",
                _ => "between brokers",
            };
            (kind, Some(to_bytes(request).len()))
        }
        PeerRequest::Responses(numbers) => {
            ("confirmations of tasks", Some(to_bytes(numbers).len()))
        }
        PeerRequest::Meta(_) => (OTHER, None),
    }
}
