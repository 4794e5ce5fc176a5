//! Maps each RPC to the method of [`Frontend`] with the same name. The table of all RPCs
//! ([`everspan_types::rpcs!`]) has a row for each.
//!
//! Requests and responses pass as bytes, so that the code around them is compiled once, not for each RPC.

use std::{
    collections::HashMap,
    pin::Pin,
    sync::{LazyLock, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use everspan_rpcs::CallerIdentity;
use everspan_types::{
    Error, Result,
    rpc::{Request, Rpc},
};
use futures::{
    FutureExt, TryFutureExt,
    future::{self, BoxFuture},
};
use prost::{DecodeError, Message, Name};

use super::{
    CallContext, Frontend, identities::identity_of, message::FramedMessage,
    refusals::RefusalContext, role::RoleDecision,
};
use crate::{audit::CallSubject, call_tracking, guard, metrics::RpcMetrics};

/// A call with a decoded request.
pub(crate) struct DecodedCall<'f> {
    /// True if the call may wait for an event, such as a long poll.
    pub(crate) waits: bool,
    /// Subject for the audit log; empty if there is none.
    pub(crate) about: CallSubject,
    /// The identity in the request; may be empty.
    pub(crate) identity: String,
    /// The response.
    pub(crate) answer: Pin<Box<dyn Future<Output = Result<FramedMessage>> + Send + 'f>>,
}

/// The implementation of an RPC.
pub(crate) struct Method {
    pub(crate) rpc: &'static Rpc,
    /// Full name of the response message.
    pub(crate) response: fn() -> String,
    /// Decodes a request. The method only runs when the answer is polled.
    pub(crate) begin:
        for<'f> fn(&'f Frontend, CallContext, Bytes) -> Result<DecodedCall<'f>, DecodeError>,
    /// True if the response may have activity or workflow tasks. The handler then calls [`CallContext::add_task`].
    pub(crate) returns_tasks: bool,
    metrics: OnceLock<RpcMetrics>,
}

/// The RPCs whose responses may have activity or workflow tasks.
const TASK_RPCS: [&str; 5] = [
    "PollWorkflowTaskQueue",
    "PollActivityTaskQueue",
    "RespondWorkflowTaskCompleted",
    "StartWorkflowExecution",
    "StartActivityExecution",
];

impl Method {
    /// The RPC's metrics. Their series begin with its first call.
    pub(crate) fn metrics(&self) -> &RpcMetrics {
        self.metrics.get_or_init(|| RpcMetrics::of(self.rpc.name))
    }
}

/// Finds the method for a path: `/service/name`.
pub(crate) fn find(path: &str) -> Option<&'static Method> {
    static BY_PATH: LazyLock<HashMap<&str, Method>> =
        LazyLock::new(|| all().into_iter().map(|method| (method.rpc.path, method)).collect());
    BY_PATH.get(path)
}

fn begin<'f, R: Request, F, M: Message>(
    (frontend, who, timeout): (&'f Frontend, &CallerIdentity, Option<Duration>),
    request: Bytes,
    answer: impl FnOnce(R) -> F,
) -> Result<DecodedCall<'f>, DecodeError>
where
    F: Future<Output = Result<M>> + Send + 'f,
{
    let request = R::decode(request)?;
    let (waits, identity) = (request.waits(), identity_of(&request).to_owned());
    let about = || {
        let (execution, run) = request.execution_ids();
        let namespace = guard::name_of(request.scope()).to_owned();
        let any: &dyn std::any::Any = &request;
        let batch =
            any.downcast_ref::<everspan_proto::workflowservice::StartBatchOperationRequest>();
        let filter = batch.map(|batch| batch.visibility_query.clone()).unwrap_or_default();
        CallSubject { namespace, execution, run, filter, ..CallSubject::default() }
    };
    let about = if frontend.audit().is_on() { about() } else { CallSubject::default() };
    if let Err(refused) = guard::check(who, R::RPC, request.scope(), frontend.meta()) {
        return Ok(DecodedCall {
            waits,
            about,
            identity,
            answer: Box::pin(future::ready(Err(refused))),
        });
    }
    if let Some(answer) = answer_by_role(frontend, R::RPC, timeout) {
        return Ok(DecodedCall { waits, about, identity, answer });
    }
    call_tracking::record_call(R::RPC, request.task_token());
    let refusal = RefusalContext::of(&request, frontend.meta());
    let live_run = frontend.live_run_name(&request);
    let answer = answer(request).map(|response| match response {
        Ok(response) => Ok(FramedMessage::encode(&response)),
        Err(error) => Err(refusal.explain(error, frontend.meta())),
    });
    let answer = match live_run {
        Some(run) => frontend.explain_archived(run, Box::pin(answer)),
        None => Box::pin(answer),
    };
    Ok(DecodedCall { waits, about, identity, answer })
}

