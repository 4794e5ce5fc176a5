//! Nexus calls from outside the cluster, on their way to a worker.
//!
//! A call lives in memory on the node that received it, while its caller waits. The node offers it to the broker of
//! its task queue, as a task of the pseudo-shard [`CALLS`]. The broker starts it through [`GatewayTaskSource`] like
//! any other task. The worker's response finds the call by its token.

use std::{collections::HashMap, fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use everspan_broker::{
    BacklogCounts, BacklogPage, BacklogRequest, Brokers, StartError, TaskSource,
};
use everspan_execution::nexus::{handler_error, task_not_found};
use everspan_meta::MetaHandle;
use everspan_peers::{PeerRequestError, Peers, Topic};
use everspan_proto::{
    failure::Failure,
    nexus_api::{Request, Response},
    workflowservice::PollNexusTaskQueueResponse,
};
use everspan_shard::ShardTasks;
use everspan_types::{
    Error, NamespaceId, NexusToken, OWN_NAMESPACE, Offer, Poller, Priority, QueueKey, Result,
    RunId, ShardId, StartedTask, TaskRef, wire,
};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use tokio::{sync::oneshot, time::Instant};
use uuid::Uuid;

use crate::peer_requests::{FrontendRequest, NexusCallRequest};

/// Shard ID for these tasks. Real shards start at 1.
const CALLS: ShardId = ShardId(0);
/// Most calls that wait on a node.
const CALLS_MAX: usize = 10_000;
/// Interval at which an unanswered call is offered again, in case the broker lost the offer.
const OFFER_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of a request to another node.
const PEER_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before a request to a node is retried while its connection is being restored.
const PEER_RETRY_DELAY: Duration = Duration::from_millis(50);

/// A worker's response, or the handler's error.
pub(crate) type HandlerResult = std::result::Result<Response, Failure>;

/// Bytes at the end of a call's ID that are those of its namespace's ID.
const OF_NAMESPACE: std::ops::RangeFrom<usize> = 10..;

/// A new ID for a call to the workers of a namespace. Nodes pass on only the ID with a worker's response, so the ID
/// itself says whose workers may respond.
fn call_id(namespace: NamespaceId) -> RunId {
    let mut bytes = Uuid::new_v4().into_bytes();
    bytes[OF_NAMESPACE].copy_from_slice(&namespace.0.as_bytes()[OF_NAMESPACE]);
    RunId(uuid::Builder::from_custom_bytes(bytes).into_uuid())
}

/// True if the workers of a namespace may respond to a call.
fn is_call_for(id: RunId, namespace: NamespaceId) -> bool {
    id.0.as_bytes()[OF_NAMESPACE] == namespace.0.as_bytes()[OF_NAMESPACE]
}

struct WaitingCall {
    task: PollNexusTaskQueueResponse,
    /// Request ID of the poll that took the call; empty before.
    taken_by: String,
    answer: oneshot::Sender<HandlerResult>,
}

/// The calls that wait on a node. Cloning is cheap.
#[derive(Clone, Default)]
pub struct Calls(Arc<Mutex<HashMap<RunId, WaitingCall>>>);

impl fmt::Debug for Calls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Calls({})", self.lock().len())
    }
}

impl Calls {
    fn lock(&self) -> MutexGuard<'_, HashMap<RunId, WaitingCall>> {
        self.0.lock()
    }

    /// Gives a call to a poll. Idempotent for the same poll.
    fn take(&self, id: RunId, poll: &str) -> Option<PollNexusTaskQueueResponse> {
        let mut calls = self.lock();
        let call = calls.get_mut(&id)?;
        if !call.taken_by.is_empty() && call.taken_by != poll {
            return None;
        }
        poll.clone_into(&mut call.taken_by);
        Some(call.task.clone())
    }

    /// Passes a worker's response to the caller. Returns false if nobody waits for it.
    fn answer(&self, id: RunId, answered: HandlerResult) -> bool {
        let mut calls = self.lock();
        let is_taken = calls.get(&id).is_some_and(|call| !call.taken_by.is_empty());
        let call = if is_taken { calls.remove(&id) } else { None };
        call.is_some_and(|call| call.answer.send(answered).is_ok())
    }

    /// Answers another node's request.
    ///
    /// # Errors
    /// If a message in the request is malformed.
    pub(crate) fn handle_peer_request(
        &self,
        request: NexusCallRequest,
    ) -> everspan_peers::RawResponse {
        let was_waiting = match request {
            NexusCallRequest::Take(id, poll) => {
                let task = self.take(id, &poll).map(|task| Bytes::from(task.encode_to_vec()));
                return Ok(wire::to_bytes(&task));
            }
            NexusCallRequest::Completed(id, raw) => {
                let response = Response::decode(raw)?;
                self.answer(id, Ok(response))
            }
            NexusCallRequest::Failed(id, raw) => {
                let failure = Failure::decode(raw)?;
                self.answer(id, Err(failure))
            }
        };
        Ok(wire::to_bytes(&was_waiting))
    }
}

