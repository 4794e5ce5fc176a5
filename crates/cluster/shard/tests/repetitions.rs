//! A call that a node repeats gets its first response, whatever has happened to its workflow ID since.

#![allow(clippy::unwrap_used)]

use std::{collections::BTreeSet, time::Duration};

use everspan_execution::{schedule::WORKFLOW_ID_PREFIX, standalone::StandaloneKind};
use everspan_proto::{
    common::{ActivityType, WorkflowExecution, WorkflowType},
    enums::{UpdateWorkflowExecutionLifecycleStage as Stage, WorkflowIdConflictPolicy},
    protocol, schedule, update,
    workflowservice::{
        self as api,
        execute_multi_operation_request::{self as multi, operation::Operation},
    },
};
use everspan_shard::{
    PlainView,
    call::{Call, Reply, Request, ShardCall},
    message::ShardRequest,
};
use everspan_types::{
    Error, Result, RunId,
    rpc::{RPCS, RpcSubject},
};
use prost::Message;
use uuid::Uuid;

use crate::{
    common::{latest, queue},
    leader::{Leader, start},
};

const MINUTE: Option<prost_types::Duration> = Some(prost_types::Duration { seconds: 60, nanos: 0 });

/// The ID of the one execution of a kind.
fn workflow_id(subject: RpcSubject) -> String {
    match subject {
        RpcSubject::Activity => StandaloneKind::Activity.workflow_id("w"),
        RpcSubject::Operation => StandaloneKind::Operation.workflow_id("w"),
        RpcSubject::Schedule => format!("{WORKFLOW_ID_PREFIX}w"),
        _ => "w".into(),
    }
}

fn create(subject: RpcSubject, id: &str) -> Call {
    let request_id = id.to_owned();
    match subject {
        RpcSubject::Activity => api::StartActivityExecutionRequest {
            activity_id: "w".into(),
            activity_type: Some(ActivityType { name: "A".into() }),
            task_queue: queue("q"),
            start_to_close_timeout: MINUTE,
            request_id,
            ..Default::default()
        }
        .into_call(),
        RpcSubject::Operation => api::StartNexusOperationExecutionRequest {
            operation_id: "w".into(),
            request_id,
            ..Default::default()
        }
        .into_call(),
        RpcSubject::Schedule => {
            api::CreateScheduleRequest { schedule_id: "w".into(), request_id, ..Default::default() }
                .into_call()
        }
        _ => start(id).into_call(),
    }
}

fn terminate(subject: RpcSubject, id: &str) -> Call {
    let request_id = id.to_owned();
    match subject {
        RpcSubject::Activity => {
            api::TerminateActivityExecutionRequest { request_id, ..Default::default() }.into_call()
        }
        RpcSubject::Operation => {
            api::TerminateNexusOperationExecutionRequest { request_id, ..Default::default() }
                .into_call()
        }
        _ => api::TerminateWorkflowExecutionRequest::default().into_call(),
    }
}

fn update(id: &str) -> api::UpdateWorkflowExecutionRequest {
    let meta = Some(update::Meta { update_id: id.into(), ..Default::default() });
    api::UpdateWorkflowExecutionRequest {
        workflow_execution: latest(),
        request: Some(update::Request { meta, ..Default::default() }),
        wait_policy: Some(update::WaitPolicy { lifecycle_stage: Stage::Completed as i32 }),
        ..Default::default()
    }
}

