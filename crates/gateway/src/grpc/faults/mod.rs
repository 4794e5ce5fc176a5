//! Carries out the faults of a server for tests, between the listeners and the API's methods. There a bad network,
//! a dying worker or an impatient client would act, too. The API and the shards know nothing of it, and keep all their
//! promises.
//!
//! ```text
//! client, worker ─▶ serve ─┬─ a server without faults ────────────────────────┬─▶ Frontend::METHOD
//!                          └─▶ FaultInjector ─▶ refused, late, lost, repeated ─┘
//! ```
//!
//! [`Courses`] decides which faults strike. Histories name them as `fault:NAME`, where SDKs do not look: in the
//! `identity` of events, and in the messages of timeouts.

mod activities;
mod calls;
mod messages;
mod versions;
mod workflow_tasks;

use std::{
    collections::HashMap,
    fmt::Write,
    sync::{Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use everspan_rpcs::{CallerIdentity, PAGE_CLIENT};
use everspan_types::{
    Error, TaskToken,
    rpc::{Needs, Request},
};
use everspan_worker_faults::{Courses, FaultPlan, InjectedFault, WorkflowKey};
use tonic::Status;

use self::{activities::StruckAttempt, versions::PolledVersions};
use super::{CallContext, Frontend, message::FramedMessage, methods::Method, serve::run};
use crate::{errors, guard, metrics};

/// The worker that reports what a dead one cannot.
const IDENTITY: &str = "everspan";

/// Injects faults into the calls of clients and workers.
#[derive(Debug)]
pub(crate) struct FaultInjector {
    courses: Mutex<Courses>,
    /// Attempts of activities that will meet a fault, by their task tokens.
    attempts: Mutex<HashMap<Bytes, StruckAttempt>>,
    versions: PolledVersions,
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
            metrics::injected(fault.name(), 0);
        }
        Self {
            courses: Mutex::new(Courses::new(plan)),
            attempts: Mutex::default(),
            versions: PolledVersions::new(),
        }
    }

    /// Decides about faults. Nobody waits while it is locked.
    pub(crate) fn courses(&self) -> MutexGuard<'_, Courses> {
        self.courses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves a call with the faults that it meets.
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

    /// Reports that a fault strikes a workflow.
    fn strike(&self, key: &WorkflowKey, fault: InjectedFault) {
        metrics::injected(fault.name(), 1);
        tracing::info!(%fault, workflow_id = key.workflow_id, "a fault was injected");
    }

    /// The same for a fault that leaves no event of its own. The workflow's next event names it.
    fn strike_silently(&self, key: &WorkflowKey, fault: InjectedFault) {
        self.strike(key, fault);
        self.courses().record_fault(key, fault);
    }

    /// Names the faults so far in the identity of the next event.
    fn mark_identity(&self, frontend: &Frontend, key: &WorkflowKey, identity: &mut String) {
        let untold = self.courses().untold(key);
        mark(frontend, &untold, identity);
    }
}

/// Adds the names of faults to the identity of an event, as far as they fit.
fn mark(frontend: &Frontend, faults: &[InjectedFault], identity: &mut String) {
    for fault in faults {
        let length = identity.len();
        let _ = write!(identity, "{}{}", if length > 0 { " " } else { "" }, named(*fault));
        if identity.len() > frontend.limits().id_length_max {
            identity.truncate(length);
        }
    }
}

/// A fault's name, as in histories.
fn named(fault: InjectedFault) -> String {
    format!("fault:{fault}")
}

/// The answer to a worker that no longer has its task.
fn gone(fault: InjectedFault, what: &str) -> Status {
    errors::status(&Error::not_found(format!("{}: {what}", named(fault))))
}

/// The workflow of a task.
fn key_of(frontend: &Frontend, token: &TaskToken) -> Option<WorkflowKey> {
    let namespace = frontend.meta().snapshot().by_id.get(&token.namespace)?.name.clone();
    Some(WorkflowKey { namespace, workflow_id: token.workflow_id.clone() })
}