/// Removes a waiting call when its caller is gone.
struct CallGuard<'c> {
    calls: &'c Calls,
    id: RunId,
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.calls.lock().remove(&self.id);
    }
}

/// How a call gets from this node to a worker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallRoute<'a> {
    /// This node.
    pub(crate) node: u64,
    /// Knows the versions of workers, which have queues of their own.
    pub(crate) meta: &'a MetaHandle,
    pub(crate) brokers: &'a Brokers,
}

impl Calls {
    /// Sends a request to a worker of a task queue, and waits up to `time`. A timeout counts as the handler's error.
    ///
    /// # Errors
    /// If the server cannot send the request.
    pub(crate) async fn call(
        &self,
        to: CallRoute<'_>,
        queue: QueueKey,
        request: Request,
        time: Duration,
    ) -> std::result::Result<HandlerResult, Failure> {
        let id = call_id(queue.namespace);
        let token = NexusToken {
            of_worker: queue.namespace,
            namespace: OWN_NAMESPACE,
            workflow_id: to.node.to_string(),
            run_id: id,
            scheduled_event_id: 0,
            stamp: 0,
        };
        let task = PollNexusTaskQueueResponse {
            task_token: token.to_bytes(),
            request: Some(request),
            ..PollNexusTaskQueueResponse::default()
        };
        let route = to.meta.snapshot().route(&queue).cloned();
        let version = route.and_then(|route| route.target(&id.to_string(), false).version.clone());
        let name = version.map_or_else(|| queue.name.clone(), |version| version.queue(&queue.name));
        let offer = Offer {
            queue: QueueKey { name, ..queue },
            shard: CALLS,
            workflow_id: to.node.to_string(),
            run_id: id,
            task: TaskRef::Nexus { namespace: OWN_NAMESPACE, scheduled_event_id: 0, stamp: 0 },
            sequence: 0,
            priority: Priority::default(),
            sticky: false,
        };
        let (answer, mut answered) = oneshot::channel();
        {
            let mut waiting = self.lock();
            if waiting.len() >= CALLS_MAX {
                let what = "too many calls wait for workers";
                return Err(handler_error("RESOURCE_EXHAUSTED", what));
            }
            waiting.insert(id, WaitingCall { task, taken_by: String::new(), answer });
        }
        let _waiting = CallGuard { calls: self, id };
        let deadline = Instant::now() + time;
        loop {
            to.brokers.offer(vec![offer.clone()]);
            let again = deadline.min(Instant::now() + OFFER_RETRY_INTERVAL);
            tokio::select! {
                answered = &mut answered => {
                    return answered.map_err(|_| handler_error("UNAVAILABLE", "the call was lost"));
                }
                () = tokio::time::sleep_until(again) => {}
            }
            if Instant::now() >= deadline {
                return Ok(Err(handler_error("UPSTREAM_TIMEOUT", "upstream timeout")));
            }
        }
    }

    /// Passes a worker's response to the external caller, who may wait on another node.
    ///
    /// # Errors
    /// `NOT_FOUND` if the caller no longer waits, or called another namespace.
    pub(crate) async fn respond(
        &self,
        peers: &Peers,
        token: &NexusToken,
        answered: HandlerResult,
    ) -> Result<()> {
        let node: u64 = token.workflow_id.parse().map_err(|_| task_not_found())?;
        let id = token.run_id;
        if !is_call_for(id, token.of_worker) {
            return Err(task_not_found());
        }
        let was_waiting = if node == peers.me() {
            self.answer(id, answered)
        } else {
            let request = match answered {
                Ok(response) => NexusCallRequest::Completed(id, response.encode_to_vec().into()),
                Err(failure) => NexusCallRequest::Failed(id, failure.encode_to_vec().into()),
            };
            request_peer(peers, node, request).await.unwrap_or_default()
        };
        if was_waiting { Ok(()) } else { Err(task_not_found()) }
    }
}

async fn request_peer<T: serde::de::DeserializeOwned>(
    peers: &Peers,
    node: u64,
    request: NexusCallRequest,
) -> Option<T> {
    let request = wire::to_bytes(&FrontendRequest::Calls(request));
    let until = Instant::now() + PEER_REQUEST_TIMEOUT;
    loop {
        match peers.request(node, Topic::Frontend, request.clone(), PEER_REQUEST_TIMEOUT).await {
            Ok(answer) => return wire::from_bytes(&answer).ok(),
            // The request was not delivered, so the call may still wait there.
            Err(PeerRequestError::NotSent(_))
                if peers.is_reachable(node) && Instant::now() < until =>
            {
                tokio::time::sleep(PEER_RETRY_DELAY).await;
            }
            Err(_) => return None,
        }
    }
}

