//! Calls of clients that are slow, refused, or never answered.

use bytes::Bytes;
use everspan_proto::{
    enums::{ResourceExhaustedCause, ResourceExhaustedScope},
    workflowservice as api,
};
use everspan_types::{
    Error,
    rpc::{Request, RpcEffect, WaitMode},
    splitmix,
};
use everspan_worker_faults::{CallFaults, ClientCall, FaultTarget, InjectedFault, WorkflowKey};
use tonic::Status;

use super::{FaultHit, FaultInjector, InterceptedCall, fault_label};
use crate::{connections::ConnectionEnd, errors, guard};

/// Reads the workflow that a request names.
type TargetReader = fn(&InterceptedCall<'_>, &Bytes) -> Option<WorkflowKey>;

/// `None` if the request names no workflow, or if the API will refuse the caller or the names.
fn target<R: Request>(call: &InterceptedCall<'_>, request: &Bytes) -> Option<WorkflowKey> {
    let key = named_workflow(&call.read::<R>(request)?)?;
    let is_valid = key.workflow_id.len() <= call.frontend.limits().id_length_max
        && call.frontend.meta().snapshot().namespace(&key.namespace).is_ok();
    is_valid.then_some(key)
}

fn named_workflow(request: &impl Request) -> Option<WorkflowKey> {
    let (workflow_id, _) = request.execution_ids();
    let namespace = guard::name_of(request.scope()).to_owned();
    (!workflow_id.is_empty()).then_some(WorkflowKey { namespace, workflow_id })
}

/// A hash that ignores the order of bytes. SDKs encode the maps of a request in another order when they retry it.
fn fingerprint(request: &[u8]) -> u64 {
    request.iter().fold(0, |sum, byte| sum.wrapping_add(splitmix::mix(u64::from(*byte))))
}

/// True for a later page of a history. Workers read those within a workflow task, whose timeout many slow pages would
/// use up.
fn is_later_page(call: &InterceptedCall<'_>, request: &Bytes) -> bool {
    call.method.rpc == api::GetWorkflowExecutionHistoryRequest::RPC
        && call
            .read::<api::GetWorkflowExecutionHistoryRequest>(request)
            .is_some_and(|r| !r.next_page_token.is_empty() && !r.wait_new_event)
}

macro_rules! targets {
    ($($section:ident { $(
        $name:ident: $service:ident, $state:ident, $subject:ident $(($($names:tt)+))?,
        $id:ident $(($($field:tt)+))?, $effect:ident, $waits:ident $(($tells:ident))?, $class:ident,
        $needs:ident $(($($scope:ident),+))?;
    )* })*) => { pastey::paste! {
        /// Each RPC's path, and how to read its requests.
        static TARGETS: &[(&str, TargetReader)] = &[$($((
            <everspan_proto::$service::[<$name Request>] as Request>::RPC.path,
            target::<everspan_proto::$service::[<$name Request>]>,
        ),)*)*];
    }};
}
everspan_types::rpcs!(targets);

impl FaultInjector {
    /// Serves a client's call.
    pub(super) async fn serve_client(
        &self,
        call: &InterceptedCall<'_>,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let rpc = call.method.rpc;
        let reader = TARGETS.iter().find(|(path, _)| *path == rpc.path);
        let key = reader.and_then(|(_, read)| read(call, &request));
        let Some(key) = key.filter(|_| !is_later_page(call, &request)) else {
            return call.pass(request).await;
        };
        self.learn_start(call, &key, &request);
        let is_change = rpc.effect != RpcEffect::Reads && rpc.waits == WaitMode::Never;
        let made = ClientCall { method: rpc.name, is_change, fingerprint: fingerprint(&request) };
        let CallFaults { is_slow, refusal } = self.decider().call(&key, made);
        let hit = FaultHit { key: &key, run_id: None, target: FaultTarget::Call(rpc.name) };
        if is_slow {
            self.fire_unmarked(call.frontend, hit, InjectedFault::SlowCall);
            self.wait(&key, InjectedFault::SlowCall).await;
        }
        match refusal {
            Some(fault @ (InjectedFault::Unavailable | InjectedFault::Exhausted)) => {
                self.fire_unmarked(call.frontend, hit, fault);
                Err(refusal_status(fault))
            }
            Some(fault) => {
                self.pass_message(call, &key, request).await?;
                self.fire_unmarked(call.frontend, hit, fault);
                Err(ConnectionEnd::status(format!("{}: the connection ended", fault_label(fault))))
            }
            None => self.pass_message(call, &key, request).await,
        }
    }
}

fn refusal_status(fault: InjectedFault) -> Status {
    let message = format!("{}: the next call gets through", fault_label(fault));
    errors::status(&match fault {
        InjectedFault::Exhausted => Error::ResourceExhausted {
            cause: ResourceExhaustedCause::RpsLimit,
            scope: ResourceExhaustedScope::Namespace,
            message,
        },
        _ => Error::unavailable(message),
    })
}

#[cfg(test)]
mod tests {
    use everspan_proto::common::WorkflowExecution;
    use tonic::Code;

    use super::*;

    #[test]
    fn fault_target_workflow_is_read_from_request() {
        let execution = WorkflowExecution { workflow_id: "w".into(), run_id: String::new() };
        let query = api::QueryWorkflowRequest {
            namespace: "n".into(),
            execution: Some(execution),
            ..Default::default()
        };
        let path = api::QueryWorkflowRequest::RPC.path;
        assert!(TARGETS.iter().any(|(known, _)| *known == path));
        let key = WorkflowKey { namespace: "n".into(), workflow_id: "w".into() };
        assert_eq!(named_workflow(&query), Some(key));
        assert_eq!(named_workflow(&api::GetSystemInfoRequest::default()), None);
    }

    #[test]
    fn injected_refusals_use_standard_grpc_codes() {
        for (fault, code) in [
            (InjectedFault::Unavailable, Code::Unavailable),
            (InjectedFault::Exhausted, Code::ResourceExhausted),
        ] {
            let status = refusal_status(fault);
            assert_eq!(status.code(), code);
            assert!(status.message().starts_with(&format!("fault:{fault}")), "{status}");
        }
    }
}
