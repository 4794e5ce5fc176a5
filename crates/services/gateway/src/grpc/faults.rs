//! Injects the faults of a test server, between the listeners and the API's methods. There a bad network, a dying
//! worker or an impatient client would act, too. The API and the shards know nothing of it, and keep all their
//! promises.
//!
//! ```text
//! client, worker ─▶ serve ─┬─ a server without faults ────────────────────────┬─▶ Frontend::METHOD
//!                          └─▶ FaultInjector ─▶ refused, late, lost, repeated ─┘
//! ```
//!
//! [`FaultDecider`] decides which faults fire. Histories name them as `fault:NAME`, where SDKs do not look: in the
//! `identity` of events, and in the messages of timeouts.

mod activities;
mod calls;
mod messages;
mod replays;
mod reports;
mod versions;
mod workflow_tasks;

use std::{collections::HashMap, fmt::Write, time::Duration};

use bytes::Bytes;
use everspan_rpcs::{CallerIdentity, PAGE_CLIENT};
use everspan_types::{
    Error, NamespaceId, RunId, TaskToken,
    rpc::{Needs, Request},
};
use everspan_worker_faults::{
    FaultDecider, FaultPlan, FaultSite, FaultTarget, InjectedFault, WorkflowKey,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::RwLock;
use tonic::Status;

pub use self::reports::FaultRecords;
use self::{activities::FaultyAttempt, versions::PolledVersions};
use super::{CallContext, Frontend, message::FramedMessage, methods::Method, serve::run};
use crate::{errors, guard, metrics};

/// The worker that reports what a dead one cannot.
const IDENTITY: &str = "everspan";

/// Injects faults into the calls of clients and workers.
#[derive(Debug)]
pub(crate) struct FaultInjector {
    records: FaultRecords,
    /// Held for writing while a workflow cancels activities, and for reading while a fault ends an attempt.
    cancellations: RwLock<()>,
    /// Attempts of activities that will get a fault, by their task tokens.
    attempts: Mutex<HashMap<Bytes, FaultyAttempt>>,
    versions: PolledVersions,
}

/// What a fault hits, in which workflow.
#[derive(Clone, Copy)]
struct FaultHit<'h> {
    key: &'h WorkflowKey,
    /// `None` for a client's call.
    run_id: Option<RunId>,
    target: FaultTarget<'h>,
}

/// A call on its way to its method.
struct InterceptedCall<'c> {
    frontend: &'c Frontend,
    method: &'static Method,
    cx: CallContext,
}

impl InterceptedCall<'_> {
    /// Calls the method.
    async fn pass(&self, request: Bytes) -> Result<Bytes, Status> {
        let answer = run(self.frontend, self.method, self.cx.clone(), request)?.await?;
        Ok(answer.into_message())
    }

    /// Decodes a request. `None` if the method will refuse it anyway.
    fn read<R: Request>(&self, request: &Bytes) -> Option<R> {
        let request = R::decode(request.clone()).ok()?;
        let checked = guard::check(&self.cx.who, R::RPC, request.scope(), self.frontend.meta());
        checked.is_ok().then_some(request)
    }

    /// The workflow of a worker's token. `None` if the caller is no worker of the token's namespace, whichever one its
    /// request names: faults act with the server's rights, and appear in that namespace's report.
    fn owner(&self, namespace: NamespaceId, workflow_id: &str) -> Option<WorkflowKey> {
        let namespace = self.frontend.meta().snapshot().by_id.get(&namespace)?.name.clone();
        let is_allowed = self.cx.who.may(Needs::Worker, Some(&namespace))
            && workflow_id.len() <= self.frontend.limits().id_length_max;
        is_allowed.then(|| WorkflowKey { namespace, workflow_id: workflow_id.to_owned() })
    }

    /// Decodes a task token, and finds its [`Self::owner`].
    fn task(&self, token: &[u8]) -> Option<(TaskToken, WorkflowKey)> {
        let token = TaskToken::from_bytes(token).ok()?;
        let key = self.owner(token.namespace, &token.workflow_id)?;
        Some((token, key))
    }

    /// The context for calls that the fault itself makes.
    fn context(&self) -> CallContext {
        let mut cx = self.cx.clone();
        cx.who = CallerIdentity::Anyone;
        cx
    }
}

impl FaultInjector {
    pub(crate) fn new(plan: FaultPlan) -> Self {
        for fault in InjectedFault::ALL {
            metrics::count_injected_faults(fault.name(), 0);
        }
        Self {
            records: FaultRecords::new(plan),
            cancellations: RwLock::default(),
            attempts: Mutex::default(),
            versions: PolledVersions::new(),
        }
    }

