//! Runs whose workers have versions: the routing of their tasks, and what the next run inherits.

#![allow(clippy::unwrap_used, missing_docs)]

use crate::common;
mod world;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use everspan_execution::{
    Selector, State, TaskChange, Transaction, standalone::activity as standalone, waiting_tasks,
};
use everspan_proto::{
    activity::ActivityOptions,
    command::{
        ContinueAsNewWorkflowExecutionCommandAttributes, FailWorkflowExecutionCommandAttributes,
        StartChildWorkflowExecutionCommandAttributes, command::Attributes,
    },
    common::{ActivityType, RetryPolicy, WorkflowType},
    enums::{
        CommandType, StartChildWorkflowExecutionFailedCause as FailedCause,
        VersioningBehavior as Behavior,
    },
    failure::Failure,
    history::history_event::Attributes as Event,
    workflow::{
        VersioningOverride,
        versioning_override::{OneTimeOverride, Override},
    },
    workflowservice as api,
};
use everspan_types::{NamespaceId, Ramp, RunId, TaskRef};
use world::{
    World, activity, command, options, pinned, poller, queue, take_activity, target, token_of,
    version,
};

#[test]
fn worker_version_gets_no_tasks_until_it_is_current() {
    let mut world = World::new();
    let mut state = world.begin("w", None);
    assert!(world.take(&mut state, "1").is_err(), "nobody made it current");
    world.set_current("1");
    assert!(
        world.take(&mut state, "").is_err(),
        "nor is it for workers without a version any more"
    );
    assert!(world.take(&mut state, "2").is_err());
    world.take(&mut state, "1").unwrap();
    assert_eq!(state.versioning.transition, Some(Some(version("1"))));
    world.complete(&mut state, "1", Behavior::Pinned, vec![]);
    assert_eq!(
        (state.pinned_version(), &state.versioning.transition),
        (Some(&version("1")), &None)
    );
}

#[test]
fn pinned_run_keeps_its_version_and_is_notified_of_new_one_once() {
    let mut world = World::new();
    world.set_current("1");
    let mut state = world.begin("w", None);
    world.take(&mut state, "1").unwrap();
    let work = vec![activity("a", "other"), activity("b", "alone")];
    world.complete(&mut state, "1", Behavior::Pinned, work);
    world.set_current("2");
    let queues: Vec<String> = waiting_tasks(&state).into_iter().map(|task| task.queue).collect();
    assert_eq!(queues, [version("1").queue("other"), "alone".to_owned()]);
    assert!(take_activity(&mut world, &mut state, "2", "other").is_err());
    take_activity(&mut world, &mut state, "1", "other").unwrap();

    world.signal(&mut state);
    assert!(world.take(&mut state, "2").is_err());
    world.take(&mut state, "1").unwrap();
    assert_eq!(state.versioning.notified.as_ref().unwrap().version, Some(version("2")));
    let on = ContinueAsNewWorkflowExecutionCommandAttributes {
        retry_policy: Some(RetryPolicy::default()),
        ..Default::default()
    };
    let on = Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(on);
    let on = command(CommandType::ContinueAsNewWorkflowExecution, on);
    let mut next = world.complete(&mut state, "1", Behavior::Pinned, vec![on]).next.unwrap();
    assert_eq!(next.state.pinned_version(), Some(&version("1")));
    next.state.info.first_task_at = None;
    world.signal(&mut next.state);
    world.take(&mut next.state, "1").unwrap();
    assert!(next.state.versioning.notified.is_none(), "the run before did not follow it");

    let fail = FailWorkflowExecutionCommandAttributes { failure: Some(Failure::default()) };
    let fail = Attributes::FailWorkflowExecutionCommandAttributes(fail);
    let request = api::RespondWorkflowTaskCompletedRequest {
        deployment_options: options("1"),
        versioning_behavior: Behavior::Pinned as i32,
        commands: vec![command(CommandType::FailWorkflowExecution, fail)],
        ..Default::default()
    };
    let (began, token) = (next.transition.events[0].clone(), token_of(&next.state));
    let mut tx =
        Transaction::new(&mut next.state, world.ctx()).with_first_event(Some(Arc::new(began)));
    tx.complete_workflow_task(&token, &request).unwrap().reply.unwrap();
    let retry = tx.finish().next.unwrap();
    let declined = retry.state.versioning.declined.as_ref().unwrap();
    assert_eq!(declined.version, Some(version("2")), "nor is its retry to hear of it");
}

