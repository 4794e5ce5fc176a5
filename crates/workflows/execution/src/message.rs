//! Messages between executions. The change that sends a message stores it as a row in the sender's shard. The row stays
//! until the receiver's shard has accepted the message. A response is a separate message.

use everspan_proto::{
    common::{Link, TimeSkippingStatePropagation},
    enums::{
        CancelExternalWorkflowExecutionFailedCause as CancelCause,
        SignalExternalWorkflowExecutionFailedCause as SignalCause,
        StartChildWorkflowExecutionFailedCause as StartCause,
    },
    history::HistoryEvent,
    workflowservice::{
        RequestCancelWorkflowExecutionRequest, SignalWorkflowExecutionRequest,
        StartWorkflowExecutionRequest,
    },
};
use everspan_types::{EnvelopeError, NamespaceId, RunId, Time, decode, encode};
use serde::{Deserialize, Serialize};

use crate::{
    gate::{DebounceCandidate, GateCall, GateId, LenderSearch, PermitId, PermitPart, ReleaseRelay},
    proto_serde,
    state::{Parent, Root, versioning::InheritedVersion},
};

/// Format version of stored messages.
const VERSION: u8 = 1;

/// Derives the request ID of a signal or a cancel request from the time, the run and the event that initiated it.
pub(crate) fn request_id(time: Time, run_id: RunId, event_id: i64) -> String {
    RunId::derive(time, run_id, event_id.unsigned_abs()).to_string()
}

/// A message from one execution to another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Message {
    /// Namespace of the receiver.
    pub namespace: NamespaceId,
    /// Workflow ID of the receiver; determines its shard.
    pub workflow_id: String,
    /// The receiving run; none for the latest.
    pub run_id: Option<RunId>,
    /// The sender, and the event that caused the message.
    pub sender: Parent,
    pub body: Body,
}

/// The result of a workflow that a Nexus operation started.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Completion {
    /// Index of the callback in the handler's workflow.
    pub callback: u64,
    /// The operation's request ID.
    pub request_id: String,
    /// The operation token from the handler.
    pub token: String,
    /// When the operation started.
    pub start_time: Time,
    /// Link to the event that started the workflow. See [`Self::links`].
    #[serde(with = "proto_serde::option")]
    pub link: Option<Link>,
    /// The event that closed the workflow.
    #[serde(with = "proto_serde")]
    pub event: HistoryEvent,
}

impl Completion {
    /// The links to put on the operation's event. A completion from an external system may have several, which are all
    /// stored on [`Self::event`].
    #[must_use]
    pub fn links(&self) -> Vec<Link> {
        match &self.link {
            Some(link) if self.event.links.contains(link) => self.event.links.clone(),
            link => link.iter().cloned().collect(),
        }
    }
}

