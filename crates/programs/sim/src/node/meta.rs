//! The metadata Raft group on a simulated node: the server's own [`Replica`], and the path from any node to the leader,
//! as in `MetaHandle`.

use std::{sync::Arc, time::Duration};

use everspan_meta::{
    Change, GROUP, Snapshot,
    replica::{
        Input, MetaAction, MetaReplicaOptions, MetaReply, MetaRequest, MetaSelfMessage, NodeStatus,
        Replica,
    },
};
use everspan_peers::{Nodes, SearchLimit};
use everspan_replication::{LogAction, RaftNode as Log, RowsAt, faulty::FaultyFs};
use everspan_storage::{Fetch, Table};
use everspan_types::{Error, ShardId, Time};
use uuid::Uuid;

use super::{
    LogMessage, MailboxMessage, Mailboxes, NodeContext, OpenError, requests::PendingRequest,
    snapshot::SharedSnapshot,
};
use crate::{
    message::{NodeReply, PeerMessage, PeerRequest, PeerRequestId, ReplyResult},
    sched::{Addr, NodeEvent},
    setup::{Mutation, NAMESPACE},
    store::SimStore,
    violation::Check,
};

/// Number of the meta group. Shards are numbered from 1.
pub(crate) const META: u32 = 0;
/// Time limit for the search for a leader, after the last one was lost.
const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(8);
/// Pause between two searches for a leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Time limit for an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest delay until a node's brokers learn that tasks go to other worker versions.
const REROUTED_MAX_MS: u64 = 2_000;

/// A change that waits for the leader's answer.
#[derive(Debug)]
pub(crate) struct PendingChange {
    /// Index of the change in the record.
    number: usize,
    change: Change,
    /// The target of the last attempt; none for this node or an unknown leader.
    pub(crate) target: Option<u64>,
    search_limit: SearchLimit<Time>,
}

/// The state of the meta group, as a node knows it.
#[derive(Debug, Default)]
pub(crate) struct MetaStatus {
    leader: u64,
    applied: u64,
    /// Committed changes that this node does not show yet: log entry and number of the change.
    unseen: Vec<(u64, usize)>,
}

impl MetaStatus {
    /// The last log entry that the node shows.
    pub(crate) fn applied(&self) -> u64 {
        self.applied
    }
}

/// Runs the meta group's replica on one node.
#[derive(Debug)]
pub(crate) struct MetaShell {
    pub(crate) replica: Replica<PeerRequestId>,
    pub(super) known: SharedSnapshot,
}

fn node_status(post: &Mailboxes) -> NodeStatus {
    NodeStatus { stalled: post.stalled.clone(), has_others: !post.nodes.is_alone() }
}

impl MetaShell {
    pub(crate) fn open(
        post: &Mailboxes,
        cx: &mut NodeContext<'_>,
        store: &Arc<SimStore>,
        log: &mut Log<FaultyFs>,
        known: SharedSnapshot,
    ) -> Result<Self, OpenError> {
        let unread = |e| OpenError::Rows(META, format!("{e}"));
        let table = Table::open(ShardId(META), store.clone()).map_err(unread)?;
        let rows = RowsAt { applied: table.applied(), restored: table.restored().map_err(unread)? };
        let initial_members = cx.setup.nodes();
        let options = MetaReplicaOptions {
            me: cx.at.node,
            initial_members: initial_members.clone(),
            is_alone: post.nodes.is_alone(),
            cluster_id: Uuid::from_u128(u128::from(cx.sched.rng.next()) + 1),
            is_system: |_| false,
        };
        let replica = Replica::open(table, options, &node_status(post))
            .map_err(|e| OpenError::Rows(META, e.to_string()))?;
        log.add_replica(GROUP, rows, &initial_members)?;
        Ok(Self { replica, known })
    }

    /// Carries out the actions with which the replica begins.
    pub(crate) fn begin(&mut self, post: &mut Mailboxes, cx: &mut NodeContext<'_>) {
        let actions = self.replica.begin();
        self.act(post, cx, actions);
    }

    pub(crate) fn handle(
        &mut self,
        post: &mut Mailboxes,
        cx: &mut NodeContext<'_>,
        input: Input<PeerRequestId>,
    ) {
        if matches!(input, Input::Fetched { page: Ok(_), .. }) && self.replica.is_copying() {
            cx.record.copied.insert((cx.at.node, META), cx.record.meta_applied);
        }
        let actions = self.replica.handle(&node_status(post), input);
        cx.record.meta_applied = self.replica.table().applied().max(cx.record.meta_applied);
        self.act(post, cx, actions);
    }

