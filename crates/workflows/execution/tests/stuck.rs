//! Why runs are stuck by themselves, and when they no longer are.

#![allow(clippy::unwrap_used, missing_docs)]

use crate::common;

use std::time::Duration;

use common::{NOW, begin, ctx, token};
use everspan_execution::{
    ActivityRef, FailingPart, Selector, State, StuckReason, Transaction,
    state::{failing, pause::Pause, problems},
    stuck_reasons,
};
use everspan_proto::{
    command::{Command, ScheduleActivityTaskCommandAttributes, command::Attributes},
    common::{ActivityType, RetryPolicy, WorkflowType},
    enums::{ApplicationErrorCategory, CommandType, WorkflowTaskFailedCause},
    failure::{ApplicationFailureInfo, Failure, failure::FailureInfo},
    taskqueue::TaskQueue,
    workflowservice as api,
};
use everspan_types::{Limits, Poller, Result, Time};

struct Work {
    state: State,
    now: Time,
    /// Of the attempts of new activities, in seconds.
    timeout: i64,
}

impl Work {
    fn begin() -> Self {
        let request = api::StartWorkflowExecutionRequest {
            workflow_type: Some(WorkflowType { name: "W".into() }),
            ..Default::default()
        };
        Self { state: begin(&Limits::default(), request).0, now: NOW, timeout: 9 }
    }

