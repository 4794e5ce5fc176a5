//! Activities whose workers die, whose heartbeats are late, and whose responses are lost.
//!
//! Each of these faults ends an attempt, and must not change how the activity ends. So none fires unless another
//! attempt follows within the first half of the activity's and the workflow's time. A fault of `all` only ends a
//! short attempt, and the next one follows without a backoff.
//!
//! A fault that interrupts a running attempt raises the activity's maximum attempts by one. `dead-worker` and
//! `late-heartbeat` are not part of `all`, because the interrupted attempt keeps its worker slot for an unknown time
//! and misses its cancellation.

use std::time::Duration;

use bytes::Bytes;
use everspan_clock::now;
use everspan_execution::{convert::timeout_failure, retry::RetryPolicy};
use everspan_proto::{
    activity::ActivityOptions,
    common::{RetryPolicy as ProtoPolicy, WorkflowExecution},
    enums::{ApplicationErrorCategory, PendingActivityState, TimeoutType},
    failure::{ApplicationFailureInfo, Failure, failure::FailureInfo},
    workflow::PendingActivityInfo,
    workflowservice::{self as api, update_activity_options_request::Activity as ActivitySelector},
};
use everspan_types::{RunId, TaskRef, TaskToken, Time, rpc::Request};
use everspan_worker_faults::{
    ActivityAttempt, FaultTarget, InjectedFault, LOST_WORK_MAX, WorkflowKey,
};
use prost::Message;
use tonic::Status;

use super::{
    FaultHit, FaultInjector, IDENTITY, InterceptedCall, fault_label, task_gone_status, timeout,
};
use crate::{call_tracking, errors};

/// Most attempts that are remembered. Those that are dropped get no fault.
const ATTEMPTS_MAX: usize = 10_000;
/// How long a late heartbeat is on its way after the next attempt was scheduled.
const LATE_HEARTBEAT_DELAY: Duration = Duration::from_secs(2);

/// An attempt that will get a fault.
#[derive(Clone, Debug)]
pub(super) struct FaultyAttempt {
    fault: InjectedFault,
    /// True if the fault is one of `all`.
    is_brief: bool,
    started: Time,
    key: WorkflowKey,
    run_id: RunId,
    activity_id: String,
    activity_type: String,
    retry: RetryPolicy,
    attempt: i32,
    /// The latest start of the next attempt.
    retry_limit: Option<Time>,
    start_to_close: Duration,
    has_heartbeat_timeout: bool,
    /// True if the server hears nothing more of it, and waits for its timeout.
    is_dead: bool,
}

impl FaultyAttempt {
    /// True if another attempt follows when this one times out at `at`.
    fn may_time_out(&self, at: Time, kind: TimeoutType) -> bool {
        self.retry.next(at, self.attempt, self.retry_limit, &self.failure(kind)).is_ok()
    }

    /// The failure that ends the attempt. Only an application's failure can replace the backoff of the retry policy.
    fn failure(&self, kind: TimeoutType) -> Failure {
        let message = format!("{}: {}", fault_label(self.fault), self.description());
        if !self.is_brief {
            return timeout_failure(message, kind);
        }
        let info = ApplicationFailureInfo {
            r#type: fault_label(self.fault),
            next_retry_delay: Some(prost_types::Duration { seconds: 0, nanos: 1_000_000 }),
            category: ApplicationErrorCategory::Benign as i32,
            ..Default::default()
        };
        let failure_info = Some(FailureInfo::ApplicationFailureInfo(info));
        Failure { message, failure_info, ..Default::default() }
    }

    /// True if the fault must not fire, given the activity's state.
    fn is_spared(&self, pending: &PendingActivityInfo) -> bool {
        let is_costly = now().since(self.started) > LOST_WORK_MAX || limits_its_wait(pending);
        // After a cancellation, no attempt would follow.
        pending.state() == PendingActivityState::CancelRequested || (self.is_brief && is_costly)
    }

    /// The timeout by which the server notices the fault, and how long that takes.
    fn detection(&self) -> (TimeoutType, Duration) {
        match self.fault {
            InjectedFault::LostAnswer => (TimeoutType::StartToClose, Duration::ZERO),
            _ if self.has_heartbeat_timeout => (TimeoutType::Heartbeat, Duration::ZERO),
            _ => (TimeoutType::StartToClose, self.start_to_close),
        }
    }

