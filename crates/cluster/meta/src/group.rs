//! The task that drives this node's replica of Raft group 0. It passes inputs to the replica and executes its
//! actions.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use everspan_peers::{Peers, Topic};
use everspan_replication::{Handle, RowsAt};
use everspan_storage::{Checkpoint, Fetch, Page, Store, Table};
use everspan_types::{Error, Result, ShardId, wire};
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{error, warn};
use uuid::Uuid;

use crate::{
    replica::{
        Input, MetaAction, MetaReplicaOptions, MetaReply, MetaSelfMessage, NodeStatus, Replica,
    },
    state::{Snapshot, members::MemberState},
    wire::MetaPeerRequest,
};

/// The ID of the metadata Raft group in the log and in the database.
pub const GROUP: u64 = 0;
/// Maximum number of operations in one database write of a checkpoint.
const CHECKPOINT_BATCH: usize = 1_000;

/// Receives the answer to a request.
pub(crate) type MetaReplySender = oneshot::Sender<Result<MetaReply>>;

/// The status of this node's replica of the metadata Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MetaGroupStatus {
    /// The leading node; 0 if unknown.
    pub(crate) leader: u64,
    /// The published metadata includes all committed log entries up to this index.
    pub(crate) applied: u64,
    /// Index of the last applied log entry, not counting the latest ones if they only record heartbeats to the backup
    /// or archive storage.
    pub(crate) changed_at: u64,
    /// True if the cluster has an ID.
    pub(crate) is_founded: bool,
}

pub(crate) struct MetaGroup {
    replica: Replica<MetaReplySender>,
    store: Arc<dyn Store>,
    log: Handle,
    peers: Peers,
    snapshot: Arc<ArcSwap<Snapshot>>,
    status: watch::Sender<MetaGroupStatus>,
    inputs: mpsc::UnboundedSender<Input<MetaReplySender>>,
}

fn node_status(log: &Handle, peers: &Peers) -> NodeStatus {
    NodeStatus { stalled: log.stall_reason(), has_others: peers.has_others() }
}

impl MetaGroup {
    /// Opens this node's metadata replica and loads its stored state. The task then does its work in response to
    /// inputs.
    pub(crate) fn open(
        peers: Peers,
        initial_members: &[u64],
        log: Handle,
        store: Arc<dyn Store>,
        inputs: mpsc::UnboundedSender<Input<MetaReplySender>>,
        is_system: fn(&str) -> bool,
    ) -> Result<Self> {
        let internal = |e: String| Error::internal(format!("metadata Raft group: {e}"));
        let mut table =
            Table::open(ShardId(0), store.clone()).map_err(|e| internal(e.to_string()))?;
        if table.is_index_lost() {
            table.begin_after(log.compacted_index(GROUP).map_err(|e| internal(e.to_string()))?);
        }
        let restored = table.restored().map_err(|e| internal(e.to_string()))?;
        let rows = RowsAt { applied: table.applied(), restored };
        let options = MetaReplicaOptions {
            me: peers.me(),
            initial_members: initial_members.to_vec(),
            is_alone: peers.is_alone(),
            cluster_id: Uuid::new_v4(),
            is_system,
        };
        let replica = Replica::open(table, options, &node_status(&log, &peers))?;
        let events = inputs.clone();
        let sink = Box::new(move |batch| {
            // The receiver lives as long as the server.
            let _ = events.send(Input::LogEvents(batch));
        });
        log.register(GROUP, rows, initial_members, sink).map_err(|e| internal(e.to_string()))?;
        let (snapshot, status) = (Arc::default(), watch::channel(MetaGroupStatus::default()).0);
        let mut this = Self { replica, store, log, peers, snapshot, status, inputs };
        let actions = this.replica.begin();
        this.act(actions);
        Ok(this)
    }

    pub(crate) fn snapshot(&self) -> Arc<ArcSwap<Snapshot>> {
        self.snapshot.clone()
    }

    pub(crate) fn status(&self) -> watch::Receiver<MetaGroupStatus> {
        self.status.subscribe()
    }

