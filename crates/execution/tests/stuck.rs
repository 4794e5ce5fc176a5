//! Why runs are stuck by themselves, and when they no longer are.

#![allow(clippy::unwrap_used, missing_docs)]

use crate::common;

use std::time::Duration;

use common::{NOW, begin, ctx, token};
use everspan_execution::{
    ActivityRef, FailingPart, Selector, State, StuckReason, Turn,
    state::{failing, pause::Pause},
    stuck_reasons,
};
use everspan_proto::{
    command::{Command, ScheduleActivityTaskCommandAttributes, command::Attributes},
    common::{ActivityType, RetryPolicy, WorkflowType},
    enums::{CommandType, WorkflowTaskFailedCause},
    failure::Failure,
    taskqueue::TaskQueue,
    workflowservice as api,
};
use everspan_types::{Limits, Poller, Result, Time};

struct Work {
    state: State,
    now: Time,
}

impl Work {
    fn begin() -> Self {
        let request = api::StartWorkflowExecutionRequest {
            workflow_type: Some(WorkflowType { name: "W".into() }),
            ..Default::default()
        };
        Self { state: begin(&Limits::default(), request).0, now: NOW }
    }

    fn change<T>(&mut self, decide: impl FnOnce(&mut Turn<'_>) -> Result<T>) -> T {
        let limits = Limits::default();
        let mut turn = Turn::new(&mut self.state, ctx(self.now, &limits));
        let value = decide(&mut turn).unwrap();
        let _ = turn.finish();
        let _ = self.state.take_changed_rows();
        value
    }

    fn take_workflow_task(&mut self) {
        let stamp = self.state.info.workflow_task.as_ref().unwrap().stamp;
        self.change(|t| t.start_workflow_task(stamp, &Poller::default()));
    }

    fn fail_workflow_task(&mut self) {
        self.take_workflow_task();
        let request = api::RespondWorkflowTaskFailedRequest {
            cause: WorkflowTaskFailedCause::NonDeterministicError as i32,
            ..Default::default()
        };
        let token = token(&self.state);
        self.change(|t| t.respond_workflow_task_failed(&token, &request));
    }

    fn schedule(&mut self, activities: &[&str]) {
        self.take_workflow_task();
        let command = |id: &&str| Command {
            command_type: CommandType::ScheduleActivityTask as i32,
            attributes: Some(Attributes::ScheduleActivityTaskCommandAttributes(
                ScheduleActivityTaskCommandAttributes {
                    activity_id: (*id).to_owned(),
                    activity_type: Some(ActivityType { name: "pay".into() }),
                    task_queue: Some(TaskQueue { name: "q".into(), ..Default::default() }),
                    start_to_close_timeout: Some(prost_types::Duration { seconds: 9, nanos: 0 }),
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
        let activity = self.state.activities.named(id).unwrap();
        let (event, stamp) = (activity.scheduled_event_id, activity.stamp);
        self.change(|t| t.start_activity(event, stamp, &Poller::default()));
    }

    /// A worker fails the activity, and its next attempt comes.
    fn fail(&mut self, id: &str, message: &str) {
        self.take(id);
        let failure = Failure { message: message.into(), ..Failure::default() };
        self.change(|t| t.fail_activity(ActivityRef::Id(id), Some(failure), None, "", None));
        self.now = self.now + Duration::from_secs(200);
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
fn an_activity_that_fails_again_is_a_reason_until_it_succeeds() {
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
    };
    assert_eq!((stuck_reasons(&work.state), work.is_reported()), (vec![reason.clone()], true));
    work.take("a");
    assert_eq!(stuck_reasons(&work.state), [reason], "one more attempt is no success yet");
    work.change(|t| t.complete_activity(ActivityRef::Id("a"), None, "", None));
    assert_eq!((stuck_reasons(&work.state), work.is_reported()), (Vec::new(), false));

    // Who pauses an activity, or ends its run, knows of it.
    work.fail("b", "no");
    work.fail("b", &"é".repeat(999));
    assert_eq!(stuck_reasons(&work.state)[0].detail, "é".repeat(200));
    let mut ended = Work { state: work.state.clone(), now: work.now };
    ended.change(|t| t.terminate(&api::TerminateWorkflowExecutionRequest::default()));
    let pause = Pause { request_id: "pause".into(), ..Pause::default() };
    work.change(|t| t.pause_activities(Selector::All, &pause));
    for work in [work, ended] {
        assert_eq!((stuck_reasons(&work.state), work.is_reported()), (Vec::new(), false));
    }
}

#[test]
fn workflow_code_that_keeps_failing_is_a_reason() {
    let mut work = Work::begin();
    for _ in 0..5 {
        assert!(stuck_reasons(&work.state).is_empty());
        work.fail_workflow_task();
    }
    let reason = StuckReason {
        part: FailingPart::WorkflowCode,
        name: "W".into(),
        detail: "NonDeterministicError".into(),
        since: NOW,
    };
    assert_eq!(stuck_reasons(&work.state), [reason]);
    work.schedule(&[]);
    assert!(stuck_reasons(&work.state).is_empty());
}

#[test]
fn failures_count_from_the_last_completed_task_whatever_comes_between() {
    let mut work = Work::begin();
    let signal = api::SignalWorkflowExecutionRequest::default();
    for _ in 0..2 {
        for _ in 0..5 {
            assert!(stuck_reasons(&work.state).is_empty());
            work.fail_workflow_task();
            work.change(|t| t.signal((&signal).into()));
        }
        assert_eq!(stuck_reasons(&work.state).len(), 1);
        work.schedule(&[]);
        assert!(work.state.signal_requests.is_empty());
        work.change(|t| t.signal((&signal).into()));
    }
}