    fn execution(&self) -> WorkflowExecution {
        let (workflow_id, run_id) = (self.key.workflow_id.clone(), self.run_id.to_string());
        WorkflowExecution { workflow_id, run_id }
    }

    fn hit(&self) -> FaultHit<'_> {
        let Self { key, run_id, activity_id: id, activity_type, attempt, .. } = self;
        let target = FaultTarget::Activity { id, activity_type, attempt: *attempt };
        FaultHit { key, run_id: Some(*run_id), target }
    }

    /// The reply to the worker, which no longer has the attempt.
    fn attempt_gone_status(&self) -> Status {
        match self.fault {
            InjectedFault::LateHeartbeat => task_gone_status(self.fault, self.description()),
            fault => task_gone_status(fault, "fault injection treats this worker as dead"),
        }
    }

    fn description(&self) -> &'static str {
        match self.fault {
            InjectedFault::LostAnswer => "the activity ended, and its answer was lost",
            InjectedFault::LateHeartbeat => "the heartbeat came after its timeout",
            _ => "the worker died, and its heartbeats ended",
        }
    }
}

/// Where in an attempt a fault fires.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AttemptStage {
    /// Nobody knows yet whether the attempt would succeed.
    Running,
    Succeeded,
}

/// True if an activity has a schedule-to-start timeout of its own. Its next attempt may find all slots taken.
fn limits_its_wait(pending: &PendingActivityInfo) -> bool {
    let Some(options) = &pending.activity_options else { return false };
    let whole = timeout(options.schedule_to_close_timeout);
    timeout(options.schedule_to_start_timeout)
        .is_some_and(|wait| whole.is_none_or(|all| wait < all))
}

/// The state of an attempt's activity; `None` if it has ended.
async fn describe(
    call: &InterceptedCall<'_>,
    attempt: &FaultyAttempt,
) -> Option<PendingActivityInfo> {
    let namespace = attempt.key.namespace.clone();
    let request =
        api::DescribeWorkflowExecutionRequest { namespace, execution: Some(attempt.execution()) };
    let described = call.frontend.forward(call.context(), request).await.ok()?;
    described
        .pending_activities
        .into_iter()
        .find(|pending| pending.activity_id == attempt.activity_id)
}

/// Allows the activity one more attempt, if their number is limited. It may need all of them for failures of its own.
async fn refund(call: &InterceptedCall<'_>, attempt: &FaultyAttempt) {
    let maximum_attempts = match attempt.retry.maximum_attempts {
        ..=0 => return,
        limit => limit.saturating_add(1),
    };
    let retry_policy = Some(ProtoPolicy { maximum_attempts, ..Default::default() });
    let paths = vec!["retry_policy.maximum_attempts".to_owned()];
    let request = api::UpdateActivityOptionsRequest {
        namespace: attempt.key.namespace.clone(),
        execution: Some(attempt.execution()),
        identity: IDENTITY.into(),
        activity_options: Some(ActivityOptions { retry_policy, ..Default::default() }),
        update_mask: Some(prost_types::FieldMask { paths }),
        activity: Some(ActivitySelector::Id(attempt.activity_id.clone())),
        ..Default::default()
    };
    if let Err(error) = call.frontend.update_activity_options(call.context(), request).await {
        tracing::debug!(%error, "cannot exempt an interrupted attempt from the activity's maximum attempts");
    }
}

impl FaultInjector {
    fn attempt(&self, call: &InterceptedCall<'_>, token: &Bytes) -> Option<FaultyAttempt> {
        call.task(token)?;
        self.attempts.lock().get(token).cloned()
    }

    fn set_attempt(&self, token: &Bytes, attempt: Option<FaultyAttempt>) {
        let mut attempts = self.attempts.lock();
        let Some(attempt) = attempt else {
            attempts.remove(token);
            return;
        };
        if attempts.len() >= ATTEMPTS_MAX {
            attempts.clear();
        }
        attempts.insert(token.clone(), attempt);
    }

