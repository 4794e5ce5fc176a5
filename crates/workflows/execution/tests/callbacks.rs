//! Callbacks to outside addresses: the order of their requests, and requests that are held back.

#![allow(clippy::unwrap_used, missing_docs)]

use std::time::Duration;

use everspan_execution::{
    TaskChange,
    nexus::{
        BlockReason, HandlerReply,
        delivery::{callback_id, next_delivery, waiting_deliveries},
        handler_error,
    },
    state::nexus::Phase,
};
use everspan_proto::{
    common::{Callback, callback},
    enums::CallbackState,
    workflow::CallbackInfo,
    workflowservice as api,
};
use everspan_types::{NexusToken, OWN_NAMESPACE, Poller, TaskRef};

use crate::common::test_run::TestRun;

impl TestRun {
    /// A closed workflow with callbacks to outside addresses.
    /// `names_targets` is false for requests that a release before 0.3 stored.
    fn with_callbacks(urls: &[&str], names_targets: bool) -> Self {
        let callback = |url: &&str| {
            let nexus = callback::Nexus { url: (*url).into(), ..Default::default() };
            Callback { variant: Some(callback::Variant::Nexus(nexus)), links: Vec::new() }
        };
        let request = api::StartWorkflowExecutionRequest {
            completion_callbacks: urls.iter().map(callback).collect(),
            ..Default::default()
        };
        let mut run = Self::new(request);
        run.apply(|tx| {
            tx.terminate(&api::TerminateWorkflowExecutionRequest::default()).unwrap();
        });
        for n in (0..urls.len() as u64).filter(|_| !names_targets) {
            let request = &mut run.state.deliveries.get_mut(&n).unwrap().request;
            let Phase::Offered { endpoint, .. } = &mut request.phase else { panic!() };
            endpoint.id.clear();
        }
        run.offered = waiting_deliveries(&run.state).collect();
        run
    }

    /// The fairness keys of the waiting requests.
    fn fairness_keys(&self) -> Vec<String> {
        waiting_deliveries(&self.state).map(|task| task.priority.fairness_key).collect()
    }

    /// A worker takes the only request and answers it.
    fn answer_callback(&mut self, answer: HandlerReply) {
        let task = waiting_deliveries(&self.state).next().unwrap();
        let TaskRef::Nexus { mut stamp, .. } = task.task else { panic!() };
        let taken = self.apply(|tx| {
            stamp = tx.start_delivery(0, stamp, &Poller::default()).unwrap();
        });
        assert_eq!(taken.tasks, [TaskChange::Remove(task)], "its row in the backlog is found");
        let token = NexusToken {
            of_worker: OWN_NAMESPACE,
            namespace: self.state.info.namespace,
            workflow_id: "w".into(),
            run_id: self.state.info.run_id,
            scheduled_event_id: callback_id(0),
            stamp,
        };
        self.apply(|tx| tx.answer_nexus(&token, answer).unwrap());
    }

    fn callback(&self) -> CallbackInfo {
        self.state.callbacks.get(&0).unwrap().describe(self.state.deliveries.get(&0))
    }

    /// Advances time until the request is offered again, and returns how long that took.
    fn await_retry(&mut self) -> Duration {
        let next = next_delivery(&self.state).unwrap();
        let wait = next.since(self.now);
        self.now = next;
        self.apply(|tx| tx.wake_deliveries());
        wait
    }
}

#[test]
fn each_callback_target_gets_its_own_fairness_key() {
    let urls = ["http://a", "http://a:80/b", "https://a", "http://a:81", "http://b"];
    let keys = TestRun::with_callbacks(&urls, true).fairness_keys();
    assert_eq!(keys[0], keys[1]);
    let others = [&keys[0], &keys[2], &keys[3], &keys[4]];
    assert!((0..4).all(|n| !others[..n].contains(&others[n])), "{keys:?}");
    // Older releases identify rows by the host.
    assert_eq!(TestRun::with_callbacks(&urls, false).fairness_keys(), ["a", "a", "a", "a", "b"]);
}

#[test]
fn blocked_callback_backs_off_without_counting_an_attempt() {
    for names_targets in [false, true] {
        let mut run = TestRun::with_callbacks(&["http://a"], names_targets);
        let second = Duration::from_secs(1);
        run.answer_callback(HandlerReply::Error(Box::new(handler_error("UNAVAILABLE", "busy"))));
        assert_eq!((run.callback().attempt, run.await_retry()), (1, second));
        for wait in [10, 20, 40] {
            let blocked = BlockReason::Unanswered.failure(second * 10);
            run.answer_callback(HandlerReply::Error(Box::new(blocked)));
            let reported = run.callback();
            assert_eq!(reported.state, CallbackState::Blocked as i32);
            assert_eq!(reported.blocked_reason, "The circuit breaker is open.");
            assert_eq!(reported.attempt, 1);
            let failure = reported.last_attempt_failure.unwrap();
            assert_eq!(failure.message, "handler error (UNAVAILABLE): busy");
            assert_eq!(run.await_retry(), second * wait);
            assert_eq!(run.callback().state, CallbackState::Scheduled as i32);
        }
        run.answer_callback(HandlerReply::Error(Box::new(handler_error("UNAVAILABLE", "busy"))));
        assert_eq!((run.callback().attempt, run.await_retry()), (2, second * 2));
        run.answer_callback(HandlerReply::Canceling);
        assert_eq!(run.callback().state, CallbackState::Succeeded as i32);
    }
}
