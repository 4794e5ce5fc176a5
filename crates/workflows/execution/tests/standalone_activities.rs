//! Standalone activities: their lifecycle, and that their rows restore them.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::common;

use everspan_execution::{
    ActivityRef, next_deadline,
    standalone::{SCHEDULED_EVENT_ID, activity},
    state::ControlQueue,
};
use everspan_proto::{
    activity::{
        ActivityExecutionInfo, ActivityExecutionOutcome, ActivityOptions,
        activity_execution_outcome::Value,
    },
    common::{ActivityType, Payloads, RetryPolicy},
    enums::{ActivityExecutionStatus as Status, PendingActivityState as Standing, TimeoutType},
    failure::{ApplicationFailureInfo, Failure, failure::FailureInfo},
    taskqueue::TaskQueue,
    workflowservice as api,
};
use everspan_types::{Limits, NamespaceId, Poller, Result, RunId, Sdk, TaskRef, TaskToken};
use prost_types::FieldMask;

use common::{
    NOW, ctx,
    test_run::{SECOND, TestRun, seconds},
};

fn start(request: api::StartActivityExecutionRequest) -> TestRun {
    let limits = Limits::default();
    let mut request = api::StartActivityExecutionRequest {
        namespace: "default".into(),
        activity_id: "a".into(),
        activity_type: Some(ActivityType { name: "work".into() }),
        task_queue: Some(TaskQueue { name: "q".into(), ..TaskQueue::default() }),
        start_to_close_timeout: seconds(10),
        request_id: "start".into(),
        ..request
    };
    activity::prepare(&mut request, &limits).unwrap();
    let ids = (NamespaceId(uuid::Uuid::nil()), RunId(uuid::Uuid::from_u128(1)));
    let begun = activity::start(ctx(NOW, &limits), ids.0, ids.1, &request);
    TestRun::of(limits, begun)
}

impl TestRun {
    /// Hands the activity to a worker.
    fn start_attempt(&mut self) -> TaskToken {
        assert!(self.is_offered(), "nobody is to have it");
        let stamp = self.state.the_activity().unwrap().stamp;
        let poller = Poller { identity: "worker".into(), ..Poller::default() };
        let taken = self.change(|tx| tx.start_activity(SCHEDULED_EVENT_ID, stamp, &poller));
        let stamp = taken.unwrap().activity.started.unwrap().stamp;
        let info = &self.state.info;
        TaskToken {
            namespace: info.namespace,
            workflow_id: info.workflow_id.clone(),
            run_id: info.run_id,
            task: TaskRef::Activity { scheduled_event_id: SCHEDULED_EVENT_ID, stamp },
            attempt: self.state.the_activity().unwrap().attempt,
            started_event_id: 0,
        }
    }

    fn fail(&mut self, token: &TaskToken, non_retryable: bool) -> Result<()> {
        self.fail_with(token, ApplicationFailureInfo { non_retryable, ..Default::default() })
    }

    fn fail_with(&mut self, token: &TaskToken, info: ApplicationFailureInfo) -> Result<()> {
        let failure = Failure {
            message: "no".into(),
            failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
            ..Failure::default()
        };
        self.change(|tx| {
            tx.fail_activity(ActivityRef::Token(token), Some(failure), None, "worker", None)
        })
    }

    fn activity_info(&self) -> ActivityExecutionInfo {
        let request = api::DescribeActivityExecutionRequest::default();
        activity::describe(&self.state, &self.events, self.now, &request).info.unwrap()
    }

    fn activity_outcome(&self) -> Option<ActivityExecutionOutcome> {
        activity::outcome(&self.state, self.events.last().unwrap())
    }

    fn activity_timeout(&self) -> Option<TimeoutType> {
        match self.activity_outcome()?.value? {
            Value::Failure(Failure {
                failure_info: Some(FailureInfo::TimeoutFailureInfo(info)),
                ..
            }) => Some(info.timeout_type()),
            _ => None,
        }
    }
}

fn pause() -> api::PauseActivityExecutionRequest {
    api::PauseActivityExecutionRequest { request_id: "pause".into(), ..Default::default() }
}

fn unpause() -> api::UnpauseActivityExecutionRequest {
    api::UnpauseActivityExecutionRequest { request_id: "unpause".into(), ..Default::default() }
}

