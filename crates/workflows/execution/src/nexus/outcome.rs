//! Handlers' replies to requests, and the results of operations.

use everspan_proto::{
    common::{Link, Payload},
    enums::EventType,
    failure::Failure,
    history::{
        HistoryEvent, NexusOperationCancelRequestCompletedEventAttributes,
        NexusOperationCanceledEventAttributes, NexusOperationCompletedEventAttributes,
        NexusOperationFailedEventAttributes, NexusOperationStartedEventAttributes,
        history_event::Attributes,
    },
    nexus_api::{response, start_operation_response::Variant},
    update::outcome::Value,
    workflowservice::RespondNexusTaskCompletedRequest,
};
use everspan_types::{Error, NexusToken, OWN_NAMESPACE, Result, Time};
use prost::Message;

use super::{
    failure::{final_failure, is_canceled, of_close, of_operation},
    handler_error, link,
};
use crate::{
    message::Completion,
    outcome::null,
    state::nexus::Phase,
    transaction::{Transaction, callback_of},
};

/// A handler's reply to a request.
#[derive(Clone, Debug, PartialEq)]
pub enum HandlerReply {
    /// The operation's result.
    Completed {
        result: Option<Payload>,
        /// Links from the handler.
        links: Vec<Link>,
    },
    /// The operation continues. Its completion follows later.
    Started {
        /// The operation token.
        token: String,
        /// Links from the handler.
        links: Vec<Link>,
    },
    /// The operation failed, or was cancelled.
    Unsuccessful(Box<Failure>),
    /// The handler accepted the cancel request.
    Canceling,
    /// The handler failed, not the operation.
    Error(Box<Failure>),
}

impl HandlerReply {
    /// Converts a worker's response without an error.
    #[must_use]
    pub fn of(request: &RespondNexusTaskCompletedRequest) -> Self {
        let links = |links: &[_]| links.iter().filter_map(link::from_nexus).collect();
        let empty = || HandlerReply::Error(Box::new(handler_error("INTERNAL", "empty outcome")));
        let variant = request.response.as_ref().and_then(|response| response.variant.as_ref());
        match variant {
            Some(response::Variant::CancelOperation(_)) => HandlerReply::Canceling,
            Some(response::Variant::StartOperation(start)) => match &start.variant {
                Some(Variant::SyncSuccess(done)) => HandlerReply::Completed {
                    result: done.payload.clone(),
                    links: links(&done.links),
                },
                Some(Variant::AsyncSuccess(begun)) => HandlerReply::Started {
                    token: begun.operation_token.clone(),
                    links: links(&begun.links),
                },
                Some(Variant::Failure(failure)) => {
                    HandlerReply::Unsuccessful(Box::new(failure.clone()))
                }
                _ => empty(),
            },
            None => empty(),
        }
    }
}

/// The result of an asynchronous operation.
#[derive(Clone, Debug, PartialEq)]
pub enum CompletionResult {
    Succeeded(Payload),
    Unsuccessful {
        failure: Box<Failure>,
        /// True if the operation was cancelled.
        is_canceled: bool,
    },
}

impl Completion {
    /// The result in this completion.
    #[must_use]
    pub fn result(&self) -> CompletionResult {
        if let Some(failure) = of_close(&self.event) {
            let is_canceled = self.event.event_type() == EventType::WorkflowExecutionCanceled;
            return CompletionResult::Unsuccessful { failure: Box::new(failure), is_canceled };
        }
        let result = match &self.event.attributes {
            Some(Attributes::WorkflowExecutionCompletedEventAttributes(a)) => a.result.as_ref(),
            Some(Attributes::WorkflowExecutionUpdateCompletedEventAttributes(a)) => {
                match a.outcome.as_ref().and_then(|outcome| outcome.value.as_ref()) {
                    Some(Value::Success(result)) => Some(result),
                    _ => None,
                }
            }
            _ => None,
        };
        // An operation has one result, but a workflow may have several.
        let first = result.and_then(|result| result.payloads.first());
        CompletionResult::Succeeded(first.cloned().unwrap_or_else(null))
    }
}

