//! The cluster metadata on this node. Reads use a snapshot; changes go to the leader.

mod api_keys;
mod archive;
mod authentication;
mod claim;
mod cluster;
mod concurrency;
mod dry_run;
mod elections;
mod incarnations;
mod incidents;
mod limits;
mod registry;
mod role;
mod rules;
mod soft_deletion;
mod subscriptions;

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use everspan_peers::{PeerRequestError, Peers, RawResponse, SearchLimit, Topic};
use everspan_replication::{Handle, Votes};
use everspan_storage::{Page, Store};
use everspan_types::{Error, Result, ShardId, Time, wire};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};
use tracing::info;
use uuid::Uuid;

use crate::{
    change::Change,
    group::{GROUP, MetaGroup, MetaGroupStatus, MetaReplySender, request_rows},
    replica::{Input, MetaReply, MetaRequest},
    state::{
        Snapshot,
        members::{Member, MemberState, removed_node_error},
    },
    wire::MetaPeerRequest,
};

/// How long to search for a leader after the last one was lost.
const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a read of the metadata waits for the metadata Raft group to have a leader.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(5);
/// Delay between two attempts to find a leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Timeout for the leader's response to a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the response to a committed metadata change waits until all reachable nodes have applied it.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between the log messages of a starting node that waits for other nodes.
const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The error for a reply of the wrong variant, which is a bug.
fn unexpected_reply(answer: &MetaReply) -> Error {
    Error::internal(format!("the metadata Raft group responded with {answer:?}"))
}

/// Reads and changes the cluster metadata. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct MetaHandle {
    snapshot: Arc<ArcSwap<Snapshot>>,
    status: watch::Receiver<MetaGroupStatus>,
    inputs: mpsc::UnboundedSender<Input<MetaReplySender>>,
    peers: Peers,
    log: Handle,
    /// True if this node has backup storage configured for a continuous backup.
    has_store: Arc<AtomicBool>,
    confirmations: watch::Sender<claim::Confirmations>,
    /// Names of the namespaces that this node refuses to delete.
    protected: Arc<[String]>,
}

impl MetaHandle {
    /// Opens this node's replica of the metadata Raft group, whose initial members are `replicas`. Waits until the
    /// cluster has an ID, which needs a majority of them at the first start. The replica's task runs on the caller's
    /// runtime.
    ///
    /// # Errors
    /// If the rows are damaged or the group cannot be written.
    pub async fn open(
        log: Handle,
        store: Arc<dyn Store>,
        peers: Peers,
        replicas: &[u64],
        is_system: fn(&str) -> bool,
    ) -> Result<Self> {
        let (tx, inputs) = mpsc::unbounded_channel();
        let group =
            MetaGroup::open(peers.clone(), replicas, log.clone(), store, tx.clone(), is_system)?;
        let (snapshot, status) = (group.snapshot(), group.status());
        tokio::spawn(group.run(inputs));
        let this = Self {
            snapshot,
            status,
            inputs: tx,
            peers,
            log,
            has_store: Arc::default(),
            confirmations: watch::Sender::default(),
            protected: Arc::default(),
        };
        let is_open = |status: &MetaGroupStatus| {
            // A single node becomes the leader in a moment, and takes no calls before that.
            status.is_founded && (status.leader != 0 || !this.peers.is_alone())
        };
        let mut status = this.status.clone();
        loop {
            match tokio::time::timeout(WAIT_LOG_INTERVAL, status.wait_for(is_open)).await {
                Ok(Ok(_)) => break,
                Ok(Err(_)) => {
                    return Err(Error::internal(
                        "the metadata Raft group has stopped on this node",
                    ));
                }
                // The log has failed permanently, so this node cannot write anything.
                Err(_) if this.log.has_failed() => {
                    return Err(Error::internal("the log cannot be written"));
                }
                Err(_) => {
                    let there: Vec<u64> = this.peers.statuses().into_keys().collect();
                    info!(?there, ?replicas, "waiting for a majority of the cluster's nodes");
                }
            }
        }
        Ok(this)
    }

    /// The committed cluster metadata, as far as this node knows. It may be outdated.
    #[must_use]
    pub fn snapshot(&self) -> arc_swap::Guard<Arc<Snapshot>> {
        dry_run::snapshot().map_or_else(|| self.snapshot.load(), arc_swap::Guard::from_inner)
    }

