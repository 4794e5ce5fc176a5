//! What a shard reports of its stuck runs, also after a change of the leader, and the lists that lead to them.

#![allow(clippy::unwrap_used)]

use crate::common;

use std::time::Duration;

use common::{NAMESPACE, RUN, TestRun, command, queue, seconds};
use everspan_execution::FailingPart;
use everspan_proto::{
    command::{ScheduleActivityTaskCommandAttributes, command::Attributes},
    common::{ActivityType, RetryPolicy},
    enums::CommandType,
    failure::Failure,
    workflowservice as api,
};
use everspan_shard::{Shard, StuckFacts, StuckReport};
use everspan_types::{Poller, StartedTask, TaskKind, TaskRef};
use everspan_visibility::Query;

/// Begins a run whose activity "a" of type "pay" waits in queue "cards".
fn begin() -> TestRun {
    let mut test_run = TestRun::begin(Default::default(), |shard| shard);
    let activity = ScheduleActivityTaskCommandAttributes {
        activity_id: "a".into(),
        activity_type: Some(ActivityType { name: "pay".into() }),
        task_queue: queue("cards"),
        start_to_close_timeout: seconds(7_200),
        retry_policy: Some(RetryPolicy::default()),
        ..Default::default()
    };
    let attributes = Attributes::ScheduleActivityTaskCommandAttributes(activity);
    test_run.decide(vec![command(CommandType::ScheduleActivityTask, attributes)]);
    test_run
}

impl TestRun {
    fn take_activity(&mut self) -> api::PollActivityTaskQueueResponse {
        let is_it = |offer: &&everspan_types::Offer| matches!(offer.task, TaskRef::Activity { .. });
        let task = self.offers.iter().rev().find(is_it).unwrap().task.clone();
        match self.take(&task, &Poller { identity: "7@host".into(), ..Poller::default() }) {
            Ok(StartedTask::Activity(task)) => *task,
            other => panic!("{other:?}"),
        }
    }

    /// A worker fails the activity, and its next attempt comes.
    fn fail(&mut self) {
        let task_token = self.take_activity().task_token;
        let failure = Some(Failure { message: "refused".into(), ..Failure::default() });
        let request =
            api::RespondActivityTaskFailedRequest { task_token, failure, ..Default::default() };
        self.call(request).unwrap();
        self.now = self.now + Duration::from_secs(10);
        let out = self.run.wake(&mut self.shard, self.now);
        self.commit(out);
    }

    fn facts(&mut self) -> StuckFacts {
        let find = || {
            self.shard
                .summaries
                .stuck(&self.shard.store, &self.shard.limits, self.now, Some(NAMESPACE))
                .unwrap()
        };
        std::iter::repeat_with(find).take(9).flatten().next().unwrap()
    }

    fn report(&mut self) -> StuckReport {
        self.facts().report
    }

    /// The next leader has the same rows, and nothing in memory.
    fn change_leader(mut self) -> Self {
        let Shard { id, limits, store, .. } = self.shard;
        self.shard = Shard::new(id, store.table, limits, store.map);
        self
    }
}

fn lists_it(shard: &Shard, filter: &str) -> bool {
    let query = Query::parse(filter, &|_| None).unwrap();
    let found = shard.store.list(NAMESPACE, &query, None, 9).unwrap().records;
    let count: i64 = shard.store.count(NAMESPACE, &query).unwrap().values().sum();
    assert_eq!(count, found.len() as i64);
    found.iter().any(|record| record.run_id == RUN)
}

