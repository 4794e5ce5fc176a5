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
    let mut owed = signals_and_updates(chain.flat_map(|run| &run.events));
    let branch = replaced_branch(run, base, histories);
    let (mut signals, updates) = signals_and_updates(branch.iter().flat_map(|run| &run.events));
    for known in &owed.0 {
        if let Some(at) = signals.iter().position(|signal| signal == known) {
            signals.remove(at);
        }
    }
    owed.0.extend(signals);
    owed.1.extend(updates);
    let found = signals_and_updates(run.inherited_events().iter());
    if found != owed {
        return Err(format!("its reset kept the signals and updates {found:?} of {owed:?}"));
    }
    Ok(())
}

/// The runs from `base`, or from another copy of its start, to the one that `run` replaced.
fn replaced_branch<'a>(run: &Run, base: &Run, histories: &'a Histories) -> Vec<&'a Run> {
    let latest = histories.of(&run.workflow_id).find(|other| other.replaced == run.created);
    let earlier = successors(latest, |next| {
        histories.runs.get(&next.follows).filter(|run| run.status == Status::ContinuedAsNew as i32)
    });
    let mut runs: Vec<&Run> = earlier.take_while(|other| run.created < other.deleted).collect();
    runs.reverse();
    let is_copy = |run: &Run| (&run.first_run, &run.follows) == (&base.first_run, &base.follows);
    runs.into_iter().skip_while(|run| !is_copy(run)).collect()
}

/// Each signal comes with its request ID.
fn signals_and_updates<'a>(
    events: impl Iterator<Item = &'a HistoryEvent>,
) -> (Vec<(String, &'a str)>, BTreeSet<&'a str>) {
    let (mut signals, mut updates) = (Vec::new(), BTreeSet::new());
    for attributes in events.flat_map(|event| &event.attributes) {
        if let Attributes::WorkflowExecutionSignaledEventAttributes(a) = attributes {
            signals.extend(signal_of(attributes).map(|name| (name, a.request_id.as_str())));
        }
        updates.extend(admitted_update(attributes));
        if let Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a) = attributes {
            updates.insert(a.protocol_instance_id.as_str());
        }
    }
    (signals, updates)
}
