//! Calls to the server: one connection, one generic unary call, and retries.

use std::{cell::Cell, error::Error as _, time::Duration};

use bytes::Bytes;
use everspan_client::connect::{self, Connection};
use everspan_proto::{
    common::WorkflowExecution,
    enums::{ResourceExhaustedCause, WorkflowExecutionStatus},
    errordetails::ResourceExhaustedFailure,
    raw::RawCodec,
    workflow::WorkflowExecutionInfo,
    workflowservice as api,
};
use everspan_types::{Backoff, remedy::namespace_flag, rpc::Request as ApiRequest};
use prost::{Message, Name};
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep},
};
use tonic::{
    Code, Request, Status,
    client::Grpc,
    codegen::http::uri::PathAndQuery,
    metadata::{AsciiMetadataKey, MetadataMap},
};

use super::{
    codec::Codec,
    error::{ClientError, Result},
    flags::{self, CommonFlags},
    printer::Printer,
};
use crate::confirm::CommandTarget;

/// Time limit of one attempt. The server ends a long poll before it.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a call is repeated after its first failure.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for a connection that breaks before any reply. That is mostly a wrong port, or missing TLS.
const FIRST_CONTACT_RETRY_TIMEOUT: Duration = Duration::from_secs(1);
/// Pauses between two attempts.
const PAUSES: Backoff = Backoff::from_millis(100, 2_000);

/// What a command works with. It connects at the first call, so that mistakes in the input are reported first.
pub(crate) struct Session<'f> {
    pub(crate) out: Printer,
    flags: &'f CommonFlags,
    namespace: String,
    codec: Option<Codec>,
    headers: MetadataMap,
    connection: OnceCell<Connection>,
    has_reply: Cell<bool>,
    /// The error of the last attempt, if that is repeated.
    last_refusal: Cell<Option<String>>,
}

impl<'f> Session<'f> {
    pub(crate) fn new(flags: &'f CommonFlags, namespace: String) -> Result<Self> {
        let mut session = Self {
            out: Printer::new(flags),
            flags,
            codec: flags.codec.codec(&namespace)?,
            namespace,
            headers: MetadataMap::new(),
            connection: OnceCell::new(),
            has_reply: Cell::new(false),
            last_refusal: Cell::new(None),
        };
        // Proxies route by it. A name that no header can hold is still in each request.
        let _ = session.set_header("temporal-namespace", &session.namespace());
        // Without it, the server reports a run that is retried as continued as new.
        session.set_header("supported-features", "follows-next-run-id")?;
        Ok(session)
    }

    fn set_header(&mut self, key: &str, value: &str) -> Result<()> {
        let invalid = || ClientError::Input(format!("the gRPC header {key} is not valid"));
        let name: AsciiMetadataKey = key.parse().map_err(|_| invalid())?;
        self.headers.insert(name, value.parse().map_err(|_| invalid())?);
        Ok(())
    }

    /// A session on the same connection, whose user has agreed that a shorter retention deletes runs at once.
    pub(crate) fn with_confirmed_retention(&self) -> Result<Self> {
        let mut session = Self::new(self.flags, self.namespace())?;
        session.set_header("supported-features", everspan_types::retention::CONFIRMED_FEATURE)?;
        Ok(Self {
            connection: self.connection.clone(),
            has_reply: self.has_reply.clone(),
            ..session
        })
    }

    pub(crate) fn namespace(&self) -> String {
        self.namespace.clone()
    }

    pub(crate) fn address(&self) -> &str {
        self.flags.node.address()
    }

    /// What a suggested command must append to reach the same server.
    pub(crate) fn address_flag(&self) -> String {
        self.flags.node.address_flag()
    }

    /// The same, with the namespace.
    pub(crate) fn target_flags(&self) -> String {
        namespace_flag(&self.namespace) + &self.address_flag()
    }

    /// Announces a change of one workflow. Scripts make many, so this costs no call.
    pub(crate) fn announce(&self, action: &str) {
        CommandTarget::address(&self.flags.node).namespace(&self.namespace()).announce(action);
    }

    /// See [`CommandTarget::confirm`].
    pub(crate) async fn confirm(&self, action: &str, yes: bool) -> Result<()> {
        let cluster = CommandTarget::cluster(&mut self.admin().await?, &self.flags.node).await;
        cluster.namespace(&self.namespace()).confirm(action, yes).map_err(ClientError::Input)
    }

    /// A client of the admin service, on the same connection.
    pub(crate) async fn admin(&self) -> Result<connect::Client> {
        self.connection().await.map(connect::Client::new)
    }

    pub(crate) async fn connection(&self) -> Result<Connection> {
        self.connection.get_or_try_init(|| self.connect()).await.cloned()
    }

    pub(crate) fn has_codec(&self) -> bool {
        self.codec.is_some()
    }

