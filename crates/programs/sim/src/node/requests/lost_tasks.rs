//! Recovers the task of a poll whose broker failed to reply.

use std::time::Duration;

use everspan_broker::{PollReply, StartError};
use everspan_shard::message::ShardRequest;
use everspan_types::{Offer, StartedTask};

use super::{PendingPoll, PendingRequest, Purpose};
use crate::{
    message::PeerRequestId,
    node::{Mailboxes, NodeContext},
    sched::SimEvent,
    violation::Check,
};

/// Delay before the search, as in the server.
const SEARCH_DELAY: Duration = Duration::from_millis(100);

/// True if the node dies instead of sending this reply to a poll.
pub(super) fn dies_before(cx: &mut NodeContext<'_>, to: PeerRequestId, reply: &PollReply) -> bool {
    let gray = &mut cx.sched.network.gray;
    let is_task = matches!(reply, PollReply::Task(StartedTask::Activity(_)));
    let dies = is_task && to.at.node != cx.at.node && std::mem::take(&mut gray.kills_broker);
    if dies {
        gray.lost_reply = Some((to.at.node, to.number));
        cx.sched.after(Duration::ZERO, SimEvent::PowerOff(cx.at));
    }
    dies
}

impl Mailboxes {
    /// The poll's request with this number got no answer.
    pub(super) fn search_task(&mut self, cx: &mut NodeContext<'_>, number: u64, poll: PendingPoll) {
        let gray = &mut cx.sched.network.gray;
        if gray.lost_reply == Some((cx.at.node, number)) {
            gray.owed_poll = Some(poll.id);
        }
        let request_id = poll.poller.request_id.clone();
        let number =
            self.open(cx, PendingRequest::Poll(PendingPoll { target: None, ..poll }), None).number;
        cx.sched.after(SEARCH_DELAY, SimEvent::FindTask(cx.at, number, request_id));
    }

    /// Ends the search with the task that it found.
    pub(crate) fn start_again(
        &mut self,
        cx: &mut NodeContext<'_>,
        number: u64,
        offer: Option<Offer>,
    ) {
        let Some(PendingRequest::Poll(poll)) = self.requests.open.remove(&number) else { return };
        let Some(offer) = offer else { return self.started_again(cx, poll, None) };
        let (shard, poller) = (offer.shard, poll.poller.clone());
        self.request_shard(
            cx,
            shard,
            ShardRequest::Start { offer, poller },
            Purpose::LostTask(Box::new(poll)),
        );
    }

    pub(super) fn started_again(
        &mut self,
        cx: &mut NodeContext<'_>,
        poll: PendingPoll,
        started: Option<Result<StartedTask, StartError>>,
    ) {
        let is_owed = cx.sched.network.gray.owed_poll.take_if(|id| *id == poll.id).is_some();
        // The activity may have timed out meanwhile, or its run closed.
        if is_owed
            && cx.setup.has_lone_fault
            && !matches!(started, Some(Ok(_) | Err(StartError::Stale)))
        {
            cx.record.fail(
                Check::LostTasks,
                format!("{:?} does not get the task that it started: {started:?}", poll.id),
            );
        }
        self.handle_poll_reply(
            cx,
            poll,
            started.and_then(Result::ok).map_or(PollReply::Moved, PollReply::Task),
        );
    }
}
