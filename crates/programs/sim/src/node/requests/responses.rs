//! Tracks the responses to polls, and answers the shards' questions about them.

use std::time::Duration;

use everspan_shard::ResponseState;
use everspan_types::{
    Poller, ResponseId, ShardId, StartedTask, TaskRef, TaskToken, Time, wire::CONFIRMED_TASKS,
};

use super::PendingRequest;
use crate::{
    message::{NodeReply, PeerRequest, PeerRequestId},
    node::{Mailboxes, NodeContext},
    setup::Mutation,
};

/// As in the server.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);

fn stamp(task: &StartedTask) -> Option<u32> {
    let token = match task {
        StartedTask::Workflow(task) => &task.response.task_token,
        StartedTask::Activity(task) => &task.task_token,
        StartedTask::Nexus(_) => return None,
    };
    match TaskToken::from_bytes(token).ok()?.task {
        TaskRef::Workflow { stamp, .. } | TaskRef::Activity { stamp, .. } => Some(stamp),
        _ => None,
    }
}

impl Mailboxes {
    pub(super) fn begin_response(&mut self, cx: &NodeContext<'_>) -> Option<ResponseId> {
        let is_tracked = self.protocol(cx.setup) >= CONFIRMED_TASKS;
        is_tracked.then(|| ResponseId { node: cx.at.node, number: self.responses.begin() })
    }

    pub(super) fn end_response(
        &mut self,
        cx: &NodeContext<'_>,
        poller: &Poller,
        sent: Option<&StartedTask>,
    ) {
        let Some(response) = poller.response else { return };
        let sent = sent.and_then(stamp).filter(|_| !cx.has_mutation(Mutation::DenySentTasks));
        let now = cx.sched.now.since(Time::ZERO);
        self.responses.end(now, response.number, sent.into_iter().collect());
    }

    pub(crate) fn ask_responses(
        &mut self,
        cx: &mut NodeContext<'_>,
        (shard, term): (ShardId, u64),
        node: u64,
        numbers: Vec<u64>,
    ) {
        let id = self.open(cx, PendingRequest::Responses { shard, node, term }, None);
        if node == cx.at.node {
            self.tell_responses(cx, id, &numbers);
        } else {
            self.request_node(cx, node, id, PeerRequest::Responses(numbers), QUESTION_TIMEOUT);
        }
    }

    pub(super) fn tell_responses(
        &mut self,
        cx: &mut NodeContext<'_>,
        id: PeerRequestId,
        numbers: &[u64],
    ) {
        let mut states = self.responses.states(numbers);
        if cx.has_mutation(Mutation::NeverEndResponses) {
            states.fill(ResponseState::Open);
        }
        self.answer(cx, id, Ok(NodeReply::Responses(states)));
    }
}