    fn act(
        &self,
        post: &mut Mailboxes,
        cx: &mut NodeContext<'_>,
        actions: Vec<MetaAction<PeerRequestId>>,
    ) {
        let me = cx.at.node;
        for action in actions {
            match action {
                MetaAction::Answer(peer_request_id, answer) => {
                    post.answer(cx, peer_request_id, answer.map(NodeReply::Meta));
                }
                MetaAction::Log(LogAction::Fetching(from)) => {
                    let leader = post.meta.leader;
                    let to = if [0, me].contains(&leader) { from } else { leader };
                    if to != 0 {
                        cx.send(to, PeerMessage::Fetching(GROUP));
                    }
                }
                MetaAction::Log(action) => {
                    post.send(cx, Addr::Log, MailboxMessage::Log(LogMessage::Of(META, action)));
                }
                // All nodes know each other from the start.
                MetaAction::Know(_) => {}
                MetaAction::Publish(snapshot, applied) => self.publish(post, cx, snapshot, applied),
                MetaAction::SetLeader(leader) => {
                    cx.sched.log(|| format!("node {me} knows that {leader} leads the meta group"));
                    post.meta.leader = leader;
                }
                MetaAction::Fetch(fetch) => post.fetch_meta(cx, fetch),
                MetaAction::Checkpoint(checkpoint) => {
                    post.send(cx, Addr::Checkpoint, MailboxMessage::Checkpoint(META, checkpoint));
                }
                MetaAction::After(wait, own) => cx.after(wait, NodeEvent::Meta(own)),
                // The server would panic here.
                MetaAction::Fail(reason) => {
                    cx.record.fail(Check::NodeFailures, format!("node {me} panics: {reason}"))
                }
            }
        }
    }

    fn publish(
        &self,
        post: &mut Mailboxes,
        cx: &mut NodeContext<'_>,
        snapshot: Arc<Snapshot>,
        applied: u64,
    ) {
        post.meta.applied = applied;
        if !cx.has_mutation(Mutation::ForgetShows) || cx.sched.rng.chance(90) {
            if snapshot.has_other_concurrency_limits(&self.known.snapshot()) {
                let wait = cx.sched.rng.millis(1, REROUTED_MAX_MS);
                cx.after(wait, NodeEvent::ConcurrencyChanged);
            }
            if let Some(limits) = snapshot.concurrency.get(&NAMESPACE) {
                cx.record.permits.record_shown(cx.sched.now, cx.at.node, limits.clone());
            }
            let queues = self.known.learn(snapshot, applied);
            if !queues.is_empty() {
                (cx.record.route, cx.record.rerouted_at) = (None, cx.sched.now);
                let wait = cx.sched.rng.millis(1, REROUTED_MAX_MS);
                cx.after(wait, NodeEvent::Rerouted(queues));
            }
        }
        let unseen = std::mem::take(&mut post.meta.unseen);
        let (seen, unseen) = unseen.into_iter().partition(|(index, _)| *index <= applied);
        post.meta.unseen = unseen;
        for (index, number) in seen {
            self.see(cx, number, index);
        }
    }

    /// Acknowledges a change, which this node now shows.
    fn see(&self, cx: &mut NodeContext<'_>, number: usize, index: u64) {
        cx.sched.log(|| format!("change {number} done at entry {index}"));
        cx.record.changes.end(cx.sched.now, number, Ok(index));
        let shown = self.known.snapshot();
        if let Some(name) = cx.record.changes.missing_namespace(number, &shown) {
            let me = cx.at.node;
            cx.record.fail(
                Check::MetaChanges,
                format!("node {me} does not show {name}, which it acknowledged"),
            );
        }
    }

    /// Handles a message from the replica's mailbox.
    pub(crate) fn take(
        &mut self,
        post: &mut Mailboxes,
        cx: &mut NodeContext<'_>,
        message: MetaMessage,
    ) {
        match message {
            MetaMessage::Input(input) => self.handle(post, cx, input),
            MetaMessage::Seen(number, index) => self.see(cx, number, index),
        }
    }

    pub(crate) fn own(
        &mut self,
        post: &mut Mailboxes,
        cx: &mut NodeContext<'_>,
        own: MetaSelfMessage,
    ) {
        self.handle(post, cx, Input::FromSelf(own));
    }
}