#[test]
fn activity_token_keeps_original_attempt_number_after_reset() {
    let mut run = start(api::StartActivityExecutionRequest::default());
    let queue = ControlQueue { name: "control".into(), attempt: 2, stamp: 7 };
    run.state.control_queues.insert(SCHEDULED_EVENT_ID, queue);
    let number = |stamp| run.state.activity_token(SCHEDULED_EVENT_ID, 1, stamp).attempt;
    assert_eq!((number(7), number(8)), (2, 1));
}

#[test]
fn completion_closes_standalone_activity_with_its_result() {
    let mut run = start(api::StartActivityExecutionRequest::default());
    let token = run.start_attempt();
    let result = Some(Payloads::default());
    run.change(|tx| {
        tx.complete_activity(ActivityRef::Token(&token), result.clone(), "worker", None)
    })
    .unwrap();
    assert_eq!(run.activity_info().status(), Status::Completed);
    assert_eq!(run.activity_outcome().unwrap().value, result.map(Value::Result));
    assert_eq!(run.events.len(), 3, "scheduled, started, completed");
    assert!(run.fail(&token, false).is_err(), "it is over");
    assert_eq!(next_deadline(&run.state), None);
}

#[test]
fn activity_retries_back_off_exponentially() {
    let mut run = start(api::StartActivityExecutionRequest::default());
    for wait in [1, 2, 4] {
        let token = run.start_attempt();
        run.fail(&token, false).unwrap();
        assert!(!run.is_offered());
        assert_eq!(run.activity_info().current_retry_interval, seconds(wait));
        run.pass(SECOND * u32::try_from(wait).unwrap());
    }
    let token = run.start_attempt();
    run.fail(&token, true).unwrap();
    assert_eq!(run.activity_info().status(), Status::Failed);
}

#[test]
fn pause_does_not_extend_schedule_to_close_timeout() {
    let mut run = start(api::StartActivityExecutionRequest {
        schedule_to_close_timeout: seconds(60),
        ..Default::default()
    });
    run.change(|tx| tx.pause_the_activity(&pause())).unwrap();
    assert_eq!(run.activity_info().status(), Status::Paused);
    assert!(!run.is_offered());
    run.pass(SECOND * 30);
    run.change(|tx| tx.unpause_the_activity(&unpause())).unwrap();
    assert!(run.is_offered());
    run.change(|tx| tx.pause_the_activity(&pause())).unwrap();
    assert!(run.is_offered(), "that request was done before");
    run.pass(SECOND * 30);
    assert_eq!(run.activity_timeout(), Some(TimeoutType::ScheduleToClose));
}

#[test]
fn paused_activity_attempt_keeps_running_and_can_time_out() {
    let mut run = start(api::StartActivityExecutionRequest::default());
    run.start_attempt();
    run.change(|tx| tx.pause_the_activity(&pause())).unwrap();
    assert_eq!(run.activity_info().run_state(), Standing::PauseRequested);
    run.pass(SECOND * 11);
    assert_eq!(run.activity_info().run_state(), Standing::Paused, "the worker took too long");
    assert!(!run.is_offered());
    run.change(|tx| tx.unpause_the_activity(&unpause())).unwrap();
    run.pass(SECOND);
    assert_eq!(run.start_attempt().attempt, 2);
}

#[test]
fn activity_is_not_offered_before_start_delay_ends() {
    let mut run = start(api::StartActivityExecutionRequest {
        start_delay: seconds(20),
        schedule_to_start_timeout: seconds(5),
        ..Default::default()
    });
    run.pass(SECOND * 10);
    run.change(|tx| tx.pause_the_activity(&pause())).unwrap();
    run.change(|tx| tx.unpause_the_activity(&unpause())).unwrap();
    assert!(!run.is_offered());
    run.pass(SECOND * 9);
    assert!(!run.is_offered());
    run.pass(SECOND);
    assert!(run.is_offered());
    run.pass(SECOND * 5);
    assert_eq!(run.activity_timeout(), Some(TimeoutType::ScheduleToStart));
}

#[test]
fn activity_reset_applies_after_running_attempt_fails() {
    let reset = |id: &str| api::ResetActivityExecutionRequest {
        request_id: id.into(),
        ..Default::default()
    };
    let mut run = start(api::StartActivityExecutionRequest::default());
    let token = run.start_attempt();
    run.fail(&token, false).unwrap();
    run.pass(SECOND);
    let second = run.start_attempt();
    assert_eq!(second.attempt, 2);
    run.change(|tx| tx.reset_the_activity(&reset("one"), None)).unwrap();
    run.change(|tx| tx.reset_the_activity(&reset("one"), None)).unwrap();
    assert!(run.change(|tx| tx.reset_the_activity(&reset("two"), None)).is_err());
    let reported = run
        .change(|tx| tx.heartbeat_activity(ActivityRef::Token(&second), None, "worker"))
        .unwrap();
    assert!(reported.reset);
    run.fail(&second, true).unwrap();
    let token = run.start_attempt();
    assert_eq!(token.attempt, 1, "at once, whatever the failure says");
    run.fail(&token, true).unwrap();
    assert_eq!(run.activity_info().status(), Status::Failed, "there is one reset a request");
}

