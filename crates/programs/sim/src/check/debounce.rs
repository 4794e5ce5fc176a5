//! Checks the runs that a concurrency limit has replaced.

use everspan_proto::{enums::EventType, history::history_event::Attributes};

use crate::{
    histories::{Histories, Run},
    record::calls::{CheckResult, ensure},
};

/// The start of a replaced run's termination reason.
const REASON: &str = "Replaced by a newer run: workflow ";

/// A replaced run had not begun, and names a newer run, unless it is a retry. So the newest run is never replaced, and
/// there are no cycles.
pub(super) fn replacement(run: &Run, histories: &Histories) -> CheckResult {
    let last = run.events.last().and_then(|event| event.attributes.as_ref());
    let Some(Attributes::WorkflowExecutionTerminatedEventAttributes(end)) = last else {
        return Ok(());
    };
    let Some(named) = end.reason.strip_prefix(REASON) else { return Ok(()) };
    let (workflow_id, run_id) = named.rsplit_once(", run ").ok_or("it names no successor")?;
    let successor = histories.run(run_id)?;
    ensure(successor.workflow_id == workflow_id, "its successor has another workflow ID")?;
    let has_begun = run.events.iter().any(|e| e.event_type() == EventType::WorkflowTaskStarted);
    ensure(!has_begun, "it was replaced after it had begun")?;
    ensure(is_plain_start(successor), "no client or schedule started its successor")?;
    if run.state.info.attempt > 1 {
        return ensure(
            is_plain_chain(run),
            "it was replaced, but it retries a child or a cron run",
        );
    }
    ensure(is_plain_start(run), "it was replaced, but no client or schedule started it")?;
    let order = |run: &Run| (run.state.info.start_time, run.state.info.run_id);
    ensure(order(run) < order(successor), "its successor is not newer")
}

fn is_plain_start(run: &Run) -> bool {
    run.is_first_of_chain() && is_plain_chain(run)
}

fn is_plain_chain(run: &Run) -> bool {
    run.parent.is_none() && run.state.info.cron_schedule.is_empty()
}
