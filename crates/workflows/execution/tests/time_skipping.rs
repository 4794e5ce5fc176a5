//! The clock of a run that skips time.

#![allow(clippy::unwrap_used, missing_docs)]

use std::time::Duration;

use everspan_execution::{
    NextRun, PendingTask, TaskChange, convert::proto_duration, describe, message::Body,
    next_deadline,
};
use everspan_proto::{
    command::{
        Command, ContinueAsNewWorkflowExecutionCommandAttributes,
        ScheduleActivityTaskCommandAttributes, StartChildWorkflowExecutionCommandAttributes,
        StartTimerCommandAttributes, command::Attributes,
    },
    common::{ActivityType, FastForwardConfig, TimeSkippingConfig, WorkflowType},
    enums::{CommandType, EventType},
    failure::Failure,
    history::{
        WorkflowExecutionTimeSkippingTransitionedEventAttributes as Transitioned,
        history_event::Attributes as Event,
    },
    taskqueue::TaskQueue,
    workflow::WorkflowExecutionOptions,
    workflowservice as api,
};
use everspan_types::{Poller, Time};

use crate::common::{
    NOW,
    test_run::{TestRun, kinds},
};

const HOUR: Duration = Duration::from_secs(3_600);

fn skipping_config() -> Option<TimeSkippingConfig> {
    let (enabled, max_session_skip_count) = (true, 100);
    Some(TimeSkippingConfig { enabled, max_session_skip_count, ..TimeSkippingConfig::default() })
}

fn fast_forward(length: Duration) -> Option<TimeSkippingConfig> {
    let given = FastForwardConfig {
        id: "f".into(),
        duration: Some(proto_duration(length)),
        ..Default::default()
    };
    skipping_config()
        .map(|config| TimeSkippingConfig { fast_forward_config: Some(given), ..config })
}

fn timer(id: &str, length: Duration) -> Attributes {
    Attributes::StartTimerCommandAttributes(StartTimerCommandAttributes {
        timer_id: id.into(),
        start_to_fire_timeout: Some(proto_duration(length)),
    })
}

fn kind(attributes: &Attributes) -> CommandType {
    match attributes {
        Attributes::StartTimerCommandAttributes(_) => CommandType::StartTimer,
        Attributes::ScheduleActivityTaskCommandAttributes(_) => CommandType::ScheduleActivityTask,
        Attributes::StartChildWorkflowExecutionCommandAttributes(_) => {
            CommandType::StartChildWorkflowExecution
        }
        _ => CommandType::ContinueAsNewWorkflowExecution,
    }
}

fn activity() -> Attributes {
    Attributes::ScheduleActivityTaskCommandAttributes(ScheduleActivityTaskCommandAttributes {
        activity_id: "a".into(),
        activity_type: Some(ActivityType { name: "A".into() }),
        task_queue: Some(TaskQueue { name: "q".into(), ..TaskQueue::default() }),
        start_to_close_timeout: Some(proto_duration(HOUR)),
        ..Default::default()
    })
}

impl TestRun {
    fn with_time_skipping(time_skipping_config: Option<TimeSkippingConfig>) -> Self {
        Self::new(api::StartWorkflowExecutionRequest { time_skipping_config, ..Default::default() })
    }

    /// A worker takes the workflow task and completes it with these commands.
    fn work(&mut self, commands: impl IntoIterator<Item = Attributes>) {
        self.start_task();
        let commands = commands.into_iter().map(|attributes| Command {
            command_type: kind(&attributes) as i32,
            attributes: Some(attributes),
            ..Command::default()
        });
        self.decide(commands.collect()).reply.unwrap();
    }

    /// Wakes the run if a deadline has passed.
    fn wake(&mut self) {
        assert_eq!(next_deadline(&self.state).filter(|at| *at > self.now), None, "it is due");
        self.apply(|t| t.wake());
    }

    fn set_skipping(&mut self, time_skipping_config: Option<TimeSkippingConfig>) {
        let options = WorkflowExecutionOptions { time_skipping_config, ..Default::default() };
        let request = api::UpdateWorkflowExecutionOptionsRequest {
            workflow_execution_options: Some(options),
            update_mask: Some(prost_types::FieldMask {
                paths: vec!["time_skipping_config".into()],
            }),
            ..Default::default()
        };
        self.change(|t| t.update_options(&request)).unwrap();
    }

