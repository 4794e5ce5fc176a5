//! Resets: a new run starts from a point in another run's history. It drops what that run did after this point, but
//! keeps outside events: signals, updates, and reports of children, Nexus operations and messages that were pending at
//! that point. It sends signals and cancel requests again if they still lack a response.
//!
//! Reapplied updates and signals keep their order, as in Temporal. If a signal follows a reapplied update before the
//! next workflow task, the Python SDK runs the update first but replays the signal first. Where that order matters,
//! exclude updates from the reset and send them again.
//!
//! An open activity whose cancellation request precedes the reset point ends as canceled in the new run. The new run
//! becomes the parent of running children. A poll for an update that the workflow rejects after the reset gets
//! `NOT_FOUND`, where Temporal returns `INTERNAL`.

mod prefix;

use std::collections::BTreeSet;

use everspan_proto::{
    enums::{
        EventType, ResetReapplyExcludeType as Exclude, ResetReapplyType, RetryState,
        UpdateAdmittedEventOrigin, WorkflowTaskFailedCause,
    },
    failure::{Failure, ResetWorkflowFailureInfo, failure::FailureInfo},
    history::{
        ActivityTaskFailedEventAttributes, HistoryEvent,
        WorkflowExecutionUpdateAdmittedEventAttributes, WorkflowTaskFailedEventAttributes,
        history_event::Attributes,
    },
    update::Request,
    workflow::{PostResetOperation, post_reset_operation::Variant},
    workflowservice::ResetWorkflowExecutionRequest,
};
use everspan_types::{Error, Result, RunId, Time};

pub use self::prefix::ResetPrefix;
use crate::{
    execution_options::OptionsUpdate,
    message::Message,
    permits::PassedPermits,
    requests::RequestKind,
    state::{
        State, WorkflowTask,
        nexus::{Operation, Phase},
    },
    transaction::{Ctx, SERVER_IDENTITY, Transaction, Transition, is_close},
    update::links_of,
};

/// Request ID in the started event of a task that no worker took.
const EMPTY_REQUEST_ID: &str = "emptyUuid";

impl ResetPrefix {
    /// Returns an event from after the reset point, unless the reset certainly ignores it. A chain may have gigabytes
    /// of such events. Keep this in step with `Transaction::reapply`.
    #[must_use]
    pub fn kept_for_reapplying(
        &self,
        event: HistoryEvent,
        excluded: &BTreeSet<i32>,
    ) -> Option<HistoryEvent> {
        use Attributes as A;
        let takes = |exclude: Exclude| !excluded.contains(&(exclude as i32));
        let has_child = |id: i64| self.state.children.contains(&id);
        let has_operation = |id: i64| self.state.nexus.contains(&id);
        let is_kept = match event.attributes.as_ref()? {
            // Only its position matters.
            A::WorkflowExecutionContinuedAsNewEventAttributes(_) => {
                return Some(HistoryEvent { attributes: None, ..event });
            }
            A::WorkflowExecutionUpdateAdmittedEventAttributes(_)
            | A::WorkflowExecutionUpdateAcceptedEventAttributes(_) => takes(Exclude::Update),
            A::WorkflowExecutionSignaledEventAttributes(_) => takes(Exclude::Signal),
            A::NexusOperationStartedEventAttributes(a) => has_operation(a.scheduled_event_id),
            A::NexusOperationCompletedEventAttributes(a) => has_operation(a.scheduled_event_id),
            A::NexusOperationFailedEventAttributes(a) => has_operation(a.scheduled_event_id),
            A::NexusOperationCanceledEventAttributes(a) => has_operation(a.scheduled_event_id),
            A::NexusOperationTimedOutEventAttributes(a) => has_operation(a.scheduled_event_id),
            A::StartChildWorkflowExecutionFailedEventAttributes(a) => {
                has_child(a.initiated_event_id)
            }
            A::ChildWorkflowExecutionStartedEventAttributes(a) => has_child(a.initiated_event_id),
            A::ChildWorkflowExecutionCompletedEventAttributes(a) => has_child(a.initiated_event_id),
            A::ChildWorkflowExecutionFailedEventAttributes(a) => has_child(a.initiated_event_id),
            A::ChildWorkflowExecutionCanceledEventAttributes(a) => has_child(a.initiated_event_id),
            A::ChildWorkflowExecutionTimedOutEventAttributes(a) => has_child(a.initiated_event_id),
            A::ChildWorkflowExecutionTerminatedEventAttributes(a) => {
                has_child(a.initiated_event_id)
            }
            A::WorkflowExecutionOptionsUpdatedEventAttributes(_)
            | A::ExternalWorkflowExecutionSignaledEventAttributes(_)
            | A::SignalExternalWorkflowExecutionFailedEventAttributes(_)
            | A::ExternalWorkflowExecutionCancelRequestedEventAttributes(_)
            | A::RequestCancelExternalWorkflowExecutionFailedEventAttributes(_) => true,
            _ => false,
        };
        is_kept.then_some(event)
    }
}