    fn change<T>(&mut self, decide: impl FnOnce(&mut Transaction<'_>) -> Result<T>) -> T {
        let limits = Limits::default();
        let mut tx = Transaction::new(&mut self.state, ctx(self.now, &limits));
        let value = decide(&mut tx).unwrap();
        let _ = tx.finish();
        let _ = self.state.take_changed_rows();
        value
    }

    fn take_workflow_task(&mut self) {
        let stamp = self.state.info.workflow_task.as_ref().unwrap().stamp;
        self.change(|t| t.start_workflow_task(stamp, &Poller::default()));
    }

    fn fail_workflow_task(&mut self, cause: WorkflowTaskFailedCause, failure: Option<Failure>) {
        self.take_workflow_task();
        let request = api::RespondWorkflowTaskFailedRequest {
            cause: cause as i32,
            failure,
            ..Default::default()
        };
        let token = token(&self.state);
        self.change(|t| t.respond_workflow_task_failed(&token, &request));
    }

    fn schedule(&mut self, activities: &[&str]) {
        self.take_workflow_task();
        let seconds = self.timeout;
        let command = |id: &&str| Command {
            command_type: CommandType::ScheduleActivityTask as i32,
            attributes: Some(Attributes::ScheduleActivityTaskCommandAttributes(
                ScheduleActivityTaskCommandAttributes {
                    activity_id: (*id).to_owned(),
                    activity_type: Some(ActivityType { name: "pay".into() }),
                    task_queue: Some(TaskQueue { name: "q".into(), ..Default::default() }),
                    start_to_close_timeout: Some(prost_types::Duration { seconds, nanos: 0 }),
                    retry_policy: Some(RetryPolicy::default()),
                    ..Default::default()
                },
            )),
            ..Default::default()
        };
        let commands = activities.iter().map(command).collect();
        let request = api::RespondWorkflowTaskCompletedRequest { commands, ..Default::default() };
        let token = token(&self.state);
        self.change(|t| t.complete_workflow_task(&token, &request));
    }

    fn take(&mut self, id: &str) {
        let activity = self.state.activities.by_activity_id(id).unwrap();
        let (event, stamp) = (activity.scheduled_event_id, activity.stamp);
        self.change(|t| t.start_activity(event, stamp, &Poller::default()));
    }

    /// A worker fails the activity, and its next attempt comes.
    fn fail(&mut self, id: &str, message: &str) {
        self.fail_with(id, Failure { message: message.into(), ..Failure::default() }, 200);
    }

    fn fail_with(&mut self, id: &str, failure: Failure, seconds: u64) {
        self.take(id);
        self.change(|t| t.fail_activity(ActivityRef::Id(id), Some(failure), None, "", None));
        self.wait(seconds);
    }

    fn wait(&mut self, seconds: u64) {
        self.now = self.now + Duration::from_secs(seconds);
        self.change(|t| {
            t.wake();
            Ok(())
        });
    }

    fn is_reported(&self) -> bool {
        self.state.info.search_attributes.indexed_fields.contains_key(failing::ATTRIBUTE)
    }
}

#[test]
fn failing_activity_is_no_longer_stuck_after_sustained_heartbeats() {
    let mut work = Work { timeout: 3_600, ..Work::begin() };
    work.schedule(&["a"]);
    work.fail("a", "warming up");
    work.fail("a", "warming up");
    work.take("a");
    for (seconds, is_stuck) in [(60, true), (300, false)] {
        work.wait(seconds);
        assert_eq!(stuck_reasons(&work.state).len(), 1, "silence is no recovery");
        work.change(|t| t.heartbeat_activity(ActivityRef::Id("a"), None, ""));
        assert_eq!(!stuck_reasons(&work.state).is_empty(), is_stuck);
    }
    work.change(|t| {
        t.fail_activity(ActivityRef::Id("a"), Some(Failure::default()), None, "", None)
    });
    assert_eq!(stuck_reasons(&work.state)[0].since, NOW);
}

#[test]
fn repeatedly_failing_activity_is_stuck_until_it_succeeds() {
    let mut work = Work::begin();
    work.schedule(&["a", "b"]);
    work.fail("a", "refused");
    assert_eq!((stuck_reasons(&work.state), work.is_reported()), (Vec::new(), false));
    work.fail("a", "refused again\nat line 7");
    let reason = StuckReason {
        part: FailingPart::Activity,
        name: "pay".into(),
        detail: "refused again".into(),
        since: NOW,
        activity_id: "a".into(),
    };
    assert_eq!((stuck_reasons(&work.state), work.is_reported()), (vec![reason.clone()], true));
    work.take("a");
    assert_eq!(stuck_reasons(&work.state), [reason], "one more attempt is no success yet");
    work.change(|t| t.complete_activity(ActivityRef::Id("a"), None, "", None));
    assert_eq!((stuck_reasons(&work.state), work.is_reported()), (Vec::new(), false));

    // Who pauses an activity, or ends its run, knows of it.
    work.fail("b", "no");
    work.fail("b", &"é".repeat(999));
    assert_eq!(stuck_reasons(&work.state)[0].detail, "é".repeat(200) + "…");
    let mut ended = Work { state: work.state.clone(), ..work };
    ended.change(|t| t.terminate(&api::TerminateWorkflowExecutionRequest::default()));
    let pause = Pause { request_id: "pause".into(), ..Pause::default() };
    work.change(|t| t.pause_activities(Selector::All, &pause));
    for work in [work, ended] {
        assert_eq!((stuck_reasons(&work.state), work.is_reported()), (Vec::new(), false));
    }
}

fn error(kind: &str, message: &str, category: ApplicationErrorCategory) -> Failure {
    let info = ApplicationFailureInfo {
        r#type: kind.into(),
        category: category as i32,
        ..Default::default()
    };
    let failure_info = Some(FailureInfo::ApplicationFailureInfo(info));
    Failure { message: message.into(), failure_info, ..Failure::default() }
}

#[test]
fn quickly_failing_activity_is_stuck_after_ten_seconds() {
    let mut work = Work::begin();
    work.schedule(&["a"]);
    work.wait(3_600);
    let first = work.now;
    for backoff in [1, 2, 4, 8] {
        assert!(stuck_reasons(&work.state).is_empty() && !work.is_reported());
        work.fail_with("a", Failure::default(), backoff);
    }
    assert_eq!(stuck_reasons(&work.state)[0].since, first);
}

#[test]
fn benign_failures_never_mark_activity_stuck_and_reset_failure_count() {
    let mut work = Work::begin();
    work.schedule(&["a"]);
    // Too large for the state, which then loses the category.
    let benign = || error("", &"x".repeat(99_999), ApplicationErrorCategory::Benign);
    for _ in 0..9 {
        work.fail_with("a", benign(), 200);
        assert!(stuck_reasons(&work.state).is_empty() && !work.is_reported());
    }
    let first = work.now;
    work.fail("a", "refused");
    assert!(stuck_reasons(&work.state).is_empty());
    work.fail("a", "refused");
    assert_eq!(stuck_reasons(&work.state)[0].since, first);
    work.fail_with("a", benign(), 200);
    assert!(stuck_reasons(&work.state).is_empty() && !work.is_reported());
    work.change(|t| t.complete_activity(ActivityRef::Id("a"), None, "", None));
    assert!(work.state.streaks.is_empty());
}

#[test]
fn stuck_reason_keeps_last_workflow_failure_across_timeouts_and_signals() {
    let mut work = Work::begin();
    let failure = error("KeyError", "'customer'", ApplicationErrorCategory::Unspecified);
    work.fail_workflow_task(WorkflowTaskFailedCause::WorkflowWorkerUnhandledFailure, Some(failure));
    let reason = StuckReason {
        part: FailingPart::WorkflowCode,
        name: "W".into(),
        detail: "KeyError: 'customer'".into(),
        since: NOW,
        activity_id: String::new(),
    };
    let signal = api::SignalWorkflowExecutionRequest::default();
    for _ in 0..7 {
        assert_eq!((stuck_reasons(&work.state), work.is_reported()), (vec![reason.clone()], true));
        work.take_workflow_task();
        work.wait(60);
        work.change(|t| t.signal((&signal).into()));
    }
    work.fail_workflow_task(WorkflowTaskFailedCause::NonDeterministicError, None);
    let detail = "NonDeterministicError".into();
    assert_eq!(stuck_reasons(&work.state), [StuckReason { detail, ..reason }]);
    work.schedule(&[]);
    assert_eq!((stuck_reasons(&work.state), work.is_reported()), (Vec::new(), false));
    assert!(work.state.signal_requests.is_empty() && work.state.streaks.is_empty());
}

#[test]
fn one_task_timeout_and_one_unhandled_command_do_not_mark_run_stuck() {
    let mut work = Work::begin();
    work.fail_workflow_task(WorkflowTaskFailedCause::UnhandledCommand, None);
    for _ in 0..2 {
        assert!(stuck_reasons(&work.state).is_empty());
        work.take_workflow_task();
        work.wait(60);
    }
    assert_eq!(stuck_reasons(&work.state)[0].detail, "its tasks time out");
}

#[test]
fn fifth_unhandled_command_failure_marks_run_stuck() {
    let mut work = Work::begin();
    let signal = api::SignalWorkflowExecutionRequest::default();
    for failures in 1..=7 {
        work.fail_workflow_task(WorkflowTaskFailedCause::UnhandledCommand, None);
        work.change(|t| t.signal((&signal).into()));
        assert_eq!(stuck_reasons(&work.state).is_empty(), failures < 5, "{failures}");
        assert_eq!(work.is_reported(), failures >= 5, "{failures}");
    }
}

#[test]
fn workflow_task_failure_count_is_reset_by_completion_but_not_by_signals() {
    let mut work = Work::begin();
    let signal = api::SignalWorkflowExecutionRequest::default();
    let has_attribute = |work: &Work| {
        work.state.info.search_attributes.indexed_fields.contains_key(problems::ATTRIBUTE)
    };
    for _ in 0..2 {
        for _ in 0..5 {
            assert!(!has_attribute(&work));
            work.fail_workflow_task(WorkflowTaskFailedCause::NonDeterministicError, None);
            work.change(|t| t.signal((&signal).into()));
        }
        assert!(has_attribute(&work));
        work.schedule(&[]);
        assert!(work.state.signal_requests.is_empty());
        work.change(|t| t.signal((&signal).into()));
    }
}
