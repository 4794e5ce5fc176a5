//! Activities whose workers die, whose heartbeats are late, and whose answers are lost.

use std::time::Duration;

use bytes::Bytes;
use everspan_clock::now;
use everspan_execution::{convert::timeout_failure, retry::RetryPolicy};
use everspan_proto::{enums::TimeoutType, workflowservice as api};
use everspan_types::{TaskToken, Time, rpc::Request};
use everspan_worker_faults::{ActivityAttempt, InjectedFault, WorkflowKey};
use prost::Message;
use tonic::Status;

use super::{FaultInjector, IDENTITY, InterceptedCall, gone, key_of, named};
use crate::{call_tracking, errors, grpc::Frontend};

/// Most attempts that are remembered. Those that are forgotten meet no fault.
const ATTEMPTS_MAX: usize = 10_000;
/// How long a late heartbeat is on its way after the next attempt was scheduled.
const LATE: Duration = Duration::from_secs(2);

/// An attempt that will meet a fault.
#[derive(Clone, Debug)]
pub(super) struct StruckAttempt {
    fault: InjectedFault,
    key: WorkflowKey,
    retry: RetryPolicy,
    attempt: i32,
    /// When the activity ends for good.
    expiration: Option<Time>,
    start_to_close: Duration,
    has_heartbeat_timeout: bool,
    /// True if the server hears nothing more of it, and waits for its timeout.
    is_dead: bool,
}

impl StruckAttempt {
    /// True if another attempt follows when this one times out at `at`.
    fn may_time_out(&self, at: Time, kind: TimeoutType) -> bool {
        let failure = timeout_failure("", kind);
        self.retry.next(at, self.attempt, self.expiration, &failure).is_ok()
    }
}

fn duration(given: Option<prost_types::Duration>) -> Duration {
    given.and_then(|given| Duration::try_from(given).ok()).unwrap_or_default()
}

impl FaultInjector {
    fn attempt(&self, token: &Bytes) -> Option<StruckAttempt> {
        self.attempts.lock().ok()?.get(token).cloned()
    }

    fn set_attempt(&self, token: &Bytes, attempt: Option<StruckAttempt>) {
        let Ok(mut attempts) = self.attempts.lock() else { return };
        let Some(attempt) = attempt else {
            attempts.remove(token);
            return;
        };
        if attempts.len() >= ATTEMPTS_MAX {
            attempts.clear();
        }
        attempts.insert(token.clone(), attempt);
    }

    /// Decides what an attempt will meet.
    pub(super) fn begin_attempt(
        &self,
        frontend: &Frontend,
        task: &api::PollActivityTaskQueueResponse,
    ) {
        let Ok(token) = TaskToken::from_bytes(&task.task_token) else { return };
        let Some(key) = key_of(frontend, &token) else { return };
        let heartbeat = duration(task.heartbeat_timeout);
        let attempt = ActivityAttempt {
            run_id: &token.run_id.to_string(),
            activity_id: &task.activity_id,
            activity_type: task.activity_type.as_ref().map_or("", |kind| kind.name.as_str()),
            attempt: task.attempt,
            has_heartbeat_timeout: !heartbeat.is_zero(),
        };
        let Some(fault) = self.courses().attempt(&key, &attempt) else { return };
        let policy = task.retry_policy.clone().unwrap_or_default();
        let Ok(retry) = RetryPolicy::from_proto(&policy) else { return };
        let all = duration(task.schedule_to_close_timeout);
        let scheduled = task.scheduled_time.as_ref().map(Time::from_proto);
        let attempt = StruckAttempt {
            fault,
            key,
            retry,
            attempt: task.attempt,
            expiration: scheduled.filter(|_| !all.is_zero()).map(|at| at + all),
            start_to_close: duration(task.start_to_close_timeout),
            has_heartbeat_timeout: !heartbeat.is_zero(),
            is_dead: false,
        };
        self.set_attempt(&task.task_token, Some(attempt));
    }

    /// Ends an attempt as its timeout would, so that the next one follows. The failure names the fault.
    async fn time_out_attempt(
        &self,
        call: &InterceptedCall<'_>,
        token: &Bytes,
        (attempt, kind): (&StruckAttempt, TimeoutType),
        what: &str,
    ) -> Result<(), Status> {
        let timing_out = async {
            let read = TaskToken::from_bytes(token)?;
            let namespace = call.frontend.token_namespace("", read.namespace)?;
            let failed = api::RespondActivityTaskFailedRequest {
                task_token: token.clone(),
                failure: Some(timeout_failure(format!("{}: {what}", named(attempt.fault)), kind)),
                identity: IDENTITY.into(),
                ..Default::default()
            };
            call.frontend.send_request(&call.context(), &namespace, &read.workflow_id, failed).await
        };
        timing_out.await.map_err(|error| errors::status(&error))?;
        self.set_attempt(token, None);
        // The history has only the failure of the latest attempt.
        self.strike_silently(&attempt.key, attempt.fault);
        Ok(())
    }

