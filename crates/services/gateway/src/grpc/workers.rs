//! RPCs for workers: heartbeats, lists, shutdown.

use std::time::Duration;

use bytes::Bytes;
use everspan_clock::unskipped_time;
use everspan_peers::{RawResponse, Topic};
use everspan_proto::{
    enums::{TaskQueueType, WorkerStatus},
    worker::{WorkerHeartbeat, WorkerInfo, WorkerListInfo},
    workflowservice as api,
};
use everspan_types::{NamespaceId, QueueKey, Result, TaskKind, Time, Version, wire};
use everspan_visibility::WorkerQuery;
use futures::future::join_all;
use parking_lot::MutexGuard;
use prost::Message;

use super::{CallContext, Frontend};
use crate::{peer_requests::FrontendRequest, validate, workers::WorkerRegistry};

/// Longest time for other nodes to receive a heartbeat.
const HEARTBEAT_FORWARD_TIMEOUT: Duration = Duration::from_millis(500);

fn list_info(h: &WorkerHeartbeat) -> WorkerListInfo {
    let host = h.host_info.clone().unwrap_or_default();
    WorkerListInfo {
        worker_instance_key: h.worker_instance_key.clone(),
        worker_identity: h.worker_identity.clone(),
        task_queue: h.task_queue.clone(),
        deployment_version: h.deployment_version.clone(),
        sdk_name: h.sdk_name.clone(),
        sdk_version: h.sdk_version.clone(),
        status: h.status,
        start_time: h.start_time,
        host_name: host.host_name,
        worker_grouping_key: host.worker_grouping_key,
        process_id: host.process_id,
        plugins: h.plugins.clone(),
        drivers: h.drivers.clone(),
    }
}