    fn skipped_time(&self) -> Duration {
        self.state.time_skipping.skipped
    }

    fn last_transition_event(&self) -> Option<Transitioned> {
        match self.last.events.last()?.attributes.as_ref()? {
            Event::WorkflowExecutionTimeSkippingTransitionedEventAttributes(a) => Some(*a),
            _ => None,
        }
    }

    fn only_offer(&self) -> &PendingTask {
        match self.last.tasks.as_slice() {
            [TaskChange::Add(task)] => task,
            other => panic!("no single offer: {other:?}"),
        }
    }

    fn next_run(&self) -> &NextRun {
        self.last.next.as_ref().unwrap()
    }
}

#[test]
fn time_is_skipped_only_to_the_next_timer() {
    let mut run = TestRun::with_time_skipping(skipping_config());
    run.work([timer("a", HOUR), timer("b", HOUR * 3)]);
    let reported = run.last_transition_event().unwrap();
    assert_eq!(reported.target_time, Some((NOW + HOUR).to_proto()));
    assert_eq!(reported.wall_clock_time, Some(NOW.to_proto()));
    assert!(run.last.events.last().unwrap().worker_may_ignore);
    assert_eq!((run.skipped_time(), next_deadline(&run.state)), (HOUR, Some(NOW)));

    run.wake();
    assert_eq!(kinds(&run.last.events), [EventType::TimerFired, EventType::WorkflowTaskScheduled]);
    let fired = run.last.events[0].event_time.unwrap();
    assert_eq!(Time::from_proto(&fired), NOW + HOUR);
    assert_eq!(run.only_offer().sequence, NOW.as_nanos(), "its turn in the queue is by real time");
    let described = describe(&run.state, NOW).workflow_extended_info.unwrap();
    let info = described.time_skipping_info.unwrap();
    assert_eq!(info.current_time, Some((NOW + HOUR).to_proto()));
    assert_eq!(info.current_session_skip_count, 1);

    run.work([]);
    assert_eq!(run.skipped_time(), HOUR * 3);
}

#[test]
fn retry_backoff_is_skipped_but_running_activity_takes_real_time() {
    let mut run = TestRun::with_time_skipping(skipping_config());
    run.work([timer("a", HOUR), activity()]);
    assert_eq!(run.skipped_time(), Duration::ZERO);
    let (id, stamp) =
        run.state.activities.values().map(|a| (a.scheduled_event_id, a.stamp)).next().unwrap();
    run.change(|t| t.start_activity(id, stamp, &Poller::default())).unwrap();
    run.now = run.now + HOUR / 2;
    run.change(|t| {
        t.fail_activity(
            everspan_execution::ActivityRef::Id("a"),
            Some(Failure::default()),
            None,
            "",
            None,
        )
    })
    .unwrap();
    assert_eq!(run.skipped_time(), Duration::from_secs(1), "the backoff");
    run.wake();
    assert_eq!(run.only_offer().sequence, run.now.as_nanos());
    assert_eq!(run.skipped_time(), Duration::from_secs(1), "another worker is to get it");
}

#[test]
fn fast_forward_stops_at_its_target_time() {
    let mut run = TestRun::with_time_skipping(fast_forward(HOUR * 2));
    run.work([timer("a", HOUR), timer("b", HOUR * 3)]);
    run.wake();
    run.work([]);
    let reported = run.last_transition_event().unwrap();
    assert_eq!(reported.target_time, Some((NOW + HOUR * 2).to_proto()));
    assert!(reported.disabled_after_fast_forward);
    assert_eq!(next_deadline(&run.state), Some(NOW + HOUR), "from here on in real time");
    let known = run.state.time_skipping.fast_forward().unwrap();
    assert!(known.has_completed && !run.state.time_skipping.is_enabled());

    run.set_skipping(fast_forward(HOUR / 2));
    assert_eq!(run.skipped_time(), HOUR * 5 / 2, "another one counts from now");
    run.set_skipping(skipping_config());
    assert_eq!(kinds(&run.last.events)[0], EventType::WorkflowExecutionOptionsUpdated);
    assert_eq!(run.skipped_time(), HOUR * 3);
}

