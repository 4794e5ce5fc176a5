//! The next run of a chain: after continue-as-new, by a retry policy, or by a cron schedule. One change
//! closes the old run and starts the next.

use std::time::Duration;

use everspan_proto::{
    command::ContinueAsNewWorkflowExecutionCommandAttributes,
    common::Payloads,
    enums::{ContinueAsNewInitiator as Initiator, RetryState},
    failure::Failure,
    history::{WorkflowExecutionStartedEventAttributes, history_event::Attributes},
    workflow::ResetPoints,
    workflowservice::StartWorkflowExecutionRequest,
};
use everspan_types::{Result, RunId, Time};
use uuid::Uuid;

use super::{Chain, Start, start_with_permits};
use crate::{
    convert::{normal_queue, proto_duration},
    cron,
    describe::reset_points,
    state::{Root, State, versioning::InheritedVersion},
    transaction::{Ctx, NextRun, Transaction},
};

/// Minimum time between the first workflow tasks of consecutive runs of a chain. It prevents tight loops.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Upper bound for the events that a run writes after the next run has started.
const CLOSING_EVENTS: i64 = 100;

/// How the next run starts.
#[derive(Clone, Debug)]
pub(crate) struct Continuation {
    run_id: RunId,
    initiator: Initiator,
    backoff: Duration,
    failure: Option<Failure>,
    last_completion_result: Option<Payloads>,
}

/// True if a retry or a cron run may follow this run. The change that closes the run then needs the run's first event,
/// for the start options.
#[must_use]
pub fn may_repeat(state: &State) -> bool {
    state.is_running()
        && (state.info.retry_policy.is_some() || !state.info.cron_schedule.is_empty())
}

/// The value of `new_execution_run_id` in the closing event: the next run's ID, or empty.
pub(crate) fn next_run_id(next: Option<&Continuation>) -> String {
    next.map(|n| n.run_id.to_string()).unwrap_or_default()
}