/// The answer of a cluster whose role does not let it serve an RPC.
fn answer_by_role<'f>(
    frontend: &'f Frontend,
    rpc: &Rpc,
    timeout: Option<Duration>,
) -> Option<BoxFuture<'f, Result<FramedMessage>>> {
    if frontend.peers().is_isolated() {
        let stalled = Error::unavailable("a shard thread of this node does not respond");
        return Some(Box::pin(future::ready(Err(stalled))));
    }
    match frontend.decide_by_role(rpc) {
        RoleDecision::Serve => None,
        RoleDecision::Refuse(error) => Some(Box::pin(future::ready(Err(error)))),
        RoleDecision::RefuseLater => Some(frontend.refuse_after_hand_over(timeout).boxed()),
        // An empty message of any type has no bytes.
        RoleDecision::WaitEmpty => {
            Some(frontend.wait_empty(timeout).map_ok(|()| FramedMessage::encode(&())).boxed())
        }
    }
}

fn not_yet<R: Request>(_: R) -> future::Ready<Result<R::Response>> {
    let text = format!("{} is not implemented by Everspan yet", R::RPC.name);
    future::ready(Err(Error::Unimplemented(text)))
}

/// The function that serves an RPC, by its [`RpcState`](everspan_types::rpc::RpcState).
macro_rules! answer {
    (Works $method:ident, $frontend:ident, $cx:ident) => {
        |request| $frontend.$method($cx, request)
    };
    (Forwarded $method:ident, $frontend:ident, $cx:ident) => {
        |request| $frontend.forward($cx, request)
    };
    (NotYet $method:ident, $frontend:ident, $cx:ident) => {{
        let _ = ($frontend, $cx);
        not_yet
    }};
}

macro_rules! methods {
    ($($section:ident { $(
        $name:ident: $service:ident, $state:ident, $subject:ident $(($($names:tt)+))?,
        $id:ident $(($($field:tt)+))?, $effect:ident, $waits:ident $(($predicate:ident))?, $class:ident,
        $needs:ident $(($($scope:ident),+))?;
    )* })*) => { pastey::paste! {
        fn all() -> Vec<Method> {
            vec![$($(Method {
            rpc: <everspan_proto::$service::[<$name Request>] as Request>::RPC,
            response: <everspan_proto::$service::[<$name Response>] as Name>::full_name,
            begin: |frontend, cx, request| {
                let (who, timeout) = (cx.who.clone(), cx.timeout);
                begin::<everspan_proto::$service::[<$name Request>], _, _>(
                    (frontend, &who, timeout),
                    request,
                    answer!($state [<$name:snake>], frontend, cx),
                )
            },
            returns_tasks: TASK_RPCS.contains(&stringify!($name)),
            metrics: OnceLock::new(),
        },)*)*]
        }
    }};
}
everspan_types::rpcs!(methods);

#[cfg(test)]
mod tests {
    use everspan_types::rpc::RPCS;

    use super::*;

    #[test]
    fn every_rpc_path_resolves_to_its_method() {
        for rpc in RPCS {
            let method = find(rpc.path).unwrap_or_else(|| panic!("{}", rpc.path));
            assert_eq!(method.rpc, *rpc);
            assert!((method.response)().ends_with(&format!(".{}Response", rpc.name)));
        }
        assert!(find("/temporal.api.workflowservice.v1.WorkflowService/NoSuch").is_none());
    }
}
