//! Calls to a shard and their replies. They are the API's own request and response messages,
//! wrapped in one enum each so that they fit one mailbox. Both enums come from the table of RPCs,
//! [`everspan_types::rpcs!`].

pub(crate) mod activity_report;
pub mod activity_reset;
pub(crate) mod attempt;
pub(crate) mod import;
pub(crate) mod multi_operation;
pub(crate) mod named_run;
pub mod options;
pub mod signal_guard;
pub(crate) mod standalone;
pub(crate) mod start;

use std::sync::Arc;

use bytes::Bytes;
use everspan_execution::UNDO_LEASE_ID;
use everspan_proto::enums::WorkflowIdConflictPolicy;
use everspan_types::{
    Error, NamespaceId, Principal, Result, RunId, Time,
    rpc::{ExecutionRequest, Request as _, RequestId, Rpc, RpcEffect, RpcSubject},
};
use prost::Message;

use crate::call::{attempt::CallAttempt, start::TERMINATE_IF_RUNNING};

/// A request message that a shard answers.
pub trait ShardCall: ExecutionRequest {
    /// Wraps the request.
    fn into_call(self) -> Call;
    /// Unwraps the response.
    ///
    /// # Errors
    /// `INTERNAL` if the shard answered with a message of another kind (a bug).
    fn from_reply(reply: Reply) -> Result<Self::Response>;
}

fn unreadable(e: prost::DecodeError) -> Error {
    Error::internal(format!("cannot decode a message from another node: {e}"))
}

macro_rules! calls {
    (
        executions { $(
            $name:ident: $service:ident, $state:ident, $subject:ident ($($names:tt)+),
            $id:ident $(($($field:tt)+))?, $effect:ident, $waits:ident $(($tells:ident))?, $class:ident,
        $needs:ident $(($($scope:ident),+))?;
        )* }
        others { $($other:tt)* }
    ) => { pastey::paste! {
        /// A call on one execution.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Call { $(
            #[doc = concat!("`", stringify!($name), "`")]
            $name(Box<everspan_proto::$service::[<$name Request>]>),
        )* }

        impl Call {
            /// The entry for this call's RPC in the table that describes all RPCs.
            #[must_use]
            pub fn rpc(&self) -> &'static Rpc {
                match self { $(
                    Call::$name(_) => everspan_proto::$service::[<$name Request>]::RPC,
                )* }
            }

            /// Encodes the request for another node.
            #[must_use]
            pub fn to_bytes(&self) -> Bytes {
                match self { $(Call::$name(r) => r.encode_to_vec().into(),)* }
            }

            /// Size of the encoded request, in bytes.
            pub(crate) fn encoded_len(&self) -> usize {
                match self { $(Call::$name(r) => r.encoded_len(),)* }
            }

            /// Decodes a request by the RPC's name.
            ///
            /// # Errors
            /// `UNIMPLEMENTED` for an RPC that this release does not know, `INTERNAL` if the bytes do not
            /// decode.
            pub fn from_bytes(name: &str, body: Bytes) -> Result<Self> {
                match name {
                    $(stringify!($name) => {
                        Ok(Call::$name(Box::new(Message::decode(body).map_err(unreadable)?)))
                    })*
                    _ => Err(Error::Unimplemented(format!("this node does not support {name}"))),
                }
            }

            /// True if the call may wait for something to happen, as a long poll does.
            pub(crate) fn waits(&self) -> bool {
                match self { $(Call::$name(r) => r.waits(),)* }
            }

            pub(crate) fn request_id(&self) -> &str {
                match self { $(Call::$name(r) => r.request_id(),)* }
            }

            fn request_id_mut(&mut self) -> Option<&mut String> {
                match self { $(Call::$name(r) => r.request_id_mut(),)* }
            }

            /// The run named in the request's fields.
            ///
            /// # Errors
            /// If its run ID or its token is invalid.
            pub fn run(&self) -> Result<Option<RunId>> {
                match self { $(Call::$name(r) => r.run(),)* }
            }
        }

        /// The responses to a [`Call`].
        #[derive(Clone, Debug, PartialEq)]
        pub enum Reply { $(
            #[doc = concat!("`", stringify!($name), "`")]
            $name(Box<everspan_proto::$service::[<$name Response>]>),
        )* }

        impl Reply {
            /// Encodes the response for another node.
            #[must_use]
            pub fn to_bytes(&self) -> Bytes {
                match self { $(Reply::$name(r) => r.encode_to_vec().into(),)* }
            }

            /// Decodes a response by the RPC's name.
            ///
            /// # Errors
            /// As [`Call::from_bytes`].
            pub fn from_bytes(name: &str, body: Bytes) -> Result<Self> {
                match name {
                    $(stringify!($name) => {
                        Ok(Reply::$name(Box::new(Message::decode(body).map_err(unreadable)?)))
                    })*
                    _ => Err(Error::Unimplemented(format!("this node does not support {name}"))),
                }
            }
        }

        $(impl ShardCall for everspan_proto::$service::[<$name Request>] {
            fn into_call(self) -> Call {
                Call::$name(Box::new(self))
            }
            fn from_reply(reply: Reply) -> Result<Self::Response> {
                match reply {
                    Reply::$name(r) => Ok(*r),
                    _ => Err(Error::internal("the shard sent an unexpected response")),
                }
            }
        })*
    }};
}
everspan_types::rpcs!(calls);

