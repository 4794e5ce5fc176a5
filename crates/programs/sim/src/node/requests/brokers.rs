//! Sends offers, partition messages and polls to the brokers.

use std::time::Duration;

use everspan_broker::{
    BrokerRequest, PartitionKey, PollReply, PollRequest, PollSearch, PollStep,
    broker::message::Input,
    owners::{BrokerMessage, IncomingRequest, OutgoingRequest, RETRY_PAUSE},
};
use everspan_types::{Poller, QueueKey, StartedTask};

use super::{PendingPoll, PendingRequest};
use crate::{
    message::{NodeReply, PeerMessage, PeerRequest, PeerRequestId, PollId},
    node::{MailboxMessage, Mailboxes, NodeContext, api_bugs},
    sched::{Addr, NodeEvent},
    setup::Mutation,
};

/// Time limit for answers to anything but polls.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Extra time that another node has for its answer to a poll.
const POLL_GRACE: Duration = Duration::from_secs(1);

/// A poll as a request to another node.
fn poll_request(
    partition: PartitionKey,
    poller: Poller,
    wait: Duration,
    is_passed_on: bool,
) -> PeerRequest {
    let wait = u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX);
    PeerRequest::Broker(BrokerRequest::Poll(PollRequest {
        partition,
        poller,
        wait,
        is_forwarded: is_passed_on,
    }))
}

impl Mailboxes {
    /// Sends messages to the brokers, here or on other nodes.
    pub(crate) fn send_each(
        &mut self,
        cx: &mut NodeContext<'_>,
        messages: Vec<BrokerMessage<PeerRequestId>>,
    ) {
        for message in messages {
            self.send_to_broker(cx, message);
        }
    }

    /// Sends one message to the brokers.
    pub(crate) fn send_to_broker(
        &mut self,
        cx: &mut NodeContext<'_>,
        message: BrokerMessage<PeerRequestId>,
    ) {
        match message {
            BrokerMessage::Local(input) => {
                self.send(cx, Addr::Broker, MailboxMessage::Broker(input))
            }
            BrokerMessage::AllLocal(broadcast) => {
                self.send(cx, Addr::Broker, MailboxMessage::Broker(Input::Broadcast(broadcast)));
            }
            BrokerMessage::Offer(node, offer) => {
                self.post(cx, OutgoingRequest::offers(node, vec![offer]))
            }
            BrokerMessage::Remote(outgoing) => self.post(cx, outgoing),
        }
    }

    fn post(&mut self, cx: &mut NodeContext<'_>, outgoing: OutgoingRequest) {
        // The node that had the queue meanwhile notifies its owner too.
        if cx.has_mutation(Mutation::ForgetAbsence)
            && matches!(outgoing.request, BrokerRequest::ToPartition { .. })
        {
            return;
        }
        let (node, peer_request) = (outgoing.node, PeerRequest::Broker(outgoing.request.clone()));
        let peer_request_id = self.open(cx, PendingRequest::OutgoingRequest(outgoing), None);
        self.request_node(cx, node, peer_request_id, peer_request, ANSWER_TIMEOUT);
    }

    /// Sends a message again later, because it did not arrive.
    pub(super) fn retry_later(&mut self, cx: &mut NodeContext<'_>, outgoing: OutgoingRequest) {
        let peer_request_id = self.open(cx, PendingRequest::OutgoingRequest(outgoing), None);
        cx.after(RETRY_PAUSE, NodeEvent::Retry(peer_request_id.number));
    }

    /// Handles another node's request to the broker here.
    pub(super) fn request_local_broker(
        &mut self,
        cx: &mut NodeContext<'_>,
        peer_request_id: PeerRequestId,
        sent: BrokerRequest,
    ) {
        match self.owners.receive(cx.now(), sent) {
            IncomingRequest::Poll { owner: Some(node), partition, poller, wait } => {
                let poll = poll_request(partition, poller, wait, true);
                let pending = PendingRequest::ForwardedPoll { origin: peer_request_id, node };
                let own = self.open(cx, pending, None);
                cx.sched.log(|| format!("node {} forwards a poll to {node}", own.at.node));
                self.request_node(cx, node, own, poll, wait + POLL_GRACE);
            }
            IncomingRequest::Poll { owner: None, partition, poller, wait } => {
                self.poll_locally(cx, peer_request_id, partition, poller, wait);
            }
            // The simulation never describes queues.
            IncomingRequest::Describe(_) | IncomingRequest::Polled(_) => {}
            IncomingRequest::Messages(messages) => {
                self.answer(cx, peer_request_id, Ok(NodeReply::Done));
                self.send_each(cx, messages);
            }
        }
    }

    /// Begins a worker's poll.
    pub(crate) fn poll(
        &mut self,
        cx: &mut NodeContext<'_>,
        id: PollId,
        queue: QueueKey,
        poller: Poller,
        wait: Duration,
    ) {
        let search = PollSearch::new(queue, cx.sched.now + wait);
        let poller = Poller { response: self.begin_response(cx), ..poller };
        self.go_on_polling(cx, PendingPoll { id, search, poller, target: None });
    }