#[test]
fn standalone_activity_goes_directly_to_current_version() {
    let mut world = World::new();
    world.set_current("1");
    let mut request = api::StartActivityExecutionRequest {
        activity_id: "a".into(),
        activity_type: Some(ActivityType { name: "work".into() }),
        task_queue: queue("q"),
        start_to_close_timeout: Some(prost_types::Duration { seconds: 10, nanos: 0 }),
        ..Default::default()
    };
    standalone::prepare(&mut request, &world.limits).unwrap();
    let ids = (NamespaceId(uuid::Uuid::nil()), RunId(uuid::Uuid::from_u128(1)));
    let (mut state, _) = standalone::start(world.ctx(), ids.0, ids.1, &request);
    let id = *state.activities.iter().next().unwrap().0;
    assert_eq!(state.upgrade_for(&world.routing, id, &poller("1", "q")), None);
    take_activity(&mut world, &mut state, "1", "q").unwrap();
}

#[test]
fn auto_upgrade_run_moves_to_current_version_before_its_activities_do() {
    let mut world = World::new();
    world.set_current("1");
    let mut state = world.begin("w", None);
    world.take(&mut state, "1").unwrap();
    world.complete(&mut state, "1", Behavior::AutoUpgrade, vec![activity("a", "q")]);
    world.set_current("2");
    let id = *state.activities.iter().next().unwrap().0;
    assert!(take_activity(&mut world, &mut state, "1", "q").is_err());
    assert!(take_activity(&mut world, &mut state, "2", "q").is_err(), "the run is not there yet");
    let upgrade = state.upgrade_for(&world.routing, id, &poller("2", "q")).unwrap();
    assert_eq!(state.upgrade_for(&world.routing, id, &poller("1", "q")), None);
    let ((), done) = world
        .transact(&mut state, |tx| {
            tx.upgrade(upgrade);
            Ok(())
        })
        .unwrap();
    assert!(done.tasks.iter().any(|change| matches!(change,
        TaskChange::Remove(task) if matches!(task.task, TaskRef::Activity { .. }))));
    assert_eq!(waiting_tasks(&state).len(), 1, "its activity waits for the workflow task");
    assert!(take_activity(&mut world, &mut state, "2", "q").is_err());
    world.take(&mut state, "2").unwrap();
    world.complete(&mut state, "2", Behavior::AutoUpgrade, vec![]);
    take_activity(&mut world, &mut state, "2", "q").unwrap();
    assert_eq!(state.version(), Some(&version("2")));
}

