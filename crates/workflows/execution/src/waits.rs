//! Checks what a run waits for, because a response may be lost: after a reset, an import, a restore or a recovery.
//!
//! | the run waits for | it sends | if that does not exist |
//! |---|---|---|
//! | a child's start | [`Body::CheckChild`] | it starts the child |
//! | a child's end | the same | the child counts as terminated, like a deleted one |
//! | the response to a signal or a cancel request | the request, with its first ID | the request fails |
//! | an operation's result | [`Body::CheckOperation`] | the operation fails, if its token names that execution, or after a loss |
//!
//! Every check is idempotent, and the responses are the usual messages.
//!
//! After a reset or a recovery, a run cannot retrieve the lost result of a Nexus operation whose handler linked no
//! execution of this cluster. A reset run also keeps waiting if the linked execution was deleted and the handler made
//! its own operation token.

use everspan_proto::{
    common::link::Variant,
    enums::WorkflowTaskFailedCause,
    history::{HistoryEvent, history_event::Attributes},
};
use everspan_types::{CallbackToken, OWN_NAMESPACE, OperationToken, RunId, Time};

use crate::{
    endpoints::EndpointQuery,
    message::{Body, Message, request_id},
    nexus::{callback::TOKEN_HEADER, handler_error},
    standalone_id::StandaloneKind,
    state::{Parent, State},
    transaction::Transaction,
};

/// The request ID with which an event of a run starts a child.
fn start_request_id(run_id: RunId, event_id: i64) -> String {
    format!("{run_id}:{event_id}:0")
}

/// The request ID with which run `writer` sends the child start, signal or cancel request that an event initiated.
pub(crate) fn first_request_id(writer: RunId, event: &HistoryEvent) -> String {
    if let Some(Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(_)) =
        event.attributes
    {
        return start_request_id(writer, event.event_id);
    }
    let time = event.event_time.as_ref().map_or(Time::ZERO, Time::from_proto);
    request_id(time, writer, event.event_id)
}

/// For a workflow's started event or a reset's event, the ID of the run that wrote the history from that event on. A
/// reset copies the events of other runs, so several runs can have written one history.
fn writer_from(event: &HistoryEvent) -> Option<&str> {
    match event.attributes.as_ref()? {
        Attributes::WorkflowExecutionStartedEventAttributes(a) => {
            Some(&a.original_execution_run_id)
        }
        Attributes::WorkflowTaskFailedEventAttributes(a)
            if a.cause() == WorkflowTaskFailedCause::ResetWorkflow =>
        {
            Some(&a.new_run_id)
        }
        _ => None,
    }
}

/// For a Nexus operation's started event, the ID of its scheduled event. None for other events.
fn started_operation(event: &HistoryEvent) -> Option<i64> {
    match event.attributes.as_ref()? {
        Attributes::NexusOperationStartedEventAttributes(a) => Some(a.scheduled_event_id),
        _ => None,
    }
}

/// Builds a message that asks the latest run of a workflow ID to check that what it waits for still exists. The event
/// ID in `of` selects one child, request or Nexus operation; 0 selects all.
#[must_use]
pub fn check_message(of: Parent, is_after_loss: bool) -> Message {
    let (namespace, workflow_id) = (of.namespace, of.workflow_id.clone());
    Message {
        namespace,
        workflow_id,
        run_id: None,
        sender: of,
        body: Body::CheckWaits { is_after_loss },
    }
}

impl State {
    /// The scheduled event IDs of the Nexus operations that have started and wait for their completion.
    pub fn started_operations(&self) -> impl Iterator<Item = i64> {
        self.nexus.values().filter(|o| o.started_time.is_some()).map(|o| o.scheduled_event_id)
    }

    /// The sorted IDs of the events for which the run waits for a message: signals, cancel requests, children and
    /// started Nexus operations.
    #[must_use]
    pub fn waits(&self) -> Vec<i64> {
        let requests = self.external_signals.iter().chain(self.external_cancels.iter());
        let children = self.children.iter().map(|(id, _)| *id);
        let mut ids: Vec<i64> =
            requests.map(|(id, _)| *id).chain(children).chain(self.started_operations()).collect();
        ids.sort_unstable();
        ids
    }