impl Frontend {
    pub(super) fn workers(&self) -> MutexGuard<'_, WorkerRegistry> {
        self.inner.workers.lock()
    }

    fn record_signs_of_life(&self, now: Time, of: NamespaceId, heartbeats: &[WorkerHeartbeat]) {
        for beat in heartbeats.iter().filter(|beat| beat.status() != WorkerStatus::Shutdown) {
            self.diagnosis().sightings().record_heartbeat(everspan_clock::now(), of, beat);
        }
        for beat in heartbeats {
            self.diagnosis().instances().record_heartbeat(now, of, beat);
        }
    }

    fn record_heartbeats(&self, now: Time, of: NamespaceId, heartbeats: Vec<WorkerHeartbeat>) {
        self.record_signs_of_life(now, of, &heartbeats);
        self.workers().record(now, of, heartbeats);
    }

    /// Records heartbeats here and on the other nodes, so that every node can list all workers.
    pub(super) async fn replicate_heartbeats(
        &self,
        now: Time,
        of: NamespaceId,
        heartbeats: Vec<WorkerHeartbeat>,
    ) {
        let peers = &self.inner.peers;
        if heartbeats.is_empty() {
            return;
        }
        let encoded = heartbeats.iter().map(|h| Bytes::from(h.encode_to_vec())).collect();
        self.record_heartbeats(now, of, heartbeats);
        if peers.is_alone() {
            return;
        }
        let request = wire::to_bytes(&FrontendRequest::Heartbeats(of, encoded));
        let view = peers.view();
        let others = view.nodes().filter(|node| *node != peers.me()).map(|node| {
            peers.request(node, Topic::Frontend, request.clone(), HEARTBEAT_FORWARD_TIMEOUT)
        });
        // A node that misses this heartbeat gets the next.
        let _ = join_all(others).await;
    }

    /// Answers another node's request.
    ///
    /// # Errors
    /// If the request is malformed.
    pub fn answer(&self, request: &[u8]) -> RawResponse {
        let request = wire::from_bytes(request)?;
        let (of, heartbeats) = match request {
            FrontendRequest::Heartbeats(of, heartbeats) => (of, heartbeats),
            FrontendRequest::Calls(request) => {
                return self.inner.calls.handle_peer_request(request);
            }
            FrontendRequest::Sightings(of) => {
                let sightings = self.diagnosis().sightings().of(everspan_clock::now(), of);
                return Ok(wire::to_bytes(&sightings));
            }
            FrontendRequest::Instances(of, wire::Tagged(report)) => {
                let own = self.diagnosis().exchange_instances(of, &report);
                return Ok(wire::to_bytes(&wire::Tagged(own)));
            }
        };
        let heartbeats = heartbeats.into_iter().map(WorkerHeartbeat::decode);
        let heartbeats = heartbeats.collect::<std::result::Result<_, prost::DecodeError>>()?;
        self.record_heartbeats(unskipped_time(), of, heartbeats);
        Ok(Bytes::new())
    }

    pub(crate) async fn record_worker_heartbeat(
        &self,
        _: CallContext,
        r: api::RecordWorkerHeartbeatRequest,
    ) -> Result<api::RecordWorkerHeartbeatResponse> {
        let admitted = self.namespace(&r.namespace);
        r.worker_heartbeat.iter().try_for_each(|h| validate::heartbeat(h, self.limits()))?;
        // A call over the quota still shows that its workers are alive. Verdicts ask every node, so this one's record is enough.
        if admitted.is_err()
            && let Ok(namespace) = self.meta().snapshot().namespace(&r.namespace)
        {
            self.record_signs_of_life(unskipped_time(), namespace.id, &r.worker_heartbeat);
        }
        self.replicate_heartbeats(unskipped_time(), admitted?.id, r.worker_heartbeat).await;
        Ok(api::RecordWorkerHeartbeatResponse::default())
    }

    pub(crate) async fn list_workers(
        &self,
        _: CallContext,
        r: api::ListWorkersRequest,
    ) -> Result<api::ListWorkersResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let query = WorkerQuery::parse(&r.query)?;
        let size = usize::try_from(r.page_size).unwrap_or(0);
        let page = (size, &r.next_page_token[..]);
        let (workers, token) = self.workers().list(
            unskipped_time(),
            namespace.id,
            &query,
            r.include_system_workers,
            page,
        )?;
        let list = workers.iter().map(list_info).collect();
        let info = |h| WorkerInfo { worker_heartbeat: Some(h) };
        #[allow(deprecated)]
        Ok(api::ListWorkersResponse {
            workers_info: workers.into_iter().map(info).collect(),
            workers: list,
            next_page_token: token.into(),
        })
    }

    pub(crate) async fn count_workers(
        &self,
        _: CallContext,
        r: api::CountWorkersRequest,
    ) -> Result<api::CountWorkersResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let query = WorkerQuery::parse(&r.query)?;
        let count =
            self.workers().count(unskipped_time(), namespace.id, &query, r.include_system_workers);
        Ok(api::CountWorkersResponse { count: i64::try_from(count).unwrap_or(i64::MAX) })
    }

    pub(crate) async fn describe_worker(
        &self,
        _: CallContext,
        r: api::DescribeWorkerRequest,
    ) -> Result<api::DescribeWorkerResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let heartbeat =
            self.workers().describe(unskipped_time(), namespace.id, &r.worker_instance_key)?;
        Ok(api::DescribeWorkerResponse {
            worker_info: Some(WorkerInfo { worker_heartbeat: Some(heartbeat) }),
        })
    }

    /// Shuts a worker down: its polls return empty, tasks of its sticky queue go back, and the lists drop it.
    pub(crate) async fn shutdown_worker(
        &self,
        _: CallContext,
        r: api::ShutdownWorkerRequest,
    ) -> Result<api::ShutdownWorkerResponse> {
        let namespace = self.namespace(&r.namespace)?;
        validate::instance_key(&r.worker_instance_key, self.limits())?;
        r.worker_heartbeat.iter().try_for_each(|h| validate::heartbeat(h, self.limits()))?;
        let key = |kind, name: &str| QueueKey { namespace: namespace.id, kind, name: name.into() };
        if !r.worker_instance_key.is_empty() && !r.task_queue.is_empty() {
            let mut types: Vec<TaskQueueType> = r.task_queue_types().collect();
            if types.is_empty() {
                types =
                    vec![TaskQueueType::Workflow, TaskQueueType::Activity, TaskQueueType::Nexus];
            }
            let mut queues: Vec<QueueKey> = types
                .into_iter()
                .filter_map(|kind| match kind {
                    TaskQueueType::Workflow => Some(key(TaskKind::Workflow, &r.task_queue)),
                    TaskQueueType::Activity => Some(key(TaskKind::Activity, &r.task_queue)),
                    TaskQueueType::Nexus => Some(key(TaskKind::Nexus, &r.task_queue)),
                    _ => None,
                })
                .collect();
            if !r.sticky_task_queue.is_empty() {
                queues.push(key(TaskKind::Workflow, &r.sticky_task_queue));
            }
            // The request names unversioned queues, so add those of the worker's version.
            for queue in queues.clone() {
                let own = |v: &Version| QueueKey { name: v.queue(&queue.name), ..queue.clone() };
                queues.extend(self.versions_of(&queue).iter().map(own));
            }
            self.inner.brokers.shut_down(queues, &r.worker_instance_key, &r.identity);
        }
        if !r.sticky_task_queue.is_empty() {
            self.inner.brokers.abandon(key(TaskKind::Workflow, &r.sticky_task_queue));
        }
        if let Some(heartbeat) = r.worker_heartbeat {
            self.replicate_heartbeats(unskipped_time(), namespace.id, vec![heartbeat]).await;
        }
        Ok(api::ShutdownWorkerResponse::default())
    }
}
