//! Pauses, resets, options and eager tasks: inputs and their effects.

#![allow(clippy::unwrap_used, missing_docs)]

use std::time::Duration;

use everspan_execution::{
    ActivityRef, Selector, TaskChange, UnpauseOptions, WorkflowTaskCompletion,
    convert::proto_duration,
    next_deadline,
    state::{Parent, pause::Pause},
};
use everspan_proto::{
    command::{Command, ScheduleActivityTaskCommandAttributes, command::Attributes},
    common::ActivityType,
    enums::{CommandType, EventType},
    failure::Failure,
    taskqueue::TaskQueue,
    workflowservice as api,
};
use everspan_types::{Error, Poller, lost_attempt};

use crate::common::{
    NOW,
    test_run::{TestRun, kinds},
};

fn start(request: api::StartWorkflowExecutionRequest) -> TestRun {
    TestRun::new(api::StartWorkflowExecutionRequest { request_id: "r".into(), ..request })
}

impl TestRun {
    /// Completes the workflow task with commands for activities, the first one eager.
    fn schedule(&mut self, activities: &[(&str, &str)]) -> WorkflowTaskCompletion {
        let command = |(n, (id, queue)): (usize, &(&str, &str))| Command {
            command_type: CommandType::ScheduleActivityTask as i32,
            attributes: Some(Attributes::ScheduleActivityTaskCommandAttributes(
                ScheduleActivityTaskCommandAttributes {
                    activity_id: (*id).to_owned(),
                    activity_type: Some(ActivityType { name: "act".into() }),
                    task_queue: Some(TaskQueue { name: (*queue).to_owned(), ..Default::default() }),
                    start_to_close_timeout: Some(proto_duration(Duration::from_secs(5))),
                    request_eager_execution: n == 0,
                    ..Default::default()
                },
            )),
            ..Default::default()
        };
        self.decide(activities.iter().enumerate().map(command).collect())
    }

    fn offers(&self) -> usize {
        self.last.tasks.iter().filter(|t| matches!(t, TaskChange::Add(_))).count()
    }
}

fn by(request_id: &str) -> Pause {
    Pause { request_id: request_id.into(), ..Pause::default() }
}

#[test]
fn eager_activity_starts_with_workflow_task_completion() {
    let mut run = start(Default::default());
    let done = run.schedule(&[("a", "q"), ("b", "q")]);
    assert_eq!(done.eager.len(), 1);
    let activity = run.state.activities.get(&done.eager[0].event_id).unwrap();
    assert_eq!(activity.started.as_ref().unwrap().identity, "worker");
    assert_eq!(run.offers(), 1, "only the other waits for a worker");
}

#[test]
fn activity_on_another_task_queue_is_never_started_eagerly() {
    let mut run = start(Default::default());
    let done = run.schedule(&[("a", "elsewhere")]);
    assert_eq!((done.eager.len(), run.offers()), (0, 1));
}

#[test]
fn eager_workflow_start_starts_first_task_unless_delayed() {
    let eager =
        api::StartWorkflowExecutionRequest { request_eager_execution: true, ..Default::default() };
    let run = start(eager.clone());
    assert_eq!(run.state.started_workflow_task().unwrap().started_event_id, 3);
    assert!(run.last.tasks.is_empty(), "nothing is offered");
    let delayed = api::StartWorkflowExecutionRequest {
        workflow_start_delay: Some(proto_duration(Duration::from_secs(9))),
        ..eager
    };
    assert!(start(delayed).state.info.workflow_task.is_none());
}

#[test]
fn paused_activity_has_no_deadline_once_its_attempt_ends() {
    let mut run = start(Default::default());
    let done = run.schedule(&[("a", "q")]);
    assert!(next_deadline(&run.state).is_some());
    run.change(|t| t.pause_activities(Selector::All, &by("one"))).unwrap();
    assert!(next_deadline(&run.state).is_some(), "its worker may be dead");
    let refused = run.change(|t| t.pause_activities(Selector::Id("a"), &by("two")));
    assert!(matches!(refused, Err(Error::FailedPrecondition(_))));
    let id = ActivityRef::Id("a");
    run.change(|t| t.fail_activity(id, Some(Failure::default()), None, "worker", None)).unwrap();
    assert_eq!((run.offers(), next_deadline(&run.state)), (0, None));
    let how = UnpauseOptions { jitter: Duration::from_secs(8), ..UnpauseOptions::default() };
    run.change(|t| t.unpause_activities(Selector::Type("act"), how)).unwrap();
    let at = next_deadline(&run.state).unwrap();
    assert!(at > run.now && at < run.now + how.jitter, "within the jitter");
    assert_eq!(run.state.activities.get(&done.eager[0].event_id).unwrap().attempt, 2);
}