/// Which kinds of external events a reset reapplies.
#[derive(Clone, Copy, Debug)]
struct ReapplyRules {
    signals: bool,
    updates: bool,
    nexus: bool,
    /// True if responses of children and other workflows are reapplied. False after a continue-as-new, because later
    /// responses refer to the events of a later run, not of the base run.
    answers: bool,
}

/// The state of a run at a point of its history, for a new run to start from.
#[derive(Clone, Debug)]
pub struct ResetState {
    state: State,
    /// None if the history has no pending workflow task.
    task: Option<WorkflowTask>,
    /// Started activities: the scheduled event, the started event, and the worker's identity.
    started: Vec<(i64, i64, String)>,
    base_run_id: RunId,
    /// The events of unanswered requests, each with the request ID that it was sent with.
    requests: Vec<(HistoryEvent, String)>,
    permits: PassedPermits,
}

/// The event types that the request excludes from being reapplied, from both its current and its deprecated field.
#[must_use]
pub fn excluded_event_types(request: &ResetWorkflowExecutionRequest) -> BTreeSet<i32> {
    #[allow(deprecated)]
    let by_type: &[Exclude] = match request.reset_reapply_type() {
        ResetReapplyType::Signal => &[Exclude::Update],
        ResetReapplyType::None => &[Exclude::Signal, Exclude::Update],
        _ => &[],
    };
    let by_type = by_type.iter().map(|e| *e as i32);
    by_type.chain(request.reset_reapply_exclude_types.iter().copied()).collect()
}

/// True if the request excludes all events.
#[must_use]
#[allow(deprecated)]
pub fn excludes_all(excluded: &BTreeSet<i32>) -> bool {
    [Exclude::Signal, Exclude::Update, Exclude::Nexus, Exclude::CancelRequest]
        .iter()
        .all(|e| excluded.contains(&(*e as i32)))
}

/// The option updates that the request asks to apply right after the reset.
///
/// # Errors
/// `INVALID_ARGUMENT` for anything but a change of options, as in the Temporal server; `UNIMPLEMENTED` for
/// options that this release does not support.
pub fn operations_after(request: &ResetWorkflowExecutionRequest) -> Result<Vec<OptionsUpdate>> {
    let update = |operation: &PostResetOperation| match &operation.variant {
        Some(Variant::UpdateWorkflowOptions(update)) => OptionsUpdate::new(
            update.workflow_execution_options.as_ref(),
            update.update_mask.as_ref(),
            "",
        ),
        _ => Err(Error::invalid("unsupported post reset operation")),
    };
    request.post_reset_operations.iter().map(update).collect()
}

impl State {
    /// Records the worker build or request ID of an event that a reset or an import copies. [`fold::apply`] does not
    /// record these.
    pub(crate) fn record_builds_and_requests(&mut self, event: &HistoryEvent) {
        match &event.attributes {
            Some(Attributes::WorkflowTaskCompletedEventAttributes(a)) => {
                let time = event.event_time.as_ref().map_or(Time::ZERO, Time::from_proto);
                #[allow(deprecated)]
                let (stamp, checksum) = (a.worker_version.as_ref(), &a.binary_checksum);
                let version = a.deployment_version.as_ref().map(|v| v.build_id.clone());
                let build = version.or(stamp.map(|s| s.build_id.clone())).unwrap_or_default();
                self.record_build(event.event_id, build, stamp.is_some(), checksum, time);
            }
            Some(Attributes::WorkflowExecutionSignaledEventAttributes(a))
                if !a.request_id.is_empty() =>
            {
                self.signal_requests.insert(a.request_id.clone(), ());
            }
            Some(Attributes::WorkflowExecutionPausedEventAttributes(a)) => {
                self.record_request(RequestKind::Pause, &a.request_id);
            }
            Some(Attributes::WorkflowExecutionUnpausedEventAttributes(a)) => {
                self.record_request(RequestKind::Unpause, &a.request_id);
            }
            _ => {}
        }
    }
}

