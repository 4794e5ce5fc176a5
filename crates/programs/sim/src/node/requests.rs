//! Requests to shards, brokers and the metadata Raft group, on this node or another, and what follows a response. The
//! server's own types decide; this module gives them a network and a clock.

mod brokers;
mod lost_tasks;
pub(super) mod reservations;
mod responses;
mod shards;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use everspan_broker::{
    BrokerRequest, PartitionKey, PollSearch,
    broker::message::Broadcast,
    owners::{BrokerMessage, OutgoingRequest, came_back},
};
use everspan_peers::{Nodes, View};
use everspan_shard::{
    SlotSearch,
    leader_search::LeaderSearch,
    message::{FromResponse, Input, ShardRequest},
};
use everspan_storage::Fetch;
use everspan_types::{Error, Poller, Result, ShardId, Slots, Time};
use everspan_visibility::{ListPage, Query};

use super::{MailboxMessage, Mailboxes, NodeContext, meta::PendingChange};
use crate::{
    message::{
        Attempt, NodeProcessId, NodeReply, PeerMessage, PeerRequest, PeerRequestId, PollId,
        ReplyResult, ShardCaller,
    },
    sched::{Addr, NodeEvent},
    setup::Mutation,
};

/// Time limit for an answer, if the caller sets none.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time until other nodes notice a node that came or went, after this one did.
const NOTICE_DELAY_MAX: Duration = Duration::from_millis(300);

/// Receiver of a shard's answer.
#[derive(Debug)]
pub(crate) enum Purpose {
    /// A client. Its call follows the workflow if that moves to another shard.
    Call(Attempt, SlotSearch<Time>),
    /// The broker on this node, which wants to start a task.
    Task {
        partition: Arc<PartitionKey>,
        match_id: u64,
    },
    Page(Arc<PartitionKey>),
    /// A shard on this node, which sent messages in this term.
    Delivery(ShardId, u64),
    /// The list of this number, which needs every shard's part.
    List(u64),
    /// A poll whose broker failed after the start of its task.
    LostTask(Box<PendingPoll>),
    Nobody,
}

/// A request to the leader of a shard.
#[derive(Debug)]
pub(crate) struct LeaderRequest {
    shard: ShardId,
    shard_request: ShardRequest,
    purpose: Purpose,
    search: LeaderSearch<Time>,
    /// True if the request goes only to the local replica, without retries.
    is_direct: bool,
    /// Later answers are useless.
    deadline: Time,
}

#[derive(Debug)]
pub(crate) struct PendingPoll {
    id: PollId,
    search: PollSearch<Time>,
    poller: Poller,
    target: Option<u64>,
}

#[derive(Debug)]
pub(crate) enum PendingRequest {
    ToLeader(Box<LeaderRequest>),
    /// The call waits while its slot moves to another shard.
    Moving(Box<LeaderRequest>),
    Poll(PendingPoll),
    /// Another node's poll, which this one has sent on to the queue's owner.
    ForwardedPoll {
        origin: PeerRequestId,
        node: u64,
    },
    /// A message to another node's broker.
    OutgoingRequest(OutgoingRequest),
    /// A page of rows. The replica that fetches it knows it by `number`.
    Rows {
        shard: ShardId,
        node: u64,
        number: u64,
    },
    /// A shard's question about a node's responses to workers.
    Responses {
        shard: ShardId,
        node: u64,
        term: u64,
    },
    /// A change to the meta group's state.
    Change(PendingChange),
    /// A page of the meta group's rows.
    MetaRows {
        node: u64,
        number: u64,
    },
}

impl PendingRequest {
    fn target(&self) -> Option<u64> {
        match self {
            PendingRequest::ToLeader(pending) | PendingRequest::Moving(pending) => {
                pending.search.target()
            }
            PendingRequest::Poll(poll) => poll.target,
            PendingRequest::Change(changing) => changing.target,
            PendingRequest::OutgoingRequest(outgoing) => Some(outgoing.node),
            PendingRequest::ForwardedPoll { node, .. }
            | PendingRequest::Rows { node, .. }
            | PendingRequest::Responses { node, .. }
            | PendingRequest::MetaRows { node, .. } => Some(*node),
        }
    }
}

