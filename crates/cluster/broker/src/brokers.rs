//! The interface to the brokers, for the rest of the node.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use actix::ArbiterHandle;
use bytes::Bytes;
use everspan_clock::unskipped_time as now;
use everspan_peers::{PeerRequestError, Peers, RawResponse, ResponseError, SearchLimit};
use everspan_types::{
    Error, NamespaceId, Offer, Poller, QueueKey, Result, ShardId, StartedTask, wire,
};
use futures::future::{join_all, try_join_all};
use tokio::sync::{oneshot, watch};

use crate::{
    actor::{
        BrokerActor, BrokerInput, DescribePartition, IsHandingOut, ListPolled, NodeDriver,
        dispatcher::Dispatcher, handle::BrokerHandle,
    },
    backlog::BacklogCounts,
    broker::message::{Broadcast, ReservedPoll},
    config::QueueConfigs,
    owners::{BrokerMessage, IncomingRequest, OutgoingRequest, Owners, came_back},
    plans::PartitionKey,
    poll_search::{PollSearch, PollStep},
    polled::PolledQueue,
    queue::QueueStatus,
    scale::PartitionLimits,
    source::{StartError, TaskSource, count},
    wire::{BrokerRequest, PollReply, PollRequest},
};

/// How long to search for the new owner of a partition after the last one failed, and the delay between
/// attempts.
const OWNER_SEARCH: (Duration, Duration) = (Duration::from_secs(3), Duration::from_millis(50));
/// Extra time for another node's reply after the poll's own wait.
const POLL_GRACE: Duration = Duration::from_secs(1);

/// All brokers of the cluster: those of this node directly, the others by messages. Cloning is cheap. Callable
/// from any thread of a tokio runtime.
#[derive(Clone)]
pub struct Brokers {
    dispatcher: Dispatcher,
    source: Arc<dyn TaskSource>,
    next_poll: Arc<AtomicU64>,
    /// True if polls are released because the node is about to stop.
    released: Arc<watch::Sender<bool>>,
}

impl std::fmt::Debug for Brokers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Brokers").field("actors", &self.dispatcher.handles().len()).finish()
    }
}

/// Cancels a poll when its caller goes away.
struct PollGuard {
    handle: BrokerHandle,
    cancel: Option<(PartitionKey, u64)>,
}

impl Drop for PollGuard {
    fn drop(&mut self) {
        if let Some((partition, poll_id)) = self.cancel.take() {
            self.handle.send(BrokerInput::Cancel { partition, poll_id });
        }
    }
}

fn broker_stopped_error() -> Error {
    Error::unavailable("the task queue's broker has stopped")
}

impl Brokers {
    /// Starts one actor on each of `arbiters`. `rate_max` limits the tasks a second of each queue, `partitions`
    /// their number of partitions.
    ///
    /// # Errors
    /// If an arbiter is gone.
    pub async fn start(
        peers: Peers,
        arbiters: &[ArbiterHandle],
        source: Arc<dyn TaskSource>,
        configs: Arc<dyn QueueConfigs>,
        rate_max: f64,
        partitions: PartitionLimits,
    ) -> Result<Self> {
        let dispatcher = Dispatcher::new(peers);
        let mut handles = Vec::new();
        for (thread, arbiter) in arbiters.iter().enumerate() {
            let (tx, rx) = oneshot::channel();
            let (source, configs) = (source.clone(), configs.clone());
            let dispatcher = dispatcher.clone();
            arbiter.spawn_fn(move || {
                let node = NodeDriver { source, configs, dispatcher, thread };
                let _ = tx.send(BrokerActor::spawn(node, rate_max, partitions));
            });
            handles.push(rx.await.map_err(|_| Error::internal("an arbiter thread has stopped"))?);
        }
        dispatcher.set_handles(handles);
        Ok(Self { dispatcher, source, next_poll: Arc::default(), released: Arc::default() })
    }

    fn owners(&self) -> &Owners<Peers> {
        &self.dispatcher.owners
    }