    /// Like `snapshot`, but checks that a leader is reachable. A node that is cut off from the others does not
    /// see their changes. Waits up to 5 s for a leader.
    ///
    /// # Errors
    /// `UNAVAILABLE` if there is none.
    pub async fn snapshot_if_led(&self) -> Result<Arc<Snapshot>> {
        let until = Instant::now() + LEADER_WAIT_MAX;
        loop {
            let leader = self.leader();
            let is_led = leader == self.peers.me() || self.peers.is_reachable(leader);
            if is_led || self.peers.is_alone() {
                return Ok(arc_swap::Guard::into_inner(self.snapshot()));
            }
            if Instant::now() >= until {
                let what = "this node cannot reach a majority of the metadata Raft group's voters: see \
                     `everspan cluster nodes`";
                return Err(Error::unavailable(what));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Waits for the next metadata change after this call, even if the future is awaited later. Heartbeats to the
    /// backup or archive storage do not count as changes.
    pub fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut status = self.status.clone();
        let before = status.borrow_and_update().changed_at;
        async move {
            if status.wait_for(|now| now.changed_at != before).await.is_err() {
                // The group's task has ended, so the process ends, too.
                std::future::pending::<()>().await;
            }
        }
    }

    /// The protocol version that all nodes support.
    pub(crate) fn protocol(&self) -> u8 {
        self.peers.protocol()
    }

    /// The node that leads the metadata Raft group; 0 if unknown.
    #[must_use]
    pub fn leader(&self) -> u64 {
        self.status.borrow().leader
    }

    /// True if this node leads the metadata Raft group, as far as it knows.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.leader() == self.peers.me()
    }

    /// The voters of the metadata Raft group, as far as this node knows. A node gets its vote some time after
    /// [`Snapshot::meta_members`] lists it as a voter.
    pub async fn votes(&self) -> Votes {
        let (tx, statuses) = oneshot::channel();
        self.log.statuses(move |statuses| drop(tx.send(statuses)));
        let statuses = statuses.await.unwrap_or_default();
        let own = statuses.into_iter().find(|status| status.group == GROUP);
        own.map(|status| status.votes).unwrap_or_default()
    }

    /// Waits until this node sees all metadata changes that the leader has committed so far.
    ///
    /// # Errors
    /// `UNAVAILABLE` without a leader, or if this node does not get them in a few seconds.
    pub async fn catch_up(&self) -> Result<()> {
        // The cluster is founded, so this changes nothing. The leader of any release answers with its index.
        let cluster_id = self.snapshot().cluster_id;
        let index = self.decide(Change::Found(cluster_id)).await?;
        let mut status = self.status.clone();
        let seen = status.wait_for(|now| now.applied >= index);
        match tokio::time::timeout(PROPAGATION_TIMEOUT, seen).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Error::unavailable("this node's copy of the cluster metadata is out of date")),
        }
    }

    /// Index of the last committed log entry that [`Self::snapshot`] includes.
    #[must_use]
    pub fn applied_index(&self) -> u64 {
        self.status.borrow().applied
    }

    /// The other nodes among `nodes` that have applied every change that this node has.
    pub async fn caught_up_of(&self, nodes: &BTreeSet<u64>) -> BTreeSet<u64> {
        let request = wire::to_bytes(&MetaPeerRequest::AwaitIndex(self.status.borrow().applied));
        let requests = nodes.iter().filter(|node| **node != self.peers.me()).map(async |node| {
            let answer =
                self.peers.request(*node, Topic::Meta, request.clone(), PROPAGATION_TIMEOUT).await;
            answer.is_ok().then_some(*node)
        });
        futures::future::join_all(requests).await.into_iter().flatten().collect()
    }

    /// Registers this node with the cluster, before it opens its own replica. `founded` lists the nodes to ask: those
    /// that report an existing cluster.
    ///
    /// # Errors
    /// See [`crate::Meta::join`]; `UNAVAILABLE` if none of them can commit the change now.
    pub async fn join(
        peers: &Peers,
        founded: &[u64],
        dir: Uuid,
        address: &str,
        now: Time,
    ) -> Result<()> {
        let change = Change::Join(peers.me(), dir, address.to_owned(), None);
        let joined = Self::decide_at_any(peers, founded, change.clone()).await;
        let Err(Error::NotFound(_)) = joined else { return joined };
        Self::decide_at_any(peers, founded, Change::AdmitLate(peers.me(), now)).await?;
        Self::decide_at_any(peers, founded, change).await
    }

    async fn decide_at_any(peers: &Peers, founded: &[u64], change: Change) -> Result<()> {
        let request = wire::to_bytes(&MetaPeerRequest::Change(change));
        for node in founded {
            let answer = peers.request(*node, Topic::Meta, request.clone(), CHANGE_TIMEOUT).await;
            let Ok(answer) = answer else { continue };
            match wire::from_bytes::<Result<u64>>(&answer) {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(error @ (Error::FailedPrecondition(_) | Error::NotFound(_)))) => {
                    return Err(error);
                }
                // That node does not lead, or cannot answer now.
                Ok(Err(_)) | Err(_) => {}
            }
        }
        Err(Error::unavailable("the metadata Raft group has no leader now"))
    }

    /// Registers this node with the cluster, after it opened its own replica. Waits for a leader.
    ///
    /// # Errors
    /// See [`crate::Meta::join`].
    pub async fn confirm_membership(&self, dir: Uuid, address: &str, zone: &str) -> Result<()> {
        self.retry_until_answered(async || self.try_joined(dir, address, zone).await).await
    }

    async fn try_joined(&self, dir: Uuid, address: &str, zone: &str) -> Result<()> {
        let me = self.peers.me();
        let is_known = {
            let snapshot = self.snapshot();
            let member = snapshot.members.get(&me);
            if member.is_some_and(|m| m.state == MemberState::Removed) {
                return Err(removed_node_error(me));
            }
            let is_same = |m: &Member| m.address == address && m.zone == zone;
            snapshot.nodes.get(&me) == Some(&dir) && member.is_some_and(is_same)
        };
        // This node may have been removed while it was away. Then the others ignore it, and no leader answers.
        let statuses = self.peers.statuses().into_iter();
        // Nor does a leader reach it at a new address. A clone must not take the address from its original.
        let has_moved = self.snapshot().members.get(&me).is_some_and(|m| m.address != address)
            && !self.peers.has_duplicate_process();
        let who = statuses.filter(|(_, s)| {
            s.is_stranger || has_moved && s.process.is_some() && s.reaches_this_process.is_none()
        });
        let who: Vec<u64> = who.map(|(node, _)| node).collect();
        let change = Change::Join(me, dir, address.to_owned(), None);
        if let Err(error @ Error::FailedPrecondition(_)) =
            Self::decide_at_any(&self.peers, &who, change).await
        {
            return Err(error);
        }
        if is_known {
            return Ok(());
        }
        let zone = Some(zone.to_owned());
        self.change(Change::Join(me, dir, address.to_owned(), zone)).await
    }

    /// Retries a call until the metadata Raft group replies, and logs the reason for the wait. A starting node uses
    /// it, because it cannot continue without the reply. A node without a cluster does not wait.
    ///
    /// # Errors
    /// The errors of `call` that do not come from a missing leader.
    pub async fn retry_until_answered(&self, call: impl AsyncFn() -> Result<()>) -> Result<()> {
        let mut logged_at: Option<Instant> = None;
        loop {
            let reason = match call().await {
                Err(Error::Unavailable(reason)) if !self.peers.is_alone() => reason,
                other => return other,
            };
            let is_refused_by_mode =
                self.snapshot().refusal() == Some(Error::Unavailable(reason.clone()));
            if self.log.has_failed() || is_refused_by_mode {
                return Err(Error::Unavailable(reason));
            }
            if logged_at.is_none_or(|logged_at| logged_at.elapsed() >= WAIT_LOG_INTERVAL) {
                logged_at = Some(Instant::now());
                let there: Vec<u64> = self.peers.statuses().into_keys().collect();
                info!(?there, reason, "waiting until the cluster accepts writes");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Sends a change to the leader, and waits for its commit. When this returns, every reachable node sees the change,
    /// except very slow ones.
    pub(crate) async fn change(&self, change: Change) -> Result<()> {
        if let Some(outcome) = dry_run::decide(&change) {
            return outcome;
        }
        let index = self.change_here(change).await?;
        if !self.peers.is_alone() {
            let request = wire::to_bytes(&MetaPeerRequest::AwaitIndex(index));
            let others = self.peers.statuses().into_keys();
            let seen = others.map(|node| {
                self.peers.request(node, Topic::Meta, request.clone(), PROPAGATION_TIMEOUT)
            });
            // Unreachable nodes see the change later.
            let _ = futures::future::join_all(seen).await;
        }
        Ok(())
    }

    /// Like [`Self::change`], but waits only until this node sees the change. Returns the change's log index.
    async fn change_here(&self, change: Change) -> Result<u64> {
        let index = self.decide_through_elections(change).await?;
        let mut status = self.status.clone();
        let seen = status.wait_for(|now| now.applied >= index);
        // A node that lags far behind sees the change later.
        let _ = tokio::time::timeout(PROPAGATION_TIMEOUT, seen).await;
        Ok(index)
    }

    async fn decide(&self, change: Change) -> Result<u64> {
        if dry_run::snapshot().is_some() {
            return Err(Error::internal("a dry run cannot make this change"));
        }
        let mut search_limit = SearchLimit::new(Instant::now(), LEADER_SEARCH_TIMEOUT);
        loop {
            let leader = self.leader();
            search_limit.record_attempt(Instant::now());
            let outcome = if leader == self.peers.me() || self.peers.is_alone() {
                self.decide_locally(change.clone()).await
            } else {
                self.decide_there(leader, &change).await
            };
            let Err(Error::Moved { .. }) = outcome else { return outcome };
            let now = Instant::now();
            if now >= search_limit.record_refusal(now) {
                return Err(Error::unavailable("the metadata Raft group has no leader now"));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Sends a request to this node's replica of the metadata Raft group, and waits for the reply.
    async fn request(&self, request: MetaRequest) -> Result<MetaReply> {
        let gone = || Error::unavailable("the metadata Raft group has stopped on this node");
        let (done, answer) = oneshot::channel();
        self.inputs.send(Input::Request(request, done)).map_err(|_| gone())?;
        answer.await.map_err(|_| gone())?
    }

    async fn decide_locally(&self, change: Change) -> Result<u64> {
        match tokio::time::timeout(CHANGE_TIMEOUT, self.request(MetaRequest::Change(change))).await
        {
            Ok(Ok(MetaReply::Committed(index))) => Ok(index),
            Ok(Ok(other)) => Err(unexpected_reply(&other)),
            Ok(Err(error)) => Err(error),
            Err(_) => {
                Err(Error::unavailable("the metadata Raft group's log cannot be written now"))
            }
        }
    }

    async fn decide_there(&self, leader: u64, change: &Change) -> Result<u64> {
        let request = wire::to_bytes(&MetaPeerRequest::Change(change.clone()));
        let answer = self.peers.request(leader, Topic::Meta, request, CHANGE_TIMEOUT).await;
        let answer = answer.map_err(|e| match e {
            PeerRequestError::NotSent(_) => Error::Moved { shard: ShardId(0), leader: 0 },
            PeerRequestError::Unknown(reason) => Error::unavailable(reason),
        })?;
        wire::from_bytes::<Result<u64>>(&answer)
            .map_err(|e| Error::internal(format!("node {leader} responded with {e}")))?
    }

    /// Checks whether earlier reads have found damaged metadata rows. Only a cluster without other nodes reports them.
    ///
    /// # Errors
    /// `Damaged` if this is a standby that can get the rows from its primary's backup. `Internal` if the rows may exist
    /// only in this cluster.
    pub async fn check_known_damage(&self) -> Result<()> {
        // The page after the last key costs no read.
        self.local_rows(0, Bytes::from_static(&[u8::MAX])).await.map(drop)
    }

    /// Reads a page of this node's metadata rows, starting at the key `from`, as of the log index `index` or later.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the replica lags, or cannot read them. It then repairs damaged ones.
    pub async fn local_rows(&self, index: u64, from: Bytes) -> Result<Page> {
        match self.request(MetaRequest::Rows(index, from)).await? {
            MetaReply::Rows(page) => Ok(page),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Reads a page of metadata rows from the replica on another node, like [`Self::local_rows`] does on this one.
    ///
    /// # Errors
    /// Also if that node does not answer.
    pub async fn remote_rows(&self, node: u64, index: u64, from: Bytes) -> Result<Page> {
        request_rows(&self.peers, node, index, from).await
    }

    /// Answers a metadata request from another node. Before a node that has lost its log may rejoin, `check_spare` is
    /// called for it, and must fail if a shard may still need that node's old log.
    ///
    /// # Errors
    /// If the bytes do not decode.
    pub async fn answer(
        &self,
        request: Bytes,
        check_spare: impl FnOnce(u64) -> futures::future::BoxFuture<'static, Result<()>>,
    ) -> RawResponse {
        let request: MetaPeerRequest = wire::from_bytes(&request)?;
        Ok(match request {
            // A new node knows only the initial members, and the leader may be another node.
            MetaPeerRequest::Change(change @ (Change::Join(..) | Change::AdmitLate(..))) => {
                wire::to_bytes(&self.decide(change).await)
            }
            MetaPeerRequest::Change(change) => wire::to_bytes(&self.decide_locally(change).await),
            MetaPeerRequest::Rows(index, from) => {
                wire::to_bytes(&self.local_rows(index, from).await)
            }
            MetaPeerRequest::Reincarnate(node, dir, address) => {
                wire::to_bytes(&self.grant_incarnation(node, dir, address, check_spare(node)).await)
            }
            MetaPeerRequest::AwaitIndex(index) => {
                let mut status = self.status.clone();
                let _ = status.wait_for(|now| now.applied >= index).await;
                wire::to_bytes(&Ok::<_, Error>(()))
            }
        })
    }
}