#[test]
fn last_attempt_that_fails_in_a_pause_is_repeated_only_if_it_was_interrupted() {
    for is_told in [true, false] {
        let (mut run, id) = (start(Default::default()), ActivityRef::Id("a"));
        let event = run.schedule(&[("a", "q")]).eager[0].event_id;
        run.state.activities.get_mut(&event).unwrap().retry.maximum_attempts = 1;
        let pause = Pause { time: run.now, ..by("one") };
        run.change(|t| t.pause_activities(Selector::All, &pause)).unwrap();
        if is_told {
            assert!(run.change(|t| t.heartbeat_activity(id, None, "worker")).unwrap().paused);
        }
        let (failure, details) = (Some(Failure::default()), Some(Default::default()));
        run.change(|t| t.fail_activity(id, failure, details, "worker", None)).unwrap();
        let left = run.state.activities.get(&event).map(|a| (a.attempt, a.retry.maximum_attempts));
        assert_eq!(left, is_told.then_some((2, 2)));
    }
}

#[test]
fn repeated_loss_of_a_worker_delays_the_retry_unless_an_operator_asks_for_it() {
    let by_operator = lost_attempt::request("ann", NOW).failure.unwrap();
    let by_server = lost_attempt::with_delay(&by_operator, None);
    let delay = |failure: &Failure, attempt: i32, last_failure: Option<&Failure>| {
        let mut run = start(Default::default());
        let event = run.schedule(&[("a", "q")]).eager[0].event_id;
        let activity = run.state.activities.get_mut(&event).unwrap();
        (activity.attempt, activity.last_failure) = (attempt, last_failure.cloned());
        let started = activity.started.as_ref().unwrap().time;
        run.change(|t| t.retry_lost_attempt("a", started, failure)).unwrap();
        run.state.activities.get(&event).unwrap().attempt_scheduled_time.since(run.now)
    };
    assert_eq!(delay(&by_server, 1, None), Duration::ZERO);
    assert_eq!(delay(&by_server, 2, Some(&Failure::default())), Duration::ZERO);
    assert_eq!(delay(&by_operator, 2, Some(&by_server)), Duration::ZERO);
    let [second, later] = [2, 1_000].map(|attempt| delay(&by_server, attempt, Some(&by_server)));
    assert!(!second.is_zero() && second < Duration::from_secs(30), "{second:?}");
    assert!(!later.is_zero() && later < Duration::from_mins(10), "{later:?}");
}

#[test]
fn paused_run_accepts_signals_but_offers_no_task_until_unpaused() {
    let mut run = start(Default::default());
    let pause = api::PauseWorkflowExecutionRequest::default();
    run.change(|t| t.pause(&pause)).unwrap();
    assert!(run.state.is_paused() && run.state.is_running());
    assert_eq!(
        kinds(&run.events[1..]),
        [
            EventType::WorkflowTaskScheduled,
            EventType::WorkflowTaskFailed,
            EventType::WorkflowExecutionPaused
        ]
    );
    let signal =
        api::SignalWorkflowExecutionRequest { signal_name: "s".into(), ..Default::default() };
    run.change(|t| t.signal((&signal).into())).unwrap();
    assert_eq!(run.offers(), 0);
    run.change(|t| t.unpause(&Default::default())).unwrap();
    assert_eq!(run.offers(), 1);
    assert_eq!(run.events.last().unwrap().event_type(), EventType::WorkflowTaskScheduled);
    assert!(!run.state.is_paused());
    let refused = run.change(|t| t.unpause(&Default::default()));
    assert_eq!(refused, Err(Error::FailedPrecondition("workflow is not paused.".into())));
}

#[test]
fn activities_scheduled_in_paused_run_are_offered_only_after_unpause() {
    let mut run = start(Default::default());
    run.start_task();
    run.change(|t| t.pause(&Default::default())).unwrap();
    let done = run.schedule(&[("a", "q"), ("b", "q")]);
    assert_eq!((done.eager.len(), run.offers()), (0, 0));
    run.change(|t| t.unpause(&Default::default())).unwrap();
    assert_eq!(run.offers(), 3, "two activities and a workflow task");
}

