//! Nexus tasks: requests of Nexus operations for workers, and callbacks for the server's own
//! workers.

use std::time::Duration;

use everspan_execution::{
    message::{Body, Message},
    nexus::{
        NexusTask, REQUEST_MAX,
        callback::{SYSTEM_URL, TOKEN_HEADER},
        delivery::{callback_id, callback_of},
        link, null,
    },
    standalone::id_of,
    state::Parent,
};
use everspan_proto::{
    common::{Payload, callback},
    enums::EventType,
    history::{HistoryEvent, history_event::Attributes},
    nexus_api::{
        CancelOperationRequest, Request, StartOperationRequest, StartOperationResponse,
        request::{Capabilities, Variant},
        response, start_operation_response,
    },
    workflowservice::{PollNexusTaskQueueResponse, RespondNexusTaskCompletedRequest},
};
use everspan_types::{
    CallbackToken, Error, NexusToken, OWN_NAMESPACE, Poller, Result, StartedTask, Time,
};

use crate::{decisions::tasks::TaskCx, outcome::Outcome, run::Run, shard::Shard};

/// Request headers with the worker's timeout for this request, and the time left for the whole
/// operation. (<https://github.com/nexus-rpc/api/blob/main/SPEC.md>)
const REQUEST_TIMEOUT: &str = "request-timeout";
const OPERATION_TIMEOUT: &str = "operation-timeout";

fn millis(time: Duration) -> String {
    format!("{}ms", time.as_millis())
}

impl Run {
    /// Hands an operation's next Nexus request, or a callback, to a worker.
    pub(crate) fn start_nexus_task(
        &mut self,
        taking: TaskCx<'_>,
        id: i64,
        stamp: u32,
    ) -> Result<StartedTask> {
        let TaskCx { shard, now, poller, out } = taking;
        if let Some(callback) = callback_of(id) {
            return self.start_callback(shard, now, (callback, stamp), poller, out);
        }
        // Reads before the change, so a failed read leaves the operation as it was.
        let event = shard.store.event(self.id(), id)?;
        let taken = self.change(shard, now, out, |t| t.start_nexus_task(id, stamp, poller))?;
        self.nexus_task(now, &event, &taken)
    }

    /// Handles the completion of an operation that an external endpoint started. It arrives as a
    /// worker's response, with the token of the operation's callback.
    pub(crate) fn complete_operation(
        &mut self,
        shard: &mut Shard,
        now: Time,
        token: &CallbackToken,
        r: &RespondNexusTaskCompletedRequest,
        out: &mut Outcome,
    ) -> Result<()> {
        let unread = || Error::internal("cannot decode the Nexus operation's completion");
        let message = match r.response.as_ref().and_then(|response| response.variant.as_ref()) {
            Some(response::Variant::StartOperation(StartOperationResponse {
                variant: Some(start_operation_response::Variant::SyncSuccess(done)),
            })) => done.payload.as_ref().and_then(|p| Message::from_bytes(&p.data).ok()),
            _ => None,
        };
        let message = message.ok_or_else(unread)?;
        let Body::Complete(completion) = &message.body else { return Err(unread()) };
        let id = token.scheduled_event_id;
        let taken = self.change(shard, now, out, |tx| tx.nexus_completed(id, completion));
        match (taken, &self.state().info.reset_to) {
            (Err(Error::NotFound(_)), Some(to)) if id < to.from_event_id => {
                // A reset has moved the operation to the new run.
                shard.messages.post(
                    &shard.store,
                    &Message { run_id: Some(to.run_id), ..message },
                    out,
                );
                Ok(())
            }
            (taken, _) => taken,
        }
    }