/// The error for a worker's reply that matches no pending request.
#[must_use]
pub fn task_not_found() -> Error {
    Error::not_found("Nexus task not found or already expired")
}

impl Transaction<'_> {
    /// Handles a handler's reply. The token comes from the request.
    ///
    /// # Errors
    /// `NOT_FOUND` if the run has closed, or the operation waits for the reply to another request. A reply for a closed
    /// operation is ignored, unless it comes from a worker of another namespace: that worker may have forged the token,
    /// and must not learn that the run exists.
    pub fn answer_nexus(&mut self, token: &NexusToken, answer: HandlerReply) -> Result<()> {
        let (id, stamp) = (token.scheduled_event_id, token.stamp);
        if let Some(callback) = callback_of(id) {
            // Only the server's own workers deliver callbacks.
            if token.of_worker != OWN_NAMESPACE {
                return Err(task_not_found());
            }
            return self.answer_delivery(callback, stamp, answer);
        }
        let is_foreign = ![self.state.info.namespace, OWN_NAMESPACE].contains(&token.of_worker);
        if !self.state.is_running() {
            // It is not the handler's fault that the operation has ended; see below.
            self.is_soft = self.state.is_standalone() && !is_foreign;
            return if self.is_soft { Ok(()) } else { Err(task_not_found()) };
        }
        let Some(operation) = self.state.nexus.get(&id) else {
            // The completion came before the reply to the start request, or the operation timed out.
            return if is_foreign { Err(task_not_found()) } else { Ok(()) };
        };
        let is_awaited = |phase: &Phase| {
            // Workers of another namespace may know the token, but do not own the request.
            matches!(phase, Phase::Taken { stamp: s, of_worker, .. }
                if *s == stamp && *of_worker == token.of_worker)
        };
        if !operation.request().is_some_and(|request| is_awaited(&request.phase)) {
            return Err(task_not_found());
        }
        let is_start = operation.started_time.is_none();
        match answer {
            HandlerReply::Error(failure) => self.nexus_request_failed(id, *failure),
            HandlerReply::Completed { result, .. }
                if is_start
                    && result.as_ref().map_or(0, Message::encoded_len)
                        > self.ctx.limits.blob_size_max =>
            {
                self.fail_nexus(id, final_failure("CallError", "http: response body too large"));
            }
            HandlerReply::Completed { result, links } if is_start => {
                self.complete_nexus(id, result, links);
            }
            HandlerReply::Started { token, links } if is_start => {
                self.nexus_started(id, &token, links, self.ctx.now);
                self.ensure_workflow_task();
            }
            HandlerReply::Unsuccessful(failure) if is_start => self.fail_nexus(id, *failure),
            HandlerReply::Canceling if is_start => {
                self.nexus_request_failed(id, handler_error("INTERNAL", "empty outcome"));
            }
            _ => self.nexus_canceling(id),
        }
        Ok(())
    }

    /// Completes an operation with the result of its workflow.
    ///
    /// # Errors
    /// `NOT_FOUND` if the operation has ended.
    pub fn nexus_completed(&mut self, id: i64, completion: &Completion) -> Result<()> {
        let is_same = |request_id: &str| request_id == completion.request_id;
        let operation = self.state.nexus.get(&id).filter(|o| is_same(&o.request_id));
        let Some(operation) = operation.filter(|_| self.state.is_running()) else {
            return Err(Error::not_found("operation not found"));
        };
        if operation.started_time.is_none() {
            // It came before the reply to the start request.
            self.withdraw_nexus(id);
            let links = completion.links();
            // The workflow and this run have different clocks.
            let began = self.state.clock(completion.start_time).min(self.ctx.now);
            self.nexus_started(id, &completion.token, links, began);
        }
        match completion.result() {
            CompletionResult::Unsuccessful { failure, is_canceled } => {
                self.close_nexus(id, *failure, is_canceled);
            }
            CompletionResult::Succeeded(result) => {
                self.complete_nexus(id, Some(result), Vec::new())
            }
        }
        Ok(())
    }

    fn nexus_started(&mut self, id: i64, token: &str, links: Vec<Link>, at: Time) {
        let Some(operation) = self.state.nexus.get(&id) else { return };
        #[allow(deprecated)]
        let attributes = NexusOperationStartedEventAttributes {
            scheduled_event_id: id,
            operation_id: token.to_owned(),
            operation_token: token.to_owned(),
            request_id: operation.request_id.clone(),
        };
        self.hold_event(HistoryEvent {
            event_time: Some(at.to_proto()),
            event_type: EventType::NexusOperationStarted as i32,
            links,
            attributes: Some(Attributes::NexusOperationStartedEventAttributes(attributes)),
            ..HistoryEvent::default()
        });
        self.cancel_nexus(id);
    }

    /// Sends the request to cancel an operation, once the operation has started.
    pub(crate) fn cancel_nexus(&mut self, id: i64) {
        let operation = self.state.nexus.get(&id);
        if operation.is_some_and(|o| o.started_time.is_some() && o.cancel.is_some()) {
            self.request_nexus(id);
        }
    }

    fn nexus_canceling(&mut self, id: i64) {
        let operation = self.state.nexus.get(&id);
        let requested = operation.and_then(|o| o.cancel.as_ref()).map(|c| c.requested_event_id);
        self.hold_ignorable(
            EventType::NexusOperationCancelRequestCompleted,
            Attributes::NexusOperationCancelRequestCompletedEventAttributes(
                NexusOperationCancelRequestCompletedEventAttributes {
                    requested_event_id: requested.unwrap_or_default(),
                    workflow_task_completed_event_id: 0,
                    scheduled_event_id: id,
                },
            ),
        );
        self.ensure_workflow_task();
    }

    fn complete_nexus(&mut self, id: i64, result: Option<Payload>, links: Vec<Link>) {
        self.withdraw_nexus(id);
        let Some(operation) = self.state.nexus.get(&id) else { return };
        let attributes = NexusOperationCompletedEventAttributes {
            scheduled_event_id: id,
            result: Some(result.unwrap_or_else(null)),
            request_id: operation.request_id.clone(),
        };
        self.hold_event(HistoryEvent {
            event_time: Some(self.ctx.now.to_proto()),
            event_type: EventType::NexusOperationCompleted as i32,
            links,
            attributes: Some(Attributes::NexusOperationCompletedEventAttributes(attributes)),
            ..HistoryEvent::default()
        });
        self.ensure_workflow_task();
    }

    /// Closes an unsuccessful operation.
    pub(crate) fn fail_nexus(&mut self, id: i64, cause: Failure) {
        let is_canceled = is_canceled(&cause);
        self.close_nexus(id, cause, is_canceled);
    }

    fn close_nexus(&mut self, id: i64, cause: Failure, is_canceled: bool) {
        self.withdraw_nexus(id);
        let Some(operation) = self.state.nexus.get(&id) else { return };
        let request_id = operation.request_id.clone();
        let failure = Some(of_operation(operation, cause));
        if is_canceled {
            self.hold(
                EventType::NexusOperationCanceled,
                Attributes::NexusOperationCanceledEventAttributes(
                    NexusOperationCanceledEventAttributes {
                        scheduled_event_id: id,
                        failure,
                        request_id,
                    },
                ),
            );
        } else {
            self.hold(
                EventType::NexusOperationFailed,
                Attributes::NexusOperationFailedEventAttributes(
                    NexusOperationFailedEventAttributes {
                        scheduled_event_id: id,
                        failure,
                        request_id,
                    },
                ),
            );
        }
        self.ensure_workflow_task();
    }
}