#[test]
fn versioning_override_pins_run_permanently_or_for_one_task() {
    let mut world = World::new();
    world.set_current("1");
    let mut state = world.begin("w", Some(pinned("2")));
    let builds = &state.info.search_attributes.indexed_fields["BuildIds"];
    assert_eq!(&builds.data[..], br#"["pinned:orders:2"]"#, "who looks for the version finds it");
    assert!(world.take(&mut state, "1").is_err());
    world.take(&mut state, "2").unwrap();
    world.complete(&mut state, "2", Behavior::AutoUpgrade, vec![]);
    assert_eq!(state.pinned_version(), Some(&version("2")), "whatever its workers say");
    world.set_override(&mut state, None).unwrap();
    assert_eq!(state.pinned_version(), None);
    world.signal(&mut state);
    world.take(&mut state, "1").unwrap();
    world.complete(&mut state, "1", Behavior::Pinned, vec![]);

    let once = |build_id| {
        let target_deployment_version = Some(version(build_id).to_proto());
        let given = Override::OneTime(OneTimeOverride { target_deployment_version });
        VersioningOverride { r#override: Some(given), ..Default::default() }
    };
    let unknown = world.set_override(&mut state, Some(once("3"))).unwrap_err();
    assert!(unknown.to_string().contains("is not present in task queue"), "{unknown}");
    // The override also moves a task that already waits.
    world.signal(&mut state);
    world.set_override(&mut state, Some(once("2"))).unwrap();
    assert!(world.take(&mut state, "1").is_err());
    world.take(&mut state, "2").unwrap();
    world.complete(&mut state, "2", Behavior::Pinned, vec![]);
    assert!(state.versioning.pin.is_none());
    assert_eq!(state.pinned_version(), Some(&version("2")), "as its workers there say");
}

#[test]
fn child_inherits_version_only_if_that_version_polls_its_queue() {
    let mut world = World::new();
    world.set_current("1");
    let mut state = world.begin("w", None);
    world.take(&mut state, "1").unwrap();
    let child = |id: &str, on: &str| {
        let attributes = StartChildWorkflowExecutionCommandAttributes {
            workflow_id: id.into(),
            workflow_type: Some(WorkflowType { name: "child".into() }),
            task_queue: queue(on),
            ..Default::default()
        };
        let attributes = Attributes::StartChildWorkflowExecutionCommandAttributes(attributes);
        command(CommandType::StartChildWorkflowExecution, attributes)
    };
    let children = vec![child("here", "other"), child("there", "alone")];
    let done = world.complete(&mut state, "1", Behavior::Pinned, children);
    let names: Vec<&str> = done.messages.iter().map(|message| message.name()).collect();
    assert_eq!(names, ["StartVersionedChild", "StartChild"]);
}

#[test]
fn waiting_activity_moves_to_pinned_version_once_its_workers_poll() {
    let mut world = World::new();
    world.set_current("1");
    let mut state = world.begin("w", None);
    world.take(&mut state, "1").unwrap();
    world.complete(&mut state, "1", Behavior::Pinned, vec![activity("a", "late")]);
    assert_eq!(waiting_tasks(&state)[0].queue, "late", "its version does not poll there");
    assert!(!state.has_late_workers(&world.routing));
    world.is_late_known.store(true, Ordering::Relaxed);
    assert!(state.has_late_workers(&world.routing));
    let follow = |tx: &mut Transaction<'_>| {
        tx.follow_late_workers();
        Ok(())
    };
    world.transact(&mut state, follow).unwrap();
    assert_eq!(waiting_tasks(&state)[0].queue, version("1").queue("late"));
    assert!(!state.has_late_workers(&world.routing));
    take_activity(&mut world, &mut state, "1", "late").unwrap();
}

#[test]
fn pinned_run_rechecks_for_activity_workers_of_its_version_at_growing_intervals() {
    let mut world = World::new();
    world.set_current("1");
    let mut state = world.begin("w", None);
    world.take(&mut state, "1").unwrap();
    let commands = vec![activity("a", "late")];
    let begun = world.complete(&mut state, "1", Behavior::Pinned, commands);
    let wake = |tx: &mut Transaction<'_>| {
        tx.wake();
        Ok(())
    };
    let mut next = begun.next_worker_check;
    let mut waits = Vec::new();
    while let Some(at) = next {
        waits.push(at.since(world.now).as_secs());
        world.now = at;
        next = world.transact(&mut state, wake).unwrap().1.next_worker_check;
    }
    assert_eq!(waits.first(), Some(&10));
    assert!(waits.is_sorted() && waits.len() < 150, "{waits:?}");
    assert_eq!(waiting_tasks(&state)[0].queue, "late");
    assert!(state.may_recheck_workers(), "a server for tests skips no time for that");

    world.is_late_known.store(true, Ordering::Relaxed);
    let found = world.transact(&mut state, wake).unwrap().1;
    assert_eq!(found.next_worker_check, None);
    assert!(!state.may_recheck_workers());
    assert_eq!(waiting_tasks(&state)[0].queue, version("1").queue("late"));
}

#[test]
fn child_pinned_to_unknown_version_fails_to_start() {
    let mut world = World::new();
    world.set_current("1");
    let mut state = world.begin("w", None);
    world.take(&mut state, "1").unwrap();
    let child = |build_id| {
        let attributes = StartChildWorkflowExecutionCommandAttributes {
            workflow_id: format!("child-{build_id}"),
            workflow_type: Some(WorkflowType { name: "child".into() }),
            task_queue: queue("q"),
            versioning_override: Some(pinned(build_id)),
            ..Default::default()
        };
        let attributes = Attributes::StartChildWorkflowExecutionCommandAttributes(attributes);
        command(CommandType::StartChildWorkflowExecution, attributes)
    };
    let children = vec![child("missing"), child("2")];
    let done = world.complete(&mut state, "1", Behavior::Pinned, children);
    assert_eq!(done.messages.len(), 1, "the other one starts");
    assert_eq!(state.children.len(), 1);
    let refused = done.events.iter().find_map(|event| match &event.attributes {
        Some(Event::StartChildWorkflowExecutionFailedEventAttributes(a)) => Some(a),
        _ => None,
    });
    assert_eq!(refused.unwrap().cause(), FailedCause::InvalidVersioningOverride);
    assert!(state.info.workflow_task.is_some(), "the workflow is to hear of it");
}