    /// True if the child start, signal or cancel request that event `id` initiated has no response yet.
    #[must_use]
    pub fn is_unanswered(&self, id: i64) -> bool {
        self.external_signals.contains(&id)
            || self.external_cancels.contains(&id)
            || self.children.get(&id).is_some_and(|child| child.run_id.is_empty())
    }

    /// Tells whether `event` is needed to check what the run waits for. Returns the event ID of the request or Nexus
    /// operation whose check needs it, 0 if any check may need it, or None if none does.
    #[must_use]
    pub fn wait_needing(&self, event: &HistoryEvent) -> Option<i64> {
        let request = Some(event.event_id).filter(|id| self.is_unanswered(*id));
        request.or_else(|| started_operation(event)).or_else(|| writer_from(event).map(|_| 0))
    }

    /// The unanswered requests among `events`, each with the ID that it was first sent with.
    pub(crate) fn pending_requests<'e>(
        &self,
        events: impl IntoIterator<Item = &'e HistoryEvent>,
    ) -> Vec<(HistoryEvent, String)> {
        let (mut writer, mut pending) = (self.info.run_id, Vec::new());
        for event in events {
            // An imported run has sent all of them itself.
            if let Some(run) = writer_from(event).filter(|_| self.import.is_none()) {
                writer = run.parse().map_or(self.info.run_id, RunId);
            } else if self.is_unanswered(event.event_id) {
                pending.push((event.clone(), first_request_id(writer, event)));
            }
        }
        pending
    }

    /// True if `request_id` is the ID with which the parent or schedule started this workflow, as derived from the
    /// starter's run ID and event ID.
    #[must_use]
    pub fn is_started_as(&self, request_id: &str) -> bool {
        let mut starters = self.info.parent.iter().chain(&self.info.scheduled_by);
        starters.any(|by| start_request_id(by.run_id, by.initiated_event_id) == request_id)
    }

    /// True if `by`, a run that waits for this child, should become its parent but is not yet.
    #[must_use]
    pub fn needs_adoption(&self, by: &Parent) -> bool {
        let is_same = |p: &Parent| (p.namespace, &p.workflow_id) == (by.namespace, &by.workflow_id);
        let info = &self.info;
        match &info.parent {
            Some(parent) => is_same(parent) && parent.run_id != by.run_id,
            // A file from a namespace of another name loses its parent.
            None => info.scheduled_by.is_none() && info.namespace == by.namespace,
        }
    }

    /// Finds the callback for a caller's Nexus operation. Returns its number and, if it has fired, the ID of the event
    /// with its outcome.
    #[must_use]
    pub fn callback_for(&self, caller: &Parent, request_id: &str) -> Option<(u64, Option<i64>)> {
        let (number, callback) = self.callbacks.iter().find(|(_, callback)| {
            CallbackToken::from_text(callback.header(TOKEN_HEADER)).is_ok_and(|token| {
                (token.namespace, &token.workflow_id) == (caller.namespace, &caller.workflow_id)
                    && token.request_id == request_id
            })
        })?;
        let of_update = self.updates.get(self.update_of(*number)).map(|u| u.completed_event_id);
        let outcome = of_update.filter(|id| *id > 0).unwrap_or(self.info.next_event_id - 1);
        Some((*number, (!callback.is_waiting()).then_some(outcome)))
    }

    /// Builds the messages by which a schedule checks the workflows that block its next actions.
    #[must_use]
    pub fn schedule_checks(&self) -> Vec<Message> {
        let Some(schedule) = self.schedule.as_ref().filter(|s| !s.is_moving()) else {
            return Vec::new();
        };
        let starting = schedule.progress.starting.iter().map(|(n, w)| (*n, &w.workflow_id, None));
        let running = schedule.progress.running.iter();
        let running = running.map(|w| (w.number, &w.workflow_id, Some(w.run_id)));
        let check = |(number, workflow_id, first_run_id): (i64, &String, Option<RunId>)| Message {
            namespace: self.info.namespace,
            workflow_id: workflow_id.clone(),
            run_id: None,
            sender: self.at_event(number),
            body: Body::CheckChild {
                first_run_id,
                start_request_id: start_request_id(self.info.run_id, number),
            },
        };
        starting.chain(running).map(check).collect()
    }
}

