//! Changing an activity's options has the same effect as setting them at the start: everything that depends
//! on a duration follows it.

#![allow(clippy::unwrap_used, missing_docs)]

use std::time::Duration;

use everspan_execution::{
    ActivityRef, ResetOptions, Selector, UnpauseOptions, convert::proto_duration, next_deadline,
    state::pause::Pause,
};
use everspan_proto::{
    activity::ActivityOptions,
    command::{Command, ScheduleActivityTaskCommandAttributes, command::Attributes as Commands},
    common::{ActivityType, RetryPolicy},
    enums::CommandType,
    failure::Failure,
    history::{HistoryEvent, history_event::Attributes},
    taskqueue::TaskQueue,
    workflowservice as api,
};
use everspan_types::{Poller, Time};
use proptest::prelude::*;

use crate::common::test_run::TestRun;

/// All durations of an activity in seconds; zero means none.
#[derive(Clone, Copy, Debug)]
struct Durations {
    whole: u64,
    queue: u64,
    attempt: u64,
    heartbeat: u64,
    first_wait: u64,
    longest_wait: u64,
}

/// Longer than anything that happens before the options change.
const LONG: Durations = Durations {
    whole: 50_000,
    queue: 40_000,
    attempt: 30_000,
    heartbeat: 20_000,
    first_wait: 5_000,
    longest_wait: 9_000,
};

impl Durations {
    /// Converts to the API's form. Add new fields of the API here.
    fn options(self) -> (ActivityOptions, Vec<String>) {
        let seconds = |n| Some(proto_duration(Duration::from_secs(n)));
        let options = ActivityOptions {
            task_queue: None,
            schedule_to_close_timeout: seconds(self.whole),
            schedule_to_start_timeout: seconds(self.queue),
            start_to_close_timeout: seconds(self.attempt),
            heartbeat_timeout: seconds(self.heartbeat),
            retry_policy: Some(RetryPolicy {
                initial_interval: seconds(self.first_wait),
                backoff_coefficient: 2.0,
                maximum_interval: seconds(self.longest_wait),
                maximum_attempts: 0,
                non_retryable_error_types: Vec::new(),
            }),
            priority: None,
            // Only for standalone activities.
            start_delay: None,
        };
        let paths = [
            "schedule_to_close_timeout",
            "schedule_to_start_timeout",
            "start_to_close_timeout",
            "heartbeat_timeout",
            "retry_policy.initial_interval",
            "retry_policy.maximum_interval",
        ];
        (options, paths.map(str::to_owned).into())
    }
}

fn durations() -> impl Strategy<Value = Durations> {
    let some = || prop_oneof![1 => Just(0), 4 => 2..300_u64];
    (some(), some(), 2..200_u64, some(), 2..60_u64, 0..600_u64).prop_map(
        |(whole, queue, attempt, heartbeat, first_wait, more)| Durations {
            // A failure within the first second is retried.
            whole: if whole == 0 { 0 } else { first_wait + whole },
            queue,
            attempt,
            heartbeat,
            first_wait,
            longest_wait: first_wait + more,
        },
    )
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Start,
    Fail,
    Heartbeat,
    Wait(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        2 => Just(Step::Start),
        2 => Just(Step::Fail),
        1 => Just(Step::Heartbeat),
        3 => (1..100_u64).prop_map(Step::Wait),
    ]
}

impl TestRun {
    /// A run with one activity.
    fn with_activity(durations: Durations) -> Self {
        let mut run = Self::new(api::StartWorkflowExecutionRequest::default());
        let (options, _) = durations.options();
        let attributes = ScheduleActivityTaskCommandAttributes {
            activity_id: "a".into(),
            activity_type: Some(ActivityType { name: "A".into() }),
            task_queue: Some(TaskQueue { name: "q".into(), ..TaskQueue::default() }),
            schedule_to_close_timeout: options.schedule_to_close_timeout,
            schedule_to_start_timeout: options.schedule_to_start_timeout,
            start_to_close_timeout: options.start_to_close_timeout,
            heartbeat_timeout: options.heartbeat_timeout,
            retry_policy: options.retry_policy,
            ..Default::default()
        };
        let command = Command {
            command_type: CommandType::ScheduleActivityTask as i32,
            attributes: Some(Commands::ScheduleActivityTaskCommandAttributes(attributes)),
            ..Default::default()
        };
        run.decide(vec![command]).reply.unwrap();
        run
    }

    /// The type and the retry state of the event that closed the activity.
    fn activity_end(&self) -> Option<(i32, i32)> {
        self.events.iter().find_map(close_outcome)
    }

    fn set_durations(&mut self, durations: Durations) {
        let (options, paths) = durations.options();
        let request = api::UpdateActivityOptionsRequest {
            activity_options: Some(options),
            update_mask: Some(prost_types::FieldMask { paths }),
            ..Default::default()
        };
        self.change(|t| t.update_activity_options(Selector::Id("a"), &request, &[])).unwrap();
    }

    fn step(&mut self, step: Step) {
        let activity = self.state.activities.values().next();
        let offered = activity.filter(|a| a.is_offered()).map(|a| (a.scheduled_event_id, a.stamp));
        let name = ActivityRef::Id("a");
        match (step, offered) {
            (Step::Start, Some((id, stamp))) => {
                self.change(|t| t.start_activity(id, stamp, &Poller::default())).map(drop).unwrap();
            }
            (Step::Start, None) => {}
            // Both runs refuse it if no worker has the activity.
            (Step::Fail, _) => {
                let failure = Some(Failure::default());
                let _ = self.change(|t| t.fail_activity(name, failure, None, "w", None));
            }
            (Step::Heartbeat, _) => {
                let _ = self.change(|t| t.heartbeat_activity(name, None, "w"));
            }
            (Step::Wait(n), _) => self.pass(Duration::from_secs(n)),
        }
    }