#[test]
fn completed_task_records_worker_version_in_event_and_search_attributes() {
    let mut world = World::new();
    world.set_current("1");
    let mut state = world.begin("w", None);
    world.take(&mut state, "1").unwrap();
    let done = world.complete(&mut state, "1", Behavior::Pinned, vec![]);
    let Some(Event::WorkflowTaskCompletedEventAttributes(a)) = &done.events[0].attributes else {
        panic!("{:?}", done.events);
    };
    assert_eq!(a.deployment_version, Some(version("1").to_proto()));
    assert_eq!(
        (a.versioning_behavior(), a.worker_deployment_name.as_str()),
        (Behavior::Pinned, "orders")
    );
    let fields = &state.info.search_attributes.indexed_fields;
    let shown: BTreeMap<&str, &[u8]> =
        fields.iter().map(|(name, value)| (name.as_str(), value.data.as_ref())).collect();
    assert_eq!(shown["TemporalWorkerDeploymentVersion"], br#""orders:1""#);
    assert_eq!(shown["TemporalWorkflowVersioningBehavior"], br#""Pinned""#);
    assert_eq!(shown["TemporalUsedWorkerDeploymentVersions"], br#"["orders:1"]"#);
    assert_eq!(shown["BuildIds"], br#"["pinned:orders:1"]"#);
}

/// A small random number generator with a seed.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % sides
    }

    fn build(&mut self) -> &'static str {
        ["", "1", "2"][self.roll(3) as usize]
    }

    fn queue(&mut self) -> &'static str {
        ["q", "other", "alone", "late"][self.roll(4) as usize]
    }
}

/// An operator moves all activities to another queue.
fn move_activities(world: &mut World, state: &mut State, to: &str) {
    if state.activities.is_empty() {
        return;
    }
    let request = api::UpdateActivityOptionsRequest {
        activity_options: Some(ActivityOptions { task_queue: queue(to), ..Default::default() }),
        update_mask: Some(prost_types::FieldMask { paths: vec!["task_queue.name".into()] }),
        ..Default::default()
    };
    world.transact(state, |tx| tx.update_activity_options(Selector::All, &request, &[])).unwrap();
}

/// Random rollouts, rollbacks, ramps and overrides for all types of runs. Workers of every version try to
/// take every task. [`World::transact`] compares the changes of tasks with all waiting tasks.
#[test]
fn random_rollouts_lose_no_task_and_keep_pinned_runs_on_their_version() {
    for seed in 1..=150 {
        let (mut dice, mut world) = (Dice(seed * 0x9e37_79b9), World::new());
        let mut runs: Vec<State> =
            (0..3).map(|n| world.begin(&format!("{seed}-{n}"), None)).collect();
        for _ in 0..40 {
            match dice.roll(8) {
                7 => {
                    let run = dice.roll(3) as usize;
                    move_activities(&mut world, &mut runs[run], dice.queue());
                }
                6 => world.is_late_known.store(dice.roll(2) == 0, Ordering::Relaxed),
                0 => world.set_current(dice.build()),
                1 => {
                    let percentage = dice.roll(101) as f32;
                    let ramp = Ramp { target: target(dice.build(), 1), percentage };
                    world.route.lock().unwrap().ramp = (dice.roll(2) == 0).then_some(ramp);
                }
                2 => {
                    let run = dice.roll(3) as usize;
                    let given = match dice.roll(3) {
                        0 => None,
                        n => Some(pinned(["1", "2"][n as usize - 1])),
                    };
                    world.set_override(&mut runs[run], given).unwrap();
                }
                _ => {
                    let state = &mut runs[dice.roll(3) as usize];
                    world.signal(state);
                    step(&mut world, &mut dice, state, seed);
                }
            }
        }
    }
}

fn step(world: &mut World, dice: &mut Dice, state: &mut State, seed: u64) {
    let waiting = waiting_tasks(state);
    let task = waiting.iter().find(|task| matches!(task.task, TaskRef::Workflow { .. }));
    let task = task.unwrap_or_else(|| panic!("seed {seed}: no task waits"));
    let (pinned_to, offered_in) =
        (state.pinned_version().cloned(), world.broker_queue(state, &task.queue));
    let mut takers = Vec::new();
    for build_id in ["", "1", "2"] {
        let mut tried = state.clone();
        if world.take(&mut tried, build_id).is_ok() {
            takers.push((build_id, tried));
        }
    }
    let [(build_id, taken)] = &takers[..] else {
        panic!("seed {seed}: {} kinds of workers may have the task", takers.len());
    };
    assert_eq!(poller(build_id, "q").queue, offered_in, "seed {seed}: offered to others");
    if let Some(version) = pinned_to {
        assert_eq!(version.build_id, *build_id, "seed {seed}");
    }
    let build_id = *build_id;
    *state = taken.clone();
    let behavior = match build_id {
        "" => Behavior::Unspecified,
        _ if dice.roll(2) == 0 => Behavior::Pinned,
        _ => Behavior::AutoUpgrade,
    };
    let id = |n| format!("{}-{n}", state.info.next_event_id);
    let commands = (0..dice.roll(4)).map(|n| activity(&id(n), dice.queue())).collect();
    world.complete(state, build_id, behavior, commands);
}