/// The test cases: the calls that prepare each, and the call to retry.
fn cases() -> Vec<(Vec<Call>, Call)> {
    use RpcSubject::{Activity, Operation as Nexus, Schedule, Workflow};
    let open = |subject| vec![create(subject, "open")];
    let signal_with_start = api::SignalWithStartWorkflowExecutionRequest {
        workflow_id: "w".into(),
        workflow_type: Some(WorkflowType { name: "W".into() }),
        task_queue: queue("q"),
        ..Default::default()
    };
    let with_policy = |policy: WorkflowIdConflictPolicy| api::StartWorkflowExecutionRequest {
        workflow_id_conflict_policy: policy as i32,
        ..start("first")
    };
    let operations = [
        Operation::StartWorkflow(with_policy(WorkflowIdConflictPolicy::UseExisting)),
        Operation::UpdateWorkflow(update("u")),
    ];
    let operations = operations.map(|one| multi::Operation { operation: Some(one) }).into();
    let update_with_start = api::ExecuteMultiOperationRequest { operations, ..Default::default() };
    let patch = schedule::SchedulePatch { pause: "why".into(), ..Default::default() };
    let pause = || api::PauseActivityExecutionRequest::default().into_call();
    let mut cases = vec![
        (vec![], signal_with_start.clone().into_call()),
        (open(Workflow), signal_with_start.into_call()),
        (open(Workflow), with_policy(WorkflowIdConflictPolicy::TerminateExisting).into_call()),
        (open(Workflow), api::SignalWorkflowExecutionRequest::default().into_call()),
        (open(Workflow), api::RequestCancelWorkflowExecutionRequest::default().into_call()),
        (open(Workflow), update("u").into_call()),
        (vec![], update_with_start.clone().into_call()),
        (open(Workflow), update_with_start.into_call()),
        (open(Schedule), api::UpdateScheduleRequest::default().into_call()),
        (
            open(Schedule),
            api::PatchScheduleRequest { patch: Some(patch), ..Default::default() }.into_call(),
        ),
        (open(Activity), api::RequestCancelActivityExecutionRequest::default().into_call()),
        (open(Activity), pause()),
        (
            vec![create(Activity, "open"), pause()],
            api::UnpauseActivityExecutionRequest::default().into_call(),
        ),
        (open(Activity), api::ResetActivityExecutionRequest::default().into_call()),
        (open(Nexus), api::RequestCancelNexusOperationExecutionRequest::default().into_call()),
    ];
    cases.extend([Workflow, Schedule, Activity, Nexus].map(|kind| (vec![], create(kind, "first"))));
    cases.extend([Workflow, Activity, Nexus].map(|kind| (open(kind), terminate(kind, "first"))));
    cases
}

impl Leader {
    /// A request as its node sends it first.
    fn first_attempt(&self, call: Call) -> Request {
        let mut request = self.request(&workflow_id(call.rpc().subject), call);
        request.identify(self.now, Uuid::new_v4);
        request
    }

    /// Sends a request. If it waits, a worker completes its update.
    fn attempt(&mut self, request: Request) -> Result<Reply> {
        let caller = self.submit(ShardRequest::Call(request));
        if let Some(answer) = self.answer(caller) {
            return answer;
        }
        let task = self.take_workflow_task();
        let message = |id: &str, kind: &str, value| protocol::Message {
            id: id.into(),
            protocol_instance_id: task.messages[0].protocol_instance_id.clone(),
            body: Some(prost_types::Any {
                type_url: format!("type.googleapis.com/temporal.api.update.v1.{kind}"),
                value,
            }),
            ..Default::default()
        };
        let success = update::outcome::Value::Success(Default::default());
        let response = update::Response {
            meta: Some(update::Meta { update_id: "u".into(), ..Default::default() }),
            outcome: Some(update::Outcome { value: Some(success) }),
        };
        let acceptance = update::Acceptance {
            accepted_request_message_id: task.messages[0].id.clone(),
            accepted_request_sequencing_event_id: task.started_event_id - 1,
            ..Default::default()
        };
        let messages = vec![
            message("a", "Acceptance", acceptance.encode_to_vec()),
            message("r", "Response", response.encode_to_vec()),
        ];
        let task_token = task.task_token.clone();
        self.call(api::RespondWorkflowTaskCompletedRequest {
            task_token,
            messages,
            ..Default::default()
        })
        .unwrap();
        self.answer(caller).expect("an answer")
    }

    /// Another caller ends the execution, and starts the next one of its ID.
    fn replace(&mut self, subject: RpcSubject) {
        let id = Uuid::new_v4().to_string();
        drop(self.send(self.first_attempt_on(subject, terminate(subject, &id))));
        self.send(self.first_attempt(create(subject, &id))).unwrap();
    }

    fn first_attempt_on(&self, subject: RpcSubject, call: Call) -> Request {
        Request { workflow_id: workflow_id(subject), ..self.first_attempt(call) }
    }
}

fn next_attempt(request: &Request) -> Request {
    let lost = Err::<(), _>(Error::unavailable("no answer came"));
    let attempt = request.attempt.map(|attempt| attempt.after(request, &lost));
    Request { attempt, ..request.clone() }
}