/// A list that collects the parts of all shards.
#[derive(Debug)]
struct PendingList {
    query: Arc<Query>,
    requested_at: Time,
    /// Number of shards that have not answered.
    left: usize,
    answers: Vec<(Slots, ListPage)>,
}

/// The open requests of a node.
#[derive(Debug, Default)]
pub(crate) struct OpenRequests {
    lists: BTreeMap<u64, PendingList>,
    next: u64,
    open: BTreeMap<u64, PendingRequest>,
    /// Polls that wait at this node's broker: their partition and poll ID.
    polls: BTreeMap<(NodeProcessId, u64), (PartitionKey, u64)>,
}

/// Converts a deadline for another node's clock. On the wire it is the remaining time.
fn travel(peer_request: &mut PeerRequest, to_other: impl Fn(Time) -> Time) {
    if let PeerRequest::Shard(_, ShardRequest::Call(request)) = peer_request {
        request.deadline = to_other(request.deadline);
    }
}

/// Extracts a shard's answer of the expected type.
fn answer_of<T: FromResponse>(outcome: ReplyResult) -> Result<T> {
    match outcome? {
        NodeReply::Shard(answer) => T::from_response(*answer),
        other => Err(Error::internal(format!("no shard's answer: {other:?}"))),
    }
}

impl Mailboxes {
    pub(crate) fn open(
        &mut self,
        cx: &NodeContext<'_>,
        open: PendingRequest,
        attempt: Option<Attempt>,
    ) -> PeerRequestId {
        self.requests.next += 1;
        let number = self.requests.next;
        self.requests.open.insert(number, open);
        PeerRequestId { at: cx.at, number, attempt }
    }

    pub(crate) fn request_node(
        &mut self,
        cx: &mut NodeContext<'_>,
        node: u64,
        peer_request_id: PeerRequestId,
        mut peer_request: PeerRequest,
        wait: Duration,
    ) {
        let now = cx.now();
        travel(&mut peer_request, |time| Time::ZERO + time.since(now));
        cx.after(wait, NodeEvent::Broken { number: peer_request_id.number, was_sent: true });
        cx.send(node, PeerMessage::PeerRequest(peer_request_id, Box::new(peer_request)));
    }

    fn request_local(
        &mut self,
        cx: &mut NodeContext<'_>,
        peer_request_id: PeerRequestId,
        shard: ShardId,
        shard_request: ShardRequest,
    ) {
        if self.local_shards.contains(&shard.0) {
            let message = Input::Request(
                shard_request.clone(),
                ShardCaller::new(peer_request_id, &shard_request),
            );
            self.send(cx, Addr::Shard(shard.0), MailboxMessage::Shard(message));
        } else {
            let error = self.routes.elsewhere(shard);
            self.answer(cx, peer_request_id, Err(error));
        }
    }

    /// Sends an answer to the requesting process.
    pub(crate) fn answer(
        &mut self,
        cx: &mut NodeContext<'_>,
        peer_request_id: PeerRequestId,
        outcome: ReplyResult,
    ) {
        if peer_request_id.at == cx.at {
            self.complete_request(cx, peer_request_id.number, outcome);
        } else if peer_request_id.at.node != cx.at.node {
            cx.send(
                peer_request_id.at.node,
                PeerMessage::Answer(peer_request_id, Box::new(outcome)),
            );
        }
    }