    pub(crate) fn with_headers<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.headers.clone(), tonic::Extensions::default(), message)
    }

    pub(crate) fn identity(&self) -> String {
        self.flags.identity.clone().unwrap_or_else(|| format!("everspan:{}", flags::user()))
    }

    /// Calls an RPC, and repeats it after passing failures. The request must only read, or have a request ID.
    pub(crate) async fn call<R: ApiRequest + Name>(&self, request: &R) -> Result<R::Response> {
        self.convert("decode", self.call_without_decoding(request).await?).await
    }

    /// Like [`Self::call`], but the response has its payloads as they are stored.
    pub(crate) async fn call_without_decoding<R: ApiRequest + Name>(
        &self,
        request: &R,
    ) -> Result<R::Response> {
        decode(self.call_encoded(R::RPC.path, self.encode(request).await?).await?)
    }

    /// Passes a message's payloads through the codec, if there is one. `operation` is `encode` or `decode`.
    pub(crate) async fn convert<M: Message + Name + Default>(
        &self,
        operation: &str,
        message: M,
    ) -> Result<M> {
        match &self.codec {
            Some(codec) => {
                decode(codec.convert::<M>(operation, message.encode_to_vec().into()).await?)
            }
            None => Ok(message),
        }
    }

    /// The bytes of a request, with its payloads encoded by the codec.
    pub(crate) async fn encode<R: ApiRequest + Name>(&self, request: &R) -> Result<Vec<u8>> {
        match &self.codec {
            Some(codec) => {
                Ok(codec.convert::<R>("encode", request.encode_to_vec().into()).await?.into())
            }
            None => Ok(request.encode_to_vec()),
        }
    }

    /// Like [`Self::call`], for the bytes of a request to any service.
    pub(crate) async fn call_encoded(&self, path: &'static str, request: Vec<u8>) -> Result<Bytes> {
        let mut backoff = CallBackoff::default();
        loop {
            match self.attempt(path, request.clone()).await {
                Err(error) => backoff.wait(error, self.has_reply.get()).await?,
                reply => return reply,
            }
        }
    }

    /// Calls an RPC that has no request ID. Before it is repeated, `is_done` checks whether only the reply was lost.
    pub(crate) async fn call_unless_done<R: ApiRequest + Name>(
        &self,
        request: &R,
        is_done: impl AsyncFn() -> Result<bool>,
    ) -> Result<()> {
        let (request, mut backoff) = (self.encode(request).await?, CallBackoff::default());
        while let Err(error) = self.attempt(R::RPC.path, request.clone()).await {
            backoff.wait(error, self.has_reply.get()).await?;
            if is_done().await? {
                break;
            }
        }
        Ok(())
    }

    /// Calls an RPC that must not be repeated.
    pub(crate) async fn call_once<R: ApiRequest + Name>(&self, request: &R) -> Result<()> {
        self.attempt(R::RPC.path, self.encode(request).await?).await.map(drop)
    }

    async fn attempt(&self, path: &'static str, request: Vec<u8>) -> Result<Bytes> {
        let connection = self.connection.get_or_try_init(|| self.connect()).await?;
        let mut request = self.with_headers(request);
        request.set_timeout(ATTEMPT_TIMEOUT);
        let mut grpc = Grpc::new(connection.clone()).max_decoding_message_size(usize::MAX);
        grpc.ready().await.map_err(|e| ClientError::Call(Status::from_error(e.into())))?;
        let began = Instant::now();
        let reply = grpc.unary(request, PathAndQuery::from_static(path), RawCodec).await;
        if !reply.as_ref().is_err_and(is_broken_connection) {
            self.has_reply.set(true);
        } else if began.elapsed() >= ATTEMPT_TIMEOUT {
            return Err(ClientError::Timeout("the server's reply", ATTEMPT_TIMEOUT));
        }
        let refusal = reply.as_ref().err().filter(|status| is_passing(status));
        self.last_refusal.set(refusal.map(|status| {
            connect::connection_failure(status).unwrap_or_else(|| connect::message_of(status))
        }));
        reply.map(tonic::Response::into_inner).map_err(ClientError::Call)
    }

    /// Adds to a timeout why the command was still trying, or else that its outcome is unknown.
    pub(crate) fn explain_timeout(&self, error: ClientError) -> ClientError {
        match (&error, self.last_refusal.take()) {
            (ClientError::Timeout(..), Some(refusal)) => {
                ClientError::Outcome(format!("{error}. The last attempt failed: {refusal}"))
            }
            (ClientError::Timeout(..), None) => ClientError::Outcome(format!(
                "{error}. A change that the server has accepted can still take effect"
            )),
            _ => error,
        }
    }

    async fn connect(&self) -> Result<Connection> {
        let connection = self.flags.node.connection(true).await;
        connection.map_err(|error| ClientError::Connect(error.to_string()))
    }

    pub(crate) async fn describe(
        &self,
        execution: &WorkflowExecution,
    ) -> Result<api::DescribeWorkflowExecutionResponse> {
        let (namespace, execution) = (self.namespace(), Some(execution.clone()));
        self.call(&api::DescribeWorkflowExecutionRequest { namespace, execution }).await
    }

    pub(crate) async fn info(
        &self,
        execution: &WorkflowExecution,
    ) -> Result<WorkflowExecutionInfo> {
        Ok(self.describe(execution).await?.workflow_execution_info.unwrap_or_default())
    }

    /// Whether a workflow of any namespace is open. None if the caller may not read there.
    pub(crate) async fn is_open_in(
        &self,
        namespace: String,
        workflow_id: String,
    ) -> Result<Option<bool>> {
        let latest = self.latest_in(namespace, workflow_id).await?;
        Ok(latest.map(|info| info.execution.is_some() && is_open(info.status())))
    }

    /// The latest run of a workflow in any namespace. It is empty if there is none, and None if the caller may not see it.
    pub(crate) async fn latest_in(
        &self,
        namespace: String,
        workflow_id: String,
    ) -> Result<Option<WorkflowExecutionInfo>> {
        let execution = Some(WorkflowExecution { workflow_id, run_id: String::new() });
        match self.call(&api::DescribeWorkflowExecutionRequest { namespace, execution }).await {
            Err(ClientError::Call(status)) if status.code() == Code::NotFound => {
                Ok(Some(WorkflowExecutionInfo::default()))
            }
            Err(ClientError::Call(status)) if status.code() == Code::PermissionDenied => Ok(None),
            described => Ok(described?.workflow_execution_info),
        }
    }

    /// The latest run with a workflow ID, if there is one.
    pub(crate) async fn latest(&self, workflow_id: &str) -> Result<Option<WorkflowExecutionInfo>> {
        let latest = WorkflowExecution { workflow_id: workflow_id.into(), run_id: String::new() };
        match self.info(&latest).await {
            Err(ClientError::Call(status)) if status.code() == Code::NotFound => Ok(None),
            info => info.map(Some),
        }
    }
}