/// Content of a message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Body {
    /// Start a run as the sender's child.
    StartChild {
        /// The start request, with defaults filled in.
        #[serde(with = "proto_serde")]
        request: Box<StartWorkflowExecutionRequest>,
        /// The root of the tree that the child joins.
        root: Root,
    },
    /// The child started.
    ChildStarted {
        /// The child's first run.
        run_id: RunId,
        /// The header of the start, for the parent's event.
        #[serde(with = "proto_serde::option")]
        header: Option<everspan_proto::common::Header>,
    },
    /// The child could not be started.
    ChildNotStarted {
        /// A `StartChildWorkflowExecutionFailedCause`.
        cause: i32,
    },
    /// The child closed, with no further run in its chain.
    ChildClosed {
        /// First run of the chain.
        first_run_id: RunId,
        /// The run that closed.
        run_id: RunId,
        /// The event that closed the run.
        #[serde(with = "proto_serde")]
        event: Box<HistoryEvent>,
    },
    Signal {
        /// The signal, as a client would send it. Its request ID makes it idempotent.
        #[serde(with = "proto_serde")]
        request: Box<SignalWorkflowExecutionRequest>,
        /// True if the receiver accepts it only as a child of the sender.
        child_only: bool,
    },
    /// The result of a signal.
    SignalAnswer {
        /// Reason for a refusal, a `SignalExternalWorkflowExecutionFailedCause`; 0 for success.
        failed: i32,
    },
    /// A request to cancel.
    Cancel {
        /// The cancel request, as a client would send it.
        #[serde(with = "proto_serde")]
        request: Box<RequestCancelWorkflowExecutionRequest>,
        /// True if the receiver accepts it only as a child of the sender.
        child_only: bool,
        /// True if the sender waits for an answer. A closed sender does not.
        answer: bool,
    },
    /// The result of a cancel request.
    CancelAnswer {
        /// Reason for a refusal, a `CancelExternalWorkflowExecutionFailedCause`; 0 for success.
        failed: i32,
    },
    /// The parent closed, and its close policy terminates the child.
    Terminate {
        /// First run of the child; empty if the parent never learned it.
        first_run_id: String,
    },
    /// Start a workflow for the sender, a schedule. The sender's event ID is the number of the action.
    StartScheduled {
        /// The start request, with defaults filled in.
        #[serde(with = "proto_serde")]
        request: Box<StartWorkflowExecutionRequest>,
    },
    /// Cancel or terminate a workflow that the sender, a schedule, started, so that the next one can start.
    EndScheduled {
        /// First run of the workflow. Other runs ignore the message.
        first_run_id: RunId,
        /// True to terminate, false to request cancellation.
        is_terminate: bool,
        /// Identity to record in the workflow's terminated or cancel-requested event.
        identity: String,
        /// Reason to record in the workflow's terminated or cancel-requested event.
        reason: String,
        /// Makes a cancel request idempotent.
        request_id: String,
    },
    /// A Nexus operation of the receiver ended.
    Complete(Box<Completion>),
    /// The reply to [`Body::Complete`].
    CompleteAnswer {
        /// Number of the callback in the receiver.
        callback: u64,
        /// True if the calling workflow still had the Nexus operation, and accepted the completion.
        is_taken: bool,
    },
    /// Start a run as the sender's child, which inherits the sender's worker version.
    StartVersionedChild {
        /// The start request, with defaults filled in.
        #[serde(with = "proto_serde")]
        request: Box<StartWorkflowExecutionRequest>,
        /// The root of the tree that the child joins.
        root: Root,
        /// The inherited version.
        inherited: InheritedVersion,
    },
    /// Start a run as the sender's child, which inherits the time that the sender has skipped.
    StartChildAhead {
        /// The start request, with defaults filled in.
        #[serde(with = "proto_serde")]
        request: Box<StartWorkflowExecutionRequest>,
        /// The root of the tree that the child joins.
        root: Root,
        /// The inherited version.
        inherited: InheritedVersion,
        /// The sender's time skipping.
        #[serde(with = "proto_serde")]
        time_skipping: TimeSkippingStatePropagation,
    },
    /// The sender, a schedule, started this workflow on another server, and waits for its end.
    WatchScheduled {
        /// First run of the workflow.
        first_run_id: RunId,
    },
    /// A call to a gate (the queue of one concurrency-limit key) instead of a run.
    ToGate { gate: GateId, call: GateCall },
    /// One of the receiver's concurrency-limit permits was granted. A receiver that no longer has a record of that
    /// permit releases it.
    Grant {
        gate: GateId,
        /// Number of the permit in the receiver.
        number: u64,
    },
    /// The namespace has a new concurrency limit: claim or request the permits that are missing.
    ReviewPermits,
    /// Tells a child under which concurrency limits its parent (the sender) or other ancestors now hold permits. The
    /// child runs under those permits instead of requesting its own.
    SharePermits {
        gates: Vec<GateId>,
        /// First run of the child; empty if the parent has not learned it yet.
        first_run_id: String,
    },
    /// Passes on a share of a closed ancestor's concurrency-limit permit, which is free once all shares are released.
    /// The receiver divides it among its children, or releases it if it has none.
    PassPermit {
        gate: GateId,
        part: PermitPart,
        /// First run of the child; empty if the parent has not learned it yet.
        first_run_id: String,
    },
    /// Asks the receiving run to check that the children, requests and Nexus operations that it waits for still exist.
    /// The sender's event ID selects one of them; 0 selects all. The message comes from the receiver's own shard, or
    /// from a child that was just imported. If it names the receiving run after a data loss, it is a
    /// [`crate::State::parent_check`]. See [`crate::waits`].
    CheckWaits {
        /// True if the cluster has lost executions or messages.
        is_after_loss: bool,
    },
    /// The sender waits for this child. The child repeats its start and close reports, and sends later ones to the
    /// sender.
    CheckChild {
        /// The child's first run. None if the sender has not learned of the start.
        first_run_id: Option<RunId>,
        /// Identifies the child if `first_run_id` is None.
        start_request_id: String,
    },
    /// The sender waits for the completion of a Nexus operation. The receiver resends the completion if it has already
    /// sent it.
    CheckOperation {
        request_id: String,
        /// The run that the handler linked. If it is set and that run does not exist, the answer is [`Body::Missing`].
        linked_run_id: Option<RunId>,
    },
    /// The child or the operation that the receiver checked does not exist.
    Missing {
        /// True if the receiver knew that the child or operation had started.
        has_started: bool,
    },
    /// One of the receiver's permit requests was queued at a concurrency limit instead of granted.
    Queued { gate: GateId, number: u64 },
    /// The ancestors from which the receiver, a child of the sender, may borrow permits.
    Lineage {
        /// Hashes of the ancestors' first run IDs. See [`crate::gate::Declaration::ancestors`].
        ancestors: Vec<u64>,
        /// First run of the child; empty if the parent has not learned it yet.
        first_run_id: String,
    },
    /// Gives the receiver a timestamp that fixes its position in a concurrency limit's queue, so that workflows which
    /// the sender started together keep their order.
    Ticket {
        /// The request ID of the receiver's start.
        request_id: String,
        time: Time,
        is_first: bool,
    },
    /// Asks the receiver to report the state of one of its concurrency-limit permits again, so that the limit's record
    /// can be checked.
    CheckPermit {
        gate: GateId,
        number: u64,
        /// True if the message that granted or released the permit may have been lost.
        is_after_loss: bool,
    },
    /// The sender asks which ancestors it may borrow permits from, and gets a [`Body::Lineage`] in reply. Each of its
    /// ancestors adds itself, and forwards the message to its parent.
    TraceLineage {
        parent_workflow_id: String,
        ancestors: Vec<u64>,
        first_run_id: String,
        /// The ancestor run that is asked. If it no longer exists, a later run of its chain answers.
        asked: RunId,
    },
    /// A release of several concurrency-limit permits, routed through the receiver. The receiver's shard forwards it to
    /// the first limit on its list, whether or not the run exists.
    Relay(Box<ReleaseRelay>),
    /// Asks the receiver to give up its unused concurrency-limit permit sooner: others wait for it, and no worker took
    /// a similar task.
    Hurry { gate: GateId, number: u64 },
    /// Start a run as the child of a sender that has a parent itself.
    StartDescendant {
        #[serde(with = "proto_serde")]
        request: Box<StartWorkflowExecutionRequest>,
        root: Root,
        inherited: Box<InheritedVersion>,
        #[serde(with = "proto_serde::option")]
        time_skipping: Option<TimeSkippingStatePropagation>,
        /// Hashes that identify the new child's ancestors below the root, nearest first. See
        /// [`crate::State::ancestry`].
        ancestry: Vec<u64>,
    },
    /// A step in a queued workflow's search for an ancestor that can lend it a concurrency-limit permit.
    LenderSearch(LenderSearch),
    /// Terminate the receiver in favor of a newer run, unless a worker has started it.
    Replace { gate: GateId, successor: DebounceCandidate },
    /// A [`Body::Grant`] that also reserves a start under the rate limit, so the gate expects [`GateCall::Started`].
    RatedGrant { gate: GateId, number: u64 },
}