impl Transaction<'_> {
    /// Makes another run the parent: it gets the child's reports, and its close policy applies.
    pub fn set_parent(&mut self, parent: Parent) {
        self.state.info.parent = Some(parent);
    }

    /// Builds the messages that check whether the awaited children, requests and Nexus operations in `waits`, a subset
    /// of [`State::waits`], still exist. `events` must include those that [`State::wait_needing`] selects. The run does
    /// not change.
    #[must_use]
    pub fn into_checks(
        self,
        waits: &[i64],
        events: &[HistoryEvent],
        is_after_loss: bool,
    ) -> Vec<Message> {
        let requests = self.state.pending_requests(events);
        self.into_checks_of(waits, &requests, events, is_after_loss)
    }

    /// Like [`Self::into_checks`], for a caller that has the result of [`State::pending_requests`].
    pub(crate) fn into_checks_of(
        mut self,
        waits: &[i64],
        requests: &[(HistoryEvent, String)],
        events: &[HistoryEvent],
        is_after_loss: bool,
    ) -> Vec<Message> {
        for id in waits.iter().copied() {
            let request = requests.iter().find(|(event, _)| event.event_id == id);
            if let Some(child) = self.state.children.get(&id) {
                let body = Body::CheckChild {
                    first_run_id: child.run_id.parse().ok().map(RunId),
                    start_request_id: request.map(|(_, id)| id.clone()).unwrap_or_default(),
                };
                let check = self.message(&child.workflow_id, id, body);
                self.messages.push(check);
            } else if let Some((event, request_id)) = request {
                self.repeat_request_as(event, request_id.clone());
            } else {
                let check = self.operation_check(id, events, is_after_loss);
                self.messages.extend(check);
            }
        }
        self.messages
    }

    /// Builds the message that checks a started Nexus operation. None unless its handler has linked an execution of
    /// this cluster.
    fn operation_check(
        &self,
        id: i64,
        events: &[HistoryEvent],
        is_after_loss: bool,
    ) -> Option<Message> {
        let mut events = events.iter().chain(self.state.buffered.values().map(|held| &held.0));
        let started = events.find(|event| started_operation(event) == Some(id))?;
        let (workflow_id, execution_id, run_id) =
            started.links.iter().find_map(|link| match link.variant.as_ref()? {
                Variant::WorkflowEvent(l) => {
                    Some((l.workflow_id.clone(), &l.workflow_id, &l.run_id))
                }
                Variant::Activity(l) => Some((
                    StandaloneKind::Activity.workflow_id(&l.activity_id),
                    &l.activity_id,
                    &l.run_id,
                )),
                _ => None,
            })?;
        let namespace = self.nexus_endpoint(id)?.namespace;
        let operation = self.state.nexus.get(&id)?;
        // A handler may link any run, so only its token tells that this one owes the result.
        let owes_result = OperationToken::from_text(&operation.token).is_some_and(|token| {
            let named = self.ctx.endpoints.find(EndpointQuery::Namespace(&token.namespace));
            token.execution_id == *execution_id && named.is_some_and(|n| n.namespace == namespace)
        });
        // An import may bring that run later.
        let must_exist = is_after_loss || (owes_result && self.state.import.is_none());
        let linked_run_id = run_id.parse().ok().map(RunId).filter(|_| must_exist);
        let request_id = operation.request_id.clone();
        let check =
            self.message(&workflow_id, id, Body::CheckOperation { request_id, linked_run_id });
        (namespace != OWN_NAMESPACE).then_some(Message { namespace, ..check })
    }

    /// Handles the reply ([`Body::Missing`]) that the child or Nexus operation which event `id` initiated does not
    /// exist. `events` are as for [`Transaction::into_checks`].
    pub fn end_wait_for_missing(&mut self, id: i64, events: &[HistoryEvent]) {
        let Some(child) = self.state.children.get(&id) else {
            return self
                .fail_nexus(id, handler_error("NOT_FOUND", "the operation's execution was lost"));
        };
        if let Ok(run_id) = child.run_id.parse().map(RunId) {
            return self.child_closed(id, run_id, run_id, &HistoryEvent::default());
        }
        let mut requests = self.state.pending_requests(events).into_iter();
        if let Some((event, request_id)) = requests.find(|(event, _)| event.event_id == id) {
            self.repeat_request_as(&event, request_id);
        }
    }
}