#[test]
fn fast_forward_ends_when_real_time_reaches_its_target() {
    let mut run = TestRun::with_time_skipping(fast_forward(HOUR));
    run.work([activity()]);
    assert_eq!(next_deadline(&run.state), Some(NOW + HOUR));
    run.now = NOW + HOUR;
    run.wake();
    let reported = run.last_transition_event().unwrap();
    assert_eq!((reported.target_time, reported.disabled_after_fast_forward), (None, true));
    assert!(!run.state.time_skipping.is_enabled());
}

#[test]
fn paused_run_does_not_skip_time() {
    let mut run = TestRun::with_time_skipping(None);
    run.work([timer("a", HOUR)]);
    run.change(|t| t.pause(&api::PauseWorkflowExecutionRequest::default())).unwrap();
    run.set_skipping(skipping_config());
    assert_eq!(run.skipped_time(), Duration::ZERO);
    run.change(|t| t.unpause(&api::UnpauseWorkflowExecutionRequest::default())).unwrap();
    run.work([]);
    assert_eq!(run.skipped_time(), HOUR);
}

#[test]
fn time_skipping_stops_at_max_skip_count() {
    let config = skipping_config().map(|c| TimeSkippingConfig { max_session_skip_count: 2, ..c });
    let mut run = TestRun::with_time_skipping(config);
    for n in 1..=2 {
        run.work([timer(&n.to_string(), HOUR)]);
        run.wake();
    }
    assert!(!run.state.time_skipping.is_enabled());
    run.work([timer("3", HOUR)]);
    assert_eq!((run.skipped_time(), next_deadline(&run.state)), (HOUR * 2, Some(NOW + HOUR)));
}

#[test]
fn idle_run_skips_ahead_to_its_run_timeout() {
    let mut run = TestRun::new(api::StartWorkflowExecutionRequest {
        workflow_run_timeout: Some(proto_duration(HOUR)),
        workflow_start_delay: Some(proto_duration(HOUR)),
        time_skipping_config: skipping_config(),
        ..Default::default()
    });
    assert_eq!(run.skipped_time(), HOUR, "the delay");
    run.wake();
    assert_eq!(kinds(&run.last.events), [EventType::WorkflowTaskScheduled]);
    run.work([]);
    run.wake();
    assert_eq!(kinds(&run.last.events), [EventType::WorkflowExecutionTimedOut]);
    assert_eq!(run.state.info.close_time, Some(NOW + HOUR * 2));
}

#[test]
fn next_run_inherits_skipped_time_and_fast_forward() {
    let mut run = TestRun::with_time_skipping(fast_forward(HOUR * 2));
    run.work([timer("a", HOUR)]);
    run.wake();
    let command = ContinueAsNewWorkflowExecutionCommandAttributes {
        workflow_type: Some(WorkflowType { name: "W".into() }),
        ..Default::default()
    };
    run.work([Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(command)]);
    let next = &run.next_run().state;
    assert_eq!(next.info.start_time, NOW + HOUR);
    let (before, after) = (&*run.state.time_skipping, &*next.time_skipping);
    assert_eq!((after.skipped, after.target, after.skips), (HOUR, Some(NOW + HOUR * 2), 1));
    assert_eq!(before.config, after.config);
}

#[test]
fn child_inherits_skipped_time_of_its_parent() {
    for (disable_propagation, inherits) in [(false, true), (true, false)] {
        let config = fast_forward(HOUR * 9);
        let config = config.map(|c| TimeSkippingConfig { disable_propagation, ..c });
        let mut run = TestRun::with_time_skipping(config);
        run.work([timer("a", HOUR)]);
        run.wake();
        let command = StartChildWorkflowExecutionCommandAttributes {
            workflow_id: "child".into(),
            workflow_type: Some(WorkflowType { name: "W".into() }),
            ..Default::default()
        };
        run.work([
            timer("b", HOUR),
            Attributes::StartChildWorkflowExecutionCommandAttributes(command),
        ]);
        assert_eq!(run.skipped_time(), HOUR, "the child is waited for");
        let [message] = run.last.messages.as_slice() else { panic!("no single message") };
        let Body::StartChildAhead { request, time_skipping, .. } = &message.body else {
            panic!("{message:?}")
        };
        assert_eq!(time_skipping.initial_skipped_duration, Some(proto_duration(HOUR)));
        assert_eq!(time_skipping.fast_forward_target_time, None);
        assert_eq!(request.time_skipping_config, skipping_config().filter(|_| inherits));
    }
}