    /// Decides about the fault of an attempt.
    pub(super) fn begin_attempt(
        &self,
        call: &InterceptedCall<'_>,
        task: &api::PollActivityTaskQueueResponse,
    ) {
        let Some((token, key)) = call.task(&task.task_token) else { return };
        if task.attempt > 1 {
            self.records.journal().record_retry(token.run_id, &task.activity_id, task.attempt);
        }
        let attempt = ActivityAttempt {
            run_id: &token.run_id.to_string(),
            activity_id: &task.activity_id,
            activity_type: task.activity_type.as_ref().map_or("", |kind| kind.name.as_str()),
            attempt: task.attempt,
            has_heartbeat_timeout: timeout(task.heartbeat_timeout).is_some(),
        };
        let Some(fault) = self.decider().attempt(&key, &attempt) else { return };
        let policy = task.retry_policy.clone().unwrap_or_default();
        let Ok(retry) = RetryPolicy::from_proto(&policy) else { return };
        let scheduled = task.scheduled_time.as_ref().map(Time::from_proto);
        let midpoint = scheduled.zip(timeout(task.schedule_to_close_timeout));
        let limits = [midpoint.map(|(at, all)| at + all / 2), self.decider().delay_limit(&key)];
        let is_brief = self.decider().is_brief(&key, fault);
        let attempt = FaultyAttempt {
            fault,
            is_brief,
            started: now(),
            key,
            run_id: token.run_id,
            activity_id: attempt.activity_id.to_owned(),
            activity_type: attempt.activity_type.to_owned(),
            retry,
            attempt: task.attempt,
            retry_limit: limits.into_iter().flatten().min(),
            start_to_close: timeout(task.start_to_close_timeout).unwrap_or_default(),
            has_heartbeat_timeout: attempt.has_heartbeat_timeout,
            is_dead: false,
        };
        self.set_attempt(&task.task_token, Some(attempt));
    }

    /// Fires the fault of an attempt. Returns false if it must not, because the activity would end with it.
    ///
    /// The attempt ends at once, as its timeout would end it. But without a heartbeat timeout, nobody notices a dead
    /// worker before the start-to-close timeout.
    async fn end_attempt(
        &self,
        call: &InterceptedCall<'_>,
        (token, attempt): (&Bytes, &FaultyAttempt),
        stage: AttemptStage,
    ) -> Result<bool, Status> {
        let (kind, wait) = attempt.detection();
        let _not_cancelling = self.cancellations.read().await;
        if !attempt.may_time_out(now() + wait, kind)
            || describe(call, attempt).await.is_none_or(|pending| attempt.is_spared(&pending))
        {
            self.set_attempt(token, None);
            return Ok(false);
        }
        if stage == AttemptStage::Running {
            refund(call, attempt).await;
        }
        if wait.is_zero() {
            let failed = api::RespondActivityTaskFailedRequest {
                task_token: token.clone(),
                failure: Some(attempt.failure(kind)),
                identity: IDENTITY.into(),
                ..Default::default()
            };
            let timing_out = async {
                let read = TaskToken::from_bytes(token)?;
                let namespace = call.frontend.token_namespace("", read.namespace)?;
                let cx = call.context();
                call.frontend.send_request(&cx, &namespace, &read.workflow_id, failed).await
            };
            timing_out.await.map_err(|error| errors::status(&error))?;
            self.set_attempt(token, None);
        } else {
            self.set_attempt(token, Some(FaultyAttempt { is_dead: true, ..attempt.clone() }));
            call_tracking::record_lost(token);
        }
        // The history has only the failure of the latest attempt.
        self.fire_unmarked(call.frontend, attempt.hit(), attempt.fault);
        Ok(true)
    }

    /// Confirms the cancellation of activities whose workers count as dead. Otherwise they would end with a timeout.
    pub(super) async fn cancel_dead_attempts(
        &self,
        call: &InterceptedCall<'_>,
        run_id: RunId,
        scheduled_event_ids: &[i64],
    ) {
        let is_cancelled = |token: &Bytes| {
            matches!(TaskToken::from_bytes(token).map(|token| token.task),
                Ok(TaskRef::Activity { scheduled_event_id, .. }) if scheduled_event_ids.contains(&scheduled_event_id))
        };
        let tokens: Vec<Bytes> = {
            let attempts = self.attempts.lock();
            let dead = attempts.iter().filter(|(_, one)| one.is_dead && one.run_id == run_id);
            dead.map(|(token, _)| token.clone()).filter(is_cancelled).collect()
        };
        for task_token in tokens {
            self.set_attempt(&task_token, None);
            let identity = format!("{IDENTITY} {}", fault_label(InjectedFault::DeadWorker));
            let cancelled = api::RespondActivityTaskCanceledRequest {
                task_token,
                identity,
                ..Default::default()
            };
            // The attempt may have timed out already.
            let _ = call.frontend.respond_activity_task_canceled(call.context(), cancelled).await;
        }
    }