    /// Hands a completion callback to one of the server's own workers, as a Nexus request to start an operation. The
    /// request has the callback's URL. Its payload is the completion, encoded as a message between executions.
    fn start_callback(
        &mut self,
        shard: &mut Shard,
        now: Time,
        (n, stamp): (u64, u32),
        poller: &Poller,
        out: &mut Outcome,
    ) -> Result<StartedTask> {
        let stale = || Error::not_found("Nexus task not found.");
        let event_id = self.state().deliveries.get(&n).ok_or_else(stale)?.event_id;
        let event = shard.store.event(self.id(), event_id)?;
        let stamp = self.change(shard, now, out, |tx| tx.start_delivery(n, stamp, poller))?;
        let callback =
            self.state().callbacks.get(&n).and_then(|known| known.callback.variant.clone());
        let completion = self.state().completion(n, &event).ok_or_else(stale)?;
        let Some(callback::Variant::Nexus(callback)) = callback else { return Err(stale()) };
        let info = &self.state().info;
        let (workflow_id, run_id) = (info.workflow_id.clone(), info.run_id);
        let sender = Parent {
            namespace: info.namespace,
            namespace_name: info.namespace_name.clone(),
            workflow_id: workflow_id.clone(),
            run_id,
            initiated_event_id: event_id,
        };
        let message = Message {
            namespace: OWN_NAMESPACE,
            workflow_id: String::new(),
            run_id: None,
            sender,
            body: Body::Complete(Box::new(completion)),
        };
        let token = NexusToken {
            of_worker: OWN_NAMESPACE,
            namespace: info.namespace,
            workflow_id,
            run_id,
            scheduled_event_id: callback_id(n),
            stamp,
        };
        let request = StartOperationRequest {
            callback: callback.url,
            callback_header: callback.header,
            payload: Some(Payload { data: message.to_bytes().into(), ..Payload::default() }),
            ..StartOperationRequest::default()
        };
        Ok(StartedTask::Nexus(Box::new(PollNexusTaskQueueResponse {
            task_token: token.to_bytes(),
            request: Some(Request {
                header: [(REQUEST_TIMEOUT.to_owned(), millis(REQUEST_MAX))].into(),
                scheduled_time: Some(now.to_proto()),
                variant: Some(Variant::StartOperation(request)),
                ..Request::default()
            }),
            ..PollNexusTaskQueueResponse::default()
        })))
    }

    fn nexus_task(
        &self,
        now: Time,
        event: &HistoryEvent,
        taken: &NexusTask,
    ) -> Result<StartedTask> {
        let Some(Attributes::NexusOperationScheduledEventAttributes(a)) = &event.attributes else {
            return Err(Error::internal("the operation's event has the wrong type"));
        };
        let operation = &taken.operation;
        let info = &self.state().info;
        let (workflow_id, run_id) = (info.workflow_id.clone(), info.run_id);
        let (namespace, scheduled_event_id) = (info.namespace, operation.scheduled_event_id);
        let mut header = a.nexus_header.clone();
        header.insert(REQUEST_TIMEOUT.into(), millis(taken.timeout));
        if let Some(left) = taken.operation_timeout {
            header.entry(OPERATION_TIMEOUT.into()).or_insert_with(|| millis(left));
        }
        #[allow(deprecated)]
        let variant = if operation.started_time.is_some() {
            Variant::CancelOperation(CancelOperationRequest {
                service: a.service.clone(),
                operation: a.operation.clone(),
                operation_id: operation.token.clone(),
                operation_token: operation.token.clone(),
            })
        } else {
            let token = CallbackToken {
                namespace,
                workflow_id: workflow_id.clone(),
                run_id,
                scheduled_event_id,
                request_id: a.request_id.clone(),
            };
            let (name, run) = (&info.namespace_name, run_id.to_string());
            let caller = if self.state().is_standalone() {
                link::to_operation(name, id_of(&workflow_id), &run)
            } else {
                let scheduled = EventType::NexusOperationScheduled;
                link::to_event(name, &workflow_id, &run, event.event_id, scheduled)
            };
            Variant::StartOperation(StartOperationRequest {
                service: a.service.clone(),
                operation: a.operation.clone(),
                request_id: a.request_id.clone(),
                callback: SYSTEM_URL.into(),
                payload: Some(a.input.clone().unwrap_or_else(null)),
                callback_header: [(TOKEN_HEADER.to_owned(), token.to_text())].into(),
                links: link::to_nexus(&caller).into_iter().collect(),
            })
        };
        let token = NexusToken {
            of_worker: taken.of_worker,
            namespace,
            workflow_id,
            run_id,
            scheduled_event_id,
            stamp: taken.stamp,
        };
        Ok(StartedTask::Nexus(Box::new(PollNexusTaskQueueResponse {
            task_token: token.to_bytes(),
            request: Some(Request {
                header,
                scheduled_time: Some(now.to_proto()),
                capabilities: Some(Capabilities { temporal_failure_responses: true }),
                variant: Some(variant),
                endpoint: a.endpoint.clone(),
            }),
            ..PollNexusTaskQueueResponse::default()
        })))
    }
}