/// Builds the sender field of a message that no history event initiated.
fn plain_sender(namespace: NamespaceId, workflow_id: String, run_id: RunId) -> Parent {
    Parent { namespace, namespace_name: String::new(), workflow_id, run_id, initiated_event_id: 0 }
}

impl Message {
    /// Builds a message from a run of this workflow ID to a gate (the queue of one concurrency-limit key).
    #[must_use]
    pub fn to_gate(
        namespace: NamespaceId,
        workflow_id: &str,
        gate: GateId,
        call: GateCall,
    ) -> Self {
        let run_id = match &call {
            GateCall::Request(request) => request.owner.permit.run_id,
            GateCall::Declare(declared) => declared.request.owner.permit.run_id,
            GateCall::Relay(relay) => relay.run_id,
            GateCall::Announce(candidate) => candidate.run_id,
            GateCall::Withdraw(run_id) => *run_id,
            GateCall::Claim { owner, .. } => owner.permit.run_id,
            GateCall::Release(permit)
            | GateCall::Started(permit)
            | GateCall::ReleasePart(PermitPart { permit, .. }) => permit.run_id,
        };
        Self {
            namespace,
            workflow_id: gate.address(),
            run_id: None,
            sender: plain_sender(namespace, workflow_id.to_owned(), run_id),
            body: Body::ToGate { gate, call },
        }
    }

