//! Delivers the shards' commands to workers, as Nexus calls on their control queues.
//!
//! Commands live in memory. A worker has one call at a time, so one that is gone delays no other.
//!
//! An open run repeats a cancellation at least every 30 s. After an attempt's timeout or its run's close, the command
//! is lost if this node stops or the worker does not take it within 30 s. The attempt then keeps running; after a
//! close, it keeps its permit until it responds or times out.

use std::{
    collections::{BTreeSet, HashMap},
    iter,
    time::Duration,
};

use bytes::Bytes;
use everspan_broker::Brokers;
use everspan_meta::MetaHandle;
use everspan_proto::{
    common::Payload,
    nexus_api::{Request, StartOperationRequest, request::Variant},
    worker::{CancelActivityCommand, WorkerCommand, worker_command},
};
use everspan_types::{CancelCommand, NamespaceId, QueueKey};
use tokio::{runtime::Handle, sync::mpsc, task::JoinSet};
use tracing::debug;

use crate::nexus_calls::{CallRoute, Calls};

const PACKAGE: &str = "temporal.api.nexusservices.workerservice.v1";
/// Calls for the same commands, and the timeout of each. As in the Temporal server.
const ATTEMPTS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(10);
/// Most commands that wait on a node. Further ones are dropped.
const WAITING_MAX: usize = 50_000;
/// Most workers that a node calls at once. It leaves room for calls from outside the cluster.
const WORKERS_MAX: usize = 5_000;
/// Most commands in one call.
const BATCH_MAX: usize = 1_000;

/// Permits of which a namespace holds no more than are still free, so that others always find some.
struct SharedPermits {
    free: usize,
    held: HashMap<NamespaceId, usize>,
}

impl SharedPermits {
    fn new(free: usize) -> Self {
        Self { free, held: HashMap::new() }
    }

    fn take(&mut self, namespace: NamespaceId) -> bool {
        let has_room = self.held.get(&namespace).copied().unwrap_or(0) < self.free;
        if has_room {
            *self.held.entry(namespace).or_default() += 1;
            self.free -= 1;
        }
        has_room
    }

    fn release(&mut self, namespace: NamespaceId, count: usize) {
        self.free += count;
        if let Some(held) = self.held.remove(&namespace).filter(|held| *held > count) {
            self.held.insert(namespace, held - count);
        }
    }
}

/// What a node needs to call workers.
#[derive(Clone, Debug)]
pub struct WorkerCommands {
    pub node: u64,
    pub calls: Calls,
    pub meta: MetaHandle,
    pub brokers: Brokers,
}

impl WorkerCommands {
    /// Delivers the commands of the returned channel, until its senders are gone.
    #[must_use]
    pub fn start(self, runtime: &Handle) -> mpsc::Sender<CancelCommand> {
        let (sender, commands) = mpsc::channel(WAITING_MAX);
        runtime.spawn(self.run(commands));
        sender
    }

    async fn run(self, mut commands: mpsc::Receiver<CancelCommand>) {
        // Each worker with a call in progress, and the tokens for its next ones.
        let mut workers: HashMap<QueueKey, BTreeSet<Bytes>> = HashMap::new();
        let mut calls: JoinSet<QueueKey> = JoinSet::new();
        let (mut waiting, mut called) =
            (SharedPermits::new(WAITING_MAX), SharedPermits::new(WORKERS_MAX));
        loop {
            tokio::select! {
                command = commands.recv() => {
                    let Some(CancelCommand { queue, task_token }) = command else { return };
                    match workers.get_mut(&queue) {
                        Some(tokens) if tokens.contains(&task_token) => {}
                        Some(tokens) if waiting.take(queue.namespace) => {
                            tokens.insert(task_token);
                        }
                        None if called.take(queue.namespace) => {
                            workers.insert(queue.clone(), BTreeSet::new());
                            calls.spawn(self.clone().deliver(queue, vec![task_token]));
                        }
                        _ => debug!(queue = queue.name, "too many commands wait for workers"),
                    }
                }
                Some(Ok(queue)) = calls.join_next() => {
                    let mut later = workers.remove(&queue).unwrap_or_default();
                    let tokens: Vec<_> = iter::from_fn(|| later.pop_first()).take(BATCH_MAX).collect();
                    if tokens.is_empty() {
                        called.release(queue.namespace, 1);
                    } else {
                        waiting.release(queue.namespace, tokens.len());
                        workers.insert(queue.clone(), later);
                        calls.spawn(self.clone().deliver(queue, tokens));
                    }
                }
            }
        }
    }

    async fn deliver(self, queue: QueueKey, tokens: Vec<Bytes>) -> QueueKey {
        let route = CallRoute { node: self.node, meta: &self.meta, brokers: &self.brokers };
        let request = request(tokens);
        for _ in 0..ATTEMPTS {
            if let Ok(Ok(_)) = self.calls.call(route, queue.clone(), request.clone(), TIMEOUT).await
            {
                return queue;
            }
        }
        debug!(queue = queue.name, "a worker did not fetch its commands");
        queue
    }
}

fn request(tokens: Vec<Bytes>) -> Request {
    // An `ExecuteCommandsRequest`. Its only field has the commands.
    let mut data = Vec::new();
    for task_token in tokens {
        let cancel = worker_command::Type::CancelActivity(CancelActivityCommand { task_token });
        prost::encoding::message::encode(1, &WorkerCommand { r#type: Some(cancel) }, &mut data);
    }
    let metadata = [
        ("encoding".to_owned(), Bytes::from_static(b"binary/protobuf")),
        ("messageType".to_owned(), format!("{PACKAGE}.ExecuteCommandsRequest").into()),
    ];
    let payload = Payload { metadata: metadata.into(), data: data.into(), ..Payload::default() };
    let start = StartOperationRequest {
        service: format!("{PACKAGE}.WorkerService"),
        operation: "ExecuteCommands".to_owned(),
        payload: Some(payload),
        ..StartOperationRequest::default()
    };
    Request { variant: Some(Variant::StartOperation(start)), ..Request::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_namespace_cannot_take_all_shared_permits() {
        let [loud, quiet] = [1, 2].map(|n| NamespaceId(uuid::Uuid::from_u128(n)));
        let mut permits = SharedPermits::new(100);
        assert_eq!((0..100).filter(|_| permits.take(loud)).count(), 50);
        assert!(permits.take(quiet));
        permits.release(loud, 50);
        assert_eq!((permits.free, permits.held.len()), (99, 1));
    }
}