fn leader_after(before: Vec<Call>) -> Leader {
    let mut leader = Leader::new();
    for call in before {
        leader.send(leader.first_attempt(call)).unwrap();
    }
    leader
}

/// Removes the links from a reply, since the gateway fills them in.
fn comparable(mut reply: Reply) -> Reply {
    use api::execute_multi_operation_response::response::Response;
    match &mut reply {
        Reply::ExecuteMultiOperation(r) => {
            for part in r.responses.iter_mut().filter_map(|part| part.response.as_mut()) {
                match part {
                    Response::StartWorkflow(start) => start.link = None,
                    Response::UpdateWorkflow(update) => update.link = None,
                }
            }
        }
        Reply::UpdateWorkflowExecution(update) => update.link = None,
        _ => {}
    }
    reply
}

#[test]
fn every_retryable_mutation_has_a_test_case() {
    let tested: BTreeSet<&str> = cases().iter().map(|(_, call)| call.name()).collect();
    let calls = RPCS.iter().filter_map(|rpc| Call::from_bytes(rpc.name, Default::default()).ok());
    let requests = calls.map(|call| Leader::new().first_attempt(call));
    let mut expected: BTreeSet<&str> =
        requests.filter(|request| request.attempt.is_some()).map(|r| r.call.name()).collect();
    // It is repeated only with its two IDs, which an empty request lacks.
    expected.extend(["ExecuteMultiOperation", "UpdateWorkflowExecution"]);
    assert_eq!(tested, expected);
}

#[test]
fn reset_after_deletion_gets_new_run_id_and_stale_calls_are_rerouted() {
    let mut leader = Leader::new();
    let base = leader.call(start("first")).unwrap().run_id;
    leader.take_workflow_task();
    let run = |run_id| Some(WorkflowExecution { workflow_id: "w".into(), run_id });
    let (now, mut ids) = (leader.now, BTreeSet::new());
    for number in 0..3 {
        let reset = api::ResetWorkflowExecutionRequest {
            workflow_execution: run(base.clone()),
            workflow_task_finish_event_id: 3,
            request_id: number.to_string(),
            ..Default::default()
        };
        leader.now = now;
        let id = leader.call(reset).unwrap().run_id;
        assert!(ids.insert(id.clone()), "reset {number}");
        leader.now = now;
        let workflow_execution = run(id);
        let delete =
            api::DeleteWorkflowExecutionRequest { workflow_execution, ..Default::default() };
        leader.call(delete).unwrap();
    }
    // A call for the latest run may still wait in the first run's mailbox.
    let shard = &mut leader.replica.shard;
    let first = shard.store.load_any(RunId(base.parse().unwrap())).unwrap().unwrap();
    assert!(first.is_overtaken(shard, &api::ResetWorkflowExecutionRequest::default().into_call()));
}

#[test]
fn retried_request_gets_the_original_response_and_changes_nothing() {
    for (later_runs, fails_over) in [0, 1, 3].into_iter().flat_map(|n| [(n, false), (n, true)]) {
        for (before, call) in cases() {
            let (name, subject) = (call.name(), call.rpc().subject);
            let mut leader = leader_after(before);
            let request = leader.first_attempt(call);
            let first = leader.attempt(request.clone()).expect(name);
            (0..later_runs).for_each(|_| leader.replace(subject));
            if fails_over {
                leader.fail_over();
            }
            let changes = leader.changes;
            let again = leader.send(next_attempt(&request));
            assert_eq!(leader.changes, changes, "{name} after {later_runs} runs");
            if subject == RpcSubject::Schedule && later_runs > 0 {
                // The end of a schedule deletes it.
                assert!(matches!(again, Err(Error::OutcomeUnknown)), "{name}: {again:?}");
            } else {
                let expected = Ok(comparable(first));
                assert_eq!(again.map(comparable), expected, "{name} after {later_runs} runs");
            }
        }
    }
}

#[test]
fn retry_takes_effect_and_delayed_first_attempt_is_rejected() {
    for (before, call) in cases() {
        let (name, subject) = (call.name(), call.rpc().subject);
        let mut leader = leader_after(before);
        let (request, changes) = (leader.first_attempt(call), leader.changes);
        leader.attempt(next_attempt(&request)).expect(name);
        assert!(leader.changes > changes, "{name}");
        leader.replace(subject);
        let changes = leader.changes;
        assert!(matches!(leader.send(request), Err(Error::OutcomeUnknown)), "{name}");
        assert_eq!(leader.changes, changes, "{name}");
    }
}