    /// The activity's state after time and workers acted on it, and its next deadline.
    fn observed_state(&self) -> (Option<(i32, bool)>, Option<Time>, Option<(i32, i32)>) {
        let activity = self.state.activities.values().next();
        let activity = activity.map(|a| (a.attempt, a.started.is_some()));
        (activity, next_deadline(&self.state), self.activity_end())
    }
}

/// The type and the retry state of a closing event.
fn close_outcome(event: &HistoryEvent) -> Option<(i32, i32)> {
    let state = match event.attributes.as_ref()? {
        Attributes::ActivityTaskFailedEventAttributes(a) => a.retry_state,
        Attributes::ActivityTaskTimedOutEventAttributes(a) => a.retry_state,
        _ => return None,
    };
    Some((event.event_type, state))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn updated_activity_options_behave_like_initial_options(
        requested in durations(),
        // Before the change there was nothing, a start, or a failed attempt.
        before in 0..3_usize,
        steps in prop::collection::vec(step(), 1..30),
    ) {
        let (mut changed, mut first) = (TestRun::with_activity(LONG), TestRun::with_activity(requested));
        for step in [Step::Start, Step::Fail].into_iter().take(before).chain([Step::Wait(1)]) {
            changed.step(step);
            first.step(step);
        }
        changed.set_durations(requested);
        prop_assert_eq!(changed.observed_state(), first.observed_state());
        for step in steps {
            changed.step(step);
            first.step(step);
            prop_assert_eq!(changed.observed_state(), first.observed_state(), "after {:?}", step);
        }
    }

    /// A pause does not reduce the activity's time either.
    #[test]
    fn unchanged_options_and_pauses_do_not_shorten_activity_deadlines(
        durations in durations(),
        has_started in any::<bool>(),
        requested in 0..3_u8,
    ) {
        let mut run = TestRun::with_activity(durations);
        if has_started {
            run.step(Step::Start);
            run.step(Step::Fail);
        }
        run.pass(Duration::from_secs(1));
        let (before, left) = (run.observed_state(), next_deadline(&run.state).map(|at| at.since(run.now)));
        let pause = Pause { time: run.now, request_id: "p".into(), ..Pause::default() };
        match requested {
            0 => run.set_durations(durations),
            1 => {
                run.change(|t| t.pause(&Default::default())).unwrap();
                run.change(|t| t.unpause(&Default::default())).unwrap();
            }
            // By the API, an unpause starts the next attempt at once.
            _ if has_started => return Ok(()),
            _ => {
                run.change(|t| t.pause_activities(Selector::All, &pause)).unwrap();
                run.pass(Duration::from_secs(100_000));
                run.change(|t| t.unpause_activities(Selector::All, UnpauseOptions::default())).unwrap();
                let now = next_deadline(&run.state).map(|at| at.since(run.now));
                // The time in the queue starts again.
                prop_assert!(now >= left, "{now:?}, before {left:?}");
                return Ok(());
            }
        }
        prop_assert_eq!(run.observed_state(), before);
    }
}

#[test]
fn activity_reset_restarts_schedule_to_close_timeout() {
    let mut run =
        TestRun::with_activity(Durations { whole: 100, queue: 0, first_wait: 20, ..LONG });
    run.pass(Duration::from_secs(90));
    run.change(|t| t.reset_activities(Selector::All, ResetOptions::default(), &[])).unwrap();
    run.pass(Duration::from_secs(90));
    assert_eq!(run.activity_end(), None);
    run.step(Step::Start);
    run.step(Step::Fail);
    let end = run.activity_end().expect("no attempt fits into what is left");
    assert_eq!(end.1, everspan_proto::enums::RetryState::Timeout as i32);
}

#[test]
fn longer_schedule_to_close_extends_schedule_to_start_but_not_start_to_close() {
    let mut run =
        TestRun::with_activity(Durations { whole: 10, queue: 0, attempt: 0, heartbeat: 0, ..LONG });
    let change = |run: &mut TestRun, whole| {
        let options = ActivityOptions {
            schedule_to_close_timeout: Some(proto_duration(Duration::from_secs(whole))),
            ..Default::default()
        };
        let paths = vec!["scheduleToCloseTimeout".into()];
        let request = api::UpdateActivityOptionsRequest {
            activity_options: Some(options),
            update_mask: Some(prost_types::FieldMask { paths }),
            ..Default::default()
        };
        let reported =
            run.change(|t| t.update_activity_options(Selector::All, &request, &[])).unwrap();
        let seconds = |d: Option<prost_types::Duration>| d.unwrap_or_default().seconds;
        [seconds(reported.start_to_close_timeout), seconds(reported.schedule_to_start_timeout)]
    };
    assert_eq!(change(&mut run, 1_000), [10, 1_000]);
    run.pass(Duration::from_secs(999));
    assert_eq!(run.activity_end(), None);
    // Without a schedule-to-close timeout, only those of an attempt are left.
    assert_eq!(change(&mut run, 0), [10, 1_000]);
}

#[test]
fn restoring_activity_options_fails_on_closed_run() {
    let mut run = TestRun::with_activity(LONG);
    run.change(|t| t.terminate(&api::TerminateWorkflowExecutionRequest::default())).unwrap();
    let request =
        api::UpdateActivityOptionsRequest { restore_original: true, ..Default::default() };
    let refusal =
        run.change(|t| t.update_activity_options(Selector::All, &request, &[])).unwrap_err();
    assert!(refusal.to_string().contains("already completed"), "{refusal}");
}