    /// Builds the message that grants a concurrency-limit permit to a run of this workflow ID.
    #[must_use]
    pub fn grant(
        namespace: NamespaceId,
        workflow_id: &str,
        gate: GateId,
        permit: PermitId,
    ) -> Self {
        Self {
            namespace,
            workflow_id: workflow_id.to_owned(),
            run_id: Some(permit.run_id),
            sender: plain_sender(namespace, gate.address(), permit.run_id),
            body: Body::Grant { gate, number: permit.number },
        }
    }

    /// Builds the message by which a debouncing concurrency limit asks a run to terminate in favor of a newer one.
    #[must_use]
    pub fn replace(
        namespace: NamespaceId,
        gate: GateId,
        old: DebounceCandidate,
        successor: DebounceCandidate,
    ) -> Self {
        Self {
            namespace,
            workflow_id: old.workflow_id,
            run_id: Some(old.run_id),
            sender: plain_sender(namespace, gate.address(), old.run_id),
            body: Body::Replace { gate, successor },
        }
    }

    /// Builds the message that forwards a release of several permits (a relay) from gate `from` to its next stop. None
    /// after the last stop.
    #[must_use]
    pub fn relay(namespace: NamespaceId, from: &GateId, relay: Box<ReleaseRelay>) -> Option<Self> {
        let next = relay.stops.first()?.0.clone();
        let owner = relay.is_from_owner.then_some(&relay.workflow_id);
        Some(match owner.or(relay.recipient.as_ref()).cloned() {
            Some(workflow_id) => Self {
                namespace,
                workflow_id,
                run_id: None,
                sender: plain_sender(namespace, from.address(), relay.run_id),
                body: Body::Relay(relay),
            },
            None => Self::to_gate(namespace, &from.address(), next, GateCall::Relay(relay)),
        })
    }

    /// If this message carries a release of several permits (a relay) to a gate, returns a copy that skips that gate
    /// and visits the others. Releasing a permit twice has no effect.
    #[must_use]
    pub fn relay_past_gate(&self) -> Option<Self> {
        let Body::ToGate { gate, call: GateCall::Relay(relay) } = &self.body else { return None };
        let mut rest = relay.clone();
        rest.stops.retain(|(stop, _)| stop != gate);
        rest.is_from_owner = false;
        Self::relay(self.namespace, gate, rest)
    }

    /// Builds the message by which a shard asks one of its runs to bring its permits up to date with the concurrency
    /// limits.
    #[must_use]
    pub fn review_permits(namespace: NamespaceId, workflow_id: &str, run_id: RunId) -> Self {
        Self {
            namespace,
            workflow_id: workflow_id.to_owned(),
            run_id: Some(run_id),
            sender: plain_sender(namespace, workflow_id.to_owned(), run_id),
            body: Body::ReviewPermits,
        }
    }