impl ResetState {
    /// Computes the state for the new run `run_id` from `prefix`, the first events of `base`. `history_bytes`
    /// is their size. `needs_task` is false if the next event terminated the base run for its size.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if no workflow task is scheduled or started after these events.
    pub fn new(
        ctx: Ctx<'_>,
        base: &State,
        run_id: RunId,
        prefix: &ResetPrefix,
        history_bytes: i64,
        needs_task: bool,
    ) -> Result<Self> {
        let (mut state, events) = (prefix.state.clone(), prefix.events());
        let now = state.clock(ctx.now);
        let next = state.info.next_event_id;
        let of_base = &base.info;
        let info = &mut state.info;
        info.namespace = of_base.namespace;
        info.namespace_name.clone_from(&of_base.namespace_name);
        info.workflow_id.clone_from(&of_base.workflow_id);
        info.run_id = run_id;
        info.first_run_id = of_base.first_run_id;
        info.start_request_id.clone_from(&of_base.start_request_id);
        info.parent.clone_from(&of_base.parent);
        info.scheduled_by.clone_from(&of_base.scheduled_by);
        info.history_bytes = history_bytes;
        state.inherit_foreign(base);
        state.begin_again(now);
        let mut task = None;
        let mut started: Vec<(i64, i64, String)> = Vec::new();
        for event in &events {
            state.record_builds_and_requests(event);
            match &event.attributes {
                Some(Attributes::WorkflowTaskScheduledEventAttributes(_)) => {
                    task = Some((event.event_id, 0));
                }
                Some(Attributes::WorkflowTaskStartedEventAttributes(_)) => {
                    if let Some((_, started)) = &mut task {
                        *started = event.event_id;
                    }
                }
                Some(
                    Attributes::WorkflowTaskCompletedEventAttributes(_)
                    | Attributes::WorkflowTaskFailedEventAttributes(_)
                    | Attributes::WorkflowTaskTimedOutEventAttributes(_),
                ) => task = None,
                Some(Attributes::ActivityTaskStartedEventAttributes(a)) => {
                    started.push((a.scheduled_event_id, event.event_id, a.identity.clone()));
                }
                _ => {}
            }
        }
        if task.is_none() && needs_task {
            return Err(Error::invalid(format!(
                "Can only reset workflow to event ID in range [WorkflowTaskScheduled +1, \
                 WorkflowTaskStarted + 1]: {next}"
            )));
        }
        started.retain(|(scheduled, ..)| state.activities.get(scheduled).is_some());
        let task = task.map(|(scheduled_event_id, started_event_id)| WorkflowTask {
            scheduled_event_id,
            started_event_id,
            // The task is in history, and only a first attempt can be there.
            attempt: 1,
            scheduled_time: now,
            original_scheduled_time: now,
            timeout: state.info.task_timeout,
            queue: state.info.task_queue.clone(),
            ..WorkflowTask::default()
        });
        let requests = state.pending_requests(events);
        let permits = PassedPermits::default();
        Ok(Self { state, task, started, base_run_id: of_base.run_id, requests, permits })
    }

    /// Gives the new run the concurrency-limit permits of the run that it replaces.
    #[must_use]
    pub fn with_permits(self, permits: PassedPermits) -> Self {
        Self { permits, ..self }
    }

    /// Gives the new run the same parent as `latest`, the latest run of the chain. That parent may differ from the one
    /// in the history, if the parent was reset and its new run adopted this child.
    pub fn keep_parent_of(&mut self, latest: &State) {
        if latest.info.first_run_id == self.state.info.first_run_id {
            self.state.info.parent.clone_from(&latest.info.parent);
        }
    }

