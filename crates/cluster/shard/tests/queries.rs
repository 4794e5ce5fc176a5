//! Tests which workflow task carries a query.

#![allow(clippy::unwrap_used)]

use std::sync::{Arc, Mutex};

use everspan_proto::{
    deployment::WorkerDeploymentOptions,
    enums::{EventType, VersioningBehavior, WorkerVersioningMode},
    workflowservice as api,
};
use everspan_shard::{
    CallId, Effect,
    call::{Reply, ShardCall},
};
use everspan_types::{Poller, QueueKey, QueueRoute, Routing, Version, VersionTarget};

use crate::common::{TestRun, execution, sticky};

fn begin() -> TestRun {
    TestRun::begin(api::StartWorkflowExecutionRequest::default(), |shard| shard)
}

impl TestRun {
    /// Sends a call, and checks that no call is refused.
    fn accept(&mut self, id: u64, call: impl ShardCall) -> Vec<Effect> {
        let effects = self.send(CallId(id), call);
        let refused = effects.iter().find(|e| matches!(e, Effect::Reply(_, Err(_))));
        assert!(refused.is_none(), "{refused:?}");
        effects
    }

    fn query(&mut self, id: u64) -> Vec<Effect> {
        self.accept(id, api::QueryWorkflowRequest { execution: execution(), ..Default::default() })
    }

    fn poll(&mut self, poll: &str) -> api::PollWorkflowTaskQueueResponse {
        let poller = Poller { request_id: poll.into(), queue: "q".into(), ..Poller::default() };
        self.take_workflow_task(&poller)
    }
}

/// A poll that got no reply asks again and gets the same history. A query sent after a signal must
/// see the signal, which is only in the next task.
#[test]
fn redelivered_workflow_task_carries_no_later_queries() {
    let mut test_run = begin();
    test_run.query(10);
    assert_eq!(test_run.poll("one").queries.len(), 1);
    let signal = api::SignalWorkflowExecutionRequest {
        workflow_execution: execution(),
        signal_name: "s".into(),
        ..Default::default()
    };
    test_run.accept(11, signal);
    test_run.query(12);
    let again = test_run.poll("one");
    assert_eq!(again.queries.len(), 1, "that which it took before");
    let done = api::RespondWorkflowTaskCompletedRequest {
        task_token: again.task_token,
        ..Default::default()
    };
    test_run.accept(13, done);
    let next = test_run.poll("two");
    let signaled = |events: &[everspan_proto::history::HistoryEvent]| {
        events.iter().any(|e| e.event_type() == EventType::WorkflowExecutionSignaled)
    };
    assert!(signaled(&next.history.unwrap().events));
    // The worker did not answer the first query, so it is sent again.
    assert_eq!(next.queries.len(), 2);
}

/// No task brings the signal to the worker, so an answer would lack it.
#[test]
fn a_pause_rejects_a_query_that_waits_for_a_signal() {
    let mut test_run = begin();
    let task_token = test_run.poll("one").task_token;
    test_run.accept(10, api::SignalWorkflowExecutionRequest::default());
    test_run.query(11);
    test_run.accept(12, api::PauseWorkflowExecutionRequest::default());
    let done = api::RespondWorkflowTaskCompletedRequest { task_token, ..Default::default() };
    let effects = test_run.accept(13, done);
    let is_rejection = |effect: &Effect| match effect {
        Effect::Reply(CallId(11), Ok(Reply::QueryWorkflow(r))) => r.query_rejected.is_some(),
        _ => false,
    };
    assert!(effects.iter().any(is_rejection), "{effects:?}");
}

/// The worker that has the run in its cache may have an outdated version.
#[test]
fn query_leaves_sticky_queue_when_current_worker_version_changes() {
    let version = |build_id: &str| Version { deployment: "d".into(), build_id: build_id.into() };
    let current = Arc::new(Mutex::new("1"));
    let known = current.clone();
    let lookup = move |_: &QueueKey| {
        let target = VersionTarget { version: Some(version(*known.lock().unwrap())), revision: 1 };
        let versions = ["1", "2"].map(version).into();
        Some(Arc::new(QueueRoute { current: target, versions, ..QueueRoute::default() }))
    };
    let mut test_run = begin();
    test_run.shard = test_run.shard.with_routing(Routing::new(lookup));
    let queue = version("1").queue("q");
    let poller = Poller { request_id: "poll".into(), queue, ..Poller::default() };
    let done = api::RespondWorkflowTaskCompletedRequest {
        task_token: test_run.take_workflow_task(&poller).task_token,
        deployment_options: Some(WorkerDeploymentOptions {
            deployment_name: "d".into(),
            build_id: "1".into(),
            worker_versioning_mode: WorkerVersioningMode::Versioned as i32,
        }),
        versioning_behavior: VersioningBehavior::AutoUpgrade as i32,
        sticky_attributes: sticky(),
        ..Default::default()
    };
    test_run.accept(10, done);
    let mut query = |id| {
        test_run.query(id).into_iter().find_map(|effect| match effect {
            Effect::Offer(offer) => Some(offer.queue.name),
            _ => None,
        })
    };
    assert_eq!(query(11), Some("sticky".into()));
    *current.lock().unwrap() = "2";
    assert_eq!(query(12), Some(version("2").queue("q")));
}
