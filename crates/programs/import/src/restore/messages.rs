//! What was in transit to the namespace's runs at the time of the backup.
//!
//! | in transit | the restore |
//! |---|---|
//! | buffered events, and replies to an open run | appends them to the run's history |
//! | a request of a restored open run | nothing: the run sends it again when it begins |
//! | a start, a signal, a cancel request or a termination from any other sender | sends it as a client |

use std::collections::{HashMap, HashSet};

use everspan_execution::{
    State,
    import::InTransit,
    message::{Body, Message},
};
use everspan_proto::{
    common::WorkflowExecution,
    enums::WorkflowTaskFailedCause,
    history::{HistoryEvent, history_event::Attributes},
    workflowservice as api,
};
use everspan_types::{NamespaceId, RunId, Time};
use tonic::Code;

use super::{Copying, IDENTITY, ReportItem, selection::Selected};
use crate::{
    error::{Error, Result, none_if_missing},
    source::{BY_PARENT, execution},
    steps::SourceStatus,
};

/// What was in transit in one namespace.
#[derive(Debug, Default)]
pub(super) struct Transit {
    buffered: HashMap<RunId, Vec<HistoryEvent>>,
    /// By the workflow ID of the receiver.
    replies: HashMap<String, Vec<Message>>,
    requests: Vec<Message>,
    pub(super) inactive_copies: HashSet<RunId>,
}

/// The runs that the restore has started, each with the message that asked for it.
pub(super) type StartedRuns<'t> = Vec<(&'t Message, WorkflowExecution)>;

/// What was in transit to one run.
pub(super) struct Arrivals<'t> {
    buffered: &'t [HistoryEvent],
    replies: &'t [Message],
    /// The run and those from which it was reset, each with the end of the events that it shares with the run.
    addressees: Vec<(RunId, i64)>,
}

impl Transit {
    pub(super) fn of(all: InTransit, namespace: NamespaceId) -> Self {
        let InTransit { buffered, messages, inactive_copies, .. } = all;
        let mut transit = Self { buffered, inactive_copies, ..Self::default() };
        for message in messages.into_iter().filter(|message| message.namespace == namespace) {
            if message.is_answer() {
                transit.replies.entry(message.workflow_id.clone()).or_default().push(message);
            } else {
                transit.requests.push(message);
            }
        }
        transit
    }

    /// The runs whose reports of their starts were on the way to a workflow ID, with the numbers of their actions.
    pub(super) fn reported_starts(&self, to: &str) -> Vec<(i64, WorkflowExecution)> {
        let start = |reply: &Message| {
            let Body::ChildStarted { run_id, .. } = &reply.body else { return None };
            let run = execution(&reply.sender.workflow_id, &run_id.to_string());
            Some((reply.sender.initiated_event_id, run))
        };
        self.replies.get(to).into_iter().flatten().filter_map(start).collect()
    }

    pub(super) fn arrivals(&self, workflow_id: &str, run_id: RunId) -> Option<Arrivals<'_>> {
        let (buffered, replies) = (self.buffered.get(&run_id), self.replies.get(workflow_id));
        (buffered.is_some() || replies.is_some()).then(|| Arrivals {
            buffered: buffered.map_or(&[], Vec::as_slice),
            replies: replies.map_or(&[], Vec::as_slice),
            addressees: vec![(run_id, i64::MAX)],
        })
    }
}

impl Arrivals<'_> {
    /// Takes the next event of the run's history.
    pub(super) fn record(&mut self, event: &HistoryEvent) {
        if let Some(Attributes::WorkflowTaskFailedEventAttributes(a)) = &event.attributes
            && a.cause() == WorkflowTaskFailedCause::ResetWorkflow
            && let Ok(base) = a.base_run_id.parse()
        {
            self.addressees.push((RunId(base), event.event_id));
        }
    }

    /// The events that follow the history, from which `state` was folded.
    pub(super) fn events(&self, state: State, restore_point_time: Time) -> Vec<HistoryEvent> {
        let is_for_run = |reply: &&Message| {
            let id = reply.sender.initiated_event_id;
            self.addressees.iter().any(|(run, end)| reply.run_id == Some(*run) && id < *end)
        };
        let replies: Vec<&Message> = self.replies.iter().filter(is_for_run).collect();
        state.events_in_transit(restore_point_time, self.buffered, &replies)
    }
}

/// True if two messages have the same sender and the same receiver.
fn have_same_route(a: &Message, b: &Message) -> bool {
    a.sender.run_id == b.sender.run_id && a.workflow_id == b.workflow_id
}

