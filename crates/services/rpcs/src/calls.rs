//! Calls of the API's RPCs from within the process, as a client would make them.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use everspan_types::{
    Principal,
    rpc::{Needs, Request},
};
use prost::Message;
use tonic::Status;

use crate::caller::CallerIdentity;

/// Metadata with the timeout of a call, in gRPC's form.
pub const TIMEOUT: &str = "grpc-timeout";
/// Metadata with the name of a client.
pub const CLIENT_NAME: &str = "client-name";
/// The name of the web page as a client.
pub const PAGE_CLIENT: &str = "everspan-page";
/// Longest timeout that gRPC's form can express in milliseconds.
const TIMEOUT_MS_MAX: u128 = 99_999_999;

/// Parses gRPC's timeout format: up to eight digits and a unit.
pub fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let n: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(n * 3600),
        "M" => Duration::from_secs(n * 60),
        "S" => Duration::from_secs(n),
        "m" => Duration::from_millis(n),
        "u" => Duration::from_micros(n),
        "n" => Duration::from_nanos(n),
        _ => return None,
    })
}

/// On whose behalf a call is made.
#[derive(Clone, Debug)]
pub enum CallOrigin {
    /// A client's. Its permissions and its namespace's limits apply, and the call counts in the metrics and in the
    /// audit log.
    Client(CallerIdentity),
    /// The server's own. None of that applies.
    Server,
    /// The server's own, in a job that this caller has started. Histories name the caller.
    Job(Arc<Principal>),
}

/// The sender of a call: on whose behalf it is made, and its gRPC metadata.
#[derive(Clone, Debug)]
pub struct Sender {
    pub origin: CallOrigin,
    pub metadata: Vec<(String, String)>,
}

impl Sender {
    /// The server itself, which waits up to `timeout` for an answer. Its calls need no permission, are not charged
    /// to their namespace, and appear neither in the metrics nor in the audit log.
    #[must_use]
    pub fn server(timeout: Duration) -> Self {
        let timeout = format!("{}m", timeout.as_millis().clamp(1, TIMEOUT_MS_MAX));
        Self { origin: CallOrigin::Server, metadata: vec![(TIMEOUT.to_owned(), timeout)] }
    }

    /// Like [`Sender::server`], in a job that `creator` has started.
    #[must_use]
    pub fn job(timeout: Duration, creator: Option<Arc<Principal>>) -> Self {
        Self {
            origin: creator.map_or(CallOrigin::Server, CallOrigin::Job),
            ..Self::server(timeout)
        }
    }

    /// A client, with the gRPC metadata that it sent.
    #[must_use]
    pub fn client(who: CallerIdentity, metadata: Vec<(String, String)>) -> Self {
        Self { origin: CallOrigin::Client(who), metadata }
    }

    /// The caller. The server itself may do anything.
    #[must_use]
    pub fn identity(&self) -> &CallerIdentity {
        match &self.origin {
            CallOrigin::Client(who) => who,
            CallOrigin::Server | CallOrigin::Job(_) => &CallerIdentity::Anyone,
        }
    }

    /// The caller's name. `None` if access control is off.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.identity().caller().map(|caller| caller.name.as_str())
    }

    /// True if the caller has a role, in one namespace or in all.
    #[must_use]
    pub fn may(&self, needs: Needs, namespace: Option<&str>) -> bool {
        self.identity().may(needs, namespace)
    }

    /// Checks that the caller has a role, in one namespace or in all.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, with the name of the missing role.
    pub fn check(&self, needs: Needs, namespace: Option<&str>) -> Result<(), Status> {
        self.identity()
            .check(needs, namespace)
            .map_err(|error| Status::permission_denied(error.to_string()))
    }

    /// Why the caller's credentials give no permission at all, if the settings or the credentials may be wrong.
    #[must_use]
    pub fn why_none(&self) -> Option<&str> {
        self.identity().caller()?.why_none.as_deref()
    }

    /// Why the caller's credentials are not accepted, if they are not.
    #[must_use]
    pub fn refusal(&self) -> Option<String> {
        match self.identity() {
            CallerIdentity::Stranger(refusal) => Some(refusal.to_string()),
            CallerIdentity::Anyone | CallerIdentity::Known(_) => None,
        }
    }
}

/// An implementation of the RPCs. The gateway has the server's.
pub trait Rpcs: Send + Sync + 'static {
    /// Refuses a sender that may not call `/service/method` at all.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`.
    fn check(&self, rpc: &str, sender: &Sender) -> impl Future<Output = Result<(), Status>> + Send;

    /// Calls `/service/method` with an encoded message.
    ///
    /// # Errors
    /// The status that a client would get.
    fn call_encoded(
        &self,
        rpc: &str,
        message: Bytes,
        sender: &Sender,
    ) -> impl Future<Output = Result<Bytes, Status>> + Send;

    /// Calls the RPC to which the request belongs.
    ///
    /// # Errors
    /// The status that a client would get.
    fn call<R: Request>(
        &self,
        request: &R,
        sender: &Sender,
    ) -> impl Future<Output = Result<R::Response, Status>> + Send {
        async move {
            let message = request.encode_to_vec().into();
            decode_response::<R>(self.call_encoded(R::RPC.path, message, sender).await?)
        }
    }
}

pub(crate) fn decode_response<R: Request>(response: Bytes) -> Result<R::Response, Status> {
    R::Response::decode(response)
        .map_err(|e| Status::internal(format!("cannot decode the response: {e}")))
}

#[cfg(test)]
mod tests {
    use everspan_proto::workflowservice as api;
    use futures::FutureExt;

    use super::*;

    /// Answers a description with the name in the request, and all other calls with a message that does not decode.
    struct Echo;

    impl Rpcs for Echo {
        async fn check(&self, _: &str, _: &Sender) -> Result<(), Status> {
            Ok(())
        }

        async fn call_encoded(&self, rpc: &str, raw: Bytes, _: &Sender) -> Result<Bytes, Status> {
            if !rpc.ends_with("WorkflowService/DescribeNamespace") {
                return Ok(Bytes::from_static(b"\xff"));
            }
            let request = api::DescribeNamespaceRequest::decode(raw);
            let request = request.map_err(|e| Status::internal(e.to_string()))?;
            let info = everspan_proto::namespace::NamespaceInfo {
                name: request.namespace,
                ..Default::default()
            };
            let response =
                api::DescribeNamespaceResponse { namespace_info: Some(info), ..Default::default() };
            Ok(response.encode_to_vec().into())
        }
    }

    #[test]
    fn typed_request_is_dispatched_to_its_rpc() {
        let sender = Sender::server(Duration::from_secs(1));
        let request = api::DescribeNamespaceRequest { namespace: "n".into(), ..Default::default() };
        let answer = Echo.call(&request, &sender).now_or_never().unwrap().unwrap();
        assert_eq!(answer.namespace_info.unwrap().name, "n");
        let other = api::GetSystemInfoRequest::default();
        let refusal = Echo.call(&other, &sender).now_or_never().unwrap().unwrap_err();
        assert_eq!(refusal.code(), tonic::Code::Internal);
    }

    #[test]
    fn server_call_timeout_is_encoded_as_grpc_timeout_header() {
        for (timeout, read) in [
            (Duration::from_millis(1_500), Duration::from_millis(1_500)),
            (Duration::ZERO, Duration::from_millis(1)),
            (Duration::MAX, Duration::from_millis(99_999_999)),
        ] {
            let sender = Sender::server(timeout);
            let (name, text) = &sender.metadata[0];
            assert_eq!((name.as_str(), parse_timeout(text)), (TIMEOUT, Some(read)));
        }
    }
}