    /// Handles a message of another node.
    pub(crate) fn receive(&mut self, cx: &mut NodeContext<'_>, from: u64, wire: PeerMessage) {
        use crate::node::LogMessage;
        let message = match wire {
            PeerMessage::Log(messages) => LogMessage::Received(messages),
            PeerMessage::Compactable(group, index) => LogMessage::Compactable(group, index),
            PeerMessage::Fetching(group) => LogMessage::Fetching(group, from),
            PeerMessage::Beat(beat) => LogMessage::Beat(from, beat),
            PeerMessage::PeerRequest(peer_request_id, peer_request) => {
                return self.handle_peer_request(cx, peer_request_id, *peer_request);
            }
            PeerMessage::Answer(peer_request_id, outcome) => {
                if peer_request_id.at == cx.at {
                    self.complete_request(cx, peer_request_id.number, *outcome);
                }
                return;
            }
            PeerMessage::Drop(peer_request_id) => return self.drop_poll(cx, peer_request_id),
        };
        self.send(cx, Addr::Log, MailboxMessage::Log(message));
    }

    /// Handles another node's request.
    fn handle_peer_request(
        &mut self,
        cx: &mut NodeContext<'_>,
        peer_request_id: PeerRequestId,
        mut peer_request: PeerRequest,
    ) {
        let now = cx.now();
        travel(&mut peer_request, |time| now + time.since(Time::ZERO));
        match peer_request {
            PeerRequest::Shard(shard, shard_request) => {
                self.request_local(cx, peer_request_id, shard, shard_request)
            }
            PeerRequest::Responses(numbers) => self.tell_responses(cx, peer_request_id, &numbers),
            PeerRequest::Meta(request) => self.request_local_meta(cx, peer_request_id, request),
            PeerRequest::Broker(request) => self.request_local_broker(cx, peer_request_id, request),
        }
    }

    /// Ends a request with its answer or an error.
    fn complete_request(&mut self, cx: &mut NodeContext<'_>, number: u64, outcome: ReplyResult) {
        match self.requests.open.remove(&number) {
            Some(PendingRequest::ToLeader(pending) | PendingRequest::Moving(pending)) => {
                self.handle_leader_reply(cx, pending, outcome)
            }
            Some(PendingRequest::Poll(poll)) => {
                let polled = match outcome {
                    Ok(NodeReply::PollReply(polled)) => *polled,
                    _ => return self.search_task(cx, number, poll),
                };
                self.handle_poll_reply(cx, poll, polled);
            }
            Some(PendingRequest::ForwardedPoll { origin, .. }) => {
                if outcome.is_ok() || !cx.has_mutation(Mutation::ForgetForwardedPolls) {
                    self.answer(cx, origin, outcome);
                }
            }
            Some(PendingRequest::OutgoingRequest(outgoing)) if outcome.is_err() => {
                self.retry_later(cx, outgoing)
            }
            None | Some(PendingRequest::OutgoingRequest(_)) => {}
            Some(PendingRequest::Change(changing)) => {
                self.handle_change_reply(cx, changing, outcome)
            }
            Some(PendingRequest::Responses { shard, node, term }) => {
                let states = match outcome {
                    Ok(NodeReply::Responses(states)) => states,
                    _ => Vec::new(),
                };
                let input = Input::Responses { node, term, states };
                self.send(cx, Addr::Shard(shard.0), MailboxMessage::Shard(input));
            }
            Some(PendingRequest::MetaRows { number, .. }) => self.fetched_meta(cx, number, outcome),
            Some(PendingRequest::Rows { shard, number, .. }) => {
                let mut others = self.routes.replicas(shard);
                others.retain(|node| *node != cx.at.node);
                let fetched = Input::Fetched { number, page: answer_of(outcome), others };
                self.send(cx, Addr::Shard(shard.0), MailboxMessage::Shard(fetched));
            }
        }
    }

