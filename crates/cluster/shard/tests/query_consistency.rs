//! The response to a query shows a state that its workflow had while the caller waited.

#![allow(clippy::unwrap_used)]

use everspan_proto::{
    common::{Payload, Payloads},
    enums::{EventType, QueryResultType},
    query::WorkflowQueryResult,
    taskqueue::StickyExecutionAttributes,
    update, workflowservice as api,
};
use everspan_shard::{
    call::{Reply, ShardCall},
    message::ShardRequest,
};
use everspan_types::{Error, TaskRef};

use crate::{
    common::{latest, queue},
    leader::{Leader, start},
};

fn text(text: &str) -> Option<Payloads> {
    Some(Payloads {
        payloads: vec![Payload { data: text.to_owned().into(), ..Payload::default() }],
    })
}

impl Leader {
    /// A leader with one waiting workflow that a worker has cached.
    fn with_cached_run() -> Self {
        let mut leader = Self::new();
        leader.call(start("open")).unwrap();
        leader.complete_task();
        leader
    }

    /// A worker completes the next workflow task, and answers its queries.
    fn complete_task(&mut self) {
        let task = self.take_workflow_task();
        let result_type = QueryResultType::Answered as i32;
        let result =
            WorkflowQueryResult { result_type, answer: text("task"), ..Default::default() };
        self.call(api::RespondWorkflowTaskCompletedRequest {
            task_token: task.task_token,
            query_results: task.queries.into_keys().map(|id| (id, result.clone())).collect(),
            sticky_attributes: Some(StickyExecutionAttributes {
                worker_task_queue: queue("sticky"),
                schedule_to_start_timeout: Some(prost_types::Duration { seconds: 10, nanos: 0 }),
            }),
            ..Default::default()
        })
        .unwrap();
    }

    fn signal(&mut self) {
        self.call(api::SignalWorkflowExecutionRequest::default()).unwrap();
    }

    fn query(&mut self) -> u64 {
        let call = api::QueryWorkflowRequest { execution: latest(), ..Default::default() };
        self.submit(ShardRequest::Call(self.request("w", call.into_call())))
    }

    fn take_query(&mut self) -> Option<api::PollWorkflowTaskQueueResponse> {
        self.take(|task| matches!(task, TaskRef::Query { .. }))
    }

    /// A worker answers a query, or fails it.
    fn respond(&mut self, task: api::PollWorkflowTaskQueueResponse, answer: Option<&str>) {
        let kind = answer.map_or(QueryResultType::Failed, |_| QueryResultType::Answered);
        self.call(api::RespondQueryTaskCompletedRequest {
            task_token: task.task_token,
            completed_type: kind as i32,
            query_result: answer.and_then(text),
            ..Default::default()
        })
        .unwrap();
    }

    /// The result of a caller's query. None while the caller waits.
    fn result(&mut self, caller: u64) -> Option<Payloads> {
        let reply: Reply = self.answer(caller)?.unwrap();
        api::QueryWorkflowRequest::from_reply(reply).unwrap().query_result
    }
}

fn events(task: &api::PollWorkflowTaskQueueResponse) -> usize {
    task.history.as_ref().map_or(0, |history| history.events.len())
}

#[test]
fn cached_query_result_is_accepted_if_run_is_unchanged() {
    let mut leader = Leader::with_cached_run();
    let caller = leader.query();
    let task = leader.take_query().unwrap();
    assert_eq!(events(&task), 0);
    leader.respond(task, Some("cache"));
    assert_eq!(leader.result(caller), text("cache"));
}

#[test]
fn query_is_retried_with_history_if_run_changed_meanwhile() {
    for answer in [Some("mixed"), None] {
        let mut leader = Leader::with_cached_run();
        let caller = leader.query();
        let late = leader.take_query().unwrap();
        leader.signal();
        leader.complete_task();
        leader.respond(late, answer);
        assert_eq!(leader.result(caller), None);
        let again = leader.take_query().unwrap();
        assert_eq!(events(&again), 8);
        // This history is of one moment, so the query ends however busy the workflow is.
        leader.signal();
        leader.complete_task();
        leader.respond(again, Some("history"));
        assert_eq!(leader.result(caller), text("history"));
    }
}

#[test]
fn query_joins_workflow_task_scheduled_before_a_worker_took_it() {
    let mut leader = Leader::with_cached_run();
    let caller = leader.query();
    leader.signal();
    assert_eq!(leader.take_query(), None);
    leader.complete_task();
    assert_eq!(leader.result(caller), text("task"));
}

#[test]
fn history_pages_of_query_exclude_later_events() {
    let mut leader = Leader::with_cached_run();
    let page = leader.replica.shard.limits.history_page_default;
    (0..page).for_each(|_| leader.signal());
    leader.complete_task();
    leader.call(api::ResetStickyTaskQueueRequest::default()).unwrap();
    leader.query();
    let next_page_token = leader.take_query().unwrap().next_page_token;
    leader.signal();
    let read = api::GetWorkflowExecutionHistoryRequest { next_page_token, ..Default::default() };
    let rest = leader.call(read).unwrap().history.unwrap().events;
    assert_eq!(rest.last().unwrap().event_type(), EventType::WorkflowTaskCompleted);
}

#[test]
fn buffered_query_is_sent_directly_after_run_is_terminated() {
    let mut leader = Leader::with_cached_run();
    leader.signal();
    let caller = leader.query();
    leader.call(api::TerminateWorkflowExecutionRequest::default()).unwrap();
    let task = leader.take_query().unwrap();
    leader.respond(task, Some("closed"));
    assert_eq!(leader.result(caller), text("closed"));
}

#[test]
fn query_during_start_delay_joins_workflow_task_of_an_update() {
    let mut leader = Leader::new();
    let workflow_start_delay = Some(prost_types::Duration { seconds: 3_600, nanos: 0 });
    leader.call(api::StartWorkflowExecutionRequest { workflow_start_delay, ..start("s") }).unwrap();
    let early = leader.query();
    assert!(matches!(leader.answer::<Reply>(early), Some(Err(Error::WorkflowNotReady(_)))));
    let meta = Some(update::Meta { update_id: "u".into(), ..Default::default() });
    let request = Some(update::Request { meta, ..Default::default() });
    leader.call(api::UpdateWorkflowExecutionRequest { request, ..Default::default() }).unwrap();
    let caller = leader.query();
    leader.complete_task();
    assert_eq!(leader.result(caller), text("task"));
}