    pub(super) fn go_on_polling(&mut self, cx: &mut NodeContext<'_>, mut poll: PendingPoll) {
        let partition = poll.search.next(&self.owners.plans);
        let wait = poll.search.until().since(cx.sched.now);
        let (poller, target) = (poll.poller.clone(), self.owners.elsewhere(&partition));
        poll.target = target;
        let peer_request_id = self.open(cx, PendingRequest::Poll(poll), None);
        match target {
            Some(node) => {
                let peer_request = poll_request(partition, poller, wait, false);
                self.request_node(cx, node, peer_request_id, peer_request, wait + POLL_GRACE);
            }
            None => self.poll_locally(cx, peer_request_id, partition, poller, wait),
        }
    }

    /// Ends a poll with a partition's answer, or polls again.
    pub(super) fn handle_poll_reply(
        &mut self,
        cx: &mut NodeContext<'_>,
        mut poll: PendingPoll,
        polled: PollReply,
    ) {
        match poll.search.handle_reply(cx.sched.now, polled) {
            PollStep::Done(task) => {
                let now = cx.now();
                // Some workers cancel their polls while the response is being written.
                let is_activity = matches!(task, Some(StartedTask::Activity(_)));
                let task = task.filter(|_| !is_activity || !cx.sched.rng.chance(3));
                self.end_response(cx, &poll.poller, task.as_ref());
                let task = task.map(|task| api_bugs::on_task(cx.setup.mutation, task));
                cx.record.hand_out(cx.sched, now, poll.id, task);
            }
            PollStep::PollAgain(pause) if pause.is_zero() => self.go_on_polling(cx, poll),
            PollStep::PollAgain(pause) => {
                poll.target = None;
                let peer_request_id = self.open(cx, PendingRequest::Poll(poll), None);
                cx.after(pause, NodeEvent::Retry(peer_request_id.number));
            }
        }
    }

    /// Adds a poll to the broker on this node.
    fn poll_locally(
        &mut self,
        cx: &mut NodeContext<'_>,
        peer_request_id: PeerRequestId,
        partition: PartitionKey,
        poller: Poller,
        wait: Duration,
    ) {
        self.requests.next += 1;
        let poll_id = self.requests.next;
        self.requests
            .polls
            .insert((peer_request_id.at, peer_request_id.number), (partition.clone(), poll_id));
        let poll = Input::Poll { partition, poll_id, poller, wait, caller: peer_request_id };
        self.send(cx, Addr::Broker, MailboxMessage::Broker(poll));
    }

    /// Sends the answer of this node's broker to a poll.
    pub(crate) fn end_poll(
        &mut self,
        cx: &mut NodeContext<'_>,
        peer_request_id: PeerRequestId,
        polled: PollReply,
    ) {
        self.requests.polls.remove(&(peer_request_id.at, peer_request_id.number));
        if super::lost_tasks::dies_before(cx, peer_request_id, &polled) {
            return;
        }
        self.answer(cx, peer_request_id, Ok(NodeReply::PollReply(Box::new(polled))));
    }

    /// Cancels a poll that this node holds or has forwarded.
    pub(super) fn drop_poll(&mut self, cx: &mut NodeContext<'_>, peer_request_id: PeerRequestId) {
        let found = self.requests.polls.remove(&(peer_request_id.at, peer_request_id.number));
        if let Some((partition, poll_id)) = found {
            let cancel = Input::Cancel { partition, poll_id };
            self.send(cx, Addr::Broker, MailboxMessage::Broker(cancel));
        } else {
            self.cancel_request(cx, |open| match open {
                PendingRequest::ForwardedPoll { origin, .. } => {
                    (origin.at, origin.number) == (peer_request_id.at, peer_request_id.number)
                }
                _ => false,
            });
        }
    }

    /// Cancels a worker's poll, wherever it waits.
    pub(crate) fn cancel_poll(&mut self, cx: &mut NodeContext<'_>, id: PollId) {
        let is_it =
            |open: &PendingRequest| matches!(open, PendingRequest::Poll(poll) if poll.id == id);
        self.cancel_request(cx, is_it);
    }

    fn cancel_request(
        &mut self,
        cx: &mut NodeContext<'_>,
        is_it: impl Fn(&PendingRequest) -> bool,
    ) {
        let found = self.requests.open.iter().find(|(_, open)| is_it(open)).map(|(n, _)| *n);
        let Some(number) = found else { return };
        let peer_request_id = PeerRequestId { at: cx.at, number, attempt: None };
        let open = self.requests.open.remove(&number);
        if let Some(PendingRequest::Poll(poll)) = &open {
            self.end_response(cx, &poll.poller, None);
        }
        match open.and_then(|open| open.target()) {
            Some(node) => cx.send(node, PeerMessage::Drop(peer_request_id)),
            None => self.drop_poll(cx, peer_request_id),
        }
    }
}