    /// Handles the replica's inputs until all senders of the `inputs` channel are dropped.
    pub(crate) async fn run(mut self, mut inputs: mpsc::UnboundedReceiver<Input<MetaReplySender>>) {
        while let Some(input) = inputs.recv().await {
            let actions = self.replica.handle(&node_status(&self.log, &self.peers), input);
            self.act(actions);
        }
    }

    fn act(&mut self, actions: Vec<MetaAction<MetaReplySender>>) {
        for action in actions {
            match action {
                // The caller may have gone away.
                MetaAction::Answer(caller, answer) => drop(caller.send(answer)),
                MetaAction::Log(action) => self.log.act(GROUP, action),
                MetaAction::Know(members) => {
                    for (node, member) in &members {
                        if member.state == MemberState::Removed {
                            self.peers.forget(*node);
                        } else if let Err(error) = self.peers.know(*node, &member.address) {
                            warn!(node, error = error.to_string(), "a node has an invalid address");
                        }
                    }
                }
                MetaAction::Publish(snapshot, applied) => self.publish(snapshot, applied),
                MetaAction::SetLeader(leader) => {
                    self.status.send_modify(|status| status.leader = leader);
                }
                MetaAction::Fetch(fetch) => self.fetch(fetch),
                MetaAction::Checkpoint(checkpoint) => self.write(checkpoint),
                MetaAction::After(wait, own) => self.later(wait, own),
                MetaAction::Fail(reason) => {
                    error!(reason, "the metadata Raft group failed");
                    panic!("{reason}");
                }
            }
        }
    }

    fn publish(&self, snapshot: Arc<Snapshot>, applied: u64) {
        if !self.peers.is_alone() {
            self.peers.raise_protocol(snapshot.protocol);
            if snapshot.protocol >= wire::PROTOCOL_OLDEST {
                self.log.set_incarnations(snapshot.returned_ids());
            }
        }
        let is_founded = !snapshot.cluster_id.is_nil();
        let earlier = self.snapshot.swap(snapshot.clone());
        let is_beat = snapshot.claims.is_a_beat_after(&earlier.claims);
        self.status.send_modify(|status| {
            if !is_beat || applied != status.applied + 1 {
                status.changed_at = applied;
            }
            (status.applied, status.is_founded) = (applied, is_founded);
        });
    }

    /// The write can wait long for the database's lock, and this task shares its thread with the node's requests.
    fn write(&self, checkpoint: Checkpoint) {
        let (store, inputs) = (self.store.clone(), self.inputs.clone());
        tokio::task::spawn_blocking(move || {
            let is_written = checkpoint.write(&*store, CHECKPOINT_BATCH).is_ok();
            let _ = inputs.send(Input::CheckpointDone(is_written));
        });
    }

    fn later(&self, wait: Duration, own: MetaSelfMessage) {
        let inputs = self.inputs.clone();
        tokio::spawn(async move {
            tokio::time::sleep(wait).await;
            let _ = inputs.send(Input::FromSelf(own));
        });
    }

    fn fetch(&self, Fetch { node, index, from, number }: Fetch) {
        let (peers, inputs) = (self.peers.clone(), self.inputs.clone());
        tokio::spawn(async move {
            let page = request_rows(&peers, node, index, from).await;
            let others = peers.statuses().into_keys().collect();
            let _ = inputs.send(Input::Fetched { number, page, others });
        });
    }
}

/// Requests a page of another node's metadata rows, starting at the key `from`, as of the log index `index` or later.
pub(crate) async fn request_rows(
    peers: &Peers,
    node: u64,
    index: u64,
    from: bytes::Bytes,
) -> Result<Page> {
    let request = wire::to_bytes(&MetaPeerRequest::Rows(index, from));
    let wait = peers.bulk_wait(node, Peers::BULK_WAIT_MIN);
    let answer = peers.request_bulk(node, Topic::Meta, request, wait).await;
    let answer = answer.map_err(|error| Error::unavailable(error.to_string()))?;
    wire::from_bytes::<Result<Page>>(&answer).map_err(|e| Error::internal(e.to_string()))?
}