    /// Builds the messages by which the new run checks and adopts its children.
    pub fn child_checks(&mut self, ctx: Ctx<'_>) -> Vec<Message> {
        let children: Vec<i64> = self.state.children.iter().map(|(id, _)| *id).collect();
        let tx = Transaction::new(&mut self.state, ctx);
        tx.into_checks_of(&children, &self.requests, &[], false)
    }

    /// Starts the new run. `after` are the events since the reset point. `operations` are the caller's
    /// changes before the workflow continues.
    #[must_use]
    pub fn begin<'a>(
        self,
        ctx: Ctx<'_>,
        request: &ResetWorkflowExecutionRequest,
        after: impl IntoIterator<Item = &'a HistoryEvent>,
        operations: &[OptionsUpdate],
    ) -> (State, Transition) {
        let Self { mut state, task, started, base_run_id, requests, permits } = self;
        state.info.reset_request_id.clone_from(&request.request_id);
        let run_id = state.info.run_id;
        let ids = task.as_ref().map(|task| (task.scheduled_event_id, task.started_event_id));
        state.info.workflow_task = task;
        let mut tx = Transaction::new(&mut state, ctx);
        tx.take_passed_permits(permits, true);
        let (scheduled_event_id, mut started_event_id) = ids.unwrap_or_else(|| {
            tx.state.info.workflow_task_attempt = 1;
            tx.schedule_workflow_task(None);
            (tx.state.info.next_event_id - 1, 0)
        });
        if started_event_id == 0 {
            tx.begin_workflow_task(SERVER_IDENTITY, EMPTY_REQUEST_ID, None, false);
            started_event_id = tx.state.info.next_event_id - 1;
        }
        tx.state.info.workflow_task = None;
        tx.state.info.workflow_task_attempt = 1;
        tx.write(
            EventType::WorkflowTaskFailed,
            Attributes::WorkflowTaskFailedEventAttributes(WorkflowTaskFailedEventAttributes {
                scheduled_event_id,
                started_event_id,
                cause: WorkflowTaskFailedCause::ResetWorkflow as i32,
                failure: Some(reset_failure(&request.reason)),
                identity: SERVER_IDENTITY.into(),
                base_run_id: base_run_id.to_string(),
                new_run_id: run_id.to_string(),
                ..WorkflowTaskFailedEventAttributes::default()
            }),
        );
        tx.fail_started_activities(&started, &request.reason);
        let excluded = excluded_event_types(request);
        if !excludes_all(&excluded) {
            let takes = |exclude: Exclude| !excluded.contains(&(exclude as i32));
            let mut takes = ReapplyRules {
                signals: takes(Exclude::Signal),
                updates: takes(Exclude::Update),
                nexus: takes(Exclude::Nexus),
                answers: true,
            };
            for event in after {
                tx.without_principal(|tx| tx.reapply(event, takes));
                takes.answers &= event.event_type() != EventType::WorkflowExecutionContinuedAsNew;
            }
        }
        // Use the priority after the repeated events. Operations offer the activities again if they change
        // it.
        tx.settle_activities(None);
        tx.offer_activities();
        tx.cancel_requested_activities();
        tx.offer_operations();
        for operation in operations {
            tx.apply_options(operation);
        }
        tx.flush_buffer();
        // An answer that came after the base run had closed is lost.
        for (event, request_id) in requests {
            if awaits_answer(tx.state, event.event_id) {
                tx.repeat_request_as(&event, request_id);
            }
        }
        tx.schedule_next_workflow_task();
        let transition = tx.finish();
        (state, transition)
    }
}

fn awaits_answer(state: &State, initiated_event_id: i64) -> bool {
    state.external_signals.contains(&initiated_event_id)
        || state.external_cancels.contains(&initiated_event_id)
}