    /// Decides about faults. Nobody waits while it is locked.
    pub(crate) fn decider(&self) -> MutexGuard<'_, FaultDecider> {
        self.records.decider()
    }

    pub(crate) fn records(&self) -> &FaultRecords {
        &self.records
    }

    /// Serves a call with its faults.
    pub(super) async fn serve(
        &self,
        frontend: &Frontend,
        method: &'static Method,
        cx: CallContext,
        request: Bytes,
    ) -> Result<FramedMessage, Status> {
        let call = InterceptedCall { frontend, method, cx };
        if call.cx.client.is_named(PAGE_CLIENT) {
            return run(frontend, method, call.cx, request)?.await;
        }
        let answer = match method.rpc.name {
            "PollWorkflowTaskQueue" => self.poll_workflow_task(&call, request).await,
            "RespondWorkflowTaskCompleted" => self.complete_workflow_task(&call, request).await,
            "RespondWorkflowTaskFailed" => self.fail_workflow_task(&call, request).await,
            "RespondQueryTaskCompleted" => self.complete_query(&call, request).await,
            "PollActivityTaskQueue" => self.poll_activity(&call, request).await,
            "RecordActivityTaskHeartbeat" => self.heartbeat(&call, request).await,
            "RespondActivityTaskCompleted" => self.complete_activity(&call, request).await,
            "RespondActivityTaskFailed" | "RespondActivityTaskCanceled" => {
                self.end_activity(&call, request).await
            }
            _ if method.rpc.needs == Needs::Worker => call.pass(request).await,
            _ => self.serve_client(&call, request).await,
        };
        answer.map(|message| FramedMessage::frame(&message))
    }

    /// The workflow of a record in the journal. `None` if its namespace is gone.
    fn site(
        &self,
        frontend: &Frontend,
        key: &WorkflowKey,
        run_id: Option<RunId>,
    ) -> Option<FaultSite> {
        let namespace_id = frontend.meta().snapshot().namespace(&key.namespace).ok()?.id;
        let (time, seed) = (everspan_clock::now(), self.decider().plan().seed);
        Some(FaultSite { namespace_id, key: key.clone(), run_id, time, seed })
    }

    /// Records that a fault fires: in the metric, the log and the journal.
    fn fire(&self, frontend: &Frontend, hit: FaultHit<'_>, fault: InjectedFault) {
        metrics::count_injected_faults(fault.name(), 1);
        tracing::info!(%fault, workflow_id = hit.key.workflow_id, "a fault was injected");
        if let Some(site) = self.site(frontend, hit.key, hit.run_id) {
            self.records.journal().record_fault(site, fault, hit.target);
        }
    }

    /// The same for a fault that leaves no event of its own. The workflow's next event names it.
    fn fire_unmarked(&self, frontend: &Frontend, hit: FaultHit<'_>, fault: InjectedFault) {
        self.fire(frontend, hit, fault);
        self.decider().record_unmarked(hit.key, fault);
    }

    /// Holds a call back for the time of a fault.
    async fn wait(&self, key: &WorkflowKey, fault: InjectedFault) {
        let delay = self.decider().delay(key, fault);
        tokio::time::sleep(delay).await;
    }

    /// Names the faults so far in the identity of the next event.
    fn mark_identity(&self, frontend: &Frontend, key: &WorkflowKey, identity: &mut String) {
        let unmarked = self.decider().take_unmarked(key);
        mark(frontend, &unmarked, identity);
    }
}

/// Adds the names of faults to the identity of an event, as far as they fit.
fn mark(frontend: &Frontend, faults: &[InjectedFault], identity: &mut String) {
    for fault in faults {
        let length = identity.len();
        let _ = write!(identity, "{}{}", if length > 0 { " " } else { "" }, fault_label(*fault));
        if identity.len() > frontend.limits().id_length_max {
            identity.truncate(length);
        }
    }
}

/// A timeout of the API; `None` if it is not set.
fn timeout(given: Option<prost_types::Duration>) -> Option<Duration> {
    everspan_types::duration::from_proto(given?).filter(|timeout| !timeout.is_zero())
}

/// A fault's name, as in histories.
fn fault_label(fault: InjectedFault) -> String {
    format!("fault:{fault}")
}

/// The answer to a worker that no longer has its task.
fn task_gone_status(fault: InjectedFault, what: &str) -> Status {
    errors::status(&Error::not_found(format!("{}: {what}", fault_label(fault))))
}
