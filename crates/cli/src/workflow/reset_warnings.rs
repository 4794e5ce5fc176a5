//! Warns of what a reset does to a run.

use std::collections::HashMap;

use everspan_history::{
    StepKind,
    reset::{ResetBase, ResetEffect, RetryPlan, unfinished_children},
};
use everspan_proto::common::WorkflowExecution;

use super::{
    error::Result,
    history, printer,
    session::{self, Session},
};

/// Prints the warnings for a run that was just reset to the event `point`.
pub(super) async fn print_for_run(
    session: &Session<'_>,
    run: &WorkflowExecution,
    was_open: bool,
    point: i64,
) -> Result<()> {
    let described = session.describe(run).await?;
    let info = described.workflow_execution_info.unwrap_or_default();
    let (steps, last) = history::steps(session, run).await?;
    let mut children = HashMap::new();
    for (event, id) in unfinished_children(&steps) {
        // An open run has missed no child's end. The new run may have started later children again by now.
        if !was_open && event < point {
            let child = session.latest(&id).await?;
            children.insert(event, child.is_some_and(|child| session::is_open(child.status())));
        }
    }
    let (pending, now) = (&described.pending_activities, everspan_clock::now());
    let base = ResetBase { steps: &steps, is_open: was_open, children: &children, pending, now };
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