impl Transaction<'_> {
    /// The ID of the next run.
    pub(crate) fn next_run_id(&self) -> RunId {
        RunId::derive(self.wall_clock(), self.state.info.run_id, 0)
    }

    /// Decides what follows a failed run: a retry, or else the next cron run. Both get the last result in the chain.
    /// Neither follows a cancel request, since it would redo the canceled work.
    pub(crate) fn after_failure(&self, failure: &Failure) -> (RetryState, Option<Continuation>) {
        let info = &self.state.info;
        let state = match &info.retry_policy {
            None => RetryState::RetryPolicyNotSet,
            Some(_) if info.cancel_requested => RetryState::CancelRequested,
            Some(policy) => {
                match policy.next(self.ctx.now, info.attempt, info.execution_expiration, failure) {
                    Ok(backoff) => {
                        let result = self.started_result();
                        let next = self.next(Initiator::Retry, backoff, Some(failure), result);
                        return (RetryState::InProgress, next);
                    }
                    Err(state) => state,
                }
            }
        };
        let result = self.started_result();
        (state, self.after_cron(Some(failure), result))
    }

    /// The run after a completion: the next cron run, if any.
    pub(crate) fn after_completion(&self, result: Option<Payloads>) -> Option<Continuation> {
        self.after_cron(None, result)
    }

    fn after_cron(
        &self,
        failure: Option<&Failure>,
        result: Option<Payloads>,
    ) -> Option<Continuation> {
        let info = &self.state.info;
        if info.cancel_requested {
            return None;
        }
        let backoff = cron::backoff(&info.cron_schedule, info.execution_time, self.ctx.now)?;
        self.next(Initiator::CronSchedule, backoff, failure, result)
    }

    fn next(
        &self,
        initiator: Initiator,
        backoff: Duration,
        failure: Option<&Failure>,
        last_completion_result: Option<Payloads>,
    ) -> Option<Continuation> {
        // A repetition needs the first event.
        self.started_attributes()?;
        Some(Continuation {
            run_id: self.next_run_id(),
            initiator,
            backoff,
            failure: failure.cloned(),
            last_completion_result,
        })
    }

    fn started_attributes(&self) -> Option<&WorkflowExecutionStartedEventAttributes> {
        match self.started.as_ref()?.attributes.as_ref()? {
            Attributes::WorkflowExecutionStartedEventAttributes(a) => Some(a),
            _ => None,
        }
    }

    fn started_result(&self) -> Option<Payloads> {
        self.started_attributes()?.last_completion_result.clone()
    }

    fn started_failure(&self) -> Option<Failure> {
        self.started_attributes()?.continued_failure.clone()
    }

    /// Starts the retry or the next cron run, with the options from this run's first event.
    pub(crate) fn repeat(&mut self, next: Continuation) {
        if next.initiator == Initiator::CronSchedule {
            // A cron schedule never ends, so callers that wait for a result get the one of this run.
            self.complete_callbacks();
        }
        let Some(a) = self.started_attributes() else { return };
        let request = StartWorkflowExecutionRequest {
            workflow_type: a.workflow_type.clone(),
            task_queue: a.task_queue.clone(),
            input: a.input.clone(),
            header: a.header.clone(),
            workflow_run_timeout: a.workflow_run_timeout,
            workflow_task_timeout: a.workflow_task_timeout,
            retry_policy: a.retry_policy.clone(),
            cron_schedule: a.cron_schedule.clone(),
            memo: a.memo.clone(),
            search_attributes: a.search_attributes.clone(),
            ..StartWorkflowExecutionRequest::default()
        };
        let (inherited, given) = self.inherited_by_repetition(next.initiator, a);
        let request = StartWorkflowExecutionRequest { versioning_override: given, ..request };
        let begun = self.begin_next(request, next, inherited);
        debug_assert!(begun.is_ok(), "what ran once can run again: {begun:?}");
    }

    /// Starts the next run for a continue-as-new command. SDKs send every option that a workflow can set.
    /// Other options stay the same.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for an invalid retry policy.
    pub(crate) fn continue_as(
        &mut self,
        a: &ContinueAsNewWorkflowExecutionCommandAttributes,
        run_id: RunId,
    ) -> Result<()> {
        let cron_schedule = if a.cron_schedule.is_empty() {
            self.state.info.cron_schedule.clone()
        } else {
            a.cron_schedule.clone()
        };
        let queue = a.task_queue.as_ref().map_or("", |queue| queue.name.as_str());
        let (inherited, given) = self.inherited_by_next(queue, a.initial_versioning_behavior);
        let request = StartWorkflowExecutionRequest {
            versioning_override: given,
            workflow_type: a.workflow_type.clone(),
            task_queue: a.task_queue.as_ref().map(|q| normal_queue(&q.name)),
            input: a.input.clone(),
            header: a.header.clone(),
            workflow_run_timeout: a.workflow_run_timeout,
            workflow_task_timeout: a.workflow_task_timeout,
            retry_policy: a.retry_policy.clone(),
            cron_schedule,
            memo: a.memo.clone(),
            search_attributes: a.search_attributes.clone(),
            ..StartWorkflowExecutionRequest::default()
        };
        let initiator = match a.initiator() {
            Initiator::Unspecified => Initiator::Workflow,
            other => other,
        };
        let next = Continuation {
            run_id,
            initiator,
            backoff: crate::convert::duration(a.backoff_start_interval.as_ref()),
            // This run has no outcome. It passes on the last ones that it got.
            failure: a.failure.clone().or_else(|| self.started_failure()),
            last_completion_result: a
                .last_completion_result
                .clone()
                .or_else(|| self.started_result()),
        };
        self.begin_next(request, next, inherited)
    }

    fn begin_next(
        &mut self,
        mut request: StartWorkflowExecutionRequest,
        next: Continuation,
        inherited: InheritedVersion,
    ) -> Result<()> {
        let passed_on = self.passed_on_reset_points();
        let info = &self.state.info;
        request.namespace.clone_from(&info.namespace_name);
        request.workflow_id.clone_from(&info.workflow_id);
        // The current values, including all changes since the start.
        request.priority.clone_from(&info.priority);
        request.user_metadata.clone_from(&info.user_metadata);
        request.links = self.started.as_ref().map(|e| e.links.clone()).unwrap_or_default();
        request.completion_callbacks = self.state.waiting_callbacks();
        // The last run gives the Nexus caller its result.
        request.propagated_nexus_serialization_context = self.state.nexus_context();
        // This must be secret, like the first one: see `nexus/schedule.rs`.
        let before = info.start_request_id.as_bytes();
        request.request_id = Uuid::new_v5(&info.run_id.0, before).to_string();
        request.workflow_execution_timeout =
            (!info.execution_timeout.is_zero()).then(|| proto_duration(info.execution_timeout));
        let root = info.root.clone().unwrap_or_else(|| Root {
            workflow_id: info.workflow_id.clone(),
            run_id: info.run_id.to_string(),
        });
        let chain = Chain {
            continued_run_id: info.run_id,
            first_run_id: info.first_run_id,
            attempt: match next.initiator {
                Initiator::Retry => info.attempt + 1,
                _ => 1,
            },
            initiator: next.initiator,
            expiration: info.execution_expiration.map(Time::to_proto),
            backoff: self.spread(next.backoff),
            last_completion_result: next.last_completion_result,
            continued_failure: next.failure,
            reset_points: Some(passed_on),
            last_task_id: self.next_task_id().saturating_add(CLOSING_EVENTS),
        };
        let (config, time_skipping) = self.time_skipping_of_next();
        request.time_skipping_config = config;
        let begin = Start {
            namespace: info.namespace,
            run_id: next.run_id,
            request: &request,
            signal: None,
            parent: info.parent.clone().map(|parent| (parent, root)),
            chain: Some(chain),
            inherited,
            time_skipping,
        };
        let ctx = Ctx { now: self.wall_clock(), ..self.ctx };
        // A retry, a cron run and a delayed run queue again.
        let keeps_permits = next.initiator == Initiator::Workflow && next.backoff.is_zero();
        let mut permits = self.state.ancestors_permits();
        permits.is_provisional = request
            .task_queue
            .as_ref()
            .is_some_and(|queue| queue.name != self.state.info.task_queue);
        let permits = if keeps_permits { self.state.with_own_permits(permits) } else { permits };
        let (mut state, mut transition) = start_with_permits(ctx, begin, permits)?;
        self.announce_first(&mut transition);
        if keeps_permits {
            self.forget_passed_permits();
        }
        state.info.scheduled_by.clone_from(&self.state.info.scheduled_by);
        self.next = Some(Box::new(NextRun { state, transition }));
        Ok(())
    }

    /// The reset points of the chain so far, without those of deleted runs. The retention of this run starts
    /// now, so its own points get their expiry time.
    fn passed_on_reset_points(&mut self) -> ResetPoints {
        let now = self.wall_clock();
        // A run that continues as new closes only after it has started the next one.
        let kept = match self.state.is_running() {
            true => self.ctx.retention.shortest(),
            false => self.ctx.retention.of_status(self.state.info.status),
        };
        let info = &mut self.state.info;
        let own = info.run_id.to_string();
        if !kept.is_zero() {
            for point in info.reset_points.iter_mut().filter(|p| p.run_id == own) {
                point.expire_time = Some(now + kept);
            }
        }
        let mut points = reset_points(self.state);
        points
            .points
            .retain(|p| p.expire_time.as_ref().is_none_or(|at| Time::from_proto(at) >= now));
        points
    }

    /// Extends the next run's backoff if needed, so that runs start at least [`MIN_INTERVAL`] apart.
    fn spread(&self, backoff: Duration) -> Duration {
        let info = &self.state.info;
        let began =
            if self.ctx.now >= info.execution_time { info.execution_time } else { info.start_time };
        let lifetime = self.ctx.now.since(began);
        if lifetime + backoff < MIN_INTERVAL { MIN_INTERVAL - lifetime } else { backoff }
    }
}
