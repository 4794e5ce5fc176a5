//! The gRPC services.

mod activities;
mod archival;
mod archive;
mod batches;
mod callers;
mod close_event;
mod compute;
mod context;
mod cross_namespace;
mod deployments;
mod dry_run;
mod eager;
mod erasure;
mod executions;
mod faults;
mod identities;
mod large_resets;
mod late_values;
mod long_polls;
mod lost_activities;
mod measure;
mod message;
mod methods;
mod moved_tokens;
mod namespaces;
mod nexus;
mod nexus_operations;
mod old_versioning;
mod operations;
mod polls;
mod queries;
mod queue_lists;
mod refusals;
mod role;
mod rules;
mod scaling_groups;
mod schedules;
mod serve;
mod service;
pub(crate) mod sizes;
mod soft_deletion;
mod standalone;
mod system;
mod tables;
mod task_queues;
mod tasks;
mod tenant_calls;
mod time_skipping;
mod updates;
mod visibility;
mod workers;

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use everspan_broker::Brokers;
use everspan_diagnosis::Diagnosis;
use everspan_execution::{schedule, standalone::StandaloneKind};
use everspan_meta::{MetaHandle, Namespace};
use everspan_outbound::Policy;
use everspan_peers::Peers;
use everspan_proto::workflowservice::GetWorkflowExecutionHistoryReverseRequest;
use everspan_shard::{
    Shards,
    call::{Request, ShardCall},
};
use everspan_types::{
    Error, Limits, Result,
    rpc::{Request as _, RpcEffect, RpcSubject},
};
use everspan_worker_faults::FaultPlan;
use parking_lot::Mutex;
use tokio::sync::watch;

pub(crate) use context::CallContext;
pub use dry_run::decode_planned;
pub use erasure::RunsChange;
pub(crate) use faults::FaultInjector;
pub use faults::FaultRecords;
pub(crate) use message::MessageBody;
pub(crate) use methods::{Method, find as find_method};
pub use service::Services;
pub use task_queues::MetaQueueConfigs;
pub use tenant_calls::TenantCall;

use self::eager::StatedLimits;
use crate::{
    audit::Audit, callbacks::CallbackRules, guard::Guard, nexus_calls::Calls,
    observer::CallObserver, quotas::Quotas, spans::CallSpans, workers::WorkerRegistry,
};

/// Implements the RPCs of both services. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Frontend {
    inner: Arc<FrontendState>,
}

#[derive(Debug)]
pub(crate) struct FrontendState {
    pub(crate) shards: Shards,
    pub(crate) brokers: Brokers,
    pub(crate) meta: MetaHandle,
    pub(crate) peers: Peers,
    pub(crate) limits: Arc<Limits>,
    pub(crate) shard_count: u32,
    archive_stores: everspan_archiver::ArchiveStores,
    archive_reader: everspan_archiver::ArchiveReader,
    /// True once the server is stopping and long polls must end.
    stopping: watch::Sender<bool>,
    /// Changes when the polls that wait must go to another cluster.
    polls_ended: watch::Sender<()>,
    sheds_clients: watch::Sender<bool>,
    /// See [`Frontend::set_outage`].
    has_outage: watch::Sender<bool>,
    quotas: Quotas,
    /// External addresses that the server may call.
    policy: Policy,
    /// Nexus calls from outside the cluster that wait for a worker.
    calls: Calls,
    callback_base: Option<url::Url>,
    /// Longest wait of a worker's poll.
    poll_max: Duration,
    /// Makes the spans of traces.
    spans: CallSpans,
    /// Workers that send heartbeats.
    pub(crate) workers: Mutex<WorkerRegistry>,
    measured: Mutex<measure::Measured>,
    diagnosis: Diagnosis,
    table_permits: tables::TablePermits,
    /// Rate limits that workers set for task queues.
    stated_limits: StatedLimits,
    /// Address of the gRPC port.
    pub(crate) address: OnceLock<SocketAddr>,
    /// Injects faults. `None` except on a test server with fault injection.
    faults: Option<FaultInjector>,
    /// Authenticates callers.
    guard: OnceLock<Guard>,
    /// Writes the audit log.
    audit: OnceLock<Audit>,
    /// Observes answered calls; `None` on most servers.
    observer: Option<Arc<dyn CallObserver>>,
}