#[test]
fn retry_for_deleted_run_returns_outcome_unknown() {
    for (before, call) in cases() {
        let (name, subject) = (call.name(), call.rpc().subject);
        let mut leader = leader_after(before);
        let request = leader.first_attempt(call);
        leader.attempt(request.clone()).expect(name);
        let delete = api::DeleteWorkflowExecutionRequest::default().into_call();
        leader.send(leader.first_attempt_on(subject, delete)).expect(name);
        let changes = leader.changes;
        let again = leader.send(next_attempt(&request));
        assert!(matches!(again, Err(Error::OutcomeUnknown)), "{name}: {again:?}");
        assert_eq!(leader.changes, changes, "{name}");
    }
}

#[test]
fn retry_after_retention_period_returns_outcome_unknown() {
    let kept = Duration::from_secs(3_600);
    for (delay, is_unknown) in [(kept / 2, false), (kept, true)] {
        let mut leader = Leader::new();
        leader.replica.shard = leader.replica.shard.with_view(PlainView::with_retention(kept));
        let mut request = leader.request("w", start("late").into_call());
        request.deadline = leader.now + kept * 2;
        request.identify(leader.now, Uuid::now_v7);
        leader.now = leader.now + delay;
        let again = leader.send(next_attempt(&request));
        assert_eq!(matches!(again, Err(Error::OutcomeUnknown)), is_unknown, "{again:?}");
        assert_eq!(again.is_ok(), !is_unknown);
    }
}

#[test]
fn retry_succeeds_if_last_deletion_was_long_before_first_attempt() {
    let mut leader = leader_after(vec![start("old").into_call()]);
    leader.call(api::DeleteWorkflowExecutionRequest::default()).unwrap();
    leader.now = leader.now + Duration::from_secs(600);
    let request = leader.first_attempt(start("new").into_call());
    assert!(leader.send(next_attempt(&request)).is_ok());
}

#[test]
fn retried_termination_fails_if_another_caller_terminated_the_run() {
    let mut leader = leader_after(vec![start("open").into_call()]);
    let call = terminate(RpcSubject::Workflow, "");
    let (own, other) = (leader.first_attempt(call.clone()), leader.first_attempt(call));
    leader.send(other).unwrap();
    assert!(matches!(leader.send(next_attempt(&own)), Err(Error::NotFound(_))));
}

#[test]
fn retried_update_does_not_get_result_of_earlier_run_with_same_update_id() {
    let mut leader = leader_after(vec![start("open").into_call()]);
    leader.attempt(leader.first_attempt(update("u").into_call())).unwrap();
    leader.replace(RpcSubject::Workflow);
    let request = leader.first_attempt(update("u").into_call());
    assert!(matches!(leader.send(next_attempt(&request)), Err(Error::OutcomeUnknown)));
}

#[test]
fn retry_returns_outcome_unknown_if_too_many_runs_followed() {
    let mut leader = Leader::new();
    let early = leader.first_attempt(start("early").into_call());
    leader.send(early.clone()).unwrap();
    (0..100).for_each(|_| leader.replace(RpcSubject::Workflow));
    assert!(matches!(leader.send(next_attempt(&early)), Err(Error::OutcomeUnknown)));
    let late = leader.first_attempt(api::SignalWorkflowExecutionRequest::default().into_call());
    assert!(leader.send(next_attempt(&late)).is_ok(), "those runs closed before it was sent");
}

#[test]
fn start_repeated_by_client_is_deduplicated_against_earlier_runs() {
    for subject in [RpcSubject::Workflow, RpcSubject::Activity, RpcSubject::Operation] {
        for ends_latest in [false, true] {
            let mut leader = leader_after(vec![create(subject, "first")]);
            (0..16).for_each(|_| leader.replace(subject));
            if ends_latest {
                leader.send(leader.first_attempt(terminate(subject, "last"))).unwrap();
            }
            let changes = leader.changes;
            let again = leader.send(leader.first_attempt(create(subject, "first")));
            assert!(again.is_ok(), "{subject:?}: {again:?}");
            assert_eq!(leader.changes, changes, "{subject:?}");
        }
    }
}