#[test]
fn attached_request_gets_its_event_id_when_buffered_event_is_written() {
    let mut run = start(Default::default());
    run.start_task();
    let r = api::StartWorkflowExecutionRequest {
        request_id: "again".into(),
        on_conflict_options: Some(everspan_proto::workflow::OnConflictOptions {
            attach_request_id: true,
            ..Default::default()
        }),
        ..Default::default()
    };
    run.change(|t| t.attach_start(&r)).unwrap();
    assert_eq!(run.state.attached_requests.get("again").unwrap().event_id, 0, "held back");
    run.schedule(&[]);
    assert_eq!(run.state.attached_requests.get("again").unwrap().event_id, 5);
}

#[test]
fn changing_run_priority_requeues_waiting_activities() {
    let mut run = start(Default::default());
    run.schedule(&[("a", "elsewhere"), ("b", "elsewhere")]);
    let added: Vec<_> = run.last.tasks.clone();
    let options = everspan_proto::workflow::WorkflowExecutionOptions {
        priority: Some(everspan_proto::common::Priority {
            priority_key: 1,
            fairness_key: "tenant".into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let request = api::UpdateWorkflowExecutionOptionsRequest {
        workflow_execution_options: Some(options),
        update_mask: Some(prost_types::FieldMask { paths: vec!["priority".into()] }),
        ..Default::default()
    };
    run.change(|t| t.update_options(&request)).unwrap();
    // The withdrawn task must equal the offered one, since its row has the old priority.
    for change in &added {
        let TaskChange::Add(task) = change else { continue };
        assert!(run.last.tasks.contains(&TaskChange::Remove(task.clone())));
    }
    let moved = run.last.tasks.iter().filter(|change| match change {
        TaskChange::Add(task) => {
            task.queue == "elsewhere"
                && (task.priority.key, &*task.priority.fairness_key) == (1, "tenant")
        }
        TaskChange::Remove(_) | TaskChange::Keep(_) => false,
    });
    assert_eq!(moved.count(), 2);
}

#[test]
fn started_task_is_returned_again_only_to_the_same_poll() {
    let mut run = start(Default::default());
    let poll = |id: &str| Poller { request_id: id.into(), ..Poller::default() };
    let stamp = run.state.info.workflow_task_stamp;
    run.change(|t| t.start_workflow_task(stamp, &poll("a"))).unwrap();
    let events = run.events.len();
    run.change(|t| t.start_workflow_task(stamp, &poll("a"))).unwrap();
    assert_eq!(run.events.len(), events);
    assert!(run.change(|t| t.start_workflow_task(stamp, &poll("b"))).is_err());

    run.schedule(&[("eager", "other"), ("b", "q")]);
    let activities = run.state.activities.iter();
    let (id, stamp) = activities.map(|(id, a)| (*id, a.stamp)).max().expect("two activities");
    let taken = run.change(|t| t.start_activity(id, stamp, &poll("c"))).unwrap();
    let again = run.change(|t| t.start_activity(id, stamp, &poll("c"))).unwrap();
    assert_eq!(taken.activity.attempt, again.activity.attempt);
    assert!(run.change(|t| t.start_activity(id, stamp, &poll("d"))).is_err());
    // The start has a stamp of its own, but only for this offer.
    assert!(run.change(|t| t.start_activity(id, stamp + 1, &poll("c"))).is_err());
    // An earlier release stored the offer's stamp.
    run.state.activities.get_mut(&id).unwrap().started.as_mut().unwrap().stamp = stamp;
    run.change(|t| t.start_activity(id, stamp, &poll("c"))).unwrap();
}

#[test]
fn closing_workflow_rejects_signals() {
    let mut run = start(Default::default());
    run.start_task();
    run.state.info.close_attempted = true;
    let signal =
        api::SignalWorkflowExecutionRequest { signal_name: "s".into(), ..Default::default() };
    let refused = run.change(|t| t.signal((&signal).into())).expect_err("a caller may ask again");
    assert!(matches!(refused, Error::ResourceExhausted { .. }));
    let sender = Parent {
        namespace: run.state.info.namespace,
        namespace_name: "n".into(),
        workflow_id: "other".into(),
        run_id: run.state.info.run_id,
        initiated_event_id: 5,
    };
    let sent = run.change(|t| t.signal_from(&sender, &signal, false));
    assert!(matches!(sent, Err(Error::ResourceExhausted { .. })), "its shard sets it aside");
    assert_eq!(run.state.info.signal_count, 0);
}

#[test]
fn repeated_signal_is_deduplicated_after_workflow_closes() {
    let mut run = start(Default::default());
    let signal = |id: &str| api::SignalWorkflowExecutionRequest {
        signal_name: "s".into(),
        request_id: id.into(),
        ..Default::default()
    };
    run.change(|t| t.signal((&signal("a")).into())).unwrap();
    run.change(|t| t.terminate(&Default::default())).unwrap();
    run.change(|t| t.signal((&signal("a")).into())).expect("its sender did not hear of it");
    assert!(matches!(run.change(|t| t.signal((&signal("b")).into())), Err(Error::NotFound(_))));
    assert_eq!(run.state.info.signal_count, 1);
}

#[test]
fn pause_and_unpause_do_not_change_start_delay() {
    let delay = Duration::from_secs(36_000);
    let mut run = start(api::StartWorkflowExecutionRequest {
        workflow_start_delay: Some(proto_duration(delay)),
        ..Default::default()
    });
    run.change(|t| t.pause(&Default::default())).unwrap();
    run.change(|t| t.unpause(&Default::default())).unwrap();
    assert!(run.state.info.workflow_task.is_none());
    assert_eq!(next_deadline(&run.state), Some(NOW + delay));
    // A start delay that ends during the pause is over when the run resumes.
    run.change(|t| t.pause(&Default::default())).unwrap();
    run.now = NOW + delay;
    run.apply(|t| t.wake());
    assert!(run.state.info.workflow_task.is_none());
    run.change(|t| t.unpause(&Default::default())).unwrap();
    assert_eq!(run.offers(), 1);
}

fn signal_with_start(run: &mut TestRun, request_id: &str) {
    let request = api::SignalWithStartWorkflowExecutionRequest {
        request_id: request_id.into(),
        ..Default::default()
    };
    run.change(|t| t.signal_with_start((&request).into())).unwrap();
}

#[test]
fn only_a_new_signal_with_start_ends_the_wait_for_the_first_task() {
    let delayed = api::StartWorkflowExecutionRequest {
        workflow_start_delay: Some(proto_duration(Duration::from_secs(36_000))),
        ..Default::default()
    };
    let cron = api::StartWorkflowExecutionRequest {
        cron_schedule: "@every 10h".into(),
        ..Default::default()
    };
    for request in [delayed, cron] {
        let mut run = start(request);
        let due = run.state.info.first_task_at.unwrap();
        let plain =
            api::SignalWorkflowExecutionRequest { request_id: "a".into(), ..Default::default() };
        run.change(|t| t.signal((&plain).into())).unwrap();
        signal_with_start(&mut run, "a");
        assert_eq!((run.offers(), next_deadline(&run.state)), (0, Some(due)));
        signal_with_start(&mut run, "b");
        assert_eq!((run.offers(), next_deadline(&run.state)), (1, None));
        assert_eq!(run.state.info.execution_time, due, "the next cron run counts from it");
    }
}

#[test]
fn a_signal_with_start_ends_the_start_delay_but_not_the_pause() {
    let mut run = start(api::StartWorkflowExecutionRequest {
        workflow_start_delay: Some(proto_duration(Duration::from_secs(36_000))),
        ..Default::default()
    });
    run.change(|t| t.pause(&Default::default())).unwrap();
    signal_with_start(&mut run, "a");
    assert!(run.state.info.workflow_task.is_none());
    run.change(|t| t.unpause(&Default::default())).unwrap();
    assert_eq!(run.offers(), 1);
}

#[test]
fn repeated_pause_and_unpause_requests_are_idempotent() {
    let mut run = start(Default::default());
    run.schedule(&[("a", "q"), ("b", "q")]);
    let pause = api::PauseWorkflowExecutionRequest { request_id: "1".into(), ..Default::default() };
    let unpause =
        api::UnpauseWorkflowExecutionRequest { request_id: "1".into(), ..Default::default() };
    let (a, b) = (Selector::Id("a"), Selector::Id("b"));
    run.change(|t| t.pause(&pause)).unwrap();
    run.change(|t| t.unpause(&unpause)).unwrap();
    run.change(|t| t.pause_activities(a, &by("1"))).unwrap();
    run.change(|t| t.unpause_activities(a, UnpauseOptions::default())).unwrap();
    // The same ID belongs to another request if the activity differs.
    run.change(|t| t.pause_activities(b, &by("1"))).unwrap();
    assert!(run.state.activities.values().any(|activity| activity.paused.is_some()));
    let mut as_it_is = run.state.clone();
    for is_open in [true, false] {
        run.change(|t| t.pause(&pause)).unwrap();
        run.change(|t| t.unpause(&unpause)).unwrap();
        run.change(|t| t.pause_activities(a, &by("1"))).unwrap();
        assert_eq!(run.state, as_it_is, "open: {is_open}");
        if is_open {
            run.change(|t| t.terminate(&Default::default())).unwrap();
            as_it_is = run.state.clone();
        }
    }
}