#[test]
fn unstarted_activity_is_canceled_immediately() {
    let cancel = |id: &str| api::RequestCancelActivityExecutionRequest {
        request_id: id.into(),
        reason: "why".into(),
        ..Default::default()
    };
    let mut run = start(api::StartActivityExecutionRequest::default());
    run.change(|tx| tx.request_cancel_activity(&cancel("one"))).unwrap();
    assert!(!run.is_offered());
    assert_eq!(run.activity_info().status(), Status::Canceled);
    assert_eq!(run.activity_info().canceled_reason, "why");
    let events = run.events.len();
    run.change(|tx| tx.request_cancel_activity(&cancel("one"))).unwrap();
    assert_eq!(run.events.len(), events);
    assert!(run.change(|tx| tx.request_cancel_activity(&cancel("two"))).is_err());
}

#[test]
fn cancel_request_clears_activity_pause() {
    let cancel = api::RequestCancelActivityExecutionRequest::default();
    let mut run = start(api::StartActivityExecutionRequest::default());
    let token = run.start_attempt();
    run.change(|tx| tx.pause_the_activity(&pause())).unwrap();
    run.change(|tx| tx.request_cancel_activity(&cancel)).unwrap();
    assert!(run.change(|tx| tx.unpause_the_activity(&unpause())).is_err());
    let reported =
        run.change(|tx| tx.heartbeat_activity(ActivityRef::Token(&token), None, "worker")).unwrap();
    assert!(reported.cancel_requested && !reported.paused);
    assert_eq!(run.activity_info().run_state(), Standing::CancelRequested);
}

#[test]
fn retry_policy_update_keeps_delay_requested_by_worker() {
    let mut run = start(api::StartActivityExecutionRequest::default());
    let update = |interval| api::UpdateActivityExecutionOptionsRequest {
        activity_options: Some(ActivityOptions {
            retry_policy: Some(RetryPolicy {
                initial_interval: seconds(interval),
                ..RetryPolicy::default()
            }),
            ..ActivityOptions::default()
        }),
        update_mask: Some(FieldMask { paths: vec!["retry_policy.initial_interval".into()] }),
        ..Default::default()
    };
    let token = run.start_attempt();
    // As long as the delay of the policy.
    let info = ApplicationFailureInfo { next_retry_delay: seconds(1), ..Default::default() };
    run.fail_with(&token, info).unwrap();
    run.change(|tx| tx.update_the_activity(&update(10), None)).unwrap();
    assert_eq!(run.activity_info().current_retry_interval, seconds(1));
    run.pass(SECOND);
    let token = run.start_attempt();
    run.fail(&token, false).unwrap();
    assert_eq!(run.activity_info().current_retry_interval, seconds(20));
    run.change(|tx| tx.update_the_activity(&update(20), None)).unwrap();
    assert_eq!(run.activity_info().current_retry_interval, seconds(40));
}

#[test]
fn activity_description_shows_sdk_of_last_worker() {
    let mut run = start(api::StartActivityExecutionRequest::default());
    let stamp = run.state.the_activity().unwrap().stamp;
    let sdk = Sdk { name: "temporal-go".into(), version: "1.39.0".into() };
    let poller = Poller { sdk, ..Poller::default() };
    run.change(|tx| tx.start_activity(SCHEDULED_EVENT_ID, stamp, &poller)).unwrap();
    let described = run.activity_info();
    assert_eq!((&*described.sdk_name, &*described.sdk_version), ("temporal-go", "1.39.0"));
}

#[test]
fn activity_with_cancel_request_times_out_without_retry() {
    let cancel = api::RequestCancelActivityExecutionRequest::default();
    let mut run = start(api::StartActivityExecutionRequest::default());
    run.start_attempt();
    run.change(|tx| tx.request_cancel_activity(&cancel)).unwrap();
    assert_eq!(run.activity_info().run_state(), Standing::CancelRequested);
    run.pass(SECOND * 10);
    assert_eq!(
        run.activity_timeout(),
        Some(TimeoutType::StartToClose),
        "there is no other attempt"
    );
}