impl Transaction<'_> {
    /// In the run that a reset terminates, marks the children that the new run may take over. All other children get
    /// the parent close policy, whichever run they consider their parent.
    pub fn leave_children_to(&mut self, next: &ResetState) {
        let shared = self.state.children.iter().filter(|(id, own)| {
            next.state.children.get(*id).is_some_and(|child| {
                child.workflow_id == own.workflow_id
                    && (child.run_id.is_empty() || child.run_id == own.run_id)
            })
        });
        self.passed_children = shared.map(|(id, _)| *id).collect();
    }

    /// Fails the activities that have a started event before the reset point. Other activities are scheduled again.
    fn fail_started_activities(&mut self, started: &[(i64, i64, String)], reason: &str) {
        for (scheduled_event_id, started_event_id, identity) in started {
            let attributes = ActivityTaskFailedEventAttributes {
                failure: Some(reset_failure(reason)),
                scheduled_event_id: *scheduled_event_id,
                started_event_id: *started_event_id,
                identity: identity.clone(),
                retry_state: RetryState::NonRetryableFailure as i32,
                ..ActivityTaskFailedEventAttributes::default()
            };
            self.write(
                EventType::ActivityTaskFailed,
                Attributes::ActivityTaskFailedEventAttributes(attributes),
            );
        }
    }

    /// Offers the activities that continue in the new run.
    fn offer_activities(&mut self) {
        let ids: Vec<i64> = self.state.activities.iter().map(|(id, _)| *id).collect();
        for id in ids {
            self.offer_activity(id);
        }
    }

    /// Closes as canceled the activities with a cancel request. They must not be retried, and a running attempt reports
    /// to the base run.
    fn cancel_requested_activities(&mut self) {
        let requested = self.state.activities.values().filter(|a| a.cancel_requested);
        let ids: Vec<i64> = requested.map(|a| a.scheduled_event_id).collect();
        for id in ids {
            self.close_canceled_activity(id, None, SERVER_IDENTITY);
        }
    }

    /// Sends the pending requests of operations again, with the same request IDs.
    fn offer_operations(&mut self) {
        let is_due = |o: &&Operation| o.request().is_some_and(|r| r.phase == Phase::Resting);
        let operations = self.state.nexus.values().filter(is_due);
        let ids: Vec<i64> = operations.map(|o| o.scheduled_event_id).collect();
        for id in ids {
            self.offer_nexus(id);
        }
    }

    /// Applies one event from after the reset point. It sees only those that [`ResetPrefix::kept_for_reapplying`] keeps.
    fn reapply(&mut self, event: &HistoryEvent, takes: ReapplyRules) {
        let mut attributes = match &event.attributes {
            Some(attributes) => attributes.clone(),
            None => return,
        };
        let is_due = match &mut attributes {
            Attributes::WorkflowExecutionUpdateAdmittedEventAttributes(a) => {
                self.readmit(a.request.as_ref(), takes);
                false
            }
            Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a) => {
                self.readmit(a.accepted_request.as_ref(), takes);
                false
            }
            Attributes::WorkflowExecutionSignaledEventAttributes(a) => {
                if takes.signals && !a.request_id.is_empty() {
                    self.state.signal_requests.insert(a.request_id.clone(), ());
                }
                a.external_workflow_execution = None;
                takes.signals
            }
            Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(_) => true,
            Attributes::NexusOperationStartedEventAttributes(a) => {
                let operation = self.state.nexus.get(&a.scheduled_event_id);
                let operation = operation.filter(|o| o.request_id == a.request_id);
                takes.nexus && operation.is_some_and(|o| o.started_time.is_none())
            }
            Attributes::NexusOperationCompletedEventAttributes(a) => {
                takes.nexus && self.has_operation(a.scheduled_event_id, &a.request_id)
            }
            Attributes::NexusOperationFailedEventAttributes(a) => {
                takes.nexus && self.has_operation(a.scheduled_event_id, &a.request_id)
            }
            Attributes::NexusOperationCanceledEventAttributes(a) => {
                takes.nexus && self.has_operation(a.scheduled_event_id, &a.request_id)
            }
            Attributes::NexusOperationTimedOutEventAttributes(a) => {
                takes.nexus && self.has_operation(a.scheduled_event_id, &a.request_id)
            }
            _ if !takes.answers => false,
            Attributes::StartChildWorkflowExecutionFailedEventAttributes(a) => {
                a.workflow_task_completed_event_id = 0;
                self.child_started_event(a.initiated_event_id).is_some()
            }
            Attributes::ChildWorkflowExecutionStartedEventAttributes(a) => {
                self.child_started_event(a.initiated_event_id) == Some(0)
            }
            Attributes::ChildWorkflowExecutionCompletedEventAttributes(a) => {
                self.follows_start(a.initiated_event_id, &mut a.started_event_id)
            }
            Attributes::ChildWorkflowExecutionFailedEventAttributes(a) => {
                self.follows_start(a.initiated_event_id, &mut a.started_event_id)
            }
            Attributes::ChildWorkflowExecutionCanceledEventAttributes(a) => {
                self.follows_start(a.initiated_event_id, &mut a.started_event_id)
            }
            Attributes::ChildWorkflowExecutionTimedOutEventAttributes(a) => {
                self.follows_start(a.initiated_event_id, &mut a.started_event_id)
            }
            Attributes::ChildWorkflowExecutionTerminatedEventAttributes(a) => {
                self.follows_start(a.initiated_event_id, &mut a.started_event_id)
            }
            Attributes::ExternalWorkflowExecutionSignaledEventAttributes(a) => {
                self.state.external_signals.get(&a.initiated_event_id).is_some()
            }
            Attributes::SignalExternalWorkflowExecutionFailedEventAttributes(a) => {
                self.state.external_signals.get(&a.initiated_event_id).is_some()
            }
            Attributes::ExternalWorkflowExecutionCancelRequestedEventAttributes(a) => {
                self.state.external_cancels.get(&a.initiated_event_id).is_some()
            }
            Attributes::RequestCancelExternalWorkflowExecutionFailedEventAttributes(a) => {
                self.state.external_cancels.get(&a.initiated_event_id).is_some()
            }
            _ => false,
        };
        if !is_due {
            return;
        }
        let event = HistoryEvent {
            event_time: Some(self.ctx.now.to_proto()),
            event_type: event.event_type,
            links: event.links.clone(),
            principal: event.principal.clone(),
            worker_may_ignore: event.worker_may_ignore,
            attributes: Some(attributes),
            ..HistoryEvent::default()
        };
        if is_close(&event) {
            // Buffered events always come last.
            self.hold_event(event);
        } else {
            self.write_event(event);
        }
    }

    /// True if the operation is open in this run. A later run may have had another operation with the same
    /// event ID.
    fn has_operation(&self, scheduled_event_id: i64, request_id: &str) -> bool {
        let operation = self.state.nexus.get(&scheduled_event_id);
        operation.is_some_and(|operation| operation.request_id == request_id)
    }

    /// Admits an update again, so that the workflow can accept or reject it once more. An update that the new
    /// run already has stays as it is.
    fn readmit(&mut self, request: Option<&Request>, takes: ReapplyRules) {
        let Some(request) = request.filter(|_| takes.updates) else { return };
        let id = request.meta.as_ref().map_or("", |m| m.update_id.as_str());
        if self.state.updates.get(id).is_some() {
            return;
        }
        self.write_linked(
            EventType::WorkflowExecutionUpdateAdmitted,
            Attributes::WorkflowExecutionUpdateAdmittedEventAttributes(
                WorkflowExecutionUpdateAdmittedEventAttributes {
                    request: Some(request.clone()),
                    origin: UpdateAdmittedEventOrigin::Reapply as i32,
                },
            ),
            links_of(request),
        );
    }

    /// The ID of a pending child's started event, or 0 if it has not started. None if the child is not pending.
    fn child_started_event(&self, initiated_event_id: i64) -> Option<i64> {
        self.state.children.get(&initiated_event_id).map(|c| c.started_event_id)
    }

    /// Sets `started_event_id`, from a child's close event, to the ID of its started event in this run. Returns false
    /// if the child is not pending.
    fn follows_start(&self, initiated_event_id: i64, started_event_id: &mut i64) -> bool {
        let Some(id) = self.child_started_event(initiated_event_id) else { return false };
        *started_event_id = id;
        true
    }
}

fn reset_failure(reason: &str) -> Failure {
    Failure {
        message: reason.to_owned(),
        failure_info: Some(FailureInfo::ResetWorkflowFailureInfo(
            ResetWorkflowFailureInfo::default(),
        )),
        ..Failure::default()
    }
}
