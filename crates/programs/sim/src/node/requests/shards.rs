//! Sends calls, lists, messages and task starts to the leaders of shards.

use std::sync::Arc;

use everspan_broker::{StartError, broker::message::Input as BrokerInput};
use everspan_peers::Nodes;
use everspan_shard::{
    ListCall, SlotSearch,
    call::Request,
    leader_search::{BACKLOG_SEARCH_MAX, LeaderSearch, SEARCH_MAX, SearchStep},
    message::{self, Input, ShardRequest},
};
use everspan_types::{Error, ShardId, Slots, Time};
use everspan_visibility::{Query, merge_pages};
use uuid::Uuid;

use super::{ANSWER_TIMEOUT, LeaderRequest, PendingList, PendingRequest, Purpose, answer_of};
use crate::{
    message::{Attempt, NodeReply, PeerRequest, ReplyResult},
    node::{MailboxMessage, Mailboxes, NodeContext, api_bugs, refusals},
    sched::{Addr, NodeEvent},
    setup::NAMESPACE,
};

/// Page size of a list: one page holds all runs.
const LIST_MAX: usize = 100_000;

impl Mailboxes {
    /// Handles a client's call.
    pub(crate) fn call(
        &mut self,
        cx: &mut NodeContext<'_>,
        attempt: Attempt,
        mut request: Request,
    ) {
        if let Some(reply) = api_bugs::on_call(cx, &mut request.call) {
            let now = cx.now();
            return cx.record.answer(cx.sched, now, attempt, reply);
        }
        let id = Uuid::from_u64_pair(cx.sched.rng.next(), cx.sched.rng.next());
        request.identify(cx.now(), || id);
        let deadline = cx.sched.now + request.deadline.since(cx.now());
        self.call_owner(cx, attempt, request, SlotSearch::new(deadline));
    }

    pub(super) fn call_owner(
        &mut self,
        cx: &mut NodeContext<'_>,
        attempt: Attempt,
        request: Request,
        slots: SlotSearch<Time>,
    ) {
        let shard = self.map.of(request.namespace, &request.workflow_id);
        let now = cx.sched.now;
        let deadline = now + request.deadline.since(cx.now());
        let repeats = request.is_repeatable();
        let pending = LeaderRequest {
            shard,
            shard_request: ShardRequest::Call(request),
            purpose: Purpose::Call(attempt, slots),
            search: LeaderSearch::new(now, SEARCH_MAX, deadline, repeats),
            is_direct: self.nodes.is_alone(),
            deadline,
        };
        self.search(cx, Box::new(pending));
    }

    /// Lists all runs.
    pub(crate) fn list(&mut self, cx: &mut NodeContext<'_>, query: Arc<Query>) {
        self.list_since(cx, query, cx.sched.now);
    }

    fn list_since(&mut self, cx: &mut NodeContext<'_>, query: Arc<Query>, requested_at: Time) {
        self.requests.next += 1;
        let number = self.requests.next;
        let shards = cx.setup.all_shards();
        let listing = PendingList {
            query: query.clone(),
            requested_at,
            left: shards as usize,
            answers: Vec::new(),
        };
        self.requests.lists.insert(number, listing);
        for shard in (1..=shards).map(ShardId) {
            let now = cx.sched.now;
            let pending = LeaderRequest {
                shard,
                shard_request: ShardRequest::List(ListCall {
                    namespace: NAMESPACE,
                    query: query.clone(),
                    after: None,
                    limit: LIST_MAX,
                    part: None,
                }),
                purpose: Purpose::List(number),
                search: LeaderSearch::new(now, SEARCH_MAX, now + ANSWER_TIMEOUT, true),
                is_direct: self.nodes.is_alone(),
                deadline: now + ANSWER_TIMEOUT,
            };
            self.search(cx, Box::new(pending));
        }
    }

    /// Adds a shard's part to a list. Drops the list if the shard did not answer.
    fn handle_list_part(&mut self, cx: &mut NodeContext<'_>, number: u64, outcome: ReplyResult) {
        let Some(listing) = self.requests.lists.get_mut(&number) else { return };
        let Ok(part) = answer_of(outcome) else {
            self.requests.lists.remove(&number);
            return;
        };
        listing.left -= 1;
        listing.answers.push(part);
        if listing.left > 0 {
            return;
        }
        let Some(PendingList { query, requested_at, answers, .. }) =
            self.requests.lists.remove(&number)
        else {
            return;
        };
        if Slots::are_all(answers.iter().map(|(slots, _)| *slots)) {
            let pages = answers.into_iter().map(|(_, page)| page).collect();
            let mut list = merge_pages(pages, usize::MAX, query.order());
            api_bugs::on_list(cx.setup.mutation, &mut list.records);
            // A long search ends early.
            if list.next.is_none() {
                cx.record.record_list(cx.sched, &query, requested_at, &list.records);
            }
        } else if cx.sched.now.since(requested_at) < ANSWER_TIMEOUT {
            // Slots moved meanwhile, so that no shard had them, or two did.
            self.list_since(cx, query, requested_at);
        }
    }

