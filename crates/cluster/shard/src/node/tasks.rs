//! Background requests to shards, from brokers and from other shards. Requests to a local replica bypass the
//! network.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use actix::Addr;
use bytes::Bytes;
use everspan_broker::{BacklogCounts, BacklogPage, BacklogRequest, StartError, TaskSource};
use everspan_peers::Peers;
use everspan_storage::Page;
use everspan_types::{Error, Offer, Poller, QueueKey, Result, ShardId, StartedTask, wire::Tagged};
use futures::future::{LocalBoxFuture, join, join_all};

use crate::{
    actors::{Caller, ClusterAccess, ShardActor},
    messages::outbox::{Delivery, Receipt},
    node::{client::Shards, sending::RESPONSE_TIMEOUT, wire::node_requests},
    replica::message::{FromResponse, Input, ShardRequest, TypedRequest, requests},
    routes::leader_search::{BACKLOG_SEARCH_MAX, SEARCH_MAX},
    task_responses::ResponseState,
};

/// How long to wait after a broker's node is lost, before searching the other nodes for the task that the broker had
/// started. The record of that start may still be on its way to their disks.
const TASK_SEARCH_DELAY: Duration = Duration::from_millis(100);
/// Timeout for asking one node about the task that a lost broker had started.
const TASK_SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for asking a node whether it has sent tasks.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The brokers' access to the shards. It is created before the shards and filled in later, since each needs the other.
#[derive(Clone, Debug, Default)]
pub struct ShardTasks {
    shards: Arc<OnceLock<Shards>>,
}

impl ShardTasks {
    /// Sets the shards once they are open.
    pub fn set(&self, shards: Shards) {
        // Only a wiring bug calls this twice. The first value stays.
        let _ = self.shards.set(shards);
    }

    /// The replica on this node, if it leads as far as this node knows.
    fn local_leader(&self, shard: ShardId) -> Option<Addr<ShardActor>> {
        let shards = self.shards.get()?;
        shards.routes().leads(shard).then(|| shards.addr(shard)).flatten()
    }

    /// Sends a request to the leader of a shard in the background, and passes the result to `done`.
    fn send_to_leader<T: FromResponse + Send + 'static>(
        &self,
        shard: ShardId,
        typed: TypedRequest<T>,
        done: impl FnOnce(Result<T>) + Send + 'static,
    ) {
        if let Some(addr) = self.local_leader(shard) {
            return addr.do_send(Input::Request(typed.request, Caller::callback(done)));
        }
        let Some(shards) = self.shards.get().cloned() else {
            return done(Err(Error::unavailable("the shard is starting")));
        };
        let leaderless_max = match typed.request {
            ShardRequest::Backlog(_) => BACKLOG_SEARCH_MAX,
            _ => SEARCH_MAX,
        };
        tokio::spawn(async move {
            done(shards.request_remote(shard, &typed, false, leaderless_max).await)
        });
    }
}

impl Shards {
    /// Starts a task of a shard with a remote leader.
    fn start_on_remote_leader(
        self,
        offer: Offer,
        poller: Poller,
        done: impl FnOnce(Result<StartedTask, StartError>) + Send + 'static,
    ) {
        tokio::spawn(async move {
            // The poll may retry. It gets the same task then.
            let shard = offer.shard;
            let request = requests::start(offer, poller);
            let started = self.request_remote(shard, &request, true, SEARCH_MAX).await;
            done(started.unwrap_or_else(|e| Err(StartError::Unavailable(e.to_string()))));
        });
    }

    /// Searches all nodes for the task that a poll took, after its broker failed to answer.
    async fn find_started_task(&self, poll: &str) -> Option<Offer> {
        let routes = self.routes();
        let peers = routes.peers();
        tokio::time::sleep(TASK_SEARCH_DELAY).await;
        let others = peers.statuses().into_keys();
        let requests = others.map(|node| {
            routes.request_node(
                node,
                node_requests::Taken { poll: poll.to_owned() },
                TASK_SEARCH_TIMEOUT,
            )
        });
        let (answers, local) = join(join_all(requests), self.locally_started_task(poll)).await;
        let found = answers.into_iter().filter_map(|answer| answer.ok().flatten());
        let newest = found.chain(local).min_by_key(|(age, _)| *age);
        newest.map(|(_, offer)| offer)
    }

