//! Calls of clients that are slow, refused, or never answered.

use std::time::Duration;

use bytes::Bytes;
use everspan_proto::enums::{ResourceExhaustedCause, ResourceExhaustedScope};
use everspan_types::{
    Error,
    rpc::{Request, RpcEffect, WaitMode},
};
use everspan_worker_faults::{CallFaults, InjectedFault, WorkflowKey};
use tonic::Status;

use super::{FaultInjector, InterceptedCall, named};
use crate::{connections::ConnectionEnd, errors, guard};

/// What a slow call takes more.
const SLOW: Duration = Duration::from_secs(2);

/// Reads the workflow that a request names.
type TargetReader = fn(Bytes) -> Option<WorkflowKey>;

fn target<R: Request>(request: Bytes) -> Option<WorkflowKey> {
    let request = R::decode(request).ok()?;
    let (workflow_id, _) = request.named();
    let namespace = guard::name_of(request.scope()).to_owned();
    (!workflow_id.is_empty()).then_some(WorkflowKey { namespace, workflow_id })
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
        let Some(key) = reader.and_then(|(_, read)| read(request.clone())) else {
            return call.pass(request).await;
        };
        self.learn_start(call, &key, &request);
        let changes = rpc.effect != RpcEffect::Reads && rpc.waits == WaitMode::Never;
        let CallFaults { is_slow, refusal } = self.courses().call(&key, rpc.name, changes);
        if is_slow {
            self.strike_silently(&key, InjectedFault::SlowCall);
            tokio::time::sleep(SLOW).await;
        }
        match refusal {
            Some(fault @ (InjectedFault::Unavailable | InjectedFault::Exhausted)) => {
                self.strike_silently(&key, fault);
                Err(refused(fault))
            }
            Some(fault) => {
                self.pass_message(call, &key, request).await?;
                self.strike_silently(&key, fault);
                Err(ConnectionEnd::status(format!("{}: the connection ended", named(fault))))
            }
            None => self.pass_message(call, &key, request).await,
        }
    }
}

fn refused(fault: InjectedFault) -> Status {
    let message = format!("{}: the next call gets through", named(fault));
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
    use everspan_proto::{common::WorkflowExecution, workflowservice as api};
    use prost::Message;
    use tonic::Code;

    use super::*;

    #[test]
    fn a_call_about_a_workflow_names_it() {
        let execution = WorkflowExecution { workflow_id: "w".into(), run_id: String::new() };
        let query = api::QueryWorkflowRequest {
            namespace: "n".into(),
            execution: Some(execution),
            ..Default::default()
        };
        let path = api::QueryWorkflowRequest::RPC.path;
        let (_, read) = TARGETS.iter().find(|(known, _)| *known == path).unwrap();
        let key = WorkflowKey { namespace: "n".into(), workflow_id: "w".into() };
        assert_eq!(read(query.encode_to_vec().into()), Some(key));
        assert_eq!(target::<api::GetSystemInfoRequest>(Bytes::new()), None);
    }

    #[test]
    fn clients_know_the_refusals() {
        for (fault, code) in [
            (InjectedFault::Unavailable, Code::Unavailable),
            (InjectedFault::Exhausted, Code::ResourceExhausted),
        ] {
            let status = refused(fault);
            assert_eq!(status.code(), code);
            assert!(status.message().starts_with(&format!("fault:{fault}")), "{status}");
        }
    }
}
