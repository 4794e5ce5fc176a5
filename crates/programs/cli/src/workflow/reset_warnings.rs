//! Warns of what a reset does to a run.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use everspan_history::{
    StepKind,
    reset::{ResetBase, ResetEffect, RetryPlan, unfinished_children},
};
use everspan_proto::{common::WorkflowExecution, workflowservice::ListWorkflowExecutionsRequest};
use futures::{StreamExt, stream};
use tonic::Code;

use super::{
    error::{ClientError, Result},
    history, printer,
    session::{self, Session},
};
use crate::plural::counted_as;

pub(super) const LATER_RUNS: &str =
    "the activities and children of this workflow's later runs may run again, too";
const REPLACED: &str = "a later run has replaced it, so the job fails for it";
const PAGE_SIZE: i32 = 100;
const AT_ONCE: usize = 8;
/// How long the check delays a job that needs no confirmation.
const PREVIEW_TIME_MAX: Duration = Duration::from_secs(10);
/// Most warnings that are printed: the most frequent ones.
const PRINTED_MAX: usize = 100;
/// The check ends once it has this many different warnings.
const WARNINGS_MAX: usize = 100_000;

/// Prints each warning for the runs that match a filter once. `point` finds the run and the event to reset one to.
pub(super) async fn print_for_batch(
    session: &Session<'_>,
    query: String,
    is_confirmed: bool,
    point: impl AsyncFn(WorkflowExecution) -> Result<(WorkflowExecution, i64)>,
) {
    let (mut found, mut checked) = (BTreeMap::<String, (usize, String)>::new(), 0);
    let point = &point;
    let check_run = |run: WorkflowExecution| async move {
        let warnings = match point(run.clone()).await {
            Ok((base, event)) => before_reset(session, &run, &base, event).await,
            Err(ClientError::Outcome(why)) => Ok(vec![why]),
            Err(error) => Err(error),
        };
        (run.workflow_id, warnings)
    };
    let check = async {
        let (namespace, page_size) = (session.namespace(), PAGE_SIZE);
        let mut list =
            ListWorkflowExecutionsRequest { namespace, page_size, query, ..Default::default() };
        loop {
            let page = session.call(&list).await?;
            let runs: Vec<_> =
                page.executions.into_iter().filter_map(|info| info.execution).collect();
            let mut checks = stream::iter(runs).map(check_run).buffered(AT_ONCE);
            while let Some((id, warnings)) = checks.next().await {
                let warnings = match warnings {
                    Err(ClientError::Call(status)) if status.code() == Code::NotFound => {
                        vec!["the run, or the one to reset it to, is gone".to_owned()]
                    }
                    warnings => warnings?,
                };
                for warning in warnings {
                    found.entry(warning).or_insert_with(|| (0, id.clone())).0 += 1;
                }
                checked += 1;
            }
            if page.next_page_token.is_empty() || found.len() >= WARNINGS_MAX {
                return Ok::<bool, ClientError>(page.next_page_token.is_empty());
            }
            list.next_page_token = page.next_page_token;
        }
    };
    let deadline = async {
        tokio::time::sleep(PREVIEW_TIME_MAX).await;
        if !is_confirmed {
            printer::warn(
                "still checking the runs for work that would be repeated; --yes does not wait for that",
            );
            std::future::pending::<()>().await;
        }
    };
    let is_whole = tokio::select! {
        outcome = check => matches!(outcome, Ok(true)),
        () = deadline => false,
    };
    let mut found: Vec<_> = found.into_iter().collect();
    found.sort_by_key(|(_, (count, _))| Reverse(*count));
    for (warning, (count, id)) in found.iter().take(PRINTED_MAX) {
        printer::warn(&format!("{count} of {checked} runs, such as {id}: {warning}"));
    }
    if found.len() > PRINTED_MAX {
        printer::warn(&format!("only {PRINTED_MAX} of {} warnings are shown", found.len()));
    }
    if !is_whole {
        let runs = counted_as(checked, "run was", "runs were");
        printer::warn(&format!("only {runs} checked; others may repeat work, too"));
    }
}

async fn before_reset(
    session: &Session<'_>,
    listed: &WorkflowExecution,
    run: &WorkflowExecution,
    point: i64,
) -> Result<Vec<String>> {
    let latest = session.latest(&run.workflow_id).await?.unwrap_or_default();
    if latest.execution.as_ref() != Some(listed) {
        return Ok(vec![REPLACED.to_owned()]);
    }
    let is_latest = latest.execution.as_ref() == Some(run);
    let open_run = latest.execution.as_ref().filter(|_| session::is_open(latest.status()));
    let mut warnings = of_run(session, run, open_run, point, i64::MAX).await?;
    warnings.extend((!is_latest).then(|| LATER_RUNS.to_owned()));
    Ok(warnings)
}

/// The warnings for a reset to the event `point`. `open_run` is the run that it terminates. A new run may have started
/// the children from `children_end` on again, so their IDs alone tell nothing.
pub(super) async fn of_run(
    session: &Session<'_>,
    run: &WorkflowExecution,
    open_run: Option<&WorkflowExecution>,
    point: i64,
    children_end: i64,
) -> Result<Vec<String>> {
    let described = session.describe(run).await?;
    let info = described.workflow_execution_info.unwrap_or_default();
    let (steps, last) = history::steps(session, run).await?;
    let was_open = open_run == Some(run);
    let mut children = HashMap::new();
    for (event, namespace, id) in unfinished_children(&steps, &session.namespace()) {
        // An open run has missed no child's end.
        if !was_open && event < children_end {
            let is_open = session.is_open_in(namespace, id).await?;
            children.extend(is_open.map(|is_open| (event, is_open)));
        } else if let Some(step) = steps.by_event(event).filter(|s| event > point && !s.is_open())
            && let Some(first) = step.child.as_ref().and_then(|child| child.run_id.as_deref())
            && let Some(latest) = session.latest_in(namespace, id).await?
        {
            // Somebody may have reset the child after its end.
            children
                .insert(event, latest.first_run_id == first && session::is_open(latest.status()));
        }
    }
    let later_children = match open_run.filter(|_| !was_open) {
        Some(later) => session.describe(later).await?.pending_children,
        None => Vec::new(),
    };
    let (pending, now) = (&described.pending_activities, everspan_clock::now());
    let base = ResetBase { steps: &steps, is_open: was_open, children: &children, pending, now };
    let repeated = steps.all.iter().filter(|step| {
        matches!(step.kind, StepKind::Activity | StepKind::LocalActivity | StepKind::Child)
            && base.effect(step, point, None) == Some(ResetEffect::RunsTwice)
    });
    let repeated = match repeated.count() {
        0 => None,
        1 => Some(repeats("1 activity or child", point)),
        count => Some(repeats(&format!("{count} activities or children"), point)),
    };
    let failed = last.and_then(|last| RetryPlan::new(&base, &last)?.failed.step());
    let others = base.warnings(point, failed).into_iter().chain(base.origin_warnings(&info));
    let others = others.chain(base.later_children_warning(point, &later_children));
    Ok(repeated.into_iter().chain(others.map(|warning| warning.to_string())).collect())
}

pub(super) fn repeats(steps: &str, point: i64) -> String {
    format!("the new run may repeat {steps} that completed after event {point}")
}