impl Copying<'_> {
    /// Sends the requests that no restored run sends again.
    pub(super) async fn send_messages(&self, selected: &Selected) -> Result<StartedRuns<'_>> {
        let mut started = StartedRuns::new();
        for message in &self.transit.requests {
            let is_for_new_child = started.iter().any(|(start, _)| have_same_route(start, message));
            let is_child = message.is_start() && selected.has(&message.sender.workflow_id);
            let is_selected = is_child || is_for_new_child || selected.has(&message.workflow_id);
            if !is_selected || self.is_repeated(message, selected).await? {
                continue;
            }
            if let Some(request) = message.start() {
                let item = |reason| ReportItem::new("workflow", &message.workflow_id, reason);
                let run = self.unless_fatal(self.send_start(message, request).await, item)?;
                started.extend(run.flatten().map(|run| (message, run)));
            } else {
                let item = |reason| ReportItem::new("message to", &message.workflow_id, reason);
                self.unless_fatal(self.send_message(message, is_for_new_child).await, item)?;
            }
        }
        Ok(started)
    }

    /// Starts a workflow with its original request ID. None if the original would not have run either.
    async fn send_start(
        &self,
        message: &Message,
        request: &api::StartWorkflowExecutionRequest,
    ) -> Result<Option<WorkflowExecution>> {
        let terminates = |other: &Message| {
            matches!(other.body, Body::Terminate { .. }) && have_same_route(message, other)
        };
        if self.transit.requests.iter().any(terminates) {
            return Ok(None);
        }
        let namespace = self.to.namespace.into();
        let start = api::StartWorkflowExecutionRequest { namespace, ..request.clone() };
        let run_id = match self.to.remote.start_workflow_execution(start).await {
            Err(Error::Call { code: Code::AlreadyExists, .. }) => return Ok(None),
            started => started?.run_id,
        };
        self.record(|report| {
            report.open_workflows += 1;
            report.begun_workflows += 1;
            report.add_queues(request.task_queue.as_ref().map(|queue| queue.name.as_str()));
            if !matches!(message.body, Body::StartScheduled { .. }) {
                let reason = "it starts without its parent, which had closed or is not restored";
                report.warn(ReportItem::new("workflow", &message.workflow_id, reason));
            }
        });
        Ok(Some(execution(&message.workflow_id, &run_id)))
    }

    async fn is_repeated(&self, message: &Message, selected: &Selected) -> Result<bool> {
        let sender = &message.sender;
        let awaits_reply = match message.body {
            Body::StartScheduled { .. } => false,
            Body::Signal { .. } | Body::Cancel { answer: true, .. } => true,
            _ => message.is_start(),
        };
        if !awaits_reply || !selected.has(&sender.workflow_id) {
            return Ok(false);
        }
        let sender = execution(&sender.workflow_id, &sender.run_id.to_string());
        let sender = none_if_missing(self.from.inspect(&sender, None).await)?;
        Ok(sender.is_some_and(|run| run.on_source == SourceStatus::Open || run.is_reset))
    }

    async fn send_message(&self, message: &Message, is_for_new_child: bool) -> Result<()> {
        let run_id = message.run_id.map(|id| id.to_string()).unwrap_or_default();
        let receiver = execution(&message.workflow_id, &run_id);
        let is_for_child = match message.body {
            Body::Signal { child_only, .. } | Body::Cancel { child_only, .. } => child_only,
            Body::Terminate { .. } => true,
            // Schedules repeat their other requests, and callbacks do not come.
            _ => return Ok(()),
        };
        if is_for_child && !is_for_new_child {
            let child = none_if_missing(self.from.inspect(&receiver, None).await)?;
            let parent = child.as_ref().and_then(|child| child.named_parent());
            if parent.is_none_or(|parent| parent.workflow_id != message.sender.workflow_id) {
                return Ok(());
            }
        }
        let (remote, namespace) = (self.to.remote, self.to.namespace.to_owned());
        let workflow_execution = Some(self.renaming.copy_of(&receiver));
        let renamed = |id: &str| self.renaming.copy_of(&execution("", id)).run_id;
        let sent = match &message.body {
            Body::Signal { request, .. } => {
                let request = api::SignalWorkflowExecutionRequest {
                    namespace,
                    workflow_execution,
                    ..(**request).clone()
                };
                remote.signal_workflow_execution(request).await.map(drop)
            }
            Body::Cancel { request, .. } => {
                let request = api::RequestCancelWorkflowExecutionRequest {
                    namespace,
                    workflow_execution,
                    first_execution_run_id: renamed(&request.first_execution_run_id),
                    ..(**request).clone()
                };
                remote.request_cancel_workflow_execution(request).await.map(drop)
            }
            Body::Terminate { first_run_id } => {
                let request = api::TerminateWorkflowExecutionRequest {
                    namespace,
                    workflow_execution,
                    first_execution_run_id: renamed(first_run_id),
                    reason: BY_PARENT.into(),
                    identity: IDENTITY.into(),
                    ..Default::default()
                };
                remote.terminate_workflow_execution(request).await.map(drop)
            }
            _ => Ok(()),
        };
        // The original would not have found a closed receiver either.
        none_if_missing(sent).map(drop)
    }
}
