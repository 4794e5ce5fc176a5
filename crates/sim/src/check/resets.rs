//! Checks that a reset copies its base up to the requested point, and carries the later signals and updates over.

use std::{collections::BTreeSet, iter::successors};

use everspan_proto::{
    enums::WorkflowExecutionStatus as Status,
    history::{HistoryEvent, history_event::Attributes},
};
use everspan_shard::call::Call;

use crate::{
    histories::{Histories, Run, admitted_update, signal_of},
    record::{Observations, calls::CheckResult},
};

pub(super) fn check(run: &Run, record: &Observations, histories: &Histories) -> CheckResult {
    let Some(reset) = &run.reset else { return Ok(()) };
    let op = record.op(&reset.by).ok_or("nobody asked for its reset")?;
    let Call::ResetWorkflowExecution(request) = &op.request.call else {
        return Err(format!("{op} is no reset"));
    };
    let (base, named) = (histories.run(&reset.base)?, op.named_run());
    let is_meant = if named.is_empty() { base.replaced == run.created } else { base.id == named };
    if !is_meant {
        return Err(format!("{op} did not ask for a reset of run {}", base.id));
    }
    let point = request.workflow_task_finish_event_id;
    // The reset starts a task that no worker had taken.
    let is_at_point = (point - 1..=point).contains(&run.copied_up_to);
    if !is_at_point || run.events_before(point) != base.events_before(point) {
        return Err(format!("it is no copy of run {} before event {point}", base.id));
    }
    let chain = successors(Some(base), |last| {
        let next = last.next_run().filter(|_| last.status == Status::ContinuedAsNew as i32)?;
        histories.runs.get(next).filter(|next| run.created < next.deleted)
    });
    let owed = signals_and_updates(chain.flat_map(|run| &run.events));
    let found = signals_and_updates(run.inherited_events().iter());
    if found != owed {
        return Err(format!("its reset kept the signals and updates {found:?} of {owed:?}"));
    }
    Ok(())
}

fn signals_and_updates<'a>(
    events: impl Iterator<Item = &'a HistoryEvent>,
) -> (Vec<String>, BTreeSet<&'a str>) {
    let (mut signals, mut updates) = (Vec::new(), BTreeSet::new());
    for attributes in events.flat_map(|event| &event.attributes) {
        signals.extend(signal_of(attributes));
        updates.extend(admitted_update(attributes));
        if let Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a) = attributes {
            updates.insert(a.protocol_instance_id.as_str());
        }
    }
    (signals, updates)
}
