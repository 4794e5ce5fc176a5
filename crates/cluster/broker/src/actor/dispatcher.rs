//! Sends messages to brokers: to the actors of this node, and to other nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::{Arc, OnceLock},
    time::Duration,
};

use everspan_peers::{PeerRequestError, Peers, Topic};
use everspan_types::{Error, Offer, Result, ShardId, wire};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::{self, error::TrySendError};

use super::{BrokerInput, PollReplySender, handle::BrokerHandle};
use crate::{
    broker::message::Broadcast,
    owners::{BrokerMessage, OutgoingRequest, Owners, RETRY_PAUSE},
    plans::PartitionKey,
    wire::BrokerRequest,
};

/// Timeout of requests to other nodes, except polls.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Most tasks on their way to one node. That node reads further ones from the shards.
const OFFERS_MAX: usize = 50_000;
/// Most tasks in one message.
const OFFERS_AT_ONCE: usize = 512;

/// Reaches all brokers of the cluster. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct Dispatcher {
    pub(crate) owners: Owners<Peers>,
    /// The actors of this node. Empty while the node is starting.
    handles: Arc<OnceLock<Vec<BrokerHandle>>>,
    offer_buffers: Arc<Mutex<BTreeMap<u64, OfferBuffer>>>,
}

/// Tasks on their way to one node.
#[derive(Debug)]
struct OfferBuffer {
    offers: mpsc::Sender<Offer>,
    /// Shards whose tasks did not fit. The node must read their backlogs.
    unsent: Arc<Mutex<BTreeSet<ShardId>>>,
}

impl Dispatcher {
    pub(crate) fn new(peers: Peers) -> Self {
        Self { owners: Owners::new(peers), handles: Arc::default(), offer_buffers: Arc::default() }
    }

    /// Sets the actors of this node.
    pub(crate) fn set_handles(&self, handles: Vec<BrokerHandle>) {
        // The actors start only once, so this cannot fail.
        let _ = self.handles.set(handles);
    }

    /// The actors of this node.
    pub(crate) fn handles(&self) -> &[BrokerHandle] {
        self.handles.get().map_or(&[], Vec::as_slice)
    }

    /// The index of the actor for a partition, if this node owns it. The partitions of a queue are spread over
    /// the actors.
    fn thread(&self, partition: &PartitionKey) -> usize {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&partition.queue);
        let peers = &self.owners.nodes;
        let round = match partition.number as usize {
            0 => 0,
            number if peers.is_alone() => number,
            number => match self.owners.plans.partitioning(&partition.queue).layout() {
                Some(layout) => layout.neighbours_before(number),
                None => number / peers.view().count().max(1),
            },
        };
        let count = self.handles().len().max(1);
        (usize::try_from(hash % count as u64).unwrap_or(0) + round) % count
    }

    /// True if this node owns a partition and this actor holds it.
    pub(crate) fn is_local(&self, partition: &PartitionKey, thread: usize) -> bool {
        self.owners.elsewhere(partition).is_none() && self.thread(partition) == thread
    }

    /// The actor for a partition, if this node owns it. None while the node is starting.
    pub(crate) fn handle(&self, partition: &PartitionKey) -> Option<&BrokerHandle> {
        self.handles().get(self.thread(partition))
    }

    /// Sends a message to all actors of this node.
    pub(crate) fn send_all(&self, broadcast: &Broadcast) {
        for handle in self.handles() {
            handle.send(BrokerInput::Broadcast(broadcast.clone()));
        }
    }

    /// Sends messages without waiting for them to arrive.
    pub(crate) fn send_each(&self, messages: Vec<BrokerMessage<PollReplySender>>) {
        for message in messages {
            self.send(message);
        }
    }

    /// Sends one message without waiting for it to arrive.
    pub(crate) fn send(&self, message: BrokerMessage<PollReplySender>) {
        match message {
            BrokerMessage::Local(input) => {
                // While the node is starting, no poll waits. The first poll makes the queue read all shards'
                // backlogs.
                if let Some(handle) = input.partition().and_then(|partition| self.handle(partition))
                {
                    handle.send(input);
                }
            }
            BrokerMessage::AllLocal(broadcast) => self.send_all(&broadcast),
            BrokerMessage::Offer(node, offer) => self.offer_there(node, offer),
            BrokerMessage::Remote(outgoing) => {
                let this = self.clone();
                tokio::spawn(async move {
                    if this
                        .request::<()>(outgoing.node, &outgoing.request, REQUEST_TIMEOUT)
                        .await
                        .is_err()
                    {
                        this.retry(outgoing).await;
                    }
                });
            }
        }
    }

    async fn retry(&self, outgoing: OutgoingRequest) {
        tokio::time::sleep(RETRY_PAUSE).await;
        self.send_each(self.owners.retry(outgoing));
    }

    /// Sends a request to a node and waits for the answer.
    pub(crate) async fn request<T: DeserializeOwned>(
        &self,
        node: u64,
        request: &BrokerRequest,
        wait: Duration,
    ) -> Result<T, PeerRequestError> {
        let request = wire::to_bytes(request);
        let answer = self.owners.nodes.request(node, Topic::Brokers, request, wait).await?;
        let bad = |e| PeerRequestError::Unknown(format!("node {node} responded with {e}"));
        wire::from_bytes(&answer).map_err(bad)
    }

    /// Like `request`, for requests without side effects.
    ///
    /// # Errors
    /// `UNAVAILABLE` if there is no answer.
    pub(crate) async fn read<T: DeserializeOwned>(
        &self,
        node: u64,
        request: &BrokerRequest,
    ) -> Result<T> {
        let answer = self.request(node, request, REQUEST_TIMEOUT).await;
        answer.map_err(|e| Error::unavailable(e.to_string()))
    }

    /// Offers a task to another node's broker. Tasks that arrive while a message is on its way share the next
    /// one.
    fn offer_there(&self, node: u64, offer: Offer) {
        let mut offer_buffers = self.offer_buffers.lock();
        let buffer = offer_buffers.entry(node).or_insert_with(|| {
            let (offers, rx) = mpsc::channel(OFFERS_MAX);
            let unsent = Arc::default();
            tokio::spawn(self.clone().feed(node, rx, Arc::clone(&unsent)));
            OfferBuffer { offers, unsent }
        });
        // The receiver is gone only if its arbiter stopped, together with the node.
        if let Err(TrySendError::Full(offer)) = buffer.offers.try_send(offer) {
            buffer.unsent.lock().insert(offer.shard);
        }
    }

    async fn feed(
        self,
        node: u64,
        mut offers: mpsc::Receiver<Offer>,
        unsent: Arc<Mutex<BTreeSet<ShardId>>>,
    ) {
        let mut batch = Vec::new();
        while offers.recv_many(&mut batch, OFFERS_AT_ONCE).await > 0 {
            for shard in std::mem::take(&mut *unsent.lock()) {
                let request = BrokerRequest::Refresh { shard };
                self.send(BrokerMessage::Remote(OutgoingRequest::to(node, request)));
            }
            let outgoing = OutgoingRequest::offers(node, std::mem::take(&mut batch));
            if self.request::<()>(node, &outgoing.request, REQUEST_TIMEOUT).await.is_err() {
                // Retry in the background: the next tasks must not wait for a node that may be gone.
                let this = self.clone();
                tokio::spawn(async move { this.retry(outgoing).await });
            }
        }
    }
}