    /// Finds the remote leader of a shard and sends it a request. An attempt with an unknown result is retried only if
    /// `repeats` marks the request as idempotent. The search for a leader takes at most `leaderless_max`.
    async fn request_remote<T>(
        &self,
        shard: ShardId,
        typed: &TypedRequest<T>,
        repeats: bool,
        leaderless_max: Duration,
    ) -> Result<T> {
        let routes = &self.routes();
        let me = routes.peers().me();
        let send = |node| async move {
            if node == me && routes.leader(shard) == me {
                // The leadership has moved to this node.
                return self.serve_shard(shard, typed.request.clone()).await.and_then(typed.unwrap);
            }
            if node == me {
                return Err(routes.elsewhere(shard));
            }
            self.request_on(node, shard, typed, RESPONSE_TIMEOUT).await
        };
        // One reply may take its full timeout before the leader is lost.
        let until = tokio::time::Instant::now() + RESPONSE_TIMEOUT + leaderless_max;
        routes.find_within(leaderless_max, shard, until, repeats, send).await
    }
}

impl ClusterAccess for ShardTasks {
    fn deliver(
        &self,
        to: ShardId,
        delivery: Delivery,
        done: Box<dyn FnOnce(Result<Receipt>) + Send>,
    ) {
        self.send_to_leader(to, requests::deliver(delivery), done);
    }

    fn ask_responses(
        &self,
        node: u64,
        numbers: Vec<u64>,
        done: Box<dyn FnOnce(Vec<ResponseState>) + Send>,
    ) {
        let Some(shards) = self.shards.get().cloned() else { return done(Vec::new()) };
        if node == shards.routes().peers().me() {
            return done(shards.task_responses().lock().states(&numbers));
        }
        tokio::spawn(async move {
            let question = node_requests::Responses { numbers, extensions: Tagged(()) };
            let answer = shards.routes().request_node(node, question, QUESTION_TIMEOUT).await;
            done(answer.map(|(states, _)| states).unwrap_or_default());
        });
    }

    fn rows(
        &self,
        node: u64,
        shard: ShardId,
        index: u64,
        from: Bytes,
    ) -> LocalBoxFuture<'static, Result<Page>> {
        let this = self.clone();
        Box::pin(async move {
            let shards = this.shards.get();
            let shards = shards.ok_or_else(|| Error::unavailable("the node is starting"))?;
            let wait = shards.routes().peers().bulk_wait(node, Peers::BULK_WAIT_MIN);
            shards.request_on(node, shard, &requests::rows(index, from), wait).await
        })
    }

    fn lead_elsewhere(&self, shard: ShardId) -> LocalBoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            if let Some(shards) = this.shards.get() {
                shards.lead_elsewhere(|led| led == shard).await;
            }
        })
    }
}

impl TaskSource for ShardTasks {
    fn start(
        &self,
        offer: Offer,
        poller: Poller,
        done: Box<dyn FnOnce(Result<StartedTask, StartError>) + Send>,
    ) {
        let Some(shards) = self.shards.get().cloned() else {
            return done(Err(StartError::Unavailable("the shard is starting".into())));
        };
        let Some(addr) = self.local_leader(offer.shard) else {
            return shards.start_on_remote_leader(offer, poller, done);
        };
        if shards.routes().peers().is_alone() {
            return addr.do_send(Input::Request(
                ShardRequest::Start { offer, poller },
                Caller::starts(done),
            ));
        }
        let again = (offer.clone(), poller.clone());
        let done = Box::new(move |started| match started {
            // The start may be committed although the shard lost its leader. The next leader knows.
            Err(StartError::Unavailable(_)) => {
                shards.start_on_remote_leader(again.0, again.1, done)
            }
            started => done(started),
        });
        addr.do_send(Input::Request(ShardRequest::Start { offer, poller }, Caller::starts(done)));
    }

    fn recover_started_task(
        &self,
        poller: Poller,
        done: Box<dyn FnOnce(Option<StartedTask>) + Send>,
    ) {
        let Some(shards) = self.shards.get().cloned() else { return done(None) };
        let this = self.clone();
        tokio::spawn(async move {
            let Some(offer) = shards.find_started_task(&poller.request_id).await else {
                return done(None);
            };
            this.start(offer, poller, Box::new(move |started| done(started.ok())));
        });
    }

    fn backlog(
        &self,
        shard: ShardId,
        request: BacklogRequest,
        done: Box<dyn FnOnce(Result<BacklogPage, Error>) + Send>,
    ) {
        self.send_to_leader(shard, requests::backlog(request), done);
    }

    fn count(
        &self,
        shard: ShardId,
        queue: QueueKey,
        done: Box<dyn FnOnce(Result<BacklogCounts, Error>) + Send>,
    ) {
        self.send_to_leader(shard, requests::count_backlog(queue), done);
    }

    fn sticky_unavailable(&self, offer: Offer) {
        // If this request is lost, the task times out of its sticky queue.
        self.send_to_leader(offer.shard, requests::sticky_unavailable(offer), drop);
    }

    fn shards(&self) -> Vec<ShardId> {
        self.shards.get().map_or_else(Vec::new, |s| s.routes().shards().collect())
    }

    fn leaders(&self) -> Vec<u64> {
        self.shards.get().map_or_else(Vec::new, |shards| shards.routes().leaders())
    }
}