/// Messages for the replica, and for the clients that wait for it.
#[derive(Debug)]
pub(crate) enum MetaMessage {
    Input(Input<PeerRequestId>),
    /// This node already shows the change of this number, which was committed at this entry.
    Seen(usize, u64),
}

impl Mailboxes {
    /// Sends an input to the replica on this node.
    pub(crate) fn send_to_meta(&mut self, cx: &mut NodeContext<'_>, input: Input<PeerRequestId>) {
        self.send(cx, Addr::Meta, MailboxMessage::Meta(MetaMessage::Input(input)));
    }

    pub(crate) fn request_local_meta(
        &mut self,
        cx: &mut NodeContext<'_>,
        peer_request_id: PeerRequestId,
        request: MetaRequest,
    ) {
        self.send_to_meta(cx, Input::Request(request, peer_request_id));
    }

    fn fetch_meta(&mut self, cx: &mut NodeContext<'_>, Fetch { node, index, from, number }: Fetch) {
        let peer_request_id = self.open(cx, PendingRequest::MetaRows { node, number }, None);
        if node == 0 {
            let nobody = NodeEvent::Broken { number: peer_request_id.number, was_sent: false };
            return cx.after(RETRY_DELAY, nobody);
        }
        self.request_node(
            cx,
            node,
            peer_request_id,
            PeerRequest::Meta(MetaRequest::Rows(index, from)),
            ANSWER_TIMEOUT,
        );
    }

    /// Passes a fetched page to the replica, or the reason why there is none.
    pub(crate) fn fetched_meta(
        &mut self,
        cx: &mut NodeContext<'_>,
        number: u64,
        outcome: ReplyResult,
    ) {
        let page = outcome.and_then(|answer| match answer {
            NodeReply::Meta(MetaReply::Rows(page)) => Ok(page),
            other => Err(Error::internal(format!("no page: {other:?}"))),
        });
        let others = self.nodes.others();
        self.send_to_meta(cx, Input::Fetched { number, page, others });
    }

    /// Begins a client's change on this node. `number` is its index in the record.
    pub(crate) fn change(&mut self, cx: &mut NodeContext<'_>, number: usize, change: Change) {
        let search_limit = SearchLimit::new(cx.sched.now, LEADER_SEARCH_TIMEOUT);
        self.decide(cx, PendingChange { number, change, target: None, search_limit });
    }

    pub(crate) fn decide(&mut self, cx: &mut NodeContext<'_>, mut changing: PendingChange) {
        let leader = self.meta.leader;
        let request = MetaRequest::Change(changing.change.clone());
        let is_local = leader == cx.at.node || self.nodes.is_alone();
        changing.search_limit.record_attempt(cx.sched.now);
        changing.target = Some(leader).filter(|leader| *leader != 0 && !is_local);
        let peer_request_id = self.open(cx, PendingRequest::Change(changing), None);
        let number = peer_request_id.number;
        if is_local {
            self.request_local_meta(cx, peer_request_id, request);
            cx.after(ANSWER_TIMEOUT, NodeEvent::Broken { number, was_sent: true });
        } else if leader == 0 {
            cx.after(RETRY_DELAY, NodeEvent::Broken { number, was_sent: false });
        } else {
            self.request_node(
                cx,
                leader,
                peer_request_id,
                PeerRequest::Meta(request),
                ANSWER_TIMEOUT,
            );
        }
    }

    pub(crate) fn handle_change_reply(
        &mut self,
        cx: &mut NodeContext<'_>,
        mut changing: PendingChange,
        outcome: ReplyResult,
    ) {
        let (number, now) = (changing.number, cx.sched.now);
        let refused = match outcome {
            Ok(NodeReply::Meta(MetaReply::Committed(index))) => {
                if index > self.meta.applied {
                    self.meta.unseen.push((index, number));
                } else {
                    self.send(
                        cx,
                        Addr::Meta,
                        MailboxMessage::Meta(MetaMessage::Seen(number, index)),
                    );
                }
                return;
            }
            Ok(other) => Error::internal(format!("no change: {other:?}")),
            Err(Error::Moved { .. }) if now < changing.search_limit.record_refusal(now) => {
                let peer_request_id = self.open(cx, PendingRequest::Change(changing), None);
                return cx.after(RETRY_DELAY, NodeEvent::Retry(peer_request_id.number));
            }
            Err(Error::Moved { .. }) => Error::unavailable("the meta group has no leader now"),
            Err(error) => error,
        };
        cx.sched.log(|| format!("change {number} refused: {refused}"));
        cx.record.changes.end(cx.sched.now, number, Err(refused));
    }
}