fn decode<M: Message + Default>(message: Bytes) -> Result<M> {
    M::decode(message).map_err(|error| ClientError::Outcome(error.to_string()))
}

pub(crate) fn is_open(status: WorkflowExecutionStatus) -> bool {
    matches!(status, WorkflowExecutionStatus::Running | WorkflowExecutionStatus::Paused)
}

/// The pauses between the attempts of one call.
#[derive(Default)]
struct CallBackoff {
    first_failure: Option<Instant>,
    pause: Duration,
}

impl CallBackoff {
    /// Waits for the next attempt, or returns the error if there is none.
    async fn wait(&mut self, error: ClientError, has_reply: bool) -> Result<()> {
        let retry_max = if has_reply { RETRY_TIMEOUT } else { FIRST_CONTACT_RETRY_TIMEOUT };
        let failing = self.first_failure.get_or_insert_with(Instant::now).elapsed();
        if !matches!(&error, ClientError::Call(status) if is_passing(status))
            || failing >= retry_max
        {
            return Err(if has_reply { without_tls_advice(error) } else { error });
        }
        self.pause = PAUSES.after(self.pause);
        sleep(self.pause).await;
        Ok(())
    }
}

/// A server that has replied before does not need other TLS flags.
fn without_tls_advice(error: ClientError) -> ClientError {
    let ClientError::Call(status) = &error else { return error };
    connect::connection_failure(status).map_or(error, ClientError::Connect)
}

/// An error that the server sent has no source.
fn is_broken_connection(status: &Status) -> bool {
    status.source().is_some()
}

fn is_passing(status: &Status) -> bool {
    use ResourceExhaustedCause as Cause;
    let cause = detail::<ResourceExhaustedFailure>(status).map(|failure| failure.cause());
    is_broken_connection(status)
        || matches!(status.code(), Code::Unavailable | Code::Aborted)
        || matches!(cause, Some(Cause::RpsLimit | Cause::SystemOverloaded | Cause::BusyWorkflow))
}

/// The details of `google.rpc.Status`.
#[derive(Message)]
struct StatusDetails {
    #[prost(message, repeated, tag = "3")]
    details: Vec<prost_types::Any>,
}

/// The detail of an error that has this type.
pub(crate) fn detail<M: Message + Name + Default>(status: &Status) -> Option<M> {
    StatusDetails::decode(status.details()).ok()?.details.iter().find_map(|any| any.to_msg().ok())
}

/// Runs a future with a time limit; zero is no limit.
pub(crate) async fn within<T>(
    limit: Duration,
    what: &'static str,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    connect::within(limit, work).await.unwrap_or(Err(ClientError::Timeout(what, limit)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_omits_tls_advice_once_connection_has_worked() {
        let broken = ClientError::Call(Status::from_error(std::io::Error::other("reset").into()));
        assert!(broken.to_string().ends_with("add --tls"));
        let message = without_tls_advice(broken).to_string();
        assert_eq!(message, "the connection to the node broke: reset");
        let refusal = without_tls_advice(ClientError::Call(Status::not_found("no run")));
        assert!(matches!(refusal, ClientError::Call(_)));
    }
}