    /// Sends a request to a shard on behalf of this node's broker or one of its shards.
    pub(crate) fn request_shard(
        &mut self,
        cx: &mut NodeContext<'_>,
        shard: ShardId,
        shard_request: ShardRequest,
        purpose: Purpose,
    ) {
        let is_local = self.local_shards.contains(&shard.0);
        let now = cx.sched.now;
        // Idempotent: if the same poll retries, it gets the same task.
        let repeats = matches!(shard_request, ShardRequest::Start { .. });
        let leaderless_max = match shard_request {
            ShardRequest::Backlog(_) => BACKLOG_SEARCH_MAX,
            _ => SEARCH_MAX,
        };
        // One answer may use its whole time limit before the leader is lost.
        let until = now + ANSWER_TIMEOUT + leaderless_max;
        let pending = LeaderRequest {
            shard,
            shard_request,
            purpose,
            search: LeaderSearch::new(now, leaderless_max, until, repeats),
            is_direct: self.nodes.is_alone() || is_local && self.routes.leads(shard),
            deadline: until,
        };
        self.search(cx, Box::new(pending));
    }

    pub(super) fn search(&mut self, cx: &mut NodeContext<'_>, mut pending: Box<LeaderRequest>) {
        let (me, shard, now) = (cx.at.node, pending.shard, cx.sched.now);
        let is_direct = pending.is_direct;
        let target =
            if is_direct { Some(me) } else { pending.search.next_node(now, &self.routes, shard) };
        let shard_request = pending.shard_request.clone();
        let (attempt, wait) = match pending.purpose {
            Purpose::Call(attempt, _) => (Some(attempt), pending.deadline.since(now)),
            _ => (None, ANSWER_TIMEOUT),
        };
        let is_of_client = matches!(pending.purpose, Purpose::Call(..) | Purpose::List(_));
        let peer_request_id = self.open(cx, PendingRequest::ToLeader(pending), attempt);
        let failed = match target {
            None => Error::Moved { shard, leader: 0 },
            Some(node) if node != me => {
                let peer_request = PeerRequest::Shard(shard, shard_request);
                return self.request_node(cx, node, peer_request_id, peer_request, wait);
            }
            Some(_) if is_direct || is_of_client || self.routes.leads(shard) => {
                return self.request_local(cx, peer_request_id, shard, shard_request);
            }
            Some(_) => self.routes.elsewhere(shard),
        };
        self.complete_request(cx, peer_request_id.number, Err(failed));
    }

    /// Handles the answer of a shard's leader, or of a replica that does not lead.
    pub(super) fn handle_leader_reply(
        &mut self,
        cx: &mut NodeContext<'_>,
        mut pending: Box<LeaderRequest>,
        outcome: ReplyResult,
    ) {
        if let ShardRequest::Call(request) = &mut pending.shard_request {
            request.attempt = request.attempt.map(|attempt| attempt.after(request, &outcome));
        }
        if pending.is_direct {
            let is_started = match &outcome {
                Ok(NodeReply::Shard(answer)) => !matches!(
                    **answer,
                    message::ShardResponse::Started(Err(StartError::Unavailable(_)))
                ),
                _ => false,
            };
            let is_start = matches!(pending.shard_request, ShardRequest::Start { .. });
            if is_start && !is_started && !self.nodes.is_alone() {
                // The start may have been committed before the shard lost its leader. The next leader
                // knows.
                pending.is_direct = false;
                return self.search(cx, pending);
            }
            return self.end(cx, pending, outcome);
        }
        match pending.search.handle_reply(cx.sched.now, &self.routes, pending.shard, outcome) {
            SearchStep::Done(outcome) => {
                refusals::record(cx, pending.shard, &outcome);
                self.end(cx, pending, outcome);
            }
            SearchStep::Retry(pause) => {
                let peer_request_id = self.open(cx, PendingRequest::ToLeader(pending), None);
                cx.after(pause, NodeEvent::Retry(peer_request_id.number));
            }
        }
    }

    /// Passes the answer to its receiver.
    fn end(
        &mut self,
        cx: &mut NodeContext<'_>,
        mut pending: Box<LeaderRequest>,
        outcome: ReplyResult,
    ) {
        let shard = pending.shard;
        let message = match pending.purpose {
            Purpose::Nobody => return,
            Purpose::LostTask(poll) => {
                return self.started_again(cx, *poll, answer_of(outcome).ok());
            }
            Purpose::List(number) => return self.handle_list_part(cx, number, outcome),
            Purpose::Call(attempt, mut slots) => {
                let outcome = match outcome {
                    Err(Error::Elsewhere { slots: moved, shard: owner }) => {
                        match slots.handle_redirect(cx.sched.now, &self.map, shard, (moved, owner))
                        {
                            Ok(pause) => {
                                pending.purpose = Purpose::Call(attempt, slots);
                                let peer_request_id =
                                    self.open(cx, PendingRequest::Moving(pending), Some(attempt));
                                return cx.after(pause, NodeEvent::Retry(peer_request_id.number));
                            }
                            Err(error) => Err(error),
                        }
                    }
                    outcome => answer_of(outcome)
                        .map(|reply| api_bugs::on_reply(cx.setup.mutation, Box::new(reply))),
                };
                let now = cx.now();
                return cx.record.answer(cx.sched, now, attempt, outcome);
            }
            Purpose::Task { partition, match_id } => {
                let unavailable = |e: Error| Err(StartError::Unavailable(e.to_string()));
                let outcome = answer_of(outcome).unwrap_or_else(unavailable);
                MailboxMessage::Broker(BrokerInput::Started { partition, match_id, outcome })
            }
            Purpose::Page(partition) => {
                let page = answer_of(outcome);
                MailboxMessage::Broker(BrokerInput::Backlog { partition, shard, page })
            }
            Purpose::Delivery(from, term) => {
                let taken = answer_of(outcome);
                let message = Input::Delivered { to: shard, term, taken };
                return self.send(cx, Addr::Shard(from.0), MailboxMessage::Shard(message));
            }
        };
        self.send(cx, Addr::Broker, message);
    }
}