    /// Moves partitions when nodes join or leave. Runs forever.
    pub async fn follow_nodes(self) {
        let peers = &self.owners().nodes;
        let mut views = peers.watch();
        let mut before = views.borrow().clone();
        while views.changed().await.is_ok() {
            let view = views.borrow_and_update().clone();
            self.dispatcher.send_all(&Broadcast::NodesChanged);
            for node in came_back(&before, &view, peers.me()) {
                for shard in self.source.shards() {
                    let request = BrokerRequest::Refresh { shard };
                    self.dispatcher.send(BrokerMessage::Remote(OutgoingRequest::to(node, request)));
                }
            }
            before = view;
        }
    }

    /// Offers tasks without waiting.
    pub fn offer(&self, offers: Vec<Offer>) {
        for offer in offers {
            self.dispatcher.send(self.owners().offer(offer));
        }
    }

    /// Reserves a poll that waits on this node, for a workflow task that is not committed yet. Returns its worker, and
    /// the callback that must get the result of the task's start.
    #[must_use]
    pub fn reserve(
        &self,
        offer: &Offer,
    ) -> Option<(Poller, impl FnOnce(Result<StartedTask, StartError>) + Send + use<>)> {
        let partition = self.owners().local_partition(offer)?;
        let handle = self.dispatcher.handle(&partition)?;
        let ReservedPoll { partition, match_id, poller } = handle.reserve(partition, offer)?;
        let handle = handle.clone();
        let report =
            move |outcome| handle.send(BrokerInput::Started { partition, match_id, outcome });
        let has_peers = !self.owners().nodes.is_alone();
        let retry = has_peers.then(|| (self.source.clone(), offer.clone(), poller.clone()));
        let done = move |outcome: Result<StartedTask, StartError>| match (outcome, retry) {
            // The start may be committed although the shard lost its leader. The next leader knows.
            (Err(StartError::Unavailable(_)), Some((source, offer, poller))) => {
                source.start(offer, poller, Box::new(report));
            }
            (outcome, _) => report(outcome),
        };
        Some((poller, done))
    }

    /// Waits up to `wait` for a task. Dropping the future cancels the poll.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the broker is gone.
    pub async fn poll(
        &self,
        queue: QueueKey,
        poller: Poller,
        wait: Duration,
    ) -> Result<Option<StartedTask>> {
        let mut search = PollSearch::new(queue, Instant::now() + wait);
        loop {
            let left = search.until().saturating_duration_since(Instant::now());
            let partition = search.next(&self.owners().plans);
            let polled = match self.owners().elsewhere(&partition) {
                Some(node) => {
                    let mut released = self.released.subscribe();
                    let released = async move { released.wait_for(|is| *is).await.is_ok() };
                    tokio::select! {
                        polled = self.poll_there(node, partition, &poller, left, false) => polled,
                        // The poll may have got a task at this very moment.
                        _ = released => return Ok(self.recover_started_task(&poller).await),
                    }
                }
                None => self.poll_locally(partition, &poller, left).await?,
            };
            match search.handle_reply(Instant::now(), polled) {
                PollStep::Done(task) => return Ok(task),
                PollStep::PollAgain(pause) if pause.is_zero() => {}
                PollStep::PollAgain(pause) => tokio::time::sleep(pause).await,
            }
        }
    }

    async fn poll_locally(
        &self,
        partition: PartitionKey,
        poller: &Poller,
        wait: Duration,
    ) -> Result<PollReply> {
        let handle = self.dispatcher.handle(&partition).ok_or_else(broker_stopped_error)?;
        let poll_id = self.next_poll.fetch_add(1, Ordering::Relaxed);
        let (caller, answer) = oneshot::channel();
        let cancel = Some((partition.clone(), poll_id));
        let mut guard = PollGuard { handle: handle.clone(), cancel };
        let poller = poller.clone();
        handle.send(BrokerInput::Poll { partition, poll_id, poller, wait, caller });
        let answer = answer.await;
        guard.cancel = None;
        answer.map_err(|_| broker_stopped_error())
    }