    /// Ends a request that gets no answer. `was_sent` is false if the request never arrived.
    pub(crate) fn fail_request(&mut self, cx: &mut NodeContext<'_>, number: u64, was_sent: bool) {
        let error = match self.requests.open.get(&number) {
            Some(PendingRequest::ToLeader(pending)) if !was_sent => {
                Error::Moved { shard: pending.shard, leader: 0 }
            }
            Some(PendingRequest::Change(_)) if !was_sent => {
                Error::Moved { shard: ShardId(0), leader: 0 }
            }
            _ => Error::unavailable("no answer came"),
        };
        self.complete_request(cx, number, Err(error));
    }

    /// The connection to a node broke, so requests to it get no answer.
    pub(crate) fn handle_disconnect(&mut self, cx: &mut NodeContext<'_>, node: u64) {
        let open = self.requests.open.iter();
        let lost: Vec<u64> =
            open.filter(|(_, open)| open.target() == Some(node)).map(|(n, _)| *n).collect();
        for number in lost {
            self.fail_request(cx, number, true);
        }
    }

    /// Repeats a request after a pause.
    pub(crate) fn retry_request(&mut self, cx: &mut NodeContext<'_>, number: u64) {
        match self.requests.open.remove(&number) {
            None
            | Some(
                PendingRequest::ForwardedPoll { .. }
                | PendingRequest::Rows { .. }
                | PendingRequest::Responses { .. }
                | PendingRequest::MetaRows { .. },
            ) => {}
            Some(PendingRequest::Change(changing)) => self.decide(cx, changing),
            Some(PendingRequest::ToLeader(pending)) => {
                let is_gone = |attempt| !cx.record.is_waiting(attempt);
                if !matches!(pending.purpose, Purpose::Call(attempt, _) if is_gone(attempt)) {
                    self.search(cx, pending);
                }
            }
            Some(PendingRequest::Moving(pending)) => {
                if let (Purpose::Call(attempt, slots), ShardRequest::Call(request)) =
                    (pending.purpose, pending.shard_request)
                    && cx.record.is_waiting(attempt)
                {
                    self.call_owner(cx, attempt, request, slots);
                }
            }
            Some(PendingRequest::Poll(poll)) => self.go_on_polling(cx, poll),
            Some(PendingRequest::OutgoingRequest(outgoing)) => {
                let messages = self.owners.retry(outgoing);
                self.send_each(cx, messages);
            }
        }
    }

    /// Requests a page of rows from another replica, as of a log entry and from a given row on.
    pub(crate) fn request_rows(
        &mut self,
        cx: &mut NodeContext<'_>,
        shard: ShardId,
        Fetch { node, index, from, number }: Fetch,
    ) {
        let peer_request_id = self.open(cx, PendingRequest::Rows { shard, node, number }, None);
        let peer_request = PeerRequest::Shard(shard, ShardRequest::Rows { index, from });
        self.request_node(cx, node, peer_request_id, peer_request, ANSWER_TIMEOUT);
    }

    /// Updates the reachable nodes, and notifies brokers and shards.
    pub(crate) fn see(&mut self, cx: &mut NodeContext<'_>, view: View) {
        if *self.nodes.view() == view {
            return;
        }
        let me = cx.at.node;
        cx.sched.log(|| format!("node {me} sees {:?}", view.nodes().collect::<Vec<_>>()));
        let before = self.nodes.see(view.clone());
        for node in before.nodes().filter(|node| !view.has(*node)) {
            self.handle_disconnect(cx, node);
        }
        self.send_to_broker(cx, BrokerMessage::AllLocal(Broadcast::NodesChanged));
        let is_notified = !cx.has_mutation(Mutation::ForgetAbsence);
        for node in came_back(&before, &view, me).into_iter().filter(|_| is_notified) {
            for shard in (1..=cx.setup.all_shards()).map(ShardId) {
                let outgoing = OutgoingRequest::to(node, BrokerRequest::Refresh { shard });
                self.send_to_broker(cx, BrokerMessage::Remote(outgoing));
            }
        }
        cx.after(NOTICE_DELAY_MAX, NodeEvent::OfferSoft);
    }
}