    pub(super) async fn poll_activity(
        &self,
        call: &InterceptedCall<'_>,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let answer = call.pass(request).await?;
        if let Ok(task) = api::PollActivityTaskQueueResponse::decode(answer.clone()) {
            self.begin_attempt(call, &task);
        }
        Ok(answer)
    }

    pub(super) async fn heartbeat(
        &self,
        call: &InterceptedCall<'_>,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let read = call.read::<api::RecordActivityTaskHeartbeatRequest>(&request);
        let token = read.map(|r| r.task_token).unwrap_or_default();
        let Some(attempt) = self.attempt(call, &token) else { return call.pass(request).await };
        let end = || self.end_attempt(call, (&token, &attempt), AttemptStage::Running);
        match attempt.fault {
            _ if attempt.is_dead => Err(attempt.attempt_gone_status()),
            InjectedFault::DeadWorker => {
                // The next attempt gets the details of the last heartbeat.
                let answer = call.pass(request).await?;
                if end().await? { Err(attempt.attempt_gone_status()) } else { Ok(answer) }
            }
            InjectedFault::LateHeartbeat if end().await? => {
                tokio::time::sleep(LATE_HEARTBEAT_DELAY).await;
                Err(attempt.attempt_gone_status())
            }
            _ => call.pass(request).await,
        }
    }

    pub(super) async fn complete_activity(
        &self,
        call: &InterceptedCall<'_>,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let read = call.read::<api::RespondActivityTaskCompletedRequest>(&request);
        let token = read.map(|r| r.task_token).unwrap_or_default();
        let Some(attempt) = self.attempt(call, &token) else { return call.pass(request).await };
        if attempt.is_dead {
            return Err(attempt.attempt_gone_status());
        }
        let is_lost = attempt.fault != InjectedFault::LateHeartbeat
            && self.end_attempt(call, (&token, &attempt), AttemptStage::Succeeded).await?;
        if !is_lost {
            self.set_attempt(&token, None);
            return call.pass(request).await;
        }
        // After a lost answer, the worker believes that the server has it.
        if attempt.fault == InjectedFault::LostAnswer {
            Ok(Bytes::new())
        } else {
            Err(attempt.attempt_gone_status())
        }
    }

    /// Handles an attempt that failed or was cancelled.
    pub(super) async fn end_activity(
        &self,
        call: &InterceptedCall<'_>,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let token = if call.method.rpc == api::RespondActivityTaskFailedRequest::RPC {
            call.read::<api::RespondActivityTaskFailedRequest>(&request).map(|r| r.task_token)
        } else {
            call.read::<api::RespondActivityTaskCanceledRequest>(&request).map(|r| r.task_token)
        };
        let token = token.unwrap_or_default();
        match self.attempt(call, &token) {
            Some(attempt) if attempt.is_dead => return Err(attempt.attempt_gone_status()),
            Some(_) => self.set_attempt(&token, None),
            None => {}
        }
        call.pass(request).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_activity_attempt_gets_no_injected_timeout() {
        let started = Time::from_millis(1_700_000_000_000);
        let policy = ProtoPolicy { maximum_attempts: 3, ..ProtoPolicy::default() };
        let attempt = |attempt, all: u64| FaultyAttempt {
            fault: InjectedFault::LostAnswer,
            is_brief: false,
            started,
            key: WorkflowKey { namespace: "n".into(), workflow_id: "w".into() },
            retry: RetryPolicy::from_proto(&policy).unwrap(),
            attempt,
            run_id: RunId(uuid::Uuid::nil()),
            activity_id: "1".into(),
            activity_type: "pay".into(),
            retry_limit: (all > 0).then(|| started + Duration::from_secs(all)),
            start_to_close: Duration::from_secs(10),
            has_heartbeat_timeout: false,
            is_dead: false,
        };
        let may = |given: FaultyAttempt| given.may_time_out(started, TimeoutType::StartToClose);
        assert!(may(attempt(1, 0)) && may(attempt(2, 0)) && !may(attempt(3, 0)));
        // The second attempt comes after a second.
        assert!(may(attempt(1, 2)) && !may(attempt(2, 1)));
    }
}
