//! Fetches the permit holders of the concurrency limits for which an execution is queued.

use std::time::Duration;

use everspan_admin_api::DescribeConcurrencyLimitRequest;
use everspan_proto::{common::SearchAttributes, workflowservice as api};
use everspan_types::stuck::StuckGroup;
use futures::future;

use crate::{
    pieces::mark::Mark,
    run::{
        RunName,
        permits::{self, HOLDERS_NAMED, PermitWait},
        state::RunState,
        trouble::{Blocker, Trouble},
    },
    stuck,
    visit::Visit,
};

/// Most concurrency-limit queues (one per limit and key) that are queried for the page of one execution.
const GATES_MAX: usize = 10;
/// How long a render waits for the server to describe the queue of a concurrency limit.
const GATE_WAIT: Duration = Duration::from_secs(1);

/// How much detail to fetch about the concurrency limits for which an execution is queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitDetail {
    /// For a list row: fetches only who holds the permits of the first concurrency limit that the execution waits for.
    Row,
    /// For the execution's page: fetches who holds the permits of each concurrency limit that the execution waits for,
    /// and the execution's position in each queue.
    Page,
}

/// Asks the server who holds the permits of the concurrency limit that `wait` is queued for, and stores the reply in
/// `wait` if it arrives in time.
async fn complete(visit: &Visit, wait: &mut PermitWait, position_of: &str) {
    let request = DescribeConcurrencyLimitRequest {
        namespace: wait.namespace.clone(),
        scope: None,
        number: wait.limit,
        key: wait.key.clone(),
        rows: HOLDERS_NAMED,
        run_id: position_of.to_owned(),
        activity_id: wait.activities.first().cloned().unwrap_or_default(),
    };
    let mut admin = visit.admin();
    let found = tokio::time::timeout(GATE_WAIT, admin.describe_concurrency_limit(request)).await;
    if let Ok(Ok(found)) = found {
        wait.found = found.into_inner();
    }
}

/// Returns the server's reports of stalled or deadlocked concurrency-limit queues that any of `waits` is in. If that
/// check is incomplete or times out, sets `lacks_verdict` on the waits that no report covers.
async fn stuck_queue_verdicts(visit: &Visit, waits: &mut [PermitWait]) -> Vec<StuckGroup> {
    let Some(first) = waits.first() else { return Vec::new() };
    let verdicts = tokio::time::timeout(GATE_WAIT, visit.limit_verdicts(&first.namespace)).await;
    let (groups, is_partial) = match &verdicts {
        Ok(found) => (found.groups.as_slice(), found.is_partial),
        Err(_) => (&[][..], true),
    };
    for wait in &mut *waits {
        wait.lacks_verdict = is_partial && !groups.iter().any(|group| wait.is_in(group));
    }
    groups.iter().filter(|group| waits.iter().any(|wait| wait.is_in(group))).cloned().collect()
}

/// Lists the concurrency limits that a workflow and its activities wait for. Reports that one of those limits is
/// stalled or deadlocked come first.
pub(crate) async fn troubles(
    visit: &Visit,
    run: &RunName,
    described: &api::DescribeWorkflowExecutionResponse,
    detail: WaitDetail,
) -> Vec<Trouble> {
    let info = described.workflow_execution_info.as_ref();
    let attributes = info.and_then(|info| info.search_attributes.as_ref());
    let mut waits = permits::waits(&run.namespace, attributes, &described.pending_activities);
    let (count, position_of) = match detail {
        WaitDetail::Row => (1, ""),
        WaitDetail::Page => (GATES_MAX, run.run.as_str()),
    };
    let completions = waits.iter_mut().take(count).map(|wait| complete(visit, wait, position_of));
    future::join_all(completions).await;
    let groups = stuck_queue_verdicts(visit, &mut waits).await.into_iter().map(|group| Trouble {
        since: group.since,
        blocker: Blocker::Workers(group),
        is_stuck: true,
    });
    let trouble = |wait| Trouble {
        blocker: Blocker::Permit(Box::new(wait)),
        since: visit.now,
        is_stuck: false,
    };
    groups.chain(waits.into_iter().map(trouble)).collect()
}

/// Returns a state that describes the wait if a standalone activity is queued by a concurrency limit, and otherwise
/// `state` unchanged.
pub(crate) async fn of_activity(
    visit: &Visit,
    run: &RunName,
    attributes: Option<&SearchAttributes>,
    state: RunState,
) -> RunState {
    let Some(mut wait) = permits::waits(&run.namespace, attributes, &[]).pop() else {
        return state;
    };
    if let Some(group) = stuck_queue_verdicts(visit, std::slice::from_mut(&mut wait)).await.first()
    {
        return RunState::new(Mark::Stuck, stuck::line(group, visit.now));
    }
    complete(visit, &mut wait, "").await;
    RunState::new(Mark::Waits, wait.line())
}