    /// Lets the worker of an attempt die. If the activity has a heartbeat timeout, the server notices at once. If not,
    /// nobody does before its start-to-close timeout. `None` if the activity would have no other attempt.
    async fn die(
        &self,
        call: &InterceptedCall<'_>,
        token: &Bytes,
        attempt: StruckAttempt,
    ) -> Option<Status> {
        let fault = attempt.fault;
        if attempt.has_heartbeat_timeout {
            let kind = TimeoutType::Heartbeat;
            if !attempt.may_time_out(now(), kind) {
                return None;
            }
            let what = "the worker died, and its heartbeats ended";
            let noticed = self.time_out_attempt(call, token, (&attempt, kind), what).await;
            return Some(
                noticed.err().unwrap_or_else(|| gone(fault, "this worker counts as dead")),
            );
        }
        if !attempt.may_time_out(now() + attempt.start_to_close, TimeoutType::StartToClose) {
            return None;
        }
        self.strike_silently(&attempt.key, fault);
        self.set_attempt(token, Some(StruckAttempt { is_dead: true, ..attempt }));
        call_tracking::record_lost(token);
        Some(gone(fault, "this worker counts as dead"))
    }

    pub(super) async fn poll_activity(
        &self,
        call: &InterceptedCall<'_>,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let answer = call.pass(request).await?;
        if let Ok(task) = api::PollActivityTaskQueueResponse::decode(answer.clone()) {
            self.begin_attempt(call.frontend, &task);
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
        let Some(attempt) = self.attempt(&token) else { return call.pass(request).await };
        if attempt.is_dead {
            return Err(gone(attempt.fault, "this worker counts as dead"));
        }
        match attempt.fault {
            InjectedFault::DeadWorker => {
                // The next attempt gets the details of the last heartbeat.
                let answer = call.pass(request).await?;
                self.die(call, &token, attempt).await.map_or(Ok(answer), Err)
            }
            InjectedFault::LateHeartbeat if attempt.may_time_out(now(), TimeoutType::Heartbeat) => {
                let (fault, what) = (attempt.fault, "the heartbeat came after its timeout");
                let late = (&attempt, TimeoutType::Heartbeat);
                self.time_out_attempt(call, &token, late, what).await?;
                tokio::time::sleep(LATE).await;
                Err(gone(fault, what))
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
        let Some(attempt) = self.attempt(&token) else { return call.pass(request).await };
        let kind = TimeoutType::StartToClose;
        match attempt.fault {
            fault if attempt.is_dead => return Err(gone(fault, "this worker counts as dead")),
            InjectedFault::LostAnswer if attempt.may_time_out(now(), kind) => {
                let what = "the activity ended, and its answer was lost";
                self.time_out_attempt(call, &token, (&attempt, kind), what).await?;
                // The worker believes that the server knows.
                return Ok(Bytes::new());
            }
            InjectedFault::DeadWorker => {
                if let Some(gone) = self.die(call, &token, attempt).await {
                    return Err(gone);
                }
            }
            _ => {}
        }
        self.set_attempt(&token, None);
        call.pass(request).await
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
        match self.attempt(&token) {
            Some(attempt) if attempt.is_dead => {
                return Err(gone(attempt.fault, "this worker counts as dead"));
            }
            Some(_) => self.set_attempt(&token, None),
            None => {}
        }
        call.pass(request).await
    }
}

#[cfg(test)]
mod tests {
    use everspan_proto::common::RetryPolicy as ProtoPolicy;

    use super::*;

    #[test]
    fn the_last_attempt_meets_no_fault() {
        let started = Time::from_millis(1_700_000_000_000);
        let policy = ProtoPolicy { maximum_attempts: 3, ..ProtoPolicy::default() };
        let attempt = |attempt, all: u64| StruckAttempt {
            fault: InjectedFault::LostAnswer,
            key: WorkflowKey { namespace: "n".into(), workflow_id: "w".into() },
            retry: RetryPolicy::from_proto(&policy).unwrap(),
            attempt,
            expiration: (all > 0).then(|| started + Duration::from_secs(all)),
            start_to_close: Duration::from_secs(10),
            has_heartbeat_timeout: false,
            is_dead: false,
        };
        let may = |given: StruckAttempt| given.may_time_out(started, TimeoutType::StartToClose);
        assert!(may(attempt(1, 0)) && may(attempt(2, 0)) && !may(attempt(3, 0)));
        // The second attempt comes after a second.
        assert!(may(attempt(1, 2)) && !may(attempt(2, 1)));
    }
}
