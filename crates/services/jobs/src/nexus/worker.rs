//! Polls the queues of external requests and of system operations, and makes them.

use std::{collections::HashMap, sync::Arc, time::Duration};

use everspan_broker::Brokers;
use everspan_clock::now;
use everspan_execution::{
    message::{Body, Message},
    nexus::{REQUEST_MAX, delivery::CALLBACKS_QUEUE, handler_error, system::SYSTEM_QUEUE},
};
use everspan_meta::MetaHandle;
use everspan_nexus_http::protocol;
use everspan_proto::{
    failure::Failure,
    nexus_api::{Response, StartOperationRequest, request::Variant},
    workflowservice as api,
};
use everspan_rpcs::Rpcs;
use everspan_shard::{
    Shards,
    call::{Request, ShardCall},
};
use everspan_types::{
    Error, NamespaceId, NexusToken, OWN_NAMESPACE, Poller, QueueKey, Result, StartedTask, TaskKind,
};
use tokio::{sync::Semaphore, task::AbortHandle};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};
use uuid::Uuid;

use super::{Outbound, client::Handler, system, targets::REQUESTS_MAX};

/// Concurrent polls for each queue on a node.
const POLLS: usize = 4;
/// Most system operations in progress on a node. Others wait in their queue.
const OPERATIONS_MAX: usize = 200;
/// Longest wait of a poll.
const POLL_MAX: Duration = Duration::from_secs(60);
/// Delay after a failed poll.
const POLL_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Timeout for recording the outcome of a request.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Time before the task's timeout at which a request is abandoned.
const MARGIN: Duration = Duration::from_millis(250);

/// The server's own worker. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct NexusWorker<R> {
    /// Answers the calls of system operations.
    pub(crate) rpcs: R,
    pub(crate) meta: MetaHandle,
    pub(crate) shards: Shards,
    pub(crate) brokers: Brokers,
    pub(crate) outbound: Outbound,
    /// Largest result of an external operation, in bytes.
    pub(crate) bytes_max: usize,
    /// Cancelled when the server stops, and takes no more tasks.
    pub(crate) stopping: CancellationToken,
}

impl<R: Rpcs + Clone> NexusWorker<R> {
    /// Polls the queues of callbacks, system operations and all external endpoints, until the server stops.
    pub(crate) async fn run(self) {
        let mut polled = HashMap::new();
        loop {
            // Subscribe before reading, so that no change is missed.
            let changed = self.meta.changed();
            self.follow(&mut polled);
            if self.stopping.run_until_cancelled(changed).await.is_none() {
                return;
            }
        }
    }

    /// Starts polling the queues of new endpoints, and stops polling those of removed ones.
    fn follow(&self, polled: &mut HashMap<String, Vec<AbortHandle>>) {
        let snapshot = self.meta.snapshot();
        let targets = snapshot.endpoints.values().filter_map(|e| e.spec.external_url());
        let desired: Vec<&str> = targets.chain([CALLBACKS_QUEUE, SYSTEM_QUEUE]).collect();
        polled.retain(|queue, polls| {
            let is_desired = desired.contains(&queue.as_str());
            if !is_desired {
                // Waiting tasks are offered again, to the endpoint's current target.
                polls.iter().for_each(AbortHandle::abort);
            }
            is_desired
        });
        for queue in desired {
            polled.entry(queue.to_owned()).or_insert_with(|| {
                let at_once = if queue == SYSTEM_QUEUE { OPERATIONS_MAX } else { REQUESTS_MAX };
                let permits = Arc::new(Semaphore::new(at_once));
                let poll = || self.clone().poll(queue.to_owned(), permits.clone());
                (0..POLLS).map(|_| tokio::spawn(poll()).abort_handle()).collect()
            });
        }
    }

