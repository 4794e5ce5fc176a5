//! Shared code of the tests for a run's inputs.

#![allow(dead_code, clippy::unwrap_used, missing_docs)]

pub(crate) mod test_run;

use std::sync::LazyLock;

use everspan_execution::{
    Ctx, Start, State, Transition,
    nexus::{Endpoint, EndpointQuery, Endpoints},
    start,
    state::versioning::InheritedVersion,
};
use everspan_proto::{taskqueue::TaskQueue, workflowservice as api};
use everspan_types::{
    Limits, NamespaceId, Routing, RunId, TaskRef, TaskToken, Time, retention::Retention,
};

pub(crate) const NOW: Time = Time::from_millis(1_700_000_000_000);

/// The only endpoint, with workers on queue "handlers".
fn endpoint(query: EndpointQuery<'_>) -> Option<Endpoint> {
    let is_it = matches!(query, EndpointQuery::Name("shop") | EndpointQuery::Id("1"));
    is_it.then(|| Endpoint::new("1", NamespaceId(uuid::Uuid::nil()), "handlers"))
}

pub(crate) fn ctx(now: Time, limits: &Limits) -> Ctx<'_> {
    static ENDPOINTS: LazyLock<Endpoints> = LazyLock::new(|| Endpoints::new(endpoint));
    static ROUTING: LazyLock<Routing> = LazyLock::new(Routing::default);
    let concurrency = &everspan_types::concurrency::KnownLimits::None;
    Ctx {
        now,
        limits,
        retention: Retention::default(),
        principal: None,
        protocol: everspan_types::wire::PROTOCOL,
        concurrency,
        endpoints: &ENDPOINTS,
        routing: &ROUTING,
    }
}

/// The token of the started workflow task of workflow "w".
pub(crate) fn token(state: &State) -> TaskToken {
    let task = state.started_workflow_task().unwrap();
    TaskToken {
        namespace: state.info.namespace,
        workflow_id: "w".into(),
        run_id: state.info.run_id,
        task: TaskRef::Workflow { scheduled_event_id: task.scheduled_event_id, stamp: task.stamp },
        attempt: task.attempt,
        started_event_id: task.started_event_id,
    }
}

/// Starts run 1 of workflow "w" on queue "q", at `NOW`.
pub(crate) fn begin(
    limits: &Limits,
    request: api::StartWorkflowExecutionRequest,
) -> (State, Transition) {
    let request = api::StartWorkflowExecutionRequest {
        workflow_id: "w".into(),
        task_queue: Some(TaskQueue { name: "q".into(), ..TaskQueue::default() }),
        ..request
    };
    first_run(ctx(NOW, limits), &request)
}

/// Starts run 1 of a workflow from a client's request.
pub(crate) fn first_run(
    ctx: Ctx<'_>,
    request: &api::StartWorkflowExecutionRequest,
) -> (State, Transition) {
    let begin = Start {
        namespace: NamespaceId(uuid::Uuid::nil()),
        run_id: RunId(uuid::Uuid::from_u128(1)),
        request,
        signal: None,
        parent: None,
        chain: None,
        inherited: InheritedVersion::default(),
        time_skipping: None,
    };
    start(ctx, begin).unwrap()
}