/// The components that the gateway calls.
#[derive(Debug)]
pub struct Backend {
    /// The shards of the whole cluster.
    pub shards: Shards,
    /// The cluster's task queues.
    pub brokers: Brokers,
    /// The cluster's metadata.
    pub meta: MetaHandle,
    /// The cluster's other nodes.
    pub peers: Peers,
    /// Limits on clients' requests.
    pub limits: Arc<Limits>,
    /// Number of shards that the cluster was founded with.
    pub shard_count: u32,
    /// The stores in which namespaces may have their archives.
    pub archive_stores: everspan_archiver::ArchiveStores,
    /// External addresses that the server may call.
    pub policy: Policy,
    /// Nexus calls from outside the cluster that wait for a worker.
    pub calls: Calls,
    /// The URL under which Nexus handlers on workers get their callback URLs. None for the system's URL.
    pub callback_base: Option<url::Url>,
    /// Longest wait of a worker's poll.
    pub poll_max: Duration,
    /// Makes the spans of traces.
    pub spans: CallSpans,
    /// Observes answered calls, if faults are injected into the server.
    pub observer: Option<Arc<dyn CallObserver>>,
    /// Faults for clients and workers, on a server for tests.
    pub faults: Option<FaultPlan>,
}

impl Frontend {
    /// Creates a frontend for these components.
    #[must_use]
    pub fn new(backend: Backend) -> Self {
        let Backend {
            shards,
            brokers,
            meta,
            peers,
            limits,
            shard_count,
            policy,
            calls,
            callback_base,
            poll_max,
            spans,
            observer,
            faults,
            archive_stores,
        } = backend;
        let (stopping, _) = watch::channel(false);
        let archive_reader =
            everspan_archiver::ArchiveReader::new(meta.clone(), archive_stores.clone());
        let others = Box::new(crate::peer_requests::OtherFrontends(peers.clone()));
        let diagnosis =
            Diagnosis::new(shards.clone(), brokers.clone(), meta.clone(), limits.clone(), others);
        let inner = FrontendState {
            archive_reader,
            shards,
            brokers,
            meta,
            peers,
            limits,
            shard_count,
            stopping,
            archive_stores,
            polls_ended: watch::Sender::default(),
            sheds_clients: watch::Sender::default(),
            has_outage: watch::Sender::default(),
            quotas: Quotas::default(),
            policy,
            calls,
            callback_base,
            poll_max,
            spans,
            workers: Mutex::default(),
            measured: Mutex::default(),
            diagnosis,
            table_permits: tables::TablePermits::default(),
            stated_limits: StatedLimits::default(),
            address: OnceLock::new(),
            faults: faults.map(FaultInjector::new),
            guard: OnceLock::new(),
            audit: OnceLock::new(),
            observer,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Looks up a call's namespace, and charges the call to it.
    pub(crate) fn namespace(&self, name: &str) -> Result<Arc<Namespace>> {
        self.open_namespace(name, false)
    }

    /// Like [`Self::namespace`], for a call that starts an execution.
    pub(crate) fn namespace_for_start(&self, name: &str) -> Result<Arc<Namespace>> {
        self.open_namespace(name, true)
    }

    fn open_namespace(&self, name: &str, begins_work: bool) -> Result<Arc<Namespace>> {
        let snapshot = self.inner.meta.snapshot();
        let namespace = snapshot.namespace(name)?;
        match namespace.check(begins_work) {
            // A frozen restore exists to be read, and takes no `RestoreNamespace`.
            Err(Error::NamespaceSoftDeleted(_))
                if !begins_work && snapshot.mode() == everspan_meta::ClusterMode::Frozen => {}
            checked => checked?,
        }
        self.charge(&namespace)?;
        Ok(namespace)
    }

    /// Like [`Self::namespace`], but a soft-deleted namespace passes.
    fn namespace_even_if_soft_deleted(&self, name: &str) -> Result<Arc<Namespace>> {
        let namespace = self.inner.meta.snapshot().namespace(name)?;
        check_not_deleted(&namespace)?;
        self.charge(&namespace)?;
        Ok(namespace)
    }

    /// Charges the current call to a namespace, once.
    pub(crate) fn charge(&self, namespace: &Namespace) -> Result<()> {
        let snapshot = self.inner.meta.snapshot();
        let limit = |kind| snapshot.limit(namespace.id, kind, self.limits());
        self.inner.quotas.admit(namespace, self.shards().traffic(), limit)
    }

    /// Injects faults into the calls of clients and workers, if this server does that.
    pub(crate) fn faults(&self) -> Option<&FaultInjector> {
        self.inner.faults.as_ref()
    }

    /// Describes the faults that this server injects, if it may inject any.
    #[must_use]
    pub fn described_faults(&self) -> Option<String> {
        self.faults().map(|faults| faults.decider().plan().to_string())
    }

    pub(crate) fn set_guard(&self, guard: Guard, audit: Audit) {
        // They are set once, before the first call.
        let _ = self.inner.guard.set(guard);
        let _ = self.inner.audit.set(audit);
    }

    /// Authenticates callers.
    pub(crate) fn guard(&self) -> &Guard {
        self.inner.guard.get_or_init(Guard::off)
    }

    /// The audit log.
    pub(crate) fn audit(&self) -> &Audit {
        self.inner.audit.get_or_init(Audit::default)
    }

    /// Makes the spans of traces.
    fn spans(&self) -> &CallSpans {
        &self.inner.spans
    }

    pub(crate) fn shards(&self) -> &Shards {
        &self.inner.shards
    }

    pub(crate) fn brokers(&self) -> &Brokers {
        &self.inner.brokers
    }

    pub(crate) fn calls(&self) -> &Calls {
        &self.inner.calls
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.inner.peers
    }

    /// The external addresses that the server may call.
    pub(crate) fn policy(&self) -> &Policy {
        &self.inner.policy
    }

    /// Rules for completion callbacks.
    pub(crate) fn callback_rules(&self) -> CallbackRules<'_> {
        CallbackRules { policy: self.policy() }
    }

    pub(crate) fn meta(&self) -> &MetaHandle {
        &self.inner.meta
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.inner.limits
    }

    /// The service that finds stuck executions.
    #[must_use]
    pub fn diagnosis(&self) -> &Diagnosis {
        &self.inner.diagnosis
    }

    /// Ends all long polls as their timeouts would. Queries and new long polls fail with UNAVAILABLE.
    pub(crate) fn stop_waits(&self) {
        self.inner.stopping.send_replace(true);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.inner.stopping.borrow()
    }

    async fn await_stop(&self) {
        // The sender lives as long as `self`.
        let _ = self.inner.stopping.subscribe().wait_for(|is_stopping| *is_stopping).await;
    }

    /// Awaits a long operation, but fails with UNAVAILABLE when the server stops.
    pub(crate) async fn unless_stopping<T>(
        &self,
        wait: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        tokio::select! {
            biased;
            () = self.await_stop() => Err(shutting_down()),
            answer = wait => answer,
        }
    }

    /// Sends a request to the shard that owns `workflow_id`.
    pub(crate) fn send_request<C: ShardCall>(
        &self,
        cx: &CallContext,
        namespace: &Namespace,
        workflow_id: impl Into<String>,
        call: C,
    ) -> impl Future<Output = Result<C::Response>> + Send {
        let principal = (C::RPC.effect != RpcEffect::Reads).then(|| self.principal(cx)).flatten();
        self.send_request_as(principal, cx, namespace, workflow_id, call)
    }

    /// Like [`Self::send_request`], with the principal that the events record.
    fn send_request_as<C: ShardCall>(
        &self,
        principal: Option<Arc<everspan_types::Principal>>,
        cx: &CallContext,
        namespace: &Namespace,
        workflow_id: impl Into<String>,
        call: C,
    ) -> impl Future<Output = Result<C::Response>> + Send {
        let mut request = Request {
            principal,
            ..Request::new(namespace.id, workflow_id.into(), call.into_call(), cx.deadline)
        };
        request.set_connection(cx.source.connection, cx.source.has_worker);
        if let Some(response) = cx.response_id() {
            request.options.get_or_insert_default().response = Some(response);
        }
        let ends_early = request.is_long_poll().then(|| long_polls::ends_early(cx));
        async move {
            C::from_reply(match ends_early {
                Some(ends_early) => self.long_poll(request, ends_early).await?,
                None => self.shards().send_call(&mut request).await?,
            })
        }
    }

    /// Runs a call's list or count when its turn has come: see [`Shards::search_in_turn`].
    pub(crate) async fn search_in_turn<T, F: Future<Output = Result<T>>>(
        &self,
        cx: &CallContext,
        namespace: &Namespace,
        search: impl Fn() -> F,
    ) -> Result<T> {
        self.shards()
            .search_in_turn((namespace.id, cx.source.connection), cx.deadline, search)
            .await
    }

    /// Sends a request to the shard of the execution that it names.
    pub(crate) async fn forward<C: ShardCall + Clone>(
        &self,
        cx: CallContext,
        call: C,
    ) -> Result<C::Response> {
        let id = call.id()?;
        let workflow_id = match C::RPC.subject {
            RpcSubject::Schedule => format!("{}{id}", schedule::WORKFLOW_ID_PREFIX),
            _ if id.is_empty() => return Err(Error::invalid("WorkflowId is not set on request.")),
            RpcSubject::Activity => StandaloneKind::Activity.workflow_id(&id),
            RpcSubject::Operation => StandaloneKind::Operation.workflow_id(&id),
            _ => id,
        };
        call.run()?;
        let namespace = self.namespace(call.namespace())?;
        if C::RPC.effect == RpcEffect::Reads {
            let is_page = C::RPC == GetWorkflowExecutionHistoryReverseRequest::RPC;
            let read = || self.send_request(&cx, &namespace, workflow_id.clone(), call.clone());
            return cx.memory.read((namespace.id, is_page.then(|| cx.wait())), read).await;
        }
        self.send_request(&cx, &namespace, workflow_id, call).await
    }
}

fn shutting_down() -> Error {
    Error::unavailable("the server is shutting down")
}

/// Fails if a namespace is deleted for good.
fn check_not_deleted(namespace: &Namespace) -> Result<()> {
    match namespace.check(false) {
        Err(Error::NamespaceSoftDeleted(_)) => Ok(()),
        other => other,
    }
}