/// The brokers' source of tasks: those of shards, and calls from outside the cluster.
#[derive(Clone, Debug)]
pub struct GatewayTaskSource {
    pub tasks: ShardTasks,
    /// Calls that wait on this node.
    pub calls: Calls,
    /// Connections to other nodes.
    pub peers: Peers,
}

impl TaskSource for GatewayTaskSource {
    fn start(
        &self,
        offer: Offer,
        poller: Poller,
        done: Box<dyn FnOnce(std::result::Result<StartedTask, StartError>) + Send>,
    ) {
        if offer.shard != CALLS {
            return self.tasks.start(offer, poller, done);
        }
        let started = |task: Option<PollNexusTaskQueueResponse>| match task {
            Some(task) => Ok(StartedTask::Nexus(Box::new(task))),
            None => Err(StartError::Stale),
        };
        let Ok(node) = offer.workflow_id.parse::<u64>() else { return done(started(None)) };
        if node == self.peers.me() {
            return done(started(self.calls.take(offer.run_id, &poller.request_id)));
        }
        let peers = self.peers.clone();
        tokio::spawn(async move {
            let request = NexusCallRequest::Take(offer.run_id, poller.request_id);
            let task: Option<Bytes> = request_peer(&peers, node, request).await.unwrap_or_default();
            let task = task.and_then(|raw| PollNexusTaskQueueResponse::decode(raw).ok());
            done(started(task));
        });
    }

    fn recover_started_task(
        &self,
        poller: Poller,
        done: Box<dyn FnOnce(Option<StartedTask>) + Send>,
    ) {
        self.tasks.recover_started_task(poller, done);
    }

    fn backlog(
        &self,
        shard: ShardId,
        request: BacklogRequest,
        done: Box<dyn FnOnce(std::result::Result<BacklogPage, Error>) + Send>,
    ) {
        if shard == CALLS {
            // These calls have no backlog. Their node offers them again.
            return done(Ok(BacklogPage::default()));
        }
        self.tasks.backlog(shard, request, done);
    }

    fn count(
        &self,
        shard: ShardId,
        queue: QueueKey,
        done: Box<dyn FnOnce(std::result::Result<BacklogCounts, Error>) + Send>,
    ) {
        self.tasks.count(shard, queue, done);
    }

    fn sticky_unavailable(&self, offer: Offer) {
        self.tasks.sticky_unavailable(offer);
    }

    fn shards(&self) -> Vec<ShardId> {
        self.tasks.shards()
    }

    fn leaders(&self) -> Vec<u64> {
        self.tasks.leaders()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn add_waiting_call(calls: &Calls) -> (RunId, oneshot::Receiver<HandlerResult>) {
        let (answer, answered) = oneshot::channel();
        let (id, task) = (RunId(Uuid::from_u128(7)), PollNexusTaskQueueResponse::default());
        calls.lock().insert(id, WaitingCall { task, taken_by: String::new(), answer });
        (id, answered)
    }

    #[test]
    fn nexus_call_is_taken_by_one_poll_and_answered_once() {
        let calls = Calls::default();
        let (id, mut answered) = add_waiting_call(&calls);
        assert!(!calls.answer(id, Ok(Response::default())), "nobody has it yet");
        assert!(calls.take(id, "one").is_some() && calls.take(id, "one").is_some());
        assert!(calls.take(id, "two").is_none());
        assert!(calls.answer(id, Ok(Response::default())));
        assert_eq!(answered.try_recv().unwrap(), Ok(Response::default()));
        assert!(!calls.answer(id, Ok(Response::default())), "it was answered");
    }

    #[test]
    fn nexus_call_id_is_bound_to_its_namespace() {
        let [a, b] = [1, 2].map(|n| NamespaceId(Uuid::from_u128(n)));
        assert!(is_call_for(call_id(a), a) && !is_call_for(call_id(a), b));
        assert_ne!(call_id(a), call_id(a));
        assert!(!is_call_for(RunId(Uuid::new_v4()), a));
    }

    #[test]
    fn peer_node_can_take_and_fail_nexus_call() {
        let calls = Calls::default();
        let (id, mut answered) = add_waiting_call(&calls);
        let taken = calls.handle_peer_request(NexusCallRequest::Take(id, "one".into())).unwrap();
        assert!(wire::from_bytes::<Option<Bytes>>(&taken).unwrap().is_some());
        let failure = handler_error("INTERNAL", "no");
        let failed = NexusCallRequest::Failed(id, failure.encode_to_vec().into());
        assert!(wire::from_bytes::<bool>(&calls.handle_peer_request(failed).unwrap()).unwrap());
        assert_eq!(answered.try_recv().unwrap(), Err(failure));
    }
}
