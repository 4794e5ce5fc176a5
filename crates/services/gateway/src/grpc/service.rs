//! Both services of the API, for the gRPC port and for callers within the process.

use std::sync::Arc;

use ::http::{HeaderMap, HeaderName, HeaderValue, Response};
use bytes::Bytes;
use everspan_clock::{monotonic_time, now};
use everspan_memory::{Fill, Pool, budget};
use everspan_rpcs::{CallOrigin, CallerIdentity, Rpcs, Sender};
use everspan_shard::OVERLOAD_MESSAGE;
use everspan_types::{
    Time,
    rpc::{RpcClass, WaitMode},
};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::Instrument;

use super::{
    CallContext, Frontend,
    message::{self, FramedMessage, MessageBody, RequestBody},
    methods::{self, Method},
    serve::{late, refuse, reject_flood, serve, serve_own},
};
use crate::{
    connections::{CallSource, ConnectionInfo},
    errors,
    memory::{CallMemory, LARGE},
};

/// Serves the RPCs of all services: over gRPC, and to callers within the process as [`Rpcs`]. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Services {
    pub(crate) frontend: Frontend,
    /// Largest request message, in bytes.
    pub(crate) message_bytes_max: usize,
}

impl Services {
    /// Answers a client's call over gRPC.
    ///
    /// # Errors
    /// The status that the client gets.
    pub(crate) async fn answer(
        &self,
        method: &'static Method,
        (who, connection): (CallerIdentity, &ConnectionInfo),
        headers: HeaderMap,
        mut body: impl RequestBody,
    ) -> Result<Response<MessageBody>, Status> {
        let frontend = &self.frontend;
        if let Err(error) = who.check_stranger(method.rpc) {
            return Err(refuse(frontend, method, &who, &error).await);
        }
        let memory = match CallMemory::admit(connection.memory().clone(), method.rpc) {
            Ok(memory) => Arc::new(memory),
            Err(refusal) => {
                Box::pin(message::discard(&mut body)).await;
                return Err(errors::status(&refusal));
            }
        };
        let mut cx = CallContext::with_memory(&headers, who, memory.clone());
        cx.client.address = connection.address;
        cx.source = connection.record_call(method.rpc);
        let request = {
            let namespace = headers.get("temporal-namespace").and_then(|name| name.to_str().ok());
            let limit = frontend.request_bytes_max(self.message_bytes_max, namespace);
            let request = timeout(cx.wait(), message::read(&headers, body, limit, &memory)).await;
            let request = request.or_else(late).map_err(|error| errors::status(&error))?;
            request.map_err(|status| super::sizes::with_remedy(status, limit, namespace))?
        };
        let deadline = cx.client.is_sdk().then_some(cx.deadline);
        if let Some(response) =
            reject_flood(frontend, method, (&cx, &connection.flood_guard), &request)
        {
            drop((request, headers));
            delay_rejection(connection, deadline).await;
            return Ok(response);
        }
        // The audit log needs each decoded request.
        cx.flood_guard = (!frontend.audit().is_on()).then(|| connection.flood_guard.clone());
        if method.rpc.waits == WaitMode::Always || method.rpc.class == RpcClass::List {
            if request.len() >= LARGE {
                memory.park_request();
            }
            let waited = memory.await_receiving(|| cx.wait()).await;
            cx.memory_wait = waited.map_err(|error| errors::status(&error))?;
        }
        let span = frontend.spans().begin(method.rpc.name, &headers);
        let wants_gzip = message::wants_gzip(&headers);
        // A call may wait for minutes, and needs no headers for that.
        drop(headers);
        // Injected faults hold tasks back, and lose them on purpose.
        let is_tracked = method.returns_tasks && frontend.faults().is_none();
        let tasks = is_tracked.then(|| frontend.shards().begin_response()).flatten().map(Arc::new);
        cx.response.clone_from(&tasks);
        let answer = match serve(frontend, method, cx, request)?.instrument(span).await {
            Ok(answer) => answer,
            Err(status) => {
                if status.message() == OVERLOAD_MESSAGE {
                    delay_rejection(connection, deadline).await;
                }
                return Err(status);
            }
        };
        if let (Some(tasks), Some(observer)) = (&tasks, &frontend.inner.observer)
            && observer.counts_tasks()
        {
            tasks.record_sent();
        }
        Ok(message::respond(answer, wants_gzip, &memory)?.map(|body| body.with_tasks(tasks)))
    }
}

/// Holds back the rejection of an SDK's call during a lasting overload. `deadline` is none for other clients.
async fn delay_rejection(connection: &ConnectionInfo, deadline: Option<Time>) {
    let Some(deadline) = deadline else { return };
    let delay = connection.flood_guard.delay_of_rejection(monotonic_time(), deadline.since(now()));
    // Held calls must leave memory for other clients, and streams for a worker on the same connection.
    if !delay.is_zero()
        && budget().fill(Pool::Calls) < Fill::Half
        && let Some(_permit) = connection.permit_for_rejection()
    {
        Box::pin(sleep(delay)).await;
    }
}

/// Serves calls from within the process.
impl Rpcs for Services {
    async fn check(&self, rpc: &str, sender: &Sender) -> Result<(), Status> {
        let method = methods::find(rpc).ok_or_else(|| Status::unimplemented(""))?;
        let CallOrigin::Client(who) = &sender.origin else { return Ok(()) };
        match who.check_stranger(method.rpc) {
            Ok(()) => Ok(()),
            Err(error) => Err(refuse(&self.frontend, method, who, &error).await),
        }
    }

    async fn call_encoded(
        &self,
        rpc: &str,
        message: Bytes,
        sender: &Sender,
    ) -> Result<Bytes, Status> {
        let method = methods::find(rpc).ok_or_else(|| Status::unimplemented(""))?;
        let mut headers = HeaderMap::new();
        for (name, value) in &sender.metadata {
            let cannot = |e: &dyn std::fmt::Display| {
                Status::internal(format!("cannot create the call: {e}"))
            };
            let name = HeaderName::try_from(name).map_err(|e| cannot(&e))?;
            headers.append(name, HeaderValue::try_from(value).map_err(|e| cannot(&e))?);
        }
        let frontend = &self.frontend;
        let CallOrigin::Client(who) = &sender.origin else {
            let mut cx = CallContext::new(&headers, CallerIdentity::Anyone);
            cx.source = CallSource::SERVER;
            if let CallOrigin::Job(creator) = &sender.origin {
                cx.job_creator = Some(creator.clone());
            }
            return serve_own(frontend, method, cx, message).await.map(FramedMessage::into_message);
        };
        check_length(
            "decoded",
            &message,
            frontend.request_bytes_max(self.message_bytes_max, None),
        )?;
        let cx = CallContext::new(&headers, who.clone());
        let span = frontend.spans().begin(method.rpc.name, &headers);
        let answer = serve(frontend, method, cx, message)?.instrument(span).await?.into_message();
        check_length("encoded", &answer, message::SENT_MAX)?;
        Ok(answer)
    }
}

/// Refuses an oversized message, with tonic's error text.
fn check_length(what: &str, message: &[u8], limit: usize) -> Result<(), Status> {
    let length = message.len();
    if length <= limit {
        return Ok(());
    }
    Err(Status::out_of_range(format!(
        "Error, {what} message length too large: found {length} bytes, the limit is: {limit} bytes"
    )))
}