    async fn poll(self, queue: String, permits: Arc<Semaphore>) {
        while !self.stopping.is_cancelled() {
            let changed = self.meta.changed();
            if !self.meta.snapshot().mode().takes_changes() {
                self.stopping.run_until_cancelled(changed).await;
                continue;
            }
            let Ok(permit) = permits.clone().acquire_owned().await else { return };
            let key =
                QueueKey { namespace: OWN_NAMESPACE, kind: TaskKind::Nexus, name: queue.clone() };
            let poller = Poller {
                identity: "everspan".into(),
                request_id: Uuid::new_v4().to_string(),
                queue: queue.clone(),
                ..Poller::default()
            };
            match self.brokers.poll(key, poller, POLL_MAX).await {
                Ok(Some(StartedTask::Nexus(task))) => {
                    let (worker, queue) = (self.clone(), queue.clone());
                    tokio::spawn(async move {
                        if let Err(error) = worker.make(&queue, *task).await {
                            // The request is retried after its timeout.
                            debug!(%error, "cannot record the result of an outbound Nexus request or callback");
                        }
                        drop(permit);
                    });
                }
                Ok(_) => {}
                Err(error) => {
                    if !self.stopping.is_cancelled() {
                        warn!(%error, queue, "cannot poll for outbound Nexus requests and callbacks");
                    }
                    tokio::time::sleep(POLL_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Makes a request, and reports the outcome like any worker.
    async fn make(&self, queue: &str, task: api::PollNexusTaskQueueResponse) -> Result<()> {
        let token = NexusToken::from_bytes(&task.task_token)?;
        let request = task.request.unwrap_or_default();
        let time = request.header.get(protocol::REQUEST_TIMEOUT);
        let time = time.and_then(|time| protocol::duration(time)).unwrap_or(REQUEST_MAX);
        let time = time.saturating_sub(MARGIN).max(time / 2);
        let outbound = &self.outbound;
        let namespace = token.namespace;
        let handler = Handler { namespace, base: queue, given: &request.header, time };
        let answer = match request.variant {
            Some(Variant::StartOperation(start)) if queue == CALLBACKS_QUEUE => {
                complete(outbound, namespace, start, time).await
            }
            Some(Variant::StartOperation(start)) => {
                let known = self.meta.snapshot().by_id.get(&namespace).cloned();
                let name = known.map(|known| known.name.clone()).unwrap_or_default();
                if queue == SYSTEM_QUEUE {
                    let is_suspended = || !self.meta.snapshot().mode_of(namespace).rules().advances;
                    system::start(&self.rpcs, &name, start, time, is_suspended).await
                } else {
                    let own = self.meta.snapshot().size_overrides(namespace).payload_bytes;
                    let bytes_max = own.and_then(|bytes| usize::try_from(bytes).ok());
                    outbound.start(handler, start, &name, bytes_max.unwrap_or(self.bytes_max)).await
                }
            }
            Some(Variant::CancelOperation(cancel)) => outbound.cancel(handler, &cancel).await,
            None => Err(handler_error("INTERNAL", "empty request")),
        };
        let call = match answer {
            Ok(response) => api::RespondNexusTaskCompletedRequest {
                task_token: task.task_token,
                response: Some(response),
                ..Default::default()
            }
            .into_call(),
            Err(failure) => api::RespondNexusTaskFailedRequest {
                task_token: task.task_token,
                failure: Some(failure),
                ..Default::default()
            }
            .into_call(),
        };
        let (workflow_id, deadline) = (token.workflow_id, now() + ANSWER_MAX);
        match self.shards.call(Request::new(namespace, workflow_id, call, deadline)).await {
            // The execution has closed or was deleted.
            Ok(_) | Err(Error::NotFound(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

async fn complete(
    outbound: &Outbound,
    namespace: NamespaceId,
    request: StartOperationRequest,
    time: Duration,
) -> Result<Response, Failure> {
    let raw = request.payload.unwrap_or_default().data;
    match Message::from_bytes(&raw).map(|message| message.body) {
        Ok(Body::Complete(completion)) => {
            let (url, header) = (&request.callback, &request.callback_header);
            outbound.complete(namespace, url, header, &completion, time).await
        }
        _ => Err(handler_error("INTERNAL", "cannot decode the callback's completion")),
    }
}