    async fn poll_there(
        &self,
        node: u64,
        partition: PartitionKey,
        poller: &Poller,
        wait: Duration,
        is_forwarded: bool,
    ) -> PollReply {
        let nanos = u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX);
        let poll = PollRequest { partition, poller: poller.clone(), wait: nanos, is_forwarded };
        let request = BrokerRequest::Poll(poll);
        match self.dispatcher.request(node, &request, wait + POLL_GRACE).await {
            Ok(polled) => polled,
            Err(PeerRequestError::NotSent(_)) => PollReply::Moved,
            // The node may have started a task for this poll. No other poll would ever get that task.
            Err(PeerRequestError::Unknown(_)) => {
                self.recover_started_task(poller).await.map_or(PollReply::Moved, PollReply::Task)
            }
        }
    }

    async fn recover_started_task(&self, poller: &Poller) -> Option<StartedTask> {
        let (tx, rx) = oneshot::channel();
        let done = Box::new(move |task| {
            // The caller may have gone away.
            let _ = tx.send(task);
        });
        self.source.recover_started_task(poller.clone(), done);
        rx.await.ok().flatten()
    }

    /// Answers a request from another node's brokers.
    ///
    /// # Errors
    /// If the bytes do not decode, or the broker is gone.
    pub async fn answer(&self, request: Bytes) -> RawResponse {
        let request: BrokerRequest = wire::from_bytes(&request)?;
        match self.owners().receive(now(), request) {
            IncomingRequest::Poll { owner, partition, poller, wait } => {
                let polled = match owner {
                    Some(node) => self.poll_there(node, partition, &poller, wait, true).await,
                    None => {
                        let polled = self.poll_locally(partition, &poller, wait).await;
                        polled.map_err(|e| ResponseError::Failed(Box::new(e)))?
                    }
                };
                Ok(wire::to_bytes(&polled))
            }
            IncomingRequest::Describe(partition) => {
                let status = self
                    .describe_locally(partition)
                    .await
                    .map_err(|e| ResponseError::Failed(Box::new(e)))?;
                Ok(wire::to_bytes(&status))
            }
            IncomingRequest::Polled(namespace) => {
                Ok(wire::to_bytes(&self.polled_locally(namespace).await))
            }
            IncomingRequest::Messages(messages) => {
                self.dispatcher.send_each(messages);
                Ok(wire::to_bytes(&()))
            }
        }
    }

    /// The status of a queue, over all its partitions.
    ///
    /// # Errors
    /// `UNAVAILABLE` if a broker is gone.
    pub async fn describe(&self, queue: QueueKey) -> Result<QueueStatus> {
        let partitions = self.owners().plans.partitions(&queue);
        let mut whole = self.describe_partition(queue.clone(), 0).await?;
        let others = (1..partitions).map(|number| self.describe_partition(queue.clone(), number));
        for other in join_all(others).await {
            whole.add(other?);
        }
        Ok(whole)
    }

    /// The status of one partition of a queue.
    ///
    /// # Errors
    /// `UNAVAILABLE` if its broker is gone and no other node takes over in time.
    pub async fn describe_partition(&self, queue: QueueKey, number: u32) -> Result<QueueStatus> {
        let partition = PartitionKey { queue, number };
        let request = BrokerRequest::Describe { partition: partition.clone() };
        let mut search_limit = SearchLimit::new(Instant::now(), OWNER_SEARCH.0);
        loop {
            let Some(node) = self.owners().elsewhere(&partition) else {
                return self.describe_locally(partition).await;
            };
            search_limit.record_attempt(Instant::now());
            let answer = self.dispatcher.read(node, &request).await;
            let now = Instant::now();
            if answer.is_ok() || now >= search_limit.record_refusal(now) {
                return answer;
            }
            tokio::time::sleep(OWNER_SEARCH.1).await;
        }
    }

    async fn describe_locally(&self, partition: PartitionKey) -> Result<QueueStatus> {
        let (tx, rx) = oneshot::channel();
        let handle = self.dispatcher.handle(&partition).ok_or_else(broker_stopped_error)?;
        handle.addr.do_send(DescribePartition { partition, tx });
        rx.await.map_err(|_| broker_stopped_error())
    }

    /// The queues of a namespace that workers poll, or that had tasks recently. A queue of several partitions
    /// appears several times.
    ///
    /// # Errors
    /// `UNAVAILABLE` if a node does not answer.
    pub async fn polled_queues(&self, namespace: NamespaceId) -> Result<Vec<PolledQueue>> {
        let peers = &self.owners().nodes;
        if peers.is_alone() {
            return Ok(self.polled_locally(namespace).await);
        }
        let view = peers.view();
        let requests = view.nodes().map(|node| async move {
            if node == peers.me() {
                return Ok(self.polled_locally(namespace).await);
            }
            self.dispatcher.read(node, &BrokerRequest::Polled { namespace }).await
        });
        Ok(try_join_all(requests).await?.into_iter().flatten().collect())
    }

    async fn polled_locally(&self, namespace: NamespaceId) -> Vec<PolledQueue> {
        let requests =
            self.dispatcher.handles().iter().map(|handle| handle.addr.send(ListPolled(namespace)));
        join_all(requests).await.into_iter().flatten().flatten().collect()
    }

    /// True if any queue of this node has a task on its way to a worker, or one that only a rate limit delays.
    pub async fn are_handing_out(&self) -> bool {
        for handle in self.dispatcher.handles() {
            if handle.addr.send(IsHandingOut).await.unwrap_or(false) {
                return true;
            }
        }
        false
    }

    /// The nodes that own a queue's partitions, in order. A queue has at least one partition.
    #[must_use]
    pub fn partitions(&self, queue: &QueueKey) -> Vec<u64> {
        let owners = self.owners();
        let node = |number| {
            let partition = PartitionKey { queue: queue.clone(), number };
            owners.elsewhere(&partition).unwrap_or_else(|| owners.nodes.me())
        };
        (0..owners.plans.partitions(queue)).map(node).collect()
    }

    /// The number of a queue's waiting tasks in all shards.
    ///
    /// # Errors
    /// If a shard fails to answer.
    pub async fn backlog(&self, queue: &QueueKey) -> Result<BacklogCounts> {
        count(&*self.source, queue).await
    }

    /// A queue's configuration changed.
    pub fn reconfigure(&self, queue: QueueKey) {
        self.dispatcher.send_all(&Broadcast::Reconfigured(Some(queue)));
    }

    /// The configuration of any queue of this node may have changed.
    pub fn reconfigure_all(&self) {
        self.dispatcher.send_all(&Broadcast::Reconfigured(None));
    }

    /// A worker shuts down. Its waiting polls of `queues` get empty replies, and so do the polls it still
    /// sends.
    pub fn shut_down(&self, queues: Vec<QueueKey>, worker_instance_key: &str, identity: &str) {
        let (worker_instance_key, identity) = (worker_instance_key.to_owned(), identity.to_owned());
        let request = BrokerRequest::ShutDown {
            queues: queues.clone(),
            worker_instance_key: worker_instance_key.clone(),
            identity: identity.clone(),
        };
        self.dispatcher.send_each(self.owners().broadcast(&request));
        self.dispatcher.send_all(&Broadcast::ShutDown { queues, worker_instance_key, identity });
    }

    /// The worker of a sticky queue is gone. Its polls get empty replies, and its tasks go back to their
    /// shards.
    pub fn abandon(&self, sticky: QueueKey) {
        self.dispatcher.send(self.owners().abandon(sticky));
    }

    /// Makes every queue on every node reread a shard's backlog. Call it when the shard has a new leader.
    pub fn refresh(&self, shard: ShardId) {
        self.dispatcher.send_each(self.owners().refresh(shard));
    }

    /// Makes these queues reread a shard's backlog, because the tasks now go to other worker versions. The
    /// queues are given by their plain names.
    pub fn refresh_rerouted(&self, queues: &[QueueKey], shard: ShardId) {
        self.dispatcher.send_each(self.owners().reroute(queues, shard));
    }

    /// Ends all waiting polls with empty replies, before the server stops.
    pub fn release_all(&self) {
        self.released.send_replace(true);
        self.dispatcher.send_all(&Broadcast::Stops);
    }
}
