//! Lets a replica reserve polls at its node's broker. A reservation then is an open request to start a task.

use std::cell::RefCell;

use everspan_broker::{Owners, broker::message::ReservedPoll};
use everspan_shard::{
    leader_search::{LeaderSearch, SEARCH_MAX},
    message::ShardRequest,
};
use everspan_types::{Offer, Poller, Time};

use super::{ANSWER_TIMEOUT, LeaderRequest, PendingRequest, Purpose};
use crate::{
    message::{PeerRequestId, ShardCaller},
    node::{Mailboxes, NodeContext, broker::SimBroker, nodes::SimNodes},
};

/// The reservations of a replica during one input.
#[derive(Debug)]
pub(crate) struct PollReservations {
    broker: SimBroker,
    owners: Owners<SimNodes>,
    now: Time,
    /// The node's last request before the input.
    last: PeerRequestId,
    made: RefCell<Vec<(Offer, ReservedPoll)>>,
}

impl PollReservations {
    /// None if the broker has to read its mailbox first.
    pub(crate) fn begin(post: &Mailboxes, cx: &NodeContext<'_>) -> Option<Self> {
        post.allows_reservations().then(|| Self {
            broker: post.broker.clone(),
            owners: post.owners.clone(),
            now: cx.now(),
            last: PeerRequestId { at: cx.at, number: post.requests.next, attempt: None },
            made: RefCell::default(),
        })
    }

    pub(crate) fn reserve(&self, offer: &Offer) -> Option<(Poller, ShardCaller)> {
        let partition = self.owners.local_partition(offer)?;
        let reserved = self.broker.borrow_mut().reserve(self.now, partition, offer)?;
        let (poller, mut made) = (reserved.poller.clone(), self.made.borrow_mut());
        made.push((offer.clone(), reserved));
        let peer_request_id =
            Some(PeerRequestId { number: self.last.number + made.len() as u64, ..self.last });
        Some((poller, ShardCaller { peer_request_id, is_start: true, ..ShardCaller::NOBODY }))
    }

    /// Opens the requests that the callers name. Call it before the node opens any other.
    pub(crate) fn open(&self, post: &mut Mailboxes, cx: &mut NodeContext<'_>) {
        for (offer, ReservedPoll { partition, match_id, poller }) in self.made.take() {
            cx.sched
                .log(|| format!("shard {} reserves a poll for {}", offer.shard, offer.workflow_id));
            let now = cx.sched.now;
            let deadline = now + ANSWER_TIMEOUT + SEARCH_MAX;
            let pending = LeaderRequest {
                shard: offer.shard,
                shard_request: ShardRequest::Start { offer, poller },
                purpose: Purpose::Task { partition, match_id },
                search: LeaderSearch::new(now, SEARCH_MAX, deadline, true),
                is_direct: true,
                deadline,
            };
            post.open(cx, PendingRequest::ToLeader(Box::new(pending)), None);
        }
    }
}
