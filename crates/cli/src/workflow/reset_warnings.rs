//! Warns of what a reset does to a run, and of what a batch reset does beyond the runs that its filter matches.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use everspan_history::{
    RunSteps, StepKind,
    reset::{ResetBase, ResetEffect, RetryPlan, unfinished_children},
};
use everspan_proto::{common::WorkflowExecution, workflowservice::ListWorkflowExecutionsRequest};
use futures::future::try_join_all;

use super::{
    error::{Result, WorkflowError},
    history::{HistoryOrder, HistoryPages},
    printer,
    session::{self, Session},
};

/// Number of matching runs after which the check stops.
const RUNS_MAX: u16 = 1_000;
/// Workflows that are described at a time.
const DESCRIPTIONS_AT_ONCE: usize = 16;
const TERMINATES: &str = "the job terminates open runs that the filter does not match";
const REPEATS: &str =
    "the job resets workflows once for each matching run, so they may repeat more work";

/// Prints the warnings for a run that was just reset to the event `point`.
pub(super) async fn print_for_run(
    session: &Session<'_>,
    run: &WorkflowExecution,
    was_open: bool,
    point: i64,
) -> Result<()> {
    let info = session.info(run).await?;
    let (mut steps, mut last, mut children) = (RunSteps::default(), None, HashMap::new());
    let mut pages = HistoryPages::new(session, run, HistoryOrder::Forward);
    while let Some(mut events) = pages.next().await? {
        events.iter().for_each(|event| steps.fold(event));
        last = events.pop().or(last);
    }
    for (event, id) in unfinished_children(&steps) {
        // An open run has missed no child's end. The new run may have started later children again by now.
        if !was_open && event < point {
            let child = session.latest(&id).await?;
            children.insert(event, child.is_some_and(|child| session::is_open(child.status())));
        }
    }
    let now = everspan_clock::now();
    let base = ResetBase { steps: &steps, is_open: was_open, children: &children, now };
    let repeated = steps.all.iter().filter(|step| {
        matches!(step.kind, StepKind::Activity | StepKind::LocalActivity | StepKind::Child)
            && base.effect(step, point, None) == Some(ResetEffect::RunsTwice)
    });
    match repeated.count() {
        0 => {}
        1 => print_repeated("1 activity or child", point),
        count => print_repeated(&format!("{count} activities or children"), point),
    }
    let failed = last.and_then(|last| RetryPlan::new(&base, &last)?.failed.step());
    for warning in base.warnings(point, failed).into_iter().chain(base.origin_warnings(&info)) {
        printer::warn(&warning.to_string());
    }
    Ok(())
}

pub(super) fn print_repeated(steps: &str, point: i64) {
    printer::warn(&format!("the new run may repeat {steps} that completed after event {point}"));
}

/// Prints the warnings for a filter.
pub(super) async fn print(session: &Session<'_>, query: &str) -> Result<()> {
    let (runs, is_complete) = match matching_runs(session, query).await {
        // The job itself has more time for its search.
        Err(WorkflowError::Timeout(..)) => (BTreeMap::new(), false),
        found => found?,
    };
    let closed = runs.iter().filter(|(_, runs)| !runs.has_open).map(|(id, _)| id);
    let closed: Vec<&String> = closed.collect();
    let mut terminated = Vec::new();
    for ids in closed.chunks(DESCRIPTIONS_AT_ONCE) {
        let latest = try_join_all(ids.iter().map(|id| session.latest(id))).await?;
        let open = ids.iter().zip(latest).filter(|(_, latest)| {
            latest.as_ref().is_some_and(|info| session::is_open(info.status()))
        });
        terminated.extend(open.map(|(id, _)| *id));
    }
    let repeated = runs.iter().filter(|(_, runs)| runs.count > 1).map(|(id, _)| id);
    for (what, ids) in [(TERMINATES, terminated), (REPEATS, repeated.collect())] {
        if let Some(first) = ids.first() {
            printer::warn(&format!("{what}: {}, such as {first}", ids.len()));
        }
    }
    if !is_complete {
        let checked: usize = runs.values().map(|runs| runs.count).sum();
        printer::warn(&format!(
            "only {checked} matching runs were checked. The job resets each matching run, and terminates the open \
             run with its workflow ID, even if the filter does not match that one"
        ));
    }
    Ok(())
}

/// The matching runs of one workflow ID.
#[derive(Default)]
struct MatchingRuns {
    count: usize,
    has_open: bool,
}

/// The first matching runs by workflow ID, and true if there are no more.
async fn matching_runs(
    session: &Session<'_>,
    query: &str,
) -> Result<(BTreeMap<String, MatchingRuns>, bool)> {
    let mut by_id = BTreeMap::<String, MatchingRuns>::new();
    let (mut next_page_token, mut listed) = (Bytes::new(), 0);
    loop {
        let request = ListWorkflowExecutionsRequest {
            namespace: session.namespace(),
            page_size: RUNS_MAX.into(),
            next_page_token,
            query: query.to_owned(),
        };
        let page = session.call(&request).await?;
        listed += page.executions.len();
        for info in page.executions {
            let is_open = session::is_open(info.status());
            let runs = by_id.entry(info.execution.unwrap_or_default().workflow_id).or_default();
            runs.count += 1;
            runs.has_open |= is_open;
        }
        next_page_token = page.next_page_token;
        if next_page_token.is_empty() || listed >= usize::from(RUNS_MAX) {
            return Ok((by_id, next_page_token.is_empty()));
        }
    }
}