#[test]
fn failing_activities_are_counted_and_listed() {
    const FILTER: &str = "EverspanReportedProblems = 'activityType=pay'";
    let mut test_run = begin();
    assert!(test_run.report().failing.is_empty());
    test_run.fail();
    assert!(test_run.report().failing.is_empty() && !lists_it(&test_run.shard, FILTER));
    test_run.fail();
    let report = test_run.report();
    let [reason] = &report.failing[..] else { panic!("{report:?}") };
    let told = (reason.part, reason.name.as_str(), reason.detail.as_str(), reason.runs);
    assert_eq!(told, (FailingPart::Activity, "pay", "refused", 1));
    assert!(lists_it(&test_run.shard, FILTER));

    let mut test_run = test_run.change_leader();
    assert_eq!(test_run.report(), report);

    let task_token = test_run.take_activity().task_token;
    test_run
        .call(api::RespondActivityTaskCompletedRequest { task_token, ..Default::default() })
        .unwrap();
    assert!(test_run.report().failing.is_empty() && !lists_it(&test_run.shard, FILTER));
}

#[test]
fn long_activity_attempts_are_reported_with_their_worker() {
    const FILTER: &str = "EverspanReportedProblems = 'worker=7@host'";
    let mut test_run = begin();
    let (started, task_token) = (test_run.now, test_run.take_activity().task_token);
    assert!(test_run.facts().workers.is_empty() && !lists_it(&test_run.shard, FILTER));
    while test_run.facts().workers.is_empty() {
        test_run.now = test_run.run.state().info.wake_at.unwrap();
        let out = test_run.run.wake(&mut test_run.shard, test_run.now);
        test_run.commit(out);
    }
    assert_eq!(test_run.now.since(started), Duration::from_secs(30));
    let mut test_run = test_run.change_leader();
    let workers = test_run.facts().workers;
    let [runs] = &workers[..] else { panic!("{workers:?}") };
    assert_eq!((runs.runs, runs.attempt.worker.as_str()), (1, "7@host"));
    assert_eq!(runs.attempt.deadline.since(started), Duration::from_secs(7_200));
    assert_eq!(test_run.run.state().info.wake_at, Some(runs.attempt.deadline));
    assert!(lists_it(&test_run.shard, FILTER));
    test_run
        .call(api::RespondActivityTaskCompletedRequest { task_token, ..Default::default() })
        .unwrap();
    assert!(test_run.facts().workers.is_empty() && !lists_it(&test_run.shard, FILTER));
}

#[test]
fn tasks_that_wait_for_long_are_reported_with_their_queue() {
    const FILTER: &str = "EverspanWaitsInQueue = 'cards' AND ExecutionStatus = 'Running'";
    let mut test_run = begin();
    assert!(lists_it(&test_run.shard, FILTER));
    assert!(!lists_it(&test_run.shard, "EverspanWaitsInQueue = 'q'"));
    let begun = test_run.now;
    test_run.now = begun + Duration::from_secs(29);
    assert!(test_run.report().waiting.is_empty());
    test_run.now = begun + Duration::from_secs(30);
    let report = test_run.report();
    let [waiting] = &report.waiting[..] else { panic!("{report:?}") };
    assert_eq!((waiting.queue.kind, waiting.queue.name.as_str()), (TaskKind::Activity, "cards"));
    assert_eq!((waiting.runs, waiting.since), (1, begun));
    test_run.take_activity();
    assert!(test_run.report().waiting.is_empty() && !lists_it(&test_run.shard, FILTER));
}

#[test]
fn queues_are_listed_with_the_tasks_that_wait_in_them() {
    let mut test_run = begin();
    let listed = |test_run: &mut TestRun| {
        let find = || {
            test_run
                .shard
                .summaries
                .backlogs(&test_run.shard.store, test_run.now, Some(NAMESPACE))
                .unwrap()
        };
        std::iter::repeat_with(find).take(9).flatten().next().unwrap().queues
    };
    let all = listed(&mut test_run);
    let [cards] = &all[..] else { panic!("{all:?}") };
    assert_eq!((cards.queue.kind, cards.queue.name.as_str()), (TaskKind::Activity, "cards"));
    assert_eq!((cards.tasks, cards.oldest), (1, Some(test_run.now)));
    test_run.take_activity();
    assert!(listed(&mut test_run).is_empty());
}