impl Call {
    /// The RPC's name, for logs and metrics.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.rpc().name
    }

    /// True for the one start that quotas never refuse: that of the standalone activity which serves as a lease while
    /// an import is undone.
    pub(crate) fn is_exempt_from_quotas(&self) -> bool {
        matches!(self, Self::StartActivityExecution(r) if r.activity_id == UNDO_LEASE_ID)
    }

    /// True if the call gives the server or its workers more to do, rather than finishing or inspecting earlier work.
    fn adds_work(&self) -> bool {
        matches!(
            self,
            Self::StartWorkflowExecution(_)
                | Self::SignalWithStartWorkflowExecution(_)
                | Self::SignalWorkflowExecution(_)
                | Self::UpdateWorkflowExecution(_)
                | Self::ExecuteMultiOperation(_)
                | Self::QueryWorkflow(_)
                | Self::StartActivityExecution(_)
                | Self::StartNexusOperationExecution(_)
        ) && !self.is_exempt_from_quotas()
    }

    /// The kind of execution that the call is for.
    pub(crate) fn subject(&self) -> RpcSubject {
        self.rpc().subject
    }

    /// True if the call changes nothing and waits for no change.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.rpc().effect == RpcEffect::Reads && !self.waits()
    }

    /// True if a run answers the call at once, and never holds it in memory. Reads do not count,
    /// since some of them wait for workers.
    pub(crate) fn is_answered_at_once(&self) -> bool {
        self.rpc().effect != RpcEffect::Reads && !self.waits()
    }

    /// Gives the call a request ID, if it has a field for one and that is empty. Retries are deduplicated by this ID.
    fn identify(&mut self, id: impl FnOnce() -> String) {
        if let Some(given) = self.request_id_mut()
            && given.is_empty()
        {
            *given = id();
        }
    }

    /// True if the call may be repeated when its result is unknown: it changes nothing, or has a
    /// request ID.
    fn is_repeatable(&self) -> bool {
        match self {
            Call::SignalWithStartWorkflowExecution(r) => {
                use WorkflowIdConflictPolicy::TerminateExisting;
                // A node of the first release would terminate the run that this call started
                // before.
                if r.workflow_id_conflict_policy() == TerminateExisting
                    || r.workflow_id_reuse_policy == TERMINATE_IF_RUNNING
                {
                    return false;
                }
            }
            // Its answer has the options of that moment, which a later call may have changed.
            Call::UpdateActivityExecutionOptions(_) => return false,
            // Its start and its update have an ID each.
            Call::ExecuteMultiOperation(r) => return multi_operation::is_idempotent(r),
            _ => {}
        }
        let rpc = self.rpc();
        rpc.effect != RpcEffect::Changes
            || (rpc.request_id == RequestId::Id && !self.request_id().is_empty())
    }
}

/// Identifies a call that waits for its reply. The driver maps the ID to the caller.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CallId(pub u64);

/// A call on its way to the shard that owns `workflow_id`.
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// The namespace, already looked up by the gateway.
    pub namespace: NamespaceId,
    /// The workflow ID that determines the shard.
    pub workflow_id: String,
    pub call: Call,
    /// When the caller stops waiting. Long polls are answered before that.
    pub deadline: Time,
    /// Identifies this attempt of the call, so that the shard recognizes a retry. Set by [`Request::identify`].
    pub attempt: Option<CallAttempt>,
    /// The authenticated caller, for the events that the call causes. None unless all nodes support recording the
    /// caller.
    pub principal: Option<Arc<Principal>>,
    pub options: Option<Box<options::CallOptions>>,
}

#[cfg(test)]
mod tests {
    use everspan_proto::{
        update,
        workflowservice::{
            self as api,
            execute_multi_operation_request::{self as multi, operation::Operation},
        },
    };

    use super::*;

    fn update_with_start(request_id: &str, conflict: WorkflowIdConflictPolicy) -> Call {
        let start = api::StartWorkflowExecutionRequest {
            request_id: request_id.into(),
            workflow_id_conflict_policy: conflict as i32,
            ..Default::default()
        };
        let meta = Some(update::Meta { update_id: "u".into(), ..Default::default() });
        let update = api::UpdateWorkflowExecutionRequest {
            request: Some(update::Request { meta, ..Default::default() }),
            ..Default::default()
        };
        let operations = [Operation::StartWorkflow(start), Operation::UpdateWorkflow(update)];
        let operations = operations.map(|one| multi::Operation { operation: Some(one) }).into();
        api::ExecuteMultiOperationRequest { operations, ..Default::default() }.into_call()
    }

    #[test]
    fn only_idempotent_calls_are_repeatable() {
        use WorkflowIdConflictPolicy::{TerminateExisting, UseExisting};
        assert!(update_with_start("r", UseExisting).is_repeatable());
        assert!(!update_with_start("", UseExisting).is_repeatable());
        assert!(!update_with_start("r", TerminateExisting).is_repeatable());
        assert!(api::ResetStickyTaskQueueRequest::default().into_call().is_repeatable());
        assert!(api::DescribeWorkflowExecutionRequest::default().into_call().is_repeatable());
        assert!(!api::TerminateWorkflowExecutionRequest::default().into_call().is_repeatable());
        let mut signal = api::SignalWorkflowExecutionRequest::default().into_call();
        assert!(!signal.is_repeatable());
        signal.identify(|| "given".into());
        assert!(signal.is_repeatable());
    }
}
