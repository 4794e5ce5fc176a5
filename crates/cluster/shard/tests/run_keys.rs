//! Imported histories name run IDs that the shard did not make. They reach no run of another namespace.

#![allow(clippy::unwrap_used)]

use crate::leader;

use everspan_execution::import::ImportedRun;
use everspan_proto::{
    common::WorkflowExecution,
    enums::EventType,
    history::{History, HistoryEvent, history_event::Attributes},
    workflowservice as api,
};
use everspan_shard::{
    ImportCall, ImportProgress, ImportStep, ShardMessage,
    call::{Request, ShardCall},
    message::ShardRequest,
};
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, RunId, ShardId};
use leader::{Leader, start};
use prost::Message;
use uuid::Uuid;

const OTHER: NamespaceId = NamespaceId(Uuid::from_u128(9));

impl Leader {
    /// Starts the workflow "w", which gets a signal after its first task. Returns its run, and its events.
    fn original(&mut self) -> (RunId, Vec<HistoryEvent>) {
        let run = self.call(start("original")).unwrap().run_id;
        let task_token = self.take_workflow_task().task_token;
        self.call(api::RespondWorkflowTaskCompletedRequest { task_token, ..Default::default() })
            .unwrap();
        let request_id = "secret".into();
        self.call(api::SignalWorkflowExecutionRequest { request_id, ..Default::default() })
            .unwrap();
        let history = self.call(api::GetWorkflowExecutionHistoryRequest::default()).unwrap();
        (RunId(run.parse().unwrap()), history.history.unwrap().events)
    }

    fn import(&mut self, run_id: RunId, step: ImportStep) -> Result<ImportProgress> {
        let run = ImportedRun {
            namespace: OTHER,
            namespace_name: "other".into(),
            workflow_id: "w".into(),
            run_id,
            source: String::new(),
        };
        let caller = self.submit(ShardRequest::Import(ImportCall { run, step }));
        self.answer(caller).unwrap()
    }

    fn call_in_other<C: ShardCall>(&mut self, call: C) -> Result<C::Response> {
        let request = Request { namespace: OTHER, ..self.request("w", call.into_call()) };
        self.send(request).and_then(C::from_reply)
    }
}

fn first(events: Vec<HistoryEvent>, is_closed: bool) -> ImportStep {
    let history = History { events }.encode_to_vec().into();
    ImportStep::Events { first_event_id: 1, history, is_closed }
}

#[test]
fn an_import_neither_sees_nor_replaces_a_run_of_another_namespace() {
    for is_loaded in [true, false] {
        let mut leader = Leader::new();
        let (run, events) = leader.original();
        if !is_loaded {
            leader.fail_over();
        }
        let changes = leader.changes;
        for step in
            [ImportStep::Describe, ImportStep::Keep, ImportStep::Return, ImportStep::Discard]
        {
            assert!(!leader.import(run, step).unwrap().exists);
        }
        assert!(matches!(leader.import(run, first(events, false)), Err(Error::AlreadyExists(_))));
        assert_eq!(leader.changes, changes);
    }
}

#[test]
fn reset_reapplies_no_signals_from_successor_in_another_namespace() {
    let mut leader = Leader::new();
    let (original, mut events) = leader.original();
    events.truncate(5);
    events[4].event_type = EventType::WorkflowExecutionContinuedAsNew as i32;
    events[4].attributes = Some(Attributes::WorkflowExecutionContinuedAsNewEventAttributes(
        everspan_proto::history::WorkflowExecutionContinuedAsNewEventAttributes {
            new_execution_run_id: original.to_string(),
            workflow_task_completed_event_id: 4,
            ..Default::default()
        }
        .into(),
    ));
    let copy = RunId(Uuid::from_u128(7));
    leader.import(copy, first(events, true)).unwrap();
    leader.import(copy, ImportStep::Keep).unwrap();
    let reset = api::ResetWorkflowExecutionRequest {
        workflow_execution: Some(WorkflowExecution {
            workflow_id: "w".into(),
            run_id: copy.to_string(),
        }),
        workflow_task_finish_event_id: 4,
        ..Default::default()
    };
    leader.call_in_other(reset).unwrap();
    let history = leader.call_in_other(api::GetWorkflowExecutionHistoryRequest::default());
    let kinds: Vec<EventType> =
        history.unwrap().history.unwrap().events.iter().map(|event| event.event_type()).collect();
    assert!(!kinds.contains(&EventType::WorkflowExecutionSignaled), "{kinds:?}");
}

#[test]
fn transfer_between_shards_rejects_rows_that_would_overwrite_run_with_same_id() {
    let (mut receiver, mut giver) = (Leader::new(), Leader::new());
    let (run, events) = receiver.original();
    giver.import(run, first(events, false)).unwrap();
    for kind in *b"hr" {
        let mut rows = Batch::default();
        for (key, value) in
            giver.replica.shard.store.table.scan(&[kind], &[kind + 1], 99, false).unwrap()
        {
            rows.put(key, value);
        }
        let message = ShardMessage::Rows { rows: rows.encode(), open_runs: 0 };
        let error = receiver.replica.shard.take_shard_message(ShardId(2), &message).unwrap_err();
        assert!(error.to_string().contains(&run.to_string()), "{error}");
    }
}