    /// Encodes the message for storage.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// Decodes a stored message.
    ///
    /// # Errors
    /// If the bytes are damaged or of a newer version.
    pub fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }

    /// Name of the message type, for logs.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self.body {
            Body::StartChild { .. } => "StartChild",
            Body::ChildStarted { .. } => "ChildStarted",
            Body::ChildNotStarted { .. } => "ChildNotStarted",
            Body::ChildClosed { .. } => "ChildClosed",
            Body::Signal { .. } => "Signal",
            Body::SignalAnswer { .. } => "SignalAnswer",
            Body::Cancel { .. } => "Cancel",
            Body::CancelAnswer { .. } => "CancelAnswer",
            Body::Terminate { .. } => "Terminate",
            Body::StartScheduled { .. } => "StartScheduled",
            Body::EndScheduled { .. } => "EndScheduled",
            Body::Complete(_) => "Complete",
            Body::CompleteAnswer { .. } => "CompleteAnswer",
            Body::StartVersionedChild { .. } => "StartVersionedChild",
            Body::StartChildAhead { .. } => "StartChildAhead",
            Body::WatchScheduled { .. } => "WatchScheduled",
            Body::ToGate { .. } => "ToGate",
            Body::Grant { .. } => "Grant",
            Body::RatedGrant { .. } => "RatedGrant",
            Body::CheckWaits { .. } => "CheckWaits",
            Body::CheckChild { .. } => "CheckChild",
            Body::CheckOperation { .. } => "CheckOperation",
            Body::Missing { .. } => "Missing",
            Body::ReviewPermits => "ReviewPermits",
            Body::SharePermits { .. } => "SharePlaces",
            Body::PassPermit { .. } => "PassPlace",
            Body::Queued { .. } => "Queued",
            Body::Lineage { .. } => "Lineage",
            Body::Ticket { .. } => "Ticket",
            Body::Replace { .. } => "Replace",
            Body::CheckPermit { .. } => "CheckPermit",
            Body::TraceLineage { .. } => "TraceLineage",
            Body::Relay(_) => "Relay",
            Body::Hurry { .. } => "Hurry",
            Body::LenderSearch(_) => "LenderSearch",
            Body::StartDescendant { .. } => "StartDescendant",
        }
    }

    /// True for an answer to a request of the receiver, and for a child's reports.
    #[must_use]
    pub fn is_answer(&self) -> bool {
        matches!(
            self.body,
            Body::ChildStarted { .. }
                | Body::ChildNotStarted { .. }
                | Body::ChildClosed { .. }
                | Body::SignalAnswer { .. }
                | Body::CancelAnswer { .. }
                | Body::Complete(_)
        )
    }

    /// Readdresses a Nexus completion or an ancestor lookup to the latest run of its workflow ID. A reset may have
    /// moved the operation from the named run to a newer one, and the record of which run that is may be gone. None for
    /// other messages, and for those that name no run.
    #[must_use]
    pub fn to_latest_run(&self) -> Option<Message> {
        let is_lost = matches!(
            self.body,
            Body::Complete(_)
                | Body::TraceLineage { .. }
                | Body::LenderSearch(LenderSearch::Request(_))
        ) && self.run_id.is_some();
        is_lost.then(|| Message { run_id: None, ..self.clone() })
    }

    /// True if the message starts a workflow, so that only the workflow ID identifies the receiver.
    #[must_use]
    pub fn is_start(&self) -> bool {
        self.start().is_some()
    }

    /// The start request, if the message has one.
    #[must_use]
    pub fn start(&self) -> Option<&StartWorkflowExecutionRequest> {
        match &self.body {
            Body::StartChild { request, .. }
            | Body::StartVersionedChild { request, .. }
            | Body::StartChildAhead { request, .. }
            | Body::StartDescendant { request, .. }
            | Body::StartScheduled { request } => Some(request),
            _ => None,
        }
    }

    /// Builds a message back to the sender.
    #[must_use]
    pub fn answer(&self, body: Body) -> Message {
        let from = &self.sender;
        Message {
            namespace: from.namespace,
            workflow_id: from.workflow_id.clone(),
            run_id: Some(from.run_id),
            sender: Parent {
                namespace: self.namespace,
                namespace_name: String::new(),
                workflow_id: self.workflow_id.clone(),
                run_id: self.run_id.unwrap_or(from.run_id),
                initiated_event_id: from.initiated_event_id,
            },
            body,
        }
    }

    /// Builds the reply that the child has started, now or on an earlier delivery of this message.
    #[must_use]
    pub fn started_answer(&self, run_id: RunId) -> Message {
        let header = match &self.body {
            Body::StartChild { request, .. }
            | Body::StartVersionedChild { request, .. }
            | Body::StartChildAhead { request, .. }
            | Body::StartDescendant { request, .. } => request.header.clone(),
            _ => None,
        };
        self.answer(Body::ChildStarted { run_id, header })
    }

    /// Builds the reply that the child did not start, because its workflow ID is in use.
    #[must_use]
    pub fn not_started(&self) -> Message {
        let cause = StartCause::WorkflowAlreadyExists as i32;
        self.answer(Body::ChildNotStarted { cause })
    }

    /// Builds the success reply. None if the sender does not wait for one.
    #[must_use]
    pub fn success_answer(&self) -> Option<Message> {
        match self.body {
            Body::Signal { .. } => Some(self.answer(Body::SignalAnswer { failed: 0 })),
            Body::Cancel { answer: true, .. } => {
                Some(self.answer(Body::CancelAnswer { failed: 0 }))
            }
            Body::Complete(ref done) => Some(self.completion_answer(done, true)),
            _ => None,
        }
    }

    /// Builds the message to send if the receiver does not exist or rejects this message. None if nothing needs to be
    /// sent.
    #[must_use]
    pub fn not_found(&self) -> Option<Message> {
        match self.body {
            Body::Signal { .. } => Some(self.answer(Body::SignalAnswer {
                failed: SignalCause::ExternalWorkflowExecutionNotFound as i32,
            })),
            Body::Cancel { answer: true, .. } => Some(self.answer(Body::CancelAnswer {
                failed: CancelCause::ExternalWorkflowExecutionNotFound as i32,
            })),
            Body::Complete(ref done) => Some(self.completion_answer(done, false)),
            Body::CheckChild { first_run_id, .. } => {
                Some(self.answer(Body::Missing { has_started: first_run_id.is_some() }))
            }
            Body::CheckOperation { linked_run_id: Some(_), .. } => {
                Some(self.answer(Body::Missing { has_started: true }))
            }
            Body::WatchScheduled { .. } => Some(self.not_started()),
            Body::TraceLineage {
                ref parent_workflow_id, ref ancestors, ref first_run_id, ..
            } if !ancestors.is_empty() => {
                let (ancestors, first_run_id) = (ancestors.clone(), first_run_id.clone());
                let mut answer = self.answer(Body::Lineage { ancestors, first_run_id });
                answer.sender.workflow_id.clone_from(parent_workflow_id);
                Some(Message { run_id: None, ..answer })
            }
            Body::LenderSearch(LenderSearch::Request(ref request)) => {
                let chains = [request.lenders.as_slice(), &request.remembered].concat();
                Some(self.answer(Body::LenderSearch(LenderSearch::Answer(chains))))
            }
            Body::Grant { ref gate, number }
            | Body::RatedGrant { ref gate, number }
            | Body::CheckPermit { ref gate, number, is_after_loss: true } => {
                let release = GateCall::Release(PermitId { run_id: self.run_id?, number });
                Some(Self::to_gate(self.namespace, &self.workflow_id, gate.clone(), release))
            }
            Body::Relay(ref relay) => {
                let (gate, call) = (relay.stops.first()?.0.clone(), GateCall::Relay(relay.clone()));
                Some(Self::to_gate(self.namespace, &self.workflow_id, gate, call))
            }
            Body::PassPermit { ref gate, part, .. } => {
                let release = GateCall::ReleasePart(part);
                Some(Self::to_gate(self.namespace, &self.workflow_id, gate.clone(), release))
            }
            _ => None,
        }
    }

    fn completion_answer(&self, done: &Completion, is_taken: bool) -> Message {
        self.answer(Body::CompleteAnswer { callback: done.callback, is_taken })
    }

    /// Builds the reply to a signal whose receiver has reached its signal limit. None for other messages.
    #[must_use]
    pub fn too_many_signals(&self) -> Option<Message> {
        match self.body {
            Body::Signal { .. } => Some(self.answer(Body::SignalAnswer {
                failed: SignalCause::SignalCountLimitExceeded as i32,
            })),
            _ => None,
        }
    }
}
